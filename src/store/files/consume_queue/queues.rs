//! All queues of a store: by topic and number, in memory and as folders.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::ErrorKind;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, RwLock};

use quorate_base::env::{Disk, read_lock, write_lock};
use quorate_base::model::{NameMap, PhysicalOffset, QueueId, QueueOffset, Topic, system_topic};

use super::light::LightIndex;
use super::light::ends::LightEnds;
use super::{ConsumeQueue, ENTRY_BYTES, ENTRY_LEN, LOOKED_AT, QueueBounds, QueueEntry};
use crate::files::segment::base_of;
use crate::record::{has_queue, light};
use crate::{Error, Result};

/// Opening a queue that is not cached takes three reads in series, so a start opens several at once.
const LOADERS_MAX: usize = 8;
const TOPICS_PER_LOADER_MIN: usize = 128;
/// A file of the light index is as large as this many files of a queue.
const LIGHT_FILE_FACTOR: u64 = 40;

/// The offsets of queues, and a position below which they have no record.
pub(crate) type Assumed<'a> = HashMap<(&'a str, QueueId), (Range<u64>, PhysicalOffset)>;

/// The next offset of a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueSeed {
    /// The topic.
    pub topic: Topic,
    /// The queue.
    pub queue_id: QueueId,
    /// The offset of its next message.
    pub offset: QueueOffset,
}

/// All queues of a store, by topic and queue id.
#[derive(Debug)]
pub struct ConsumeQueues {
    pub(super) folder: PathBuf,
    file_entries: u64,
    pub(super) disk: Disk,
    /// The queues that have files.
    pub(super) topics: RwLock<NameMap<Topic, Vec<Option<Arc<ConsumeQueue>>>>>,
    /// The number of light queues in `topics`.
    pub(super) light_in_files: AtomicUsize,
    created: AtomicU64,
    pub(crate) light: LightIndex,
    /// New light queues go to `light`. Changed while `topics` is locked.
    pub(super) indexes_light: AtomicBool,
    /// The checkpoint has all light queues in `light`, and their folders are gone.
    pub(super) is_light_saved: AtomicBool,
}

impl ConsumeQueues {
    pub(crate) fn new(folder: PathBuf, file_entries: u64, disk: Disk) -> Self {
        let file_bytes = file_entries * ENTRY_BYTES * LIGHT_FILE_FACTOR;
        let light = LightIndex::new(folder.with_file_name("lightqueues"), disk.clone(), file_bytes);
        // Entries can wait in memory, and any number of queues would use up the spare files.
        let disk = disk.with_spares(None);
        let (topics, light_in_files, created, indexes_light, is_light_saved) = Default::default();
        Self {
            folder,
            file_entries,
            disk,
            topics,
            light_in_files,
            created,
            light,
            indexes_light,
            is_light_saved,
        }
    }

    /// Returns a queue, if a message was ever stored in it.
    pub fn get(&self, topic: &Topic, queue_id: QueueId) -> Option<Arc<ConsumeQueue>> {
        self.find(topic.as_str(), queue_id)
            .or_else(|| is_light(topic, queue_id).then(|| self.light.get(topic.as_str())).flatten())
    }

    fn find(&self, topic: &str, queue_id: QueueId) -> Option<Arc<ConsumeQueue>> {
        let topics = read_lock(&self.topics);
        topics.get(topic)?.get(queue_id.0 as usize)?.clone()
    }

    /// Returns the IDs of a topic's queues.
    pub fn ids(&self, topic: &Topic) -> Vec<QueueId> {
        let topics = read_lock(&self.topics);
        let indexed = (topic.is_light() && self.light.contains(topic.as_str())).then_some(light::QUEUE);
        let queues = topics.get(topic.as_str()).into_iter().flatten().zip(0..);
        indexed
            .into_iter()
            .chain(queues.filter(|(queue, _)| queue.is_some()).map(|(_, id)| QueueId(id)))
            .collect()
    }

