//! Finds out why a consumer group lags in each of its queues.
//!
//! `members.rs` collects what the members hold, `watch.rs` compares that with earlier reports, and `verdict.rs` names the cause.

mod members;
mod verdict;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use quorate_base::message::OffsetMessageId;
use quorate_base::model::{Group, MessageQueue, QueueId, QueueOffset, Topic, lite};
use quorate_protocol::remoting::body::{
    BlockingMessage, LagReport, MessageModel, QueueLag, Refusal, Suspects,
};
use quorate_protocol::remoting::header::ExplainLagRequestHeader;
use tokio::time::Instant;

use self::members::{Infos, Lagging, Members};
use self::verdict::{Blame, Judge};
pub(crate) use self::watch::Watches;
use super::admin::Admin;
use super::message_history::{decode, id_of};
use super::{group_totals, lag, pull_positions};
use crate::clients::subscriptions;
use crate::cluster::follower_reads::{DELAYED_READS, REFUSALS, ask_others};
use crate::consume::offsets::start;
use crate::consume::pop::{PoppedOffsets, Unacked, retry_topics, subscribed_topic};
use crate::context::blocking;
use crate::context::reads::blocking_while_awaited;
use crate::error::Error;
use crate::lite::binding;
use crate::throttle::delays::Delayed;

/// Bounds the report on all groups. Its most specific causes come first.
const QUEUES_MAX: usize = 1000;
const CONCURRENT_GROUPS_MAX: usize = 64;
/// How long one report waits for the members of all its groups.
const MEMBERS_WAIT: Duration = Duration::from_secs(5);

/// The state of one group, with what its members have reported.
struct Observation {
    group: Group,
    queues: Vec<Lagging>,
    infos: Infos,
    popped: PoppedOffsets,
    at_ms: i64,
}

/// Explains one group or, without one, the online groups whose lag is older than the header's limit.
pub(crate) async fn explain(admin: Arc<Admin>, header: ExplainLagRequestHeader) -> Result<LagReport, Error> {
    let (context, ExplainLagRequestHeader { group: only, after_ms }) = (&admin.context, header);
    context.replication.permit()?;
    pull_positions::refresh(&admin, only.as_ref()).await;
    let mut delayed: Vec<Vec<Delayed>> = ask_others(context, &admin.relay.replicas, DELAYED_READS, "").await;
    delayed.push(context.throttle.delays.recent());
    let delayed = BTreeMap::from_iter(
        delayed.into_iter().flatten().map(|(group, topic, quota)| ((group, topic), quota)),
    );
    let mut refused: Vec<Vec<Refusal>> = ask_others(context, &admin.relay.replicas, REFUSALS, "").await;
    refused.push(admin.stats.refusals.recent());
    let mut report =
        LagReport { refusals: Refusal::merged(refused.into_iter().flatten()), ..LagReport::default() };
    if let Some(group) = &only {
        let users = admin.clients.users(group);
        let is_of_member = |refusal: &Refusal| {
            refusal.group.is_none() && refusal.user.as_ref().is_some_and(|user| users.contains(user))
        };
        report.refusals.retain(|refusal| refusal.group.as_ref() == Some(group) || is_of_member(refusal));
        report.broadcasts = broadcasts(&admin, group);
    }
    let (owner, wanted, is_detailed) = (Arc::clone(&admin), only.clone(), only.is_some());
    let groups = blocking_while_awaited(move |awaited| {
        owner.deferred.retries.refresh(&owner.context);
        let unacked = owner.pop.unacked(wanted.as_ref())?;
        let online =
            || BTreeSet::from_iter(subscriptions::all(&owner.clients).into_iter().map(|(group, _)| group));
        let mut groups = Vec::new();
        for group in wanted
            .map_or_else(online, |group| [group].into())
            .into_iter()
            .filter(|it| !broadcasts(&owner, it))
        {
            awaited.check()?;
            let queues = lagging(&owner, &group, &unacked, is_detailed);
            if is_detailed || queues.iter().any(|queue| queue.unacked > 0 || queue.age_ms >= after_ms) {
                groups.push((group, queues));
            }
        }
        Ok(groups)
    });
    let deadline = Instant::now() + MEMBERS_WAIT;
    let observed = stream::iter(groups.await?)
        .map(|(group, queues)| observe(Arc::clone(&admin), group, queues, after_ms, deadline));
    let observed: Vec<Observation> = observed.buffer_unordered(CONCURRENT_GROUPS_MAX).try_collect().await?;
    let owner = Arc::clone(&admin);
    let (mut report, mut rows) = blocking(move || {
        let mut rows = Vec::new();
        for observation in observed {
            rows.extend(judge(&owner, observation, (&delayed, &report.refusals), after_ms, is_detailed));
        }
        for topic in only
            .iter()
            .flat_map(|group| lag::topics_of(&owner.context, group))
            .filter(|it| !it.is_retry() && !it.is_light())
        {
            report.filters.extend(
                only.iter().flat_map(|group| subscriptions::differing(&owner.clients, group, &topic)),
            );
        }
        Ok((report, rows))
    })
    .await?;
    if !is_detailed {
        rows.sort_by_key(|(row, _)| row.cause);
        rows.truncate(QUEUES_MAX);
    }
    for (mut row, blame) in rows {
        if let Some(blame) = blame {
            name_messages(&admin, &mut row, blame).await?;
        }
        report.queues.push(row);
    }
    Ok(report)
}

