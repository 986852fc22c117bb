//! The small files of a replica, below `raft/` in its store. Each is replaced as a whole: temporary file, sync, rename,
//! sync of the folder; but for the vote, which must not need room on the disk: it has two slots in a file of fixed size.
//! A vote is written and synced to one slot, and then copied to the other, before it takes effect. So a torn write leaves the
//! previous vote, and later corruption of one slot leaves the current one. A new file records that there was no vote yet.
//!
//! | file | holds | failure thought of |
//! |---|---|---|
//! | `vote` | term and vote | voting twice in a term after a crash: durable before the answer |
//! | `replica` | group, number, identity, whether it ever took part | a lost disk that votes again: another identity |
//! | `committed` | the last entry known to be committed; not synced | cutting off what was acknowledged, unnoticed |
//! | `image` | what is applied beside the messages | applying all of the log again at a start |
//! | `snapshot/<position>` | the same at the start of a segment | a replica that is behind the first segment |
//! | `tables/<crc>-<length>` | large tables of the image and snapshots | rewriting unchanged tables |
//! | `deleted` | topic deletions that the image may lack | a recreated topic that continues at old offsets |
//! | `install` | a snapshot that is being installed | a crash in between: begun again at the start |
//! | `start` | the position below which no leader needs the log; overwritten in place | a restarted leader that takes its log for incomplete |
//! | `barrier` | entries that this replica had once and lost | voting for a leader that lacks them |
//! | `rebuild` | the number of the directory to which the log is being moved | a crash in between: completed at the start |
//! | `excluded` | the stores of the group that this replica left in a forced promotion | following the old site's leader |
//! | `fenced` | text: why this store must not serve again | an old site that accepts writes after a restart |
//! | `removed` | nothing; the group has removed this replica | a removed replica that serves clients after a restart |
//! | `grant` | the longest lease that this replica may have granted | a vote within that lease after a restart with a lower timeout |
//! | `runs` | the starts of this store, and whether it has gone back in time | an old disk image that votes as if it had its later entries |
//! | `sightings` | the latest state of each other store; overwritten in place | a witness that restarts |
//! | `diverged` | text: which leader lacks committed entries of this log | a snapshot of the other history that replaces the log after a restart |

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use bytes::Bytes;
use quorate_base::env::{Disk, File, KnownBad, Spool, lacks_room, lock};
use quorate_base::model::{FeatureLevel, LogIndex, PhysicalOffset, Topic};
use quorate_store::{check_format, save_format};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tracing::error;

use super::codec::{Id, SavedVote, StateImage, from_file, to_file};
use super::table_files::{TableFiles, is_split};
use crate::raft::types::{Image, LogId, Runs, Sightings, Vote, log_id};

const VOTE: &[u8; 8] = b"QUORVOT1";
/// Release 0.1.0 does not know the file `format`, but rejects this magic before it changes anything.
const REPLICA: &[u8; 8] = b"QUORREP2";
/// The same layout in a store of format version 1.
const REPLICA_1: &[u8; 8] = b"QUORREP1";
const COMMITTED: &[u8; 8] = b"QUORCOM1";
const IMAGE: &[u8; 8] = b"QUORIMG3";
/// The same layout in a store of format version 1.
const IMAGE_2: &[u8; 8] = b"QUORIMG2";
const DELETED: &[u8; 8] = b"QUORDEL1";
const START: &[u8; 8] = b"QUORSTA1";
const EXCLUDED: &[u8; 8] = b"QUOREXC1";
const REBUILD: &[u8; 8] = b"QUORREB1";
const GRANT: &[u8; 8] = b"QUORGRA1";
const RUNS: &[u8; 8] = b"QUORRUN1";
const SIGHTINGS: &[u8; 8] = b"QUORSIG1";
const BARRIER: &[u8; 8] = b"QUORBAR2";
/// Without a term.
const BARRIER_1: &[u8; 8] = b"QUORBAR1";

