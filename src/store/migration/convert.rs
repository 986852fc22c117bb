//! Makes an ordinary store of one that Apache's DLedger mode wrote.
//!
//! Messages keep everything but their position. The new log is written to a folder of another name, which gets its own when all
//! is durable. Queues and index are made by whoever opens it: the file `abort` says that they are missing.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use quorate_base::env::{Disk, NewFolder};
use quorate_base::message::{BLANK_MIN, Record, patch_record};
use quorate_base::model::{PhysicalOffset, Topic};

use super::dledger::{DledgerStore, End, LedgerId, LeftOut};
use super::new_store::{NewStore, lock_file};
use crate::common::config::StoreConfig;
use crate::files::batch_queues::refuse_batch_queues;
use crate::files::consume_queue::queues::{Span, list_found, positions_in};
use crate::files::consume_queue::{ENTRY_LEN, QueueEntry, entries_of_deleted};
use crate::files::segment::{Segment, base_of};
use crate::record::{has_queue, light};
use crate::{Error, LIGHT_QUEUE, Result};

/// Bytes that are written at a time.
const WRITE_BYTES: usize = 4 << 20;
/// Where `timercheck` has the second of its offsets (`masterTimerQueueOffset`).
const TIMER_MASTER_OFFSET_AT: u64 = 24;

/// What was found in a store, and went into the new one if one was made.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Converted {
    /// Messages.
    pub messages: u64,
    /// Bytes of their records.
    pub bytes: u64,
    /// Topics that have messages.
    pub topics: usize,
    /// When the first was stored, milliseconds since 1970.
    pub first_stored_ms: Option<i64>,
    /// When the last was stored.
    pub last_stored_ms: Option<i64>,
    /// The last entry. Of the members of a group, the one with the highest term here, and of these the one with the highest
    /// index, has every message that was acknowledged.
    pub last_entry: Option<LedgerId>,
    /// What stands behind the last message, if it is not zero.
    pub left_out: Option<LeftOut>,
}

impl DledgerStore {
    /// Reads everything and writes nothing.
    pub fn examine(&self, progress: &mut dyn FnMut(u64)) -> Result<Converted> {
        let served = self.served()?;
        let mut tally = Tally::default();
        let end = self.read(progress, |record, _| {
            if served.has(record) {
                tally.add(record);
            }
            Ok(())
        })?;
        Ok(tally.finish(end))
    }

    /// Refuses a store with messages that only Apache's broker can read, and says which.
    pub fn check_queues(&self) -> Result<()> {
        refuse_batch_queues(&self.root, &self.disk, self.first_position())
    }

    /// Refuses what [`DledgerStore::convert`] would refuse before it writes anything.
    pub fn check(&self, to: &Path) -> Result<()> {
        self.check_queues()?;
        let folder = NewFolder::plan(to, &self.disk).map_err(|error| Error::io("create", to, error))?;
        let from = std::path::absolute(&self.root).map_err(|error| Error::io("find", &self.root, error))?;
        if folder.name().starts_with(&from) {
            let reason = "is inside the source store; choose another directory".into();
            return Err(Error::Corrupt { path: to.to_owned(), reason });
        }
        // The queues and the index take the space of DLedger's entry headers.
        NewStore::check_space(to, self.bytes(), &self.config(to), &self.disk)
    }

    fn config(&self, to: &Path) -> StoreConfig {
        StoreConfig { segment_bytes: self.file_bytes(), ..StoreConfig::new(to.to_owned()) }
    }

    /// Makes an ordinary store in `to`, which must be empty or absent. What an earlier call left unfinished is replaced.
    ///
    /// Takes all whole entries, as this member would commit them if it led: which of the last ones had a majority is not
    /// known for sure, since the check point is written every 3 s only.
    pub fn convert(&self, to: &Path, progress: &mut dyn FnMut(u64)) -> Result<Converted> {
        self.check(to)?;
        let directory = NewStore::create(to, self.bytes(), &self.config(to), &self.disk)?;
        let partial = directory.path();
        let _lock = lock_file(partial, "lock", &self.disk)?;
        write(&self.disk, &partial.join("abort"), b"being converted")?;
        let served = self.served()?;
        let mut log = NewLog::create(self, partial.join("commitlog"))?;
        let mut tally = Tally::default();
        let end = self.read(progress, |record, bytes| {
            if !served.has(record) {
                return Ok(());
            }
            tally.add(record);
            log.append(record, bytes)
        })?;
        log.finish()?;
        copy_config(&self.disk, &self.root, partial)?;
        self.keep_queue_ends(&tally, &partial.join("consumequeue"))?;
        directory.finish()?;
        Ok(tally.finish(end))
    }