/// Returns the first offset that a group has not consumed.
pub(super) fn head(admin: &Admin, group: &Group, topic: &Topic, id: QueueId) -> QueueOffset {
    admin
        .context
        .metadata
        .offsets()
        .get(group, topic, id)
        .unwrap_or_default()
        .max(admin.context.bounds(topic, id).0)
}

/// Returns the name by which clients know a queue.
pub(super) fn client_queue(admin: &Admin, topic: &Topic, id: QueueId) -> MessageQueue {
    let mapping = admin.context.metadata.topics().mapping(topic);
    mapping.and_then(|mapping| Some(mapping.client_queue(mapping.logical(id)?))).unwrap_or_else(|| {
        MessageQueue {
            broker_name: admin.context.config().broker_name.clone(),
            queue_id: i32::try_from(id.0).unwrap_or(i32::MAX),
            topic: topic.clone(),
        }
    })
}

fn broadcasts(admin: &Admin, group: &Group) -> bool {
    admin.clients.consumers(group).is_some_and(|members| members.message_model == MessageModel::Broadcasting)
}

/// Returns the queues in which a group lags, and with `has_paused` also its paused ones. Blocks on the disk.
fn lagging(admin: &Admin, group: &Group, unacked: &Unacked, has_paused: bool) -> Vec<Lagging> {
    let (Admin { context, deferred, .. }, mut queues) = (admin, Vec::new());
    let mut topics =
        Vec::from_iter(lag::reported_topics(admin, group, lag::topics_of(context, group), unacked));
    topics.retain(|topic| !topic.is_light());
    if let Some(binding) = binding::of_group(context, group) {
        topics.retain(|topic| *topic != binding.parent);
        let mut lag = admin.lite.lag_of(group, &binding);
        // Members that have left have taken their subscriptions with them.
        if !binding.is_wildcard && context.metadata.lite_subscriptions().of_group(group).is_empty() {
            let mut begun = context.metadata.offsets().topics_of(group);
            begun.retain(|queue| lite::is_queue_of(queue, &binding.parent));
            lag = Arc::new(admin.lite.lag_among(group, &binding.parent, begun));
        }
        topics.extend(lag.oldest.iter().map(|it| it.queue.clone()));
    }
    for topic in topics {
        let Ok(config) = context.topic(&topic) else { continue };
        let offsets = context.metadata.offsets().of_topic(group, &topic);
        for id in (0..lag::queue_count(admin, &config, config.read_queue_nums)).map(QueueId) {
            let (min, max) = context.bounds(&topic, id);
            let first = || start::expected(context, group, &topic, id).unwrap_or_default();
            let head = offsets.get(&id).copied().unwrap_or_else(first).clamp(min, max);
            let (backlog, unacked) = (max.0 - head.0, unacked.of(group, &topic, id));
            let lag = backlog + unacked + deferred.retries.count(group, &topic, id);
            if lag > 0 || (has_paused && context.metadata.groups().is_paused(group, &topic)) {
                let age_ms = (backlog > 0)
                    .then(|| group_totals::age_ms(context, &(topic.clone(), id, head)))
                    .flatten()
                    .unwrap_or(0);
                let (name, subscribed) = (client_queue(admin, &topic, id), subscribed_topic(&topic, group));
                queues.push(Lagging {
                    topic: topic.clone(),
                    id,
                    name,
                    subscribed,
                    head,
                    backlog,
                    unacked,
                    lag,
                    age_ms,
                });
            }
        }
    }
    queues
}

