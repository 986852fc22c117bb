//! Pops of lite topics. Each is ordered POP on its light queue, so this only chooses the queues and adapts their records.

use std::sync::Arc;

use bytes::Bytes;
use quorate_base::message::{Record, patch_record};
use quorate_base::model::{Group, QueueId, Topic, lite};
use quorate_replication::LeaderPermit;
use quorate_store::{LIGHT_QUEUE, Read, ReadStatus, light_places};

use super::lite_ready::{EXAMINED_MAX, Member};
use super::queue_locks::Key;
use super::state::Pop;
use super::validation::PopRequest;
use crate::context::blocking;
use crate::context::lite_topics::{backlog, has_rest};
use crate::error::Error;
use crate::tombstones;

/// When a pop looks again at queues that another request had locked, or that it has not examined.
const RECHECK_MS: i64 = 50;

pub(super) fn key(group: &Group, queue: &Topic) -> Key {
    Key { topic: queue.clone(), group: group.clone(), queue_id: LIGHT_QUEUE }
}

impl Pop {
    /// Returns the queues from which a member can take messages now, and when it should look again.
    pub(super) async fn open_lite_queues(
        &self,
        request: &PopRequest,
        member: &Member,
        permit: LeaderPermit,
    ) -> Result<(Vec<(Topic, QueueId)>, Option<i64>), Error> {
        let (context, of @ (_, group)) = (&self.context, (&request.topic.topic_name, &request.group));
        let when = (permit.term(), context.clock.instant());
        if self.lite.open(of, member, &context.metadata, when) {
            self.lite.derived(of, self.lite_backlog(of, member.is_wildcard).await?, when);
        }
        let (queues, mut open, mut times) = (self.lite.of_member(of, member), Vec::new(), Vec::new());
        for queue in &queues {
            let is_pending =
                || has_rest(context, group, queue) || self.resets.is_pending(queue, group, LIGHT_QUEUE);
            if !is_pending() {
                self.lite.remove(of, queue);
                if is_pending() {
                    self.lite.mark(queue, Some(group));
                }
            } else if let (_, Some(until_ms)) = self.held_in_order(request, &key(group, queue))
                && !self.resets.is_pending(queue, group, LIGHT_QUEUE)
            {
                times.push(until_ms);
            } else {
                open.push((queue.clone(), LIGHT_QUEUE));
                if open.len() >= request.count_max {
                    break;
                }
            }
        }
        if !open.is_empty() || queues.len() == EXAMINED_MAX {
            times.push(context.delivery_now_ms() + RECHECK_MS);
        }
        if let Some(first) = open.first().map(|(queue, _)| queue).or(queues.last()) {
            self.lite.served(of, first);
        }
        Ok((open, times.into_iter().min()))
    }

    async fn lite_backlog(
        &self,
        (parent, group): (&Topic, &Group),
        is_wildcard: bool,
    ) -> Result<Vec<Topic>, Error> {
        let (context, parent, group) = (Arc::clone(&self.context), parent.clone(), group.clone());
        blocking(move || Ok(backlog(&context, &parent, &group, is_wildcard))).await
    }

    /// Gives the records of a light queue their offsets in it. For a lite topic, omits those that its parent has lost by a purge, retention or a deletion.
    pub(super) fn in_light_queue(&self, queue: &Topic, mut read: Read) -> Result<Read, Error> {
        let mut records = Vec::with_capacity(read.records.len());
        for bytes in &read.records {
            let record = Record::decode(bytes).map_err(|error| Error::System(error.to_string()))?;
            let topic = Topic::new(record.topic);
            let (start, _) = self.context.bounds(&topic, QueueId(record.queue_id));
            if lite::split(queue).is_some()
                && (record.queue_offset < start || tombstones::voids(&self.context, &topic, &record))
            {
                continue;
            }
            let place = light_places(&record).into_iter().find(|(name, _)| name == queue);
            let mut copy = bytes.to_vec();
            patch_record(
                &mut copy,
                place.map_or(record.queue_offset, |(_, offset)| offset),
                record.physical_offset,
                record.store_timestamp,
            );
            records.push(Bytes::from(copy));
        }
        if records.is_empty() && !read.records.is_empty() {
            read.status = ReadStatus::NoMatchedMessage;
        }
        Ok(Read { bytes: records.iter().map(|record| record.len() as u64).sum(), records, ..read })
    }
}
