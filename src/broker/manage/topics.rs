//! Creates, updates, deletes and lists topics.
//!
//! A change completes when the name servers have it, so a tool can request the route immediately.
//! Source: RocketMQ `AdminBrokerProcessor`, `TopicConfigManager`, `TopicValidator`.

use std::collections::HashSet;
use std::sync::Arc;

use quorate_base::env::spawn;
use quorate_base::model::attributes;
use quorate_base::model::{Group, Perm, TOPIC_QUEUES_MAX, Topic, TopicConfig, limits, system_topic};
use quorate_config::BrokerConfig;
use quorate_metadata::MetadataCommand;
use quorate_protocol::remoting::body::{LossCause, TopicList, TopicQueueMappingDetail, TopicTable};
use quorate_protocol::remoting::header::CreateTopicRequestHeader;
use tracing::info;

use super::admin::Admin;
use super::paging::Page;
use super::queue_removal;
use crate::caller::Caller;
use crate::cluster::subscribers;
use crate::context::limits::{admit_topics, check_config};
use crate::context::{Context, retry_names};
use crate::error::Error;
use crate::lite::binding;
use crate::outcome::Outcome;
use crate::retention::losses;
use crate::tombstones;

/// System topics of unsupported features. Their names are still reserved.
const FURTHER_SYSTEM_TOPICS: [&str; 3] =
    ["CHECKPOINT_TOPIC", "RMQ_SYS_ROCKSDB_TRANS_HALF_TOPIC", "RMQ_SYS_ROCKSDB_TRANS_OP_HALF_TOPIC"];

/// Returns the topic configuration that a header describes.
pub(crate) fn config_of(header: CreateTopicRequestHeader) -> Result<TopicConfig, Error> {
    let filter_type = header.topic_filter_type.filter(|text| !text.is_empty());
    Ok(TopicConfig {
        attributes: attributes::parse(header.attributes.as_deref().unwrap_or_default())
            .map_err(Error::System)?,
        order: header.order,
        perm: Perm(header.perm),
        read_queue_nums: queue_number("readQueueNums", header.read_queue_nums)?,
        topic_filter_type: filter_type.unwrap_or_else(|| "SINGLE_TAG".into()),
        topic_name: header.topic,
        topic_sys_flag: header.topic_sys_flag.unwrap_or(0),
        write_queue_nums: queue_number("writeQueueNums", header.write_queue_nums)?,
    })
}

/// Creates or updates topics. All are validated before the first is changed. Unlike in Apache RocketMQ, an unchanged topic
/// in the list does not prevent changes to the others.
pub(crate) async fn update(admin: Arc<Admin>, caller: Caller, wanted: Vec<TopicConfig>) -> Result<(), Error> {
    let context = &admin.context;
    let checked = |config: TopicConfig| {
        let mapping = context.metadata.topics().mapping(&config.topic_name);
        check(context, config, mapping.as_deref())
    };
    let wanted = wanted.into_iter().map(checked).collect::<Result<Vec<_>, _>>()?;
    let new = wanted.iter().filter(|config| context.metadata.topics().get(&config.topic_name).is_none());
    let new: Vec<Topic> = new.map(|config| config.topic_name.clone()).collect();
    new.iter().try_for_each(|topic| context.check_may_create(topic))?;
    let admitted = admit_topics(context, new.len())?;
    let known =
        |config: &TopicConfig| Some((context.metadata.topics().get(&config.topic_name)?, config.clone()));
    let updates: Vec<_> = wanted.iter().filter_map(known).collect();
    for (before, after) in &updates {
        check_trusted(&caller, before, after)?;
        queue_removal::check(context, before, after)?;
    }
    let mut changes = Vec::new();
    for config in wanted {
        let known = context.metadata.topics().get(&config.topic_name);
        if known.is_some_and(|known| *known == config) {
            continue;
        }
        let (reads, writes) = (config.read_queue_nums, config.write_queue_nums);
        info!(topic = %config.topic_name, reads, writes, perm = config.perm.0, caller = %caller.address, "topic updated");
        changes.push(MetadataCommand::PutTopic(config));
    }
    if !changes.is_empty() {
        let creating = context.deletions.creating().await;
        context.replication.change_all(context.replication.permit()?, changes).await?;
        drop(admitted);
        drop(creating);
        subscribers::adopt(context, new).await?;
        context.announcer.topics_changed_and_known().await;
    }
    // Sends that were in flight may have reached a removed queue.
    if let Err(error) =
        updates.iter().try_for_each(|(before, after)| queue_removal::check(context, before, after))
    {
        let reverts = updates.iter().map(|(before, _)| MetadataCommand::PutTopic(TopicConfig::clone(before)));
        context.replication.change_all(context.replication.permit()?, reverts.collect()).await?;
        context.announcer.topics_changed_and_known().await;
        return Err(error);
    }
    Ok(())
}

