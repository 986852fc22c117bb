//! Opening a replica's files: what its store, its snapshots and its marks say together after whatever ended it.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;

use openraft::entry::RaftEntry as _;
use quorate_base::env::{Clock, Disk, Random};
use quorate_base::model::{LogIndex, PhysicalOffset, Topic};
use quorate_metadata::{Metadata, MetadataImage};
use quorate_store::{Applied, Check, EntryOptions, Listener, OpenedEntries, QueueSeed, Store, StoreConfig};

use super::codec::StateImage;
use super::files::{Files, ReplicaFile};
use super::log::entry_of;
use super::set_aside;
use crate::raft::types::{LogId, Vote, log_id};

pub(crate) struct Opened {
    pub(crate) opened: OpenedEntries,
    pub(crate) files: Files,
    pub(crate) replica: ReplicaFile,
    pub(crate) image: Option<StateImage>,
    /// The snapshot that the first segment follows.
    pub(crate) floor: Option<StateImage>,
    /// The last entry of which it is known that it was committed, if the log does not have it any more.
    pub(crate) lost: Option<LogId>,
}

impl Opened {
    /// Gives a store that has lost its `raft` directory the identity that it had, if it is the only member in its log. It could not
    /// campaign with a new one, and no other member could admit it.
    pub(crate) fn with_identity_of_log(mut self) -> io::Result<Self> {
        let Some(last) = self.opened.log.last().filter(|_| !self.replica.joined) else { return Ok(self) };
        let mut membership =
            self.image.as_ref().map(StateImage::membership).transpose()?.map(|it| it.membership().clone());
        let mut next =
            LogIndex(self.image.as_ref().and_then(StateImage::last_log_id).map_or(0, |id| id.index() + 1));
        loop {
            let entries = self.opened.log.entries(next, LogIndex(last.index.0 + 1), 1 << 20, Check::Head);
            let entries = entries.map_err(io::Error::other)?;
            let Some(end) = entries.last() else { break };
            next = LogIndex(end.index.0 + 1);
            for entry in entries {
                membership = entry_of(entry)?.get_membership().or(membership);
            }
        }
        let only = membership.filter(|membership| membership.nodes().count() == 1);
        if let Some(member) = only.as_ref().and_then(|membership| membership.get_node(&self.replica.id)) {
            self.replica = ReplicaFile { identity: member.identity, joined: true, ..self.replica };
            if self.files.vote()?.is_none() {
                // openraft requires that its next term is later than its log's.
                self.files.save_vote(&Vote::new(last.term.0, self.replica.id))?;
            }
            self.files.save_replica(&self.replica)?;
        }
        Ok(self)
    }
}

