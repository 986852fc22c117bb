//! Queue locks of orderly consumers: LOCK_BATCH_MQ (41), UNLOCK_BATCH_MQ (42). Source: RocketMQ `RebalanceLockManager`.
//!
//! A member renews its locks every 20 s, and one that was not renewed for 60 s is free. The leader notes renewals in its
//! memory; only who holds a queue is committed, before the holder hears of it. A new leader does not know when a lock was
//! renewed last, so it counts from when it began to lead: renewals were answered under the lease of the leader before,
//! that is, earlier. So after a failover nobody gets a queue too early, and one whose holder is gone is free 60 s later.
//!
//! A broker without replicas commits nothing: its locks end with it, as in RocketMQ.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use crate::broker::context::Context;
use crate::broker::error::Error;
use crate::broker::outcome::{Reply, later};
use crate::env::Clock;
use crate::metadata::{MetadataCommand, QueueLocks};
use crate::model::limits::{self, Exceeded, Limit};
use crate::model::{Group, MessageQueue, Term};
use crate::remoting::body::{LockBatchRequestBody, LockBatchResponseBody};
use crate::remoting::{Command, ResponseCode};
use crate::replication::{LeaderPermit, PendingChange};

/// A lock that was not renewed for so long is free (`rocketmq.broker.rebalance.lockMaxLiveTime`).
const LOCK_MS: i64 = 60_000;

/// The locks of all groups, as this replica knows them while it leads.
#[derive(Debug)]
pub(crate) struct Locks {
    table: Mutex<Table>,
    clock: Clock,
    /// Times of the table count from here: a wall clock that was ahead for a moment would hold queues for as long.
    started: Instant,
}

#[derive(Debug, Default)]
struct Table {
    /// The term in which these count.
    term: Option<Term>,
    groups: HashMap<Group, HashMap<MessageQueue, Lock>>,
    /// The number of locks of all groups.
    count: usize,
}

#[derive(Debug)]
struct Lock {
    client_id: String,
    renewed_ms: i64,
    /// Every replica knows the holder, or did until the topic or the group was deleted.
    committed: bool,
}

impl Lock {
    fn is_expired(&self, now_ms: i64) -> bool {
        now_ms - self.renewed_ms > LOCK_MS
    }
}

/// LOCK_BATCH_MQ.
pub(crate) fn lock(context: &Arc<Context>, locks: &Arc<Locks>, request: &Command) -> Result<Reply, Error> {
    let LockBatchRequestBody { consumer_group: group, client_id, mut mq_set, .. } = request.json()?;
    check_lengths(&group, &client_id, &mq_set)?;
    let limit = limits::QUEUE_LOCKS.at(context.config().queue_locks_max);
    let permit = context.replication.permit()?;
    let mut table = locks.of_term(context, permit);
    if let Err(exceeded) = table.admit(&group, &mut mq_set, limit) {
        let error = Error::full(exceeded);
        // Renewals go on, or their holders would lose their queues.
        if mq_set.is_empty() {
            return Err(error);
        }
    }
    let known = context.metadata.queue_locks();
    let is_known = |queue: &MessageQueue| known.holds(&group, &client_id, queue);
    let (locked, new) = table.lock(&group, &client_id, mq_set, locks.now_ms(), is_known);
    let change = propose(context, permit, &group, &client_id, &new, true)?;
    drop(table);
    let answer = |locked| {
        Command::response(ResponseCode::Success).with_json(&LockBatchResponseBody { lock_ok_mq_set: locked })
    };
    let Some(change) = change else { return Ok(answer(locked).into()) };
    let (context, locks) = (Arc::clone(context), Arc::clone(locks));
    Ok(later(async move {
        change.committed().await?;
        locks.of_term(&context, permit).committed(&group, &client_id, &new);
        Ok(answer(locked))
    }))
}

/// The queues need not exist: consumers lock queues of other brokers, and of topics that have shrunk.
fn check_lengths(group: &Group, client_id: &str, queues: &[MessageQueue]) -> Result<(), Exceeded> {
    limits::GROUP_NAME.check_len(group.as_str())?;
    limits::CLIENT_ID.check_len(client_id)?;
    limits::LOCKS_PER_REQUEST.check(queues.len())?;
    queues.iter().try_for_each(|queue| {
        limits::TOPIC_NAME.check_len(queue.topic.as_str())?;
        limits::BROKER_NAME.check_len(&queue.broker_name)
    })
}

/// UNLOCK_BATCH_MQ.
pub(crate) fn unlock(context: &Arc<Context>, locks: &Arc<Locks>, request: &Command) -> Result<Reply, Error> {
    let LockBatchRequestBody { consumer_group: group, client_id, mq_set, .. } = request.json()?;
    let permit = context.replication.permit()?;
    let mut table = locks.of_term(context, permit);
    let unlocked = table.unlock(&group, &client_id, mq_set);
    let change = propose(context, permit, &group, &client_id, &unlocked, false)?;
    drop(table);
    Ok(later(async move {
        if let Some(change) = change {
            change.committed().await?;
        }
        Ok(Command::response(ResponseCode::Success))
    }))
}

