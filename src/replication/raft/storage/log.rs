//! openraft's log storage over the CommitLog.
//!
//! `append` runs on the Raft task and does no I/O; see `store/api/entry_log/`. Entries that are no longer in memory are read on a
//! blocking thread.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use openraft::entry::RaftEntry as _;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use quorate_base::env::{EventLoop, KnownBad, aside_at_once, lock};
use quorate_base::model::{LogIndex, PhysicalOffset, Term};
use quorate_metadata::{MetadataCommand, encode_commands};
use quorate_store::{
    Check, EntryId, EntryKind, EntryLog, NewEntry, Store, StoredEntry, decode_entry, decode_head, position_of,
};
use tokio::sync::oneshot;

use super::blocking::{blocking, tell, wait};
use super::codec::{StateImage, decode_content, founding_to_bytes};
use super::commit_hint::CommitHint;
use super::files::Files;
use super::waiting::Waiting;
use crate::raft::types::{Entry, LogId, Payload, Stored, Types, Vote, log_id, term_of};

/// Bytes of entries in one request to a follower.
const REQUEST_BYTES: usize = 1 << 20;

/// Time between two reads of a corrupt entry that awaits its repair.
const REPAIR_POLL: Duration = Duration::from_millis(50);

/// The log of one replica; clones read the same log.
#[derive(Debug, Clone)]
pub(crate) struct Log(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    entries: Arc<EntryLog>,
    store: Arc<Store>,
    files: Arc<Files>,
    commit_hint: Arc<CommitHint>,
    waiting: Arc<Waiting>,
    vote: Mutex<Option<Vote>>,
    is_saving_vote: AtomicBool,
    /// The last entry that openraft has asked the state machine to apply.
    committed: Mutex<Option<LogId>>,
    /// The last entry that the log once had and no longer has.
    purged: Mutex<Option<LogId>>,
    /// The replica stops: nothing is repaired any more.
    stopped: AtomicBool,
    syncs_memberships: AtomicBool,
    /// The commands for the first entry, on the replica that bootstraps the group.
    founding: Mutex<Vec<MetadataCommand>>,
}

impl Log {
    pub(crate) fn new(
        entries: Arc<EntryLog>,
        store: Arc<Store>,
        files: Arc<Files>,
        waiting: Arc<Waiting>,
        purged: Option<LogId>,
    ) -> io::Result<Self> {
        let vote = Mutex::new(files.vote()?);
        let (purged, stopped) = (Mutex::new(purged), AtomicBool::new(false));
        let founding = Mutex::default();
        let commit_hint = Arc::new(CommitHint::new(Arc::clone(&files)));
        Ok(Self(Arc::new(Inner {
            entries,
            store,
            files,
            commit_hint,
            waiting,
            vote,
            is_saving_vote: AtomicBool::new(false),
            committed: Mutex::default(),
            purged,
            stopped,
            syncs_memberships: AtomicBool::new(false),
            founding,
        })))
    }

    /// Sets the commands that the first entry carries beside the membership.
    pub(crate) fn found_with(&self, commands: Vec<MetadataCommand>) {
        *lock(&self.0.founding) = commands;
    }

    /// Makes each membership durable before it takes effect, although other entries are not. A replica that lost one in a power
    /// failure could be a majority by an earlier membership, beside the majority of the later one.
    pub(crate) fn sync_memberships(&self) {
        self.0.syncs_memberships.store(true, Ordering::Relaxed);
    }

    async fn sync(&self) -> io::Result<()> {
        let store = Arc::clone(&self.0.store);
        blocking(self.0.store.threads(), move || store.flush_log().map(drop).map_err(other)).await
    }

    /// Ends the waiting for damaged entries.
    pub(crate) fn stop(&self) {
        self.0.stopped.store(true, Ordering::SeqCst);
    }

    /// Tells that a snapshot took the place of the entries up to `last`.
    pub(crate) fn set_purged(&self, last: Option<LogId>) {
        *lock(&self.0.purged) = last;
    }

