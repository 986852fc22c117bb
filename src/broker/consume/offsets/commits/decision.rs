//! Decides whether an offset commit counts.
//!
//! The replica that a consumer reaches rejects an offset of another log (`cursors.rs`). At the leader, every commit passes
//! [`ConsumerOffsets::submit`], whether a request, a pull or a follower's buffer has brought it. It does not count if:
//!
//! 1. the consumer has not yet received an operator's reset, or it would undo a skip with messages that it had prefetched;
//! 2. it is beyond the end of the queue;
//! 3. a follower has buffered it, and a write was acknowledged since (`acknowledged.rs`);
//! 4. it would undo a commit that was unknown on its arrival (`pending.rs`). `retries.rs` decides whether it may try again.

use std::time::Duration;

use quorate_base::model::{Group, QueueId, QueueOffset, Topic};
use quorate_metadata::MetadataCommand;
use quorate_metadata::trail::{Gap, TrailFilter};
use quorate_protocol::remoting::header::UpdateConsumerOffsetRequestHeader;
use quorate_replication::{LeaderPermit, Role};
use tracing::debug;

use super::pending::{Arrival, Found, Key, NotProposed, Stamp};
use crate::caller::Caller;
use crate::consume::numbers::queue_id;
use crate::consume::offsets::consumer::ConsumerOffsets;
use crate::consume::offsets::trails;
use crate::context::is_system_group;
use crate::context::limits::{check_offset, check_queue_id};
use crate::context::role::changed;
use crate::error::Error;
use crate::outcome::Outcome;
use crate::tasks::Shutdown;

/// How often buffered commits are flushed. Consumers commit every 5 s anyway. It is also the tick of `retries.rs`.
const FLUSH_INTERVAL: Duration = Duration::from_millis(500);

/// The effect of a successful commit request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Commit {
    Accepted,
    /// An operator reset the offset, and the consumer has not received the new one yet.
    IgnoredAfterReset,
}

/// How a commit has reached the leader.
#[derive(Default)]
struct Source<'a> {
    /// Its sender waits until it is committed.
    is_awaited: bool,
    found: Option<Found>,
    /// Present if a follower has buffered it.
    stamp: Option<Stamp>,
    filters: &'a [TrailFilter],
}

impl ConsumerOffsets {
    /// Proposes a commit if it counts.
    fn submit(
        &self,
        permit: LeaderPermit,
        key: &Key,
        offset: QueueOffset,
        source: &Source<'_>,
    ) -> Result<Outcome<Commit>, Error> {
        let (context, (group, topic, queue_id)) = (&self.context, key);
        let (offsets, writes) = (context.metadata.offsets(), &self.resets.writes);
        if self.resets.is_pending(topic, group, *queue_id) || self.undoes_skip(key, offset, source) {
            return Ok(Commit::IgnoredAfterReset.into());
        }
        if self.is_beyond_end(key, offset) {
            let (_, end) = context.bounds(topic, *queue_id);
            return Err(Error::InvalidParameter(format!(
                "commitOffset[{offset}] is beyond the end of queue {queue_id} of topic {topic}; commit at most {end}"
            )));
        }
        if !source.is_awaited && self.commits.is_known(offsets, key, offset) {
            return Ok(Commit::Accepted.into());
        }
        let propose = |command| {
            self.trails.committing(permit, key, offset, source.filters)?;
            match source.is_awaited {
                true => context.replication.change(permit, command).map(Some),
                false => context.replication.note(permit, command).map(|()| None),
            }
        };
        let propose = || self.commits.propose(offsets, key.clone(), offset, source.found, propose);
        let write = source.is_awaited.then(|| writes.begin(context, key.clone()));
        let proposed = match source.stamp {
            Some(stamp) => writes
                .pass(context, permit.term(), (key, stamp), propose)
                .unwrap_or(Err(NotProposed::Overtaken)),
            None => propose(),
        };
        let (change, in_flight) = proposed.map_err(|error| match error {
            NotProposed::Refused(error) => error.into(),
            NotProposed::Overtaken => {
                Error::StaleCommit { offset, current: self.commits.found(offsets, key).0 }
            }
        })?;
        let Some(change) = change else { return Ok(Commit::Accepted.into()) };
        Ok(Outcome::pending(async move {
            let _in_flight = (in_flight, write);
            change.committed().await?;
            Ok(Commit::Accepted)
        }))
    }

    /// Completes when the offset is committed. If the caller does not wait, the commit follows shortly afterwards.
    pub(crate) async fn commit(
        &self,
        caller: &Caller,
        header: UpdateConsumerOffsetRequestHeader,
        found: Option<Found>,
        buffered: Option<Stamp>,
        filters: &[TrailFilter],
    ) -> Result<Outcome<Commit>, Error> {
        let context = &self.context;
        let group = context.group_to_read(&header.consumer_group).await?;
        let topic = context.topic(&header.topic)?;
        let queue_id = queue_id(header.queue_id)?;
        check_queue_id(context, &group.group_name, &topic, queue_id)?;
        check_offset(context, &group.group_name, &header.topic, queue_id)?;
        let offset = u64::try_from(header.commit_offset).map_err(|_| {
            Error::InvalidParameter(format!("commitOffset[{}] is negative", header.commit_offset))
        })?;
        let offset = QueueOffset(offset);
        let key = (group.group_name.clone(), header.topic, queue_id);
        if context.is_slave() {
            // The slave keeps the offset until its master is back.
            let (group, topic, queue_id) = key;
            if self.resets.is_pending(&topic, &group, queue_id) {
                return Ok(Commit::IgnoredAfterReset.into());
            }
            self.on_slave.committed(group.clone(), topic.clone(), queue_id, offset);
            context.replication.follow(&MetadataCommand::CommitOffset { group, topic, queue_id, offset })?;
            return Ok(Commit::Accepted.into());
        }
        let permit = context.replication.permit()?;
        if self.is_beyond_end(&key, offset) {
            // A follower may have served a message that this leader has not applied yet.
            context.catch_up().await?;
        }
        self.submit(
            permit,
            &key,
            offset,
            &Source { is_awaited: caller.awaits_response, found, stamp: buffered, filters },
        )
    }

