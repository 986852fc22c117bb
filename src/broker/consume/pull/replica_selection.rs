//! Which replica a consumer shall pull from next.
//!
//! Source of the rules: RocketMQ `PullMessageProcessor`: readers of what is probably no longer in memory go to a slave,
//! so that they do not push out of the master's memory what the others read. Here a setting sends all readers there.
//! A client that names its zone reads from a replica in that zone, if there is one.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorate_base::env::lock;
use quorate_base::model::{QueueId, SubscriptionGroupConfig, Topic};
use quorate_replication::{GroupStatus, UnfitCause};

use crate::context::Context;

/// The leader, as consumers know it.
pub(crate) const LEADER: i64 = 0;
/// The follower that a group reads from when it is far behind, unless somebody set another one.
const SLOW_DEFAULT: i64 = 1;
/// How long the list of followers is used.
const FRESH: Duration = Duration::from_millis(100);
/// A follower that lacks more entries of the log than this gets no readers: it catches up.
const LAG_MAX: u64 = 10_000;

/// The followers that can take readers as far as this replica knows, looked at now and then.
#[derive(Debug, Default)]
pub(crate) struct Followers(Mutex<Option<(Instant, Arc<[i64]>)>>);

/// What the choice depends on.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Choice<'a> {
    /// This replica, and how it stands to the group.
    pub(crate) place: Place,
    /// `slaveReadEnable`.
    pub(crate) slave_read: bool,
    /// `raftReadFromFollowers`.
    pub(crate) all_from_followers: bool,
    pub(crate) group: &'a SubscriptionGroupConfig,
    /// What was read is probably not in memory.
    pub(crate) cold: bool,
    /// The answer has messages.
    pub(crate) found: bool,
    /// Spreads queues over followers, each queue always to the same one.
    pub(crate) spread: usize,
    /// The replicas in the client's zone, by their numbers as followers.
    pub(crate) nearby: &'a [i64],
    /// This replica is one of them.
    pub(crate) is_near: bool,
}

/// Where a pull came to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    /// A broker without a Raft group.
    Alone,
    /// The leader of a group.
    Leader,
    /// A follower, by its number.
    Follower(i64),
}

impl Followers {
    /// Returns the numbers of the followers that can take readers.
    pub(crate) fn of(&self, context: &Context) -> Arc<[i64]> {
        let now = context.clock.instant();
        let mut known = lock(&self.0);
        if let Some((looked, followers)) = &*known
            && now.saturating_duration_since(*looked) < FRESH
        {
            return Arc::clone(followers);
        }
        let silent_ms = context.config().raft_election_timeout_max_ms;
        let status = context.replication.status();
        let mut followers = status.map(|status| able(&status, silent_ms)).unwrap_or_default();
        let unfit = context.replication.unfit_members();
        // These causes can also stop a follower from applying entries.
        let is_stuck = |id: u64| unfit.get(&id).is_some_and(|unfit| unfit.cause >= UnfitCause::StorageFull);
        followers.retain(|broker_id| {
            !is_stuck((broker_id - 1).unsigned_abs())
                && !context.is_member_in_maintenance(*broker_id)
                && !context.is_member_standby(*broker_id)
        });
        let followers: Arc<[i64]> = followers.into();
        *known = Some((now, Arc::clone(&followers)));
        followers
    }
}

/// Returns the replicas in a zone by their numbers as followers, if there are any.
pub(crate) fn in_zone(context: &Context, zone: &str) -> Option<Arc<[i64]>> {
    let ids = context.replication.replicas_in(zone);
    (!ids.is_empty()).then(|| ids.into_iter().map(|id| id.cast_signed().saturating_add(1)).collect())
}

/// Returns a number that is the same for all pulls from a queue.
pub(crate) fn spread(topic: &Topic, queue_id: QueueId) -> usize {
    let hash = quorate_base::message::crc32(topic.as_str().as_bytes()).wrapping_add(queue_id.0);
    usize::try_from(hash).unwrap_or(0)
}

