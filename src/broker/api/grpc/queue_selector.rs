//! Chooses the group and the queue of a send. A gRPC request names neither.

use std::time::Duration;

use quorate_base::message::java_hash;
use quorate_replication::Role;

use super::call::Call;
use crate::cluster::route_cache::{GroupQueues, Route, consistent_hash, nth};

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

/// Returns `None` if the route has no writable queue, or is partial and the message needs one particular queue.
pub(super) fn select<'a>(
    call: &Call,
    route: &'a Route,
    selector: Selector<'_>,
) -> Option<(&'a GroupQueues, u32)> {
    let count: u64 = route.groups.iter().map(|group| u64::from(group.writable())).sum();
    let is_choice = route.groups.len() > 1;
    let (index, patience) = match selector {
        Selector::MessageGroup(name) => return route.queue_of(name),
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