/// Hands in who holds queues from now on. To be called under the lock of the table, so that the log has the order of the
/// table.
fn propose(
    context: &Context,
    permit: LeaderPermit,
    group: &Group,
    client_id: &str,
    queues: &[MessageQueue],
    held: bool,
) -> Result<Option<PendingChange>, Error> {
    if queues.is_empty() || !context.is_in_group() {
        return Ok(None);
    }
    let (group, client_id, queues) = (group.clone(), client_id.to_owned(), queues.to_vec());
    let command = MetadataCommand::PutLocks { group, client_id, queues, held };
    Ok(Some(context.replication.change(permit, command)?))
}

impl Locks {
    pub(crate) fn new(clock: Clock) -> Self {
        Self { table: Mutex::default(), started: clock.instant(), clock }
    }

    /// Returns milliseconds since this was made.
    fn now_ms(&self) -> i64 {
        i64::try_from(self.clock.elapsed(self.started).as_millis()).unwrap_or(i64::MAX)
    }

    /// Returns whether a member of the group holds a lock: the group consumes in order.
    pub(crate) fn is_locked(&self, context: &Context, group: &Group) -> bool {
        let Ok(permit) = context.replication.permit() else { return false };
        let now_ms = self.now_ms();
        let table = self.of_term(context, permit);
        table.groups.get(group).is_some_and(|locks| locks.values().any(|lock| !lock.is_expired(now_ms)))
    }

    /// Takes over the locks of the leader before, if this replica has begun to lead.
    pub(crate) fn take_over(&self, context: &Context) {
        if let Ok(permit) = context.replication.permit() {
            drop(self.of_term(context, permit));
        }
    }

    /// Forgets locks that have expired, here and in the other replicas: they would hold for another while when the leader
    /// changes.
    pub(crate) fn expire(&self, context: &Context) {
        let Ok(permit) = context.replication.permit() else { return };
        let mut table = self.of_term(context, permit);
        for ((group, client_id), queues) in table.expire(self.now_ms()) {
            if let Err(error) = propose(context, permit, &group, &client_id, &queues, false) {
                tracing::debug!(%group, client_id, %error, "cannot release expired queue locks");
            }
        }
    }

    /// Returns the locks of a term of this replica; when it is new, those that the leaders before have committed.
    fn of_term(&self, context: &Context, permit: LeaderPermit) -> MutexGuard<'_, Table> {
        let mut table = self.table.lock().unwrap_or_else(PoisonError::into_inner);
        if table.term.is_none_or(|term| term < permit.term()) {
            *table = Table::taken_over(permit.term(), context.metadata.queue_locks(), self.now_ms());
        }
        table
    }
}

impl Table {
    fn taken_over(term: Term, committed: &QueueLocks, now_ms: i64) -> Self {
        let mut groups: HashMap<Group, HashMap<MessageQueue, Lock>> = HashMap::new();
        for (group, client_id, queue) in committed.all() {
            let lock = Lock { client_id, renewed_ms: now_ms, committed: true };
            groups.entry(group).or_default().insert(queue, lock);
        }
        Self { term: Some(term), count: groups.values().map(HashMap::len).sum(), groups }
    }

    /// Checks that the new locks among `queues` fit `limit`. If they do not, removes them from `queues`.
    fn admit(&self, group: &Group, queues: &mut Vec<MessageQueue>, limit: Limit) -> Result<(), Exceeded> {
        let of_group = self.groups.get(group);
        let exists = |queue: &MessageQueue| of_group.is_some_and(|locks| locks.contains_key(queue));
        let new = queues.iter().filter(|queue| !exists(queue)).count();
        limit.check_added(self.count, new).inspect_err(|_| queues.retain(exists))
    }

    /// Locks or renews what is free or the client's own. Returns that, and what of it has to be committed; `is_known` tells what the
    /// replicas know to be the client's.
    fn lock(
        &mut self,
        group: &Group,
        client_id: &str,
        queues: Vec<MessageQueue>,
        now_ms: i64,
        is_known: impl Fn(&MessageQueue) -> bool,
    ) -> (Vec<MessageQueue>, Vec<MessageQueue>) {
        if queues.is_empty() {
            return (Vec::new(), Vec::new());
        }
        let of_group = self.groups.entry(group.clone()).or_default();
        let (mut locked, mut new) = (Vec::new(), Vec::new());
        for queue in queues {
            let held = of_group.get(&queue);
            let own = held.filter(|lock| lock.client_id == client_id);
            if own.is_none() && held.is_some_and(|lock| !lock.is_expired(now_ms)) {
                continue;
            }
            // Either alone does not do: a deletion takes locks from the replicas, and an unlock may still be on its way to them.
            let committed = own.is_some_and(|lock| lock.committed) && is_known(&queue);
            if !committed {
                new.push(queue.clone());
            }
            let lock = Lock { client_id: client_id.into(), renewed_ms: now_ms, committed };
            self.count += usize::from(of_group.insert(queue.clone(), lock).is_none());
            locked.push(queue);
        }
        (locked, new)
    }

