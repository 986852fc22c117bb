//! Checks that sends do not depend on the bucket, and that a run really read the tier.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use serde::Serialize;

use super::Findings;
use super::progress::longest_well;
use crate::model::history::{Kind, Op, Value, Workload};
use crate::model::window::{Stalls, Window};

/// The longest time in seconds without an acknowledged send while only the bucket is faulty.
const GAP_MAX: f64 = 3.0;
/// Seconds after another fault in which that fault may still delay sends.
const AFTERMATH: f64 = 5.0;

/// The part of the log that was on the voters' disks at one time.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LocalLog {
    pub(crate) time: Duration,
    /// No voter has a segment before this position.
    pub(crate) start: u64,
    pub(crate) end: u64,
}

#[derive(Debug, Default, Clone, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Counts {
    /// Segments that every voter has deleted.
    pub(crate) deleted_segments: u64,
    /// By workload, the deliveries of messages that no voter had on its disk.
    pub(crate) deliveries: BTreeMap<&'static str, usize>,
    /// The GET requests of each replica during its final read.
    pub(crate) final_gets: Vec<u64>,
    /// Bucket faults that were the only fault for longer than [`GAP_MAX`].
    pub(crate) pure_faults: usize,
    /// The longest time in seconds without an acknowledged send while only the bucket was faulty.
    pub(crate) longest_gap: f64,
}

impl Counts {
    /// Counts a workload's deliveries from the tier, if it has consumers that lag.
    pub(crate) fn add_deliveries(&mut self, workload: Workload, ops: &[Op], samples: &[LocalLog]) {
        use Workload::{Grpc, GrpcFifo, GrpcLite, Log, Pop, Queue};
        if !matches!(workload, Log | Queue | Pop | Grpc | GrpcFifo | GrpcLite) {
            return;
        }
        // By id, a position that lies after the message.
        let (mut ends, mut count) = (HashMap::new(), 0);
        for op in ops.iter().filter(|op| op.kind == Kind::Ok) {
            let (before, after) = samples.split_at(samples.partition_point(|sample| sample.time < op.time));
            let start = before.last().map_or(0, |sample| sample.start);
            match &op.value {
                Value::Element(id) => ends.extend(after.first().map(|sample| (*id, sample.end))),
                // A redelivery may be a newer record in a retry topic.
                Value::Delivery { id, times: 0 } if op.f == "dequeue" => {
                    count += usize::from(ends.get(id).is_some_and(|end| *end <= start));
                }
                Value::Consumed { messages, .. } => {
                    count += messages.iter().filter(|message| message.position < start).count();
                }
                _ => {}
            }
        }
        self.deliveries.insert(workload.name(), count);
    }

    /// Requires acknowledged sends during the part of each bucket fault that no other fault overlaps. `sends` has the start and
    /// the end of each acknowledged send.
    pub(crate) fn check_sends(
        &mut self,
        sends: &[(f64, f64)],
        (windows, stalls): (&[Window], &Stalls),
        findings: &mut Findings,
    ) {
        let (faults, others): (Vec<_>, Vec<_>) =
            windows.iter().partition(|window| window.fault.kind.needs_bucket());
        let mut excused = stalls.clone();
        excused.extend(others.iter().map(|window| (window.start, window.stop + AFTERMATH)));
        let pure = |start, stop| longest_well(start, stop, (&[], &excused), 1);
        for Window { fault, start, stop, .. } in faults.iter().filter(|window| window.ineffective.is_none()) {
            self.pure_faults += usize::from(pure(*start, *stop) > GAP_MAX);
            let acknowledged = sends.iter().map(|(_, at)| *at).filter(|at| (start..stop).contains(&at));
            let mut times: Vec<f64> = acknowledged.chain([*start, *stop]).collect();
            times.sort_by(f64::total_cmp);
            for pair in times.windows(2) {
                let (from, to) = (pair[0], pair[1]);
                let gap = pure(from, to);
                self.longest_gap = self.longest_gap.max(gap);
                if gap > GAP_MAX {
                    let name = fault.kind.name();
                    let text = format!("no send was acknowledged from {from:.1} to {to:.1} s, during {name}");
                    findings.add("sends stopped", text);
                }
            }
        }
    }