    /// Returns whether a topic has a queue, other than one whose offset 0 is at or after a position.
    pub(crate) fn has_queue_before(&self, topic: &Topic, position: PhysicalOffset) -> bool {
        let mut all = self.ids(topic).into_iter().filter_map(|id| self.get(topic, id));
        all.any(|queue| !matches!(queue.entry(QueueOffset(0)), Ok(Some(first)) if first.position >= position))
    }

    /// Returns how many queues with files there have been since the store was opened.
    pub(crate) fn created(&self) -> u64 {
        self.created.load(Ordering::Relaxed)
    }

    /// Returns how many new queues have no directory yet.
    pub(crate) fn unwritten(&self) -> u64 {
        let topics = read_lock(&self.topics);
        let queues = topics.values().flatten().flatten().map(|queue| queue.lock());
        queues.filter(|state| state.written == 0 && !state.tail.is_empty()).count() as u64
    }

    /// Returns how many queues have entries that are not durable.
    pub(crate) fn unsynced(&self) -> usize {
        let topics = read_lock(&self.topics);
        let queues = topics.values().flatten().flatten().map(|queue| queue.lock());
        queues.filter(|state| state.synced < state.max()).count()
    }

    /// Returns all queues, in the order of topic and queue id.
    pub fn all(&self) -> Vec<(Topic, QueueId, Arc<ConsumeQueue>)> {
        let mut all = Vec::new();
        self.visit("", |QueueBounds { topic, queue_id, .. }| {
            all.extend(self.get(&topic, queue_id).map(|queue| (topic, queue_id, queue)));
        });
        all
    }

    /// Calls `each` with the queues whose topics begin with `prefix`, in order. Unlike [`Self::all`], it opens no light queue.
    pub fn visit(&self, prefix: &str, mut each: impl FnMut(QueueBounds)) {
        let mut in_files = (self.in_files_where(|topic| topic.as_str().starts_with(prefix)).into_iter())
            .map(|(topic, queue_id, queue)| QueueBounds {
                topic,
                queue_id,
                min: queue.min_offset(),
                max: queue.max_offset(),
                last: None,
            })
            .peekable();
        self.light.visit(prefix, |light| {
            std::iter::from_fn(|| in_files.next_if(|next| next.topic < light.topic)).for_each(&mut each);
            // It has just moved to the index.
            in_files.next_if(|next| next.topic == light.topic && next.queue_id == light.queue_id);
            each(light);
        });
        in_files.for_each(each);
    }

    /// Returns the light index as of `position`, in constant time. None of its queues may have been deleted at or after it.
    pub fn light_ends(&self, position: PhysicalOffset) -> LightEnds {
        self.light.ends(position)
    }

    /// Calls `each` with the queues that had had a message, in order. Blocks on the disk for those that have grown since.
    pub fn visit_light_ends(
        &self,
        ends: &LightEnds,
        each: impl FnMut(&Topic, QueueOffset) -> std::io::Result<()>,
    ) -> std::io::Result<()> {
        self.light.visit_ends(ends, each)
    }

    /// Returns the queues that have files, in the order of topic and queue id.
    pub fn in_files(&self) -> Vec<(Topic, QueueId, Arc<ConsumeQueue>)> {
        self.in_files_where(|_| true)
    }

    pub(super) fn in_files_where(
        &self,
        is_wanted: impl Fn(&Topic) -> bool,
    ) -> Vec<(Topic, QueueId, Arc<ConsumeQueue>)> {
        let topics = read_lock(&self.topics);
        let mut sorted = Vec::from_iter(topics.iter().filter(|(topic, _)| is_wanted(topic)));
        sorted.sort_unstable_by_key(|(topic, _)| *topic);
        let all = sorted.into_iter().flat_map(|(topic, queues)| {
            (0u32..).zip(queues).filter_map(move |(id, q)| Some((topic.clone(), QueueId(id), q.clone()?)))
        });
        all.collect()
    }

