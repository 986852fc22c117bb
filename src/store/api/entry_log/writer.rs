//! The threads `log-writer` and `log-syncer` of a Raft log, and the writes that are too small to wake a thread for.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use quorate_base::env::{Bell, KnownBad, Thread, Turn, lock};
use quorate_base::model::PhysicalOffset;
use tracing::{error, info};

use super::zeros::zeros_ahead;
use crate::api::store::Store;
use crate::common::inline::{INLINE_BYTES_MAX, InlineWrites};
use crate::files::truncate::truncate_written;
use crate::{Error, Result};

/// Told once what became of a write, on the thread that wrote or synced it. Must be quick.
pub type Flushed = Box<dyn FnOnce(std::result::Result<(), String>) + Send>;

/// Jobs taken in one turn, so that one write stays short.
const TURN_JOBS: usize = 1024;
/// How long a full disk is left alone before the next try.
const FULL_WAIT: Duration = Duration::from_millis(100);
/// After a larger write, the next entries should be received during the sync.
const INLINE_SYNC_BYTES_MAX: usize = 32 << 10;

/// What the writer does, in order.
pub(crate) enum Job {
    Write { filler: Option<PhysicalOffset>, position: PhysicalOffset, bytes: Bytes },
    Written(Flushed),
    Flushed(Flushed),
    Truncate { to: PhysicalOffset, done: Flushed },
    Restart { base: PhysicalOffset, done: Flushed },
}

pub(crate) struct EntryWriter {
    jobs: Arc<Queue<Job>>,
    syncs: Arc<Syncs>,
    /// Nobody waits for space on the disk any more.
    hurries: Arc<AtomicBool>,
    /// Held by whoever writes.
    end: Arc<Mutex<Writer>>,
    writer: Mutex<Option<Thread>>,
    syncer: Mutex<Option<Thread>>,
}

impl std::fmt::Debug for EntryWriter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EntryWriter").finish_non_exhaustive()
    }
}

/// Those who wait for a sync.
struct Syncs {
    queue: Queue<Flushed>,
    /// Held during a sync and its reports, which keeps them in order.
    running: Mutex<InlineWrites>,
}

/// What waits for a thread.
struct Queue<T> {
    waiting: Mutex<Waiting<T>>,
    arrived: Bell,
}

struct Waiting<T> {
    items: Vec<T>,
    closed: bool,
    /// The number of [`DeferredWrite`]s. While there is one, new items do not wake the thread.
    deferred: usize,
}

impl EntryWriter {
    pub(crate) fn start(store: &Arc<Store>, sync: bool) -> Result<Self> {
        let jobs = Arc::new(Queue::new());
        let syncs = Arc::new(Syncs { queue: Queue::new(), running: Mutex::default() });
        let hurries = Arc::new(AtomicBool::new(false));
        let syncer = if sync {
            let (synced, waiting) = (Arc::clone(store), Arc::clone(&syncs));
            Some(spawn("log-syncer", store, &syncs.queue.arrived, move || waiting.turn(&synced))?)
        } else {
            None
        };
        let end = Arc::new(Mutex::new(Writer {
            store: Arc::clone(store),
            jobs: Arc::clone(&jobs),
            syncs: sync.then(|| Arc::clone(&syncs)),
            hurries: Arc::clone(&hurries),
            failure: None,
            stale_until: 0,
            inline: InlineWrites::default(),
        }));
        let writing = Arc::clone(&end);
        let writer = spawn("log-writer", store, &jobs.arrived, move || lock(&writing).turn())?;
        Ok(Self { jobs, syncs, hurries, end, writer: Mutex::new(Some(writer)), syncer: Mutex::new(syncer) })
    }

    pub(crate) fn defer(&self) -> DeferredWrite {
        self.jobs.defer();
        DeferredWrite {
            jobs: Arc::clone(&self.jobs),
            syncs: Arc::clone(&self.syncs),
            end: Arc::clone(&self.end),
        }
    }

    /// Puts a job behind those before. One that comes after [`EntryWriter::stop`] is told so.
    pub(crate) fn put(&self, job: Job) {
        if let Err(job) = self.jobs.put(job) {
            job.fail("the log is closed");
        }
    }

    /// What finds no space on the disk fails from now on.
    pub(crate) fn hurry(&self) {
        self.hurries.store(true, Ordering::Release);
    }

    pub(crate) fn hurries(&self) -> bool {
        self.hurries.load(Ordering::Acquire)
    }