    /// Returns what the run should have exercised but did not.
    pub(crate) fn not_covered(&self) -> Vec<String> {
        let mut missing = Vec::new();
        if self.deleted_segments == 0 {
            missing.push("no segment was deleted on every replica".to_owned());
        }
        for (workload, _) in self.deliveries.iter().filter(|(_, count)| **count == 0) {
            missing.push(format!("workload {workload}: no message was delivered from the tier"));
        }
        if self.final_gets.is_empty() || self.final_gets.contains(&0) {
            let gets = &self.final_gets;
            missing
                .push(format!("a final read did not reach the bucket (GET requests per replica: {gets:?})"));
        }
        if self.pure_faults == 0 {
            missing.push("other faults overlapped every bucket fault".to_owned());
        }
        missing
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::history::Polled;
    use crate::model::plan::Kind::{BucketDown, Kill};

    #[test]
    fn only_another_fault_or_the_host_disk_excuses_a_gap() {
        let check = |sends: &[f64], kill: Option<(f64, f64)>, stalls: Stalls| {
            let mut windows = vec![Window::of(BucketDown, 10.0, 16.0)];
            windows.extend(kill.map(|(start, stop)| Window::of(Kill, start, stop)));
            let sends: Vec<_> = sends.iter().map(|at| (*at, *at)).collect();
            let (mut counts, mut findings) = (Counts::default(), Findings::default());
            counts.check_sends(&sends, (&windows, &stalls), &mut findings);
            (counts.pure_faults, findings.0.contains_key("sends stopped"))
        };
        assert_eq!(check(&[12.0, 14.0], None, vec![]), (1, false));
        assert_eq!(check(&[9.0, 12.0, 17.0], None, vec![]), (1, true));
        assert_eq!(check(&[], Some((1.0, 4.0)), vec![]), (1, true));
        assert_eq!(check(&[], Some((1.0, 9.0)), vec![]), (0, false));
        assert_eq!(check(&[], None, vec![(12.0, 14.0)]), (0, false));
    }

    #[test]
    fn a_delivery_is_from_the_tier_only_after_every_replica_deleted_the_message() {
        let samples = [(2, 0, 50), (4, 0, 150), (6, 100, 200)].map(|(second, start, end)| LocalLog {
            time: Duration::from_secs(second),
            start,
            end,
        });
        let op = |f, second, value| {
            let time = Duration::from_secs(second);
            Op { index: 0, kind: Kind::Ok, process: Some(0), f, value, time, node: None }
        };
        let count = |workload: Workload, ops: &[Op]| {
            let mut counts = Counts::default();
            counts.add_deliveries(workload, ops, &samples);
            counts.deliveries[workload.name()]
        };
        for (sent, delivered, expected) in [(1, 7, 1), (1, 5, 0), (3, 7, 0)] {
            let delivery = op("dequeue", delivered, Value::Delivery { id: 1, times: 0 });
            assert_eq!(count(Workload::Pop, &[op("enqueue", sent, Value::Element(1)), delivery]), expected);
        }
        let messages = [99, 100].map(|position| Polled { offset: 0, position, id: 0 }).to_vec();
        let pull = op("consume", 7, Value::Consumed { queue: 0, from: 0, next: 2, messages });
        assert_eq!(count(Workload::Log, &[pull]), 1);
    }

    #[test]
    fn each_missing_piece_of_evidence_is_reported() {
        let all = || Counts {
            deleted_segments: 1,
            deliveries: [("pop", 1)].into(),
            final_gets: vec![1, 1],
            pure_faults: 1,
            longest_gap: 0.0,
        };
        assert!(all().not_covered().is_empty());
        for counts in [
            Counts { deleted_segments: 0, ..all() },
            Counts { deliveries: [("pop", 0)].into(), ..all() },
            Counts { final_gets: vec![1, 0], ..all() },
            Counts { pure_faults: 0, ..all() },
        ] {
            assert_eq!(counts.not_covered().len(), 1, "{counts:?}");
        }
    }
}
