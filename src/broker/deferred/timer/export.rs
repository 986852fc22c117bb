//! Files with which a Java broker goes on where this one stopped: `timercheck` and `timerlog/`, written when it stops.
//!
//! Source: RocketMQ `TimerMessageStore.recover`, `TimerLog`. Java makes its wheel of units, here one for each message that waits:
//!
//! | at | bytes | |
//! |---|---|---|
//! | 0 | 4 | size, 52 |
//! | 4 | 8 | where the unit before it stands that is for the same slot; -1 if there is none |
//! | 12 | 4 | 1, and 2 more for a message that is to be put in again, as its slot is too far ahead |
//! | 16 | 8 | when it was written, milliseconds since 1970; here the first slot |
//! | 24 | 4 | how much later its slot is, in milliseconds |
//! | 28 | 12 | position and size of the record |
//! | 40 | 12 | hash of the topic, for statistics only, and nothing |
//!
//! Java goes on in the queue behind the message of the last unit. So there is one more, for the last record that was read
//! here, in a slot whose time is over, of which Java reads nothing.
//!
//! A broker of ours removes them, and Java's own, when it has taken over what they say: they are true until then. A killed one leaves none,
//! and Java delivers all timer messages again that are still retained.

use std::collections::HashMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::env::{Disk, File};
use quorate_base::message::Record;
use quorate_base::model::{QueueId, QueueOffset, Topic, system_topic};
use quorate_config::BrokerConfig;
use quorate_store::QueueEntry;

use super::schedule;
use super::wheel::Timer;
use crate::cluster::timer_checkpoint::{self, CheckPoint};
use crate::context::{Context, blocking};
use crate::deferred::state::Deferred;
use crate::error::Error;

const FOLDER: &str = "timerlog";
/// While it is being written.
const NEW_FOLDER: &str = "timerlog.new";
/// Also of its snapshots, with a number behind it.
const WHEEL: &str = "timerwheel";
const UNIT_BYTES: usize = 52;
/// What stands behind the last unit of a full file: what is left of it, 8 bytes of nothing, and the magic.
const BLANK_BYTES: usize = 16;
const BLANK_MAGIC: u32 = 0xBBCC_DDEE ^ (1_880_681_586 + 8);
const MAGIC: u32 = 1;
const MAGIC_ROLL: u32 = 1 << 1;
/// Messages for more than so many slots ahead are put in again (`timerRollWindowSlot`), here after half of it.
const ROLL_SLOTS: i64 = 2 * 24 * 3600;
/// What is later than so many slots comes first of all. Java passes over those that are 7 times as old when it starts.
const LATE_SLOTS: i64 = 24 * 3600;
/// How long a broker that stops may look for what waits; after that a Java broker reads all that is retained.
const LOOK_MAX: Duration = Duration::from_secs(5);
/// Queue entries that are read at a time.
const BLOCK_ENTRIES: usize = 256;
/// Bytes that are written at a time.
const WRITE_BYTES: usize = 1 << 20;