    pub(crate) fn stop(&self) {
        self.hurry();
        let join = |thread: &Mutex<Option<Thread>>| {
            if let Some(thread) = lock(thread).take() {
                thread.join();
            }
        };
        self.jobs.close();
        join(&self.writer);
        self.syncs.queue.close();
        join(&self.syncer);
    }
}

impl Drop for EntryWriter {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Keeps new jobs from waking `log-writer`, so that its holder can do them. Dropping it leaves the rest to that thread.
pub struct DeferredWrite {
    jobs: Arc<Queue<Job>>,
    syncs: Arc<Syncs>,
    end: Arc<Mutex<Writer>>,
}

impl DeferredWrite {
    /// Returns whether the pending jobs are small enough for [`Self::write`].
    pub fn is_small(&self) -> bool {
        are_small(&lock(&self.jobs.waiting).items)
    }

    /// Does the pending jobs if they are small, and the disk is fast and has space. Blocks on the disk, but never for a sync.
    pub fn write(self) {
        self.write_inline();
    }

    /// Like [`Self::write`], and then syncs a small write, unless another sync is running or the last one was slow.
    pub fn write_and_sync(self) {
        let syncs = Arc::clone(&self.syncs);
        syncs.queue.defer();
        let written = self.write_inline();
        // `log-writer` can continue during the sync.
        drop(self);
        if let Some((store, ..=INLINE_SYNC_BYTES_MAX)) = written {
            poison_on_panic(&store, || syncs.sync_inline(&store));
        }
        syncs.queue.resume();
    }

    /// Returns the store, and the number of bytes written.
    fn write_inline(&self) -> Option<(Arc<Store>, usize)> {
        let mut end = self.end.try_lock().ok()?;
        let store = Arc::clone(&end.store);
        let bytes = poison_on_panic(&store, || end.write_inline())??;
        Some((store, bytes))
    }
}

impl Drop for DeferredWrite {
    fn drop(&mut self) {
        self.jobs.resume();
    }
}

/// Returns whether the jobs only append a few bytes to the current segment.
fn are_small(jobs: &[Job]) -> bool {
    let bytes = jobs.iter().try_fold(0, |sum, job| match job {
        Job::Write { filler: None, bytes, .. } => Some(sum + bytes.len()),
        Job::Written(_) | Job::Flushed(_) => Some(sum),
        Job::Write { .. } | Job::Truncate { .. } | Job::Restart { .. } => None,
    });
    jobs.len() <= TURN_JOBS && bytes.is_some_and(|bytes| bytes <= INLINE_BYTES_MAX)
}

impl Job {
    fn fail(self, reason: &str) {
        match self {
            Self::Write { .. } => {}
            Self::Written(tell)
            | Self::Flushed(tell)
            | Self::Truncate { done: tell, .. }
            | Self::Restart { done: tell, .. } => tell(Err(reason.to_owned())),
        }
    }
}

impl<T> Queue<T> {
    fn new() -> Self {
        Self {
            waiting: Mutex::new(Waiting { items: Vec::new(), closed: false, deferred: 0 }),
            arrived: Bell::default(),
        }
    }

    /// Puts an item in, or gives it back if the queue is closed.
    fn put(&self, item: T) -> std::result::Result<(), T> {
        let mut waiting = lock(&self.waiting);
        if waiting.closed {
            return Err(item);
        }
        waiting.items.push(item);
        let is_deferred = waiting.deferred > 0;
        drop(waiting);
        if !is_deferred {
            self.arrived.ring();
        }
        Ok(())
    }

    fn defer(&self) {
        lock(&self.waiting).deferred += 1;
    }

    /// Ends a deferral, and leaves the remaining items to the thread.
    fn resume(&self) {
        let mut waiting = lock(&self.waiting);
        waiting.deferred -= 1;
        let has_rest = waiting.deferred == 0 && !waiting.items.is_empty();
        drop(waiting);
        if has_rest {
            self.arrived.ring();
        }
    }

    fn close(&self) {
        lock(&self.waiting).closed = true;
        self.arrived.ring();
    }

