//! Which popped messages a consumer group has not acknowledged, for reports on single messages and queues.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_base::model::{Group, QueueId, Topic};

use crate::consume::numbers::{signed, unsigned};
use crate::consume::pop::order;
use crate::consume::pop::revival::revive_queues::look;
use crate::consume::pop::state::Pop;
use crate::error::Error;

/// Offsets by topic and queue.
pub(crate) type PoppedOffsets = BTreeMap<(Topic, QueueId), BTreeSet<u64>>;

/// An unacknowledged message of an ordered POP.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HeldInOrder {
    pub(crate) attempts: i32,
}

impl Pop {
    /// Returns the messages in the open checkpoints of a group.
    pub(crate) async fn popped(&self, group: &Group) -> Result<PoppedOffsets, Error> {
        let mut popped = PoppedOffsets::new();
        for lane in self.lanes.all(&self.context) {
            let (context, group) = (Arc::clone(&self.context), group.clone());
            let open = look(&self.context, &lane, move |table| {
                let points = table.open_points_of(&group).filter(|(point, _)| !point.is_void(&context));
                Vec::from_iter(points.filter_map(|(point, _)| table.open(&point.identity())))
            });
            for (point, offsets) in open.await? {
                let queue = popped.entry((point.topic, QueueId(point.queue_id))).or_default();
                queue.extend(offsets.into_iter().map(unsigned));
            }
        }
        Ok(popped)
    }

    pub(crate) fn held_in_order_at(
        &self,
        group: &Group,
        (topic, id): (&Topic, QueueId),
        offset: u64,
    ) -> Option<HeldInOrder> {
        let info = self.context.metadata.orders().get(group, topic, id)?;
        // A pop moves the offset past messages that a purge has removed, and leaves their delivery in the table.
        if self.context.metadata.offsets().get(group, topic, id).is_some_and(|next| offset < next.0) {
            return None;
        }
        let attempts = order::attempts(&info, signed(offset)).unwrap_or(0);
        order::unacked(&info).any(|held| held == signed(offset)).then_some(HeldInOrder { attempts })
    }
}
