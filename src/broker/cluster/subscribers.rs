//! Brings the consumer groups of a topic to a broker group that joins it.
//!
//! Without an offset here, such a consumer group would look new, and could start behind the first messages
//! (`consume/offsets/start.rs`). The topic is still empty, so offset 0 makes nobody read a backlog.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::time::{Instant, timeout_at};

use super::routes::{self, Lookup};
use crate::broker::context::limits::admit_offsets;
use crate::broker::context::{Context, is_system_group};
use crate::broker::error::Error;
use crate::metadata::MetadataCommand;
use crate::model::{Group, QueueId, QueueOffset, Topic};
use crate::remoting::body::GroupList;
use crate::remoting::header::{QueryConsumerOffsetRequestHeader, QueryTopicConsumeByWhoRequestHeader};
use crate::remoting::{Client, Command, RequestCode, ResponseCode};

/// Bounds the whole search. Tools wait 5 s for a new topic.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);
const CALL_TIMEOUT: Duration = Duration::from_millis(500);
/// How many topics are searched at a time.
const CONCURRENCY: usize = 16;

/// Commits offset 0 in new topics for the consumer groups that have offsets in them on other broker groups.
pub(crate) async fn adopt(context: &Context, topics: Vec<Topic>) -> Result<(), Error> {
    let (client, deadline) = (context.outgoing.client(), Instant::now() + SEARCH_TIMEOUT);
    let searches: Vec<_> = topics.iter().map(|topic| commits(context, &client, topic, deadline)).collect();
    let commits: Vec<_> = stream::iter(searches).buffer_unordered(CONCURRENCY).concat().await;
    client.close().await;
    if !commits.is_empty() {
        let _admitted = admit_offsets(context, commits.len())?;
        context.replication.change_all(context.replication.permit()?, commits).await?;
    }
    Ok(())
}

async fn commits(
    context: &Context,
    client: &Client,
    topic: &Topic,
    deadline: Instant,
) -> Vec<MetadataCommand> {
    let config = context.config();
    let Ok(Lookup::Found(route)) = timeout_at(deadline, routes::query(client, &config, topic)).await else {
        return Vec::new();
    };
    let mut groups = BTreeSet::new();
    for brokers in route.broker_datas.iter().filter(|brokers| brokers.broker_name != config.broker_name) {
        // Every member forwards these requests to its leader.
        let address = brokers.broker_addrs.values().next().map_or("", String::as_str);
        match timeout_at(deadline, subscribers(client, address, topic)).await {
            Ok(Some(found)) => groups.extend(found),
            _ => tracing::warn!(
                %topic,
                broker_name = brokers.broker_name,
                "cannot learn the consumer groups of the topic from another broker group; those that start at the \
                 last offset may skip its first messages here; run resetOffsetByTime for them"
            ),
        }
    }
    groups.retain(|group| context.metadata.offsets().of_topic(group, topic).is_empty());
    let commit = |group| MetadataCommand::CommitOffset {
        group,
        topic: topic.clone(),
        queue_id: QueueId(0),
        offset: QueueOffset(0),
    };
    groups.into_iter().map(commit).collect()
}

/// Returns the groups that have an offset in the topic's first queue on a broker. Broadcasting groups have none.
async fn subscribers(client: &Client, address: &str, topic: &Topic) -> Option<Vec<Group>> {
    let header = QueryTopicConsumeByWhoRequestHeader { topic: topic.clone() };
    let request = Command::request(RequestCode::QueryTopicConsumeByWho).with_header(&header);
    let GroupList { group_list } = client.call(address, request, CALL_TIMEOUT).await.ok()?.json().ok()?;
    let mut found = Vec::new();
    for group in group_list.into_iter().filter(|group| !is_system_group(group)) {
        let header = QueryConsumerOffsetRequestHeader {
            consumer_group: group.clone(),
            topic: topic.clone(),
            queue_id: 0,
            set_zero_if_not_found: Some(false),
        };
        let request = Command::request(RequestCode::QueryConsumerOffset).with_header(&header);
        match client.call(address, request, CALL_TIMEOUT).await.ok()?.response_code()? {
            ResponseCode::Success => found.push(group),
            ResponseCode::QueryNotFound => {}
            _ => return None,
        }
    }
    Some(found)
}