    /// Commits the offset at which a consumer has chosen to start a queue.
    pub(crate) fn start_with_pull(
        &self,
        group: &Group,
        topic: &Topic,
        queue_id: QueueId,
        offset: QueueOffset,
    ) {
        let key = (group.clone(), topic.clone(), queue_id);
        if let Ok(permit) = self.context.replication.permit()
            && check_offset(&self.context, group, topic, queue_id).is_ok()
            && !self.is_beyond_end(&key, offset)
        {
            // Without it, the messages before the start count as unrecorded.
            let _ = self.trails.propose(permit, trails::starting(&self.context, &key, offset));
        }
        self.commit_with_pull(group, topic, queue_id, offset);
    }

    /// Commits the offset that a pull carries, without waiting, as RocketMQ does.
    pub(crate) fn commit_with_pull(
        &self,
        group: &Group,
        topic: &Topic,
        queue_id: QueueId,
        offset: QueueOffset,
    ) {
        if check_offset(&self.context, group, topic, queue_id).is_err() {
            // The pull is still served. The consumer gets the error when it commits explicitly.
            return;
        }
        let (replication, offsets) = (&self.context.replication, self.context.metadata.offsets());
        let command =
            |(group, topic, queue_id)| MetadataCommand::CommitOffset { group, topic, queue_id, offset };
        let key = (group.clone(), topic.clone(), queue_id);
        if self.context.is_slave() {
            let _ = replication.follow(&command(key));
            return;
        }
        let Ok(permit) = replication.permit() else {
            let found = Found::now(offsets, &key);
            let term = self.context.role().borrow().term();
            let stamp = Stamp { term, position: self.context.store().dispatched() };
            return self.commits.buffer(key, offset, (found, stamp));
        };
        if let Err(error) = self.submit(permit, &key, offset, &Source::default()) {
            debug!(%error, %topic, "cannot commit the consumer offset of a pull request");
        }
    }

    /// Flushes buffered commits periodically and at each role change, until stopped. `forward` sends one to the leader
    /// and returns false if that is unreachable.
    pub(crate) async fn flush_buffered<F: Future<Output = bool>>(
        &self,
        mut shutdown: Shutdown,
        forward: impl Fn(Key, QueueOffset, Arrival) -> F,
    ) {
        let (mut role, mut stopped) = (self.context.role(), false);
        while !stopped {
            stopped = tokio::select! {
                () = shutdown.begun() => true,
                () = changed(&mut role) => false,
                () = tokio::time::sleep(FLUSH_INTERVAL) => false,
            };
            if !matches!(*role.borrow(), Role::Follower { leader: None, .. }) {
                self.commits.retries.tick();
            }
            for (key, (offset, arrival)) in self.commits.unflushed() {
                let flushed = match self.flush_as_leader(&key, offset, arrival) {
                    Some(flushed) => flushed,
                    None => forward(key.clone(), offset, arrival).await,
                };
                if !flushed {
                    break;
                }
                self.commits.flushed(&key, (offset, arrival));
            }
        }
    }

    /// Returns whether a member moves its group back from the offset to which an operator has skipped. A tool may do that, and so
    /// must a member if resets go through the clients.
    fn undoes_skip(&self, (group, topic, queue_id): &Key, offset: QueueOffset, source: &Source<'_>) -> bool {
        let offsets = self.context.metadata.offsets();
        // A client that reconnects or shuts down commits without being a member, but unlike a tool it does not wait.
        let is_tool = source.is_awaited && source.filters.contains(&TrailFilter::Unrecorded);
        offsets.get(group, topic, *queue_id).is_some_and(|committed| {
            offset < committed
                && !is_tool
                && self.context.config().use_server_side_reset_offset
                && offsets.trail(group, topic).gap_at(*queue_id, committed.0 - 1) == Some(Gap::Skipped)
        })
    }

    /// Such an offset would skip the next messages. System groups also use offsets for other purposes than consuming.
    fn is_beyond_end(&self, (group, topic, queue_id): &Key, offset: QueueOffset) -> bool {
        offset > self.context.bounds(topic, *queue_id).1 && !is_system_group(group)
    }

    /// Returns whether the commit is done with, or `None` if this replica is not the leader.
    fn flush_as_leader(&self, key: &Key, offset: QueueOffset, (found, stamp): Arrival) -> Option<bool> {
        let permit = self.context.replication.permit().ok()?;
        let source = Source { found: Some(found), stamp: Some(stamp), ..Source::default() };
        Some(!matches!(self.submit(permit, key, offset, &source), Err(Error::Replication(_))))
    }
}
