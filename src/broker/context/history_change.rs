//! Commits changes of the history table.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_base::model::{QueueId, Topic};
use quorate_metadata::{HistoryChange, MetadataCommand};
use quorate_store::ConsumeQueue;

use super::handles::Context;
use crate::error::Error;

/// A change whose offsets must not reach a topic that was deleted and recreated while they were computed.
#[derive(Clone, Default)]
pub(crate) struct Guarded {
    pub(crate) change: HistoryChange,
    /// A queue of each topic. A recreated topic has other queues.
    witnesses: BTreeMap<Topic, (QueueId, Arc<ConsumeQueue>)>,
}

impl Guarded {
    /// Call this before reading anything of a topic. The change omits the topics that are not watched.
    pub(crate) fn watch(&mut self, context: &Context, topic: &Topic) {
        let queues = context.store().queues();
        let witness = queues.ids(topic).into_iter().find_map(|id| Some((id, queues.get(topic, id)?)));
        self.witnesses.extend(witness.map(|witness| (topic.clone(), witness)));
    }

    pub(crate) async fn commit(mut self, context: &Context) -> Result<(), Error> {
        if self.change == HistoryChange::default() {
            return Ok(());
        }
        let _no_deletion = context.deletions.creating().await;
        // A deletion that has timed out can still be in the log. It is applied when this empty change is.
        context.change(MetadataCommand::ChangeHistory(Box::default())).await?;
        let is_same = |topic: &Topic| {
            let now = |id: &QueueId| context.store().queues().get(topic, *id);
            self.witnesses
                .get(topic)
                .is_some_and(|(id, queue)| now(id).is_some_and(|now| Arc::ptr_eq(&now, queue)))
        };
        self.change.starts.retain(|topic, _| is_same(topic));
        self.change.releases.retain(|topic, _| is_same(topic));
        self.change.redelivered.retain(|topic, _| is_same(topic));
        if let Some(upload) = &mut self.change.upload {
            upload.topics.retain(|topic, _| is_same(topic));
        }
        context.change(MetadataCommand::ChangeHistory(Box::new(self.change))).await
    }
}
