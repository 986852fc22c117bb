//! The size and send rate of all topics in one response, so that a list of topics needs no request per topic.

use std::sync::Arc;

use super::admin::Admin;
use crate::broker::context::blocking;
use crate::broker::error::Error;
use crate::model::QueueId;
use crate::remoting::body::{TopicSummary, TopicSummaryTable};

/// Reads only memory, but visits every queue. Omits topics without messages or traffic.
pub(crate) async fn all(admin: Arc<Admin>) -> Result<TopicSummaryTable, Error> {
    blocking(move || {
        let store = admin.context.store();
        let mut table = TopicSummaryTable::default();
        for config in admin.context.metadata.topics().all() {
            let topic = &config.topic_name;
            let messages = (0..config.read_queue_nums.max(config.write_queue_nums))
                .filter_map(|id| store.queues().get(topic, QueueId(id)))
                .map(|queue| queue.max_offset().0.saturating_sub(queue.min_offset().0))
                .sum();
            let summary = TopicSummary { messages, put_tps: admin.stats.topic_put_tps(topic) };
            if summary != TopicSummary::default() {
                table.topics.insert(topic.clone(), summary);
            }
        }
        Ok(table)
    })
    .await
}