#[expect(clippy::too_many_arguments, reason = "what a store is opened with")]
pub(crate) fn open(
    config: StoreConfig,
    listener: Listener,
    metadata: &Metadata,
    group: &str,
    id: u64,
    sync: bool,
    disk: Disk,
    clock: Clock,
) -> io::Result<Opened> {
    disk.make_folder(&config.root)?;
    let files = Files::open(config.root.join("raft"), disk.clone())?;
    if let Some(reason) = files.fenced()? {
        return Err(io::Error::other(format!("{}: {reason}", config.root.display())));
    }
    let replica = match files.replica()? {
        Some(replica) if replica.group == group && replica.id == id => replica,
        Some(other) => {
            return Err(io::Error::other(format!(
                "{} belongs to n{} of group {}, not to n{id} of {group}; check storePathRootDir and dLegerSelfId",
                files.folder().display(),
                other.id,
                other.group
            )));
        }
        None => {
            let identity = Random::secret()?;
            let replica = ReplicaFile { group: group.to_owned(), id, identity, joined: false };
            files.save_replica(&replica)?;
            replica
        }
    };
    set_aside::complete(&config, &files)?;
    let install = files.install()?;
    let restart_at = install.as_ref().map(|image| PhysicalOffset(image.position));
    let min = Store::first_position(&config, &disk).map_err(io::Error::other)?;
    let floor = match &install {
        Some(image) => Some(image.clone()),
        None => files.snapshot(min)?,
    };
    if floor.is_none() && min.0 > 0 {
        return Err(io::Error::other(format!(
            "the log starts at {min}, but the snapshot for that segment is missing from {}. If a non-Raft \
             broker has used this store, convert it with mqadmin promoteToRaft; otherwise move the \
             store aside, restart this replica, and run mqadmin rejoin",
            files.folder().display()
        )));
    }
    let image = install.clone().map_or_else(|| files.image(), |image| Ok(Some(image)))?;
    let image = match (image, &floor) {
        // A crash may come between the deletion of segments and the next image. The old one may still be the only one that knows of a topic
        // that the first entry deletes: it is saved before that is done.
        (Some(old), Some(floor)) if old.position < min.0 && install.is_none() => {
            Some(floor.clone().with_forgotten(&old.forgotten_since(min)))
        }
        (image, floor) => image.or_else(|| floor.clone()),
    };
    let tables = image.as_ref().map_or_else(MetadataImage::default, |image| image.metadata.clone());
    metadata.restore(&tables).map_err(io::Error::other)?;
    let committed = files.committed();
    // A snapshot that is being installed knows all deletions before it, also those that the old log still has.
    let begin = restart_at.unwrap_or(min);
    let forgotten = image.as_ref().map(|image| image.forgotten_since(begin)).unwrap_or_default();
    let imported = metadata.import().seeds().into_iter();
    let imported = imported.map(|(topic, queue_id, offset)| QueueSeed { topic, queue_id, offset });
    let imaged = PhysicalOffset(image.as_ref().map_or(0, |image| image.position));
    let deleted_in = |range: Range<PhysicalOffset>| -> BTreeSet<&Topic> {
        forgotten.iter().filter(|(_, position)| range.contains(position)).map(|(topic, _)| topic).collect()
    };
    // The seed of a recreated topic follows the deletion, which recovery may replay.
    let recreated = deleted_in(begin..imaged);
    let (mut reimported, imported): (Vec<_>, Vec<_>) =
        imported.partition(|seed| recreated.contains(&seed.topic));
    let options = EntryOptions {
        sync,
        committed: imaged,
        // Without syncs a power failure takes committed entries from all replicas: none could vote.
        committed_index: committed.map(|id| LogIndex(id.index())).filter(|_| install.is_none() && sync),
        queues: imported,
        before: floor.as_ref().and_then(StateImage::last_entry),
        restart_at,
    };
    let snapshot_before = |position, each: &mut dyn FnMut(QueueSeed)| {
        let base = files.last_snapshot(min, position).ok()??;
        files.snapshot(base).ok()??.seeds().for_each(each);
        Some(base)
    };
    let applied = Applied {
        snapshot_before: &snapshot_before,
        deletions: &forgotten,
        first_queues: &|each| floor.iter().flat_map(StateImage::seeds).for_each(each),
    };
    let opened = Store::open_entries_with(config, options, applied, disk, clock, listener);
    let opened = opened.map_err(io::Error::other)?;
    let gone = deleted_in(imaged..opened.store.dispatched());
    reimported.retain(|seed| !gone.contains(&seed.topic));
    opened.committer.seed_queues(reimported);
    let last_in_image = image.as_ref().and_then(StateImage::last_log_id);
    // The log may be damaged and end before the image: what follows is applied again.
    let (mut opened, mut image) = (opened, image);
    if let (Some(known), Some(last)) = (&image, opened.log.last())
        && known.covers_more_than(&last)
    {
        opened.damaged_below = opened.damaged_below.max(known.last_log_id().map(|id| LogIndex(id.index())));
        image = image.map(|image| image.cut_to(&last, opened.log.end()));
    }
    if opened.log.last().is_none() && last_in_image.is_some() && install.is_none() {
        // Queues and tables are made again from the first entry on.
        opened.damaged_below = opened.damaged_below.max(last_in_image.map(|id| LogIndex(id.index())));
        image = None;
        metadata.restore(&MetadataImage::default()).map_err(io::Error::other)?;
    }
    if let Some(image) = &install {
        files.save_snapshot(image)?;
        files.save_image(image)?;
        opened.store.checkpoint_now().map_err(io::Error::other)?;
        files.remove_install()?;
    }
    // One of these said what is missing.
    let truncated = opened.store.truncated_entry().map(|(index, term)| log_id(term.0, index.0));
    let known = [committed, last_in_image, truncated].into_iter().flatten();
    let lost = opened.damaged_below.map(|index| {
        let id = known.filter(|id| id.index() == index.0).max();
        id.unwrap_or_else(|| log_id(u64::MAX, index.0))
    });
    Ok(Opened { opened, files, replica, image, floor, lost })
}