/// Chooses a replica; `followers` are only looked at where they matter.
pub(crate) fn choose(choice: &Choice<'_>, followers: impl FnOnce() -> Arc<[i64]>) -> i64 {
    let slow_to = choice.group.which_broker_when_consume_slowly;
    let one_of = |replicas: &[i64]| replicas.get(choice.spread.checked_rem(replicas.len())?).copied();
    let nearby_one = |followers: &[i64]| {
        one_of(&Vec::from_iter(followers.iter().copied().filter(|id| choice.nearby.contains(id))))
    };
    match choice.place {
        Place::Alone => match (choice.slave_read, choice.cold) {
            (true, true) => slow_to,
            (true, false) => choice.group.broker_id,
            (false, _) => LEADER,
        },
        Place::Leader if choice.all_from_followers || (choice.slave_read && choice.cold) => {
            let followers = followers();
            // Every group has the default, also where the leader has that number itself.
            if slow_to != SLOW_DEFAULT && followers.contains(&slow_to) {
                return slow_to;
            }
            nearby_one(&followers).or_else(|| one_of(&followers)).unwrap_or(LEADER)
        }
        Place::Leader if choice.slave_read => match choice.group.broker_id {
            LEADER if !choice.is_near && !choice.nearby.is_empty() => {
                nearby_one(&followers()).unwrap_or(LEADER)
            }
            named => named,
        },
        Place::Leader => LEADER,
        Place::Follower(id) => {
            let keeps_all = choice.all_from_followers || (choice.slave_read && choice.is_near);
            let stays = match choice.found {
                true => keeps_all || (choice.cold && choice.slave_read),
                // One that no leader sends anything would never have more.
                false => keeps_all && followers().contains(&id),
            };
            if stays { id } else { LEADER }
        }
    }
}

/// Returns the followers that were heard from within `silent_ms`, the time after which a leader itself would count as
/// gone, and that are not far behind. Only a leader knows that of others; a follower that hears from it names itself.
fn able(status: &GroupStatus, silent_ms: u64) -> Vec<i64> {
    let able = status.members.iter().filter(|member| {
        member.id != status.id
            && member.heard_ms.is_some_and(|age| age < silent_ms)
            && member.lag.is_some_and(|lag| lag <= LAG_MAX)
    });
    let itself = status.leader.is_some_and(|leader| leader != status.id).then_some(status.id);
    let able = able.map(|member| member.id).chain(itself);
    able.filter_map(|id| i64::try_from(id).ok()?.checked_add(1)).collect()
}

#[cfg(test)]
mod tests {
    use quorate_base::model::{Group, LogIndex, PhysicalOffset, Term};
    use quorate_replication::{MemberStatus, ReplicaState};

    use super::*;

    #[test]
    fn readers_go_where_the_rules_of_rocketmq_send_them() {
        let leader = Place::Leader;
        let follower = Place::Follower(3);
        let lost = Place::Follower(4);
        // slaveReadEnable, raftReadFromFollowers, cold, found.
        for (place, [slave_read, all, cold, found], expected) in [
            (Place::Alone, [false, false, true, true], 0),
            (Place::Alone, [true, false, true, true], 1),
            (Place::Alone, [true, false, false, true], 0),
            (leader, [true, false, false, true], 0),
            (leader, [true, false, true, true], 2),
            (leader, [false, false, true, true], 0),
            (leader, [false, true, false, true], 2),
            (leader, [true, true, false, false], 2),
            // Far behind it stays, and when it has caught up it goes back.
            (follower, [true, false, true, true], 3),
            (follower, [true, false, false, true], 0),
            // A slave that nobody is sent to keeps nobody when its master is back.
            (follower, [false, false, true, true], 0),
            (follower, [true, false, true, false], 0),
            (follower, [true, true, false, true], 3),
            (follower, [true, true, false, false], 3),
            // No leader sends it anything.
            (lost, [true, true, false, true], 4),
            (lost, [true, true, false, false], 0),
        ] {
            let group = SubscriptionGroupConfig::new(Group::new("g"));
            let choice = Choice {
                place,
                slave_read,
                all_from_followers: all,
                group: &group,
                cold,
                found,
                spread: 4,
                nearby: &[],
                is_near: false,
            };
            assert_eq!(choose(&choice, || Arc::from([2, 3])), expected, "{choice:?}");
        }
    }

