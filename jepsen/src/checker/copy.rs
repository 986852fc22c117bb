//! Checks a copy of the log, from a restore or a forced promotion, against the acknowledged history.

use std::collections::HashMap;

use super::Findings;
use crate::model::history::{Kind, Op, Polled, Value};

/// A store that claims to hold the log up to a position.
pub(crate) struct LogCopy {
    /// Names it in an anomaly.
    pub(crate) name: String,
    /// The messages of the `log` workload, by queue.
    pub(crate) queues: Vec<Vec<Polled>>,
    pub(crate) end: u64,
    /// Whether retention may have deleted the oldest messages.
    pub(crate) may_start_late: bool,
}

/// Requires every acknowledged message before the end at its place, and no message after it. Returns how many acknowledged
/// messages lie after the end.
pub(crate) fn check(ops: &[Op], copy: &LogCopy, findings: &mut Findings) -> usize {
    let LogCopy { name, queues, end, may_start_late } = copy;
    let mut found = HashMap::new();
    for (queue, messages) in (0u32..).zip(queues) {
        for message in messages {
            if message.position >= *end {
                findings.add("restored too much", format!("{name} ends at {end}, but has {message:?}"));
            }
            found.insert((queue, message.offset), (message.id, message.position));
        }
    }
    let first = found.values().map(|(_, position)| *position).min().unwrap_or(*end);
    let (start, mut later) = (if *may_start_late { first } else { 0 }, 0);
    for op in ops.iter().filter(|op| op.kind == Kind::Ok) {
        let Value::Send { queue, id, stored: Some(stored) } = op.value else { continue };
        let message = found.get(&(queue, stored.offset));
        later += usize::from(stored.position >= *end);
        if (start..*end).contains(&stored.position) && message != Some(&(id, stored.position)) {
            let example =
                format!("{name} ends at {end}, but has {message:?} instead of message {id}: {stored:?}");
            findings.add("lost in a copy", example);
        }
    }
    later
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::history::{Histories, Stored, Workload};

    /// Messages 0 to 3 were acknowledged at the positions 0, 100, 200 and 300.
    fn anomalies(ids: &[u64], end: u64, may_start_late: bool) -> (Vec<&'static str>, usize) {
        let histories = std::sync::Arc::new(Histories::new());
        let mut process = histories.process(Workload::Log);
        for id in 0..4 {
            let stored = Some(Stored { offset: id, position: id * 100, status: 0 });
            process.invoke("send", Value::Send { queue: 0, id, stored: None }, None);
            process.end(Kind::Ok, "send", Value::Send { queue: 0, id, stored }, None);
        }
        let queues = vec![ids.iter().map(|&id| Polled { offset: id, position: id * 100, id }).collect()];
        let (copy, mut findings) =
            (LogCopy { name: String::new(), queues, end, may_start_late }, Findings::default());
        let later = check(&histories.of(Workload::Log), &copy, &mut findings);
        (findings.of_content(), later)
    }

    #[test]
    fn a_copy_has_exactly_the_history_before_its_end() {
        assert_eq!(anomalies(&[0, 1], 200, false), (vec![], 2));
        assert_eq!(anomalies(&[0, 1], 201, false).0, ["lost in a copy"]);
        assert_eq!(anomalies(&[0, 1, 2], 200, false).0, ["restored too much"]);
        assert_eq!(anomalies(&[1, 2], 300, false).0, ["lost in a copy"]);
        assert_eq!(anomalies(&[1, 2], 300, true), (vec![], 1));
        assert_eq!(anomalies(&[0, 2], 300, true).0, ["lost in a copy"]);
    }
}
