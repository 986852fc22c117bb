//! Reads from the store for a pull.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_base::message::Record;
use quorate_store::{Read, ReadLimits, ReadStatus};

use super::state::Pulls;
use super::validation::Pull;
use crate::consume::PAUSED_POLL;
use crate::consume::cold::cold_distance;
use crate::consume::pop::retry_topics;
use crate::consume::rivals::{Rivals, is_left};
use crate::context::Context;
use crate::context::ha::Ha;
use crate::context::queues::QueueRead;
use crate::error::Error;
use crate::throttle::read::Meter;
use crate::tombstones::void_retries;

/// The result of a read, and the state of this replica at that time.
#[derive(Debug)]
pub(super) struct Observed {
    pub(super) read: Read,
    /// Whether this replica was the leader before the read.
    pub(super) led: bool,
    /// Whether it had passed a read barrier. A leader may have been deposed without knowing it, and a follower may
    /// apply a message before the leader does.
    pub(super) confirmed: bool,
    /// Whether a slave replicates from its master, which is then up. `None` if this broker is not a slave.
    pub(super) replicates: Option<bool>,
}

impl Pull {
    /// Reads unless that would block on the disk, a quota or a pause applies, or the consumer has rivals.
    pub(super) fn read_at_once(&self, pulls: &Pulls) -> Result<Option<Observed>, Error> {
        if self.quota.is_some() || self.is_paused || !self.paused_origins.is_empty() {
            return Ok(None);
        }
        let start = Start::now(pulls);
        Ok(pulls
            .context
            .read_at_once(self.wanted(pulls))?
            .filter(|read| self.rivals(pulls, read).is_none())
            .map(|read| start.observed(pulls, self.without_void(pulls, read))))
    }

    /// Reads as much as the quotas allow. Finds nothing if they allow nothing in time.
    pub(super) async fn read(self, pulls: &Arc<Pulls>) -> Result<(Self, Observed), Error> {
        match &self.quota {
            _ if self.is_paused => {
                Box::pin(tokio::time::sleep(PAUSED_POLL)).await;
                let observed = self.nothing(pulls);
                Ok((self, observed))
            }
            // Boxed because the future is large and most pulls have no quota.
            Some((meter, hold)) => {
                let observed = Box::pin(self.read_metered(pulls, meter, *hold)).await?;
                Ok((self, observed))
            }
            None => self.read_unmetered(pulls).await,
        }
    }

    async fn read_metered(
        &self,
        pulls: &Arc<Pulls>,
        meter: &Meter,
        hold: Option<Duration>,
    ) -> Result<Observed, Error> {
        let (min, max) = pulls.context.bounds(&self.topic, self.queue_id);
        let wanted = limits(&pulls.context, self.count_max).count_max;
        let grant = match hold {
            _ if !(min..max).contains(&self.offset) => Some(meter.on_credit()),
            Some(hold) => meter.reserve(wanted, hold).await,
            None => Some(meter.reserve_or_reject(wanted).await?),
        };
        let Some(grant) = grant else { return Ok(self.nothing(pulls)) };
        let (_, observed) = self.granted(grant.count).read_unmetered(pulls).await?;
        grant.spend(observed.read.count, observed.read.bytes);
        Ok(observed)
    }

    /// Returns the result of a read at the end of the queue.
    fn nothing(&self, pulls: &Pulls) -> Observed {
        let (min, max) = pulls.context.bounds(&self.topic, self.queue_id);
        let read = Read::nothing(ReadStatus::OffsetOverflowOne, self.offset, min, max);
        Observed { read, led: pulls.context.leads(), confirmed: false, replicates: None }
    }

