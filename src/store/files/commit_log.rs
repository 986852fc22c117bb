//! The CommitLog: segments of records, one writer, many readers.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, RwLock};
use std::time::Duration;

use bytes::Bytes;
use quorate_base::env::{lock, prefetch, read_lock, wait, write_lock};
use quorate_base::message::{MAGIC_V1, MAGIC_V2, RECORD_MIN, Record, Scanned, scan};
use quorate_base::model::PhysicalOffset;

use super::segment::Segment;
use crate::{Error, Result};

/// The log as readers see it.
///
/// `min <= committed <= written` and `flushed <= written`. Readers get committed bytes only.
#[derive(Debug)]
pub struct CommitLog {
    segments: RwLock<VecDeque<Arc<Segment>>>,
    segment_bytes: u64,
    written: AtomicU64,
    flushed: AtomicU64,
    committed: AtomicU64,
    truncations: AtomicU64,
    /// Held while syncing, so that two threads do not sync the same bytes. Keeps the error of a failed sync: the kernel reports it
    /// once, and the next sync would succeed without the bytes.
    flushing: Mutex<Option<String>>,
    /// Somebody waits for the next commit.
    awaited: AtomicBool,
    committing: (Mutex<()>, Condvar),
}

/// Reads the log, and keeps the segment of what it read last: looking for it each time is dear when several threads do.
#[derive(Debug)]
pub(crate) struct LogReader<'a> {
    log: &'a CommitLog,
    segment: Option<Arc<Segment>>,
}

impl LogReader<'_> {
    /// As [`CommitLog::slice`].
    pub(crate) fn slice(&mut self, position: PhysicalOffset, len: usize) -> Option<Bytes> {
        self.segment(position, len)?.slice(position, len)
    }

    /// Returns `len` committed bytes from `position`, for a look at them.
    pub(crate) fn view(&mut self, position: PhysicalOffset, len: usize) -> Option<&[u8]> {
        self.segment(position, len)?.tail(position).get(..len)
    }

    /// Returns what was just viewed, even if it was taken back since.
    pub(crate) fn viewed(&self, position: PhysicalOffset, len: usize) -> Option<Bytes> {
        self.segment.as_ref()?.slice(position, len)
    }

    /// Brings `len` bytes from `position` into memory, where they are in the log. Blocks on the disk.
    pub(crate) fn load(&mut self, position: PhysicalOffset, len: usize) -> Result<()> {
        self.segment(position, len).map_or(Ok(()), |segment| segment.load(position, len))
    }

    /// Starts to load `len` bytes from `position` into the CPU cache, if they are in the segment of the last access.
    pub(crate) fn prefetch(&self, position: PhysicalOffset, len: usize) {
        if let Some(segment) = &self.segment
            && (segment.base()..segment.end()).contains(&position)
            && let Some(bytes) = segment.tail(position).get(..len)
        {
            prefetch(bytes);
        }
    }

    fn segment(&mut self, position: PhysicalOffset, len: usize) -> Option<&Segment> {
        // Both may come from a file that is derived from the log, and damaged.
        if position.0.checked_add(len as u64)? > self.log.committed().0 {
            return None;
        }
        let is_here = |segment: &Arc<Segment>| (segment.base()..segment.end()).contains(&position);
        if !self.segment.as_ref().is_some_and(is_here) {
            self.segment = self.log.segment(position);
        }
        self.segment.as_deref()
    }
}

fn sync_segment(segment: &Segment, failed: &mut Option<String>) -> Result<()> {
    if let Some(cause) = failed {
        return Err(Error::Poisoned(cause.clone()));
    }
    let synced = segment.file().sync_data().map_err(|error| Error::io("sync segment", segment.path(), error));
    *failed = synced.as_ref().err().map(Error::to_string);
    synced
}

impl CommitLog {
    pub(crate) fn new(segments: VecDeque<Arc<Segment>>, segment_bytes: u64) -> Self {
        Self {
            segments: RwLock::new(segments),
            segment_bytes,
            written: AtomicU64::new(0),
            flushed: AtomicU64::new(0),
            committed: AtomicU64::new(0),
            truncations: AtomicU64::new(0),
            flushing: Mutex::new(None),
            awaited: AtomicBool::new(false),
            committing: (Mutex::new(()), Condvar::new()),
        }
    }