    #[test]
    fn a_client_reads_in_its_zone() {
        let group = SubscriptionGroupConfig::new(Group::new("g"));
        // The leader is 1, the followers 2 and 3 take readers, and 4 does not.
        for (own, nearby, slave_read, cold, expected) in [
            (1, &[3][..], true, false, 3),
            (1, &[3], false, false, 0),
            (1, &[4], true, false, 0),
            (1, &[1, 3], true, false, 0),
            (1, &[1, 3], true, true, 3),
            (1, &[1], true, true, 2),
            (3, &[3], true, false, 3),
            (2, &[3], true, false, 0),
            (4, &[4], true, false, 0),
        ] {
            let choice = Choice {
                place: if own == 1 { Place::Leader } else { Place::Follower(own) },
                slave_read,
                all_from_followers: false,
                group: &group,
                cold,
                found: cold,
                spread: 4,
                nearby,
                is_near: nearby.contains(&own),
            };
            assert_eq!(choose(&choice, || Arc::from([2, 3])), expected, "{choice:?}");
        }
    }

    #[test]
    fn followers_that_are_silent_or_far_behind_get_no_readers() {
        let member = |id, heard_ms, lag| MemberStatus {
            id,
            raft_address: String::new(),
            client_address: None,
            voter: true,
            matched_index: None,
            lag,
            heard_ms,
        };
        let mut status = GroupStatus {
            group: "g".into(),
            id: 0,
            state: ReplicaState::Leader,
            outside_reason: None,
            term: Term(1),
            leader: Some(0),
            leader_address: None,
            first_index: LogIndex(0),
            last_index: LogIndex(9),
            committed_index: LogIndex(9),
            applied_index: LogIndex(9),
            snapshot_index: None,
            log_min: PhysicalOffset(0),
            log_end: PhysicalOffset(0),
            quorum_age_ms: Some(1),
            leader_changes: 0,
            members: vec![
                member(0, None, Some(0)),
                member(1, Some(299), Some(LAG_MAX)),
                // Heard from too long ago, never, too far behind, and what a follower knows of others.
                member(2, Some(300), Some(0)),
                member(3, None, Some(0)),
                member(4, Some(1), Some(LAG_MAX + 1)),
                member(5, None, None),
            ],
        };
        assert_eq!(able(&status, 300), [2], "n1 has the number 2");
        status.members.clear();
        for (leader, expected) in [(Some(1), &[1][..]), (Some(0), &[]), (None, &[])] {
            status.leader = leader;
            assert_eq!(able(&status, 300), expected, "n0, led by {leader:?}");
        }
    }

    #[test]
    fn queues_are_spread_over_followers_unless_the_group_names_one() {
        let mut group = SubscriptionGroupConfig::new(Group::new("g"));
        let choose_of = |group: &SubscriptionGroupConfig, spread, followers: &[i64]| {
            let choice = Choice {
                place: Place::Leader,
                slave_read: true,
                all_from_followers: false,
                group,
                cold: true,
                found: true,
                spread,
                nearby: &[],
                is_near: false,
            };
            choose(&choice, || followers.into())
        };
        assert_eq!([0, 1, 2].map(|spread| choose_of(&group, spread, &[1, 2])), [1, 2, 1]);
        assert_eq!(choose_of(&group, 0, &[]), LEADER);
        group.which_broker_when_consume_slowly = 2;
        assert_eq!([0, 1].map(|spread| choose_of(&group, spread, &[1, 2])), [2, 2]);
        // The one that it names leads, or is down.
        assert_eq!(choose_of(&group, 0, &[1, 3]), 1);
    }
}