    /// Takes the first items, at most `max`. If there are none, returns what to do then.
    fn take(&self, max: usize) -> std::result::Result<Vec<T>, Turn> {
        let mut waiting = lock(&self.waiting);
        if waiting.items.is_empty() {
            return Err(if waiting.closed { Turn::Over } else { Turn::Wait });
        }
        let count = waiting.items.len().min(max);
        let rest = waiting.items.split_off(count);
        Ok(std::mem::replace(&mut waiting.items, rest))
    }
}

fn spawn(
    name: &str,
    store: &Arc<Store>,
    bell: &Bell,
    mut turn: impl FnMut() -> Turn + Send + 'static,
) -> Result<Thread> {
    let broken = Arc::clone(store);
    let work = Box::new(move || poison_on_panic(&broken, &mut turn).unwrap_or(Turn::Over));
    let thread = store.threads().start(name, bell, work);
    thread.map_err(|error| Error::io("start thread for", &store.files.config.root, error))
}

fn poison_on_panic<T>(store: &Store, work: impl FnOnce() -> T) -> Option<T> {
    let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
    result.inspect_err(|_| store.poison("a log thread panicked")).ok()
}

struct Writer {
    store: Arc<Store>,
    jobs: Arc<Queue<Job>>,
    syncs: Option<Arc<Syncs>>,
    hurries: Arc<AtomicBool>,
    /// Why nothing is written any more.
    failure: Option<String>,
    /// For [`KnownBad::TruncationNotWritten`]: what is below is not written again.
    stale_until: u64,
    inline: InlineWrites,
}

impl Writer {
    /// Does the jobs that wait.
    fn turn(&mut self) -> Turn {
        loop {
            let jobs = match self.jobs.take(TURN_JOBS) {
                Ok(jobs) => jobs,
                Err(turn) => return turn,
            };
            self.carry_out_or_fail(jobs);
        }
    }

    /// Returns the number of bytes written, or `None` if the jobs are left to the thread.
    fn write_inline(&mut self) -> Option<usize> {
        let clock = self.store.files.clock.clone();
        if self.failure.is_some()
            || self.stale_until > 0
            || self.inline.are_slow(&clock)
            || self.store.is_out_of_space()
        {
            return None;
        }
        let started = clock.instant();
        let mut jobs = {
            let mut waiting = lock(&self.jobs.waiting);
            if !are_small(&waiting.items) {
                return None;
            }
            std::mem::take(&mut waiting.items)
        };
        let run = jobs.iter().filter_map(|job| match job {
            Job::Write { position, bytes, .. } => Some((*position, bytes.clone())),
            _ => None,
        });
        let run = Vec::from_iter(run);
        match self.write_once(&run) {
            Ok(()) => jobs.retain(|job| !matches!(job, Job::Write { .. })),
            // Only the thread waits for space.
            Err(error) if error.is_shortage() => {
                lock(&self.jobs.waiting).items.splice(..0, jobs);
                return None;
            }
            Err(error) => self.fail(&error),
        }
        self.carry_out_or_fail(jobs);
        self.inline.record(&clock, started);
        Some(run.iter().map(|(_, bytes)| bytes.len()).sum())
    }

    fn carry_out_or_fail(&mut self, jobs: Vec<Job>) {
        let mut jobs = jobs.into_iter();
        if self.failure.is_none()
            && let Err(error) = self.carry_out(&mut jobs)
        {
            self.fail(&error);
        }
        if let Some(reason) = &self.failure {
            jobs.for_each(|job| job.fail(reason));
        }
    }

    fn fail(&mut self, error: &Error) {
        self.store.poison(error.to_string());
        self.failure = Some(self.store.failure().map_or_else(|| error.to_string(), ToString::to_string));
    }

    fn carry_out(&mut self, jobs: &mut impl Iterator<Item = Job>) -> Result<()> {
        let mut run: Vec<(PhysicalOffset, Bytes)> = Vec::new();
        for job in jobs {
            match job {
                Job::Write { filler, position, bytes } => {
                    if let Some(at) = filler {
                        self.write(&mut run)?;
                        self.fill(at)?;
                    }
                    run.push((position, bytes));
                }
                other => match self.write(&mut run) {
                    Ok(()) => self.other(other)?,
                    Err(error) => {
                        other.fail(&error.to_string());
                        return Err(error);
                    }
                },
            }
        }
        self.write(&mut run)
    }

    /// Writes entries that stand one behind the other.
    fn write(&self, run: &mut Vec<(PhysicalOffset, Bytes)>) -> Result<()> {
        let Some((last, last_bytes)) = run.last() else { return Ok(()) };
        let end = last.plus(last_bytes.len() as u64);
        if self.stale_until > 0 {
            self.leave_out_stale(run);
        }
        if run.is_empty() {
            self.store.files.log.set_written(end);
            return Ok(());
        }
        self.with_space(|| self.write_once(run))?;
        run.clear();
        Ok(())
    }