/// Bytes from one place of the vote to the other: never in one sector.
const VOTE_PLACE: u64 = 4096;
/// Bytes of a vote in its place: magic, CRC, number, term, replica, whether it is committed.
const VOTE_LEN: usize = 12 + 8 + 8 + 8 + 1;
/// Stands in a new file, so that a first vote that is cut off is none, and not one that rotted.
const NO_VOTE: SavedVote = SavedVote { term: 0, node: 0, committed: false };

/// Who this replica is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaFile {
    pub(crate) group: String,
    pub(crate) id: u64,
    /// Made with the folder.
    pub(crate) identity: u128,
    /// It takes part in the group, or did.
    pub(crate) joined: bool,
}

#[derive(Debug)]
pub(crate) struct Files {
    folder: PathBuf,
    disk: Disk,
    committed: Mutex<Option<File>>,
    /// The vote's file, which stays open, so that a vote needs no new file, and the number of the newest vote.
    vote: Mutex<Option<(File, u64)>>,
    /// The format version that the store is marked with.
    format: Mutex<FeatureLevel>,
    tables: TableFiles,
}

impl Files {
    pub(crate) fn open(folder: PathBuf, disk: Disk) -> io::Result<Self> {
        let format = Mutex::new(check_format(root_of(&folder), &disk).map_err(io::Error::other)?);
        disk.make_folder(&folder)?;
        disk.make_folder(&folder.join("snapshot"))?;
        let tables = TableFiles::new(folder.join("tables"), disk.clone());
        let files =
            Self { folder, disk, committed: Mutex::new(None), vote: Mutex::new(None), format, tables };
        files.make_vote()?;
        Ok(files)
    }

    /// Opens the files of a replica that may be running.
    pub(crate) fn read_only(folder: PathBuf) -> Self {
        let (disk, format) = (Disk::dry_run(), Mutex::new(FeatureLevel::V1));
        let tables = TableFiles::new(folder.join("tables"), disk.clone());
        Self { folder, disk, committed: Mutex::new(None), vote: Mutex::new(None), format, tables }
    }

    pub(crate) fn folder(&self) -> &std::path::Path {
        &self.folder
    }

    /// Returns a spool for the parts of a snapshot.
    pub(crate) fn spool(&self) -> Spool {
        Spool::in_folder(self.disk.clone(), self.folder.clone())
    }

    pub(super) fn disk(&self) -> &Disk {
        &self.disk
    }

    pub(crate) fn vote(&self) -> io::Result<Option<Vote>> {
        let mut open = lock(&self.vote);
        let file = self.disk.open(&self.folder.join("vote"), false)?;
        // A killed process may have written it and not synced it, and nobody saves the same vote again.
        file.sync_data()?;
        let slots = self.vote_slots()?;
        let newest = slots.iter().flatten().copied().max_by_key(|(number, _)| *number);
        // A crash, corruption or release 0.1.0 may have left it in one slot only.
        if let Some(newest) = newest {
            for (slot, _) in (0..).zip(&slots).filter(|(_, vote)| **vote != Some(newest)) {
                write_vote(&file, slot, newest)?;
                file.sync_data()?;
            }
        }
        let number = newest.map_or(0, |(number, _)| number);
        *open = Some((file, number));
        Ok(newest.filter(|(_, vote)| *vote != NO_VOTE).map(|(_, vote)| vote.into()))
    }

    pub(crate) fn save_vote(&self, vote: &Vote) -> io::Result<()> {
        if KnownBad::VoteNotSaved.is_on() {
            return Ok(());
        }
        if lock(&self.vote).is_none() {
            self.vote()?;
        }
        let mut open = lock(&self.vote);
        let (file, newest) = open.as_mut().expect("it was just opened");
        let number = *newest + 1;
        // The slots take turns, so the one that is overwritten first is never the only durable one. The copy becomes
        // durable with the next vote, which follows when a leader is elected; a second sync would slow every election.
        let saved = (number, SavedVote::from(vote));
        write_vote(file, number % 2, saved)?;
        file.sync_data()?;
        write_vote(file, (number + 1) % 2, saved)?;
        *newest = number;
        Ok(())
    }