/// Applications declare their topics at each start, so protected mode lets anyone repeat a creation, also with more queues.
pub(super) fn check_trusted(caller: &Caller, before: &TopicConfig, after: &TopicConfig) -> Result<(), Error> {
    let grown = TopicConfig {
        read_queue_nums: before.read_queue_nums.max(after.read_queue_nums),
        write_queue_nums: before.write_queue_nums.max(after.write_queue_nums),
        ..before.clone()
    };
    if grown == *after {
        return Ok(());
    }
    caller.check_trusted(format_args!("a change of the existing topic {}", after.topic_name))
}

/// Deletes topics with their messages, offsets, statistics and POP retry topics. All names are validated first.
pub(crate) fn delete(admin: Arc<Admin>, caller: Caller, topics: Vec<Topic>) -> Result<Outcome<()>, Error> {
    let context = &admin.context;
    if topics.is_empty() {
        return Err(Error::InvalidParameter("The specified topic list is blank.".into()));
    }
    topics.iter().try_for_each(|topic| check_deletable(&context.config(), topic))?;
    if context.is_slave() {
        // Tools send the request to every broker of a cluster. Metadata sync restores a topic that the master still
        // has.
        for topic in topics {
            context.replication.follow(&MetadataCommand::DeleteTopic(topic))?;
        }
        return Ok(Outcome::Ready(()));
    }
    context.replication.permit()?;
    // The client may close its connection.
    let task = spawn(async move {
        let deleted = delete_all(&admin, &caller, topics).await;
        if admin.context.store().queues().light_count() > 0 {
            admin.lite.sweeps.request().await;
        }
        deleted
    });
    Ok(Outcome::pending(async move {
        task.await.map_err(|error| Error::System(format!("the deletion failed: {error}")))?
    }))
}

async fn delete_all(admin: &Admin, caller: &Caller, topics: Vec<Topic>) -> Result<(), Error> {
    let context = &admin.context;
    let (mut deleted, mut seen) = (Vec::new(), HashSet::new());
    for topic in topics {
        deleted.push(topic.clone());
        if context.config().clear_retry_topic_when_delete_topic {
            deleted.extend(pop_retry_topics(context, &topic));
        }
    }
    deleted.retain(|topic| seen.insert(topic.clone()));
    for topic in &deleted {
        info!(%topic, caller = %caller.address, "topic deleted");
        let unread = losses::of_topic(context, topic, LossCause::TopicDeleted, |_| Some(u64::MAX));
        tombstones::delete(context, topic).await?;
        context.record_losses(unread).await;
        admin.resets.forget_topic(topic);
        admin.stats.forget_topic(topic);
    }
    context.announcer.topics_changed_and_known().await;
    Ok(())
}

/// Returns a page of the topic table and the total number of topics.
pub(crate) fn list(context: &Context, page: &Page) -> (TopicTable, usize) {
    context.metadata.topics().page(&|len, version| page.of(len, version))
}

pub(crate) fn list_system(context: &Context) -> TopicList {
    let config = context.config();
    let named = system_topic::ALL.iter().chain(&FURTHER_SYSTEM_TOPICS).map(|name| Topic::new(name));
    let own = own_system_topics(&config).into_iter().map(Topic::from);
    let prefixed = context.metadata.topics().all().into_iter().map(|config| config.topic_name.clone());
    let mut topic_list: Vec<_> = named
        .chain(own)
        .chain(prefixed.filter(|topic| topic.as_str().starts_with(system_topic::PREFIX)))
        .collect();
    topic_list.sort();
    topic_list.dedup();
    TopicList { broker_addr: None, topic_list }
}

/// Returns the topics in which a group has offsets.
pub(crate) fn of_group(context: &Context, group: &Group) -> TopicList {
    let topic_list = context.metadata.offsets().topics_of(group);
    TopicList { broker_addr: Some(context.addresses.routed()), topic_list }
}

/// Returns whether a topic is reserved. Source: RocketMQ `TopicValidator.isSystemTopic`, `TopicConfigManager.init`.
pub(crate) fn is_system(config: &BrokerConfig, topic: &Topic) -> bool {
    let name = topic.as_str();
    system_topic::is_system(name)
        || FURTHER_SYSTEM_TOPICS.contains(&name)
        || own_system_topics(config).iter().any(|own| own == name)
}