    /// Notes that the holder of queues is committed.
    fn committed(&mut self, group: &Group, client_id: &str, queues: &[MessageQueue]) {
        let Some(of_group) = self.groups.get_mut(group) else { return };
        for queue in queues {
            if let Some(lock) = of_group.get_mut(queue).filter(|lock| lock.client_id == client_id) {
                lock.committed = true;
            }
        }
    }

    /// Frees what is the client's; returns that.
    fn unlock(&mut self, group: &Group, client_id: &str, queues: Vec<MessageQueue>) -> Vec<MessageQueue> {
        let Some(of_group) = self.groups.get_mut(group) else { return Vec::new() };
        let is_own = |queue: &MessageQueue| {
            let own = of_group.get(queue).is_some_and(|lock| lock.client_id == client_id);
            own && of_group.remove(queue).is_some()
        };
        let unlocked: Vec<_> = queues.into_iter().filter(is_own).collect();
        self.count -= unlocked.len();
        if of_group.is_empty() {
            self.groups.remove(group);
        }
        unlocked
    }

    /// Frees what has expired; returns that by its group and client.
    fn expire(&mut self, now_ms: i64) -> HashMap<(Group, String), Vec<MessageQueue>> {
        let mut expired: HashMap<_, Vec<_>> = HashMap::new();
        for (group, locks) in &mut self.groups {
            locks.retain(|queue, lock| {
                if lock.is_expired(now_ms) {
                    expired.entry((group.clone(), lock.client_id.clone())).or_default().push(queue.clone());
                }
                !lock.is_expired(now_ms)
            });
        }
        self.groups.retain(|_, locks| !locks.is_empty());
        self.count = self.groups.values().map(HashMap::len).sum();
        expired
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Topic;

    fn queues(ids: &[i32]) -> Vec<MessageQueue> {
        let queue =
            |id: &i32| MessageQueue { broker_name: "b".into(), queue_id: *id, topic: Topic::new("T") };
        ids.iter().map(queue).collect()
    }

    #[test]
    fn a_queue_has_one_holder_until_its_lock_expires() {
        let group = Group::new("g");
        let mut table = Table::default();
        for (now_ms, client_id, wanted, locked) in [
            (0, "c1", &[0, 1][..], &[0, 1][..]),
            (0, "c2", &[1, 2], &[2]),
            (LOCK_MS, "c1", &[1], &[1]),
            (LOCK_MS + 1, "c2", &[0, 1], &[0]),
        ] {
            let (found, _) = table.lock(&group, client_id, queues(wanted), now_ms, |_| true);
            assert_eq!(found, queues(locked), "{now_ms}");
        }
        assert_eq!(table.unlock(&group, "c1", queues(&[0, 1])), queues(&[1]));
        assert_eq!(table.lock(&group, "c2", queues(&[1]), LOCK_MS + 1, |_| true).0, queues(&[1]));
        assert!(table.expire(LOCK_MS).is_empty());
        let mut expired = table.expire(10 * LOCK_MS).into_values().flatten().collect::<Vec<_>>();
        expired.sort();
        assert_eq!((expired, table.groups.len(), table.count), (queues(&[0, 1, 2]), 0, 0));
    }

    #[test]
    fn only_a_new_holder_is_committed() {
        let group = Group::new("g");
        let mut table = Table::default();
        let new = |table: &mut Table, now_ms| table.lock(&group, "c", queues(&[0, 1]), now_ms, |_| true).1;
        assert_eq!(new(&mut table, 0), queues(&[0, 1]));
        // The first commit is on its way, or failed.
        assert_eq!(new(&mut table, 1), queues(&[0, 1]));
        table.committed(&group, "c", &queues(&[0, 1]));
        assert_eq!(new(&mut table, 20_000), []);
    }

    #[test]
    fn what_a_deletion_took_from_the_replicas_is_committed_again() {
        let group = Group::new("g");
        let mut table = Table::default();
        table.lock(&group, "c", queues(&[0, 1]), 0, |_| false);
        table.committed(&group, "c", &queues(&[0, 1]));
        let renewed = table.lock(&group, "c", queues(&[0, 1]), 20_000, |queue| queue.queue_id == 0);
        assert_eq!(renewed, (queues(&[0, 1]), queues(&[1])));
    }
}
