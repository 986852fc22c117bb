//! Which segments may go, and when the disk is too full to take more.

mod age;
mod bounds;
mod policy;

use std::cell::Cell;
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

pub(super) use bounds::Bounds;
use bounds::Hold;
pub use bounds::WantedStart;
use policy::Decision;
pub use policy::Retention;
use quorate_base::env::lock;
use quorate_base::model::PhysicalOffset;
use quorate_base::{error, info, warn};

use super::segment::Segment;
use super::{Error, Result, Store};

/// Most segments deleted in one look, as Java's `deleteFileBatchMax`.
const DELETE_MAX: usize = 10;
/// How long an operator's request to delete expired segments stays in effect if it cannot be carried out at once.
const REQUEST_LIFETIME: Duration = Duration::from_secs(60);

impl Store {
    /// Looks at the disk once: refuses or takes messages, and deletes segments that may go.
    pub fn clean(&self) -> Result<()> {
        // What readers looked at stays in the page cache; only the map's share of it is given back.
        self.log.segments().iter().for_each(|segment| segment.release_memory());
        let retention = self.retention();
        let (path, used) = self.fullest()?;
        let full = used * 100.0 > retention.warning_percent as f64;
        let reserve_is_low = used * 100.0 > (retention.warning_percent as f64).midpoint(100.0);
        self.reserve_is_low.store(reserve_is_low, Ordering::Relaxed);
        if self.full.swap(full, Ordering::Relaxed) != full {
            let percent = (used * 100.0).round();
            if full {
                error!(
                    path = %path.display(),
                    percent,
                    limit = retention.warning_percent,
                    "disk full: rejecting messages"
                );
            } else {
                info!(percent, "disk space is available: accepting messages again");
            }
        }
        let is_requested =
            self.bounds().requested.is_some_and(|at| self.clock.elapsed(at) < REQUEST_LIFETIME);
        let deleted = match retention.decide(self.clock.local_ms(), used) {
            Decision::Forced => self.delete_segments(&retention, true, |_, _| Ok(true)),
            // A segment may be more than what is left when the disk counts as full. One at a time, as one may be enough.
            _ if retention.forced && self.still_lacks_segment() => {
                let is_first = Cell::new(true);
                self.delete_segments(&retention, true, |_, _| Ok(is_first.replace(false)))
            }
            Decision::Keep if !is_requested => self.delete_segments(&retention, false, |_, _| Ok(false)),
            Decision::Keep | Decision::Old => self.delete_segments(&retention, false, Self::is_old),
        };
        deleted.map(|_| ())
    }

    /// Returns whether the next segment could not be created for lack of space.
    fn still_lacks_segment(&self) -> bool {
        let lacked = self.lacks_segment.swap(false, Ordering::Relaxed);
        if !lacked || !self.entries {
            return lacked;
        }
        // A replica must report the condition for as long as it lasts, or a majority might never report it at the same time.
        let usage = self.disk.usage(&self.config.commit_log);
        let lacks = usage.is_ok_and(|usage| !usage.has_room_for(self.config.segment_bytes));
        self.lacks_segment.fetch_or(lacks, Ordering::Relaxed);
        lacks
    }

    /// Deletes the segments that are older than the reserved time, at any hour. Returns how many.
    ///
    /// Segments that are held, or that a Raft group has to agree on, follow if that becomes possible within a minute.
    pub fn delete_old_segments(&self) -> Result<usize> {
        let deleted = self.delete_segments(&self.retention(), false, Self::is_old)?;
        let mut bounds = self.bounds();
        bounds.requested = (bounds.own.position > self.log.min()).then(|| self.clock.instant());
        Ok(deleted)
    }

