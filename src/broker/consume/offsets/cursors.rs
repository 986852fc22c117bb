//! Recognizes consumer offsets that belong to a deleted topic of the same name.
//!
//! An offset on the wire does not name its incarnation, so the broker infers it. For each connection, group and queue it remembers
//! how many deletions preceded the client's position. A position from before the topic's tombstone is stale until the client has
//! queried its offset again or was told to move. For a connection without history, as after a restart or failover, a position is
//! stale if the group has committed nothing since the deletion and had come no further in the deleted topic.
//!
//! A wrong guess moves a consumer back to its group's offset or ignores one commit. It never skips a message.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::commits::Key;
use crate::broker::cluster::forward::forwarded_in;
use crate::broker::context::Context;
use crate::broker::context::tombstones;
use crate::broker::context::tombstones::Tombstone;
use crate::model::{QueueId, QueueOffset};
use crate::remoting::header::{QueryConsumerOffsetRequestHeader, UpdateConsumerOffsetRequestHeader};
use crate::remoting::{Command, Connection, RequestCode, ResponseCode};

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
#[derive(Debug, Default)]
pub(crate) struct Cursors(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    by_connection: HashMap<u64, HashMap<Key, Cursor>>,
    count: usize,
}

impl Cursors {
    /// Forgets a connection.
    pub(crate) fn closed(&self, connection: &Connection) {
        let mut table = self.lock();
        let removed = table.by_connection.remove(&connection.id()).map_or(0, |cursors| cursors.len());
        table.count -= removed;
    }

    /// Forgets everything. Another leader may have moved the clients since.
    pub(crate) fn clear(&self) {
        *self.lock() = Table::default();
    }

    fn get(&self, connection: &Connection, key: &Key) -> Option<Cursor> {
        self.lock().by_connection.get(&connection.id())?.get(key).copied()
    }

    fn set(&self, connection: &Connection, key: Key, cursor: Cursor) {
        let mut table = self.lock();
        if connection.is_closed() {
            return;
        }
        let Table { by_connection, count } = &mut *table;
        let cursors = by_connection.entry(connection.id()).or_default();
        if *count < CURSORS_MAX || cursors.contains_key(&key) {
            *count += usize::from(cursors.insert(key, cursor).is_none());
        }
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Records a pull. If its offset belongs to a deleted topic, returns the offset at which the consumer must continue.
pub(crate) fn pulled(
    context: &Context,
    connection: &Connection,
    key: Key,
    offset: QueueOffset,
) -> Option<QueueOffset> {
    let (cursors, count) = (&context.cursors, tombstones::count(context));
    if let Some(tombstone) = tombstones::newest(context, &key.1) {
        let is_stale = match cursors.get(connection, &key) {
            Some(Cursor::Valid(seen)) => seen <= tombstone.number,
            Some(Cursor::Moving(number)) => number < tombstone.number,
            None => left_behind(context, &tombstone, &key).is_some_and(|old| offset >= old),
        };
        let restart = committed(context, &key).unwrap_or_default();
        if is_stale && offset > restart {
            cursors.set(connection, key, Cursor::Moving(tombstone.number));
            return Some(restart);
        }
    }
    cursors.set(connection, key, Cursor::Valid(count));
    None
}

/// Records an offset query or commit before it is handled or forwarded. Returns the response to a commit that must be ignored.
pub(crate) fn intercept(context: &Context, connection: &Connection, request: &Command) -> Option<Command> {
    // A forwarded request arrives on another replica's connection, and that replica has recorded it.
    let client = Some(connection).filter(|_| forwarded_in(request).is_none());
    match request.request_code()? {
        RequestCode::QueryConsumerOffset => {
            let header: QueryConsumerOffsetRequestHeader = request.header().ok()?;
            let key = (header.consumer_group, header.topic, QueueId(u32::try_from(header.queue_id).ok()?));
            validate(context, client?, key);
            None
        }
        RequestCode::UpdateConsumerOffset => {
            let header: UpdateConsumerOffsetRequestHeader = request.header().ok()?;
            let key = (header.consumer_group, header.topic, QueueId(u32::try_from(header.queue_id).ok()?));
            let offset = QueueOffset(u64::try_from(header.commit_offset).ok()?);
            context.metadata.topics().get(&key.1)?;
            if is_stale_commit(context, client, &key, offset) {
                let remark = "the offset belongs to a deleted topic of the same name and is ignored";
                return Some(Command::response(ResponseCode::Success).with_remark(remark));
            }
            let client = client.filter(|client| context.cursors.get(client, &key).is_none())?;
            validate(context, client, key);
            None
        }
        _ => None,
    }
}

fn validate(context: &Context, connection: &Connection, key: Key) {
    let exists = context.metadata.topics().get(&key.1).is_some_and(|topic| key.2.0 < topic.read_queue_nums);
    if (exists && key.0.check().is_ok()) || context.cursors.get(connection, &key).is_some() {
        context.cursors.set(connection, key, Cursor::Valid(tombstones::count(context)));
    }
}

fn is_stale_commit(context: &Context, client: Option<&Connection>, key: &Key, offset: QueueOffset) -> bool {
    let Some(tombstone) = tombstones::newest(context, &key.1).filter(|_| offset.0 > 0) else { return false };
    let end = context.store().queues().get(&key.1, key.2).map(|queue| queue.max_offset()).unwrap_or_default();
    match client.map(|client| context.cursors.get(client, key)) {
        Some(Some(Cursor::Valid(seen))) => seen <= tombstone.number,
        Some(Some(Cursor::Moving(_))) => true,
        // Tools commit without history too, so only the offset that an idle consumer repeats counts as stale.
        Some(None) if left_behind(context, &tombstone, key) == Some(offset) => true,
        Some(None) | None => context.leads() && offset > end,
    }
}

/// Returns a group's offset in the deleted topic, unless it has committed one in the new topic.
fn left_behind(context: &Context, tombstone: &Tombstone, key: &Key) -> Option<QueueOffset> {
    tombstone.offset_of(&key.0, key.2).filter(|_| committed(context, key).is_none())
}

fn committed(context: &Context, key: &Key) -> Option<QueueOffset> {
    context.metadata.offsets().get(&key.0, &key.1, key.2)
}