    /// Returns the vote in each slot, with its number; `None` for a slot that cannot be read.
    fn vote_slots(&self) -> io::Result<Vec<Option<(u64, SavedVote)>>> {
        let path = self.folder.join("vote");
        let bytes = self.disk.read(&path)?;
        let place = usize::try_from(VOTE_PLACE).expect("a place is small");
        let votes = bytes.chunks(place).map(|bytes| {
            let end = VOTE_LEN.min(bytes.len());
            from_file::<(u64, SavedVote)>(VOTE, &bytes[..end]).ok()
        });
        let votes: Vec<_> = votes.collect();
        if votes.iter().all(Option::is_none) && bytes.iter().any(|byte| *byte != 0) {
            let reason = format!(
                "{}: the vote file is corrupt; move the store aside, restart this replica, and run mqadmin \
                 rejoin",
                path.display()
            );
            return Err(io::Error::new(ErrorKind::InvalidData, reason));
        }
        Ok(votes)
    }

    /// Makes the file of the vote, with its blocks.
    fn make_vote(&self) -> io::Result<()> {
        let path = self.folder.join("vote");
        if self.disk.exists(&path)? && self.disk.open(&path, false)?.len()? == 2 * VOTE_PLACE {
            return Ok(());
        }
        let mut bytes = to_file(VOTE, &(0u64, NO_VOTE));
        bytes.resize(usize::try_from(VOTE_PLACE).expect("a slot is small"), 0);
        self.disk.replace(&path, &bytes.repeat(2))
    }

    pub(crate) fn replica(&self) -> io::Result<Option<ReplicaFile>> {
        self.read("replica", REPLICA)
    }

    pub(crate) fn save_replica(&self, replica: &ReplicaFile) -> io::Result<()> {
        self.save("replica", REPLICA, replica)
    }

    /// Marks the store with the format version of an image before the image is written, so that an older release
    /// rejects the store instead of dropping the tables that it does not know.
    fn raise_format(&self, image: &StateImage) -> io::Result<()> {
        let mut format = lock(&self.format);
        if *format == FeatureLevel::V1
            && let Some(bytes) = self.read_bytes(&self.folder.join("replica"))?
            && bytes.starts_with(REPLICA_1)
        {
            self.save_replica(&decode(REPLICA, &bytes)?)?;
        }
        if *format < FeatureLevel::HIGHEST {
            let level = image.metadata.feature_level().map_err(io::Error::other)?;
            if level > *format {
                save_format(root_of(&self.folder), &self.disk, level)?;
                *format = level;
            }
        }
        Ok(())
    }

    /// Returns the last entry that was known to be committed. A damaged file counts as none: it is a hint.
    pub(crate) fn committed(&self) -> Option<LogId> {
        self.read::<Id>("committed", COMMITTED).ok().flatten().map(LogId::from)
    }

    /// Remembers a committed entry, without a sync. A full disk keeps the one before: openraft would end this replica over an error.
    pub(crate) fn note_committed(&self, id: LogId) -> io::Result<()> {
        let mut open = lock(&self.committed);
        let file = match open.take() {
            Some(file) => Ok(file),
            None => self.disk.open(&self.folder.join("committed"), true),
        };
        let written =
            file.and_then(|file| open.insert(file).write_all_at(&to_file(COMMITTED, &Id::from(id)), 0));
        match written {
            Err(error) if lacks_room(&error) => Ok(()),
            other => other,
        }
    }

    /// Returns the position below which no leader needs the log. A corrupt file counts as 0, which only delays.
    pub(crate) fn required_start(&self) -> u64 {
        self.read("start", START).ok().flatten().unwrap_or(0)
    }

