//! Creates and grows static topics. A logical queue never changes its physical queue, so offsets need no translation.
//!
//! Source: RocketMQ `AdminBrokerProcessor.updateAndCreateStaticTopic`, `TopicQueueMappingManager`.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_base::model::{TopicConfig, limits};
use quorate_metadata::{MappedTopic, MetadataCommand};
use quorate_protocol::remoting::body::TopicQueueMappingDetail as Mapping;
use tracing::info;

use super::queue_removal;
use super::topics;
use crate::caller::Caller;
use crate::cluster::subscribers;
use crate::context::Context;
use crate::context::limits::admit_topics;
use crate::error::Error;
use quorate_base::model::TOPIC_QUEUES_MAX;

/// Sets a topic and its mapping in one change. `force` accepts an older epoch or another scope, but never moves a queue.
pub(crate) async fn update(
    context: Arc<Context>,
    caller: Caller,
    config: TopicConfig,
    mapping: Mapping,
    force: bool,
) -> Result<(), Error> {
    let (topic, broker_name) = (config.topic_name.clone(), context.config().broker_name.clone());
    check_request(&config, &mapping, &broker_name)?;
    // The instances of a stream job create the same topic concurrently, each with its own random mapping.
    let exclusive = context.deletions.exclusive().await;
    let (permit, table) = (context.replication.permit()?, context.metadata.topics());
    let (known, current) = (table.get(&topic), table.stored_mapping(&topic));
    let mapping = match &current {
        Some(current) => merge(current.named(&broker_name), mapping, force)?,
        None => mapping,
    };
    check_queues(&mapping)?;
    let config = topics::check(&context, config, Some(&mapping))?;
    if mapping.hosted_queues.len() > current.as_ref().map_or(0, |current| current.hosted_queues.len()) {
        context.check_may_create(&topic)?;
    }
    if let Some(known) = &known {
        topics::check_trusted(&caller, known, &config)?;
        queue_removal::check(&context, known, &config)?;
        if current.is_none() || force {
            caller.check_trusted(format_args!("a new mapping for the existing topic {topic}"))?;
        }
        if current.is_none() {
            check_conversion(&context, &mapping)?;
        }
    }
    let admitted = admit_topics(&context, usize::from(known.is_none()))?;
    let (queues, hosted) = (mapping.total_queues, mapping.hosted_queues.len());
    let command = MetadataCommand::PutMappedTopic(Box::new(MappedTopic { config, mapping: Some(mapping) }));
    context.replication.change_all(permit, vec![command]).await?;
    drop((admitted, exclusive));
    info!(%topic, queues, hosted, caller = %caller.address, "static topic updated");
    if hosted > 0 {
        subscribers::adopt(&context, vec![topic]).await?;
    }
    context.announcer.topics_changed_and_known().await;
    Ok(())
}

fn check_request(config: &TopicConfig, mapping: &Mapping, broker_name: &str) -> Result<(), Error> {
    let topic = &config.topic_name;
    limits::TOPIC_NAME.check_len(mapping.topic.as_str())?;
    limits::BROKER_NAME.check_len(&mapping.bname)?;
    limits::BROKER_NAME.check_len(&mapping.scope)?;
    if topic.is_retry() || topic.is_dlq() || topic.is_light() {
        return Err(Error::InvalidParameter(format!(
            "{topic} cannot be a static topic, because the broker chooses its queues"
        )));
    }
    if mapping.topic != *topic || mapping.bname != broker_name {
        return Err(Error::InvalidParameter(format!(
            "the mapping is for topic \"{}\" in group \"{}\", but the request is for {topic} in {broker_name}",
            mapping.topic, mapping.bname
        )));
    }
    if mapping.is_remapped() { Err(remapping(mapping)) } else { Ok(()) }
}

/// Returns `wanted` with the queues that only `current` lists.
fn merge(current: Mapping, mut wanted: Mapping, force: bool) -> Result<Mapping, Error> {
    let is_moved =
        current.queues().any(|(logical, id)| wanted.physical(logical).is_some_and(|new| new != id));
    if is_moved || current.is_remapped() {
        return Err(remapping(&wanted));
    }
    let omits_queue = current.hosted_queues.keys().any(|id| !wanted.hosted_queues.contains_key(id));
    let is_stale = wanted.epoch < current.epoch || (wanted.epoch == current.epoch && omits_queue);
    if !force && (is_stale || wanted.scope != current.scope) {
        return Err(Error::System(format!(
            "the mapping of {} with epoch {} and scope {} cannot replace the one with epoch {} and scope {}; run \
             updateStaticTopic again",
            wanted.topic, wanted.epoch, wanted.scope, current.epoch, current.scope
        )));
    }
    wanted.hosted_queues.extend(current.hosted_queues);
    Ok(wanted)
}

fn check_queues(mapping: &Mapping) -> Result<(), Error> {
    let (total, mut used) = (mapping.total_queues, BTreeSet::new());
    if !(1..=TOPIC_QUEUES_MAX.cast_signed()).contains(&total) {
        return Err(Error::InvalidParameter(format!(
            "totalQueues[{total}] must be between 1 and {TOPIC_QUEUES_MAX}"
        )));
    }
    limits::STATIC_QUEUES.check(mapping.hosted_queues.len())?;
    for (logical, physical) in mapping.queues() {
        if !(0..total).contains(&logical) {
            return Err(Error::InvalidParameter(format!(
                "logical queue {logical} is outside totalQueues[{total}]; a static topic cannot shrink"
            )));
        }
        if !used.insert(physical) {
            return Err(Error::InvalidParameter(format!(
                "logical queue {logical} shares physical queue {physical} with another one; run updateStaticTopic again"
            )));
        }
    }
    Ok(())
}

/// Fails if making an ordinary topic static would hide messages.
fn check_conversion(context: &Context, mapping: &Mapping) -> Result<(), Error> {
    let topic = &mapping.topic;
    for id in context.store().queues().ids(topic) {
        let (min, max) = context.bounds(topic, id);
        if min < max && mapping.logical(id).is_none() {
            return Err(Error::InvalidParameter(format!(
                "{topic} is an ordinary topic, and the mapping omits its queue {id}, which has messages; use another name"
            )));
        }
    }
    Ok(())
}

fn remapping(mapping: &Mapping) -> Error {
    Error::IllegalOperation(format!(
        "remapping the queues of the static topic {} is not supported, and this group is unchanged; to move a Raft group \
         with its queues to other hosts, use mqadmin addPeer and removePeer",
        mapping.topic
    ))
}
