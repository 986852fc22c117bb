//! Reads the topics of the Java and gRPC clients, and checks their histories against them.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;

use super::applications::topics;
use super::context::Run;
use super::fault_phase::{FaultPhase, Health};
use crate::checker::sent::Drained;
use crate::checker::{self, Findings};
use crate::client;
use crate::cluster::{Cluster, Group, poll};
use crate::model::history::{Kind as OpKind, Op, Workload};
use crate::workload::{log, queue};

/// What the topics of the Java and gRPC clients hold at the end.
#[derive(Debug, Default)]
pub(super) struct Drains {
    topics: BTreeMap<Workload, Drained>,
    dead_letters: Drained,
    /// See [`FaultPhase::full_until`].
    full_until: Option<Duration>,
}

impl Drains {
    pub(super) fn new(full_until: Option<Duration>) -> Self {
        Self { full_until, ..Self::default() }
    }

    pub(super) async fn read(
        &mut self,
        cluster: &Cluster,
        (workload, topic): (Workload, &str),
        (within, tries): (Duration, u32),
        findings: &mut Findings,
    ) {
        // The topics of the gRPC clients exist only in the first group.
        let has_topic = |group: &&Group| {
            group.layout.name() == cluster.layout.name() || !Workload::GRPC.contains(&workload)
        };
        let mut drain = async |topic| {
            let mut all = Drained::default();
            for group in cluster.groups().filter(has_topic) {
                let Drained { ids, shortened } = drain(group, topic, within, tries, findings).await;
                all.ids.extend(ids);
                all.shortened |= shortened;
            }
            all
        };
        self.topics.insert(workload, drain((topic, queue::QUEUES)).await);
        if workload == Workload::Timers {
            self.dead_letters = drain((queue::DEAD_LETTERS, 1)).await;
        }
    }

    pub(super) fn of(&self, workload: Workload) -> &Drained {
        const NOTHING: &Drained = &Drained { ids: Vec::new(), shortened: false };
        self.topics.get(&workload).unwrap_or(NOTHING)
    }

    /// Checks the history of a workload of Java or gRPC clients; returns what was counted.
    pub(super) fn check(
        &self,
        workload: Workload,
        ops: &[Op],
        clocks_hold: bool,
        findings: &mut Findings,
    ) -> Result<serde_json::Value> {
        let drained = self.of(workload);
        let queue_ops;
        let ops = if matches!(workload, Workload::Grpc | Workload::GrpcFifo | Workload::GrpcLite) {
            let sequence = checker::grpc::sequence_in(workload);
            checker::grpc::check_stored_once(drained, findings);
            if clocks_hold {
                checker::grpc::check_acks(ops, sequence.is_some(), findings);
            }
            // A deleted message is never acknowledged.
            if let Some(sequence) = sequence.filter(|_| !drained.shortened) {
                checker::grpc::check_order(ops, drained, sequence, findings);
            }
            queue_ops = checker::grpc::sends_and_deliveries(ops);
            &queue_ops[..]
        } else {
            ops
        };
        let is_transactional = matches!(workload, Workload::Transactions | Workload::GrpcTransactions);
        match workload {
            Workload::Queue => checker::queue::check_repeats(ops, drained, findings),
            // The redelivery of a popped message depends on the servers' clocks.
            Workload::Pop if clocks_hold => checker::pop::check_repeats(ops, drained, findings),
            _ => {}
        }
        let counted = match workload {
            _ if is_transactional => {
                serde_json::to_value(checker::transactions::check(ops, drained, findings))?
            }
            Workload::Timers => {
                let dead = &self.dead_letters;
                serde_json::to_value(checker::timers::check(ops, drained, dead, clocks_hold, findings))?
            }
            Workload::Pop | Workload::Grpc => {
                serde_json::to_value(checker::pop::check(ops, drained, findings))?
            }
            _ => serde_json::to_value(checker::queue::check(ops, drained, findings))?,
        };
        if counted["expired"].as_u64().is_some_and(|expired| expired > 0) {
            // Every second transaction is rolled back.
            let is_kept = |id: u64| !is_transactional || id.is_multiple_of(2);
            checker::sent::check_deleted(ops, drained, self.full_until, is_kept, findings);
        }
        Ok(counted)
    }
}

/// Waits until the checkers of timers, POP and gRPC find no anomaly, or until a timeout. The producers must
/// have stopped. The analysis reports any anomaly that remains.
pub(super) async fn wait_for_deliveries(run: &Run<'_>, faults: &FaultPhase) {
    let Run { spec, cluster, histories, .. } = run;
    let Health { tries, delivery_limit: within, .. } = faults.health;
    let is_awaited = |workload| {
        matches!(
            workload,
            Workload::Timers | Workload::Pop | Workload::Grpc | Workload::GrpcFifo | Workload::GrpcLite
        )
    };
    for (workload, topic) in topics(spec).filter(|(workload, _)| is_awaited(*workload)) {
        let delay = if workload == Workload::Timers { checker::timers::DELAY_MAX } else { Duration::ZERO };
        let from = histories.now();
        let _ = poll("all deliveries to complete", delay + within, async || {
            // The history comes first: a send that completes during the read may be missing from it.
            let ops = histories.of(workload);
            let early = all_due(&checker::grpc::sends_and_deliveries(&ops), from, delay)?
                .saturating_sub(histories.now());
            if !early.is_zero() {
                tokio::time::sleep(early).await;
                return None;
            }
            let mut drains = Drains::new(faults.full_until);
            let mut findings = Findings::default();
            drains.read(cluster, (workload, topic), (Duration::from_secs(5), tries), &mut findings).await;
            let checked = drains.check(workload, &ops, run.clocks_hold(), &mut findings);
            let is_complete = checked.is_ok() && findings.0.is_empty();
            if !is_complete {
                // Each attempt reads whole topics, so it needs a longer pause than that of `poll`.
                tokio::time::sleep(Duration::from_millis(500)).await;
            }
            is_complete.then_some(())
        })
        .await;
    }
}

