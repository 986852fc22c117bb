//! Drains a broker group: moves its producers to the other groups, and tells when it can be stopped.

use std::time::Duration;

use anyhow::{Result, bail};
use quorate_base::model::{Drain, Topic, TopicConfig};
use quorate_client::{Request, request};
use quorate_protocol::remoting::body::{Backlog, BacklogKind, BrokerData, DrainReport, GroupState};
use quorate_protocol::remoting::header::{GetDrainReportRequestHeader, UpdateDrainRequestHeader};
use serde::Serialize;

use super::apache::broker::ApacheBroker;
use super::apache::{drain as apache_drain, remains};
use super::broker::{group_state_with_order, needs_upgrade};
use super::catalog::writable_queues;
use super::{dead_letters, order, static_topic, topic};
use crate::client::{Session, accept, some_names};

/// The broker waits for the name servers, or visits every queue.
const TIMEOUT: Duration = Duration::from_secs(15);
/// For how long an empty group must store nothing. This outlasts the sends and redeliveries that were in flight.
const QUIET: Duration = Duration::from_secs(1);

/// How a drain starts.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Start {
    /// For how long producers with an old route can still send. `None` is 60 s.
    pub(crate) grace_seconds: Option<u32>,
    /// Accepts that the keys of ordered topics move to other queues.
    pub(crate) allow_reorder: bool,
    /// Accepts that some topics have no writable queue afterwards.
    pub(crate) force: bool,
}

/// The consumer groups and topics whose remaining messages the operator gives up.
#[derive(Debug, Default, Clone)]
pub(crate) struct Excluded {
    pub(crate) groups: Vec<String>,
    pub(crate) topics: Vec<String>,
}

#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Status {
    pub(crate) group: String,
    /// The group is draining, accepts no sends, and has nothing left but what is excluded.
    pub(crate) can_stop: bool,
    #[serde(flatten)]
    pub(crate) report: DrainReport,
}

/// Starts a drain, unless the group is draining.
pub(crate) async fn start(session: &Session, group: &str, options: Start) -> Result<()> {
    let brokers = session.group_named(group).await?;
    let (state, writable) = writable_topics(session, &brokers).await?;
    let ordered = ordered(&writable, &state);
    if state.drain.is_none() {
        if !options.force {
            static_topic::check_drainable(session, &brokers).await?;
            check_other_groups(session, group, &writable).await?;
        }
        check_order(&ordered, options.allow_reorder)?;
    }
    update(
        session,
        &brokers,
        UpdateDrainRequestHeader { draining: true, grace_seconds: options.grace_seconds },
    )
    .await?;
    for config in ordered {
        order::set_queues(session, &config.topic_name, group, 0).await?;
    }
    advance(session, group).await
}

/// Ends the grace period of an Apache RocketMQ broker if it is due. Quorate's brokers do that themselves.
pub(crate) async fn advance(session: &Session, group: &str) -> Result<()> {
    match ApacheBroker::find(session, &session.group_named(group).await?).await? {
        Some(broker) => apache_drain::close_if_due(session, &broker).await,
        None => Ok(()),
    }
}

/// Like [`group_state_with_order`], but also finds the drain and the orderly consumers of an Apache RocketMQ broker. That takes a request for
/// each consumer group.
pub(super) async fn state(session: &Session, brokers: &BrokerData) -> Result<GroupState> {
    let Some(broker) = ApacheBroker::find(session, brokers).await? else {
        return group_state_with_order(session, brokers).await;
    };
    Ok(GroupState {
        drain: apache_drain::get(session, &broker).await?,
        consumed_in_order: broker.consumed_in_order(session).await?,
        ..GroupState::default()
    })
}

/// Makes a draining group writable again. Returns false if it was not draining.
pub(crate) async fn cancel(session: &Session, group: &str, allow_reorder: bool) -> Result<bool> {
    let brokers = session.group_named(group).await?;
    let (state, writable) = writable_topics(session, &brokers).await?;
    if state.drain.is_none() {
        return Ok(false);
    }
    let ordered = ordered(&writable, &state);
    check_order(&ordered, allow_reorder)?;
    update(session, &brokers, UpdateDrainRequestHeader { draining: false, grace_seconds: None }).await?;
    for config in ordered {
        order::set_queues(session, &config.topic_name, group, writable_queues(config)).await?;
    }
    Ok(true)
}

/// Returns what remains in a group, whether or not it is draining. Takes a second if the group appears to be empty.
pub(crate) async fn status(session: &Session, group: &str, excluded: &Excluded) -> Result<Status> {
    let brokers = session.group_named(group).await?;
    let mut report = read_report(session, &brokers, excluded).await?;
    let mut can_stop = is_empty(session, group, &mut report).await?;
    if can_stop {
        let stored = report.stored;
        tokio::time::sleep(QUIET).await;
        report = read_report(session, &brokers, excluded).await?;
        can_stop = is_empty(session, group, &mut report).await? && report.stored == stored;
    }
    Ok(Status { group: group.to_owned(), can_stop, report })
}

