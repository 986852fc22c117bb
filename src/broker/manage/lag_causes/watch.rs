//! Follows what the members of a consumer group hold from one report on its lag to the next, and decides what that proves.
//!
//! One observation cannot tell a slow member from a stuck one, and the clocks of clients prove nothing. So every duration here lies
//! between two observations of this leader.

use std::collections::{BTreeMap, HashMap};
use std::sync::Mutex;

use quorate_base::env::lock;
use quorate_base::model::{Group, MessageQueue};

/// A group that nobody has asked about for this long is forgotten.
const REMEMBERED_MS: i64 = 15 * 60_000;
/// Bounds the memory. The queues of further groups stay undecided.
const QUEUES_MAX: usize = 200_000;

/// Whose progress is followed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Who {
    Client(String),
    /// The POP consumers that hold ordered messages without a renewal, which would name them.
    Unnamed,
    /// The group's committed offsets.
    Offsets,
}

/// How a member works through its messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// One pool takes the messages of all queues in the order of their arrival.
    Concurrent,
    Orderly,
    /// The application polls, so no single message can block it.
    Polling,
    /// The member does not report which messages its listener has.
    Popping,
}

/// What a member holds at one time.
#[derive(Debug, Clone)]
pub(super) struct Report {
    pub(super) mode: Mode,
    /// Its queues in all broker groups.
    pub(super) queues: BTreeMap<MessageQueue, Holding>,
    /// When it last acknowledged a message, if that is known.
    pub(super) acked_ms: Option<i64>,
    /// The newest delivery of which it has acknowledged a message.
    pub(super) acked_pop_ms: Option<i64>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Holding {
    /// The offset of the first unfinished message.
    pub(super) first: Option<u64>,
    pub(super) count: u64,
    /// The listener gets the unfinished messages together, or one after the other.
    pub(super) is_one_task: bool,
    /// The listener has received the first message.
    pub(super) is_started: bool,
    /// Both change when the member finishes a message of the queue.
    pub(super) marks: [i64; 2],
    /// When the first message joined the member's pool. A member has it for all of its queues, or for none.
    pub(super) queued_ms: Option<i64>,
    /// The pop time of an ordered delivery. A response can cover several queues, whose messages a member takes one after the other.
    pub(super) response: Option<i64>,
    /// The member may be busy with another queue of that response.
    pub(super) is_behind: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Finding {
    /// The listener has had the first message for this long. With `has_peers`, it has finished others meanwhile.
    Blocked {
        for_ms: i64,
        has_peers: bool,
    },
    /// The member has finished nothing for this long.
    Stalled {
        for_ms: i64,
    },
    /// A message of this or another queue holds up the response that they share.
    Behind,
    Progressing,
    Undecided,
}

#[derive(Debug, Clone)]
struct Seen {
    holding: Holding,
    /// Since when `first` is unchanged.
    since_ms: i64,
    /// Since when the listener has it.
    started_ms: Option<i64>,
    /// When the queue last advanced, or the member finished a message that preceded this one in its pool.
    advanced_ms: Option<i64>,
}

/// The history of one member.
#[derive(Debug, Clone)]
pub(super) struct Watch {
    mode: Mode,
    queues: BTreeMap<MessageQueue, Seen>,
    observed_ms: i64,
    /// It last finished a message between these times.
    worked_ms: Option<(i64, i64)>,
    first_observed_ms: i64,
}

impl Watch {
    fn after(before: Option<&Self>, report: Report, now_ms: i64) -> Self {
        let before = before.filter(|before| before.mode == report.mode);
        let (mut has_worked, mut finished_ms) = (false, None::<i64>);
        for (queue, seen) in before.iter().flat_map(|before| &before.queues) {
            // A remoting member loses a queue in a rebalance, but a POP member lists only those of which it holds messages.
            let none = (report.mode == Mode::Popping).then(Holding::default);
            let Some(now) = report.queues.get(queue).or(none.as_ref()) else { continue };
            let is_finished = seen.holding.first.is_some_and(|first| now.first.is_none_or(|now| now > first));
            has_worked |=
                is_finished || seen.holding.marks.iter().zip(now.marks).all(|(then, now)| *then != now);
            if is_finished {
                finished_ms = Some(finished_ms.unwrap_or(i64::MAX).min(seen.queued_ms()));
            }
        }
        let observed_ms = before.map_or(now_ms, |before| before.observed_ms);
        // After a restore, a pool still has deliveries that the broker no longer lists.
        if let Some(pop_ms) = report.acked_pop_ms.filter(|_| report.acked_ms > Some(observed_ms)) {
            finished_ms = Some(finished_ms.unwrap_or(i64::MAX).min(pop_ms.saturating_add(1)));
        }
        let follow = |(queue, holding): (MessageQueue, Holding)| {
            let known = before.and_then(|before| before.queues.get(&queue));
            let mut seen = match known.filter(|known| known.holding.first == holding.first) {
                Some(known) => Seen { holding, ..*known },
                None => {
                    let has_advanced = known
                        .and_then(|known| known.holding.first)
                        .is_some_and(|first| Some(first) < holding.first);
                    Seen {
                        holding,
                        since_ms: now_ms,
                        started_ms: None,
                        advanced_ms: has_advanced.then_some(observed_ms),
                    }
                }
            };
            match report.mode {
                _ if seen.holding.is_behind => seen.started_ms = None,
                Mode::Popping if finished_ms.is_some_and(|ms| ms <= seen.queued_ms()) => {
                    (seen.started_ms, seen.advanced_ms) = (Some(now_ms), Some(observed_ms));
                }
                // An ordered queue gives up its thread between two attempts.
                Mode::Orderly if !seen.holding.is_started => seen.started_ms = None,
                _ if seen.holding.is_started => seen.started_ms = seen.started_ms.or(Some(now_ms)),
                _ => {}
            }
            (queue, seen)
        };
        let worked = [
            before.and_then(|before| before.worked_ms),
            has_worked.then_some((observed_ms, now_ms)),
            report.acked_ms.map(|ms| (ms, ms)),
        ];
        Self {
            mode: report.mode,
            queues: report.queues.into_iter().map(follow).collect(),
            observed_ms: now_ms,
            worked_ms: worked
                .into_iter()
                .flatten()
                .reduce(|one, other| (one.0.max(other.0), one.1.max(other.1))),
            first_observed_ms: before.map_or(now_ms, |before| before.first_observed_ms),
        }
    }

    fn busy(&self) -> impl Iterator<Item = &Seen> {
        self.queues.values().filter(|seen| seen.holding.first.is_some())
    }

    /// Returns whether all that the member holds is in one queue, or in one response.
    fn has_one_task(&self) -> bool {
        let first = self.busy().next().and_then(|seen| seen.holding.response);
        self.busy().count() == 1
            || (first.is_some() && self.busy().all(|seen| seen.holding.response == first))
    }

    /// Returns the numbers of the messages that the member holds, and of their queues.
    pub(super) fn load(&self) -> (u64, usize) {
        (self.busy().fold(0, |sum, seen| sum.saturating_add(seen.holding.count)), self.busy().count())
    }

    /// Returns for how long the member has been seen to finish nothing.
    pub(super) fn silence_ms(&self) -> i64 {
        self.observed_ms
            - self.worked_ms.map_or(self.first_observed_ms, |(_, latest)| latest.max(self.first_observed_ms))
    }

    /// Returns for how long the first message of a queue has been the same.
    pub(super) fn still_ms(&self, queue: &MessageQueue) -> i64 {
        self.queues.get(queue).map_or(0, |seen| self.observed_ms - seen.since_ms)
    }

    pub(super) fn has_advanced(&self, queue: &MessageQueue, within_ms: i64) -> bool {
        self.queues
            .get(queue)
            .and_then(|seen| seen.advanced_ms)
            .is_some_and(|ms| self.observed_ms - ms <= within_ms)
    }

    /// Judges a queue of which the member holds messages.
    pub(super) fn assess(&self, queue: &MessageQueue, after_ms: i64) -> Finding {
        let (Some(seen), now_ms) = (self.queues.get(queue), self.observed_ms) else {
            return Finding::Undecided;
        };
        let worked_ms = self.worked_ms.map(|(earliest, _)| earliest);
        if seen.holding.is_behind {
            let shared =
                || self.queues.iter().filter(|(_, other)| other.holding.response == seen.holding.response);
            if shared().any(|(queue, _)| self.has_advanced(queue, after_ms)) {
                return Finding::Progressing;
            } else if shared().any(|(queue, _)| self.still_ms(queue) < after_ms) {
                return Finding::Undecided;
            } else if self.has_one_task() || self.silence_ms() < after_ms {
                return Finding::Behind;
            }
        }
        if let Some(started_ms) = seen.started_ms.filter(|ms| now_ms - ms >= after_ms) {
            // When a whole member hangs, some of its threads finish a message after others have begun their last one.
            let has_peers = worked_ms.is_some_and(|ms| ms >= started_ms + after_ms / 2);
            if has_peers || (seen.holding.is_one_task && self.has_one_task()) {
                return Finding::Blocked { for_ms: now_ms - started_ms, has_peers };
            }
        }
        let busy_ms = self.busy().map(|seen| now_ms - seen.since_ms).max().unwrap_or(0);
        let for_ms = self.silence_ms().min(busy_ms);
        let waits_in_pool = seen.started_ms.is_none() && worked_ms.is_some_and(|ms| now_ms - ms <= after_ms);
        if for_ms >= after_ms {
            Finding::Stalled { for_ms }
        } else if waits_in_pool || self.has_advanced(queue, after_ms) {
            Finding::Progressing
        } else {
            Finding::Undecided
        }
    }
}

impl Seen {
    fn queued_ms(&self) -> i64 {
        self.holding.queued_ms.or(self.holding.response).unwrap_or(self.since_ms)
    }
}

pub(super) type Watched = BTreeMap<Who, Watch>;

/// The groups whose lag this leader has recently explained.
#[derive(Debug, Default)]
pub(crate) struct Watches(Mutex<HashMap<Group, Watched>>);

impl Watches {
    /// Adds an observation of a group, and returns the history of the members in it.
    pub(super) fn observe(&self, group: &Group, reports: BTreeMap<Who, Report>, now_ms: i64) -> Watched {
        let size = |watched: &Watched| watched.values().map(|watch| watch.queues.len() + 1).sum::<usize>();
        let mut table = lock(&self.0);
        let before = table.remove(group).unwrap_or_default();
        // Two requests can finish in another order than they have observed.
        if before.values().any(|watch| watch.observed_ms > now_ms) {
            table.insert(group.clone(), before.clone());
            return before;
        }
        let follow = |(who, report)| {
            let watch = Watch::after(before.get(&who), report, now_ms);
            (who, watch)
        };
        let watched: Watched = reports.into_iter().map(follow).collect();
        if size(&watched) > size(&before) {
            table.retain(|_, other| other.values().any(|watch| now_ms - watch.observed_ms < REMEMBERED_MS));
            if table.values().map(size).sum::<usize>() + size(&watched) > QUEUES_MAX {
                return watched;
            }
        }
        table.insert(group.clone(), watched.clone());
        watched
    }

    /// A reset moves a group's queues without any work of its members.
    pub(crate) fn forget(&self, group: &Group) {
        lock(&self.0).remove(group);
    }

    pub(crate) fn clear(&self) {
        lock(&self.0).clear();
    }
}

#[cfg(test)]
mod tests {
    use quorate_base::model::Topic;

    use super::*;

    const AFTER_MS: i64 = 30_000;

    fn queue(id: usize) -> MessageQueue {
        MessageQueue { broker_name: "a".into(), queue_id: id.try_into().unwrap(), topic: Topic::new("T") }
    }

    /// Observes a member every second for a minute, and returns each finding about its first queue when it first appears.
    fn findings(mode: Mode, at: impl Fn(u64) -> Vec<Holding>) -> Vec<(u64, String)> {
        let (watches, mut all) = (Watches::default(), Vec::new());
        for second in 0..60 {
            let queues =
                at(second).into_iter().enumerate().map(|(id, holding)| (queue(id), holding)).collect();
            let report = [(Who::Unnamed, Report { mode, queues, acked_ms: None, acked_pop_ms: None })].into();
            let watched = watches.observe(&Group::new("G"), report, second.cast_signed() * 1000);
            let text = format!("{:?}", watched[&Who::Unnamed].assess(&queue(0), AFTER_MS));
            all.push((second, text.split(' ').next().unwrap().to_owned()));
        }
        all.dedup_by(|later, first| later.1 == first.1);
        all
    }

    fn holds(first: u64, is_started: bool) -> Holding {
        Holding { first: Some(first), count: 5, is_one_task: true, is_started, ..Holding::default() }
    }

    fn expect(found: Vec<(u64, String)>, expected: &[(u64, &str)]) {
        assert_eq!(Vec::from_iter(found.iter().map(|(at, text)| (*at, text.as_str()))), expected);
    }

    #[test]
    fn a_queue_that_waits_for_a_shared_pool_is_not_blocked() {
        let found = findings(Mode::Concurrent, |second| vec![holds(0, false), holds(second / 2, true)]);
        expect(found, &[(0, "Undecided"), (2, "Progressing")]);
    }

    #[test]
    fn a_message_is_blamed_only_if_others_pass_it_or_there_are_none() {
        let blocked = [(0, "Undecided"), (30, "Blocked")];
        expect(findings(Mode::Orderly, |second| vec![holds(0, true), holds(second, true)]), &blocked);
        expect(findings(Mode::Orderly, |_| vec![holds(0, true), Holding::default()]), &blocked);
        expect(
            findings(Mode::Orderly, |_| vec![holds(0, true), holds(0, true)]),
            &[(0, "Undecided"), (30, "Stalled")],
        );
    }

    #[test]
    fn the_last_work_of_a_member_that_hangs_blames_no_message() {
        let found = findings(Mode::Orderly, |second| vec![holds(0, true), holds(second.min(3), true)]);
        expect(found, &[(0, "Undecided"), (33, "Stalled")]);
    }

    #[test]
    fn a_popped_message_waits_while_older_ones_finish() {
        let popped = |first, queued_ms| Holding { queued_ms: Some(queued_ms), ..holds(first, true) };
        let behind = findings(Mode::Popping, |second| vec![popped(0, -5), popped(second, -9)]);
        expect(behind, &[(0, "Undecided"), (1, "Progressing")]);
        let overtaken = findings(Mode::Popping, |second| vec![popped(0, -9), popped(second, -5)]);
        expect(overtaken, &[(0, "Undecided"), (30, "Blocked")]);
    }

    #[test]
    fn a_popped_message_waits_while_unlisted_older_ones_finish() {
        for (acked_pop_ms, is_blocked) in [(-9, false), (-5, true)] {
            let (watches, mut found) = (Watches::default(), Finding::Undecided);
            for now_ms in (0..40_000).step_by(1000) {
                let queues = [(queue(0), Holding { queued_ms: Some(-5), ..holds(0, true) })].into();
                let report = Report {
                    mode: Mode::Popping,
                    queues,
                    acked_ms: Some(now_ms),
                    acked_pop_ms: Some(acked_pop_ms),
                };
                let watched = watches.observe(&Group::new("G"), [(Who::Unnamed, report)].into(), now_ms);
                found = watched[&Who::Unnamed].assess(&queue(0), AFTER_MS);
            }
            assert_eq!(matches!(found, Finding::Blocked { .. }), is_blocked, "{found:?}");
        }
    }

    #[test]
    fn the_queues_of_one_ordered_response_wait_for_each_other() {
        let part = |first, is_behind| Holding { response: Some(1), is_behind, ..holds(first, true) };
        expect(
            findings(Mode::Popping, |_| vec![part(3, false), part(0, true)]),
            &[(0, "Undecided"), (30, "Blocked")],
        );
        let behind = findings(Mode::Popping, |second| {
            vec![part(0, true), part(3, false), Holding { response: Some(2), ..holds(second, true) }]
        });
        expect(behind, &[(0, "Undecided"), (30, "Behind")]);
        expect(
            findings(Mode::Popping, |second| vec![part(0, true), part(second, false)]),
            &[(0, "Undecided"), (1, "Progressing")],
        );
    }

    #[test]
    fn a_repeated_attempt_or_a_rebalance_is_no_progress() {
        let retried = |second: u64| Holding { marks: [second.cast_signed(), 7], ..holds(0, true) };
        let found = findings(Mode::Orderly, |second| vec![retried(second); if second < 20 { 3 } else { 2 }]);
        expect(found, &[(0, "Undecided"), (30, "Stalled")]);
    }
}