/// Writes the files for all that waits.
pub(super) async fn save(deferred: &Arc<Deferred>) -> Result<(), Error> {
    let deferred = Arc::clone(deferred);
    blocking(move || {
        let (scanned, mut waiting) = {
            let wheel = deferred.timers.wheel();
            (wheel.loaded(), wheel.due(i64::MAX, usize::MAX))
        };
        if scanned.0 == 0 {
            return Ok(());
        }
        let mut found = Vec::with_capacity(waiting.len());
        let began = deferred.context.clock.instant();
        waiting.sort_unstable_by_key(|timer| timer.offset);
        let mut block = Block::default();
        let read = |offset| entries(&deferred.context, offset);
        for timer in waiting {
            if deferred.context.clock.elapsed(began) > LOOK_MAX {
                return Err(Error::System(format!(
                    "too many pending timer messages to locate within {} s",
                    LOOK_MAX.as_secs()
                )));
            }
            if let Some(entry) = block.entry(timer.offset, read)?
                && !is_left_out(&deferred, timer)?
            {
                found.push((timer.due_ms, entry));
            }
        }
        let last = block.entry(QueueOffset(scanned.0 - 1), read)?;
        let config = deferred.context.config();
        let files = Files {
            root: &config.store_path_root_dir,
            config: &config.config_folder(),
            disk: &deferred.context.disk,
            file_bytes: config.mapped_file_size_timer_log.into(),
        };
        let slots = Slots::new(
            found.iter().map(|(due_ms, _)| *due_ms).min(),
            deferred.context.clock.now_ms(),
            &config,
        );
        // Java removes a file when the message of its last unit is gone.
        found.sort_unstable_by_key(|(_, entry)| entry.position);
        let version = deferred.context.metadata.topics().version();
        let check_point = CheckPoint { next_slot_ms: slots.next_ms, scanned, version };
        let written = files.write(&found, last, &slots, &check_point);
        written.map_err(|error| Error::System(format!("cannot write timerlog for Apache RocketMQ: {error}")))
    })
    .await
}

/// Removes the files, Java's own, too: without any of them a Java broker reads all that is retained.
pub(super) fn remove(root: &Path, config: &Path, disk: &Disk) -> io::Result<()> {
    disk.remove(&config.join(timer_checkpoint::FILE))?;
    disk.remove_folder(&root.join(FOLDER))?;
    disk.remove_folder(&root.join(NEW_FOLDER))?;
    for path in disk.list(root)? {
        if path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(WHEEL)) {
            disk.remove(&path)?;
        }
    }
    Ok(())
}

/// Which slot of Java's wheel a message is put into. Times in milliseconds since 1970.
struct Slots {
    precision_ms: i64,
    /// Start of the present one.
    now_ms: i64,
    /// Start of the first one.
    next_ms: i64,
}

impl Slots {
    fn new(first_due_ms: Option<i64>, now_ms: i64, config: &BrokerConfig) -> Self {
        // Java knows no others. Source: RocketMQ `MessageStoreConfig.setTimerPrecisionMs`.
        let wanted_ms = schedule::precision_ms(config);
        let precision_ms = [1000, 500, 200].into_iter().find(|known| wanted_ms >= *known).unwrap_or(100);
        let late_ms = now_ms - LATE_SLOTS * precision_ms;
        let next_ms = first_due_ms.map_or(now_ms, |due_ms| due_ms.clamp(late_ms, now_ms));
        let start = |ms: i64| ms.div_euclid(precision_ms) * precision_ms;
        Self { precision_ms, now_ms: start(now_ms), next_ms: start(next_ms) }
    }

    /// Returns the unit's magic, and the start of the slot.
    fn of(&self, due_ms: i64) -> (u32, i64) {
        if due_ms - self.now_ms >= ROLL_SLOTS * self.precision_ms {
            return (MAGIC | MAGIC_ROLL, self.now_ms + ROLL_SLOTS / 2 * self.precision_ms);
        }
        (MAGIC, self.next_ms.max(due_ms.div_euclid(self.precision_ms) * self.precision_ms))
    }
}

/// The queue entries that were read last. Each read opens a file, which a million timers cannot afford within [`LOOK_MAX`].
#[derive(Default)]
struct Block {
    first: QueueOffset,
    entries: Vec<QueueEntry>,
}

impl Block {
    fn entry(
        &mut self,
        offset: QueueOffset,
        read: impl FnOnce(QueueOffset) -> Result<Vec<QueueEntry>, Error>,
    ) -> Result<Option<QueueEntry>, Error> {
        let index = offset.0.checked_sub(self.first.0).and_then(|index| usize::try_from(index).ok());
        if let Some(entry) = index.and_then(|index| self.entries.get(index)) {
            return Ok(Some(*entry));
        }
        *self = Self { first: offset, entries: read(offset)? };
        Ok(self.entries.first().copied())
    }
}

