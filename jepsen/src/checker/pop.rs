//! POP: a total queue as in `checker/queue.rs`, and what was put back comes again.

use std::collections::HashSet;

use serde::Serialize;

use super::Findings;
use super::queue;
use super::sent::Drained;
use crate::model::history::{Op, Value};

/// What was counted.
#[derive(Debug, Default, Clone, Copy, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Counts {
    #[serde(flatten)]
    queue: queue::Counts,
    /// Messages that consumers put back, and got again.
    put_back: usize,
    /// Deliveries beyond the first and those of what was put back: an acknowledgement was late or lost.
    again: usize,
}

/// Whether consumers put a message back when they get it first, as `java-worker/Worker.java` has it.
pub(crate) fn is_put_back(id: u64) -> bool {
    id % 8 == 7
}

pub(crate) fn check(ops: &[Op], drained: &Drained, findings: &mut Findings) -> Counts {
    let mut counts = Counts { queue: queue::check(ops, drained, findings), ..Counts::default() };
    let deliveries = ops.iter().filter_map(|op| match op.value {
        Value::Delivery { id, times } => Some((id, times)),
        _ => None,
    });
    let (mut first, mut later) = (HashSet::new(), HashSet::new());
    for (id, times) in deliveries {
        let is_new = if times == 0 { first.insert(id) } else { later.insert(id) };
        counts.again += usize::from(!is_new || (times > 0 && !is_put_back(id)));
    }
    for id in drained.ids.iter().filter(|id| is_put_back(**id) && first.contains(id)) {
        if later.contains(id) {
            counts.put_back += 1;
        } else {
            findings.add("retry lost", format!("message {id} was rejected but not redelivered"));
        }
    }
    counts
}

/// Like [`queue::check_repeats`], from the first delivery that a consumer accepted. A rejected message must return, however late.
/// So must one whose redelivery was lost, because its next invisible time starts at an unknown moment.
pub(crate) fn check_repeats(ops: &[Op], drained: &Drained, findings: &mut Findings) {
    let delivery = |op: &Op| match op.value {
        Value::Delivery { id, times } => Some((id, times)),
        _ => None,
    };
    let received: HashSet<_> = ops.iter().filter_map(delivery).collect();
    let is_excused = |(id, times)| match times {
        0 => is_put_back(id),
        1 => false,
        _ => !received.contains(&(id, times - 1)),
    };
    let accepted: Vec<Op> = ops.iter().filter(|op| !delivery(op).is_some_and(is_excused)).cloned().collect();
    queue::check_repeats(&accepted, drained, findings);
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::model::history::Kind;

    fn op(f: &'static str, value: Value) -> Op {
        Op { index: 0, kind: Kind::Ok, process: Some(0), f, value, time: Duration::ZERO, node: None }
    }

    #[test]
    fn only_an_accepted_message_must_not_return_late() {
        let got = |id, times, second| Op {
            time: Duration::from_secs(second),
            ..op("dequeue", Value::Delivery { id, times })
        };
        for (id, times, again, is_anomaly) in
            [(7, 0, 1, false), (7, 1, 2, true), (6, 0, 0, true), (6, 0, 1, true), (6, 0, 2, false)]
        {
            let mut ops = vec![got(id, times, 0)];
            ops.extend((1..80).map(|second| got(second * 8, 0, second)));
            ops.push(got(id, again, 80));
            let mut findings = Findings::default();
            check_repeats(&ops, &Drained { ids: vec![id], shortened: false }, &mut findings);
            assert_eq!(findings.0.contains_key("delivered again"), is_anomaly, "{id} {times} {again}");
        }
    }

    #[test]
    fn what_is_put_back_comes_again() {
        let sent = [6, 7].map(|id| op("enqueue", Value::Element(id)));
        let got = [(6, 0), (7, 0), (7, 1)].map(|(id, times)| op("dequeue", Value::Delivery { id, times }));
        let drained = Drained { ids: vec![6, 7], shortened: false };
        let anomalies = |got: &[Op]| {
            let mut findings = Findings::default();
            check(&[&sent, got].concat(), &drained, &mut findings);
            findings.0.into_keys().collect::<Vec<_>>()
        };
        assert_eq!(anomalies(&got), Vec::<&str>::new());
        assert_eq!(anomalies(&got[..2]), ["retry lost"]);
        assert_eq!(anomalies(&got[..1]), ["not delivered"]);
        assert_eq!(anomalies(&got[1..]), ["not delivered"]);
        let phantom = [&got[..], &[op("dequeue", Value::Delivery { id: 9, times: 0 })]].concat();
        assert_eq!(anomalies(&phantom), ["aborted read", "phantom"]);
    }
}
