//! The objects that any of several manifests needs.

use std::collections::BTreeMap;
use std::ops::Range;

use quorate_metadata::history::HistoryTable;

use super::format::{Chunk, Index};

#[derive(Default)]
pub(super) struct Needs {
    /// The positions of which every upload is needed as a whole.
    whole: Positions,
    /// The listed segments by generation.
    listed: BTreeMap<(u64, u32), Positions>,
    topics: BTreeMap<String, Positions>,
}

#[derive(Default)]
struct Positions(Vec<Range<u64>>);

impl Positions {
    fn add(&mut self, new: Range<u64>) {
        match self.0.iter_mut().find(|old| old.start <= new.end && new.start <= old.end) {
            _ if new.is_empty() => {}
            Some(old) => *old = old.start.min(new.start)..old.end.max(new.end),
            None => self.0.push(new),
        }
    }

    fn contains(&self, position: u64) -> bool {
        self.0.iter().any(|range| range.contains(&position))
    }
}

impl Needs {
    /// Adds what a manifest needs, and what its successors can need below a position.
    pub(super) fn add(&mut self, table: &HistoryTable, below: u64) {
        self.whole.add(table.end..below);
        for run in table.runs() {
            self.listed.entry(run.generation()).or_default().add(run.from..run.to);
        }
        for (topic, history) in &table.topics {
            self.topics.entry(topic.to_string()).or_default().add(history.tiered());
        }
    }

    pub(super) fn is_whole(&self, position: u64) -> bool {
        self.whole.contains(position)
    }

    /// Returns whether an upload is listed, or can be the repair of a listed one.
    pub(super) fn includes(&self, position: u64, generation: (u64, u32)) -> bool {
        self.listed.range(..=generation).any(|(_, positions)| positions.contains(position))
    }

    pub(super) fn chunks<'a>(&'a self, index: &'a Index) -> impl Iterator<Item = &'a Chunk> {
        let is_needed =
            |name: &str| self.topics.get(name).is_some_and(|positions| positions.contains(index.position));
        index.topics.iter().filter(move |topic| is_needed(&topic.name)).flat_map(|topic| topic.chunks())
    }
}