/// Returns when all messages with a delay of at most `delay` are due, given no faults and no new sends since
/// `from`. Returns `None` while a send is in flight.
fn all_due(ops: &[Op], from: Duration, delay: Duration) -> Option<Duration> {
    let begun = ops.iter().filter(|op| op.kind == OpKind::Invoke).count();
    // An indeterminate send may be stored, which the checker cannot see until it is due.
    let unknown = ops.iter().filter(|op| op.kind == OpKind::Info).map(|op| op.time).max();
    let due = unknown.map_or(from, |ended| ended.max(from) + delay);
    (begun * 2 == ops.len()).then_some(due)
}

/// Reads the union of all replicas' messages, because a replica with a full disk may have deleted some.
async fn drain(
    group: &Group,
    (topic, queues): (&str, u32),
    within: Duration,
    tries: u32,
    findings: &mut Findings,
) -> Drained {
    let ends = group.queue_ends((topic, queues), within).await.unwrap_or_else(|error| {
        findings.add("cannot be read", format!("{error:#}"));
        vec![0; queues as usize]
    });
    // All replicas would download the same objects, a whole block for each few messages.
    let only = if group.layout.options.tier { group.leader_now().await } else { None };
    let mut ids = BTreeMap::new();
    for node in (0..group.layout.options.nodes).filter(|node| only.is_none_or(|only| only == *node)) {
        match log::read_all(&group.layout.broker_address(node), topic, &ends, tries).await {
            Ok(stored) => {
                for (queue, messages) in stored.into_iter().enumerate() {
                    for client::Message { offset, body, .. } in messages {
                        let id = String::from_utf8(body).ok().and_then(|text| text.parse::<u64>().ok());
                        ids.insert((queue, offset), id.unwrap_or(u64::MAX));
                    }
                }
            }
            Err(error) => findings.add("cannot be read", error),
        }
    }
    let begins_late = |(queue, end): (usize, &u64)| {
        let first = ids.range((queue, 0)..(queue + 1, 0)).next();
        first.map_or(*end, |((_, first), _)| *first) > 0
    };
    let shortened = ends.iter().enumerate().any(begins_late);
    Drained { ids: ids.into_values().collect(), shortened }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::history::Value;

    #[test]
    fn a_lite_topic_must_arrive_whole_and_in_order() {
        // 0 and 4 have the same name. 32 is the first message of their producer's next one.
        let anomalies = |stored: &[u64], received: &[u64]| {
            let sends = [0, 4, 32].map(|id| ("enqueue", Value::Element(id)));
            let deliveries = received.iter().flat_map(|&id| {
                let delivery = Value::Delivery { id, times: 0 };
                [("receive", Value::None), ("dequeue", delivery.clone()), ("ack", delivery)]
            });
            let mut ops = Vec::new();
            for (f, value) in sends.into_iter().chain(deliveries) {
                for kind in [OpKind::Invoke, OpKind::Ok] {
                    let value =
                        if (f, kind) == ("dequeue", OpKind::Invoke) { Value::None } else { value.clone() };
                    let (index, time) = (ops.len() as u64, Duration::from_millis(ops.len() as u64));
                    ops.push(Op { index, kind, process: Some(0), f, value, time, node: None });
                }
            }
            let (mut drains, mut findings) = (Drains::default(), Findings::default());
            drains.topics.insert(Workload::GrpcLite, Drained { ids: stored.to_vec(), shortened: false });
            drains.check(Workload::GrpcLite, &ops, true, &mut findings).unwrap();
            Vec::from_iter(findings.0.into_keys()).join(", ")
        };
        assert_eq!(anomalies(&[0, 4, 32], &[32, 0, 4]), "");
        assert_eq!(anomalies(&[0, 4, 32], &[4, 0, 32]), "out of order");
        assert_eq!(anomalies(&[0, 4, 32], &[0, 4]), "not delivered");
        assert_eq!(anomalies(&[0, 32], &[0, 32]), "lost");
        assert_eq!(anomalies(&[0, 4, 32], &[0, 4, 32, 4]), "delivered after its ack");
    }

    #[test]
    fn deliveries_have_not_ended_before_the_last_send_of_unknown_fate_is_due() {
        let op = |kind, second| {
            let (value, time) = (Value::Element(1), Duration::from_secs(second));
            Op { index: 0, kind, process: Some(0), f: "enqueue", value, time, node: None }
        };
        let due = |ops: &[Op]| {
            let due = all_due(ops, Duration::from_secs(10), Duration::from_secs(16));
            due.map(|due| due.as_secs())
        };
        assert_eq!(due(&[op(OpKind::Invoke, 9)]), None);
        assert_eq!(due(&[op(OpKind::Invoke, 9), op(OpKind::Ok, 12)]), Some(10));
        assert_eq!(due(&[op(OpKind::Invoke, 9), op(OpKind::Info, 12)]), Some(28));
        // A request in flight may arrive when the server recovers.
        assert_eq!(due(&[op(OpKind::Invoke, 1), op(OpKind::Info, 4)]), Some(26));
    }
}
