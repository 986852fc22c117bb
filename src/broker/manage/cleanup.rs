//! On-demand cleanup of the store. Source: RocketMQ `AdminBrokerProcessor`, `DefaultMessageStore`.

use std::sync::Arc;

use quorate_base::info;
use quorate_base::model::{Topic, system_topic};
use quorate_metadata::MetadataCommand;

use super::admin::Admin;
use super::topics;
use crate::context::{Context, blocking};
use crate::error::Error;

/// Removes ConsumeQueue entries whose records are no longer in the CommitLog.
pub(crate) async fn expired_queues(admin: Arc<Admin>) -> Result<(), Error> {
    blocking(move || Ok(admin.context.store().delete_expired_entries()?)).await
}

/// Deletes segments older than `fileReservedTime` without waiting for `deleteWhen`.
pub(crate) async fn expired_segments(admin: Arc<Admin>) -> Result<(), Error> {
    blocking(move || {
        let segments = admin.context.store().delete_old_segments()?;
        info!(segments, "expired segments deleted on demand");
        Ok(())
    })
    .await
}

/// Deletes the queues of topics that no longer exist.
pub(crate) async fn unused_topics(admin: Arc<Admin>) -> Result<(), Error> {
    let context = &admin.context;
    if context.is_slave() {
        // The master deletes topics. A slave may also receive messages before their topic's configuration.
        return Ok(());
    }
    for topic in context.store().queues().topics() {
        if context.metadata.topics().get(&topic).is_none() && !is_kept(context, &topic) {
            info!(%topic, "deleting the queues of a topic that no longer exists");
            context.change(MetadataCommand::DeleteTopic(topic)).await?;
        }
    }
    Ok(())
}

/// Light queues and the broker's own queues are kept even without a topic configuration.
fn is_kept(context: &Context, topic: &Topic) -> bool {
    topic.is_light()
        || topics::is_system(&context.config(), topic)
        || topic.as_str() == system_topic::RAFT_LOG
}
