//! The file `queueends`: the offsets that each ConsumeQueue had at the checkpoint.
//!
//! A queue's end is found by searching its files, so corruption there would shorten the queue, and its offsets would be
//! assigned again. This list reveals that at startup. It is only a hint: the missing entries come from the log. It is
//! not synced, and is ignored if its CRC or its checkpoint position does not match. A Raft log then
//! derives the list from its last snapshot and the entries behind it.
//!
//! The content is a CRC-32, big-endian, and the bincode of [`Ends`].

use quorate_base::debug;
use quorate_base::env::to_binary;
use quorate_base::model::{PhysicalOffset, QueueId, Topic};
use serde::{Deserialize, Serialize};

use super::Files;

const LOG_TARGET: &str = "quorate::store::integrity::queue_ends";
pub(crate) const FILE: &str = "queueends";

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Ends {
    /// The checkpoint's position. The offsets count the records below it.
    pub(crate) dispatched: u64,
    pub(crate) queues: Vec<End>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct End {
    pub(crate) topic: String,
    pub(crate) queue_id: u32,
    pub(crate) min: u64,
    pub(crate) max: u64,
    /// The record at `min` is not below this position.
    pub(crate) floor: u64,
}

/// Lists the queues that have messages below `dispatched`, except those of the topic `going`.
pub(crate) fn queue_ends(files: &Files, dispatched: PhysicalOffset, going: Option<&Topic>) -> Ends {
    let queues = files.queues.all().into_iter().filter(|(topic, ..)| Some(topic) != going);
    let queues = queues.filter_map(|(topic, QueueId(queue_id), queue)| {
        let (floor, min, max) = (queue.floor().0, queue.min_offset().0, queue.end_below(dispatched)?);
        (min < max).then(|| End { topic: topic.as_str().to_owned(), queue_id, min, max, floor })
    });
    Ends { dispatched: dispatched.0, queues: queues.collect() }
}

/// Saves the list for the checkpoint that is about to be written. A failure only disables the check at startup.
pub(crate) fn save_queue_ends(files: &Files, ends: &Ends) {
    let content = to_binary(ends);
    let bytes = [&crc32fast::hash(&content).to_be_bytes()[..], &content].concat();
    let saved = files.disk.open(&files.config.root.join(FILE), true).and_then(|file| {
        file.write_all_at(&bytes, 0)?;
        if file.len()? > bytes.len() as u64 { file.set_len(bytes.len() as u64) } else { Ok(()) }
    });
    if let Err(error) = saved {
        debug!(target: LOG_TARGET, %error, "cannot save the queue ends");
    }
}
