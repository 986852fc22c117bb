//! Ordered topics. Producers map a key to a writable queue, so a key moves when the writable queues change.

use anyhow::{Context as _, Result, anyhow};
use quorate_base::model::{Topic, TopicConfig};
use quorate_protocol::remoting::body::GroupState;

use super::kv;
use crate::client::{Session, some_names};

/// Namespace of the key-value table in which the order of ordered topics is kept.
pub(crate) const ORDER_NAMESPACE: &str = "ORDER_TOPIC_CONFIG";

/// Returns whether a topic is declared as ordered, or has an orderly consumer group in this broker group.
pub(crate) fn is_ordered(config: &TopicConfig, state: &GroupState) -> bool {
    config.order
        || config.attributes.get("message.type").is_some_and(|kind| kind == "FIFO")
        || state.consumed_in_order.contains(&config.topic_name)
}

/// Returns the error for an operation that would reorder these topics. `options` names the ways to proceed.
pub(crate) fn reordering(topics: &[Topic], options: &str) -> anyhow::Error {
    let names: Vec<_> = topics.iter().map(Topic::as_str).collect();
    anyhow!(
        "this moves the keys of ordered topics to other queues, where new messages can overtake older ones: {}. \
         Pause their producers until their lag is 0, and then {options}",
        some_names(&names)
    )
}

/// Returns the queue layout that the name servers hold for an ordered topic.
pub(crate) async fn order_conf(session: &Session, topic: &str) -> Result<Option<String>> {
    kv::get(session, ORDER_NAMESPACE, topic).await
}

/// Gives a broker group `queues` queues in a topic's layout, if it has one. Producers follow a layout whatever the permissions are.
pub(crate) async fn set_queues(session: &Session, topic: &Topic, group: &str, queues: u32) -> Result<()> {
    let Some(before) = order_conf(session, topic.as_str()).await? else { return Ok(()) };
    let value = with_queues(&before, group, queues);
    if value.is_empty() {
        return Ok(());
    }
    put_layout(session, topic, Some(value)).await
}

pub(super) async fn put_layout(session: &Session, topic: &Topic, layout: Option<String>) -> Result<()> {
    let put = match layout {
        Some(layout) => kv::put(session, ORDER_NAMESPACE, topic.as_str(), layout).await,
        None => kv::delete(session, ORDER_NAMESPACE, topic.as_str()).await,
    };
    put.with_context(|| format!("cannot update the queue layout of {topic}"))
}

/// Returns whether a layout sends all messages to one broker group.
pub(crate) fn has_only(layout: &str, group: &str) -> bool {
    !layout.trim().is_empty() && with_queues(layout, group, 0).is_empty()
}

/// Keeps the order of the other entries, which producers follow.
pub(super) fn with_queues(layout: &str, group: &str, queues: u32) -> String {
    let own = format!("{group}:{queues}");
    let is_own = |entry: &str| entry.rsplit_once(':').is_some_and(|(name, _)| name == group);
    let mut entries: Vec<&str> = layout.split(';').map(str::trim).filter(|entry| !entry.is_empty()).collect();
    let at = entries.iter().position(|entry| is_own(entry)).unwrap_or(entries.len());
    entries.retain(|entry| !is_own(entry));
    if queues > 0 {
        entries.insert(at, &own);
    }
    entries.join(";")
}