    /// Returns whether an entry is in the log.
    pub(crate) async fn has(&self, id: &LogId) -> io::Result<bool> {
        let found = self.find(id.index()).await?;
        Ok(found.is_some_and(|(found, ..)| log_id(found.term.0, found.index.0) == *id))
    }

    pub(crate) fn committed(&self) -> Option<LogId> {
        *lock(&self.0.committed)
    }

    /// Returns some of the committed entries that follow `id`, without blocking.
    pub(super) fn committed_after(&self, id: &LogId) -> Vec<StoredEntry> {
        // Within one term, the indexes alone show that an entry precedes the committed one.
        let Some(last) = self.committed().filter(|last| term_of(last) == term_of(id)) else {
            return Vec::new();
        };
        let (from, to) = (LogIndex(id.index() + 1), LogIndex(last.index() + 1));
        let mut entries = self.0.entries.entries_in_memory(from, to, REQUEST_BYTES);
        entries.truncate(entries.partition_point(|entry| entry.term.0 == term_of(id)));
        entries
    }

    /// Returns the newest term that this replica has voted in, or followed a leader of.
    pub(crate) fn term(&self) -> u64 {
        let vote = lock(&self.0.vote);
        vote.map_or(0, |vote| vote.leader_id.term)
    }

    pub(crate) fn is_saving_vote(&self) -> bool {
        self.0.is_saving_vote.load(Ordering::SeqCst)
    }

    /// Waits until everything that was appended before is flushed.
    pub(crate) async fn flushed(&self) -> io::Result<()> {
        let (done, is_done) = oneshot::channel();
        self.0.entries.when_flushed(tell(done));
        wait(is_done).await
    }

    /// Returns how long the oldest append has waited for its flush.
    pub(crate) fn unflushed_for(&self) -> Duration {
        self.0.commit_hint.unflushed_for()
    }

    fn purged(&self) -> Option<LogId> {
        *lock(&self.0.purged)
    }

    /// Returns the id of the last entry, which may be in a snapshot.
    pub(crate) fn last(&self) -> Option<LogId> {
        let last = self.0.entries.last().map(|last| log_id(last.term.0, last.index.0));
        last.max(self.purged())
    }

    pub(crate) fn append_one(&self, entry: Entry) -> io::Result<()> {
        let index = LogIndex(entry.log_id.index());
        let term = Term(term_of(&entry.log_id));
        let new = |kind, command, drafts| NewEntry { index, term, kind, command, forgotten: &[], drafts };
        match entry.payload {
            Payload::Blank => {
                self.0.entries.append(new(EntryKind::Blank, &[], &mut [])).map_err(other)?;
            }
            Payload::Membership(membership) => {
                let founding = lock(&self.0.founding);
                let command = founding_to_bytes(&membership, if index.0 == 0 { &founding } else { &[] });
                self.0.entries.append(new(EntryKind::Membership, &command, &mut [])).map_err(other)?;
            }
            Payload::Proposal(proposal) => {
                let mut batch =
                    proposal.take().ok_or_else(|| io::Error::other("a proposal was appended twice"))?;
                let command = encode_commands(&batch.commands);
                let mut drafts = std::mem::take(&mut batch.drafts);
                let appended = self
                    .0
                    .entries
                    .append(NewEntry {
                        index,
                        term,
                        kind: EntryKind::Data,
                        command: &command,
                        forgotten: &batch.forgotten,
                        drafts: &mut drafts,
                    })
                    .map_err(other)?;
                self.0.waiting.insert(entry.log_id, batch.placed(appended));
                if KnownBad::AckBeforeCommit.is_on() {
                    self.0.waiting.applied(entry.log_id);
                }
            }
            Payload::Stored(stored) => self.0.entries.append_stored(stored.bytes).map_err(other)?,
        }
        Ok(())
    }

    /// Reads entries; where a damaged one is the first, waits until it is repaired.
    async fn read(&self, from: u64, to: u64, bytes_max: usize, check: Check) -> io::Result<Vec<Entry>> {
        let from = self.purged().map_or(from, |purged| from.max(purged.index() + 1));
        let (from, to) = (LogIndex(from), LogIndex(to));
        let mut entries = self.0.entries.entries_in_memory(from, to, bytes_max);
        if entries.is_empty() {
            entries = self.undamaged(move |log| log.entries(from, to, bytes_max, check)).await?;
        }
        entries.into_iter().map(entry_of).collect()
    }

