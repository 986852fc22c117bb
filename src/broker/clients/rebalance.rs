//! Tells the members of a consumer group to rebalance. Source: RocketMQ `DefaultConsumerIdsChangeListener`.
//!
//! Apache RocketMQ notifies every member of every change, so a deployment of n consumers causes n² notices. Here the first change is
//! announced at once. The changes during a pause after it share one notice at its end.

use std::sync::Arc;
use std::time::Duration;

use quorate_base::env::{lock, spawn};
use quorate_base::model::Group;

use super::registry::{Changed, Clients};
use crate::context::Context;

/// The pause grows with the group, so that it gets about 1,000 notices per second at most.
const PAUSE_PER_MEMBER: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// Smaller groups have no pause.
const MEMBERS_MIN: usize = 8;

pub(crate) fn notify(context: &Context, clients: &Arc<Clients>, Changed { group }: &Changed) {
    let is_wanted = context.config().notify_consumer_ids_changed_enable
        && context.metadata.groups().get(group).is_none_or(|group| group.notify_consumer_ids_changed_enable);
    if !is_wanted {
        return;
    }
    let mut pauses = lock(&clients.pauses);
    if let Some(has_changed) = pauses.get_mut(group) {
        *has_changed = true;
        return;
    }
    if clients.consumers(group).is_some_and(|consumers| consumers.members.len() >= MEMBERS_MIN) {
        pauses.insert(group.clone(), false);
        drop(pauses);
        spawn(pause(Arc::clone(clients), group.clone(), send(clients, group)));
    } else {
        drop(pauses);
        send(clients, group);
    }
}

async fn pause(clients: Arc<Clients>, group: Group, mut members: u32) {
    loop {
        tokio::time::sleep((PAUSE_PER_MEMBER * members).min(PAUSE_MAX)).await;
        {
            let mut pauses = lock(&clients.pauses);
            if pauses.insert(group.clone(), false) != Some(true) {
                pauses.remove(&group);
                return;
            }
        }
        members = send(&clients, &group);
    }
}

/// Returns the number of notices.
fn send(clients: &Clients, group: &Group) -> u32 {
    let members = clients.consumers(group).map(|consumers| consumers.rebalancing()).unwrap_or_default();
    members.iter().for_each(|member| member.notify_consumer_ids_changed(group));
    u32::try_from(members.len()).unwrap_or(u32::MAX)
}
