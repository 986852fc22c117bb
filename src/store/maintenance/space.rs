//! Whether the disk has room for more messages.

use std::path::Path;
use std::sync::atomic::Ordering;

use quorate_base::env::{UnderWay, lock};

use super::{DISK_FULL, Error, Result, Store, error};

impl Store {
    /// Returns whether the disk is too full to take more messages.
    pub fn is_full(&self) -> bool {
        self.full.load(Ordering::Relaxed) || self.is_waited_for_room()
    }

    /// Returns whether messages are refused for lack of room, also where only the next segment has none.
    pub fn refuses_messages(&self) -> bool {
        self.is_full() || self.refuses.load(Ordering::Relaxed)
    }

    /// Returns why messages are rejected, if they are. Does not touch the disk.
    #[doc(hidden)]
    pub fn refusal(&self) -> Option<String> {
        let lacks_descriptors = || self.is_waited_for_room() && error::lacks_descriptors(&lock(&self.lack));
        let reason = || if lacks_descriptors() { "the store cannot open more files" } else { DISK_FULL };
        self.refuses_messages().then(|| reason().to_owned())
    }

    pub(super) fn is_waited_for_room(&self) -> bool {
        self.waiting_for_room.load(Ordering::SeqCst) > 0
    }

    /// Says that somebody waits for room on the disk because of `error`, until the answer is dropped. The log of a group takes no
    /// further entries meanwhile, unless somebody presses: they would be acknowledged, and pile up.
    pub fn wait_for_room(&self, error: &dyn std::fmt::Display) -> UnderWay<'_> {
        *lock(&self.lack) = error.to_string();
        UnderWay::begin(&self.waiting_for_room)
    }

    /// Describes an error of the operating system that [`quorate_base::env::lacks_room`].
    #[doc(hidden)]
    pub fn lack_of_room(&self, error: std::io::Error) -> Error {
        Error::io("write Raft state", &self.config.root, error)
    }

    /// Says that something waits for the log which may be what makes room, such as a vote for another leader, until the answer is
    /// dropped.
    pub fn press(&self) -> UnderWay<'_> {
        UnderWay::begin(&self.pressing)
    }

    /// Refuses if the disk is too full to take more messages, and says how full it is and what to change.
    pub fn check_room(&self) -> Result<()> {
        if !self.is_full() {
            return Ok(());
        }
        let (path, used) = self.fullest()?;
        let (used, limit) = ((used * 100.0).round(), self.retention().warning_percent);
        let is_disk = self.full.load(Ordering::Relaxed) || self.lacks_segment.load(Ordering::Relaxed);
        let reason = if !is_disk && self.is_waited_for_room() {
            // Such as a limit on open files.
            let lack = lock(&self.lack);
            format!("messages are rejected until this error clears: {lack}")
        } else {
            format!(
                "disk usage is {used}%; messages are accepted only up to {limit}% \
                 (diskSpaceWarningLevelRatio) and while another segment fits. Free disk space or lower \
                 fileReservedTime"
            )
        };
        Err(Error::Full { path: path.to_owned(), reason })
    }

    /// Returns the used share of the log's disk, 0.0 to 1.0.
    pub fn used_ratio(&self) -> Result<f64> {
        self.used_ratio_of(&self.config.commit_log)
    }

    /// Returns the folder whose disk is the fullest, and the used share of that. The queues and the index may be on another disk than the
    /// log, and only a shorter log makes them shorter.
    pub(super) fn fullest(&self) -> Result<(&Path, f64)> {
        let (log, root) = (&self.config.commit_log, &self.config.root);
        let (of_log, of_root) = (self.used_ratio_of(log)?, self.used_ratio_of(root)?);
        Ok(if of_root > of_log { (root, of_root) } else { (log, of_log) })
    }

    fn used_ratio_of(&self, path: &Path) -> Result<f64> {
        Ok(self.disk.usage(path).map_err(|error| Error::io("stat file system", path, error))?.ratio())
    }
}
