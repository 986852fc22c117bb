//! POP: consumers that take messages from shared queues, each for a time. POP_MESSAGE (200050), ACK_MESSAGE (200051),
//! BATCH_ACK_MESSAGE (200151), PEEK_MESSAGE (200052), CHANGE_MESSAGE_INVISIBLETIME (200053), NOTIFICATION (200054),
//! POLLING_INFO (200055). Source of forms and answers: RocketMQ's processors, as named in each file.
//!
//! The rules:
//!
//! 1. What is handed out is in the log before it is answered: one entry holds the check point, a record of the revive
//!    topic, and the group's new offset in the queue. If it is not committed, nothing was handed out.
//! 2. What is handed out and not acknowledged within its invisible time comes back: one entry holds copies of the messages
//!    for the group's retry topic, and the acknowledgement that closes the check point. Of large messages several entries,
//!    each of which closes what it brings back.
//! 3. Acknowledgements are records of the same queue of the revive topic as their check point, answered when committed. A
//!    change of the invisible time is one entry: the new check point, and the acknowledgement of the old one.
//! 4. What is open is a function of the records of that queue (`book.rs`), so each leader finds it. Its progress is the
//!    offset of CID_RMQ_SYS_REVIVE_GROUP; a check point that keeps it back for long is put again at the end, with what is
//!    acknowledged of it.
//! 5. What is on its way is known to the leader that proposed it (`lanes.rs`): nothing comes back while an acknowledgement
//!    is on its way. In the same way a queue stays locked for a group whose new offset is on its way (`queue_locks.rs`).
//!    Both last until it is known how it ended, whether or not the client still waits (`guarded.rs`).
//! 6. In order (`order.rs`) there are no check points: what a group holds is a table of all replicas.
//!
//! So what is acknowledged does not come back, and what is not does, whichever replica leads. Without replicas, offsets are
//! saved every few seconds, as all are: after a crash messages come again, as after one of Java's.
//!
//! Unlike Java, check points are put into the revive topic at once, not by way of the timer; there is no buffer in memory
//! that merges them; and the invisible time of what is acknowledged, or came back, cannot be changed.
//!
//! On a store of Java's, check points and acknowledgements still come from the timer. What is acknowledged before its check
//! point came goes that way, too (`ack.rs`), and the check point waits for it (`book.rs`).

mod ack;
mod carry;
mod checkpoints;
mod in_flight;
mod invisible;
mod long_polling;
#[cfg(test)]
mod model_tests;
mod notify;
mod order;
mod peek;
mod queue_locks;
mod receipt;
mod records;
mod revive;
mod revive_queues;
mod take;

use std::sync::Arc;
use std::sync::atomic::AtomicU32;

pub(crate) use ack::{handle as ack, handle_batch as batch_ack};
pub(crate) use invisible::handle as change_invisible_time;
pub(crate) use long_polling::PopHolds;
pub(crate) use notify::{handle as notification, polling_info};
pub(crate) use peek::handle as peek;
pub(crate) use receipt::{Retry, normal_topic};
pub(crate) use revive::run;
pub(crate) use take::handle as pop;

use super::offsets::resets::Resets;
use crate::broker::cluster::forward::forwarded_in;
use crate::broker::context::Context;
use crate::broker::deferred::state::Deferred;
use crate::broker::error::Error;
use crate::broker::stats::Stats;
use crate::model::{Group, Perm, QueueId, SubscriptionGroupConfig, Topic, TopicConfig};
use crate::remoting::Command;
use queue_locks::QueueLocks;
use revive_queues::Lanes;

/// What POP needs beside the context.
#[derive(Debug)]
pub(crate) struct Pop {
    context: Arc<Context>,
    stats: Arc<Stats>,
    deferred: Arc<Deferred>,
    resets: Arc<Resets>,
    /// Held pops.
    holds: Arc<PopHolds>,
    /// Held requests for a notification.
    notifications: Arc<PopHolds>,
    locks: QueueLocks,
    lanes: Lanes,
    popped_ahead: order::PoppedAhead,
    /// Pops so far; the queues of the revive topic take turns.
    pops: AtomicU32,
    /// When this began, in milliseconds since 1970: what a Java broker handed out is older.
    since_ms: i64,
}

impl Pop {
    pub(crate) fn new(
        deferred: Arc<Deferred>,
        resets: Arc<Resets>,
        (holds, notifications): (Arc<PopHolds>, Arc<PopHolds>),
    ) -> Self {
        Self {
            locks: QueueLocks::new(Arc::clone(&holds)),
            since_ms: deferred.context.clock.now_ms(),
            context: Arc::clone(&deferred.context),
            stats: Arc::clone(&deferred.stats),
            deferred,
            resets,
            holds,
            notifications,
            lanes: Lanes::default(),
            popped_ahead: order::PoppedAhead::default(),
            pops: AtomicU32::new(0),
        }
    }

