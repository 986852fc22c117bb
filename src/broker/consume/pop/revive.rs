//! What is not acknowledged in time comes back: a service of the leader, one task a queue of the revive topic.
//!
//! Source: RocketMQ `PopReviveService`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::carry::carry_forward;
use super::in_flight::{Guarded, committed};
use super::queue_locks::Key;
use super::receipt::{Retry, normal_topic};
use super::records::{CheckPoint, Identity, Place};
use super::revive_queues::{Kind, Lane, Running, look};
use super::{Pop, unsigned};
use crate::broker::context::{Context, blocking};
use crate::broker::deferred::destination;
use crate::broker::deferred::pending;
use crate::broker::deferred::state::Deferred;
use crate::broker::error::Error;
use crate::broker::stats::{MessageType, Put};
use crate::env::LogOnce;
use crate::message::{EncodeError, Message, Properties, Record, key};
use crate::metadata::{MetadataCommand, REVIVE_GROUP};
use crate::model::{Group, Perm, QueueId, QueueOffset, Topic, TopicConfig};
use crate::replication::LeaderPermit;
use crate::store::{self, Draft};

/// How long a queue waits after a failure.
const AFTER_FAILURE: Duration = Duration::from_secs(1);
/// Check points of one queue that are on their way back at a time.
const TURN: usize = 64;
/// How many that are due are looked at: some may have to wait for what is on its way.
const LOOKED_AT: usize = 1024;
/// Bytes of an entry from which on what follows goes into the next one.
const ENTRY_BYTES: usize = 1 << 20;
/// Bytes on their way from which on no further check point is begun.
const TURN_BYTES: usize = 8 << 20;
/// Check points put again at a time.
const PUT_AGAIN_MAX: usize = 256;

/// Brings messages back while this replica leads, until told to stop.
pub(crate) async fn run(pop: Arc<Pop>, permit: LeaderPermit, mut stop: watch::Receiver<bool>) {
    let mut failing = false;
    let topic = loop {
        match pop.revive_topic().await {
            Ok(topic) => break topic,
            Err(error) => {
                if !error.is_not_leader() && !std::mem::replace(&mut failing, true) {
                    tracing::warn!(%error, "cannot create the revive topic; retrying every second");
                }
                tokio::select! {
                    _ = stop.wait_for(|stop| *stop) => return,
                    () = tokio::time::sleep(AFTER_FAILURE) => {}
                }
            }
        }
    };
    // Dropped, it ends its tasks: what they have handed in by then may still be committed, and is waited for.
    let mut queues = JoinSet::new();
    for reviving in Reviving::all(&pop, permit, &topic) {
        queues.spawn(reviving.run(stop.clone()));
    }
    while queues.join_next().await.is_some() {}
}

/// The service of one queue.
#[derive(Debug)]
pub(super) struct Reviving {
    pop: Arc<Pop>,
    permit: LeaderPermit,
    topic: Topic,
    queue_id: QueueId,
}

/// A check point that is due.
#[derive(Debug)]
struct Due {
    identity: Identity,
    running: Running,
}

/// An entry that brings messages of a check point back, and closes them.
#[derive(Debug)]
struct Part {
    draft: Draft,
    /// The copies in it, for the statistics.
    copies: Option<(Topic, Put)>,
}

/// An entry on its way that brings messages of a check point back.
struct Returning {
    entry: Guarded<Arc<Running>>,
    copies: Option<(Topic, Put)>,
}

impl Reviving {
    pub(super) fn all(
        pop: &Arc<Pop>,
        permit: LeaderPermit,
        topic: &TopicConfig,
    ) -> impl Iterator<Item = Self> {
        let (pop, topic, queues) = (Arc::clone(pop), topic.topic_name.clone(), topic.read_queue_nums);
        (0..queues).map(move |id| Self {
            pop: Arc::clone(&pop),
            permit,
            topic: topic.clone(),
            queue_id: QueueId(id),
        })
    }

