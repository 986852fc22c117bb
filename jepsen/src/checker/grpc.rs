//! What gRPC consumers may rely on beyond a total queue: single storage, final acknowledgements and FIFO order.
//!
//! A consumer records a `receive`, then one `dequeue` for each message in the response, then its `ack` and `nack` calls.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::time::Duration;

use super::Findings;
use super::sent::Drained;
use crate::model::contract::INVISIBLE_TIME;
use crate::model::history::{Kind, Op, Value, Workload};

/// The message group of an id is its remainder. One producer sends the ids of a group in ascending order.
pub(crate) const MESSAGE_GROUPS: u64 = 4;
pub(crate) const LITE_TOPICS: u64 = 64 * MESSAGE_GROUPS;
/// A producer sends this many messages to a lite topic and then takes its next one, so that names are also created during faults.
const LITE_BURST: u64 = 8;

/// Returns the number of the message group or the lite topic of an id.
pub(crate) type Sequence = fn(u64) -> u64;

/// Returns `None` for a workload without order.
pub(crate) fn sequence_in(workload: Workload) -> Option<Sequence> {
    match workload {
        Workload::GrpcFifo => Some(|id| id % MESSAGE_GROUPS),
        Workload::GrpcLite => {
            Some(|id| (id / MESSAGE_GROUPS / LITE_BURST * MESSAGE_GROUPS + id % MESSAGE_GROUPS) % LITE_TOPICS)
        }
        _ => None,
    }
}

/// Returns the operations that the checkers of a total queue understand.
pub(crate) fn sends_and_deliveries(ops: &[Op]) -> Vec<Op> {
    ops.iter().filter(|op| matches!(op.f, "enqueue" | "dequeue")).cloned().collect()
}

/// The producers never repeat a send, so a second copy comes from a broker or a gateway.
pub(crate) fn check_stored_once(drained: &Drained, findings: &mut Findings) {
    let mut seen = HashSet::new();
    for id in drained.ids.iter().filter(|id| !seen.insert(**id)) {
        findings.add("duplicate by the broker", format!("message {id} was sent once and stored again"));
    }
}

/// One message in a response.
struct Delivery<'a> {
    id: u64,
    times: u32,
    /// The invocation of the receive.
    receive: &'a Op,
    dequeue: &'a Op,
}

fn deliveries(ops: &[Op]) -> Vec<Delivery<'_>> {
    let mut receives = HashMap::new();
    let mut deliveries = Vec::new();
    for op in ops {
        match (op.f, &op.value) {
            ("receive", _) if op.kind == Kind::Invoke => drop(receives.insert(op.process, op)),
            ("dequeue", &Value::Delivery { id, times }) => {
                deliveries.push(Delivery { id, times, receive: receives[&op.process], dequeue: op });
            }
            _ => {}
        }
    }
    deliveries
}

/// Finds messages that were delivered again although their first delivery was acknowledged within its invisible time.
///
/// A FIFO queue restarts at its first unacknowledged message. With `is_fifo`, an acknowledgement is therefore final only together
/// with those of the earlier messages in its response.
pub(crate) fn check_acks(ops: &[Op], is_fifo: bool, findings: &mut Findings) {
    let deliveries = deliveries(ops);
    let mut acks: HashMap<u64, Duration> = HashMap::new();
    for op in ops.iter().filter(|op| op.f == "ack" && op.kind == Kind::Ok) {
        if let Value::Delivery { id, times: 0 } = op.value {
            acks.entry(id).or_insert(op.time);
        }
    }
    // By id, when its first delivery became final. By receive, when the message before this one did.
    let mut acknowledged: HashMap<u64, Option<Duration>> = HashMap::new();
    let mut earlier: HashMap<u64, Option<Duration>> = HashMap::new();
    for Delivery { id, times, receive, .. } in &deliveries {
        let is_timely = |at: &Duration| *times == 0 && *at < receive.time + INVISIBLE_TIME;
        let mut at = acks.get(id).copied().filter(is_timely);
        if is_fifo {
            let earlier = earlier.entry(receive.index).or_insert(at);
            at = at.zip(*earlier).map(|(own, earlier)| own.max(earlier));
            *earlier = at;
        }
        acknowledged.entry(*id).or_insert(at);
    }
    for Delivery { id, times, dequeue, .. } in &deliveries {
        if let Some(at) = acknowledged[id].filter(|at| *at < dequeue.time) {
            let (attempt, again) = (times + 1, dequeue.time);
            let text =
                format!("message {id} was acknowledged at {at:.1?}; attempt {attempt} came at {again:.1?}");
            findings.add("delivered after its ack", text);
        }
    }
}

