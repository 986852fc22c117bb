//! Creates and grows static topics. There is no coordinator: the tool assigns the logical queues, and tells each group.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail};
use quorate_base::env::Clock;
use quorate_base::model::{Perm, Topic, TopicConfig, limits};
use quorate_client::response::MappedTopic;
use quorate_client::{Request, request};
use quorate_protocol::remoting::ResponseCode;
use quorate_protocol::remoting::body::{BrokerData, LogicQueueMappingItem, TopicQueueMappingDetail};
use quorate_protocol::remoting::header::GetTopicConfigRequestHeader;

use super::broker::{group_state, needs_upgrade};
use super::topic;
use crate::client::{Session, is_refused, master, some_names};

/// The part of a static topic in one broker group.
#[derive(Debug)]
pub(crate) struct Part {
    pub(crate) mapping: TopicQueueMappingDetail,
    config: TopicConfig,
    master: String,
    takes_new_queues: bool,
}

/// Gives a topic `total` logical queues. New ones go to the groups among `targets` that have the fewest.
///
/// With `force`, it also recreates the queues that no registered group hosts.
pub(crate) async fn update(
    session: &Session,
    topic: &Topic,
    total: i32,
    targets: &[BrokerData],
    force: bool,
) -> Result<Vec<Part>> {
    let mut parts = Vec::new();
    let mut groups = session.broker_groups(None).await?;
    groups.retain(|group| !(force && group.broker_addrs.is_empty()));
    for group in groups {
        let is_target = targets.iter().any(|target| target.broker_name == group.broker_name);
        let part = read(session, &group, topic, is_target).await;
        parts.extend(part.with_context(|| format!("read {topic} from {}", group.broker_name))?);
    }
    let missing = missing_queues(&parts, total, force).with_context(|| format!("cannot update {topic}"))?;
    missing.into_iter().try_for_each(|logical| assign(&mut parts, logical))?;
    let epochs = parts.iter().map(|part| part.mapping.epoch.saturating_add(1000));
    let epoch = epochs.fold(Clock::system().now_ms(), i64::max);
    let scope = parts.iter().max_by_key(|part| part.mapping.epoch).map(|part| part.mapping.scope.clone());
    for Part { mapping, config, master, .. } in &mut parts {
        (mapping.epoch, mapping.total_queues) = (epoch, total);
        mapping.scope = scope.clone().unwrap_or_default();
        let request = put_request(config, mapping)?;
        let response =
            session.ask(master, request).await.map_err(|error| needs_upgrade(error, "serve static topics"));
        response.with_context(|| format!("update {topic} in {}", mapping.bname))?;
    }
    Ok(parts)
}

pub(super) fn put_request(config: &TopicConfig, mapping: &TopicQueueMappingDetail) -> Result<Request> {
    Ok(request::update_and_create_static_topic(&topic::put_header(config)?, mapping))
}

/// Fails if a group hosts logical queues: their producers cannot use another group.
pub(super) async fn check_drainable(session: &Session, brokers: &BrokerData) -> Result<()> {
    let mappings = topic::table(session, brokers).await?.topic_queue_mapping_detail_map;
    let hosted = mappings.iter().filter(|(_, mapping)| !mapping.hosted_queues.is_empty());
    let names: Vec<&str> = hosted.map(|(topic, _)| topic.as_str()).collect();
    if !names.is_empty() {
        bail!(
            "{} hosts queues of static topics ({}), which cannot move to another group; delete these topics first, or \
             move the group to other hosts with addPeer and removePeer",
            brokers.broker_name,
            some_names(&names)
        );
    }
    Ok(())
}

/// Returns `None` for a group that neither has the topic nor gets it.
async fn read(session: &Session, group: &BrokerData, topic: &Topic, is_target: bool) -> Result<Option<Part>> {
    let takes_new_queues = is_target && group_state(session, group).await?.drain.is_none();
    let request = request::get_mapped_topic(&GetTopicConfigRequestHeader { topic: topic.clone() });
    let (config, mapping) = match session.read_group(group, &request).await {
        Err(error) if is_refused(&error, ResponseCode::TopicNotExist) => {
            if !takes_new_queues {
                return Ok(None);
            }
            let (bname, topic) = (group.broker_name.clone(), topic.clone());
            let config = TopicConfig::new(topic.clone(), 0, Perm::READ_WRITE);
            (config, TopicQueueMappingDetail { bname, topic, ..TopicQueueMappingDetail::default() })
        }
        response => {
            let MappedTopic { config, mapping } = response?;
            let Some(mapping) = mapping.filter(|mapping| !mapping.is_remapped()) else {
                bail!("it is an ordinary or a remapped topic there; use another name, or delete it first");
            };
            // The attributes of a request are changes.
            (TopicConfig { attributes: BTreeMap::new(), ..config }, mapping)
        }
    };
    Ok(Some(Part { mapping, config, master: master(group)?.to_owned(), takes_new_queues }))
}

/// Returns the logical queues below `total` that no group hosts.
fn missing_queues(parts: &[Part], total: i32, force: bool) -> Result<Vec<i32>> {
    let known = parts.iter().map(|part| part.mapping.total_queues).max().unwrap_or(0);
    if total < known {
        bail!("it has {known} queues, and a static topic cannot shrink");
    }
    let mut hosts = BTreeMap::new();
    for Part { mapping, .. } in parts {
        for (logical, _) in mapping.queues() {
            if let Some(other) = hosts.insert(logical, &mapping.bname) {
                bail!(
                    "both {other} and {} host its queue {logical}; consume its messages, and recreate it",
                    mapping.bname
                );
            }
        }
    }
    let missing: Vec<i32> = (0..total).filter(|id| !hosts.contains_key(id)).collect();
    if let Some(lost) = missing.first().filter(|id| **id < known && !force) {
        bail!(
            "no registered group hosts its queue {lost}; if a group is down, start it; if an update was interrupted or \
             the group is gone for good, repeat the command with --forceReplace true"
        );
    }
    Ok(missing)
}

fn assign(parts: &mut [Part], logical: i32) -> Result<()> {
    let candidates = parts.iter_mut().filter(|part| part.takes_new_queues);
    let Some(Part { mapping, config, .. }) = candidates.min_by_key(|part| part.mapping.hosted_queues.len())
    else {
        bail!("all of these groups are draining; name another one");
    };
    limits::STATIC_QUEUES.check(mapping.hosted_queues.len() + 1)?;
    let (bname, queue_id) = (mapping.bname.clone(), mapping.queues_needed());
    let item = LogicQueueMappingItem { bname, queue_id, ..LogicQueueMappingItem::default() };
    mapping.hosted_queues.insert(logical, vec![item]);
    config.read_queue_nums = config.read_queue_nums.max(queue_id.saturating_add(1));
    config.write_queue_nums = config.write_queue_nums.max(queue_id.saturating_add(1));
    Ok(())
}
