//! Apache RocketMQ's batch queues, which Quorate cannot read.

use std::path::Path;

use quorate_base::env::Disk;
use quorate_base::model::PhysicalOffset;

use super::consume_queue::queues::{list_found, queues_in};
use crate::{Error, Result};

/// Where Apache's broker has queues of topics with `queue.type=BatchCQ`.
const BATCH_QUEUES: &str = "batchconsumequeue";

/// Rejects a store whose batch queues (`queue.type=BatchCQ`) have messages at or after `log_min`.
pub(crate) fn refuse_batch_queues(root: &Path, disk: &Disk, log_min: PhysicalOffset) -> Result<()> {
    let all = root.join(BATCH_QUEUES);
    let list = |folder: &Path| disk.list(folder).map_err(|error| Error::io("list", folder, error));
    for topic in list(&all)? {
        for queue in list_found(disk, &topic)? {
            for path in list_found(disk, &queue)? {
                let last = last_in_batch_queue(disk, &path);
                let last = last.map_err(|error| Error::io("read queue file", &path, error))?;
                if last.is_some_and(|position| position >= log_min) {
                    let reason = format!(
                        "contains messages of a topic with queue.type=BatchCQ, which only Apache RocketMQ \
                         can read; consume them and delete the topic there, or move {} elsewhere to \
                         discard them",
                        all.display()
                    );
                    return Err(Error::Corrupt { path: topic, reason });
                }
            }
        }
    }
    Ok(())
}

/// Removes the expired batch queues, because Apache RocketMQ does not start if a topic has both kinds of queue.
pub(crate) fn remove_batch_queues(root: &Path, disk: &Disk) -> Result<()> {
    for topic in list_found(disk, &root.join(BATCH_QUEUES))? {
        for (.., queue) in queues_in(disk, &topic)? {
            disk.remove_folder(&queue).map_err(|error| Error::io("remove", &queue, error))?;
        }
    }
    Ok(())
}

/// Returns the position of the last message in a batch queue file. Source: RocketMQ `BatchConsumeQueue`.
fn last_in_batch_queue(disk: &Disk, path: &Path) -> std::io::Result<Option<PhysicalOffset>> {
    const ENTRY_BYTES: u64 = 46;
    let file = disk.open_for_reading(path)?;
    let Some(used) = file.last_used(0)? else { return Ok(None) };
    let mut position = [0; 8];
    file.read_at(&mut position, (used.div_ceil(ENTRY_BYTES) - 1) * ENTRY_BYTES)?;
    Ok(Some(PhysicalOffset(u64::from_be_bytes(position))))
}

#[cfg(test)]
mod tests {
    use quorate_base::env::Clock;

    use super::*;
    use crate::{Listener, Store, StoreConfig, Threads};

    #[test]
    fn a_store_with_messages_in_batch_queues_is_refused_and_says_what_to_do() {
        let folder = tempfile::tempdir().unwrap();
        let (root, disk) = (folder.path().to_owned(), Disk::real());
        let queue = root.join("batchconsumequeue/Batches/0");
        let make_queue = || {
            disk.make_folder(&queue).unwrap();
            let file = disk.open(&queue.join(format!("{:020}", 0)), true).unwrap();
            file.set_len(4600).unwrap();
            file
        };
        let open = || {
            let config = StoreConfig { segment_bytes: 4096, index: false, ..StoreConfig::new(root.clone()) };
            Store::open(config, Disk::real(), Clock::system(), Listener::new(|_| {}))
        };
        // An empty queue.
        make_queue();
        let opened = open().unwrap();
        assert!(disk.exists(&queue).unwrap(), "who only reads the store leaves it as it is");
        drop(Threads::start(&opened.store).unwrap());
        assert!(!disk.exists(&queue).unwrap());
        drop(opened);
        let file = make_queue();
        let entry = |position: u64| [&position.to_be_bytes()[..], &[1; 38]].concat();
        file.write_all_at(&entry(100), 0).unwrap();
        file.write_all_at(&entry(4096), 46).unwrap();
        refuse_batch_queues(&root, &Disk::real(), PhysicalOffset(8192)).expect("the log no longer has them");
        let error = open().unwrap_err().to_string();
        assert!(
            error.contains("Batches: contains messages") && error.contains("delete the topic"),
            "{error}"
        );
    }
}