#[cfg(test)]
mod tests {
    use quorate_base::model::{QueueId, QueueOffset, Term};
    use quorate_store::{EntryKind, NewEntry};

    use super::*;
    use crate::raft::types::StoredMembership;

    const SEGMENT: u64 = 16 << 10;

    /// The segments in front of it were deleted at once, and the last image is the one that was saved before the topic's queues went.
    #[test]
    fn a_topic_whose_deletion_begins_the_log_does_not_go_on_where_it_was() {
        let folder = tempfile::tempdir().unwrap();
        let start = || {
            let config = StoreConfig {
                segment_bytes: SEGMENT,
                queue_file_entries: 8,
                index: false,
                ..StoreConfig::new(folder.path().join("store"))
            };
            let metadata = Metadata::open(&config.root.join("config"), Disk::real()).unwrap();
            let (disk, clock, listener) = (Disk::real(), Clock::system(), Listener::new(|_| {}));
            open(config, listener, &metadata, "g", 0, true, disk, clock).unwrap()
        };
        let image = |position: u64| {
            let (last, members) = (Some(log_id(1, 0)), StoredMembership::default());
            let position = PhysicalOffset(position);
            StateImage::new(last, 7, position, SEGMENT, &members, MetadataImage::default())
        };
        let (topic, begin) = (Topic::new("T"), PhysicalOffset(SEGMENT));
        let files = Files::open(folder.path().join("store/raft"), Disk::real()).unwrap();
        files
            .save_install(
                &image(SEGMENT).with_queues(
                    [QueueSeed { topic: topic.clone(), queue_id: QueueId(0), offset: QueueOffset(9) }]
                        .into_iter()
                        .collect(),
                ),
            )
            .unwrap();
        let OpenedEntries { store, log, committer, .. } = start().opened;
        assert_eq!(store.queues().get(&topic, QueueId(0)).unwrap().max_offset().0, 9);
        let deletion = NewEntry {
            index: LogIndex(1),
            term: Term(1),
            kind: EntryKind::Data,
            command: &[],
            forgotten: std::slice::from_ref(&topic),
            drafts: &mut [],
        };
        log.append(deletion).unwrap();
        log.stop();
        committer.forget_topic(&topic).unwrap();
        let entries = log.entries(LogIndex(1), LogIndex(2), usize::MAX, Check::Whole).unwrap();
        committer.commit(begin, &entries[0].bytes).unwrap();
        store.close().unwrap();
        drop((store, log, committer, entries));

        files.save_image(&image(SEGMENT - 100).with_forgotten(&[(topic.clone(), begin)])).unwrap();
        let Opened { opened, image, .. } = start();
        assert!(opened.store.queues().get(&topic, QueueId(0)).is_none());
        assert_eq!(image.unwrap().forgotten_since(begin), [(topic, begin)], "the next image says so, too");
    }
}