    fn write_once(&self, run: &[(PhysicalOffset, Bytes)]) -> Result<()> {
        let (Some(&(start, _)), Some((last, last_bytes))) = (run.first(), run.last()) else { return Ok(()) };
        let segment = self.store.ensure_segment_of(start)?;
        let started = self.store.files.clock.instant();
        let mut parts: Vec<&[u8]> = run.iter().map(|(_, bytes)| &bytes[..]).collect();
        let end = last.plus(last_bytes.len() as u64);
        if self.syncs.is_some() && !segment.is_copied_on_write {
            parts.extend(zeros_ahead(start, end, segment.end()));
        }
        segment
            .file()
            .write_all_vectored_at(&parts, start.0 - segment.base().0)
            .map_err(|error| Error::io("write segment", segment.path(), error))?;
        self.store.files.latencies.write.observe(self.store.files.clock.elapsed(started));
        self.store.files.log.set_written(end);
        Ok(())
    }

    fn leave_out_stale(&self, run: &mut Vec<(PhysicalOffset, Bytes)>) {
        for (position, bytes) in run.iter_mut() {
            let stale = self.stale_until.saturating_sub(position.0).min(bytes.len() as u64);
            *position = position.plus(stale);
            bytes.advance(usize::try_from(stale).unwrap_or(0));
        }
        run.retain(|(_, bytes)| !bytes.is_empty());
    }

    /// Fills the rest of a segment.
    fn fill(&self, at: PhysicalOffset) -> Result<()> {
        self.with_space(|| self.store.ensure_segment_of(at)?.fill_from(at))?;
        self.store.files.log.set_written(self.store.files.segment_end(at));
        Ok(())
    }

    /// Tries until the disk has space, or the replica is about to stop: an entry that has its place must not be lost for the group.
    fn with_space(&self, mut write: impl FnMut() -> Result<()>) -> Result<()> {
        let hurries = || self.hurries.load(Ordering::Acquire);
        let may_wait = || !self.store.space.has_urgent_writes() && !hurries();
        while self.store.is_out_of_space() && may_wait() {
            std::thread::sleep(FULL_WAIT);
        }
        let mut waiting = None;
        loop {
            match write() {
                Err(error) if error.is_shortage() && !hurries() => {
                    waiting.get_or_insert_with(|| {
                        let resource = error.shortage().unwrap_or_default();
                        error!(%error, "cannot write the log; waiting for {resource}");
                        self.store.wait_for(resource, &error.cause())
                    });
                    std::thread::sleep(FULL_WAIT);
                }
                other => {
                    if waiting.is_some() && other.is_ok() {
                        info!("log writes resumed");
                    }
                    return other;
                }
            }
        }
    }

    fn other(&mut self, job: Job) -> Result<()> {
        match job {
            Job::Write { .. } => unreachable!("writes are handled by the caller"),
            Job::Written(tell) => tell(Ok(())),
            Job::Flushed(tell) => match &self.syncs {
                Some(syncs) => {
                    if let Err(tell) = syncs.queue.put(tell) {
                        tell(Err("the sync thread has exited".into()));
                    }
                }
                None => tell(Ok(())),
            },
            Job::Truncate { to, done } if KnownBad::TruncationNotWritten.is_on() => {
                self.stale_until = self.store.files.log.written().0;
                self.store.files.log.unwrite(to);
                done(Ok(()));
            }
            Job::Truncate { to, done } => match self.with_space(|| truncate_written(&self.store.files, to)) {
                Ok(()) => done(Ok(())),
                Err(error) => {
                    done(Err(error.to_string()));
                    return Err(error);
                }
            },
            Job::Restart { base, done } => match self.with_space(|| self.store.restart_at(base)) {
                Ok(()) => done(Ok(())),
                Err(error) => {
                    done(Err(error.to_string()));
                    return Err(error);
                }
            },
        }
        Ok(())
    }
}

impl Syncs {
    /// Syncs until nobody waits.
    fn turn(&self, store: &Store) -> Turn {
        loop {
            let _running = lock(&self.running);
            if let Err(turn) = self.sync(store) {
                return turn;
            }
        }
    }

    fn sync_inline(&self, store: &Store) {
        let clock = &store.files.clock;
        if let Ok(mut inline) = self.running.try_lock()
            && !inline.are_slow(clock)
        {
            let started = clock.instant();
            if self.sync(store).is_ok() {
                inline.record(clock, started);
            }
        }
    }

    /// Syncs for those who wait. If nobody does, returns what the thread does next.
    fn sync(&self, store: &Store) -> std::result::Result<(), Turn> {
        let waiting = self.queue.take(usize::MAX)?;
        let flushed = store.flush_log().map(|_| ()).map_err(|error| error.to_string());
        waiting.into_iter().for_each(|tell| tell(flushed.clone()));
        Ok(())
    }
}