/// Also removes the dead letters from the report if they have all been redelivered. That takes a query for each, so it waits
/// until nothing else remains.
async fn is_empty(session: &Session, group: &str, report: &mut DrainReport) -> Result<bool> {
    let has_pending = report.pending.named().iter().any(|(_, pending)| pending.count > 0);
    let is_live = |backlog: &Backlog| !backlog.excluded && backlog.kind != BacklogKind::DeadLetters;
    if report.accepts_sends || has_pending || report.omitted > 0 || report.backlogs.iter().any(is_live) {
        return Ok(false);
    }
    for backlog in std::mem::take(&mut report.backlogs) {
        let is_done = match &backlog.group {
            Some(owner) if !backlog.excluded => dead_letters::are_redelivered(session, owner, group).await?,
            _ => false,
        };
        if !is_done {
            report.backlogs.push(backlog);
        }
    }
    Ok(report.backlogs.iter().all(|backlog| backlog.excluded))
}

async fn read_report(session: &Session, brokers: &BrokerData, excluded: &Excluded) -> Result<DrainReport> {
    if let Some(broker) = ApacheBroker::find(session, brokers).await? {
        let mut report = Box::pin(remains::report(session, &broker)).await?;
        let has = |names: &[String], name: &str| names.iter().any(|listed| listed.trim() == name);
        for backlog in &mut report.backlogs {
            backlog.excluded = has(&excluded.topics, backlog.topic.as_str())
                || backlog.group.as_ref().is_some_and(|group| has(&excluded.groups, group.as_str()));
        }
        report.backlogs.sort_by_key(|backlog| backlog.excluded);
        return Ok(report);
    }
    let header = GetDrainReportRequestHeader {
        excluded_groups: Some(excluded.groups.join(",")),
        excluded_topics: Some(excluded.topics.join(",")),
    };
    let request = request::get_drain_report(&header);
    ask(session, brokers, &request).await
}

async fn update(session: &Session, brokers: &BrokerData, header: UpdateDrainRequestHeader) -> Result<()> {
    let Some(broker) = ApacheBroker::find(session, brokers).await? else {
        let request = request::update_drain(&header);
        return ask(session, brokers, &request).await;
    };
    match (header.draining, apache_drain::get(session, &broker).await?) {
        (true, None) => {
            apache_drain::start(session, &broker, header.grace_seconds.unwrap_or(Drain::GRACE_SECONDS)).await
        }
        (false, Some(_)) => apache_drain::cancel(session, &broker).await,
        _ => Ok(()),
    }
}

async fn ask<R>(session: &Session, brokers: &BrokerData, request: &Request<R>) -> Result<R> {
    accept(&session.call_group(brokers, request, TIMEOUT).await?)
        .map_err(|error| needs_upgrade(error, "drain"))
}

/// Returns a group's state, and the topics that are writable in it unless it drains.
async fn writable_topics(session: &Session, brokers: &BrokerData) -> Result<(GroupState, Vec<TopicConfig>)> {
    let state = state(session, brokers).await?;
    let topics = topic::user_topics(session, brokers).await?.into_values();
    Ok((state, topics.filter(|config| config.perm.writable()).collect()))
}

fn ordered<'a>(topics: &'a [TopicConfig], state: &GroupState) -> Vec<&'a TopicConfig> {
    topics.iter().filter(|config| order::is_ordered(config, state)).collect()
}

fn check_order(ordered: &[&TopicConfig], allow_reorder: bool) -> Result<()> {
    if ordered.is_empty() || allow_reorder {
        return Ok(());
    }
    let names: Vec<Topic> = ordered.iter().map(|config| config.topic_name.clone()).collect();
    Err(order::reordering(&names, "pass --allowReorder"))
}

/// Fails unless the route of each topic has writable queues in another group that has a master.
async fn check_other_groups(session: &Session, group: &str, topics: &[TopicConfig]) -> Result<()> {
    let mut stranded = Vec::new();
    for TopicConfig { topic_name, .. } in topics {
        let route = session.route(topic_name).await?;
        let has_master = |name: &str| {
            route
                .broker_datas
                .iter()
                .any(|data| data.broker_name == name && data.broker_addrs.contains_key(&0))
        };
        let mut others = route.queue_datas.iter().filter(|queues| queues.broker_name != group);
        let is_pinned =
            route.order_topic_conf.as_deref().is_some_and(|layout| order::has_only(layout, group));
        if is_pinned || !others.any(|queues| queues.perm.writable() && has_master(&queues.broker_name)) {
            stranded.push(topic_name.as_str());
        }
    }
    if !stranded.is_empty() {
        bail!(
            "no other group accepts sends to these topics: {}. Copy them with mqadmin syncGroup -g OTHER --from \
             {group} --onlyMissing, or pass --force to let their producers fail",
            some_names(&stranded)
        );
    }
    Ok(())
}
