//! Resets, clones and compares consumer offsets.
//!
//! Source: RocketMQ `AdminBrokerProcessor.resetOffset`, `Broker2Client.resetOffset`, `ConsumerOffsetManager`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_base::model::{Group, MessageQueue, QueueId, QueueOffset, Topic};
use quorate_metadata::MetadataCommand;
use quorate_protocol::remoting::body::{
    Loss, LossCause, MessageModel, QueryCorrectionOffsetBody, ResetOffsetBody,
};
use quorate_protocol::remoting::header::{
    CloneGroupOffsetRequestHeader, QueryCorrectionOffsetHeader, ResetOffsetRequestHeader,
};
use quorate_protocol::remoting::{Language, version};
use quorate_replication::LeaderPermit;
use quorate_store::Boundary;
use tracing::{info, warn};

use super::admin::Admin;
use crate::consume::offsets::queue_id;
use crate::consume::offsets::trails;
use crate::consume::pop::Key;
use crate::context::Context;
use crate::context::limits::{admit_offsets, check_queue_id};
use crate::error::Error;
use crate::lite::binding;
use crate::retention::losses;
use crate::tombstones::void_retries;

/// How long to wait for this replica's consumers to receive their new offsets by pulling. Held pulls receive them
/// immediately.
const PULL_WAIT: Duration = Duration::from_secs(2);

/// Resets the offsets of a group. With `useServerSideResetOffset` they apply immediately, and each consumer learns its offset
/// from its next pull. Otherwise the consumers are notified, in the encoding for `language`, and commit the offsets themselves.
/// The offsets of a POP group exist only on the broker, so a forced reset of its topic always applies there.
pub(crate) async fn reset(
    admin: Arc<Admin>,
    header: ResetOffsetRequestHeader,
    language: Language,
) -> Result<ResetOffsetBody, Error> {
    check_reaches(&admin.context, &header.group, &header.topic)?;
    admin.watches.forget(&header.group);
    let is_popped = || header.is_force && admin.pop.is_popped(&header.group, &header.topic);
    if admin.context.config().use_server_side_reset_offset
        || is_popped() && !has_pull_consumers(&admin, &header)
    {
        on_server(&admin, header).await
    } else {
        on_clients(&admin, header, language).await
    }
}

/// Returns whether a group has remoting consumers that are not in POP mode.
fn has_pull_consumers(admin: &Admin, header: &ResetOffsetRequestHeader) -> bool {
    admin.clients.consumers(&header.group).is_some() && !admin.pop.has_pop_mode(&header.group, &header.topic)
}

/// Copies the offsets of one group to another, for all topics if none is given. Apache RocketMQ requires a topic.
pub(crate) async fn clone(admin: Arc<Admin>, header: CloneGroupOffsetRequestHeader) -> Result<(), Error> {
    let Admin { context, clients, .. } = &*admin;
    let (source, permit) = (&header.src_group, context.replication.permit()?);
    let topics = match header.topic {
        Some(topic) if !topic.as_str().trim().is_empty() => vec![topic],
        _ => context.metadata.offsets().topics_of(source),
    };
    let online = clients.consumers(source).filter(|group| !group.subscriptions.is_empty());
    let (mut changes, mut cloned) = (Vec::new(), Vec::new());
    let mut admitted = Vec::new();
    for topic in topics {
        check_reaches(context, &header.dest_group, &topic)?;
        let subscribed = online.as_ref().is_none_or(|group| group.subscriptions.contains_key(&topic));
        if context.metadata.topics().get(&topic).is_none() || !(header.offline || subscribed) {
            warn!(
                %topic,
                group = %source,
                "offsets not cloned: the topic does not exist or the group does not subscribe to it"
            );
            continue;
        }
        let offsets = context.metadata.offsets().of_topic(source, &topic);
        let dest = &header.dest_group;
        let new = offsets.keys().filter(|id| context.metadata.offsets().get(dest, &topic, **id).is_none());
        admitted.push(admit_offsets(context, new.count())?);
        changes.extend(offsets.into_iter().map(|(id, offset)| put(dest, &topic, id, offset)));
        cloned.push(topic);
    }
    commit(&admin, permit, changes).await?;
    let topics = cloned.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    info!(topics, from = %source, group = %header.dest_group, "offsets cloned");
    Ok(())
}