    /// Saves that position. It overwrites the file in place, so that it works on a full disk.
    pub(crate) fn save_required_start(&self, position: u64) -> io::Result<()> {
        let file = self.disk.open(&self.folder.join("start"), true)?;
        file.write_all_at(&to_file(START, &position), 0)?;
        file.sync_data()?;
        self.disk.sync_folder(&self.folder)
    }

    /// Returns the image, with all topic deletions that were recorded after it.
    pub(crate) fn image(&self) -> io::Result<Option<StateImage>> {
        let path = self.folder.join("image");
        let Some(bytes) = self.read_large(&path)? else { return Ok(None) };
        let image = self.decode_image(&bytes).map_err(|error| named(&path, error))?;
        let deleted: Vec<(Topic, u64)> = self.read("deleted", DELETED)?.unwrap_or_default();
        let mut forgotten = image.forgotten_since(PhysicalOffset(0));
        let later = deleted.into_iter().filter(|(_, at)| *at >= image.position);
        forgotten.extend(later.map(|(topic, at)| (topic, PhysicalOffset(at))));
        forgotten.sort_by(|one, other| (one.1, &one.0).cmp(&(other.1, &other.0)));
        forgotten.dedup();
        Ok(Some(image.with_forgotten(&forgotten)))
    }

    /// Records which topics were deleted, and where, without writing an image. Returns `false` before the first
    /// image, which must then record them.
    pub(crate) fn save_deletions(&self, forgotten: &[(Topic, PhysicalOffset)]) -> io::Result<bool> {
        if !self.disk.exists(&self.folder.join("image"))? {
            return Ok(false);
        }
        let deleted: Vec<(&Topic, u64)> = forgotten.iter().map(|(topic, at)| (topic, at.0)).collect();
        self.disk.replace_without_backup(&self.folder.join("deleted"), &to_file(DELETED, &deleted))?;
        Ok(true)
    }

    fn decode_image(&self, bytes: &Bytes) -> io::Result<StateImage> {
        if is_split(bytes) { self.tables.join(bytes) } else { decode_snapshot(bytes) }
    }

    fn write_image(&self, path: &Path, image: &StateImage) -> io::Result<()> {
        self.raise_format(image)?;
        self.tables.save(path, IMAGE, image)?;
        self.remove_unused_tables()
    }

    fn remove_unused_tables(&self) -> io::Result<()> {
        self.tables.remove_unused(|| {
            let snapshots = self.snapshots()?.into_iter().map(|(_, path)| path);
            Ok(snapshots.chain([self.folder.join("image")]).collect())
        })
    }

    pub(crate) fn save_image(&self, image: &StateImage) -> io::Result<()> {
        self.write_image(&self.folder.join("image"), image)
    }

    /// Returns the content of the snapshot file of the segment at `base`.
    pub(crate) fn snapshot_bytes(&self, base: PhysicalOffset) -> io::Result<Option<Bytes>> {
        self.read_large(&self.snapshot_path(base))
    }

    pub(crate) fn has_snapshot(&self, base: PhysicalOffset) -> io::Result<bool> {
        self.disk.exists(&self.snapshot_path(base))
    }

    /// Returns whether the snapshot of the segment at `base` is there and can be read.
    pub(crate) fn has_whole_snapshot(&self, base: PhysicalOffset) -> io::Result<bool> {
        match self.snapshot(base) {
            Err(error) if !lacks_room(&error) => Ok(false),
            read => Ok(read?.is_some()),
        }
    }

    /// Returns the last segment behind `min`, and not behind `to`, whose snapshot can be read: without it a log that begins there is not
    /// opened again.
    pub(crate) fn last_snapshot(
        &self,
        min: PhysicalOffset,
        to: PhysicalOffset,
    ) -> io::Result<Option<PhysicalOffset>> {
        for (base, _) in self.snapshots()?.into_iter().rev() {
            if base > min && base <= to && self.has_whole_snapshot(base)? {
                return Ok(Some(base));
            }
        }
        Ok(None)
    }

