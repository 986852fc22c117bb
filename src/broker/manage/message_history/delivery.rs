//! Derives the state of a message for one consumer group.
//!
//! "Consumed" needs all of these: the group's offset has passed the newest copy, its trail shows a delivery, no checkpoint holds a
//! copy, and the index would have any later one.

use bytes::Bytes;
use quorate_base::filter::Sql;
use quorate_base::message::{Record, key};
use quorate_base::model::{Group, QueueId, QueueOffset, Topic, lite};
use quorate_metadata::trail::{Gap, Trail, TrailFilter};
use quorate_protocol::remoting::body::{DeliveryState as State, GroupDelivery, MessageModel};
use quorate_store::{LIGHT_QUEUE, light_places};
use tokio::runtime::Handle;

use super::records::{Records, copy_topics, decode};
use super::timeline::is_delayed;
use crate::clients::subscriptions;
use crate::consume::offsets::{start, trails};
use crate::consume::pop::PoppedOffsets;
use crate::error::Error;
use crate::lite::binding;
use crate::lite::binding::Binding;
use crate::lite::lag;
use crate::manage::admin::Admin;
use crate::manage::lag_causes::client_queue;
use crate::tombstones::{self, void_retries};

/// A state and its reason.
type StateWithReason = (State, &'static str);

const UNRECORDED: StateWithReason = (
    State::Unknown,
    "the group's offset has passed it, but no delivery to a push, POP or gRPC consumer is recorded",
);
const SKIPPED: StateWithReason = (State::Skipped, "an operator has moved the group past it");
const IN_FLIGHT: StateWithReason =
    (State::InFlight, "a consumer has received it, and has not acknowledged it");
const REMOVED: StateWithReason =
    (State::Expired, "retention or a purge has removed it; the group may have consumed it before");
const FILTERED: StateWithReason = (State::Filtered, "the group's filter excludes it");
const TOPIC_DELETED: StateWithReason =
    (State::Expired, "its topic was deleted; the group may have consumed it before");

pub(super) struct View<'a> {
    pub(super) admin: &'a Admin,
    pub(super) records: &'a Records,
    pub(super) group: &'a Group,
    pub(super) popped: &'a PoppedOffsets,
}

