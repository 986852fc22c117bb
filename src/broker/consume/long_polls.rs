//! The table of requests that are held until a message arrives. Pull and POP each add their wake-up rule.
//!
//! The store's listener runs where the messages of all users are committed. It therefore compares only tag hashes, and only
//! of a limited number of requests. It wakes the others without a test, and each applies its filter in its own task.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Debug;
use std::hash::Hash;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use quorate_base::env::{lock, subtask};
use quorate_base::filter::Filter;
use quorate_base::model::shares::{Share, Shares};
use quorate_base::model::{QueueId, QueueOffset, Topic};
use quorate_metadata::lite::ClientId;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// The most held requests that the listener examines for one message.
pub(super) const EXAMINED_MAX: usize = 1_024;

/// The state of a wake-up rule, which the table's lock protects.
pub(crate) trait Rule: Sized {
    /// Divides the requests for one topic.
    type Key: Clone + Debug + Eq + Hash;

    /// Runs after a request has left the table for good.
    fn released(_table: &mut Table<Self>, _hold: &mut HeldRequest<Self>) {}
}

pub(crate) struct LongPolls<R: Rule> {
    table: Mutex<Table<R>>,
    /// Lets an arrival skip the lock when no request is held.
    count: AtomicUsize,
    pub(super) shares: Shares,
    runtime: Option<Handle>,
}

pub(crate) struct Table<R: Rule> {
    pub(super) by_topic: HashMap<Topic, HashMap<R::Key, Waiters>>,
    pub(super) rule: R,
    next_id: u64,
}

/// What a request waits for within its topic.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Awaited {
    Any,
    Queue(QueueId),
    /// The lite topics to which this client subscribes.
    Subscriber(ClientId),
}

impl From<Option<QueueId>> for Awaited {
    fn from(queue_id: Option<QueueId>) -> Self {
        queue_id.map_or(Self::Any, Self::Queue)
    }
}

/// The number gives the order of arrival.
pub(super) type Place = (Awaited, u64);
pub(super) type Waiters = BTreeMap<Place, Waiter>;

pub(super) struct Waiter {
    /// The first offset that the request wants.
    pub(super) offset: QueueOffset,
    pub(super) filter: Filter,
    /// Dropping the sender also wakes the request.
    pub(super) wake: oneshot::Sender<()>,
}

/// Registers a held request until it is dropped.
#[derive(Debug)]
pub(crate) struct HeldRequest<R: Rule> {
    pub(super) polls: Arc<LongPolls<R>>,
    pub(super) topic: Topic,
    pub(super) key: R::Key,
    pub(super) place: Place,
    pub(super) woken: oneshot::Receiver<()>,
    _share: Share,
}

impl<R: Rule> LongPolls<R> {
    pub(super) fn with_rule(rule: R) -> Self {
        Self {
            table: Mutex::new(Table { by_topic: HashMap::new(), rule, next_id: 0 }),
            count: AtomicUsize::new(0),
            shares: Shares::default(),
            runtime: Handle::try_current().ok(),
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Table<R>> {
        lock(&self.table)
    }

    /// Returns the number of held requests.
    pub(crate) fn count(&self) -> usize {
        self.count.load(Ordering::SeqCst)
    }

    /// Adds a request. The caller must check its queues again afterwards, because an earlier arrival wakes nothing.
    pub(super) fn register(
        self: &Arc<Self>,
        mut table: MutexGuard<'_, Table<R>>,
        (topic, key, awaited): (Topic, R::Key, Awaited),
        wanted: (QueueOffset, Filter),
        share: Share,
    ) -> HeldRequest<R> {
        let place = (awaited, table.next_id);
        table.next_id += 1;
        let woken = table.insert(&topic, &key, place.clone(), wanted);
        self.count.fetch_add(1, Ordering::SeqCst);
        HeldRequest { polls: Arc::clone(self), topic, key, place, woken, _share: share }
    }

    /// Drops each waiter in a task, which wakes its request. The listener may run on a thread of the store.
    pub(super) fn drop_later(&self, waiters: impl Iterator<Item: Send> + Send + 'static) {
        let Some(runtime) = &self.runtime else { return };
        runtime.spawn(subtask(async move {
            for waiter in waiters {
                drop(waiter);
                tokio::task::coop::consume_budget().await;
            }
        }));
    }
}

impl<R: Rule> Debug for LongPolls<R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LongPolls").field("count", &self.count).finish_non_exhaustive()
    }
}

impl<R: Rule> Table<R> {
    pub(super) fn insert(
        &mut self,
        topic: &Topic,
        key: &R::Key,
        place: Place,
        (offset, filter): (QueueOffset, Filter),
    ) -> oneshot::Receiver<()> {
        let (wake, woken) = oneshot::channel();
        let waiters = self.by_topic.entry(topic.clone()).or_default().entry(key.clone()).or_default();
        waiters.insert(place, Waiter { offset, filter, wake });
        woken
    }

    /// Calls `change` with the requests under a key, if there are any, and removes the entries that become empty.
    pub(super) fn update(&mut self, topic: &Topic, key: &R::Key, change: impl FnOnce(&mut Waiters)) {
        let Some(by_key) = self.by_topic.get_mut(topic) else { return };
        if let Some(waiters) = by_key.get_mut(key) {
            change(waiters);
            if waiters.is_empty() {
                by_key.remove(key);
            }
        }
        if by_key.is_empty() {
            self.by_topic.remove(topic);
        }
    }
}

impl<R: Rule> HeldRequest<R> {
    /// Waits for a wake-up. Returns false if the waiter was dropped, so that its filter has not seen the new messages.
    pub(super) async fn woken(&mut self) -> bool {
        (&mut self.woken).await.is_ok()
    }
}

impl<R: Rule> Drop for HeldRequest<R> {
    fn drop(&mut self) {
        let polls = Arc::clone(&self.polls);
        let mut table = polls.lock();
        table.update(&self.topic, &self.key, |waiters| drop(waiters.remove(&self.place)));
        polls.count.fetch_sub(1, Ordering::SeqCst);
        R::released(&mut table, self);
    }
}
