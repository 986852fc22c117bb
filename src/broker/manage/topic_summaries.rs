//! The size and send rate of all topics in one response, so that a list of topics needs no request per topic.

use std::sync::Arc;

use quorate_base::message::{OffsetMessageId, Record, key};
use quorate_base::model::{Group, QueueId, QueueOffset, Topic};
use quorate_protocol::remoting::body::{TopicSummary, TopicSummaryTable};

use super::admin::Admin;
use crate::context::{Context, blocking};
use crate::error::Error;

/// The number of dead letters that one request examines. Each costs a read of the log and an index query.
const EXAMINED_MAX: u64 = 20_000;

/// Visits every queue, and reads only memory unless it counts redeliveries. Omits topics without messages or traffic.
pub(crate) async fn all(admin: Arc<Admin>, counts_redeliveries: bool) -> Result<TopicSummaryTable, Error> {
    blocking(move || {
        let mut table = TopicSummaryTable::default();
        for config in admin.context.metadata.topics().all() {
            let topic = &config.topic_name;
            let messages = (0..config.read_queue_nums.max(config.write_queue_nums))
                .map(|id| admin.context.bounds(topic, QueueId(id)))
                .map(|(min, max)| max.0 - min.0)
                .sum();
            let put_tps = admin.stats.topic_put_tps(topic);
            let summary = TopicSummary { messages, put_tps, ..TopicSummary::default() };
            if summary != TopicSummary::default() {
                table.topics.insert(topic.clone(), summary);
            }
        }
        if counts_redeliveries {
            count_redeliveries(&admin.context, &mut table)?;
        }
        Ok(table)
    })
    .await
}

/// Examines the newest dead letters of each group. Small topics come first and leave their unused share to the others.
fn count_redeliveries(context: &Context, table: &mut TopicSummaryTable) -> Result<(), Error> {
    let prefix = Topic::dlq_of(&Group::new(""));
    let mut topics: Vec<_> = table.topics.iter_mut().filter(|(topic, _)| topic.is_dlq()).collect();
    topics.sort_by_key(|(_, summary)| summary.messages);
    let (mut budget, count) = (EXAMINED_MAX, topics.len());
    for (done, (topic, summary)) in topics.into_iter().enumerate() {
        summary.redelivered = Some(0);
        let group = Group::new(topic.as_str().strip_prefix(prefix.as_str()).unwrap_or_default());
        let retry = Topic::retry_of(&group);
        let queues = context.store().queues();
        let Some(queue) = queues.get(topic, QueueId(0)).filter(|_| !queues.ids(&retry).is_empty()) else {
            continue;
        };
        let (first, end) =
            (queue.min_offset().max(context.bounds(topic, QueueId(0)).0).0, queue.max_offset().0);
        let examined = end.saturating_sub(first).min(budget / (count - done) as u64);
        budget -= examined;
        let mut redelivered = 0;
        for offset in end - examined..end {
            let Some(bytes) = context.own_record(topic, QueueId(0), QueueOffset(offset))? else { continue };
            let Ok(letter) = Record::decode(&bytes) else { continue };
            redelivered += u64::from(has_copy(context, &retry, &letter)?);
        }
        summary.redelivered = Some(redelivered);
        summary.is_partial = examined < summary.messages;
    }
    Ok(())
}

/// Returns whether the retry topic has a later copy of a dead letter, which is the only record of a redelivery.
fn has_copy(context: &Context, retry: &Topic, letter: &Record<'_>) -> Result<bool, Error> {
    let Some(unique_key) = letter.properties().get(key::UNIQ_KEY) else { return Ok(false) };
    let own_id = OffsetMessageId { host: letter.store_host, offset: letter.physical_offset }.to_string();
    let origin = letter.properties().get(key::ORIGIN_MESSAGE_ID).unwrap_or(own_id.as_str());
    let copies = context.with_unique_key(retry, unique_key, 0)?;
    Ok(copies.iter().filter_map(|bytes| Record::decode(bytes).ok()).any(|copy| {
        copy.physical_offset > letter.physical_offset
            && copy.reconsume_times > letter.reconsume_times
            && copy.properties().get(key::ORIGIN_MESSAGE_ID) == Some(origin)
    }))
}