impl View<'_> {
    /// Returns `None` if nothing here concerns the group. `pending` tells why the message has not reached its topic.
    pub(super) fn row(
        &self,
        copies: &[Bytes],
        pending: Option<&'static str>,
    ) -> Result<Option<GroupDelivery>, Error> {
        let own = self.records.own()?;
        let stored = Vec::from_iter(own.iter().filter(|record| record.topic == self.records.topic.as_str()));
        let copies = copies.iter().map(|bytes| decode(bytes)).collect::<Result<Vec<_>, _>>()?;
        let waiting = pending.zip(own.last()).map(|(reason, record)| match self.is_deleted(record) {
            true => TOPIC_DELETED,
            false => (State::Waiting, reason),
        });
        let originals = stored.iter().map(|record| self.in_queue(record)).chain(waiting);
        let verdict = match copies.split_last() {
            // A restored topic has the message again.
            None => originals.max_by_key(|verdict| (verdict.0 != State::Expired, *verdict)),
            Some((last, earlier)) => {
                // Earlier records count while they are still to be delivered, and originals also if they follow the last copy.
                let is_later = |record: &Record<'_>| record.physical_offset > last.physical_offset;
                let later =
                    stored.iter().filter(|record| is_later(record)).map(|record| self.in_queue(record));
                let queued = earlier.iter().filter(|copy| !is_delayed(copy)).map(|copy| self.of_copy(copy));
                let unfinished = originals.chain(queued).filter(|(state, _)| *state > State::DeadLetter);
                unfinished.chain(later).chain([self.of_copy(last)]).max()
            }
        };
        let Some(verdict) = verdict else { return Ok(None) };
        // A redelivery counts up as a failure does.
        let is_letter = |record: &Record<'_>| Topic::new(record.topic).is_dlq();
        let redeliveries =
            copies.windows(2).filter(|pair| is_letter(&pair[0]) && !is_letter(&pair[1])).count();
        let counted =
            stored.iter().copied().chain(&copies).map(|record| self.attempts(record)).max().unwrap_or(0);
        let attempts = counted.saturating_sub_unsigned(redeliveries.try_into().unwrap_or(u32::MAX)).max(0);
        let (state, reason) = match verdict {
            _ if self.broadcasts() => {
                (State::Unknown, "the group broadcasts, so each consumer keeps its own offsets")
            }
            (state @ (State::Consumed | State::Filtered | State::Skipped | State::Expired), _) => {
                self.doubt(state, &stored, &copies).map_or(verdict, |doubt| (State::Unknown, doubt))
            }
            (State::Waiting | State::InFlight, reason) if attempts > 0 => (State::Retrying, reason),
            _ => verdict,
        };
        let has_local_retries =
            state != State::Filtered && stored.iter().any(|record| self.retries_locally(record));
        Ok(Some(GroupDelivery {
            group: self.group.clone(),
            state,
            attempts,
            has_local_retries,
            reason: reason.into(),
        }))
    }

    /// Returns whether the group is known to consume a record's queue in order. Push consumers then retry without the broker.
    fn retries_locally(&self, record: &Record<'_>) -> bool {
        let Admin { context, locks, .. } = self.admin;
        let queue = client_queue(self.admin, &self.records.topic, QueueId(record.queue_id));
        context.metadata.groups().get(self.group).is_some_and(|config| config.consume_message_orderly)
            || locks.holder(context, self.group, &queue).is_some()
    }

    fn broadcasts(&self) -> bool {
        self.admin
            .clients
            .consumers(self.group)
            .is_some_and(|group| group.message_model == MessageModel::Broadcasting)
    }

    fn is_deleted(&self, record: &Record<'_>) -> bool {
        tombstones::voids(&self.admin.context, &self.records.topic, record)
    }

    fn attempts(&self, record: &Record<'_>) -> i32 {
        let topic = Topic::new(record.topic);
        let (queue, id, offset) = match self.binding(&topic).and_then(|_| lite_place(record, &topic)) {
            Some((queue, offset)) if self.is_member(record, &queue, offset).unwrap_or(false) => {
                (queue, LIGHT_QUEUE, offset)
            }
            Some(_) => return 0,
            None => (topic.clone(), QueueId(record.queue_id), record.queue_offset),
        };
        let held = self.admin.pop.held_in_order_at(self.group, (&queue, id), offset.0);
        let earlier = if topic == self.records.topic { 0 } else { record.reconsume_times };
        earlier.saturating_add(held.map_or(0, |held| held.attempts))
    }

    /// Returns why a later copy could be missing from the records, and contradict a final state.
    fn doubt(&self, state: State, stored: &[&Record<'_>], copies: &[Record<'_>]) -> Option<&'static str> {
        let is_shared =
            !copies.is_empty() && stored.windows(2).any(|pair| pair[0].body_crc != pair[1].body_crc);
        let last = copies.last().or(stored.first().copied())?;
        let topics = copy_topics(&self.records.topic, self.group);
        if self.records.has_renamed_copy(&self.admin.context, self.group, last).unwrap_or(true) {
            Some(
                "the group has received it, but has retried a message with its key and body under another ID",
            )
        } else if self.records.lacks_copies {
            Some("the search of the tier for its retries and dead letters has failed or timed out")
        } else if state != State::Consumed {
            None
        } else if !self.records.is_complete {
            Some("the group has received it, but the local message index cannot show whether it was retried")
        } else if topics.iter().any(|topic| tombstones::voids(&self.admin.context, topic, last)) {
            Some("the group has received it, but its retries or dead letters have been deleted since")
        } else {
            is_shared.then_some("different messages have this ID, and one of them has failed")
        }
    }

    fn of_copy(&self, copy: &Record<'_>) -> StateWithReason {
        let context = &self.admin.context;
        let place = Topic::new(
            copy.properties().get(key::REAL_TOPIC).filter(|_| is_delayed(copy)).unwrap_or(copy.topic),
        );
        if tombstones::voids(context, &place, copy) {
            return (State::Expired, "its retry or dead letter was deleted with that topic");
        } else if place.is_dlq() {
            return (State::DeadLetter, "an operator can redeliver it");
        } else if self.is_deleted(copy) {
            return TOPIC_DELETED;
        }
        let verdict = if is_delayed(copy) {
            (State::Waiting, "the next attempt is scheduled")
        } else {
            self.in_queue(copy)
        };
        let is_void = copy.physical_offset < void_retries::below(context, self.group, &self.records.topic);
        match verdict.0 {
            State::Waiting if is_void && place == Topic::retry_of(self.group) => SKIPPED,
            State::Consumed if is_void => {
                (State::Unknown, "an operator has skipped the group's retries, which may have included it")
            }
            _ => verdict,
        }
    }

    /// Judges a record in a queue that the group reads.
    fn in_queue(&self, record: &Record<'_>) -> StateWithReason {
        let (Admin { context, pop, .. }, group) = (self.admin, self.group);
        let (topic, id, offset) = (Topic::new(record.topic), QueueId(record.queue_id), record.queue_offset);
        let is_popped =
            self.popped.get(&(topic.clone(), id)).is_some_and(|offsets| offsets.contains(&offset.0));
        if self.is_deleted(record) {
            return TOPIC_DELETED;
        } else if let Some(binding) = self.binding(&topic) {
            return self.in_lite_topic(record, &binding);
        } else if is_popped || pop.held_in_order_at(group, (&topic, id), offset.0).is_some() {
            return IN_FLIGHT;
        } else if offset < context.bounds(&topic, id).0 {
            return REMOVED;
        }
        let committed = context.metadata.offsets().get(group, &topic, id);
        let is_chosen = || start::latest(context, group, &topic, id).is_none_or(|start| offset < start);
        if committed.is_none() && !topic.is_retry() && is_chosen() {
            return (
                State::Unknown,
                "the group has no offset in this topic, and its consumer chooses where to start",
            );
        } else if committed.is_none_or(|committed| committed <= offset) {
            return self.ahead(record, &topic);
        }
        let trail = context.metadata.offsets().trail(group, &topic);
        match (trail.gap_at(id, offset.0), is_wanted(trail.filters_at(id, offset.0), record)) {
            (Some(Gap::BeforeStart), _) => (State::Skipped, "the group started after it"),
            (Some(Gap::Skipped), _) => SKIPPED,
            (Some(Gap::Unrecorded), _) => UNRECORDED,
            (None, Some(true)) => (State::Consumed, ""),
            (None, Some(false)) => FILTERED,
            (None, None) => {
                (State::Unknown, "the group has used several filters, and not all of them accept it")
            }
        }
    }

    fn binding(&self, topic: &Topic) -> Option<Binding> {
        binding::of_group(&self.admin.context, self.group).filter(|binding| binding.parent == *topic)
    }

    /// Judges a record of the parent whose lite topics the group receives.
    fn in_lite_topic(
        &self,
        record: &Record<'_>,
        Binding { parent, is_wildcard, .. }: &Binding,
    ) -> StateWithReason {
        let (Admin { context, pop, .. }, group) = (self.admin, self.group);
        let Some((queue, offset)) = lite_place(record, parent) else {
            return (State::Filtered, "it has no lite topic, and the group receives only those");
        };
        let Ok(is_member) = self.is_member(record, &queue, offset) else {
            return (State::Unknown, "the broker cannot read its lite topic from the disk or the tier");
        };
        if !is_member {
            return (
                State::Expired,
                "its lite topic no longer has it; the group may have consumed it before",
            );
        } else if pop.held_in_order_at(group, (&queue, LIGHT_QUEUE), offset.0).is_some() {
            return IN_FLIGHT;
        } else if record.queue_offset < context.bounds(parent, QueueId(record.queue_id)).0 {
            return REMOVED;
        }
        if context
            .metadata
            .offsets()
            .get(group, &queue, LIGHT_QUEUE)
            .is_none_or(|committed| committed <= offset)
        {
            return match *is_wildcard
                || !context.metadata.lite_subscriptions().subscribers(group, &queue).is_empty()
            {
                true => self.undelivered(parent),
                false => (State::Waiting, "no member subscribes to its lite topic"),
            };
        }
        let trail = context.metadata.offsets().trail(group, &queue);
        let is_imported =
            context.metadata.import().seal().is_some_and(|seal| record.physical_offset.0 < seal.position);
        match trail.gap_at(LIGHT_QUEUE, offset.0).filter(|_| *trail != Trail::default()) {
            Some(Gap::BeforeStart | Gap::Skipped) => (
                State::Skipped,
                "an operator or the offset option of a subscription has moved the group past it",
            ),
            None if !is_imported => (State::Consumed, ""),
            _ => UNRECORDED,
        }
    }

    /// Returns whether a lite topic still has a record. One that was recreated has other messages at the same offsets.
    fn is_member(&self, record: &Record<'_>, queue: &Topic, offset: QueueOffset) -> Result<bool, Error> {
        let context = &self.admin.context;
        let (min, max) = context.bounds(queue, LIGHT_QUEUE);
        if !(min..max).contains(&offset) {
            return Ok(false);
        }
        let position = match lag::position(context, queue, LIGHT_QUEUE, offset) {
            Some(position) => Some(position),
            None => Handle::current()
                .block_on(context.retained_record(queue, LIGHT_QUEUE, offset))?
                .map(|bytes| decode(&bytes).map(|found| found.physical_offset))
                .transpose()?,
        };
        Ok(position == Some(record.physical_offset))
    }

    /// Judges a record that the group's offset has not passed. No state is final, because another member can pull it again.
    fn ahead(&self, record: &Record<'_>, topic: &Topic) -> StateWithReason {
        let (Admin { clients, stats, pop, .. }, group) = (self.admin, self.group);
        let pulled = stats.pulled(group, topic, QueueId(record.queue_id));
        let pulls = clients.consumers(group).is_some() && !pop.is_popping(group, &self.records.topic);
        if pulls && pulled > Some(record.queue_offset) {
            let filters = trails::declared(clients, group, topic);
            return match is_wanted(filters.iter(), record) {
                Some(false) => {
                    (State::Waiting, "the group's filter excludes it, but its offset has not passed it")
                }
                None if filters.iter().all(|filter| *filter == TrailFilter::Unrecorded) => {
                    (State::Unknown, "a pull has passed it, and its consumer's filter may have excluded it")
                }
                _ => (State::InFlight, "a consumer has pulled it, and has not committed its offset"),
            };
        }
        let queue = (topic, QueueId(record.queue_id));
        let has_started = self.admin.context.metadata.offsets().get(group, topic, queue.1).is_some();
        if pulls
            && has_started
            && !stats.is_undelivered(group, queue, record.queue_offset, record.store_timestamp)
        {
            return (
                State::Unknown,
                "a consumer may have pulled it before the leader changed; the group's offset has not passed it",
            );
        }
        // A POP consumer receives its retries with the topic that it requests.
        self.undelivered(if *topic == Topic::retry_of(group) { topic } else { &self.records.topic })
    }

    /// `requested` is the topic from which a consumer would receive the message.
    fn undelivered(&self, requested: &Topic) -> StateWithReason {
        let (Admin { context, clients, .. }, group) = (self.admin, self.group);
        let reason = if [requested, &self.records.topic]
            .iter()
            .any(|topic| context.metadata.groups().is_paused(group, topic))
        {
            "the group is paused"
        } else if clients.consumers(group).is_none()
            && subscriptions::find(clients, group, &self.records.topic).is_none()
        {
            "no consumer is connected"
        } else {
            "no consumer has received it yet"
        };
        (State::Waiting, reason)
    }
}

/// Returns the queue of a record's lite topic, and its offset there.
fn lite_place(record: &Record<'_>, parent: &Topic) -> Option<(Topic, QueueOffset)> {
    light_places(record).into_iter().find(|(queue, _)| lite::is_queue_of(queue, parent))
}

/// Returns whether all filters accept a record or all exclude it.
fn is_wanted<'a>(filters: impl Iterator<Item = &'a TrailFilter>, record: &Record<'_>) -> Option<bool> {
    let verdicts = filters.map(|filter| match filter {
        TrailFilter::All => Some(true),
        // Clients compare the text, where the broker compares a hash.
        TrailFilter::Tags(tags) => {
            Some(tags.split("||").any(|tag| Some(tag.trim()) == record.properties().get(key::TAGS)))
        }
        TrailFilter::Sql(expression) => Some(Sql::compile(expression).ok()?.matches(record.properties())),
        TrailFilter::Unrecorded => None,
    });
    verdicts.reduce(|one, other| one.filter(|_| one == other))?
}
