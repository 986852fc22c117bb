//! Collects the history of a message from the broker groups.

use std::collections::BTreeMap;

use anyhow::Result;
use futures_util::future::join_all;
use quorate_base::message::{OffsetMessageId, key};
use quorate_base::model::Topic;
use quorate_client::request;
use quorate_protocol::remoting::body::{BrokerData, DeliveryState, GroupList, MessageHistory};
use quorate_protocol::remoting::header::GetMessageHistoryRequestHeader;

use super::explain::ask;
use super::message::view_if_named;
use crate::client::{Problems, Session};

/// Returns the histories of the messages with an ID or a key, oldest first. A broker group that fails is a problem.
pub(crate) async fn find(
    session: &Session,
    topic: &Topic,
    key: &str,
    problems: &mut Problems,
) -> Result<Vec<MessageHistory>> {
    let hosts = session.route(topic).await?.broker_datas;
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
    for part in results.await.into_iter().filter_map(|result| problems.or_problem(result)).flatten() {
        merge(by_id.entry(part.msg_id.clone()).or_default(), part);
    }
    let mut histories = Vec::from_iter(by_id.into_values());
    let mut cluster = session.broker_groups(None).await?;
    cluster.retain(|brokers| hosts.iter().any(|host| host.cluster == brokers.cluster));
    for history in &mut histories {
        add_foreign_retries(session, topic, &cluster, history, problems).await;
        history.events.sort_by_key(|event| event.at_ms.unwrap_or(i64::MAX));
    }
    histories.sort_by_key(|history| history.events.first().map(|event| event.at_ms));
    Ok(histories)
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
) -> Result<Vec<MessageHistory>> {
    Ok(ask(session, brokers, &request::get_message_history(&header, &groups)).await?.messages)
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
                .into_iter()
                .filter(|part| part.msg_id == header.key)
                .for_each(|part| merge(history, part)),
            Err(error) => {
                for row in history.groups.iter_mut().filter(|row| row.state == DeliveryState::Consumed) {
                    row.state = DeliveryState::Unknown;
                    row.reason = "the group has received it, but a broker group that may have its retry did not report".into();
                }
                if !problems.errors().contains(&format!("{error:#}")) {
                    problems.problem(&error);
                }
            }
        }
    }
}

fn merge(all: &mut MessageHistory, part: MessageHistory) {
    all.msg_id = part.msg_id;
    all.events.extend(part.events);
    all.hidden_groups = all.hidden_groups.max(part.hidden_groups);
    all.groups.extend(part.groups);
    all.groups.sort_by(|one, other| {
        one.group.cmp(&other.group).then((other.state, other.attempts).cmp(&(one.state, one.attempts)))
    });
    all.groups.dedup_by(|later, first| later.group == first.group);
}