fn entries(context: &Context, offset: QueueOffset) -> Result<Vec<QueueEntry>, Error> {
    let queue = context.store().queues().get(&Topic::new(system_topic::TIMER), QueueId(0));
    Ok(queue.map(|queue| queue.entries(offset, BLOCK_ENTRIES)).transpose()?.unwrap_or_default())
}

/// Returns whether a message that waits is recalled, or was put in again behind this one.
fn is_left_out(deferred: &Deferred, timer: Timer) -> Result<bool, Error> {
    if !deferred.timers.wheel().has_exceptions(timer.due_ms) {
        return Ok(false);
    }
    let bytes = deferred.context.own_record(&Topic::new(system_topic::TIMER), QueueId(0), timer.offset)?;
    let record = bytes.as_deref().and_then(|bytes| Record::decode(bytes).ok());
    Ok(record.is_none_or(|record| deferred.timers.wheel().is_left_out(timer, record.properties())))
}

/// Where the files are.
struct Files<'a> {
    root: &'a Path,
    config: &'a Path,
    disk: &'a Disk,
    /// `mappedFileSizeTimerLog`.
    file_bytes: u64,
}

impl Files<'_> {
    /// Replaces Java's files. `waiting` is in the order of the log, `last` the record before `check_point.scanned`.
    fn write(
        &self,
        waiting: &[(i64, QueueEntry)],
        last: Option<QueueEntry>,
        slots: &Slots,
        check_point: &CheckPoint,
    ) -> io::Result<()> {
        remove(self.root, self.config, self.disk)?;
        self.disk.sync_folder(self.config)?;
        if !waiting.is_empty() {
            let new = self.root.join(NEW_FOLDER);
            self.disk.make_folder(&new)?;
            if let Err(error) = self.write_units(&new, waiting, last, slots) {
                let _ = self.disk.remove_folder(&new);
                return Err(error);
            }
            self.disk.rename(&new, &self.root.join(FOLDER))?;
            self.disk.sync_folder(self.root)?;
        }
        self.disk.replace(&self.config.join(timer_checkpoint::FILE), &check_point.to_bytes())
    }

    fn write_units(
        &self,
        folder: &Path,
        waiting: &[(i64, QueueEntry)],
        last: Option<QueueEntry>,
        slots: &Slots,
    ) -> io::Result<()> {
        let mut log = Log::new(self.disk, folder, self.file_bytes);
        let mut last_of_slot = HashMap::new();
        for (due_ms, entry) in waiting {
            let (magic, slot_ms) = slots.of(*due_ms);
            let before = last_of_slot.get(&slot_ms).copied();
            let at = log.append(before, magic, (slots.next_ms, slot_ms), entry)?;
            last_of_slot.insert(slot_ms, at);
        }
        if let Some(last) = last {
            log.append(None, MAGIC, (slots.next_ms, slots.next_ms - slots.precision_ms), &last)?;
        }
        log.finish()
    }
}

/// Units behind each other, in files of one size.
struct Log<'a> {
    disk: &'a Disk,
    folder: &'a Path,
    file_bytes: u64,
    file: Option<File>,
    /// What is not written yet, and where it belongs.
    buffer: Vec<u8>,
    buffer_at: u64,
}

impl<'a> Log<'a> {
    fn new(disk: &'a Disk, folder: &'a Path, file_bytes: u64) -> Self {
        Self { disk, folder, file_bytes, file: None, buffer: Vec::new(), buffer_at: 0 }
    }