    /// Sets the oldest position that the broker still has to deliver. `None` means that nothing is pending.
    ///
    /// - Only segments that end at or below `position` are deleted, by age or by force. The store never overrides the hold: to
    ///   keep the disk from filling, the caller watches [`Store::wanted_start`], copies pending records forward or gives them up,
    ///   and then raises the hold. Deletion follows at the next retention check (`cleanResourceInterval`), or within about a second
    ///   in a Raft group.
    /// - Each call replaces the previous one. The hold may move backwards, but that does not cancel a deletion that is already
    ///   decided. The call does not block on the disk.
    /// - The hold is not persisted. A store starts without one, unless it was opened with [`super::Listener::holding_log`]. Then
    ///   it deletes nothing, not even while it opens, until the first call. A slave delivers nothing, so it must either not be
    ///   opened that way or call this with `None`.
    /// - In a Raft group only the leader's hold counts, and it binds all replicas. A store opened with `holding_log` forgets its
    ///   hold at every role change, and the group deletes nothing more until the new leader has called this. So call it
    ///   periodically while leading, and only with a value that covers the whole committed log.
    /// - One exception prevents a deadlock: a group that is out of disk space and cannot elect a leader deletes without a hold,
    ///   but only what is in the tier if it has one.
    ///   Callers must therefore tolerate pending records below the start of the log.
    #[doc(hidden)]
    pub fn hold_from(&self, position: Option<PhysicalOffset>) {
        self.bounds().hold = position.map_or(Hold::Nothing, Hold::From);
    }

    /// Returns where retention would start the log if there were no hold, as of its last check.
    ///
    /// In a Raft group this is what a majority wants, and it is meaningful only on the leader. The position is never below the start
    /// of the log. It falls back when the cause ends, for example when disk space is freed.
    #[doc(hidden)]
    pub fn wanted_start(&self) -> WantedStart {
        let wanted = if self.entries { self.bounds().group } else { self.bounds().own };
        let min = self.log.min();
        if wanted.position > min { wanted } else { WantedStart { position: min, forced: false } }
    }

    /// Returns how far this store alone would delete, if it would delete anything.
    #[doc(hidden)]
    pub fn own_wish(&self) -> Option<WantedStart> {
        let wish = self.bounds().own;
        (wish.position > self.log.min()).then_some(wish)
    }

    /// Records what a majority of the Raft group wants, for [`Store::wanted_start`], and whether every majority includes
    /// another replica that is short of disk space.
    #[doc(hidden)]
    pub fn set_group_wish(&self, wanted: WantedStart, peers_lack_space: bool) {
        let mut bounds = self.bounds();
        (bounds.group, bounds.peers_lack_space) = (wanted, peers_lack_space);
    }

    /// Returns whether disk usage, here or in the Raft group, forces a deletion or is about to stop sends.
    #[doc(hidden)]
    pub fn is_under_disk_pressure(&self) -> bool {
        self.wanted_start().forced || self.refuses_messages() || self.bounds().peers_lack_space
    }

    /// Records that the Raft group deletes the log below `position` because of disk usage.
    #[doc(hidden)]
    pub fn set_forced_below(&self, position: PhysicalOffset) {
        self.bounds().forced_below = position;
    }

    /// Resets the hold to what it was when the store was opened.
    #[doc(hidden)]
    pub fn forget_hold(&self) {
        self.bounds().hold = Hold::initial(self.listener.holds_log);
    }

    /// Returns whether a write is waiting for disk space.
    #[doc(hidden)]
    pub fn is_out_of_space(&self) -> bool {
        self.is_waited_for_room()
    }

    /// Returns the position from which recovery would read the log. Nothing from there on may be deleted.
    #[doc(hidden)]
    pub fn checkpointed(&self) -> PhysicalOffset {
        self.checkpoint.state().ours.unwrap_or_default().dispatched
    }

    /// Returns the position below which the hold allows deletion, or `None` while the broker has not reported its hold.
    #[doc(hidden)]
    pub fn released_below(&self) -> Option<PhysicalOffset> {
        match self.bounds().hold {
            Hold::Unknown => None,
            Hold::From(position) => Some(position),
            Hold::Nothing => Some(PhysicalOffset(u64::MAX)),
        }
    }

    /// Returns how many segments were deleted before they expired since the store was opened.
    #[doc(hidden)]
    pub fn forced_deletions(&self) -> u64 {
        self.bounds().forced_deletions
    }