async fn observe(
    admin: Arc<Admin>,
    group: Group,
    queues: Vec<Lagging>,
    after_ms: i64,
    deadline: Instant,
) -> Result<Observation, Error> {
    // The watch begins before the lag is old, so that a console shows the cause sooner.
    let is_of_interest = |queue: &Lagging| {
        (queue.backlog > 0 && queue.age_ms >= after_ms / 3)
            || admin.context.metadata.groups().is_paused(&group, &queue.subscribed)
    };
    let infos = if queues.iter().any(is_of_interest) {
        members::ask(&admin, &group, deadline).await
    } else {
        Infos::new()
    };
    let has_unacked = queues.iter().any(|queue| queue.unacked > 0);
    let popped = if has_unacked { admin.pop.popped(&group).await? } else { PoppedOffsets::new() };
    let at_ms = i64::try_from(admin.clients.uptime().as_millis()).unwrap_or(i64::MAX);
    Ok(Observation { group, queues, infos, popped, at_ms })
}

/// Without `is_detailed`, omits the queues whose lag is recent. Blocks on the disk.
fn judge(
    admin: &Admin,
    Observation { group, mut queues, infos, popped, at_ms }: Observation,
    (delayed, refusals): (&BTreeMap<(Group, Topic), String>, &[Refusal]),
    after_ms: i64,
    is_detailed: bool,
) -> Vec<(QueueLag, Option<Blame>)> {
    for queue in &mut queues {
        let first = popped.get(&(queue.topic.clone(), queue.id)).and_then(BTreeSet::first);
        let age_ms = first.and_then(|first| {
            group_totals::age_ms(&admin.context, &(queue.topic.clone(), queue.id, QueueOffset(*first)))
        });
        queue.age_ms = queue.age_ms.max(age_ms.unwrap_or(0));
    }
    let members = Members { admin, group: &group, queues: &queues, infos: &infos, popped: &popped };
    let reports = members.reports(admin.stats.acked_ago_ms(&group).map(|ago_ms| at_ms - ago_ms));
    let watched = admin.watches.observe(&group, reports.clone(), at_ms);
    let judge = Judge { members, reports: &reports, watched: &watched, delayed, refusals, after_ms };
    let row = |queue: &Lagging| {
        let verdict = judge.judge(queue);
        let row = QueueLag {
            group: group.clone(),
            topic: queue.topic.clone(),
            subscribed_topic: Some(queue.subscribed.clone()),
            broker_name: admin.context.config().broker_name.clone(),
            queue_id: queue.id.0,
            lag: queue.lag,
            lag_age_ms: queue.age_ms,
            cause: verdict.cause,
            reason: verdict.reason,
            client_id: judge.holder(queue).and_then(|holder| holder.client_id).map(str::to_owned),
            fetched: judge.fetched(queue),
            is_watching: verdict.is_watching,
            paused_topic: verdict.paused_topic,
            blocking: None,
            suspects: None,
        };
        (row, verdict.blame)
    };
    queues.iter().filter(|queue| is_detailed || queue.age_ms >= after_ms).map(row).collect()
}

async fn name_messages(admin: &Admin, row: &mut QueueLag, blame: Blame) -> Result<(), Error> {
    let Blame { first, last, batch_size, can_skip, needs_restart } = blame;
    let bytes = admin.context.retained_record(&row.topic, QueueId(row.queue_id), QueueOffset(first)).await?;
    let Some(record) = bytes.as_deref().map(decode).transpose()? else { return Ok(()) };
    let offset_msg_id =
        OffsetMessageId { host: record.store_host, offset: record.physical_offset }.to_string();
    if can_skip {
        let origin_topic = retry_topics::origin(&record, &row.group);
        row.blocking = Some(BlockingMessage {
            msg_id: id_of(&record),
            offset_msg_id,
            queue_offset: first,
            origin_topic,
            needs_restart,
        });
    } else {
        row.suspects = Some(Suspects { first, last, offset_msg_id, batch_size });
    }
    Ok(())
}