/// Validates a topic configuration and returns it with its attribute changes applied.
pub(super) fn check(
    context: &Context,
    wanted: TopicConfig,
    mapping: Option<&TopicQueueMappingDetail>,
) -> Result<TopicConfig, Error> {
    let config = context.config();
    wanted.topic_name.check()?;
    check_not_system(&config, &wanted.topic_name)?;
    let (least, reason) = mapping
        .map_or((1, ""), |mapping| (mapping.queues_needed(), ", to include the queues of this static topic"));
    for (name, number) in
        [("readQueueNums", wanted.read_queue_nums), ("writeQueueNums", wanted.write_queue_nums)]
    {
        if !(least..=TOPIC_QUEUES_MAX).contains(&number) {
            return Err(Error::InvalidParameter(format!(
                "{name}[{number}] must be between {least} and {TOPIC_QUEUES_MAX}{reason}"
            )));
        }
    }
    if !(0..=Perm::ALL.0).contains(&wanted.perm.0) {
        return Err(Error::InvalidParameter(format!("perm[{}] must be between 0 and 7", wanted.perm.0)));
    }
    if !["SINGLE_TAG", "MULTI_TAG"].contains(&wanted.topic_filter_type.as_str()) {
        let text = format!("topicFilterType[{}] is not SINGLE_TAG or MULTI_TAG", wanted.topic_filter_type);
        return Err(Error::InvalidParameter(text));
    }
    let message_type = wanted.attributes.get(&format!("+{}", attributes::MESSAGE_TYPE));
    if message_type.is_some_and(|value| value == "MIXED") && !config.enable_mixed_message_type {
        return Err(Error::InvalidParameter("MIXED message type is not supported.".into()));
    }
    let known = context.metadata.topics().get(&wanted.topic_name);
    let current = known.as_ref().map(|known| &known.attributes);
    let attributes =
        attributes::alter(&attributes::OF_TOPICS, current, &wanted.attributes).map_err(Error::System)?;
    // A topic from an Apache RocketMQ store may keep its unsupported attribute while other settings change.
    if let Some(asked) = attributes::not_built(&attributes)
        && current.and_then(attributes::not_built).as_ref() != Some(&asked)
    {
        return Err(Error::NotBuilt(asked));
    }
    if message_type.is_some_and(|value| value == "LITE") && !known.as_deref().is_some_and(binding::is_parent)
    {
        context.require_light_queues()?;
    }
    let wanted = TopicConfig { attributes, ..wanted };
    check_config(limits::TOPIC_CONFIG, known.as_deref(), &wanted)?;
    Ok(wanted)
}

fn check_deletable(config: &BrokerConfig, topic: &Topic) -> Result<(), Error> {
    if topic.as_str().trim().is_empty() {
        return Err(Error::InvalidParameter("The specified topic is blank.".into()));
    }
    limits::TOPIC_NAME.check_len(topic.as_str())?;
    // Reject invalid names, which could match a directory. POP retry topics may contain `+`.
    Topic::new(&topic.as_str().replace('+', "_"))
        .check()
        .map_err(|error| Error::InvalidParameter(error.to_string()))?;
    check_not_system(config, topic)
}

fn check_not_system(config: &BrokerConfig, topic: &Topic) -> Result<(), Error> {
    if config.validate_system_topic_when_update_topic && is_system(config, topic) {
        return Err(Error::InvalidParameter(format!("The topic[{topic}] is conflict with system topic.")));
    }
    Ok(())
}

fn queue_number(name: &str, number: i32) -> Result<u32, Error> {
    u32::try_from(number).map_err(|_| Error::InvalidParameter(format!("{name}[{number}] is negative")))
}

/// Returns the system topics whose names depend on the broker configuration.
fn own_system_topics(config: &BrokerConfig) -> [String; 4] {
    [
        config.broker_cluster_name.clone(),
        config.broker_name.clone(),
        format!("{}_REPLY_TOPIC", config.broker_cluster_name),
        config.msg_trace_topic_name.clone(),
    ]
}

/// Returns the POP retry topics that hold only the retries of a topic. Source: RocketMQ `KeyBuilder.buildPopRetryTopic`.
fn pop_retry_topics(context: &Context, topic: &Topic) -> Vec<Topic> {
    let names = |group: Group| {
        let separators = if retry_names::is_contested(context, &group, topic) { "+" } else { "+_" };
        separators.chars().map(move |separator| format!("%RETRY%{group}{separator}{topic}"))
    };
    let groups = context.metadata.offsets().groups_of(topic);
    let topics = groups.into_iter().flat_map(names).map(Topic::from);
    topics.filter(|topic| context.metadata.topics().get(topic).is_some()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_the_broker_are_system_topics() {
        let config = BrokerConfig {
            broker_cluster_name: "C".into(),
            broker_name: "b".into(),
            ..BrokerConfig::default()
        };
        for (name, expected) in [
            ("C", true),
            ("b", true),
            ("C_REPLY_TOPIC", true),
            ("TBW102", true),
            ("rmq_sys_anything", true),
            ("CHECKPOINT_TOPIC", true),
            ("T", false),
            ("%RETRY%g", false),
        ] {
            assert_eq!(is_system(&config, &Topic::new(name)), expected, "{name}");
        }
    }
}
