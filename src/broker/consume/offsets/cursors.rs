//! Recognizes consumer offsets that belong to a deleted topic of the same name.
//!
//! An offset on the wire does not name its incarnation, so the broker infers it. For each connection, group and queue it remembers
//! how many deletions preceded the client's position. A position from before the topic's tombstone is stale until the client has
//! queried its offset again or was told to move. For a connection without history, as after a restart or failover, a position is
//! stale if the group has committed nothing since the deletion and had come no further in the deleted topic.
//!
//! A wrong guess moves a consumer back to its group's offset or ignores one commit. It never skips a message.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::commits::Key;
use super::queue::bounds;
use crate::broker::caller::Caller;
use crate::broker::context::Context;
use crate::broker::context::tombstones::{self, Tombstone};
use crate::model::QueueOffset;

/// Beyond this total, further queues are treated like those of a connection without history.
const CURSORS_MAX: usize = 1 << 18;

#[derive(Debug, Clone, Copy)]
enum Cursor {
    /// The position was valid after this many deletions.
    Valid(u64),
    /// The client was told to move because of this tombstone. Until it has, it still commits its old offset.
    Moving(u64),
}

/// The cursors of all connections.
#[derive(Debug)]
pub(crate) struct Cursors {
    context: Arc<Context>,
    table: Mutex<Table>,
}

#[derive(Debug, Default)]
struct Table {
    by_connection: HashMap<u64, HashMap<Key, Cursor>>,
    count: usize,
}

impl Table {
    /// Ignores an unknown connection: a held pull can outlive its connection, and nothing would remove the cursor.
    fn set(&mut self, connection: u64, key: Key, cursor: Cursor) {
        let Some(cursors) = self.by_connection.get_mut(&connection) else { return };
        if self.count < CURSORS_MAX || cursors.contains_key(&key) {
            self.count += usize::from(cursors.insert(key, cursor).is_none());
        }
    }
}

impl Cursors {
    pub(super) fn new(context: Arc<Context>) -> Self {
        Self { context, table: Mutex::default() }
    }

    /// Forgets a connection.
    pub(crate) fn closed(&self, connection: u64) {
        let mut table = self.lock();
        table.count -= table.by_connection.remove(&connection).map_or(0, |cursors| cursors.len());
    }

    /// Forgets all cursors. Another leader may have moved the clients since.
    pub(crate) fn clear(&self) {
        let mut table = self.lock();
        table.by_connection.values_mut().for_each(|cursors| *cursors = HashMap::new());
        table.count = 0;
    }

    /// Records a pull. If its offset belongs to a deleted topic, returns the offset at which the consumer must continue.
    pub(crate) fn pulled(
        &self,
        connection: u64,
        key: Key,
        offset: QueueOffset,
        was_held: bool,
    ) -> Option<QueueOffset> {
        let (mut cursor, mut moved_to) = (Cursor::Valid(tombstones::count(&self.context)), None);
        if let Some(tombstone) = tombstones::newest(&self.context, &key.1) {
            let is_stale = match self.get(connection, &key) {
                Some(Cursor::Valid(seen)) => seen <= tombstone.number,
                Some(Cursor::Moving(number)) => number < tombstone.number,
                None => self.left_behind(&tombstone, &key).is_some_and(|old| offset >= old),
            };
            let restart = self.committed(&key).unwrap_or_default();
            if is_stale && offset > restart {
                (cursor, moved_to) = (Cursor::Moving(tombstone.number), Some(restart));
            }
        }
        let mut table = if was_held { self.lock() } else { self.open(connection) };
        table.set(connection, key, cursor);
        moved_to
    }

    /// Records an offset query. Call it before the query is executed or forwarded.
    pub(crate) fn queried(&self, caller: &Caller, key: Key) {
        if let Some(connection) = direct_connection(caller) {
            self.validate(connection, key);
        }
    }

    /// Records a commit, and returns false if it must be ignored. Call it before the commit is executed or forwarded.
    pub(crate) fn admits_commit(&self, caller: &Caller, key: Key, offset: QueueOffset) -> bool {
        if self.context.metadata.topics().get(&key.1).is_none() {
            return true;
        }
        let connection = direct_connection(caller);
        if self.is_stale_commit(connection, &key, offset) {
            return false;
        }
        if let Some(connection) = connection.filter(|connection| self.get(*connection, &key).is_none()) {
            self.validate(connection, key);
        }
        true
    }

    fn validate(&self, connection: u64, key: Key) {
        let context = &self.context;
        let exists =
            context.metadata.topics().get(&key.1).is_some_and(|topic| key.2.0 < topic.read_queue_nums);
        if (exists && key.0.check().is_ok()) || self.get(connection, &key).is_some() {
            let cursor = Cursor::Valid(tombstones::count(context));
            self.open(connection).set(connection, key, cursor);
        }
    }

    fn is_stale_commit(&self, connection: Option<u64>, key: &Key, offset: QueueOffset) -> bool {
        let context = &self.context;
        let Some(tombstone) = tombstones::newest(context, &key.1).filter(|_| offset.0 > 0) else {
            return false;
        };
        let (_, end) = bounds(context, &key.1, key.2);
        match connection.map(|connection| self.get(connection, key)) {
            Some(Some(Cursor::Valid(seen))) => seen <= tombstone.number,
            Some(Some(Cursor::Moving(_))) => true,
            // Tools commit without history too, so only the offset that an idle consumer repeats counts as stale.
            Some(None) if self.left_behind(&tombstone, key) == Some(offset) => true,
            Some(None) | None => context.leads() && offset > end,
        }
    }

    /// Returns a group's offset in the deleted topic, unless it has committed one in the new topic.
    fn left_behind(&self, tombstone: &Tombstone, key: &Key) -> Option<QueueOffset> {
        tombstone.offset_of(&key.0, key.2).filter(|_| self.committed(key).is_none())
    }

    fn committed(&self, key: &Key) -> Option<QueueOffset> {
        self.context.metadata.offsets().get(&key.0, &key.1, key.2)
    }

    fn get(&self, connection: u64, key: &Key) -> Option<Cursor> {
        self.lock().by_connection.get(&connection)?.get(key).copied()
    }

    /// Locks the table and adds a connection that is delivering a request, so that `closed` is still to come.
    fn open(&self, connection: u64) -> MutexGuard<'_, Table> {
        let mut table = self.lock();
        table.by_connection.entry(connection).or_default();
        table
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A forwarded request arrives on another replica's connection, and that replica has recorded it.
fn direct_connection(caller: &Caller) -> Option<u64> {
    caller.forwarded_in.is_none().then_some(caller.connection_id)
}