    async fn run(self, mut stop: watch::Receiver<bool>) {
        let mut failures = LogOnce::default();
        loop {
            let wait = match self.round().await {
                // The permit has ended, or is about to.
                Err(error) if error.is_not_leader() => Duration::from_millis(100),
                round => failures
                    .ok_or_log(round, |error| {
                        tracing::warn!(
                            queue_id = %self.queue_id,
                            %error,
                            "cannot redeliver unacknowledged POP messages; retrying every second"
                        );
                    })
                    .unwrap_or(AFTER_FAILURE),
            };
            tokio::select! {
                _ = stop.wait_for(|stop| *stop) => return,
                () = tokio::time::sleep(wait) => {}
            }
        }
    }

    /// Brings back what is due, and returns how long nothing will be.
    pub(super) async fn round(&self) -> Result<Duration, Error> {
        let context = &self.pop.context;
        let lane = self.pop.lanes.get(self.queue_id);
        // First, because a full disk rejects redeliveries until this has freed a segment.
        let carried = carry_forward(&self.pop.deferred, self.permit, &lane).await;
        let (now_ms, now) = (context.delivery_now_ms(), context.clock.instant());
        let due = look(context, &lane, move |book| {
            book.due(now_ms, now).take(LOOKED_AT).cloned().collect::<Vec<_>>()
        });
        let due = due.await?;
        // First of all, so that what was acknowledged until now is read below, and nothing after is overlooked.
        let begun = due.into_iter().filter_map(|identity| {
            let running = lane.begin(self.permit.term(), &identity, &[], Kind::Revive)?;
            Some(Due { identity, running })
        });
        let begun: Vec<Due> = begun.take(TURN).collect();
        let is_more = begun.len() == TURN;
        let mut outcome = Ok(());
        if !begun.is_empty() {
            outcome = self.bring_back(&lane, begun).await;
        }
        self.put_again(&lane).await?;
        self.commit_progress(&lane).await?;
        outcome?;
        let is_more = carried? || is_more;
        let next = look(context, &lane, |book| book.next_due()).await?;
        let interval = i64::try_from(context.config().revive_interval.max(10)).unwrap_or(i64::MAX);
        // What is due and was left out has to wait for what is on its way.
        let wait = next.map_or(interval, |due_ms| (due_ms - context.delivery_now_ms()).max(50).min(interval));
        Ok(if is_more { Duration::ZERO } else { Duration::from_millis(unsigned(wait)) })
    }

    async fn bring_back(&self, lane: &Arc<Lane>, due: Vec<Due>) -> Result<(), Error> {
        let identities: Vec<Identity> = due.iter().map(|due| due.identity.clone()).collect();
        let points = look(&self.pop.context, lane, move |book| {
            identities.iter().map(|identity| book.open(identity)).collect::<Vec<_>>()
        });
        let mut returning = Vec::new();
        let mut bytes = 0;
        let mut outcome = Ok(());
        for (Due { identity, running }, point) in due.into_iter().zip(points.await?) {
            let Some((point, unacked)) = point else { continue };
            if bytes >= TURN_BYTES {
                break;
            }
            let parts = match self.parts(&identity, &point, unacked).await {
                Ok(parts) => parts,
                Err(error) => {
                    // The others need not wait for one that cannot be read.
                    outcome = outcome.and(Err(error));
                    continue;
                }
            };
            bytes += parts.iter().map(|part| part.draft.len()).sum::<usize>();
            if let Err(error) = self.append(parts, running, &mut returning).await {
                outcome = outcome.and(Err(error));
                break;
            }
        }
        for Returning { entry, copies } in returning {
            let committed = entry.committed().await;
            if let (Some((topic, put)), Ok(_)) = (copies, &committed) {
                self.pop.deferred.stats.put(&topic, put);
            }
            outcome = outcome.and(committed.map(drop).map_err(Error::from));
        }
        outcome
    }

    /// Hands in the entries of a check point. It is left alone until it is known how all of them ended.
    async fn append(
        &self,
        parts: Vec<Part>,
        running: Running,
        returning: &mut Vec<Returning>,
    ) -> Result<(), Error> {
        let (context, running) = (&self.pop.context, Arc::new(running));
        for Part { draft, copies } in parts {
            let pending = context.replication.append(self.permit, draft).await?;
            let entry = Guarded::new(context, self.permit, Arc::clone(&running), committed(pending));
            returning.push(Returning { entry, copies });
        }
        Ok(())
    }

