//! Collects the history of a message from the broker groups.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use futures_util::future::join_all;
use quorate_base::message::{OffsetMessageId, key};
use quorate_base::model::Topic;
use quorate_client::request;
use quorate_protocol::remoting::ResponseCode;
use quorate_protocol::remoting::body::{
    BrokerData, DeliveryState, GroupList, KeyPlaces, MessageHistories, MessageHistory,
};
use quorate_protocol::remoting::header::{FindKeyRequestHeader, GetMessageHistoryRequestHeader};
use serde::Serialize;

use super::explain::ask;
use super::message::{Found, in_upper_case, view_if_named};
use crate::client::{Problems, Session, is_refused};

/// The histories of the messages with an ID or a key.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Search {
    /// Oldest first.
    pub(crate) messages: Vec<MessageHistory>,
    /// Describes the messages that the search has not examined, apart from those of a broker group that has failed.
    pub(crate) omitted: BTreeSet<&'static str>,
}

/// Searches one topic, or all. A broker group that fails is a problem.
pub(crate) async fn find(
    session: &Session,
    topic: Option<&Topic>,
    key: &str,
    problems: &mut Problems,
) -> Result<Search> {
    let mut search = Search::default();
    let topics = match topic {
        Some(topic) => [topic.clone()].into(),
        None => topics_with(session, key, &mut search, problems).await?,
    };
    for topic in &topics {
        add_topic(session, topic, key, &mut search, problems).await?;
    }
    if let Some(key) = in_upper_case(key).filter(|_| search.messages.is_empty() && problems.all_well()) {
        return Box::pin(find(session, topic, &key, problems)).await;
    }
    search.messages.sort_by_key(|history| history.events.first().map(|event| event.at_ms));
    Ok(search)
}

async fn topics_with(
    session: &Session,
    key: &str,
    search: &mut Search,
    problems: &mut Problems,
) -> Result<BTreeSet<Topic>> {
    let (groups, mut topics) = (session.broker_groups(None).await?, BTreeSet::new());
    ensure!(!groups.is_empty(), "no broker is registered with the name server");
    let request = request::find_key(&FindKeyRequestHeader { key: key.to_owned() });
    for brokers in &groups {
        if let Some(position) = OffsetMessageId::parse(key)
            && let Some(Found { message, .. }) = view_if_named(session, None, brokers, position).await
        {
            return Ok([Topic::new(message.property(key::REAL_TOPIC).unwrap_or(&message.topic))].into());
        }
    }
    for result in join_all(groups.iter().map(|brokers| session.read_group(brokers, &request))).await {
        let result =
            result.map_err(|error| match is_refused(&error, ResponseCode::RequestCodeNotSupported) {
                true => error.context("a broker cannot search all topics; name the topic"),
                false => error,
            });
        let KeyPlaces { topics: found, has_hidden_topics, has_tier } =
            problems.or_problem(result).unwrap_or_default();
        topics.extend(found);
        search.omitted.extend(has_hidden_topics.then_some("the topics that you may not read"));
        search
            .omitted
            .extend(has_tier.then_some("the messages that only the tier has, unless you name their topic"));
    }
    Ok(topics)
}

async fn add_topic(
    session: &Session,
    topic: &Topic,
    key: &str,
    search: &mut Search,
    problems: &mut Problems,
) -> Result<()> {
    let hosts = session.whole_route(topic).await?.broker_datas;
    let (key, located) = locate(session, topic, &hosts, key).await;
    let results = join_all(hosts.iter().map(|brokers| {
        let position = located.filter(|(name, _)| *name == brokers.broker_name).map(|(_, position)| position);
        read(
            session,
            brokers,
            GetMessageHistoryRequestHeader { topic: topic.clone(), key: key.clone(), position },
            GroupList::default(),
        )
    }));
    let mut by_id = BTreeMap::<String, MessageHistory>::new();
    for MessageHistories { messages, has_more } in
        results.await.into_iter().filter_map(|result| problems.or_problem(result))
    {
        search.omitted.extend(has_more.then_some("older messages with this key"));
        messages.into_iter().for_each(|part| merge(by_id.entry(part.msg_id.clone()).or_default(), part));
    }
    let mut histories = Vec::from_iter(by_id.into_values());
    let mut cluster = session.broker_groups(None).await?;
    cluster.retain(|brokers| hosts.iter().any(|host| host.cluster == brokers.cluster));
    for history in &mut histories {
        add_foreign_retries(session, topic, &cluster, history, problems).await;
        history.events.sort_by_key(|event| event.at_ms.unwrap_or(i64::MAX));
    }
    search.messages.extend(
        histories.into_iter().map(|history| MessageHistory { topic: Some(topic.clone()), ..history }),
    );
    Ok(())
}

/// Resolves an offset message ID to a unique ID. For a message without one, also returns its broker group and position.
async fn locate<'a>(
    session: &Session,
    topic: &Topic,
    hosts: &'a [BrokerData],
    id: &str,
) -> (String, Option<(&'a str, u64)>) {
    // A unique ID can look like an offset message ID.
    if let Some(position) = OffsetMessageId::parse(id) {
        for brokers in hosts {
            if let Some(found) = view_if_named(session, Some(topic), brokers, position).await {
                let key = found.message.property(key::UNIQ_KEY).unwrap_or(id).to_owned();
                return (key, Some((brokers.broker_name.as_str(), found.message.commit_log_offset)));
            }
        }
    }
    (id.to_owned(), None)
}

async fn read(
    session: &Session,
    brokers: &BrokerData,
    header: GetMessageHistoryRequestHeader,
    groups: GroupList,
) -> Result<MessageHistories> {
    ask(session, brokers, &request::get_message_history(&header, &groups)).await
}

/// An orderly consumer sends its retries like a producer, so any broker group can have them.
async fn add_foreign_retries(
    session: &Session,
    topic: &Topic,
    cluster: &[BrokerData],
    history: &mut MessageHistory,
    problems: &mut Problems,
) {
    let consumed = history.groups.iter().filter(|row| row.state == DeliveryState::Consumed);
    let group_list = Vec::from_iter(consumed.map(|row| row.group.clone()));
    let is_silent =
        |brokers: &&BrokerData| history.events.iter().all(|event| event.broker_name != brokers.broker_name);
    let others = cluster.iter().filter(is_silent).filter(|_| !group_list.is_empty());
    let header =
        GetMessageHistoryRequestHeader { topic: topic.clone(), key: history.msg_id.clone(), position: None };
    let results =
        join_all(others.map(|brokers| {
            read(session, brokers, header.clone(), GroupList { group_list: group_list.clone() })
        }))
        .await;
    for result in results {
        match result {
            Ok(parts) => parts
                .messages
                .into_iter()
                .filter(|part| part.msg_id == header.key)
                .for_each(|part| merge(history, part)),
            Err(error) => {
                for row in history.groups.iter_mut().filter(|row| row.state == DeliveryState::Consumed) {
                    row.state = DeliveryState::Unknown;
                    row.reason = "the group has received it, but a broker group that may have its retry did not report".into();
                }
                problems.problem(&error);
            }
        }
    }
}

fn merge(all: &mut MessageHistory, part: MessageHistory) {
    all.msg_id = part.msg_id;
    all.tag = all.tag.take().or(part.tag);
    all.events.extend(part.events);
    all.hidden_groups = all.hidden_groups.max(part.hidden_groups);
    all.groups.extend(part.groups);
    all.groups.sort_by(|one, other| {
        one.group.cmp(&other.group).then((other.state, other.attempts).cmp(&(one.state, one.attempts)))
    });
    all.groups.dedup_by(|later, first| later.group == first.group);
}
