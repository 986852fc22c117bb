//! Reads what the broker groups have of a topic, and whether its keys must keep their queues.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use futures_util::future::join_all;
use quorate_base::model::{Topic, TopicConfig};
use quorate_protocol::remoting::ResponseCode;
use quorate_protocol::remoting::body::TopicRouteData;

use super::scope::Extent;
use super::{Danger, Risk, Scope, Target};
use crate::client::{Session, is_denied, is_refused};
use crate::ops::order::is_ordered;
use crate::ops::topic::{self, message_type};

/// A topic in one broker group that the change covers.
pub(super) struct Local<'a> {
    pub(super) target: &'a Arc<Target>,
    pub(super) found: Option<TopicConfig>,
    pub(super) wanted: TopicConfig,
}

/// The configuration of a topic, by broker group.
pub(super) type Hosts = BTreeMap<String, TopicConfig>;

/// Reads a topic from all groups of the scope, and from the other groups of its cluster.
pub(super) async fn hosts(session: &Session, scope: &Scope, topic: &Topic) -> Result<Hosts> {
    let mut hosts = Hosts::new();
    for target in &scope.targets {
        hosts.extend(read(session, target, topic).await?.map(|config| (target.name.clone(), config)));
    }
    if let (Extent::Part, [own]) = (&scope.extent, &scope.targets[..]) {
        // A new topic has no route, and -b needs no name server.
        let mut others = session.route(topic).await.unwrap_or_default().broker_datas;
        let cluster =
            others.iter().find(|other| other.broker_name == own.name).map(|own| own.cluster.clone());
        others.retain(|other| {
            other.broker_name != own.name && cluster.as_ref().is_none_or(|own| *own == other.cluster)
        });
        for other in others {
            hosts.extend(
                topic::config(session, &other, topic).await.ok().map(|config| (other.broker_name, config)),
            );
        }
    }
    Ok(hosts)
}

async fn read(session: &Session, target: &Target, topic: &Topic) -> Result<Option<TopicConfig>> {
    let lacks =
        |route: TopicRouteData| route.queue_datas.iter().all(|queues| queues.broker_name != target.name);
    match topic::config(session, &target.brokers(), topic).await {
        Err(error) if is_refused(&error, ResponseCode::TopicNotExist) => Ok(None),
        // Apache RocketMQ 4.
        Err(error) if is_refused(&error, ResponseCode::RequestCodeNotSupported) => {
            Ok(topic::configs(session, &target.brokers()).await?.remove(topic))
        }
        // `Create` is enough for a new topic.
        Err(error) if is_denied(&error) => {
            let is_new = match session.route(topic).await {
                Ok(route) => target.name != target.master && lacks(route),
                Err(error) => is_refused(&error, ResponseCode::TopicNotExist),
            };
            if is_new {
                Ok(None)
            } else {
                Err(error).context("a change needs Get on the topic, to keep its other settings")
            }
        }
        config => config.map(Some),
    }
}

pub(super) async fn has_order(session: &Session, scope: &Scope, hosts: &Hosts) -> Result<bool> {
    for target in &scope.targets {
        let state = target.state(session).await?;
        if hosts.values().any(|config| is_ordered(config, state) || message_type(config) == "LITE") {
            return Ok(true);
        }
    }
    Ok(false)
}

pub(super) async fn is_unused(session: &Session, topic: &Topic) -> bool {
    let Ok(route) = session.whole_route(topic).await else { return false };
    let all = join_all(route.broker_datas.iter().map(|brokers| topic::stats(session, brokers, topic))).await;
    all.iter().all(|stats| {
        stats.as_ref().is_ok_and(|stats| stats.offset_table.values().all(|at| at.max_offset == 0))
    })
}

pub(super) fn moved_keys(topic: &Topic) -> Risk {
    let effect = format!(
        "moves the keys of ordered topic {topic} to other queues, where new messages can overtake older ones"
    );
    Risk::new(Danger::Reorder, effect)
}