    /// Returns whether no queue has files but those of a topic.
    pub(crate) fn is_empty_without(&self, topic: Option<&Topic>) -> bool {
        let topics = read_lock(&self.topics);
        let others = topics.iter().filter(|(other, _)| Some(*other) != topic);
        others.flat_map(|(_, queues)| queues).all(Option::is_none)
    }

    /// Returns the number of light queues.
    pub fn light_count(&self) -> usize {
        self.light_in_files.load(Ordering::Relaxed) + self.light.count()
    }

    /// Returns the names of all topics with messages.
    pub fn topics(&self) -> Vec<Topic> {
        let mut names = Vec::from_iter(read_lock(&self.topics).keys().cloned());
        self.light.visit("", |light| names.push(light.topic));
        names.sort_unstable();
        names.dedup();
        names
    }

    /// Like [`Self::topics`], for those that are wanted and are no light queues.
    pub fn ordinary_topics(&self, is_wanted: impl Fn(&Topic) -> bool) -> Vec<Topic> {
        let topics = read_lock(&self.topics);
        let mut names =
            Vec::from_iter(topics.keys().filter(|topic| !topic.is_light() && is_wanted(topic)).cloned());
        names.sort_unstable();
        names
    }

    pub(crate) fn get_or_create(&self, topic: &str, queue_id: QueueId) -> Arc<ConsumeQueue> {
        if let Some(queue) = self.find(topic, queue_id) {
            return queue;
        }
        let topic = Topic::new(topic);
        if self.goes_to_index(&topic, queue_id) {
            return self.light.get_or_create(topic);
        }
        let folder = self.folder.join(topic.as_str()).join(queue_id.to_string());
        let mut topics = write_lock(&self.topics);
        if self.goes_to_index(&topic, queue_id) {
            return self.light.get_or_create(topic);
        }
        let queues = topics.entry(topic.clone()).or_default();
        let number = queue_id.0 as usize;
        if queues.len() <= number {
            queues.resize(number + 1, None);
        }
        Arc::clone(queues[number].get_or_insert_with(|| {
            self.light_in_files.fetch_add(usize::from(is_light(&topic, queue_id)), Ordering::Relaxed);
            self.created.fetch_add(1, Ordering::Relaxed);
            Arc::new(ConsumeQueue::new(topic, folder, self.file_entries, self.disk.clone()))
        }))
    }

    fn goes_to_index(&self, topic: &Topic, queue_id: QueueId) -> bool {
        is_light(topic, queue_id) && self.indexes_light.load(Ordering::Acquire)
    }

    /// Opens every queue below the folder. Entries for records at or behind `end` are cut off.
    pub(crate) fn load(&self, end: PhysicalOffset, log_min: PhysicalOffset) -> Result<()> {
        self.load_except(end, log_min, &Assumed::new())
    }