    pub(crate) fn snapshot(&self, base: PhysicalOffset) -> io::Result<Option<StateImage>> {
        Ok(self.stored_snapshot(base)?.map(|(image, _)| image))
    }

    /// Returns the snapshot of the segment at `base`, and its bytes as they are sent to others.
    pub(crate) fn whole_snapshot(&self, base: PhysicalOffset) -> io::Result<Option<(StateImage, Image)>> {
        Ok(self.stored_snapshot(base)?.map(|(image, bytes)| {
            let bytes = if is_split(&bytes) { image.to_file(IMAGE, &()) } else { vec![bytes] };
            (image, bytes)
        }))
    }

    /// Returns the snapshot of the segment at `base`, and the content of its file.
    fn stored_snapshot(&self, base: PhysicalOffset) -> io::Result<Option<(StateImage, Bytes)>> {
        let Some(bytes) = self.snapshot_bytes(base)? else { return Ok(None) };
        let image = self.decode_image(&bytes).map_err(|error| {
            if lacks_room(&error) {
                return error;
            }
            named(&self.snapshot_path(base), error)
        })?;
        Ok(Some((image, bytes)))
    }

    /// Likewise, but where that snapshot cannot be read, returns the next one that can: who is sent a snapshot can begin with
    /// any later one.
    pub(crate) fn snapshot_from(&self, base: PhysicalOffset) -> io::Result<Option<(StateImage, Image)>> {
        let damage = match self.whole_snapshot(base) {
            Err(error) if !lacks_room(&error) => error,
            read => return read,
        };
        let path = self.snapshot_path(base);
        error!(
            path = %path.display(),
            error = %damage,
            "cannot read a snapshot; trying the next one"
        );
        match self.snapshots()?.into_iter().find(|(later, _)| *later > base) {
            Some((later, _)) => self.snapshot_from(later),
            None => Err(damage),
        }
    }

    pub(crate) fn save_snapshot(&self, image: &StateImage) -> io::Result<()> {
        self.write_image(&self.snapshot_path(PhysicalOffset(image.position)), image)
    }

    pub(crate) fn remove_snapshot(&self, base: PhysicalOffset) -> io::Result<()> {
        self.disk.remove(&self.snapshot_path(base))?;
        self.disk.sync_folder(&self.folder.join("snapshot"))
    }

    /// Removes the snapshots of segments below `min`.
    pub(crate) fn remove_snapshots_below(&self, min: PhysicalOffset) -> io::Result<()> {
        let below: Vec<_> = self.snapshots()?.into_iter().filter(|(base, _)| *base < min).collect();
        below.iter().try_for_each(|(_, path)| self.disk.remove(path))?;
        if below.is_empty() { Ok(()) } else { self.remove_unused_tables() }
    }

    /// Returns the segments that have a snapshot, in order, and its file.
    fn snapshots(&self) -> io::Result<Vec<(PhysicalOffset, PathBuf)>> {
        let paths = self.disk.list(&self.folder.join("snapshot"))?.into_iter();
        let of_segments = paths.filter_map(|path| {
            let base = path.file_name()?.to_str()?.parse::<u64>().ok()?;
            Some((PhysicalOffset(base), path))
        });
        Ok(of_segments.collect())
    }

    pub(crate) fn install(&self) -> io::Result<Option<StateImage>> {
        let path = self.folder.join("install");
        let image = self.read_large(&path)?.as_ref().map(decode_snapshot);
        image.transpose().map_err(|error| named(&path, error))
    }

    pub(crate) fn save_install(&self, image: &StateImage) -> io::Result<()> {
        self.raise_format(image)?;
        self.disk.replace_with_parts(&self.folder.join("install"), &image.to_file(IMAGE, &()))
    }

    pub(crate) fn remove_install(&self) -> io::Result<()> {
        self.remove("install")
    }

