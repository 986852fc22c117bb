//! The thread `image-writer`: serializes and writes images and snapshots while entries continue to be applied.
//!
//! Recovery relies on this order:
//! - The log is synced before an image or snapshot is written.
//! - Snapshots are written in log order, and before any later image. A snapshot that a crash prevented is therefore behind
//!   the image, and is taken again when its entries are reapplied.
//! - A newer image replaces a pending one, and an older image never overwrites a newer one.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quorate_base::env::{Bell, Thread, Turn, lock};
use quorate_base::model::PhysicalOffset;
use quorate_base::warn;
use quorate_metadata::{EncodedTables, MetadataView};
use quorate_store::Store;

use super::codec::StateImage;
use super::files::Files;

/// Time between attempts after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Bounds the memory that pending snapshots hold.
const PENDING_SNAPSHOTS_MAX: usize = 64;

/// An image or snapshot whose tables are not serialized yet.
#[derive(Debug)]
pub(crate) struct Capture {
    /// Everything except the tables.
    pub(crate) state: StateImage,
    pub(crate) tables: MetadataView,
}

#[derive(Debug, Clone, Copy)]
enum Target {
    Image,
    Snapshot(PhysicalOffset),
}

#[derive(Debug)]
pub(crate) struct ImageWriter {
    inner: Arc<Inner>,
    bell: Bell,
    thread: Mutex<Option<Thread>>,
}

#[derive(Debug)]
struct Inner {
    store: Arc<Store>,
    files: Arc<Files>,
    /// Held while a file is written, and locked before `state`. Says where unchanged tables can be copied from.
    writing: Mutex<Option<(Target, EncodedTables)>>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    snapshots: VecDeque<Arc<Capture>>,
    image: Option<Arc<Capture>>,
    /// Size of the tables that were written last.
    table_bytes: u64,
    is_failing: bool,
    is_stopped: bool,
}

impl ImageWriter {
    /// `table_bytes` is the size of the tables in the image that the replica started from.
    pub(crate) fn start(store: Arc<Store>, files: Arc<Files>, table_bytes: u64) -> io::Result<Self> {
        let state = Mutex::new(State { table_bytes, ..State::default() });
        let inner = Arc::new(Inner { store, files, writing: Mutex::new(None), state });
        let (bell, worker) = (Bell::default(), Arc::clone(&inner));
        let thread = inner.store.threads().start("image-writer", &bell, Box::new(move || worker.turn()))?;
        Ok(Self { inner, bell, thread: Mutex::new(Some(thread)) })
    }

    pub(crate) fn submit_image(&self, capture: Capture) {
        self.inner.lock().image = Some(Arc::new(capture));
        self.bell.ring();
    }

    pub(crate) fn submit_snapshot(&self, capture: Capture) {
        self.inner.lock().snapshots.push_back(Arc::new(capture));
        self.bell.ring();
    }

    /// Returns the size of the tables that were written last.
    pub(crate) fn table_bytes(&self) -> u64 {
        self.inner.lock().table_bytes
    }

    /// Returns whether [`ImageWriter::flush`] must succeed before another snapshot is submitted.
    pub(crate) fn is_overloaded(&self) -> bool {
        let state = self.inner.lock();
        state.snapshots.len() >= if state.is_failing { 1 } else { PENDING_SNAPSHOTS_MAX }
    }

    /// Writes everything that was submitted. Blocks on the disk.
    pub(crate) fn flush(&self) -> io::Result<()> {
        while self.inner.write_next()? {}
        Ok(())
    }

    /// Waits for the write in progress, and drops everything else that was submitted. Blocks.
    pub(crate) fn discard(&self) {
        let _writing = lock(&self.inner.writing);
        let mut state = self.inner.lock();
        state.snapshots.clear();
        state.image = None;
    }

    /// Stops the thread after the write in progress. [`ImageWriter::flush`] still works afterwards. Blocks.
    pub(crate) fn stop(&self) {
        self.inner.lock().is_stopped = true;
        self.bell.ring();
        let thread = lock(&self.thread).take();
        if let Some(thread) = thread {
            thread.join();
        }
    }
}

impl Drop for ImageWriter {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Inner {
    fn turn(&self) -> Turn {
        let was_failing = {
            let state = self.lock();
            if state.is_stopped {
                return Turn::Over;
            }
            state.is_failing
        };
        match self.write_next() {
            Ok(true) => Turn::WaitAtMost(Duration::ZERO),
            Ok(false) => Turn::Wait,
            Err(error) => {
                if !was_failing {
                    warn!(%error, "cannot save the metadata snapshot; will retry");
                }
                Turn::WaitAtMost(RETRY_INTERVAL)
            }
        }
    }

    /// Writes one file, and returns whether one was pending. After a failure it remains pending.
    fn write_next(&self) -> io::Result<bool> {
        let mut last = lock(&self.writing);
        let (target, capture) = {
            let state = self.lock();
            match (state.snapshots.front(), &state.image) {
                (Some(next), _) => (Target::Snapshot(PhysicalOffset(next.state.position)), Arc::clone(next)),
                (None, Some(image)) => (Target::Image, Arc::clone(image)),
                (None, None) => return Ok(false),
            }
        };
        let written = self.write(target, &capture, last.as_ref());
        let mut state = self.lock();
        state.is_failing = written.is_err();
        let (encoded, table_bytes) = written?;
        match target {
            Target::Snapshot(_) => drop(state.snapshots.pop_front()),
            Target::Image => drop(state.image.take_if(|pending| Arc::ptr_eq(pending, &capture))),
        }
        state.table_bytes = table_bytes;
        *last = Some((target, encoded));
        Ok(true)
    }

    fn write(
        &self,
        target: Target,
        capture: &Capture,
        last: Option<&(Target, EncodedTables)>,
    ) -> io::Result<(EncodedTables, u64)> {
        // An image must not know more than a power failure leaves of the log.
        self.store.flush_log().map_err(io::Error::other)?;
        let read_last = || {
            let read = match last?.0 {
                Target::Image => self.files.image(),
                Target::Snapshot(base) => self.files.snapshot(base),
            };
            Some(read.ok()??.metadata)
        };
        let mut image = capture.state.clone();
        let encoded;
        (image.metadata, encoded) = capture.tables.encode(last.map(|(_, encoded)| encoded), read_last);
        match target {
            Target::Image => self.files.save_image(&image)?,
            Target::Snapshot(_) => self.files.save_snapshot(&image)?,
        }
        Ok((encoded, image.metadata.bytes()))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}