/// Returns the smallest offset of all groups for each queue, or `i64::MAX` if it exceeds the offset of the compared group.
/// Filtered groups are only skipped; Apache RocketMQ also deletes their offsets.
pub(crate) fn correction(
    context: &Context,
    header: &QueryCorrectionOffsetHeader,
) -> QueryCorrectionOffsetBody {
    let topic = &header.topic;
    let filtered: BTreeSet<&str> = header.filter_groups.as_deref().unwrap_or_default().split(',').collect();
    let offsets = context.metadata.offsets();
    let mut smallest: BTreeMap<i32, i64> = BTreeMap::new();
    for group in offsets.groups_of(topic).iter().filter(|group| !filtered.contains(group.as_str())) {
        for (id, offset) in offsets.of_topic(group, topic) {
            let min = context.bounds(topic, id).0;
            if offset >= min {
                let entry = smallest.entry(number(id)).or_insert(i64::MAX);
                *entry = (*entry).min(signed(offset));
            }
        }
    }
    for (id, offset) in offsets.of_topic(&header.compare_group, topic) {
        if let Some(known) = smallest.get_mut(&number(id)).filter(|known| **known > signed(offset)) {
            *known = i64::MAX;
        }
    }
    QueryCorrectionOffsetBody { correction_offsets: smallest }
}

/// Fails for the parent of a group's lite topics, whose own offsets the group does not use.
pub(super) fn check_reaches(context: &Context, group: &Group, topic: &Topic) -> Result<(), Error> {
    match binding::of_group(context, group) {
        Some(binding) if binding.parent == *topic => Err(Error::IllegalOperation(format!(
            "group {group} receives the lite topics of {topic}, which have offsets of their own; name one of them, as %LMQ%${topic}$NAME"
        ))),
        _ => Ok(()),
    }
}

/// Moves the remoting consumers of a queue past a skipped message. They may be blocked, and then do not pull.
pub(super) async fn announce_skip(
    admin: &Admin,
    permit: LeaderPermit,
    Key { topic, group, queue_id }: &Key,
    next: QueueOffset,
) {
    admin.resets.put(topic, group, *queue_id, next);
    admin.holds.wake(topic, *queue_id);
    let (topic, group, offset) = (topic.clone(), group.clone(), Some(signed(next)));
    let header = ResetOffsetRequestHeader {
        topic,
        group,
        queue_id: Some(number(*queue_id)),
        offset,
        timestamp: 0,
        is_force: true,
    };
    notify_remaining(admin, permit, &header, &[(*queue_id, next)], true).await;
}

async fn on_server(admin: &Admin, header: ResetOffsetRequestHeader) -> Result<ResetOffsetBody, Error> {
    let ResetOffsetRequestHeader { topic, group, .. } = &header;
    let config = admin.context.topic(topic)?;
    if admin.context.known_group(group).is_none() {
        return Err(Error::GroupNotExist(group.clone()));
    }
    let permit = admin.context.replication.permit()?;
    let one = header.queue_id.filter(|id| *id >= 0).map(queue_id).transpose()?;
    if let Some(id) = one {
        check_queue_id(&admin.context, group, &config, id)?;
    }
    let targets = match (one, header.offset.filter(|offset| *offset != -1)) {
        (Some(id), Some(offset)) => vec![(id, checked_offset(admin, topic, id, offset)?)],
        (Some(id), None) => offsets_of_time(admin, topic, vec![id], header.timestamp).await?,
        (None, _) => {
            let ids = (0..config.read_queue_nums).map(QueueId).collect();
            offsets_of_time(admin, topic, ids, header.timestamp).await?
        }
    };
    let offsets = admin.context.metadata.offsets();
    let new = targets.iter().filter(|(id, _)| offsets.get(group, topic, *id).is_none());
    let admitted = admit_offsets(&admin.context, new.count())?;
    let skipped: Vec<_> = targets.iter().filter(|_| is_skip(&header)).map(|(id, _)| *id).collect();
    if is_skip(&header) {
        // Before the offsets move, so that a newer message whose retry this voids is delivered again.
        void_retries::skip(&admin.context, group, topic).await?;
    }
    let skip = admin.pop.begin_skip(group, topic, &skipped).await?;
    // Record the reset before committing it, so that a commit from an unaware consumer cannot undo it.
    targets.iter().for_each(|(id, offset)| admin.resets.put(topic, group, *id, *offset));
    let changes = targets.iter().map(|(id, offset)| put(group, topic, *id, *offset)).collect();
    commit(admin, permit, changes).await?;
    drop(admitted);
    targets.iter().for_each(|(id, _)| admin.holds.wake(topic, *id));
    skip.discard_popped(permit).await?;
    if is_skip(&header) {
        skip.discard_retries(&admin.clients, permit).await?;
    } else {
        drop(skip);
    }
    let pairs: Vec<_> = targets.iter().map(|(id, offset)| format!("{id}:{offset}")).collect();
    info!(
        %topic,
        %group,
        timestamp = header.timestamp,
        targets = pairs.join(","),
        "offsets reset"
    );
    notify_remaining(admin, permit, &header, &targets, false).await;
    Ok(reset_body(admin, topic, targets))
}