    /// Finds out which messages the old broker still served.
    fn served(&self) -> Result<Served> {
        if !self.was_closed()? {
            // Its queues may lack anything.
            return Ok(Served::default());
        }
        let positions = positions_in(&self.disk, &self.root.join("consumequeue"))?;
        let known = positions.values().flat_map(BTreeMap::values).map(|queue| queue.last).max();
        Ok(Served { positions, known: known.unwrap_or_default() })
    }

    /// Makes queues whose messages are all deleted go on where they ended: consumers' offsets are there.
    fn keep_queue_ends(&self, tally: &Tally, to: &Path) -> Result<()> {
        let log_min = self.first_position();
        let list = |folder: &Path| self.disk.list(folder).map_err(|error| Error::io("list", folder, error));
        for topic_folder in list(&self.root.join("consumequeue"))? {
            let Some(topic) = topic_folder.file_name().and_then(|name| name.to_str()) else { continue };
            for queue_folder in list_found(&self.disk, &topic_folder)? {
                let Some(name) = queue_folder.file_name().and_then(|name| name.to_str()) else { continue };
                let Some(queue_id) = name.parse().ok().filter(|id| has_queue(topic, *id)) else { continue };
                if tally.has(topic, queue_id) {
                    continue;
                }
                // The last file may have been made and not yet written to.
                for path in list(&queue_folder)?.iter().rev().filter(|path| base_of(path).is_some()) {
                    let old = self.disk.read(path).map_err(|error| Error::io("read", path, error))?;
                    if let Some(new) = expired(&old, log_min) {
                        let folder = to.join(topic).join(name);
                        let failed = |error| Error::io("create directory", &folder, error);
                        self.disk.make_folder_unsynced(&folder).map_err(failed)?;
                        write(&self.disk, &folder.join(path.file_name().unwrap_or_default()), &new)?;
                        break;
                    }
                }
            }
        }
        Ok(())
    }
}

/// Tells messages that consumers could get from those of deleted topics, which are in the log, too. They would come back, and Apache's broker
/// would lose new ones that have their places.
#[derive(Debug, Default)]
struct Served {
    /// Where the first and the last message of each queue stand, if it has one.
    positions: HashMap<Topic, BTreeMap<u32, Span>>,
    /// What stands before this is in its queue, unless that was deleted. Later ones may not have been known to be committed.
    known: PhysicalOffset,
}

impl Served {
    fn has(&self, record: &Record<'_>) -> bool {
        let has_queue = record.sys_flag.is_queued() && has_queue(record.topic, record.queue_id);
        // Light queues may have what its own topic has lost.
        if !has_queue || !light::places(record).is_empty() {
            return true;
        }
        let position = record.physical_offset;
        let queue = self.positions.get(record.topic).and_then(|queues| queues.get(&record.queue_id));
        queue.map_or(position >= self.known, |queue| position >= queue.first)
    }
}

/// Returns a queue file with as many entries as `old` has for messages before `log_min`, all of deleted messages; `None` if
/// there is no entry.
fn expired(old: &[u8], log_min: PhysicalOffset) -> Option<Vec<u8>> {
    let (entries, _) = old.as_chunks::<ENTRY_LEN>();
    let is_expired = |entry: &QueueEntry| entry.size > 0 && entry.position < log_min;
    let count = entries.iter().map(QueueEntry::from_bytes).take_while(is_expired).count();
    let mut new = entries_of_deleted(count);
    new.resize(old.len(), 0);
    (count > 0).then_some(new)
}

/// Copies a folder of small files, not durably.
fn copy_folder(disk: &Disk, from: &Path, to: &Path) -> Result<()> {
    disk.make_folder_unsynced(to).map_err(|error| Error::io("create directory", to, error))?;
    for path in disk.list(from).map_err(|error| Error::io("list", from, error))? {
        let Some(name) = path.file_name() else { continue };
        match disk.read(&path) {
            Ok(content) => write(disk, &to.join(name), &content)?,
            Err(error) if error.kind() == ErrorKind::IsADirectory => {
                copy_folder(disk, &path, &to.join(name))?
            }
            Err(error) => return Err(Error::io("read", &path, error)),
        }
    }
    Ok(())
}