    /// Wakes all who are held: another replica may lead. Gives the memory back if one does.
    pub(crate) fn role_changed(&self) {
        self.holds.wake_all();
        self.notifications.wake_all();
        if !self.context.leads() {
            self.lanes.forget_books();
        }
    }

    /// Lets nobody wait any more.
    pub(crate) fn close(&self) {
        self.holds.close();
        self.notifications.close();
    }

    /// Returns the revive topic; makes it if it is not there.
    async fn revive_topic(&self) -> Result<Arc<TopicConfig>, Error> {
        let config = self.context.config();
        let topic = records::revive_topic(&config.broker_cluster_name);
        let queues = config.revive_queue_num.max(1);
        self.context.ensure_topic(TopicConfig::new(topic, queues, Perm::READ_WRITE)).await
    }

    /// Checks what all requests about a queue of a topic have in common.
    async fn check(
        &self,
        verb: &str,
        topic: &Topic,
        group: &Group,
        queue_id: i32,
    ) -> Result<(Arc<TopicConfig>, Arc<SubscriptionGroupConfig>), Error> {
        let context = &self.context;
        if context.config().broker_permission & Perm::READ.0.unsigned_abs() == 0 {
            let ip = context.address.ip();
            return Err(Error::NoPermission(format!("the broker[{ip}] {verb} message is forbidden")));
        }
        let config = context.topic(topic)?;
        if topic.is_light() {
            // They are in no table of topics: what is not acknowledged would count as deleted.
            return Err(Error::NotBuilt(format!("POP on the light queue {topic} (use pull instead)")));
        }
        if !config.perm.readable() {
            return Err(Error::NoPermission(format!("the topic[{topic}] {verb} message is forbidden")));
        }
        if u32::try_from(queue_id).is_ok_and(|id| id >= config.read_queue_nums) {
            return Err(Error::InvalidParameter(format!(
                "queueId[{queue_id}] is illegal, topic:[{topic}] topicConfig.readQueueNums:[{}]",
                config.read_queue_nums
            )));
        }
        let group = context.group(group).await?;
        if !group.consume_enable {
            return Err(Error::NoPermission(format!(
                "subscription group no permission, {}",
                group.group_name
            )));
        }
        Ok((config, group))
    }

    /// Checks what acknowledgements, and changes of the invisible time, name.
    fn check_message(&self, topic: &Topic, queue_id: i32, offset: i64, most: Most) -> Result<QueueId, Error> {
        let config = self.context.topic(topic)?;
        // The topic may have lost the queue since the message was popped.
        let exists = |id: &u32| {
            *id < config.read_queue_nums || self.context.store().queues().get(topic, QueueId(*id)).is_some()
        };
        let id = u32::try_from(queue_id).ok().filter(exists).ok_or_else(|| {
            Error::MessageIllegal(format!(
                "queueId[{queue_id}] is illegal, topic:[{topic}] topicConfig.readQueueNums:[{}]",
                config.read_queue_nums
            ))
        })?;
        let (min, max) = self.bounds(topic, QueueId(id));
        // A message below `min` may still be in flight as a copy (`carry.rs`).
        let is_there = match most {
            Most::End => (0..=max).contains(&offset),
            Most::Last => (0..max).contains(&offset),
        };
        if !is_there {
            return Err(Error::NoMessage(format!(
                "offset is illegal, key:{topic}@{queue_id}, commit:{offset}, store:{min}~{max}"
            )));
        }
        Ok(QueueId(id))
    }

    fn bounds(&self, topic: &Topic, queue_id: QueueId) -> (i64, i64) {
        let queue = self.context.store().queues().get(topic, queue_id);
        queue.map_or((0, 0), |queue| (signed(queue.min_offset().0), signed(queue.max_offset().0)))
    }
}

/// How long a request may be held here that another replica handed on, which waits no longer for its answer. What is
/// handed out then would be answered to nobody. In milliseconds.
const FORWARDED_POLL_MS: i64 = 2_000;

/// Returns how long a request may be held, in milliseconds.
fn poll_ms(request: &Command, asked: i64) -> i64 {
    match forwarded_in(request) {
        Some(_) => asked.min(FORWARDED_POLL_MS),
        None => asked,
    }
}

/// The highest offset that a request may name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Most {
    /// The end of the queue, as Java has it for acknowledgements.
    End,
    /// The last message.
    Last,
}

fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

fn unsigned(number: i64) -> u64 {
    u64::try_from(number).unwrap_or(0)
}