    /// Appends a unit that was written at a time for a slot, both in milliseconds; returns where it stands.
    fn append(
        &mut self,
        before: Option<u64>,
        magic: u32,
        (written_ms, slot_ms): (i64, i64),
        entry: &QueueEntry,
    ) -> io::Result<u64> {
        let end = self.buffer_at + self.buffer.len() as u64;
        let room = self.file_bytes - end % self.file_bytes;
        if room < (UNIT_BYTES + BLANK_BYTES) as u64 {
            self.buffer.extend(u32::try_from(room).unwrap_or(u32::MAX).to_be_bytes());
            self.buffer.extend([0; 8]);
            self.buffer.extend(BLANK_MAGIC.to_be_bytes());
            self.write()?;
            self.close()?;
            self.buffer_at = end + room;
        } else if self.buffer.len() >= WRITE_BYTES {
            self.write()?;
        }
        let at = self.buffer_at + self.buffer.len() as u64;
        self.buffer.extend((UNIT_BYTES as u32).to_be_bytes());
        self.buffer.extend(before.unwrap_or(u64::MAX).to_be_bytes());
        self.buffer.extend(magic.to_be_bytes());
        self.buffer.extend(written_ms.to_be_bytes());
        self.buffer.extend(i32::try_from(slot_ms - written_ms).unwrap_or(i32::MAX).to_be_bytes());
        self.buffer.extend(entry.position.0.to_be_bytes());
        self.buffer.extend(entry.size.to_be_bytes());
        self.buffer.extend([0; 12]);
        Ok(at)
    }

    fn write(&mut self) -> io::Result<()> {
        let within = self.buffer_at % self.file_bytes;
        let file = match self.file.take() {
            Some(file) => file,
            None => {
                let name = format!("{:020}", self.buffer_at - within);
                let file = self.disk.open(&self.folder.join(name), true)?;
                file.set_len(self.file_bytes)?;
                file
            }
        };
        file.write_all_at(&self.buffer, within)?;
        self.file = Some(file);
        self.buffer_at += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }

    fn close(&mut self) -> io::Result<()> {
        self.file.take().map_or(Ok(()), |file| file.sync_all())
    }