/// Returns the unread messages that a reset passes.
fn passed_by(
    context: &Context,
    group: &Group,
    topic: &Topic,
    targets: &[(QueueId, QueueOffset)],
) -> Option<Loss> {
    let targets = BTreeMap::from_iter(targets.iter().copied());
    losses::of_group(context, (group, topic), LossCause::Reset, |id| targets.get(&id).map(|offset| offset.0))
}

/// Returns whether a reset skips a whole topic, which includes the messages that await redelivery. Any other reset keeps them,
/// as in Apache RocketMQ.
fn is_skip(header: &ResetOffsetRequestHeader) -> bool {
    header.is_force && header.timestamp < 0 && header.queue_id.is_none_or(|id| id < 0)
}

/// Notifies the consumers that do not receive their new offsets by pulling. In a Raft group they may read from a
/// follower or the next leader, which do not know about the reset. In a broadcasting group, only the first pull receives
/// them. Notified consumers pause for ten seconds and then query their offsets.
async fn notify_remaining(
    admin: &Admin,
    permit: LeaderPermit,
    header: &ResetOffsetRequestHeader,
    targets: &[(QueueId, QueueOffset)],
    may_not_pull: bool,
) {
    let ResetOffsetRequestHeader { topic, group, .. } = header;
    let Some(consumers) = admin.clients.consumers(group) else { return };
    let broadcasts = consumers.message_model == MessageModel::Broadcasting && consumers.members.len() > 1;
    if !consumers.subscriptions.contains_key(topic)
        || !(broadcasts || may_not_pull || admin.context.is_in_group())
    {
        return;
    }
    let remaining = || {
        if broadcasts || !admin.context.replication.is_valid(permit) {
            return targets.to_vec();
        }
        let pending = targets.iter().filter(|(id, _)| admin.resets.is_pending(topic, group, *id));
        pending.copied().collect::<Vec<_>>()
    };
    let until = tokio::time::Instant::now() + if broadcasts { Duration::ZERO } else { PULL_WAIT };
    while tokio::time::Instant::now() < until && !remaining().is_empty() && admin.context.leads() {
        tokio::time::sleep(PULL_WAIT / 20).await;
    }
    let remaining = remaining();
    if remaining.is_empty() {
        return;
    }
    info!(
        %topic,
        %group,
        queues = remaining.len(),
        "sending the reset offsets to consumers that do not receive them by pulling"
    );
    let body = notification(admin, topic, &remaining);
    for member in consumers.members.values().filter(|m| m.version >= version::V3_0_7_SNAPSHOT) {
        member.channel.reset_offset(header, &body, member.language);
    }
}

async fn on_clients(
    admin: &Admin,
    header: ResetOffsetRequestHeader,
    language: Language,
) -> Result<ResetOffsetBody, Error> {
    let ResetOffsetRequestHeader { topic, group, timestamp, .. } = &header;
    let config = admin.context.topic(topic)?;
    let ids = (0..config.write_queue_nums).map(QueueId).collect();
    let committed = admin.context.metadata.offsets().of_topic(group, topic);
    let mut targets = offsets_of_time(admin, topic, ids, *timestamp).await?;
    for (id, offset) in &mut targets {
        let Some(known) = committed.get(id) else {
            return Err(Error::System(format!("THe consumer group <{group}> not exist")));
        };
        if !header.is_force {
            *offset = (*offset).min(*known);
        }
    }
    let consumers = admin.clients.consumers(group).ok_or_else(|| {
        Error::ConsumerNotOnline(format!(
            "Consumer not online, so can not reset offset, Group: {group} Topic: {topic} \
             Timestamp: {timestamp}"
        ))
    })?;
    if let Some(old) = consumers.members.values().find(|m| m.version < version::V3_0_7_SNAPSHOT) {
        let text = format!("the client does not support this feature. version={}", old.version);
        return Err(Error::System(text));
    }
    if is_skip(&header) {
        void_retries::skip(&admin.context, group, topic).await?;
    }
    let context = &admin.context;
    // A consumer may miss the notification, so a rewind waits for its commit.
    let forward = targets.iter().filter(|(id, offset)| committed.get(id) < Some(offset));
    let changes = forward
        .filter_map(|(id, offset)| trails::resetting(context, &(group.clone(), topic.clone(), *id), *offset));
    if let changes @ [_, ..] = &Vec::from_iter(changes)[..] {
        context.replication.change_all(context.replication.permit()?, changes.to_vec()).await?;
    }
    context.record_losses(Vec::from_iter(passed_by(context, group, topic, &targets))).await;
    let body = notification(admin, topic, &targets);
    for member in consumers.members.values() {
        member.channel.reset_offset(&header, &body, language);
    }
    Ok(reset_body(admin, topic, targets))
}