    /// Returns the entry that this replica must have again before it votes for who lacks it.
    pub(crate) fn barrier(&self) -> io::Result<Option<LogId>> {
        match self.read("barrier", BARRIER) {
            Err(error) if error.kind() == ErrorKind::InvalidData => {
                let index: Option<LogIndex> = self.read("barrier", BARRIER_1)?;
                Ok(index.map(|index| log_id(u64::MAX, index.0)))
            }
            read => Ok(read?.map(|id: Id| id.into())),
        }
    }

    pub(crate) fn save_barrier(&self, id: LogId) -> io::Result<()> {
        self.save("barrier", BARRIER, &Id::from(id))
    }

    pub(crate) fn remove_barrier(&self) -> io::Result<()> {
        self.remove("barrier")
    }

    pub(super) fn rebuild(&self) -> io::Result<Option<u64>> {
        self.read("rebuild", REBUILD)
    }

    pub(super) fn save_rebuild(&self, number: u64) -> io::Result<()> {
        self.save("rebuild", REBUILD, &number)
    }

    pub(super) fn remove_rebuild(&self) -> io::Result<()> {
        self.remove("rebuild")
    }

    pub(crate) fn excluded(&self) -> io::Result<BTreeSet<u128>> {
        Ok(self.read("excluded", EXCLUDED)?.unwrap_or_default())
    }

    pub(crate) fn save_excluded(&self, identities: &BTreeSet<u128>) -> io::Result<()> {
        self.save("excluded", EXCLUDED, identities)
    }

    /// Returns why this store must not serve again, if it is fenced.
    pub(crate) fn fenced(&self) -> io::Result<Option<String>> {
        self.read_text("fenced")
    }

    pub(crate) fn save_fenced(&self, reason: &str) -> io::Result<()> {
        self.disk.replace_without_backup(&self.folder.join("fenced"), reason.as_bytes())
    }

    pub(crate) fn is_removed(&self) -> io::Result<bool> {
        self.disk.exists(&self.folder.join("removed"))
    }

    pub(crate) fn save_removed(&self, is_removed: bool) -> io::Result<()> {
        match (self.is_removed()?, is_removed) {
            (false, true) => self.disk.replace_without_backup(&self.folder.join("removed"), &[]),
            (true, false) => self.remove("removed"),
            _ => Ok(()),
        }
    }

    /// Returns why this replica has stopped taking part, if it has found two histories.
    pub(crate) fn divergence(&self) -> io::Result<Option<String>> {
        self.read_text("diverged")
    }

    pub(crate) fn save_divergence(&self, reason: &str) -> io::Result<()> {
        self.disk.replace_without_backup(&self.folder.join("diverged"), reason.as_bytes())
    }

    pub(crate) fn remove_divergence(&self) -> io::Result<()> {
        self.remove("diverged")
    }

    /// Returns 0 if the file is missing or corrupt. The current election timeout then applies.
    pub(crate) fn longest_grant_ms(&self) -> u64 {
        self.read("grant", GRANT).ok().flatten().unwrap_or(0)
    }

    pub(crate) fn save_longest_grant_ms(&self, ms: u64) -> io::Result<()> {
        self.disk.replace_without_backup(&self.folder.join("grant"), &to_file(GRANT, &ms))
    }

    /// Returns no runs if the file is missing or corrupt. The store then counts as reverted if another replica has seen it.
    pub(crate) fn runs(&self) -> Runs {
        self.read("runs", RUNS).ok().flatten().unwrap_or_default()
    }

    pub(crate) fn save_runs(&self, runs: &Runs) -> io::Result<()> {
        self.disk.replace_without_backup(&self.folder.join("runs"), &to_file(RUNS, runs))
    }

    /// Returns no sightings if the file is missing or corrupt.
    pub(crate) fn sightings(&self) -> Sightings {
        self.read("sightings", SIGHTINGS).ok().flatten().unwrap_or_default()
    }

