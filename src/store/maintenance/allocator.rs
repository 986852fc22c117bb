//! Creates the segments of the log, and truncates or restarts it.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_base::env::lock;
use quorate_base::info;
use quorate_base::model::PhysicalOffset;

use crate::checkpoint::CheckpointState;
use crate::segment::Segment;
use crate::{Error, Result, Store};

impl Store {
    /// Returns the segment that starts at `base`, which is the end of the last one; makes it if need be.
    pub(crate) fn ensure_segment(&self, base: PhysicalOffset) -> Result<Arc<Segment>> {
        // A write to an existing segment must not wait while the next one is being created.
        if let Some(segment) = self.log.segment(base) {
            return Ok(segment);
        }
        let _one_at_a_time = lock(&self.growing);
        self.grow(base)
    }

    /// The caller holds `growing`.
    fn grow(&self, base: PhysicalOffset) -> Result<Arc<Segment>> {
        if let Some(segment) = self.log.segment(base) {
            return Ok(segment);
        }
        let (folder, segment_bytes) = (&self.config.commit_log, self.config.segment_bytes);
        // An allocation that fails may take all that is left first, from other programs and our own tables, and there is a next try soon.
        if let Ok(usage) = self.disk.usage(folder)
            && !usage.has_room_for(segment_bytes)
        {
            // Without what is free: a reason that changes is logged again.
            let reason = format!(
                "free space is less than one segment of {segment_bytes} bytes \
                     (mappedFileSizeCommitLog)"
            );
            self.lacks_segment.store(true, Ordering::Relaxed);
            return Err(Error::Full { path: folder.clone(), reason });
        }
        self.make_segment(base)
    }

    /// Makes a segment whatever the disk says of its room. The caller holds `growing`.
    fn make_segment(&self, base: PhysicalOffset) -> Result<Arc<Segment>> {
        let folder = &self.config.commit_log;
        let segment = Arc::new(Segment::create(&self.disk, folder, base.0, self.config.segment_bytes)?);
        self.lacks_segment.store(false, Ordering::Relaxed);
        // Nobody may send any more, and so find out.
        self.take_again();
        self.log.write_segments().push_back(Arc::clone(&segment));
        Ok(segment)
    }

    /// Notes that there is a next segment for messages.
    pub(super) fn take_again(&self) {
        if self.refuses.swap(false, Ordering::Relaxed) {
            info!("accepting messages again: the next segment is available");
        }
    }

    /// Returns the segment that `position` is in; makes it if it is the next one.
    pub(crate) fn ensure_segment_of(&self, position: PhysicalOffset) -> Result<Arc<Segment>> {
        let end = self.segment_end(position).0;
        self.ensure_segment(PhysicalOffset(end - self.config.segment_bytes))
    }

    /// Takes the log back to `to`, durably: nothing behind it can be found again.
    pub(crate) fn cut_written(&self, to: PhysicalOffset) -> Result<()> {
        self.log.unwrite(to);
        // The last one first: after a crash in between there is no hole.
        let segments = self.log.segments();
        let behind = segments.iter().rev().filter(|segment| segment.end() > to);
        behind.into_iter().try_for_each(|segment| segment.zero_from(segment.base().max(to)))
    }

    /// Throws away the log and all that is derived from it; it goes on at `base`.
    pub(crate) fn restart_at(&self, base: PhysicalOffset) -> Result<()> {
        let _one_at_a_time = lock(&self.deleting);
        let _no_checkpoint = lock(&self.checkpointing);
        self.checkpoint.write(CheckpointState::default())?;
        // A segment that is just being made would come behind the new ones.
        let _no_growth = lock(&self.growing);
        for segment in self.log.restart_at(base) {
            let path = segment.path();
            self.disk.remove(path).map_err(|error| Error::io("remove segment", path, error))?;
        }
        let folder = &self.config.commit_log;
        self.disk.sync_folder(folder).map_err(|error| Error::io("sync directory", folder, error))?;
        self.queues.clear()?;
        self.index.clear()?;
        self.send_window.note_gap();
        self.dispatched.store(base.0, Ordering::Release);
        // What was just removed may not count as free yet, and an allocation waits for it.
        self.make_segment(base).map(|_| ())
    }

    /// Makes the next segment when the one being written is half full, so that no send waits for it.
    pub(crate) fn prepare_segment(&self) -> Result<()> {
        let _one_at_a_time = lock(&self.growing);
        let written = self.log.written();
        match self.log.segment(written) {
            Some(active) if written.0 - active.base().0 > self.config.segment_bytes / 2 => {
                self.grow(active.end()).map(|_| ())
            }
            _ => Ok(()),
        }
    }
}
