//! Starts and cancels the drain of a broker group, and reports the messages that remain in it.
//!
//! The drain is an entry of the replicated settings. `context/drain.rs` has its effects.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_base::model::{Drain, Group, QueueId, Topic, lite, system_topic};
use quorate_config::list_items;
use quorate_metadata::MetadataCommand;
use quorate_protocol::remoting::body::{Backlog, BacklogKind, DrainReport, GroupState, MessageModel};
use quorate_protocol::remoting::header::{GetDrainReportRequestHeader, UpdateDrainRequestHeader};
use tracing::info;

use super::admin::Admin;
use super::{pending, topics};
use crate::consume::locks::Locks;
use crate::consume::pop::Unacked;
use crate::context::requester::retry_group;
use crate::context::{Context, blocking, is_system_group};
use crate::error::Error;
use crate::lite::binding;
use crate::lite::binding::Binding;
use crate::lite::lag::Retained;
use crate::lite::queues::visit;
use crate::produce::sends::Sends;
use crate::tombstones;

/// Bounds the size of a report.
const BACKLOGS_MAX: usize = 1_000;

/// Completes when the name servers have the new routes.
pub(crate) async fn update(context: Arc<Context>, request: UpdateDrainRequestHeader) -> Result<(), Error> {
    if context.is_slave() {
        return Err(Error::NotLeading("a slave copies its master's drain; send this to the master".into()));
    }
    if request.draining != context.drain().is_some() {
        let (since_ms, grace_seconds) =
            (context.clock.now_ms(), request.grace_seconds.unwrap_or(Drain::GRACE_SECONDS));
        let drain = Drain { since_ms, closes_ms: since_ms + i64::from(grace_seconds) * 1000 };
        context.change(MetadataCommand::set_drain(request.draining.then_some(drain))).await?;
        match request.draining {
            true => info!(grace_seconds, "the group is draining"),
            false => info!("the drain was cancelled"),
        }
    }
    context.announcer.topics_changed_and_known().await;
    Ok(())
}

pub(crate) fn group_state(context: &Context, sends: &Sends) -> GroupState {
    GroupState {
        drain: context.drain(),
        overloaded: sends.admission.is_overloaded(),
        shared_keys: context.metadata.settings().all().into_keys().collect(),
        inner_user: context.access.internal_credentials().map(|credentials| credentials.access_key),
        configured_users: context.access.configured_users(),
        consumed_in_order: Vec::new(),
    }
}

pub(crate) fn consumed_in_order(context: &Context, locks: &Locks) -> Vec<Topic> {
    let metadata = &context.metadata;
    let groups = metadata.groups().all();
    let orderly = groups
        .iter()
        .filter(|config| config.consume_message_orderly || locks.is_locked(context, &config.group_name));
    let orderly = orderly.filter(|config| binding::of_group(context, &config.group_name).is_none());
    let mut topics: BTreeSet<Topic> =
        orderly.flat_map(|config| metadata.offsets().topics_of(&config.group_name)).collect();
    let parents =
        groups.iter().filter_map(|config| Some(binding::of_group(context, &config.group_name)?.parent));
    topics.extend(parents);
    topics.into_iter().filter(|topic| metadata.topics().get(topic).is_some()).collect()
}

/// A message can move on while its places are counted, and so be missed. `stored` then differs in the next report.
pub(crate) async fn report(
    admin: Arc<Admin>,
    request: GetDrainReportRequestHeader,
) -> Result<DrainReport, Error> {
    let context = &admin.context;
    let (drain, accepts_sends, now_ms) = (context.drain(), !context.is_closed(), context.clock.now_ms());
    let owner = Arc::clone(context);
    let stored = blocking(move || Ok(stored(&owner))).await?;
    let pending = pending::get(Arc::clone(&admin), 0).await?.counts;
    blocking(move || {
        let mut backlogs = backlogs(&admin)?;
        exclude(&mut backlogs, &request);
        let omitted = backlogs.iter().skip(BACKLOGS_MAX).filter(|backlog| !backlog.excluded).count() as u64;
        backlogs.truncate(BACKLOGS_MAX);
        // A follower does not know the unacknowledged messages.
        admin.context.replication.permit()?;
        Ok(DrainReport { drain, accepts_sends, now_ms, stored, pending, backlogs, omitted })
    })
    .await
}

fn stored(context: &Context) -> u64 {
    let mut sum = 0;
    context.store().queues().visit("", |queue| {
        if queue.topic.as_str() != system_topic::RAFT_LOG {
            sum += queue.max.0;
        }
    });
    sum
}

/// Marks the backlogs that the operator gives up, and moves them to the end.
fn exclude(backlogs: &mut [Backlog], request: &GetDrainReportRequestHeader) {
    let groups: BTreeSet<&str> = list_items(request.excluded_groups.as_deref().unwrap_or_default()).collect();
    let topics: BTreeSet<&str> = list_items(request.excluded_topics.as_deref().unwrap_or_default()).collect();
    for backlog in &mut *backlogs {
        backlog.excluded = topics.contains(backlog.topic.as_str())
            || backlog.group.as_ref().is_some_and(|group| groups.contains(group.as_str()));
    }
    backlogs.sort_by_key(|backlog| backlog.excluded);
}

