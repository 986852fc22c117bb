//! Flips one bit in a chosen message of the `log` workload: in its record or in its ConsumeQueue entry.

use std::fs;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use quorate_base::message::Record;

use crate::cluster::{QUEUE_FILE_BYTES, SEGMENT_BYTES};
use crate::model::history::{Op, Stored, Value};
use crate::workload::log;

const ENTRY_BYTES: u64 = 20;
/// The fields of a ConsumeQueue entry.
const ENTRY_FIELDS: [(&str, Range<u64>); 3] = [("position", 0..8), ("size", 8..12), ("tag hash", 12..20)];

/// An acknowledged message.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Victim {
    pub(crate) queue: u32,
    pub(crate) id: u64,
    pub(crate) stored: Stored,
}

impl Victim {
    /// Returns the acknowledged messages in a history of the `log` workload.
    pub(crate) fn acknowledged(ops: Vec<Op>) -> Vec<Self> {
        let acknowledged = ops.into_iter().filter_map(|op| match op.value {
            Value::Send { queue, id, stored: Some(stored) } => Some(Self { queue, id, stored }),
            _ => None,
        });
        acknowledged.collect()
    }

    /// Returns the start of the segment that holds the message.
    pub(crate) fn segment(&self) -> u64 {
        self.stored.position - self.stored.position % SEGMENT_BYTES
    }

    /// Flips a bit in the tag, the user property or the body of the record. Returns the name of that field.
    pub(crate) fn flip_record(&self, store: &Path, random: &mut fastrand::Rng) -> Result<&'static str> {
        let path = store.join("commitlog").join(format!("{:020}", self.segment()));
        let start = self.stored.position - self.segment();
        let segment = fs::read(&path)?;
        let bytes = segment.get(usize::try_from(start)?..).context("the segment is too short")?;
        let record = Record::decode(bytes).context("the replica does not have the message yet")?;
        let body = log::body(self.id);
        ensure!(record.body == body.as_bytes(), "the replica has another message at that position");
        let [tag, property] = log::properties(self.id).map(|(name, value)| format!("{name}\u{1}{value}"));
        let fields = [("tag", tag), ("property", property), ("body", body)];
        let (name, text) = &fields[random.usize(..fields.len())];
        let found = bytes[..record.total_size].windows(text.len()).rposition(|at| at == text.as_bytes());
        let at = found.with_context(|| format!("the record has no {name}"))? + random.usize(..text.len());
        // The byte stays ASCII, so only a checksum reveals the change.
        flip(&path, start + at as u64, random.u8(..7))?;
        Ok(name)
    }

    /// Flips a bit in the ConsumeQueue entry. Returns the name of the field.
    pub(crate) fn flip_entry(&self, store: &Path, random: &mut fastrand::Rng) -> Result<&'static str> {
        let (path, start) = self.entry(store);
        let mut position = [0; 8];
        fs::File::open(&path)?.read_exact_at(&mut position, start)?;
        ensure!(u64::from_be_bytes(position) == self.stored.position, "the replica has no such entry yet");
        let (name, bytes) = &ENTRY_FIELDS[random.usize(..ENTRY_FIELDS.len())];
        flip(&path, start + random.u64(bytes.clone()), random.u8(..8))?;
        Ok(name)
    }

    /// Returns the file of the ConsumeQueue entry and its position in that file.
    fn entry(&self, store: &Path) -> (PathBuf, u64) {
        let at = self.stored.offset * ENTRY_BYTES;
        let directory = store.join("consumequeue").join(log::TOPIC).join(self.queue.to_string());
        (directory.join(format!("{:020}", at - at % QUEUE_FILE_BYTES)), at % QUEUE_FILE_BYTES)
    }
}

/// Writes only the changed byte, because the broker may be appending to the file.
fn flip(path: &Path, at: u64, bit: u8) -> Result<()> {
    let file = fs::OpenOptions::new().read(true).write(true).open(path)?;
    let mut byte = [0];
    file.read_exact_at(&mut byte, at)?;
    file.write_all_at(&[byte[0] ^ (1 << bit)], at)?;
    Ok(file.sync_data()?)
}