    /// Makes the entries that bring the messages of a check point back.
    async fn parts(
        &self,
        identity: &Identity,
        point: &CheckPoint,
        unacked: Vec<i64>,
    ) -> Result<Vec<Part>, Error> {
        let Identity { topic, group, .. } = identity;
        let context = &self.pop.context;
        let config = context.config();
        let is_wanted = context.metadata.topics().get(&normal_topic(topic, group)).is_some()
            && !point.is_void(context)
            && (context.known_group(group).is_some() || !config.pop_revive_skip_if_group_absent);
        let place = Place {
            topic: &self.topic,
            queue_id: self.queue_id,
            broker_name: &config.broker_name,
            host: context.address,
            now_ms: context.clock.now_ms(),
        };
        if !is_wanted {
            tracing::info!(
                %topic,
                %group,
                "POP messages are not redelivered: their topic or group was deleted"
            );
            let draft = place.ack(identity, &unacked, point.invisible_time)?;
            return Ok(vec![Part { draft, copies: None }]);
        }
        let retry = match topic.is_retry() {
            true => topic.clone(),
            false => Retry::written(config.enable_retry_topic_v2).topic(topic, group),
        };
        context.ensure_topic(TopicConfig::new(retry.clone(), 1, Perm::READ_WRITE)).await?;
        self.begin_offset(&retry, group).await?;
        let found = messages(&self.pop.deferred, point, unacked).await?;
        let mut parts = Vec::new();
        let (mut draft, mut closed): (Option<Draft>, Vec<i64>) = (None, Vec::new());
        for (offset, bytes) in found {
            let full = draft
                .as_ref()
                .is_some_and(|draft| draft.len() + bytes.as_ref().map_or(0, Bytes::len) > ENTRY_BYTES);
            if full && let Some(draft) = draft.take() {
                let copies = Some(Put::of_broker(&draft, MessageType::Normal));
                let draft = draft.with(place.ack(identity, &closed, point.invisible_time)?);
                parts.push(Part { draft, copies });
                closed.clear();
            }
            if let Some(bytes) = bytes {
                add(context, &retry, point, &bytes, &mut draft)?;
            }
            closed.push(offset);
        }
        let close = place.ack(identity, &closed, point.invisible_time)?;
        let copies = draft.as_ref().map(|draft| Put::of_broker(draft, MessageType::Normal));
        let draft = match draft {
            Some(draft) => draft.with(close),
            None => close,
        };
        parts.push(Part { draft, copies });
        Ok(parts)
    }

    /// Gives a group its first offset in its retry topic: tools look only where it has one.
    ///
    /// Source: RocketMQ `PopReviveService.initPopRetryOffset`.
    async fn begin_offset(&self, retry: &Topic, group: &Group) -> Result<(), Error> {
        let (context, pop, queue_id) = (&self.pop.context, &self.pop, QueueId(0));
        let key = Key { topic: retry.clone(), group: group.clone(), queue_id };
        if pop.offset(&key).is_some() {
            return Ok(());
        }
        // So that no pop commits one meanwhile. Who holds the lock for long is about to.
        let Some(locked) = pop.locks.lock(&key, &normal_topic(retry, group)).await else { return Ok(()) };
        if pop.offset(&key).is_none() {
            let Key { topic, group, queue_id } = key;
            let offset = QueueOffset(unsigned(pop.bounds(&topic, queue_id).0));
            let command = MetadataCommand::CommitOffset { group, topic, queue_id, offset };
            let pending = context.replication.change(self.permit, command)?;
            Guarded::new(context, self.permit, locked, pending.committed()).committed().await?;
        }
        Ok(())
    }

