//! Bounds the memory that the open calls and unread responses of all connections of a port take together.
//!
//! The HTTP/2 library has allocated a call before the server sees it, and a rejection is one more response that the client need not
//! read. A full port therefore closes the connections that take the most.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};

use bytes::Bytes;
use http_body_util::BodyExt;
use quorate_base::env::{heap_bytes, lock};
use quorate_base::warn;
use quorate_protocol::remoting::Connection;
use tonic::body::Body;

/// An estimate of the memory of an open call, with a margin for what the allocator retains.
pub(super) const CALL_BYTES: usize = 16 << 10;
/// The share of the process's memory that one port may take.
const MEMORY_DIVISOR: u64 = 4;

/// The backlogs of one port.
#[derive(Debug)]
pub(super) struct Backlogs {
    max: usize,
    total: AtomicUsize,
    by_connection: Mutex<HashMap<u64, Weak<Backlog>>>,
}

/// What one connection takes.
#[derive(Debug)]
pub(super) struct Backlog {
    port: Arc<Backlogs>,
    connection: Connection,
    bytes: AtomicUsize,
}

/// A part of a backlog, released on drop.
pub(super) struct Charge {
    backlog: Arc<Backlog>,
    bytes: usize,
}

/// Data that holds a charge until it has been written.
struct Charged {
    data: Bytes,
    _charge: Charge,
}

impl Backlogs {
    pub(super) fn new() -> Arc<Self> {
        let max = usize::try_from(heap_bytes() / MEMORY_DIVISOR).unwrap_or(usize::MAX);
        Arc::new(Self { max, total: AtomicUsize::new(0), by_connection: Mutex::default() })
    }

    pub(super) fn open(self: &Arc<Self>, connection: Connection) -> Arc<Backlog> {
        let id = connection.id();
        let backlog = Arc::new(Backlog { port: Arc::clone(self), connection, bytes: AtomicUsize::new(0) });
        lock(&self.by_connection).insert(id, Arc::downgrade(&backlog));
        backlog
    }

    fn make_room(&self) {
        // Collected first, because dropping a backlog takes the lock.
        let all: Vec<Arc<Backlog>> = lock(&self.by_connection).values().filter_map(Weak::upgrade).collect();
        // A closed connection is about to free its memory.
        let open = || all.iter().filter(|backlog| !backlog.connection.is_closed());
        if open().map(|backlog| backlog.bytes()).sum::<usize>() > self.max
            && let Some(largest) = open().max_by_key(|backlog| backlog.bytes())
        {
            warn!(
                peer = %largest.connection.peer(),
                bytes = largest.bytes(),
                "closing the gRPC connection with the most open calls and unread responses: the port has used up its memory"
            );
            largest.connection.close();
        }
    }
}

impl Backlog {
    pub(super) fn charge(self: &Arc<Self>, bytes: usize) -> Charge {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        let total = self.port.total.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if total > self.port.max && !self.connection.is_closed() {
            self.port.make_room();
        }
        Charge { backlog: Arc::clone(self), bytes }
    }

    /// Returns how many calls the connection may open. The library allocates all that have arrived before the first is charged.
    pub(super) fn calls_max(&self) -> usize {
        self.port.max / 2 / CALL_BYTES
    }

    fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }
}

impl Drop for Backlog {
    fn drop(&mut self) {
        lock(&self.port.by_connection).remove(&self.connection.id());
    }
}

impl Charge {
    /// Returns a body that holds this charge until its first message has been written.
    pub(super) fn until_written(self, body: Body) -> Body {
        let mut charge = Some(self);
        Body::new(body.map_frame(move |frame| {
            frame.map_data(|data| match charge.take() {
                Some(_charge) => Bytes::from_owner(Charged { data, _charge }),
                None => data,
            })
        }))
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.backlog.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        self.backlog.port.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}