    /// Returns the first entries of a range, with their messages verified. Waits for the repair of corrupt ones.
    pub(super) async fn verified(&self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let entries = self.read(start, end, REQUEST_BYTES, Check::Whole).await?;
        if entries.first().is_some_and(|first| first.log_id.index() == start) {
            return Ok(entries);
        }
        Err(io::Error::new(io::ErrorKind::NotFound, format!("entry {start} is not in the log")))
    }

    async fn find(&self, index: u64) -> io::Result<Option<(EntryId, PhysicalOffset, usize)>> {
        self.undamaged(move |log| log.find(LogIndex(index))).await
    }

    /// Returns whether the log retains an entry, even a corrupt one.
    async fn retains(&self, index: u64) -> io::Result<bool> {
        let position = self.on_disk(move |log| log.position(LogIndex(index))).await?;
        let is_purged = self.purged().is_some_and(|purged| purged.index() >= index);
        Ok(!is_purged && matches!(position, Ok(Some(at)) if at >= self.0.store.log().min()))
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        read: impl FnOnce(&EntryLog) -> T + Send + 'static,
    ) -> io::Result<T> {
        let entries = Arc::clone(&self.0.entries);
        blocking(self.0.store.threads(), move || Ok(read(&entries))).await
    }

    /// Runs `submit`, and has what it gives to the log written without a thread if that is little. With `syncs`, it is also synced so.
    fn writing<T>(&self, syncs: bool, submit: impl FnOnce() -> T) -> T {
        let deferred = self.0.entries.defer_write();
        let submitted = submit();
        if deferred.is_small() {
            // The syncs of several groups overlap only on their own threads.
            let syncs = syncs && !EventLoop::shares_thread();
            aside_at_once(move || if syncs { deferred.write_and_sync() } else { deferred.write() });
        }
        submitted
    }

    /// Returns whether a repair or a free descriptor can end a read error.
    fn is_temporary(&self, error: &quorate_store::Error) -> bool {
        (error.is_shortage() || matches!(error, quorate_store::Error::Damaged { .. }))
            && !self.0.stopped.load(Ordering::SeqCst)
            && self.0.store.failure().is_none()
    }