/// Returns the backlogs of all topics that have messages, sorted by topic. Blocks on the disk.
fn backlogs(admin: &Admin) -> Result<Vec<Backlog>, Error> {
    let (context, config) = (&admin.context, admin.context.config());
    let (unacked, mut broadcasting) = (admin.pop.unacked(None)?, broadcasting(admin));
    let is_lite = |queue: &Topic| {
        lite::split(queue).is_some_and(|(parent, _)| binding::has_lite_topics(context, &Topic::new(parent)))
    };
    let (mut backlogs, mut names) = (Vec::new(), Vec::new());
    context.store().queues().visit("", |queue| {
        if names.last() != Some(&queue.topic) && !is_lite(&queue.topic) {
            names.push(queue.topic);
        }
    });
    for topic in names {
        // An operator can resume a discarded transaction.
        let is_internal =
            topics::is_system(&config, &topic) && topic.as_str() != system_topic::TRANS_CHECK_MAX;
        let Some(known) = context.topic(&topic).ok().filter(|_| !is_internal) else { continue };
        let mut queues = context.store().queues().ids(&topic);
        queues.retain(|id| topic.is_retry() || id.0 < known.read_queue_nums);
        let mut add = |kind, group, messages: u64| {
            if messages > 0 {
                backlogs.push(Backlog { kind, topic: topic.clone(), group, messages, excluded: false });
            }
        };
        let ranges = queues.iter().map(|id| context.bounds(&topic, *id));
        let retained: u64 = ranges.map(|(min, max)| max.0.saturating_sub(min.0)).sum();
        let (mut readers, listeners) =
            (readers(context, &topic), broadcasting.remove(&topic).unwrap_or_default());
        let bound = binding::bound_groups(context, &topic);
        readers.retain(|reader| bound.iter().all(|(group, _)| group != reader));
        let mut has_lite_readers = !bound.is_empty();
        if binding::has_lite_topics(context, &topic) {
            let (unread, lags) = lite_backlogs(context, &topic, &bound);
            has_lite_readers |= !lags.is_empty();
            add(BacklogKind::Unread, None, if has_lite_readers { unread } else { 0 });
            lags.into_iter().for_each(|(group, lag)| add(BacklogKind::Lag, Some(group), lag));
        }
        if readers.is_empty() && listeners.is_empty() && !has_lite_readers {
            match topic.dlq_group() {
                Some(owner) => add(BacklogKind::DeadLetters, Some(owner), retained),
                None => add(BacklogKind::Unread, None, retained),
            }
        }
        for group in readers {
            let lag = lag(context, &group, (&topic, &queues), &unacked);
            add(if topic.is_retry() { BacklogKind::Retries } else { BacklogKind::Lag }, Some(group), lag);
        }
        for group in listeners {
            add(BacklogKind::Broadcast, Some(group), retained);
        }
    }
    Ok(backlogs)
}

/// Returns the messages in the lite topics that no group reads, and the lag of each group in the others.
fn lite_backlogs(
    context: &Context,
    parent: &Topic,
    bound: &[(Group, Binding)],
) -> (u64, BTreeMap<Group, u64>) {
    let (retained, subscriptions) = (Retained::of(context, parent), context.metadata.lite_subscriptions());
    let (mut unread, mut lags) = (0, BTreeMap::new());
    let mut queues = Vec::new();
    visit(context, parent, |queue| queues.push(queue.topic));
    for queue in queues {
        let receivers = bound
            .iter()
            .filter(|(group, it)| it.is_wildcard || !subscriptions.subscribers(group, &queue).is_empty());
        let mut groups = readers(context, &queue);
        groups.extend(receivers.map(|(group, _)| group.clone()));
        if groups.is_empty() {
            unread += retained.rest(&queue, None).count();
        } else {
            // A group that is offline has no subscriptions, and would start this name at its oldest message.
            groups.extend(bound.iter().map(|(group, _)| group.clone()));
        }
        for group in groups {
            let lag = retained.rest_of(&group, &queue).count();
            *lags.entry(group).or_default() += lag;
        }
    }
    (unread, lags)
}

/// Returns the groups that are owed the messages of a topic, whether or not they are online.
fn readers(context: &Context, topic: &Topic) -> BTreeSet<Group> {
    let mut groups: BTreeSet<Group> = context.metadata.offsets().groups_of(topic).into_iter().collect();
    if let Some(tombstone) = tombstones::newest(context, topic) {
        groups.extend(
            tombstone.subscribers().filter(|group| context.metadata.groups().get(group).is_some()).cloned(),
        );
    }
    groups.retain(|group| !is_system_group(group));
    if groups.is_empty() {
        groups.extend(retry_group(context, topic).filter(|_| topic.is_retry()));
    }
    groups
}

/// Returns the connected broadcasting groups by topic.
fn broadcasting(admin: &Admin) -> BTreeMap<Topic, BTreeSet<Group>> {
    let mut by_topic: BTreeMap<Topic, BTreeSet<Group>> = BTreeMap::new();
    for (name, group) in admin.clients.all_consumers() {
        if group.message_model == MessageModel::Broadcasting {
            for topic in group.subscriptions.keys() {
                by_topic.entry(topic.clone()).or_default().insert(name.clone());
            }
        }
    }
    by_topic
}

fn lag(context: &Context, group: &Group, (topic, queues): (&Topic, &[QueueId]), unacked: &Unacked) -> u64 {
    let offsets = context.metadata.offsets().of_topic(group, topic);
    let of_queue = |id: &QueueId| {
        let (min, max) = context.bounds(topic, *id);
        let next = offsets.get(id).copied().unwrap_or_default().max(min);
        max.0.saturating_sub(next.0) + unacked.of(group, topic, *id)
    };
    queues.iter().map(of_queue).sum()
}