/// Validates an explicit target offset.
fn checked_offset(admin: &Admin, topic: &Topic, id: QueueId, offset: i64) -> Result<QueueOffset, Error> {
    let (min, max) = admin.context.bounds(topic, id);
    let wanted = u64::try_from(offset).ok().map(QueueOffset);
    wanted.filter(|wanted| (min..=max.plus(1)).contains(wanted)).ok_or_else(|| {
        Error::System(format!("Target offset {offset} not in consume queue range [{min}-{max}]"))
    })
}

/// Returns the offsets at a timestamp, or the ends of the queues if it is negative.
async fn offsets_of_time(
    admin: &Admin,
    topic: &Topic,
    ids: Vec<QueueId>,
    timestamp: i64,
) -> Result<Vec<(QueueId, QueueOffset)>, Error> {
    let mut offsets = Vec::with_capacity(ids.len());
    for id in ids {
        offsets.push(match timestamp {
            ..0 => (id, admin.context.bounds(topic, id).1),
            _ => (id, admin.context.offset_by_time(topic, id, timestamp, Boundary::Lower).await?),
        });
    }
    Ok(offsets)
}

fn reset_body(admin: &Admin, topic: &Topic, offsets: Vec<(QueueId, QueueOffset)>) -> ResetOffsetBody {
    let broker_name = &admin.context.config().broker_name;
    let queue =
        |id| MessageQueue { broker_name: broker_name.clone(), queue_id: number(id), topic: topic.clone() };
    let offset_table = offsets.into_iter().map(|(id, offset)| (queue(id), signed(offset))).collect();
    ResetOffsetBody { offset_table }
}

/// Like [`reset_body`], for consumers, which know the queues of a static topic by their logical names.
fn notification(admin: &Admin, topic: &Topic, offsets: &[(QueueId, QueueOffset)]) -> ResetOffsetBody {
    let mut body = reset_body(admin, topic, offsets.to_vec());
    if let Some(mapping) = admin.context.metadata.topics().mapping(topic) {
        body.offset_table.extend(
            (offsets.iter()).filter_map(|(id, offset)| {
                Some((mapping.client_queue(mapping.logical(*id)?), signed(*offset)))
            }),
        );
    }
    body
}

/// Commits the results of [`put`], so that no offset that a follower has buffered until now overwrites them.
async fn commit(admin: &Admin, permit: LeaderPermit, changes: Vec<MetadataCommand>) -> Result<(), Error> {
    let (mut writes, mut all, mut targets) = (Vec::new(), Vec::new(), BTreeMap::<_, Vec<_>>::new());
    for change in changes {
        if let MetadataCommand::PutOrder { group, topic, queue_id, offset: Some(offset), .. } = &change {
            let key = (group.clone(), topic.clone(), *queue_id);
            targets.entry((group.clone(), topic.clone())).or_default().push((*queue_id, *offset));
            all.extend(trails::resetting(&admin.context, &key, *offset));
            writes.push(admin.resets.writes.begin(&admin.context, key));
        }
        all.push(change);
    }
    let passed = targets
        .iter()
        .filter_map(|((group, topic), targets)| passed_by(&admin.context, group, topic, targets));
    let passed = passed.collect();
    admin.context.replication.change_all(permit, all).await?;
    drop(writes);
    admin.context.record_losses(passed).await;
    admin.context.save_offsets().await
}

/// Sets an offset and clears the group's ordered POP state, whose acknowledgement would move the offset again.
fn put(group: &Group, topic: &Topic, queue_id: QueueId, offset: QueueOffset) -> MetadataCommand {
    let (group, topic) = (group.clone(), topic.clone());
    MetadataCommand::PutOrder { group, topic, queue_id, info: None, offset: Some(offset) }
}

fn number(id: QueueId) -> i32 {
    i32::try_from(id.0).unwrap_or(i32::MAX)
}

fn signed(offset: QueueOffset) -> i64 {
    i64::try_from(offset.0).unwrap_or(i64::MAX)
}