    /// Sets the positions that recovery found. What a killed process wrote after `flushed` may be only in the page cache.
    pub(crate) fn start_at(&self, end: PhysicalOffset, flushed: PhysicalOffset, committed: PhysicalOffset) {
        self.written.store(end.0, Ordering::Release);
        self.flushed.store(flushed.min(end).0, Ordering::Release);
        self.committed.store(committed.0, Ordering::Release);
    }

    pub(crate) fn set_written(&self, end: PhysicalOffset) {
        self.written.store(end.0, Ordering::Release);
    }

    /// Takes back what was written behind `to`, which nobody may have seen. The bytes stay.
    pub(crate) fn unwrite(&self, to: PhysicalOffset) {
        let _one_at_a_time = lock(&self.flushing);
        assert!(to >= self.committed(), "what is committed stays");
        self.written.store(to.0, Ordering::Release);
        self.flushed.store(self.flushed().min(to).0, Ordering::Release);
    }

    /// Takes back everything behind `to`, also what readers have seen.
    pub(crate) fn take_back(&self, to: PhysicalOffset) {
        let _one_at_a_time = lock(&self.flushing);
        for position in [&self.committed, &self.flushed, &self.written] {
            position.fetch_min(to.0, Ordering::AcqRel);
        }
        self.truncations.fetch_add(1, Ordering::AcqRel);
    }

    /// Returns how often committed records were discarded, so that others may start at different positions.
    pub(crate) fn truncations(&self) -> u64 {
        self.truncations.load(Ordering::Acquire)
    }

    /// Forgets all segments; the log goes on at `base`.
    pub(crate) fn restart_at(&self, base: PhysicalOffset) -> Vec<Arc<Segment>> {
        let _one_at_a_time = lock(&self.flushing);
        let segments = self.write_segments().drain(..).collect();
        for position in [&self.written, &self.flushed, &self.committed] {
            position.store(base.0, Ordering::Release);
        }
        self.truncations.fetch_add(1, Ordering::AcqRel);
        segments
    }

    /// Returns the position of the first retained byte.
    pub fn min(&self) -> PhysicalOffset {
        self.read_segments().front().map_or(PhysicalOffset(0), |segment| segment.base())
    }

    /// Returns the end of what readers may see.
    pub fn committed(&self) -> PhysicalOffset {
        PhysicalOffset(self.committed.load(Ordering::Acquire))
    }

    /// Returns the end of what is on the disk for sure.
    pub fn flushed(&self) -> PhysicalOffset {
        PhysicalOffset(self.flushed.load(Ordering::Acquire))
    }

    /// Returns the end of what was written.
    pub fn written(&self) -> PhysicalOffset {
        PhysicalOffset(self.written.load(Ordering::Acquire))
    }

    /// Returns the record that starts at `position`, without a copy.
    ///
    /// `None` if the position is not retained, not committed, or no whole record starts there. May block on the disk.
    pub fn record(&self, position: PhysicalOffset) -> Option<Bytes> {
        let bytes = self.bytes_of(position)?;
        // The position may be a client's, so one without a record is no sign of damage.
        matches!(scan(&bytes, position), Scanned::Record(_)).then_some(bytes)
    }

    /// Like [`CommitLog::record`], without a look at the body.
    pub(crate) fn bytes_of(&self, position: PhysicalOffset) -> Option<Bytes> {
        let segment = self.segment(position)?;
        segment.load(position, RECORD_MIN).ok()?;
        let (len, rest) = segment.tail(position).split_first_chunk()?;
        let (len, magic) = (u32::from_be_bytes(*len), u32::from_be_bytes(*rest.first_chunk()?));
        // The position may be a client's, with anything there.
        if (magic != MAGIC_V1 && magic != MAGIC_V2) || position.plus(len.into()) > self.committed() {
            return None;
        }
        segment.load(position, len as usize).ok()?;
        let size = Record::decode(segment.tail(position)).ok()?.total_size;
        self.slice(position, size)
    }

    /// Returns `len` bytes from `position` within one segment, without a copy and without a look at them.
    ///
    /// `None` if they are not retained or not committed.
    pub fn slice(&self, position: PhysicalOffset, len: usize) -> Option<Bytes> {
        self.reader().slice(position, len)
    }