    fn bounds(&self) -> MutexGuard<'_, Bounds> {
        lock(&self.bounds)
    }

    /// Takes what belongs to deleted segments out of the ConsumeQueues and the Index. Blocks on the disk.
    pub fn delete_expired_entries(&self) -> Result<()> {
        let _one_at_a_time = lock(&self.deleting);
        self.expire_derived()
    }

    fn is_old(&self, segment: &Segment) -> Result<bool> {
        // A missing file was deleted by an operator.
        let Some(modified) = self.last_written_ms(segment)? else { return Ok(true) };
        let reserved_ms = i64::try_from(self.retention().reserved_hours.saturating_mul(3_600_000));
        Ok(self.clock.now_ms() >= modified.saturating_add(reserved_ms.unwrap_or(i64::MAX)))
    }

    /// Deletes nothing if `decided_by` holds no more.
    fn delete_segments(
        &self,
        decided_by: &Retention,
        forced: bool,
        may_go: impl Fn(&Self, &Segment) -> Result<bool>,
    ) -> Result<usize> {
        // Of two threads at a time one would delete a segment that only the other looked at.
        let _one_at_a_time = lock(&self.deleting);
        if self.retention() != *decided_by {
            return Ok(0);
        }
        let position = self.min_after(may_go)?;
        {
            let mut bounds = self.bounds();
            // It was changed meanwhile.
            if self.retention() != *decided_by {
                return Ok(0);
            }
            bounds.own = WantedStart { position, forced };
            if forced && !self.entries {
                bounds.forced_below = position;
            }
        }
        match self.released_below() {
            Some(released) if !self.entries => self.remove_below(position.min(released)),
            _ => Ok(0),
        }
    }

    /// Returns where the log would begin without the segments that may go. The one being written stays, and so does one
    /// that recovery would read.
    fn min_after(&self, may_go: impl Fn(&Self, &Segment) -> Result<bool>) -> Result<PhysicalOffset> {
        let durable = self.checkpointed();
        let segments = self.log.segments();
        let mut min = self.log.min();
        for oldest in segments.iter().take(segments.len().saturating_sub(1).min(DELETE_MAX)) {
            if oldest.end() > durable || !may_go(self, oldest)? {
                break;
            }
            min = oldest.end();
        }
        Ok(min)
    }

    /// Returns how far this store would delete the log by its age and by disk usage. A Raft log is deleted only as far as the group
    /// agrees.
    pub fn wanted_min(&self) -> PhysicalOffset {
        self.bounds().own.position
    }

    /// As [`Store::set_retention`]. If that is another one, what was chosen to go by the one before is kept until the next look decides.
    pub fn change_retention(&self, retention: Retention) {
        if self.retention() != retention {
            self.set_retention(retention);
            let mut bounds = self.bounds();
            (bounds.own, bounds.requested) = (WantedStart::default(), None);
        }
    }

    /// Deletes the segments that end at or below `min`. Blocks on the disk.
    pub fn delete_below(&self, min: PhysicalOffset) -> Result<usize> {
        let _one_at_a_time = lock(&self.deleting);
        self.remove_below(min)
    }

    fn remove_below(&self, min: PhysicalOffset) -> Result<usize> {
        let mut deleted = 0;
        let segments = self.log.segments();
        let but_last = segments.iter().take(segments.len().saturating_sub(1));
        for oldest in but_last.take_while(|segment| segment.end() <= min) {
            // First the file: if it stays, so must those behind it.
            self.delete_segment(oldest)?;
            self.log.forget_oldest(oldest);
            deleted += 1;
        }
        if deleted > 0 {
            // Before a Raft log's snapshots go: none must be missing if a segment comes back.
            let folder = &self.config.commit_log;
            self.disk.sync_folder(folder).map_err(|error| Error::io("sync directory", folder, error))?;
            self.expire_derived()?;
        }
        Ok(deleted)
    }

    fn expire_derived(&self) -> Result<()> {
        let log_min = self.log.min();
        for (_, _, queue) in self.queues.all() {
            queue.expire(log_min)?;
        }
        self.index.expire(log_min)
    }

    fn delete_segment(&self, segment: &Arc<Segment>) -> Result<()> {
        let path = segment.path();
        let is_in_forced_range = segment.end() <= self.bounds().forced_below;
        let is_forced = is_in_forced_range && !self.is_old(segment).unwrap_or(false);
        self.disk.remove(path).map_err(|error| Error::io("remove segment", path, error))?;
        if is_forced {
            self.bounds().forced_deletions += 1;
            warn!(
                path = %path.display(),
                "deleted a segment before fileReservedTime because disk space is low; consumers that had \
                 not read its messages skip them. Add disk space, or set cleanFileForciblyEnable=false \
                 to reject sends instead"
            );
        } else {
            info!(path = %path.display(), "segment expired");
        }
        Ok(())
    }
}
