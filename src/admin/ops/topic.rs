//! Reads, creates, updates and deletes topics.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use quorate_base::model::{Group, Topic, TopicConfig, system_topic};
use quorate_client::{Request, request};
use quorate_protocol::remoting::ResponseCode;
use quorate_protocol::remoting::body::{BrokerData, TopicStatsTable, TopicTable};
use quorate_protocol::remoting::header::{
    CreateTopicRequestHeader, DRAINING, DeleteTopicFromNamesrvRequestHeader, DeleteTopicRequestHeader,
    GetTopicConfigRequestHeader, GetTopicStatsInfoRequestHeader, QueryTopicConsumeByWhoRequestHeader,
};

use crate::client::{CALL_TIMEOUT, Problems, Session, accept, is_refused, only};

/// The attribute that says which kind of messages a topic accepts.
pub(crate) const MESSAGE_TYPE: &str = "message.type";

/// Returns the type of a topic. Brokers treat an unspecified one as normal.
pub(crate) fn message_type(config: &TopicConfig) -> &str {
    config
        .attributes
        .get(MESSAGE_TYPE)
        .map(String::as_str)
        .filter(|name| *name != "UNSPECIFIED")
        .unwrap_or("NORMAL")
}

/// Returns the request for a topic that some of `masters` lack, with the type that it has in its other groups.
async fn with_known_type(session: &Session, masters: &[String], wanted: &TopicConfig) -> Result<TopicConfig> {
    let (topic, key, mut wanted) = (&wanted.topic_name, format!("+{MESSAGE_TYPE}"), wanted.clone());
    // A new topic has no route, and -b needs no name server.
    let hosts = session.route(topic).await.unwrap_or_default().broker_datas;
    let is_listed =
        |address: &String| hosts.iter().any(|host| host.broker_addrs.values().any(|known| known == address));
    let (Some(first), Some(unlisted)) = (hosts.first(), masters.iter().find(|address| !is_listed(address)))
    else {
        return Ok(wanted);
    };
    let is_new = config(session, &only(unlisted), topic)
        .await
        .is_err_and(|error| is_refused(&error, ResponseCode::TopicNotExist));
    let untouched =
        hosts.iter().find(|host| host.broker_addrs.values().all(|address| !masters.contains(address)));
    let source = untouched.unwrap_or(first);
    let (true, Ok(known)) = (is_new, config(session, source, topic).await) else { return Ok(wanted) };
    match (
        wanted.attributes.get(&key).map(|name| name.replace("UNSPECIFIED", "NORMAL")),
        message_type(&known),
    ) {
        (None, "NORMAL") => {}
        (None, known) => drop(wanted.attributes.insert(key, known.to_owned())),
        (Some(named), known) => ensure!(
            untouched.is_none() || named == known,
            "topic {topic} has the type {known} in {}, so it cannot be {named} in another group; nothing was changed",
            source.broker_name
        ),
    }
    Ok(wanted)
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

/// Creates or updates a topic, and returns the masters that accepted it. A draining group is skipped if another one accepts it.
///
/// The attributes of `config` are changes: `+message.type` sets the message type, and `-key` removes an attribute.
pub(crate) async fn update(
    session: &Session,
    masters: &[String],
    config: &TopicConfig,
    problems: &mut Problems,
) -> Result<Vec<String>> {
    let config = &with_known_type(session, masters, config).await?;
    let (request, mut updated, mut draining) = (put_request(config)?, Vec::new(), Vec::new());
    for address in masters {
        let response = session.call(address, request.clone(), CALL_TIMEOUT).await;
        let is_draining = response.as_ref().is_ok_and(|response| response.frame.ext_fields.is_true(DRAINING));
        match response.and_then(|response| accept(&response).map(|()| response.frame)) {
            Ok(response) => {
                response.warnings().for_each(|warning| problems.notice(format_args!("{address}: {warning}")));
                updated.push(address.clone());
            }
            Err(error) if is_draining => draining.push((address, error)),
            Err(error) => problems.problem(&error),
        }
    }
    for (address, error) in draining {
        match updated.is_empty() {
            true => problems.problem(&error),
            false => problems.notice(format_args!("skipped {address}, because its group is draining")),
        }
    }
    Ok(updated)
}

/// Like [`update`], on one broker.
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
pub(crate) async fn delete(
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