    /// Returns a reader for records that stand close to each other.
    pub(crate) fn reader(&self) -> LogReader<'_> {
        LogReader { log: self, segment: None }
    }

    /// Returns up to `len_max` bytes from `position`, without a copy: they end with what is committed or with the segment. `None` if
    /// the position is not retained.
    pub fn chunk(&self, position: PhysicalOffset, len_max: usize) -> Option<Bytes> {
        let left = self.committed().0.checked_sub(position.0)?;
        if left == 0 {
            return Some(Bytes::new());
        }
        let segment = self.segment(position)?;
        let left = left.min(segment.end().0 - position.0);
        segment.slice(position, len_max.min(usize::try_from(left).unwrap_or(usize::MAX)))
    }

    /// Syncs all that is written and returns its end. Blocks on the disk.
    ///
    /// After an error the store must not be used any more: the kernel may have dropped the pages.
    pub(crate) fn flush(&self) -> Result<PhysicalOffset> {
        let mut failed = lock(&self.flushing);
        let (from, to) = (self.flushed(), self.written());
        if from >= to {
            return Ok(to);
        }
        let dirty: Vec<_> = self
            .read_segments()
            .iter()
            .filter(|segment| segment.base() < to && segment.end() > from)
            .cloned()
            .collect();
        for segment in dirty {
            sync_segment(&segment, &mut failed)?;
        }
        self.flushed.store(to.0, Ordering::Release);
        Ok(to)
    }

    /// Syncs a repaired segment. Blocks on the disk, and handles an error as [`CommitLog::flush`] does.
    pub(crate) fn sync(&self, segment: &Segment) -> Result<()> {
        sync_segment(segment, &mut lock(&self.flushing))
    }

    pub(crate) fn commit(&self, end: PhysicalOffset) {
        assert!(end <= self.written(), "only what is written can be committed");
        self.committed.fetch_max(end.0, Ordering::SeqCst);
        if self.awaited.load(Ordering::SeqCst) {
            self.wake();
        }
    }

    /// Waits until something behind `seen` is committed, somebody calls [`CommitLog::wake`], or the time is over; not at all if `is_over`
    /// says so, which is to be true before that call. Returns the end of what is committed.
    pub fn wait_committed(
        &self,
        seen: PhysicalOffset,
        at_most: Duration,
        is_over: impl FnOnce() -> bool,
    ) -> PhysicalOffset {
        let (mutex, bell) = &self.committing;
        let guard = lock(mutex);
        // Whoever commits after this sees it, and whoever committed before is seen below.
        self.awaited.store(true, Ordering::SeqCst);
        if self.committed.load(Ordering::SeqCst) <= seen.0 && !is_over() {
            drop(wait(bell, guard, Some(at_most)));
        }
        self.committed()
    }

    /// Ends all waits for a commit.
    pub fn wake(&self) {
        let (mutex, bell) = &self.committing;
        let _guard = lock(mutex);
        self.awaited.store(false, Ordering::SeqCst);
        bell.notify_all();
    }

    pub(crate) fn segment(&self, position: PhysicalOffset) -> Option<Arc<Segment>> {
        let segments = self.read_segments();
        let first = segments.front()?.base().0;
        let number = usize::try_from(position.0.checked_sub(first)? / self.segment_bytes).ok()?;
        segments.get(number).cloned()
    }

    /// Returns the segments, oldest first.
    pub(crate) fn segments(&self) -> Vec<Arc<Segment>> {
        self.read_segments().iter().cloned().collect()
    }

    pub(crate) fn push(&self, segment: Arc<Segment>) {
        self.write_segments().push_back(segment);
    }

    /// Forgets a segment, if it is still the first one.
    pub(crate) fn forget_oldest(&self, oldest: &Arc<Segment>) {
        let mut segments = self.write_segments();
        if segments.front().is_some_and(|first| Arc::ptr_eq(first, oldest)) {
            segments.pop_front();
        }
    }

    fn read_segments(&self) -> std::sync::RwLockReadGuard<'_, VecDeque<Arc<Segment>>> {
        read_lock(&self.segments)
    }

    fn write_segments(&self) -> std::sync::RwLockWriteGuard<'_, VecDeque<Arc<Segment>>> {
        write_lock(&self.segments)
    }
}