    /// Like [`Self::load`], but the files of `assumed` are opened on first use.
    pub(crate) fn load_except(
        &self,
        end: PhysicalOffset,
        log_min: PhysicalOffset,
        assumed: &Assumed<'_>,
    ) -> Result<()> {
        let load = |topic_folders: &[PathBuf]| {
            for topic_folder in topic_folders {
                for (topic, id, _) in queues_in(&self.disk, topic_folder)? {
                    let queue = self.get_or_create(topic.as_str(), id);
                    match assumed.get(&(topic.as_str(), id)) {
                        Some((offsets, floor)) => queue.assume(offsets.clone(), *floor),
                        None => queue.load(end, log_min)?,
                    }
                }
            }
            Ok(())
        };
        let folders = list(&self.disk, &self.folder)?;
        let mut parts = folders.chunks(folders.len().div_ceil(LOADERS_MAX).max(TOPICS_PER_LOADER_MIN));
        let own = parts.next().unwrap_or_default();
        std::thread::scope(|scope| {
            let start = |part| {
                std::thread::Builder::new()
                    .name("queue-loader".into())
                    .spawn_scoped(scope, move || load(part))
            };
            let others = Vec::from_iter(parts.map(|part| (part, start(part))));
            load(own)?;
            others.into_iter().try_for_each(|(part, thread)| match thread {
                Ok(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
                Err(_) => load(part),
            })
        })
    }

    /// Cuts off the entries of records at or behind `end`.
    pub(crate) fn cut(&self, end: PhysicalOffset) -> Result<()> {
        for (_, _, queue) in self.in_files() {
            queue.flush()?;
            let min = queue.min_offset().0;
            let max = queue.first_at_or_after(min, queue.max_offset().0, end)?;
            queue.truncate(max)?;
        }
        self.light.cut(end)
    }

    /// Raises each queue's minimum to its first record at or after `log_min`, and deletes the files below.
    pub(crate) fn expire(&self, log_min: PhysicalOffset) -> Result<()> {
        self.in_files().iter().try_for_each(|(.., queue)| queue.expire(log_min))?;
        self.light.expire(log_min)
    }

    /// Writes all entries to the files, and keeps none in memory.
    pub(crate) fn write_back(&self) -> Result<()> {
        for (.., queue) in self.in_files() {
            queue.lock().active = false;
            match queue.flush() {
                // A start makes space later.
                Err(error) if error.is_shortage() => {}
                flushed => drop(flushed?),
            }
        }
        self.light.flush().or_else(|error| if error.is_shortage() { Ok(()) } else { Err(error) })
    }

    /// Has queues without a message go on where they are after the next start, whichever broker that is.
    pub(crate) fn keep_ends(&self) -> Result<()> {
        let queues =
            self.in_files().into_iter().filter(|(topic, ..)| topic.as_str() != system_topic::RAFT_LOG);
        for (.., queue) in queues {
            match queue.keep_end() {
                // A broker can stop without that.
                Err(error) if error.is_shortage() => return Ok(()),
                kept => kept?,
            }
        }
        Ok(())
    }

    /// Syncs all files with the next checkpoint: a killed process may have changed them, and not synced that.
    pub(crate) fn distrust(&self) {
        self.in_files().into_iter().for_each(|(.., queue)| queue.distrust());
    }

    /// Removes all queues and their files, those that were not loaded too.
    pub(crate) fn clear(&self) -> Result<()> {
        self.clear_light()?;
        let mut topics: BTreeSet<Topic> = self.topics().into_iter().collect();
        for topic_folder in list(&self.disk, &self.folder)? {
            topics.extend(queues_in(&self.disk, &topic_folder)?.into_iter().map(|(topic, ..)| topic));
        }
        topics.iter().try_for_each(|topic| self.remove_topic(topic))
    }

    /// Makes a queue that holds nothing go on at `offset`, unless it is further.
    pub(crate) fn seed(&self, topic: &Topic, queue_id: QueueId, offset: QueueOffset) {
        if !has_queue(topic.as_str(), queue_id.0) {
            return;
        }
        if self.goes_to_index(topic, queue_id) && self.find(topic.as_str(), queue_id).is_none() {
            self.light.seed(topic, offset);
        } else {
            self.get_or_create(topic.as_str(), queue_id).seed(offset);
        }
    }

    /// Removes a topic's queues and their files, durably: they must not come back beside a new topic of that name.
    pub(crate) fn remove_topic(&self, topic: &Topic) -> Result<()> {
        self.remove_queues(topic, || self.light.remove(topic))
    }

    /// Like [`Self::remove_topic`], but keeps the topic's queue in the light index.
    pub(crate) fn remove_files_of(&self, topic: &Topic) -> Result<()> {
        self.remove_queues(topic, || {})
    }

    /// Calls `remove_indexed` when the queue can no longer move to the light index.
    fn remove_queues(&self, topic: &Topic, remove_indexed: impl FnOnce()) -> Result<()> {
        if !has_queue(topic.as_str(), 0) {
            return Ok(());
        }
        let removed = write_lock(&self.topics).remove(topic).unwrap_or_default();
        if topic.is_light() {
            self.light_in_files.fetch_sub(removed.iter().take(1).flatten().count(), Ordering::Relaxed);
            remove_indexed();
            if removed.is_empty() && self.is_light_saved.load(Ordering::Acquire) {
                return Ok(());
            }
        }
        removed.into_iter().flatten().for_each(|queue| queue.end());
        self.remove_folder(&self.folder.join(topic.as_str()), &self.folder)
    }

    /// Removes a queue, and those of its topic that had messages before its last one, durably. Only itself, if its last one is not retained.
    /// Returns those that are gone.
    pub(crate) fn remove_before(&self, topic: &Topic, queue_id: QueueId) -> Result<Vec<QueueId>> {
        let position = |queue: &ConsumeQueue, offset| -> Result<Option<PhysicalOffset>> {
            Ok(queue.entry(offset)?.map(|entry| entry.position))
        };
        let Some(queue) = self.get(topic, queue_id) else { return Ok(Vec::new()) };
        let mut removed = Vec::new();
        let last = position(&queue, QueueOffset(queue.max_offset().0.saturating_sub(1)))?;
        for (_, id, queue) in self.in_files().into_iter().filter(|(of, ..)| of == topic) {
            if id == queue_id || (last.is_some() && position(&queue, queue.min_offset())? <= last) {
                self.remove_queue(topic, id)?;
                removed.push(id);
            }
        }
        Ok(removed)
    }

    fn remove_queue(&self, topic: &Topic, queue_id: QueueId) -> Result<()> {
        let removed = {
            let mut topics = write_lock(&self.topics);
            topics.get_mut(topic).and_then(|queues| queues.get_mut(queue_id.0 as usize)?.take())
        };
        let Some(queue) = removed else { return Ok(()) };
        self.light_in_files.fetch_sub(usize::from(is_light(topic, queue_id)), Ordering::Relaxed);
        queue.end();
        self.remove_folder(&queue.folder, &self.folder.join(topic.as_str()))
    }

    fn remove_folder(&self, folder: &Path, parent: &Path) -> Result<()> {
        let removed = self.disk.remove_folder(folder).and_then(|()| self.disk.sync_folder(parent));
        match removed {
            // Not even the folder that it would be in is there.
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(Error::io("remove queue directory", folder, error))
            }
            _ => Ok(()),
        }
    }
}

