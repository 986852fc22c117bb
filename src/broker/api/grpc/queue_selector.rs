//! Chooses the group and the queue of a send. A gRPC request names neither.

use std::time::Duration;

use quorate_base::message::java_hash;
use quorate_replication::Role;

use super::call::Call;
use crate::cluster::route_cache::{GroupQueues, Route};

/// A send that may be repeated at another replica avoids only a group that has had no leader for longer than an election.
const OUTAGE: Duration = Duration::from_secs(5);

/// What determines the queue.
#[derive(Clone, Copy)]
pub(super) enum Selector<'a> {
    /// The message group of a FIFO message. It waits for its queue, because another one would break the order.
    MessageGroup(&'a str),
    /// The ID of a message that may be repeated at another replica. Only the same group can deduplicate it.
    MessageId {
        id: &'a str,
        is_replay: bool,
    },
    RoundRobin,
}

/// Returns `None` if the route has no writable queue.
pub(super) fn select<'a>(
    call: &Call,
    route: &'a Route,
    selector: Selector<'_>,
) -> Option<(&'a GroupQueues, u32)> {
    let count: u64 = route.groups.iter().map(|group| u64::from(group.writable())).sum();
    let is_choice = route.groups.len() > 1;
    let (index, patience) = match selector {
        Selector::MessageGroup(name) => (consistent_hash(java_hash(name).into(), count), None),
        Selector::MessageId { id, is_replay } if is_choice => {
            (consistent_hash(java_hash(id).into(), count), (!is_replay).then_some(OUTAGE))
        }
        _ => (route.next_turn() as u64, is_choice.then_some(Duration::ZERO)),
    };
    let chosen = nth(route.groups.iter(), index.checked_rem(count)?)?;
    let Some(patience) = patience else { return Some(chosen) };
    let is_available = |group: &&GroupQueues| leaderless_for(call, group).is_none_or(|time| time < patience);
    if is_available(&chosen.0) {
        return Some(chosen);
    }
    let available: Vec<_> = route.groups.iter().filter(is_available).collect();
    let count: u64 = available.iter().map(|group| u64::from(group.writable())).sum();
    index.checked_rem(count).and_then(|index| nth(available.into_iter(), index)).or(Some(chosen))
}

/// Returns the writable queue with this index.
fn nth<'a>(groups: impl Iterator<Item = &'a GroupQueues>, mut index: u64) -> Option<(&'a GroupQueues, u32)> {
    for group in groups {
        match index.checked_sub(group.writable().into()) {
            Some(rest) => index = rest,
            None => return Some((group, u32::try_from(index).ok()?)),
        }
    }
    None
}

/// Returns for how long a group is known to have had no leader that takes sends.
fn leaderless_for(call: &Call, group: &GroupQueues) -> Option<Duration> {
    let context = call.context();
    if group.outage.is_some() {
        return Some(Duration::MAX);
    }
    if group.name != context.config().broker_name || context.is_slave() {
        return call.broker.remote_groups.leaderless_for(&group.name);
    }
    let is_leaderless =
        !context.leads() && matches!(*context.role().borrow(), Role::Follower { leader: None, .. });
    is_leaderless.then_some(Duration::ZERO)
}

/// The jump consistent hash of Lamping and Veach, with the arithmetic of Guava's `Hashing.consistentHash`. Apache RocketMQ's
/// proxy uses that, so a message group keeps its queue in a migration.
#[expect(clippy::cast_possible_truncation, reason = "Java's conversions are part of the function")]
fn consistent_hash(key: i64, buckets: u64) -> u64 {
    let (mut state, mut bucket) = (key.cast_unsigned(), 0_u32);
    loop {
        state = state.wrapping_mul(2_862_933_555_777_941_757).wrapping_add(1);
        let fraction = f64::from(((state >> 33) as i32).wrapping_add(1)) / f64::from(1_u32 << 31);
        match u32::try_from((f64::from(bucket + 1) / fraction) as i32) {
            Ok(next) if u64::from(next) < buckets.min(1 << 30) => bucket = next,
            _ => return bucket.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_consistent_hash_equals_guavas() {
        let buckets = [0, 1, 2, 3, 4, 5].map(|key| consistent_hash(key, 100));
        assert_eq!(buckets, [0, 55, 62, 8, 45, 59]);
        assert_eq!([consistent_hash(-1, 0), consistent_hash(-1, 1)], [0, 0]);
    }
}
