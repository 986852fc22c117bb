//! What reports and operators need from the delivery of lite topics.

use std::sync::Arc;

use quorate_base::env::lock;
use quorate_base::model::{Group, QueueOffset, Topic};
use quorate_metadata::lite::ClientId;
use quorate_store::LIGHT_QUEUE;

use super::lite_ready::Member;
use super::order;
use super::state::Pop;
use crate::consume::numbers::unsigned;
use crate::context::lite_topics::{Binding, backlog};

impl Pop {
    /// Returns the offset after the last message of a lite topic that a group has received and not acknowledged.
    pub(crate) fn delivered_in_order(&self, group: &Group, queue: &Topic) -> Option<QueueOffset> {
        let info = self.context.metadata.orders().get(group, queue, LIGHT_QUEUE)?;
        order::unacked(&info).max().map(|last| QueueOffset(unsigned(last) + 1))
    }

    /// Returns the queues that the next pop of a wildcard group would examine, if the group pops here.
    pub(crate) fn ready_for_wildcard(&self, parent: &Topic, group: &Group) -> Option<Vec<Topic>> {
        let any = Member { client_id: "".into(), is_wildcard: true };
        self.is_popping(group, parent).then(|| self.lite.of_member((parent, group), &any))
    }

    /// Returns when this leader last heard from a subscriber.
    pub(crate) fn lite_renewed_ms(&self, group: &Group, client_id: &ClientId) -> Option<i64> {
        let seen = *lock(&self.lite_renewals).seen.get(&(group.clone(), Arc::clone(client_id)))?;
        Some(self.context.clock.now_ms() - i64::try_from(self.context.clock.elapsed(seen).as_millis()).ok()?)
    }

    /// Makes the pops of a group, or of one member, look at every lite topic with a backlog. Blocks on the disk.
    pub(crate) fn wake_lite(&self, group: &Group, binding: &Binding, only: Option<&ClientId>) {
        let subscriptions = self.context.metadata.lite_subscriptions();
        for queue in backlog(&self.context, &binding.parent, group, binding.is_wildcard) {
            if binding.is_wildcard || only.is_none_or(|client_id| subscriptions.has(group, client_id, &queue))
            {
                self.lite.mark(&queue, Some(group));
            }
        }
    }
}