    /// Reads again and again while what is read is damaged, or no file can be opened: openraft would end this replica over
    /// an error.
    async fn undamaged<T: Send + 'static>(
        &self,
        read: impl Fn(&EntryLog) -> quorate_store::Result<T> + Copy + Send + 'static,
    ) -> io::Result<T> {
        loop {
            match self.on_disk(read).await? {
                Err(error) if self.is_temporary(&error) => {}
                other_result => return other_result.map_err(other),
            }
            tokio::time::sleep(REPAIR_POLL).await;
        }
    }
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let from = match range.start_bound() {
            Bound::Included(from) => *from,
            Bound::Excluded(from) => from + 1,
            Bound::Unbounded => 0,
        };
        let end = self.last().map_or(0, |last| last.index() + 1);
        let to = match range.end_bound() {
            Bound::Included(to) => to + 1,
            Bound::Excluded(to) => *to,
            Bound::Unbounded => end,
        };
        let (mut next, to) = (from, to.min(end));
        let mut entries: Vec<Entry> = Vec::new();
        while next < to {
            let more = self.read(next, to, usize::MAX, Check::Head).await?;
            let (Some(first), Some(last)) = (more.first(), more.last()) else { break };
            if !entries.is_empty() && first.log_id.index() != next {
                break;
            }
            next = last.log_id.index() + 1;
            entries.extend(more);
        }
        Ok(entries)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        if start >= end {
            return Ok(Vec::new());
        }
        let in_memory = self.0.entries.entries_in_memory(LogIndex(start), LogIndex(end), REQUEST_BYTES);
        if !in_memory.is_empty() && self.purged().is_none_or(|purged| purged.index() < start) {
            return in_memory.into_iter().map(entry_of).collect();
        }
        // openraft never cancels this read, and its next purge waits for it. It stops over an error, but repeats an empty read for as
        // long as it needs the entries.
        let was_there = self.retains(start).await?;
        let read =
            self.on_disk(move |log| log.entries(LogIndex(start), LogIndex(end), REQUEST_BYTES, Check::Whole));
        match read.await? {
            Ok(entries) => {
                let entries: Vec<Entry> = entries.into_iter().map(entry_of).collect::<io::Result<_>>()?;
                if was_there && entries.first().is_some_and(|first| first.log_id.index() == start) {
                    return Ok(entries);
                }
            }
            Err(error) if self.is_temporary(&error) => tokio::time::sleep(REPAIR_POLL).await,
            Err(error) => {
                // A leader that was just replaced truncates entries that it was still sending.
                if was_there && self.retains(start).await? {
                    return Err(other(error));
                }
            }
        }
        Ok(Vec::new())
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(*lock(&self.0.vote))
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        Ok(LogState { last_purged_log_id: self.purged(), last_log_id: self.last() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let _pressing = self.0.store.press();
        // An error stops Raft, so only success has to clear this.
        self.0.is_saving_vote.store(true, Ordering::SeqCst);
        // openraft takes a saved vote as proof that everything appended before is durable.
        self.flushed().await?;
        if self.term() == 0 {
            // Also under ASYNC_FLUSH: with votes but without its first entry, a group could neither elect nor bootstrap again.
            self.sync().await?;
        }
        let (files, saved) = (Arc::clone(&self.0.files), *vote);
        blocking(self.0.store.threads(), move || files.save_vote(&saved)).await?;
        *lock(&self.0.vote) = Some(*vote);
        self.0.is_saving_vote.store(false, Ordering::SeqCst);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        *lock(&self.0.committed) = committed;
        if committed.is_some_and(|id| self.0.commit_hint.committed(id)) {
            let (hint, store) = (Arc::clone(&self.0.commit_hint), Arc::clone(&self.0.store));
            let save = Box::new(move |written: Result<(), String>| {
                if let Err(error) = written.map_or(Ok(()), |()| hint.save()) {
                    store.poison(format!("cannot save the commit index: {error}"));
                }
            });
            self.writing(false, || self.0.entries.when_written(save));
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        let Inner { entries, store, files, .. } = &*self.0;
        let find = |index| {
            let (found, ..) = entries.find(index).ok().flatten()?;
            Some(log_id(found.term.0, found.index.0))
        };
        // The hint may be newer than what a power failure left of the log, and a later leader may have put less in since.
        let has = |id: &LogId| find(LogIndex(id.index())) == Some(*id);
        let noted = files.committed().filter(|id| self.purged() == Some(*id) || has(id));
        // It may be older, too, than what is visible, which openraft must not take back.
        let visible = store.log().committed().0.checked_sub(1);
        let last = visible.and_then(|last| entries.index_at(PhysicalOffset(last)).ok().flatten());
        Ok(noted.max(last.and_then(find)))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut has_membership = false;
        let mut entries = entries.into_iter().peekable();
        // Only a follower syncs on its event loop. A leader's loop must apply what the followers commit, even if its own sync stalls.
        let is_received = entries.peek().is_some_and(|entry| matches!(entry.payload, Payload::Stored(_)));
        self.writing(is_received, || {
            let mut first_index = u64::MAX;
            for entry in entries {
                first_index = first_index.min(entry.log_id.index());
                has_membership |= entry.get_membership().is_some();
                self.append_one(entry)?;
            }
            let commit_hint = Arc::clone(&self.0.commit_hint);
            commit_hint.submitted(first_index);
            let flushed = Box::new(move |result: Result<(), String>| {
                callback.io_completed(result.map_err(io::Error::other).and_then(|()| commit_hint.flushed()));
            });
            self.0.entries.when_flushed(flushed);
            io::Result::Ok(())
        })?;
        // openraft neither acknowledges nor sends the entries before this returns.
        if has_membership && self.0.syncs_memberships.load(Ordering::Relaxed) {
            let _pressing = self.0.store.press();
            self.flushed().await?;
            self.sync().await?;
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> io::Result<()> {
        if last_log_id.is_some_and(|id| self.last().is_none_or(|last| last.index() <= id.index())) {
            return Ok(());
        }
        let (last, end) = match last_log_id {
            Some(id) => match self.find(id.index()).await? {
                Some((last, position, len)) => (Some(last), position.plus(len as u64)),
                // Everything behind a snapshot is taken back.
                None => (Some(self.snapshot_end(id).await?), self.0.store.log().min()),
            },
            None => (None, self.0.store.log().min()),
        };
        let _pressing = self.0.store.press();
        let (done, is_done) = oneshot::channel();
        self.0.entries.truncate_after(last, end, tell(done));
        wait(is_done).await?;
        self.0.waiting.truncated(last_log_id.map(|id| id.index()));
        Ok(())
    }

    /// Only notes it: the Raft task waits for this, and followers wait for its heartbeats. See [`Log::delete_purged`].
    async fn purge(&mut self, id: LogId) -> io::Result<()> {
        if self.purged().is_none_or(|purged| purged < id) {
            self.set_purged(Some(id));
        }
        Ok(())
    }
}

impl Log {
    /// Deletes the segments of which openraft needs nothing any more, and the snapshots in front of the log. Blocks on the disk.
    pub(crate) fn delete_purged(&self) -> io::Result<()> {
        let Inner { entries, store, files, .. } = &*self.0;
        let Some(last) = self.purged() else { return Ok(()) };
        let Some(position) = entries.position(LogIndex(last.index())).map_err(other)? else {
            // A snapshot was installed; the log begins behind it already.
            return Ok(());
        };
        let size = store.config().segment_bytes;
        let min = PhysicalOffset((position.0 / size + 1) * size);
        if files.has_snapshot(min)? {
            store.delete_below(min).map_err(other)?;
        }
        files.remove_snapshots_below(store.log().min())
    }

    /// Returns the entry that the first segment follows.
    async fn snapshot_end(&self, id: LogId) -> io::Result<EntryId> {
        let (files, base) = (Arc::clone(&self.0.files), self.0.store.log().min());
        let image = blocking(self.0.store.threads(), move || files.snapshot(base)).await?;
        let image = image.filter(|image| image.last_log_id() == Some(id));
        let last = image.as_ref().and_then(StateImage::last_entry);
        last.ok_or_else(|| io::Error::other(format!("entry {id} is not in the log")))
    }
}

/// Decodes an entry that another replica sent; checks everything but its order. An entry that this release could not apply
/// is rejected here, before it is stored and acknowledged.
pub(crate) fn stored_entry(bytes: Bytes) -> io::Result<Entry> {
    let position = position_of(&bytes).ok_or_else(|| malformed("an entry is too short"))?;
    let (id, membership) = {
        let head = decode_entry(&bytes, position).map_err(malformed)?;
        if head.len() != bytes.len() {
            return Err(malformed("an entry has trailing bytes"));
        }
        (log_id(head.term.0, head.index.0), decode_content(&head)?.0)
    };
    Ok(Entry { log_id: id, payload: Payload::Stored(Stored { position, bytes, membership }) })
}

/// Takes an entry of this replica's own log.
pub(super) fn entry_of(entry: StoredEntry) -> io::Result<Entry> {
    let StoredEntry { index, term, kind, position, bytes } = entry;
    let membership = match kind {
        EntryKind::Membership => decode_content(&decode_head(&bytes, position).map_err(malformed)?)?.0,
        EntryKind::Blank | EntryKind::Data => None,
    };
    let payload = Payload::Stored(Stored { position, bytes, membership });
    Ok(Entry { log_id: log_id(term.0, index.0), payload })
}

fn malformed(reason: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.to_string())
}

fn other(error: quorate_store::Error) -> io::Error {
    io::Error::other(error)
}
