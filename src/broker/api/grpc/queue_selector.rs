//! Chooses the group and the queue of a send. A gRPC request names neither.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_base::message::java_hash;
use quorate_base::model::Perm;
use quorate_grpc::Status;
use quorate_grpc::metadata::ROUTE;
use quorate_grpc::pb::Code;
use quorate_replication::Role;

use super::call::Call;
use crate::cluster::route_cache::{GroupQueues, Outage, Route, consistent_hash, nth};

/// A send that may be repeated at another replica avoids only a group that has had no leader for longer than an election.
const OUTAGE: Duration = Duration::from_secs(5);

/// What determines the queue.
#[derive(Clone, Copy)]
pub(super) enum Selector<'a> {
    /// The message group of a FIFO message. It waits for its queue, because another one would break the order.
    MessageGroup(&'a str),
    /// The ID of a message that may be repeated at another replica. Only the same group can deduplicate it.
    MessageId(&'a str),
    RoundRobin,
}

/// Each group's name, its writable queues, and whether sends avoid it.
type Layout<Name> = Vec<(Name, u32, bool)>;

/// Returns the route that a gateway has pinned for all attempts of a send, unless `route` gives the same choice.
pub(super) fn pinned(call: &Call, route: &Route, is_replay: bool) -> Result<Option<Route>, Status> {
    let Some(pin) = call.metadata.0.get(ROUTE).map(|pin| pin.as_bytes()) else { return Ok(None) };
    let is_choice = route.groups.len() > 1;
    if !is_replay || pin.is_empty() {
        let is_avoided = |group| is_choice && leaderless_for(call, group).is_some_and(|time| time >= OUTAGE);
        let layout: Layout<&str> =
            route.groups.iter().map(|it| (it.name.as_str(), it.writable(), is_avoided(it))).collect();
        let layout = serde_json::to_string(&layout).expect("it has no map");
        if pin != layout.as_bytes() {
            return Err(Status::new(Code::PreconditionFailed, layout));
        }
        if !is_choice {
            return Ok(None);
        }
    }
    let layout: Layout<String> = serde_json::from_slice(pin)
        .map_err(|error| Status::new(Code::BadRequest, format!("{ROUTE} is invalid: {error}")))?;
    let groups = layout.into_iter().map(|(name, write_queue_nums, is_avoided)| GroupQueues {
        name,
        perm: Perm::WRITE,
        read_queue_nums: 0,
        write_queue_nums,
        addresses: BTreeMap::new(),
        outage: is_avoided.then_some(Outage::Unregistered),
    });
    Ok(Some(Route::new(groups.collect())))
}

/// Returns `None` if the route has no writable queue, or is partial and the message needs one particular queue. A pinned route is
/// the only input, so that every replica makes the same choice.
pub(super) fn select<'a>(
    call: &Call,
    (route, is_pinned): (&'a Route, bool),
    selector: Selector<'_>,
    is_replay: bool,
) -> Option<(&'a GroupQueues, u32)> {
    let count: u64 = route.groups.iter().map(|group| u64::from(group.writable())).sum();
    let is_choice = route.groups.len() > 1;
    let (index, patience) = match selector {
        Selector::MessageGroup(name) => return route.queue_of(name),
        Selector::MessageId(id) if is_choice => {
            let patience = if is_pinned { Some(Duration::MAX) } else { (!is_replay).then_some(OUTAGE) };
            (consistent_hash(java_hash(id).into(), count), patience)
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