pub(crate) fn is_light(topic: &Topic, queue_id: QueueId) -> bool {
    topic.is_light() && queue_id == light::QUEUE
}

/// Returns how many entries the files of the queues below `folder` have; `usual` if they can have as many, or there are none.
pub(crate) fn entries_of_files(disk: &Disk, folder: &Path, usual: u64) -> Result<u64> {
    let mut longest = 0;
    for topic in list(disk, folder)? {
        for (_, _, queue) in queues_in(disk, &topic)? {
            let files = list(disk, &queue)?;
            let files: Vec<_> =
                files.iter().filter_map(|path| Some((path, base_of(path)? / ENTRY_BYTES))).collect();
            let entries = match files[..] {
                [] => continue,
                [(_, first), (_, second), ..] => second - first,
                [(path, first)] => {
                    let len = disk.open_for_reading(path).and_then(|file| file.len());
                    let entries =
                        len.map_err(|error| Error::io("open queue file", path, error))? / ENTRY_BYTES;
                    // It may just have been cut when the process died.
                    if entries < usual && first.is_multiple_of(usual) { continue } else { entries }
                }
            };
            if entries == usual {
                return Ok(usual);
            }
            longest = longest.max(entries);
        }
    }
    Ok(if longest == 0 { usual } else { longest })
}

/// Where the first and the last message of a queue stand.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Span {
    pub(crate) first: PhysicalOffset,
    pub(crate) last: PhysicalOffset,
}