    /// Reads, on a blocking thread or from the tier if necessary.
    async fn read_unmetered(self, pulls: &Arc<Pulls>) -> Result<(Self, Observed), Error> {
        if let Some(observed) = self.read_at_once(pulls)? {
            return Ok((self, observed));
        }
        let start = Start::now(pulls);
        let mut read = pulls.context.read(self.wanted(pulls), self.holder).await?;
        if let Some(rivals) = self.rivals(pulls, &read) {
            // Boxed because the future is large and rarely needed.
            read = Box::pin(rivals.read(&pulls.context, self.wanted(pulls), self.holder)).await?;
        }
        self.stop_at_paused(&pulls.context, &mut read);
        let waits = is_left(&read);
        let observed = start.observed(pulls, self.without_void(pulls, read));
        if waits {
            // The queue has messages, so no hold would last, and the consumer repeats its pull at once.
            Box::pin(tokio::time::sleep(PAUSED_POLL)).await;
        }
        Ok((self, observed))
    }

    /// Ends a read of the group's retries before the first one of a paused topic. That leaves the read as a rival's message would.
    fn stop_at_paused(&self, context: &Context, read: &mut Read) {
        let group = &self.group.group_name;
        let is_held = |record: &Record<'_>| {
            self.paused_origins.contains(&retry_topics::origin(record, group))
                && !void_retries::is_void(context, group, record)
        };
        let records = read.records.iter().filter(|_| !self.paused_origins.is_empty()).enumerate();
        let mut held = records
            .filter_map(|(at, bytes)| Some((at, Record::decode(bytes).ok().filter(is_held)?.queue_offset)));
        if let Some((at, next)) = held.next() {
            read.records.truncate(at);
            (read.next, read.status) =
                (next, if next > self.offset { read.status } else { ReadStatus::OffsetOverflowOne });
        }
    }

    /// Returns the rivals that may want a message which a read has passed.
    fn rivals(&self, pulls: &Pulls, read: &Read) -> Option<Rivals> {
        let selective = self.selective.as_ref().filter(|_| read.next > self.offset)?;
        selective.rivals(&pulls.clients, &self.group.group_name, &self.topic)
    }

    /// Applies only to the group that owns a retry topic. Tools still see all of its messages.
    fn without_void(&self, pulls: &Pulls, mut read: Read) -> Read {
        if let Some(owner) = self.topic.retry_group().filter(|owner| *owner == self.group.group_name) {
            void_retries::remove(&pulls.context, &owner, &mut read);
        }
        read
    }

    fn wanted(&self, pulls: &Pulls) -> QueueRead<'_> {
        let limits = ReadLimits { joined: !self.topic.is_retry(), ..limits(&pulls.context, self.count_max) };
        QueueRead {
            topic: &self.topic,
            queue_id: self.queue_id,
            offset: self.offset,
            limits,
            filter: &self.filter,
        }
    }
}

/// The state of this replica before a read.
struct Start {
    led: bool,
    at: Instant,
}

impl Start {
    fn now(pulls: &Pulls) -> Self {
        Self { led: pulls.context.leads(), at: pulls.context.clock.instant() }
    }

    fn observed(self, pulls: &Pulls, read: Read) -> Observed {
        let context = &pulls.context;
        pulls.stats.read(read.status == ReadStatus::Found, context.clock.elapsed(self.at));
        let replicates = if let Ha::Slave(slave) = &context.ha { Some(slave.copies()) } else { None };
        Observed { read, led: self.led, confirmed: context.follower_id().is_none(), replicates }
    }
}

/// Returns the limits of a read for `count_wanted` messages.
pub(crate) fn limits(context: &Context, count_wanted: usize) -> ReadLimits {
    let config = context.config();
    ReadLimits {
        count_max: count_wanted.min(config.max_transfer_count_on_message_in_memory as usize),
        bytes_max: u64::from(config.max_transfer_bytes_on_message_in_memory),
        cold_count_max: config.max_transfer_count_on_message_in_disk as usize,
        cold_bytes_max: u64::from(config.max_transfer_bytes_on_message_in_disk),
        cold_distance: cold_distance(config.access_message_in_memory_max_ratio),
        joined: false,
    }
}
