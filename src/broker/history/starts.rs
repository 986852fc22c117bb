//! Raises the start of a topic: on request, and by its `retention.ms`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::clock::agreed_now_ms;
use crate::broker::context::Context;
use crate::broker::context::attributes::RETENTION_MS;
use crate::broker::error::Error;
use crate::env::LogOnce;
use crate::metadata::history::Starts;
use crate::metadata::{HistoryChange, MetadataCommand};
use crate::model::{FeatureLevel, QueueId, Topic, system_topic};
use crate::remoting::Client;
use crate::remoting::body::Purged;
use crate::remoting::header::PurgeTopicRequestHeader;
use crate::store::{Boundary, ConsumeQueue};

/// Hides the messages that were stored before a time, or all that are stored now.
pub(crate) async fn purge(context: Arc<Context>, header: PurgeTopicRequestHeader) -> Result<Purged, Error> {
    let PurgeTopicRequestHeader { topic, before_timestamp } = header;
    context.replication.permit()?;
    context.require_level(FeatureLevel::V3, "purges")?;
    context.topic(&topic)?;
    if !has_history(&topic) {
        return Err(Error::InvalidParameter(format!(
            "{topic} is a system topic or a light queue, which cannot be purged"
        )));
    }
    Ok(Purged { messages: raise(&context, &topic, before_timestamp).await? })
}

/// Returns whether a topic can have a start and a tier. The broker's own topics expire only with the local log.
pub(super) fn has_history(topic: &Topic) -> bool {
    !system_topic::is_system(topic.as_str()) && !topic.is_light()
}

/// Applies `retention.ms` until the future is dropped, which must happen when the leadership ends.
pub(crate) async fn retain(context: &Context, replicas: &Client) {
    let mut failures = LogOnce::default();
    loop {
        tokio::time::sleep(Duration::from_millis(context.config().clean_resource_interval)).await;
        failures.ok_or_log(expire(context, replicas).await, |error| {
            tracing::warn!(%error, "cannot apply retention.ms; will retry");
        });
    }
}

async fn expire(context: &Context, replicas: &Client) -> Result<(), Error> {
    let topics = context.metadata.topics().all().into_iter().filter_map(|config| {
        let retention_ms: i64 = config.attributes.get(RETENTION_MS)?.parse().ok()?;
        has_history(&config.topic_name).then(|| (config.topic_name.clone(), retention_ms))
    });
    let topics: Vec<_> = topics.collect();
    if topics.is_empty() || !context.may_write(FeatureLevel::V3) {
        return Ok(());
    }
    let now_ms = agreed_now_ms(context, replicas).await;
    let now_ms = now_ms.ok_or_else(|| Error::Unavailable("a majority has not reported its clocks".into()))?;
    let (mut guarded, mut result) = (Guarded::default(), Ok(()));
    for (topic, retention_ms) in topics {
        // A topic whose tier is unreadable must not stop the others.
        result = result.and(
            plan(context, &topic, Some(now_ms.saturating_sub(retention_ms)), &mut guarded).await.map(drop),
        );
    }
    guarded.commit(context).await.and(result)
}

/// Returns the number of messages that it hides.
async fn raise(context: &Context, topic: &Topic, before_ms: Option<i64>) -> Result<u64, Error> {
    let mut guarded = Guarded::default();
    let hidden = plan(context, topic, before_ms, &mut guarded).await?;
    guarded.commit(context).await?;
    Ok(hidden)
}

async fn plan(
    context: &Context,
    topic: &Topic,
    before_ms: Option<i64>,
    guarded: &mut Guarded,
) -> Result<u64, Error> {
    let (mut starts, mut hidden) = (Starts::new(), 0);
    guarded.watch(context, topic);
    for queue_id in context.store().queues().ids(topic) {
        let (min, max) = context.bounds(topic, queue_id);
        let start = match before_ms {
            Some(before_ms) if min < max => {
                context.offset_by_time(topic, queue_id, before_ms, Boundary::Lower).await?
            }
            _ => max,
        };
        if start > min {
            starts.insert(queue_id.0, start.0);
            hidden += start.0 - min.0;
        }
    }
    guarded.change.starts.extend((hidden > 0).then(|| (topic.clone(), starts)));
    Ok(hidden)
}

/// A change whose offsets must not reach a topic that was deleted and recreated while they were computed.
#[derive(Default)]
pub(super) struct Guarded {
    pub(super) change: HistoryChange,
    /// A queue of each topic. A recreated topic has other queues.
    witnesses: BTreeMap<Topic, (QueueId, Arc<ConsumeQueue>)>,
}

impl Guarded {
    /// Call this before reading anything of a topic. The change omits the topics that are not watched.
    pub(super) fn watch(&mut self, context: &Context, topic: &Topic) {
        let queues = context.store().queues();
        let witness = queues.ids(topic).into_iter().find_map(|id| Some((id, queues.get(topic, id)?)));
        self.witnesses.extend(witness.map(|witness| (topic.clone(), witness)));
    }

    pub(super) async fn commit(mut self, context: &Context) -> Result<(), Error> {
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
        if let Some(upload) = &mut self.change.upload {
            upload.topics.retain(|topic, _| is_same(topic));
        }
        context.change(MetadataCommand::ChangeHistory(Box::new(self.change))).await
    }
}
