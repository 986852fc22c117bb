//! What a consumer that catches up receives: every retained message, unchanged.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use super::Findings;
use super::log::Stored;
use crate::model::contract::DAMAGED;
use crate::model::history::{Kind, Op, Polled, Value};
use crate::model::text::or_none;

/// Checks the `consume` operations of a `log` history, and returns the number of messages that they received.
///
/// A consumer may be moved past a message only if it was sent before `full_until` and no majority of the `voters` has it at the end.
pub(crate) fn check(
    ops: &[Op],
    (replicas, voters): (&[(usize, Stored)], usize),
    full_until: Option<Duration>,
    findings: &mut Findings,
) -> usize {
    let mut begun: HashMap<u64, Duration> = HashMap::new();
    let mut acknowledged: BTreeMap<(u32, u64), u64> = BTreeMap::new();
    for op in ops {
        if let Value::Send { queue, id, stored } = op.value {
            begun.entry(id).or_insert(op.time);
            acknowledged.extend(stored.map(|stored| ((queue, stored.offset), id)));
        }
    }
    let copies = |queue: u32, offset: u64| {
        let queues = replicas.iter().filter_map(|(_, stored)| stored.get(queue as usize));
        queues.filter(|messages| messages.binary_search_by_key(&offset, |(at, _)| *at).is_ok()).count()
    };
    for op in ops {
        let Value::Text(text) = &op.value else { continue };
        let example = format!("{} {text}", or_none(op.node.map(|node| format!("n{node}"))));
        match op.f {
            "moved" => findings.add("moved", example),
            "malformed" => findings.add("damaged", example),
            _ => {}
        }
    }
    let mut received = 0;
    for op in ops.iter().filter(|op| op.kind == Kind::Ok) {
        let Value::Consumed { queue, from, next, messages } = &op.value else { continue };
        received += messages.len();
        let node = or_none(op.node.map(|node| format!("n{node}")));
        let place = |offset: u64| format!("{node} queue {queue} offset {offset}");
        for Polled { offset, id, .. } in messages {
            let expected = acknowledged.get(&(*queue, *offset));
            if *id == DAMAGED {
                findings.add("damaged", format!("{}: body, tag or properties differ", place(*offset)));
            } else if !begun.contains_key(id) {
                findings.add("phantom", format!("{}: message {id} was never sent", place(*offset)));
            } else if !(from..next).contains(&offset) || expected.is_some_and(|expected| expected != id) {
                let text =
                    format!("{}: a pull of offsets {from} to {next} returned message {id}", place(*offset));
                findings.add("misplaced", text);
            }
        }
        for ((_, offset), id) in acknowledged.range((*queue, *from)..(*queue, *next.max(from))) {
            if messages.iter().any(|message| message.offset == *offset) {
                continue;
            }
            let copies = copies(*queue, *offset);
            if copies > voters / 2 || full_until.is_none_or(|until| begun[id] > until) {
                let text = format!(
                    "{}: the consumer moved from {from} to {next} without message {id}, which {copies} of \
                     {voters} replicas retain",
                    place(*offset)
                );
                findings.add("skipped", text);
            }
        }
    }
    received
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::history::Stored as Answered;

    const ALL: [(u64, u64); 3] = [(0, 8), (1, 16), (2, 24)];
    const NONE: [&str; 0] = [];

    /// Sends `ALL`, one per second, and checks a pull from offset 0 to 3 against replicas that start at `starts`.
    fn anomalies(received: &[(u64, u64)], starts: &[usize], full_until: Option<u64>) -> Vec<&'static str> {
        let op = |f, second, value| {
            let time = Duration::from_secs(second);
            Op { index: 0, kind: Kind::Ok, process: Some(0), f, value, time, node: Some(0) }
        };
        let send = |(offset, id)| {
            let stored = Some(Answered { offset, position: 0, status: 0 });
            op("send", offset, Value::Send { queue: 0, id, stored })
        };
        let mut ops = ALL.map(send).to_vec();
        let messages = received.iter().map(|&(offset, id)| Polled { offset, position: 0, id }).collect();
        ops.push(op("consume", 9, Value::Consumed { queue: 0, from: 0, next: 3, messages }));
        let replicas: Vec<_> = starts.iter().map(|start| vec![ALL[*start..].to_vec()]).enumerate().collect();
        let mut findings = Findings::default();
        check(&ops, (&replicas, starts.len()), full_until.map(Duration::from_secs), &mut findings);
        findings.0.into_keys().collect()
    }

    #[test]
    fn a_complete_backlog_has_no_anomalies() {
        assert_eq!(anomalies(&ALL, &[0, 0, 0], None), NONE);
    }

    #[test]
    fn a_message_that_a_majority_retains_must_not_be_skipped() {
        for full_until in [None, Some(5)] {
            assert_eq!(anomalies(&[], &[3, 0, 0], full_until), ["skipped"]);
            assert_eq!(anomalies(&[ALL[0], ALL[2]], &[0, 0, 0], full_until), ["skipped"]);
            assert_eq!(anomalies(&ALL[1..], &[1, 1, 0, 0, 0], full_until), ["skipped"]);
        }
    }

    #[test]
    fn only_pressure_on_a_majority_excuses_a_deleted_message() {
        assert_eq!(anomalies(&ALL[2..], &[2, 2, 0], Some(1)), NONE);
        assert_eq!(anomalies(&ALL[2..], &[2, 2, 0], None), ["skipped"]);
        assert_eq!(anomalies(&ALL[2..], &[2, 2, 0], Some(0)), ["skipped"], "sent after the pressure ended");
    }

    #[test]
    fn a_read_of_the_tier_may_fail_but_not_move_the_consumer() {
        for (f, expected) in [("consume", &[][..]), ("moved", &["moved"]), ("malformed", &["damaged"])] {
            let (value, time) = (Value::Text(String::new()), Duration::ZERO);
            let op = Op { index: 0, kind: Kind::Fail, process: Some(0), f, value, time, node: Some(0) };
            let mut findings = Findings::default();
            check(&[op], (&[], 3), None, &mut findings);
            assert_eq!(findings.of_content(), expected);
        }
    }

    #[test]
    fn a_changed_or_foreign_message_is_found() {
        let second = |offset, id| anomalies(&[ALL[0], (offset, id), ALL[2]], &[0, 0, 0], None);
        assert_eq!(second(1, DAMAGED), ["damaged"]);
        assert_eq!(second(1, 99), ["phantom"]);
        assert_eq!(second(1, 24), ["misplaced"]);
        assert_eq!(second(7, 16), ["misplaced", "skipped"]);
    }
}
