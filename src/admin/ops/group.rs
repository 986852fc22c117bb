//! The requests about consumer groups. `change` guards those that change one.

use std::collections::BTreeMap;

use anyhow::Result;
use futures_util::future::join_all;
use quorate_base::model::{Group, SubscriptionGroupConfig, Topic};
use quorate_client::request;
use quorate_protocol::remoting::body::BrokerData;
use quorate_protocol::remoting::header::DeleteSubscriptionGroupRequestHeader;

use super::topic;
use crate::client::{Problems, Session};

/// Returns the configuration of every consumer group of a broker group. A request for one group would create it.
pub(crate) async fn configs(
    session: &Session,
    brokers: &BrokerData,
) -> Result<BTreeMap<Group, SubscriptionGroupConfig>> {
    let request = request::get_all_subscriptiongroup_config();
    Ok(session.read_group(brokers, &request).await?.subscription_group_table)
}

/// Returns the topic to which any broker group binds a consumer group.
pub(crate) async fn bound_topic(session: &Session, name: &Group) -> Option<Topic> {
    let brokers = session.broker_groups(None).await.ok()?;
    let all = join_all(brokers.iter().map(|brokers| configs(session, brokers))).await;
    all.iter()
        .flatten()
        .find_map(|configs| configs.get(name)?.attributes.get("lite.bind.topic").cloned().map(Topic::from))
}

/// Deletes a group, and returns the masters that accepted it. If these are the masters of `cluster`, also deletes the
/// group's retry and dead-letter topics.
pub(super) async fn delete(
    session: &Session,
    cluster: Option<&str>,
    masters: &[String],
    group: &Group,
    clean_offset: bool,
    problems: &mut Problems,
) -> Result<Vec<String>> {
    let header = DeleteSubscriptionGroupRequestHeader { group_name: group.clone(), clean_offset };
    let request = request::delete_subscriptiongroup(&header);
    let deleted = session.ask_all(masters, &request, problems).await;
    if let Some(cluster) = cluster.filter(|_| !deleted.is_empty()) {
        for topic in [Topic::retry_of(group), Topic::dlq_of(group)] {
            topic::delete(session, cluster, masters, &topic, problems).await?;
        }
    }
    Ok(deleted)
}