    /// Puts check points again that keep a new leader reading for long.
    async fn put_again(&self, lane: &Arc<Lane>) -> Result<(), Error> {
        let context = &self.pop.context;
        if look(context, lane, |book| book.to_put_again(1)).await?.is_empty() {
            return Ok(());
        }
        // Nothing is on its way that would be missing in what is put again, but for what nobody waits for any more.
        let _gate = lane.gate.write().await;
        // Before the look, which shows all that has ended since.
        let busy = lane.busy();
        let points = look(context, lane, |book| book.to_put_again(PUT_AGAIN_MAX)).await?;
        let config = context.config();
        let place = Place {
            topic: &self.topic,
            queue_id: self.queue_id,
            broker_name: &config.broker_name,
            host: context.address,
            now_ms: context.clock.now_ms(),
        };
        let mut pending = Vec::new();
        for point in points {
            if !busy.contains(&point.identity()) {
                // A copy of a void check point could outlive the tombstone.
                let draft = match point.is_void(context) {
                    true => place.ack(&point.identity(), &point.offsets(), point.invisible_time)?,
                    false => place.check_point(&point)?,
                };
                pending.push(context.replication.append(self.permit, draft).await?);
            }
        }
        for pending in pending {
            pending.committed().await?;
        }
        Ok(())
    }

    /// Notes how far the queue is done. As in Java, what is committed is the last record that is.
    async fn commit_progress(&self, lane: &Arc<Lane>) -> Result<(), Error> {
        let context = &self.pop.context;
        let first = look(context, lane, |book| book.progress()).await?;
        let Some(done) = first.0.checked_sub(1).map(QueueOffset) else { return Ok(()) };
        let (group, topic, queue_id) = (Group::new(REVIVE_GROUP), self.topic.clone(), self.queue_id);
        if context.metadata.offsets().get(&group, &topic, queue_id) < Some(done) {
            let command = MetadataCommand::CommitOffset { group, topic, queue_id, offset: done };
            context.replication.note(self.permit, command)?;
        }
        Ok(())
    }
}

/// Reads messages; those that were deleted are `None`. What cannot be read is an error: it is tried again.
async fn messages(
    context: &Arc<Deferred>,
    point: &CheckPoint,
    offsets: Vec<i64>,
) -> Result<Vec<(i64, Option<Bytes>)>, Error> {
    let (context, point) = (Arc::clone(context), point.clone());
    blocking(move || {
        let mut found = Vec::with_capacity(offsets.len());
        for offset in offsets {
            let (topic, queue_id, at) = point.source_of(offset);
            let bytes = context.own_record(&topic, queue_id, at)?;
            if bytes.is_none() {
                let reason = format_args!("{} ({topic}, queue {queue_id}, offset {at})", pending::GONE);
                context.pending.report_dropped(pending::Kind::Popped, 1, &reason);
            }
            found.push((offset, bytes));
        }
        Ok(found)
    })
    .await
}

/// Adds the copy of a message that its group gets again.
fn add(
    context: &Context,
    retry: &Topic,
    point: &CheckPoint,
    bytes: &[u8],
    draft: &mut Option<Draft>,
) -> Result<(), Error> {
    let record = Record::decode(bytes).map_err(|error| Error::System(error.to_string()))?;
    let Some(target) = destination::of(context, &record, Some(retry)) else { return Ok(()) };
    let mut properties = Properties::new(record.properties);
    if record.reconsume_times == 0 || properties.get(key::FIRST_POP_TIME).is_none() {
        properties.set(key::FIRST_POP_TIME, &point.pop_time.to_string());
    }
    properties.set(key::ORIGIN_GROUP, point.group.as_str());
    let message = Message {
        topic: target.topic.as_str(),
        queue_id: target.queue_id.0,
        born_host: context.address,
        store_host: context.address,
        reconsume_times: record.reconsume_times.saturating_add(i32::from(!point.suspend)),
        properties: properties.as_str(),
        ..record.to_message()
    };
    let mut put = |message: &Message<'_>| match draft {
        Some(draft) => draft.push(message),
        None => Draft::new(message).map(|new| *draft = Some(new)),
    };
    match put(&message) {
        // No room for the two: the message matters more.
        Err(store::Error::Encode(EncodeError::Properties(_))) => {
            Ok(put(&Message { properties: record.properties, ..message })?)
        }
        done => Ok(done?),
    }
}