/// Copies the tables of a store whose log gets other positions.
pub(crate) fn copy_config(disk: &Disk, from: &Path, to: &Path) -> Result<()> {
    let to = to.join("config");
    copy_folder(disk, &from.join("config"), &to)?;
    // It says which timer messages are in the wheel, whose files lead to positions and are left behind. A Java broker takes the lower
    // of two offsets, so it puts all messages in again; ours reads the first one, which says what is delivered.
    let path = to.join("timercheck");
    let failed = |error| Error::io("update", &path, error);
    if disk.exists(&path).map_err(failed)? {
        let file = disk.open(&path, false).map_err(failed)?;
        file.write_all_at(&0i64.to_be_bytes(), TIMER_MASTER_OFFSET_AT).map_err(failed)?;
    }
    Ok(())
}

fn write(disk: &Disk, path: &Path, content: &[u8]) -> Result<()> {
    disk.open(path, true)
        .and_then(|file| file.write_all_at(content, 0))
        .map_err(|error| Error::io("write", path, error))
}

/// Counts what is read.
#[derive(Debug, Default)]
struct Tally {
    found: Converted,
    /// Queues with a message, by topic.
    queues: HashMap<String, HashSet<u32>>,
}

impl Tally {
    fn add(&mut self, record: &Record<'_>) {
        self.found.messages += 1;
        self.found.bytes += record.total_size as u64;
        self.found.first_stored_ms.get_or_insert(record.store_timestamp);
        self.found.last_stored_ms = Some(record.store_timestamp);
        if record.sys_flag.is_queued() {
            self.put(record.topic, record.queue_id);
        }
        for (topic, _) in light::places(record) {
            self.put(topic.as_str(), LIGHT_QUEUE.0);
        }
    }

    fn put(&mut self, topic: &str, queue_id: u32) {
        match self.queues.get_mut(topic) {
            Some(queues) => {
                queues.insert(queue_id);
            }
            None => {
                self.queues.insert(topic.to_owned(), HashSet::from([queue_id]));
            }
        }
    }

    fn has(&self, topic: &str, queue_id: u32) -> bool {
        self.queues.get(topic).is_some_and(|queues| queues.contains(&queue_id))
    }

    fn finish(self, end: End) -> Converted {
        let topics = self.queues.len();
        Converted { topics, last_entry: end.last, left_out: end.left_out, ..self.found }
    }
}

/// The log that is written.
struct NewLog<'a> {
    disk: &'a Disk,
    folder: PathBuf,
    segment: Segment,
    segment_bytes: u64,
    /// Records that are not yet written.
    waiting: Vec<u8>,
    /// Where they begin.
    from: PhysicalOffset,
}

impl<'a> NewLog<'a> {
    /// Begins where the old log does, so that a queue whose messages are deleted is one here, too.
    fn create(old: &'a DledgerStore, folder: PathBuf) -> Result<Self> {
        let (disk, segment_bytes, from) = (&old.disk, old.file_bytes(), old.first_position());
        disk.make_folder(&folder).map_err(|error| Error::io("create directory", &folder, error))?;
        let segment = Segment::create(disk, &folder, from.0, segment_bytes)?;
        Ok(Self { disk, folder, segment, segment_bytes, waiting: Vec::with_capacity(WRITE_BYTES), from })
    }

    fn append(&mut self, record: &Record<'_>, bytes: &[u8]) -> Result<()> {
        let mut position = self.from.plus(self.waiting.len() as u64);
        if position.plus((bytes.len() + BLANK_MIN) as u64) > self.segment.end() {
            self.write()?;
            self.segment.fill_from(self.from)?;
            self.sync()?;
            position = self.segment.end();
            self.segment = Segment::create(self.disk, &self.folder, position.0, self.segment_bytes)?;
            self.from = position;
        }
        let at = self.waiting.len();
        self.waiting.extend_from_slice(bytes);
        patch_record(&mut self.waiting[at..], record.queue_offset, position, record.store_timestamp);
        if self.waiting.len() >= WRITE_BYTES { self.write() } else { Ok(()) }
    }

    fn write(&mut self) -> Result<()> {
        self.segment.write(self.from, &self.waiting)?;
        self.from = self.from.plus(self.waiting.len() as u64);
        self.waiting.clear();
        Ok(())
    }

    fn sync(&self) -> Result<()> {
        let failed = |error| Error::io("sync segment", self.segment.path(), error);
        self.segment.file().sync_all().map_err(failed)?;
        self.segment.file().drop_cache(0, self.segment_bytes);
        Ok(())
    }

    fn finish(mut self) -> Result<()> {
        self.write()?;
        self.sync()
    }
}