    /// Overwrites the file in place. Without `syncs`, its length must stay the same.
    pub(crate) fn save_sightings(&self, sightings: &Sightings, syncs: bool) -> io::Result<()> {
        let (file, bytes) =
            (self.disk.open(&self.folder.join("sightings"), true)?, to_file(SIGHTINGS, sightings));
        file.write_all_at(&bytes, 0)?;
        if syncs {
            file.set_len(bytes.len() as u64)?;
            file.sync_data()?;
            self.disk.sync_folder(&self.folder)?;
        }
        Ok(())
    }

    fn read_text(&self, name: &str) -> io::Result<Option<String>> {
        Ok(self.read_bytes(&self.folder.join(name))?.map(|text| String::from_utf8_lossy(&text).into_owned()))
    }

    fn snapshot_path(&self, base: PhysicalOffset) -> PathBuf {
        self.folder.join("snapshot").join(format!("{:020}", base.0))
    }

    fn read<T: DeserializeOwned>(&self, name: &str, magic: &[u8; 8]) -> io::Result<Option<T>> {
        let path = self.folder.join(name);
        let Some(bytes) = self.read_bytes(&path)? else { return Ok(None) };
        decode(magic, &bytes).map(Some).map_err(|error| named(&path, error))
    }

    fn read_bytes(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        if_found(self.disk.read(path))
    }

    fn read_large(&self, path: &Path) -> io::Result<Option<Bytes>> {
        if_found(self.disk.read_or_map(path))
    }

    fn save<T: Serialize>(&self, name: &str, magic: &[u8; 8], value: &T) -> io::Result<()> {
        self.disk.replace(&self.folder.join(name), &to_file(magic, value))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.disk.remove(&self.folder.join(name))?;
        self.disk.sync_folder(&self.folder)
    }
}

fn if_found<T>(read: io::Result<T>) -> io::Result<Option<T>> {
    match read {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => read.map(Some),
    }
}