/// Checks that each sequence is stored in order, and that a message is delivered only behind its predecessor in the same
/// response, or after a consumer began to acknowledge the predecessor.
///
/// A send with an unknown outcome may be stored at any time, so it has no place in the order.
pub(crate) fn check_order(ops: &[Op], drained: &Drained, sequence: Sequence, findings: &mut Findings) {
    let sent = ops.iter().filter(|op| op.f == "enqueue" && op.kind == Kind::Ok);
    let sent: BTreeSet<u64> = sent.filter_map(|op| op.value.id()).collect();
    let (mut last, mut predecessors) = (HashMap::new(), HashMap::new());
    for &id in drained.ids.iter().filter(|id| sent.contains(id)) {
        match last.insert(sequence(id), id) {
            Some(before) if before > id => {
                findings.add("out of order", format!("message {id} is stored behind message {before}"));
            }
            Some(before) if before < id => drop(predecessors.insert(id, before)),
            _ => {}
        }
    }
    let mut acks = HashMap::new();
    for op in ops.iter().filter(|op| op.f == "ack" && op.kind == Kind::Invoke) {
        acks.entry(op.value.id()).or_insert(op.index);
    }
    let mut responses = HashSet::new();
    for Delivery { id, receive, dequeue, .. } in deliveries(ops) {
        responses.insert((receive.index, id));
        let Some(&before) = predecessors.get(&id) else { continue };
        let is_released = acks.get(&Some(before)).is_some_and(|ack| *ack < dequeue.index);
        if !is_released && !responses.contains(&(receive.index, before)) {
            let text = format!(
                "message {id} was delivered at {:.1?}, before {before} was acknowledged",
                dequeue.time
            );
            findings.add("out of order", text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds the history of one consumer.
    #[derive(Default)]
    struct History {
        ops: Vec<Op>,
        second: u64,
    }

    impl History {
        fn add(mut self, f: &'static str, value: &Value) -> Self {
            for kind in [Kind::Invoke, Kind::Ok] {
                let value = if (f, kind) == ("dequeue", Kind::Invoke) { Value::None } else { value.clone() };
                let index = self.ops.len() as u64;
                let time = Duration::from_secs(self.second) + Duration::from_millis(index);
                self.ops.push(Op { index, kind, process: Some(0), f, value, time, node: None });
            }
            self
        }

        fn sent(ids: &[u64]) -> Self {
            ids.iter().fold(Self::default(), |history, id| history.add("enqueue", &Value::Element(*id)))
        }

        fn receive(self, ids: &[u64], times: u32) -> Self {
            let dequeue = |history: Self, &id: &u64| history.add("dequeue", &Value::Delivery { id, times });
            ids.iter().fold(self.add("receive", &Value::None), dequeue)
        }

        fn ack(self, id: u64) -> Self {
            self.add("ack", &Value::Delivery { id, times: 0 })
        }

        fn at(self, second: u64) -> Self {
            Self { second, ..self }
        }

        fn anomalies(&self, stored: &[u64]) -> Vec<&'static str> {
            let (mut findings, drained) =
                (Findings::default(), Drained { ids: stored.to_vec(), shortened: false });
            check_stored_once(&drained, &mut findings);
            check_acks(&self.ops, true, &mut findings);
            check_order(&self.ops, &drained, sequence_in(Workload::GrpcFifo).unwrap(), &mut findings);
            findings.0.into_keys().collect()
        }
    }

    const NONE: [&str; 0] = [];

    #[test]
    fn a_timely_ack_is_final() {
        let received = || History::sent(&[0]).receive(&[0], 0);
        assert_eq!(received().ack(0).at(12).receive(&[0], 1).anomalies(&[0]), ["delivered after its ack"]);
        assert_eq!(received().at(11).ack(0).at(12).receive(&[0], 1).anomalies(&[0]), NONE);
        assert_eq!(received().at(12).receive(&[0], 1).anomalies(&[0]), NONE);
    }

    #[test]
    fn a_fifo_queue_restarts_at_its_first_unacknowledged_message() {
        let received = || History::sent(&[0, 4]).receive(&[0, 4], 0).ack(4);
        assert_eq!(received().at(12).receive(&[0, 4], 1).anomalies(&[0, 4]), NONE);
        assert_eq!(received().ack(0).at(12).receive(&[4], 1).anomalies(&[0, 4]), ["delivered after its ack"]);
    }

    #[test]
    fn a_message_waits_for_its_predecessor() {
        let (sent, stored) = (|| History::sent(&[0, 1, 4]), [0, 1, 4]);
        assert_eq!(sent().receive(&[0, 4], 0).anomalies(&stored), NONE);
        assert_eq!(sent().receive(&[1], 0).receive(&[0], 0).ack(0).receive(&[4], 0).anomalies(&stored), NONE);
        assert_eq!(sent().receive(&[0], 0).receive(&[4], 0).ack(0).anomalies(&stored), ["out of order"]);
        assert_eq!(sent().receive(&[4, 0], 0).anomalies(&stored), ["out of order"]);
    }

    #[test]
    fn confirmed_sends_are_stored_once_and_in_order() {
        assert_eq!(History::sent(&[0, 4]).anomalies(&[4, 0]), ["out of order"]);
        assert_eq!(History::sent(&[4]).anomalies(&[4, 0]), NONE, "the outcome of 0 was unknown");
        assert_eq!(History::sent(&[0]).anomalies(&[0, 0]), ["duplicate by the broker"]);
    }
}