/// Returns where the first and the last message of each queue below `folder` stand, by topic and queue id. Queues that never had one are not
/// there.
pub(crate) fn positions_in(disk: &Disk, folder: &Path) -> Result<HashMap<Topic, BTreeMap<u32, Span>>> {
    let mut all: HashMap<Topic, BTreeMap<_, _>> = HashMap::new();
    for topic in list(disk, folder)? {
        for (topic, QueueId(id), queue) in queues_in(disk, &topic)? {
            let paths = list(disk, &queue)?;
            let paths = || paths.iter().filter(|path| base_of(path).is_some());
            let entries =
                (find_entry(disk, paths(), Which::First)?, find_entry(disk, paths().rev(), Which::Last)?);
            if let (Some(first), Some(last)) = entries {
                all.entry(topic).or_default().insert(id, Span { first: first.position, last: last.position });
            }
        }
    }
    Ok(all)
}

/// Returns the first entry of a message in the first of some files that has one, or the last one.
fn find_entry<'a>(
    disk: &Disk,
    paths: impl Iterator<Item = &'a PathBuf>,
    which: Which,
) -> Result<Option<QueueEntry>> {
    for path in paths {
        let failed = |error| Error::io("read queue file", path, error);
        let file = disk.open_for_reading(path).map_err(failed)?;
        let end = file.written_end().map_err(failed)?.div_ceil(ENTRY_BYTES);
        let mut starts: Vec<u64> = (0..end).step_by(LOOKED_AT as usize).collect();
        if let Which::Last = which {
            starts.reverse();
        }
        for start in starts {
            let mut bytes = [0; LOOKED_AT as usize * ENTRY_LEN];
            let read = file.read_at(&mut bytes, start * ENTRY_BYTES).map_err(failed)?;
            let (entries, _) = bytes[..read].as_chunks::<ENTRY_LEN>();
            let mut entries = entries.iter().map(QueueEntry::from_bytes);
            let is_message = |entry: &QueueEntry| entry.size > 0 && !entry.is_pre_blank();
            let found = match which {
                Which::First => entries.find(is_message),
                Which::Last => entries.rfind(is_message),
            };
            if found.is_some() {
                return Ok(found);
            }
        }
    }
    Ok(None)
}

#[derive(Clone, Copy)]
enum Which {
    First,
    Last,
}

/// Returns whether there is a queue below `folder`.
pub(crate) fn has_queues(disk: &Disk, folder: &Path) -> Result<bool> {
    for topic in list(disk, folder)? {
        if !queues_in(disk, &topic)?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the queues of a topic's folder, with theirs. What is no queue number is not ours.
pub(crate) fn queues_in(disk: &Disk, topic_folder: &Path) -> Result<Vec<(Topic, QueueId, PathBuf)>> {
    let Some(topic) = name_of(topic_folder).map(Topic::new) else { return Ok(Vec::new()) };
    let folders = list_found(disk, topic_folder)?.into_iter();
    let queues = folders.filter_map(|folder| {
        let id = name_of(&folder)?.parse().ok().filter(|id| has_queue(topic.as_str(), *id))?;
        Some((topic.clone(), QueueId(id), folder))
    });
    Ok(queues.collect())
}

/// Lists what was found among the folders of topics or queues. That may be a file that somebody left there, or the `lost+found` of a mount,
/// which not everybody may read: nothing is in these. Java passes them over, too.
pub(crate) fn list_found(disk: &Disk, found: &Path) -> Result<Vec<PathBuf>> {
    match disk.list(found) {
        Err(error) if error.kind() == ErrorKind::NotADirectory => Ok(Vec::new()),
        Err(error) if error.kind() == ErrorKind::PermissionDenied && found.ends_with("lost+found") => {
            Ok(Vec::new())
        }
        listed => listed.map_err(|error| Error::io("list", found, error)),
    }
}

pub(super) fn list(disk: &Disk, folder: &Path) -> Result<Vec<PathBuf>> {
    disk.list(folder).map_err(|error| Error::io("list", folder, error))
}

pub(super) fn name_of(path: &Path) -> Option<&str> {
    path.file_name()?.to_str()
}