fn named(path: &Path, error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

fn root_of(folder: &std::path::Path) -> &std::path::Path {
    folder.parent().expect("the directory `raft` is inside a store")
}

fn write_vote(file: &File, slot: u64, vote: (u64, SavedVote)) -> io::Result<()> {
    let bytes = to_file(VOTE, &vote);
    assert!(bytes.len() as u64 <= VOTE_PLACE, "a vote fits its slot");
    file.write_all_at(&bytes, slot * VOTE_PLACE)
}

/// Decodes a snapshot as it is sent.
pub(crate) fn decode_snapshot(bytes: &Bytes) -> io::Result<StateImage> {
    let magic = if bytes.starts_with(IMAGE_2) { IMAGE_2 } else { IMAGE };
    StateImage::from_file(magic, bytes).map(|(image, ())| image)
}

/// Decodes a file that has `magic`, or the magic of the same layout in format version 1.
fn decode<T: DeserializeOwned>(magic: &[u8; 8], bytes: &[u8]) -> io::Result<T> {
    from_file(if magic == REPLICA && bytes.starts_with(REPLICA_1) { REPLICA_1 } else { magic }, bytes)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_base::env::Faults;

    use super::*;

    #[test]
    fn a_first_vote_that_is_cut_off_is_none() {
        let folder = tempfile::tempdir().unwrap();
        let faults = Arc::new(Faults::default());
        let open = |disk| Files::open(folder.path().join("raft"), disk).unwrap();
        let files = open(Disk::faulty(Arc::clone(&faults)));
        faults.die_after(1);
        assert!(files.save_vote(&Vote::new(7, 3)).is_err());
        let files = open(Disk::real());
        assert_eq!(files.vote().unwrap(), None);
        for vote in [Vote::new(7, 3), Vote::new_committed(7, 3)] {
            files.save_vote(&vote).unwrap();
            assert_eq!(files.vote().unwrap(), Some(vote));
        }
        // Both places: one of them had an acknowledged vote.
        let file = Disk::real().open(&folder.path().join("raft/vote"), false).unwrap();
        [20, 20 + VOTE_PLACE].into_iter().for_each(|at| file.write_all_at(&[9], at).unwrap());
        assert!(files.vote().is_err());
    }

    #[test]
    fn corruption_of_either_slot_does_not_restore_the_previous_vote() {
        let folder = tempfile::tempdir().unwrap();
        let open = || Files::open(folder.path().join("raft"), Disk::real()).unwrap();
        for term in 1..=2 {
            let vote = Vote::new(term, 3);
            open().save_vote(&vote).unwrap();
            // Each start repairs the corrupt slot, so the other one may fail next.
            for at in [20, 20 + VOTE_PLACE, 20] {
                let file = Disk::real().open(&folder.path().join("raft/vote"), false).unwrap();
                file.write_all_at(&[0xff], at).unwrap();
                assert_eq!(open().vote().unwrap(), Some(vote), "byte {at}");
            }
        }
    }

    #[test]
    fn the_files_of_format_version_5_are_read() {
        let (folder, disk) = (tempfile::tempdir().unwrap(), Disk::real());
        let files = Files::open(folder.path().join("raft"), disk.clone()).unwrap();
        disk.replace(
            &files.folder().join("grant"),
            b"QUORGRA1\x6d\x8c\xa3\xc4\x2c\x01\x00\x00\x00\x00\x00\x00",
        )
        .unwrap();
        disk.replace(&files.folder().join("diverged"), b"a reason").unwrap();
        assert_eq!((files.longest_grant_ms(), files.divergence().unwrap()), (300, Some("a reason".into())));
    }

    #[test]
    fn the_files_of_format_version_6_are_read() {
        let (folder, disk) = (tempfile::tempdir().unwrap(), Disk::real());
        let files = Files::open(folder.path().join("raft"), disk.clone()).unwrap();
        disk.replace(&files.folder().join("runs"), b"QUORRUN1\x3e\xa5\x7e\x8f\x01\x00\x00\x00\x00\x00\x00\x00\x07\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x02\x00\x00\x00\x00\x00\x00\x00\x03\x00\x00\x00\x00\x00\x00\x00\x00\x10\x00\x00\x00\x00\x00\x00\x01\x05\x00\x00\x00\x00\x00\x00\x00").unwrap();
        disk.replace(&files.folder().join("sightings"), b"QUORSIG1\x9e\xfc\x4d\x26\x01\x00\x00\x00\x00\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x07\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x02\x00\x00\x00\x00\x00\x00\x00\x03\x00\x00\x00\x00\x00\x00\x00\x00\x10\x00\x00\x00\x00\x00\x00").unwrap();
        let mark = crate::raft::types::Mark { identity: 7, run: 2, nonce: 3, position: 4096 };
        assert_eq!(files.runs(), Runs { marks: vec![mark], reverted_from: Some(5) });
        assert_eq!(files.sightings(), [(1, mark)]);
    }

    /// A process that was killed had written it and not synced it, and the next one goes by it.
    #[test]
    fn a_vote_that_was_read_survives_the_power() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("raft");
        let faults = Arc::new(Faults::with_power());
        let disk = Disk::faulty(Arc::clone(&faults));
        drop(Files::open(path.clone(), disk.clone()).unwrap());
        let vote = Vote::new(7, 3);
        let bytes = to_file(VOTE, &(1u64, SavedVote::from(&vote)));
        disk.open(&path.join("vote"), false).unwrap().write_all_at(&bytes, VOTE_PLACE).unwrap();
        assert_eq!(Files::open(path.clone(), disk).unwrap().vote().unwrap(), Some(vote));
        faults.die();
        faults.lose_power(|| true).unwrap();
        assert_eq!(Files::open(path, Disk::real()).unwrap().vote().unwrap(), Some(vote));
    }
}