    fn finish(mut self) -> io::Result<()> {
        self.write()?;
        self.close()?;
        self.disk.sync_folder(self.folder)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use quorate_base::model::{DataVersion, PhysicalOffset};

    use super::*;

    const FILE_BYTES: u64 = 200;
    const NOW_MS: i64 = 100_000_000_000;

    fn number(bytes: &[u8], at: usize) -> i64 {
        i64::from_be_bytes(bytes[at..at + 8].try_into().unwrap())
    }

    fn small(bytes: &[u8], at: usize) -> u32 {
        u32::from_be_bytes(bytes[at..at + 4].try_into().unwrap())
    }

    /// Position and magic of what is in a slot.
    type BySlot = BTreeMap<i64, Vec<(i64, u32)>>;

    /// Reads what Java's `recoverAndRevise` and `dequeue` would, and the position that the last unit has.
    fn read(folder: &Path) -> (BySlot, Option<i64>) {
        let files = Disk::real().list(folder).unwrap();
        let files: Vec<_> = files.iter().map(|path| Disk::real().read(path).unwrap()).collect();
        let (mut slots, mut last) = (BTreeMap::new(), None);
        for (file, bytes) in files.iter().enumerate() {
            assert_eq!(bytes.len() as u64, FILE_BYTES);
            for at in (0..bytes.len()).step_by(UNIT_BYTES) {
                if small(bytes, at + 12) == BLANK_MAGIC || small(bytes, at) != UNIT_BYTES as u32 {
                    break;
                }
                let slot = number(bytes, at + 16) + i64::from(small(bytes, at + 24).cast_signed());
                slots.insert(slot, (file as u64 * FILE_BYTES + at as u64) as i64);
                last = Some(number(bytes, at + 28));
            }
        }
        let chain = |mut at: i64| {
            let mut records = Vec::new();
            while at != -1 {
                let (file, within) = (at as usize / FILE_BYTES as usize, at as usize % FILE_BYTES as usize);
                records.push((number(&files[file], within + 28), small(&files[file], within + 12)));
                at = number(&files[file], within + 4);
            }
            records.reverse();
            records
        };
        (slots.into_iter().map(|(slot, at)| (slot, chain(at))).collect(), last)
    }

    #[test]
    fn neighboring_timers_share_a_read_of_their_queue() {
        let entry = |position| QueueEntry { position: PhysicalOffset(position), size: 9, tags_code: 0 };
        let (mut block, mut reads) = (Block::default(), Vec::new());
        let found = [3, 10, 11, 13, 14, 30, 12, 40].map(|offset| {
            let found = block.entry(QueueOffset(offset), |QueueOffset(first)| {
                reads.push(first);
                Ok(Vec::from_iter((first..first + 4).take_while(|at| (10..32).contains(at)).map(entry)))
            });
            found.unwrap().map_or(0, |entry| entry.position.0)
        });
        assert_eq!(found, [0, 10, 11, 13, 14, 30, 12, 0]);
        assert_eq!(reads, [3, 10, 14, 30, 12, 40]);
    }

    #[test]
    fn java_finds_each_message_in_its_slot() {
        let folder = tempfile::tempdir().unwrap();
        let (root, config) = (folder.path(), folder.path().join("config"));
        let disk = Disk::real();
        disk.make_folder(&config).unwrap();
        for name in ["timerwheel", "timerwheel.104"] {
            disk.replace(&root.join(name), b"of Java").unwrap();
        }
        let entry = |position| QueueEntry { position: PhysicalOffset(position), size: 9, tags_code: 0 };
        let files = Files { root, config: &config, disk: &disk, file_bytes: FILE_BYTES };
        let version = DataVersion::default();
        let check_point = CheckPoint { next_slot_ms: NOW_MS, scanned: QueueOffset(8), version };
        let day_ms = 86_400_000;
        let settings = BrokerConfig { timer_precision_ms: 3000, ..BrokerConfig::default() };
        let slots = Slots::new(Some(NOW_MS), NOW_MS + 700, &settings);
        assert_eq!((slots.precision_ms, slots.now_ms, slots.next_ms), (1000, NOW_MS, NOW_MS));
        let late = Slots::new(Some(NOW_MS - 90 * day_ms), NOW_MS, &settings);
        assert_eq!(late.of(NOW_MS - 80 * day_ms), (1, NOW_MS - day_ms));
        assert_eq!(late.of(NOW_MS + 2 * day_ms), (3, NOW_MS + day_ms), "counted from now on");
        let waiting = [
            (NOW_MS - 90 * day_ms, entry(10)),
            (NOW_MS + 999, entry(20)),
            (NOW_MS + 5000, entry(30)),
            (NOW_MS + 5000, entry(40)),
            (NOW_MS + day_ms, entry(50)),
            (NOW_MS + 2 * day_ms, entry(60)),
            (NOW_MS + 3 * day_ms, entry(70)),
        ];
        files.write(&waiting, Some(entry(80)), &slots, &check_point).unwrap();
        let (found, last) = read(&root.join(FOLDER));
        let expected = BTreeMap::from([
            (NOW_MS - 1000, vec![(80, 1)]),
            (NOW_MS, vec![(10, 1), (20, 1)]),
            (NOW_MS + 5000, vec![(30, 1), (40, 1)]),
            (NOW_MS + day_ms, vec![(50, 1), (60, 3), (70, 3)]),
        ]);
        assert_eq!((found, last), (expected, Some(80)));
        let names = disk.list(root).unwrap();
        assert_eq!(names, [config.clone(), root.join(FOLDER)], "the old wheel is gone");
        let written = disk.read(&config.join(timer_checkpoint::FILE)).unwrap();
        assert_eq!([0, 8, 16, 24].map(|at| number(&written, at)), [NOW_MS, 0, 8, 8]);

        files.write(&[], Some(entry(80)), &slots, &check_point).unwrap();
        assert_eq!(disk.list(root).unwrap(), std::slice::from_ref(&config), "nothing waits");
        remove(root, &config, &disk).unwrap();
        assert!(!disk.exists(&config.join(timer_checkpoint::FILE)).unwrap());
    }
}
