//! The requests about topics. `change` guards those that change one.

use std::collections::BTreeMap;

use anyhow::Result;
use quorate_base::model::attributes::MESSAGE_TYPE;
use quorate_base::model::{Group, Topic, TopicConfig, system_topic};
use quorate_client::{Request, request};
use quorate_protocol::remoting::ResponseCode;
use quorate_protocol::remoting::body::{BrokerData, TopicStatsTable, TopicTable};
use quorate_protocol::remoting::header::{
    CreateTopicRequestHeader, DeleteTopicFromNamesrvRequestHeader, DeleteTopicRequestHeader,
    GetTopicConfigRequestHeader, GetTopicStatsInfoRequestHeader, QueryTopicConsumeByWhoRequestHeader,
};

use crate::client::{Problems, Session, is_refused, only};

/// Returns the type of a topic. Brokers treat an unspecified one as normal.
pub(crate) fn message_type(config: &TopicConfig) -> &str {
    config
        .attributes
        .get(MESSAGE_TYPE)
        .map(String::as_str)
        .filter(|name| *name != "UNSPECIFIED")
        .unwrap_or("NORMAL")
}

/// Returns the configuration of every topic of a broker group, with its attributes.
pub(crate) async fn configs(session: &Session, brokers: &BrokerData) -> Result<BTreeMap<Topic, TopicConfig>> {
    Ok(table(session, brokers).await?.topic_config_table)
}

pub(super) async fn table(session: &Session, brokers: &BrokerData) -> Result<TopicTable> {
    session.read_group(brokers, &request::get_all_topic_config()).await
}

/// Like [`configs`], without system, retry and dead-letter topics. Static topics are omitted too, because they differ between groups.
pub(crate) async fn user_topics(
    session: &Session,
    brokers: &BrokerData,
) -> Result<BTreeMap<Topic, TopicConfig>> {
    let request = request::get_system_topic_list_from_broker();
    let system = session.read_group(brokers, &request).await?;
    let TopicTable { topic_config_table: mut topics, topic_queue_mapping_detail_map: mappings, .. } =
        table(session, brokers).await?;
    topics.retain(|topic, _| {
        let is_system = system.topic_list.contains(topic) || system_topic::is_system(topic.as_str());
        !(is_system || topic.is_retry() || topic.is_dlq() || mappings.contains_key(topic))
    });
    Ok(topics)
}

/// Returns the offsets of a topic's queues in a broker group, and its send rate.
pub(crate) async fn stats(session: &Session, brokers: &BrokerData, topic: &Topic) -> Result<TopicStatsTable> {
    let header = GetTopicStatsInfoRequestHeader { topic: topic.clone() };
    session.read_group(brokers, &request::get_topic_stats_info(&header)).await
}

/// Returns the number of a topic's readable messages on these masters, or `None` if none of them has the topic.
pub(crate) async fn count_messages(
    session: &Session,
    masters: &[String],
    topic: &Topic,
) -> Result<Option<i64>> {
    let mut count = None;
    for address in masters {
        let queues = match stats(session, &only(address), topic).await {
            Err(error) if is_refused(&error, ResponseCode::TopicNotExist) => continue,
            stats => stats?.offset_table.into_values(),
        };
        *count.get_or_insert(0) +=
            queues.map(|queue| (queue.max_offset - queue.min_offset).max(0)).sum::<i64>();
    }
    Ok(count)
}

/// Returns the configuration of one topic in a broker group.
pub(crate) async fn config(session: &Session, brokers: &BrokerData, topic: &Topic) -> Result<TopicConfig> {
    let request = request::get_topic_config(&GetTopicConfigRequestHeader { topic: topic.clone() });
    session.read_group(brokers, &request).await
}

/// Returns the consumer groups that read a topic in a broker group.
pub(crate) async fn consumer_groups(
    session: &Session,
    brokers: &BrokerData,
    topic: &Topic,
) -> Result<Vec<Group>> {
    let header = QueryTopicConsumeByWhoRequestHeader { topic: topic.clone() };
    let request = request::query_topic_consume_by_who(&header);
    Ok(session.read_group(brokers, &request).await?.group_list)
}

/// Creates a topic on one broker, or overwrites it. The attributes of `config` are changes, such as `+message.type`.
pub(crate) async fn put_topic(session: &Session, address: &str, config: &TopicConfig) -> Result<()> {
    session.ask(address, put_request(config)?).await
}

pub(super) fn put_request(config: &TopicConfig) -> Result<Request> {
    Ok(request::update_and_create_topic(&put_header(config)?))
}

pub(super) fn put_header(config: &TopicConfig) -> Result<CreateTopicRequestHeader> {
    let attributes = config.attributes.iter().map(|(key, value)| match value.as_str() {
        "" => key.clone(),
        value => format!("{key}={value}"),
    });
    Ok(CreateTopicRequestHeader {
        topic: config.topic_name.clone(),
        default_topic: Some(Topic::new(system_topic::AUTO_CREATE)),
        read_queue_nums: i32::try_from(config.read_queue_nums)?,
        write_queue_nums: i32::try_from(config.write_queue_nums)?,
        perm: config.perm.0,
        topic_filter_type: Some(config.topic_filter_type.clone()),
        topic_sys_flag: Some(config.topic_sys_flag),
        order: config.order,
        attributes: Some(attributes.collect::<Vec<_>>().join(",")),
        force: false,
    })
}

/// Deletes a topic from the masters of a cluster, and then from all name servers. Returns whether the first step ended
/// without a problem.
pub(super) async fn delete(
    session: &Session,
    cluster: &str,
    masters: &[String],
    topic: &Topic,
    problems: &mut Problems,
) -> Result<bool> {
    let header = DeleteTopicRequestHeader { topic: topic.clone() };
    let request = request::delete_topic_in_broker(&header);
    let deleted = session.ask_all(masters, &request, problems).await;
    // Name servers check no permission, so a deletion that the brokers rejected must not reach them.
    if deleted.is_empty() && problems.first_rejection_code().is_some() {
        return Ok(false);
    }
    let is_deleted_from_brokers = problems.all_well();
    // Even after a failure: a producer that still finds a route could recreate the topic on the other groups.
    let header =
        DeleteTopicFromNamesrvRequestHeader { topic: topic.clone(), cluster_name: Some(cluster.to_owned()) };
    let request = request::delete_topic_in_namesrv(&header);
    session.ask_all_name_servers(&request, problems).await?;
    Ok(is_deleted_from_brokers)
}
