//! Works out from a listing which entries can be restored, from which objects, and which objects have expired.

use std::collections::{BTreeSet, BinaryHeap};

use super::format::{Chunk, snapshot_key};
use crate::bucket::Object;

/// A chunk in the bucket.
#[derive(Debug, Clone, Copy)]
pub(super) struct Stored {
    pub(super) chunk: Chunk,
    pub(super) bytes: u64,
    pub(super) modified_ms: i64,
}

/// Chunks without a gap, oldest first. Where two overlap, the later one applies.
#[derive(Debug)]
pub(super) struct Run {
    pub(super) chunks: Vec<Stored>,
    /// The chunks at which a restore can start, as indexes into `chunks`: at position 0, or at a snapshot.
    bases: Vec<usize>,
}

#[derive(Debug)]
pub(super) struct Catalog {
    /// Oldest first.
    pub(super) runs: Vec<Run>,
    /// Also those that no run uses.
    all: Vec<Stored>,
    pub(super) snapshots: BTreeSet<u64>,
}

impl Catalog {
    /// Chunks after entry `completed` count only if no gap precedes them, because uploads finish in any order.
    pub(super) fn new(chunks: &[Object], snapshots: &[Object], completed: u64) -> Self {
        let snapshots: BTreeSet<u64> =
            snapshots.iter().filter_map(|object| object.name.parse().ok()).collect();
        let stored = |object: &Object| {
            Some(Stored {
                chunk: Chunk::parse(&object.name)?,
                bytes: object.bytes,
                modified_ms: object.modified_ms,
            })
        };
        let mut all: Vec<Stored> = chunks.iter().filter_map(stored).collect();
        all.sort_by_key(|stored| stored.chunk.last);

        let (mut runs, mut rest) = (Vec::new(), &all[..]);
        while let Some(newest) = rest.last() {
            let reaching = rest.iter().filter(|stored| stored.chunk.last >= completed);
            let tip = reaching.max_by_key(|stored| (stored.chunk.term, stored.chunk.last)).unwrap_or(newest);
            let chunks = chain(rest, *tip);
            let first = chunks[0].chunk.first;
            rest = &rest[..rest.partition_point(|stored| stored.chunk.last < first)];
            if first <= completed {
                let is_base = |at: &usize| {
                    let position = chunks[*at].chunk.position;
                    position == 0 || snapshots.contains(&position)
                };
                let bases = (0..chunks.len()).filter(is_base).collect();
                runs.push(Run { chunks, bases });
            }
        }
        runs.reverse();
        Self { runs, all, snapshots }
    }

    /// Returns the chunks to read for the state at entry `index`, or `None` if it cannot be restored.
    pub(super) fn plan(&self, index: u64) -> Option<&[Stored]> {
        let run = self.runs.iter().find(|run| run.first() <= index && index <= run.newest().last)?;
        let at = run.chunks.partition_point(|stored| stored.chunk.first <= index) - 1;
        // A chunk's log start holds from its last entry on.
        let known = if index == run.chunks[at].chunk.last { at } else { at.saturating_sub(1) };
        Some(&run.chunks[run.base(run.chunks[known].chunk.log_start)?..=at])
    }

    /// Returns the chunks whose last entry can be restored, newest first.
    pub(super) fn restorable(&self) -> impl Iterator<Item = &Stored> {
        self.runs.iter().rev().flat_map(|run| run.restorable().iter().rev())
    }

    /// Returns the keys of the objects that only points older than `keep_ms` need, snapshots first. The age is measured against
    /// the newest object, so no broker's clock can expire anything, and the newest state always remains.
    pub(super) fn expired(&self, keep_ms: i64) -> Vec<String> {
        let Some(newest) = self.restorable().next() else { return Vec::new() };
        let old = self.restorable().find(|stored| newest.modified_ms - stored.modified_ms > keep_ms);
        let Some([base, ..]) = old.and_then(|old| self.plan(old.chunk.last)) else { return Vec::new() };
        let snapshots = self.snapshots.range(..base.chunk.position).map(|position| snapshot_key(*position));
        let chunks = self.all.iter().filter(|stored| stored.chunk.last < base.chunk.first);
        snapshots.chain(chunks.map(|stored| stored.chunk.key())).collect()
    }

    /// Returns the first restorable entry, if earlier ones were archived and cannot have expired: expiry always leaves a point
    /// that is older than `keep_ms`.
    pub(super) fn lost_before(&self, keep_ms: i64) -> Option<u64> {
        let newest = self.restorable().next()?;
        // A copy of an archive has new modification times.
        let is_old = |stored: &Stored| {
            (newest.modified_ms - stored.modified_ms)
                .max(newest.chunk.time_ms.saturating_sub(stored.chunk.time_ms))
                > keep_ms
        };
        let is_complete = self.runs[0].is_self_contained() || self.restorable().any(is_old);
        self.runs.iter().find_map(Run::first_restorable).filter(|_| !is_complete)
    }
}

impl Run {
    /// Returns whether it starts as it does after expiry.
    pub(super) fn starts_at_base(&self) -> bool {
        self.bases.first() == Some(&0)
    }

    pub(super) fn first(&self) -> u64 {
        self.chunks[0].chunk.first
    }

    pub(super) fn newest(&self) -> &Chunk {
        &self.chunks[self.chunks.len() - 1].chunk
    }

    /// Returns whether its first chunk needs no earlier log. Otherwise objects before it have expired or are missing.
    pub(super) fn is_self_contained(&self) -> bool {
        self.base(self.chunks[0].chunk.log_start).is_some()
    }

    /// Returns the chunks whose last entry can be restored. The log start never decreases, so these are the last ones.
    pub(super) fn restorable(&self) -> &[Stored] {
        let lacking = self.chunks.iter().rposition(|stored| self.base(stored.chunk.log_start).is_none());
        &self.chunks[lacking.map_or(0, |at| at + 1)..]
    }

    /// Returns the first entry that can be restored.
    pub(super) fn first_restorable(&self) -> Option<u64> {
        let restorable = self.restorable();
        let chunk = restorable.first()?.chunk;
        Some(if restorable.len() == self.chunks.len() { chunk.first } else { chunk.last })
    }

    fn base(&self, log_start: u64) -> Option<usize> {
        let count = self.bases.partition_point(|at| self.chunks[*at].chunk.position <= log_start);
        self.bases[..count].last().copied()
    }
}

/// Follows the entries backwards from `tip` until there is a gap. `sorted` is ordered by last entry.
fn chain(sorted: &[Stored], tip: Stored) -> Vec<Stored> {
    let (mut chunks, mut candidates, mut unseen) = (vec![tip], BinaryHeap::new(), sorted.len());
    while let Some(index) = chunks[chunks.len() - 1].chunk.first.checked_sub(1) {
        while unseen > 0 && sorted[unseen - 1].chunk.last >= index {
            unseen -= 1;
            candidates.push((sorted[unseen].chunk.term, unseen));
        }
        let mut best_first = std::iter::from_fn(|| candidates.pop()).map(|(_, at)| sorted[at]);
        let Some(previous) = best_first.find(|stored| stored.chunk.first <= index) else { break };
        chunks.push(previous);
    }
    chunks.reverse();
    chunks
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each entry has 10 bytes and each segment 100. A chunk is its first and last entry, its term and its log start; it was written
    /// at the time of its last index.
    fn catalog(chunks: &[(u64, u64, u64, u64)], snapshots: &[u64], completed: u64) -> Catalog {
        let chunk = |&(first, last, term, log_start): &(u64, u64, u64, u64)| {
            let chunk = Chunk {
                first,
                last,
                term,
                position: first * 10,
                segment_bytes: 100,
                log_start,
                ..Chunk::default()
            };
            Object { name: chunk.to_string(), bytes: 0, modified_ms: last.cast_signed() }
        };
        let snapshot = |position: &u64| Object { name: format!("{position:020}"), bytes: 0, modified_ms: 0 };
        Catalog::new(
            &Vec::from_iter(chunks.iter().map(chunk)),
            &Vec::from_iter(snapshots.iter().map(snapshot)),
            completed,
        )
    }

    fn plan(catalog: &Catalog, index: u64) -> Option<Vec<(u64, u64)>> {
        Some(catalog.plan(index)?.iter().map(|stored| (stored.chunk.first, stored.chunk.term)).collect())
    }

    const RETAINING: [(u64, u64, u64, u64); 5] =
        [(0, 9, 1, 0), (10, 14, 1, 0), (15, 19, 1, 100), (20, 29, 1, 100), (30, 31, 1, 300)];

    #[test]
    fn a_restore_starts_where_the_log_of_the_group_did() {
        let all = catalog(&RETAINING, &[100, 200, 300], 31);
        let start = |catalog: &Catalog, index| plan(catalog, index).map(|plan| plan[0].0);
        assert_eq!(
            [3, 18, 19, 30, 31, 32].map(|index| start(&all, index)),
            [Some(0), Some(0), Some(10), Some(10), Some(30), None]
        );
        let without_snapshots = catalog(&RETAINING, &[200], 31);
        assert_eq!([19, 31].map(|index| start(&without_snapshots, index)), [Some(0), Some(20)]);
    }

    #[test]
    fn a_missing_chunk_rules_out_only_the_points_that_need_it() {
        let catalog = catalog(&[&RETAINING[..2], &RETAINING[3..]].concat(), &[100, 200, 300], 31);
        let ranges: Vec<_> = catalog
            .runs
            .iter()
            .map(|run| (run.first_restorable(), run.newest().last, run.is_self_contained()))
            .collect();
        assert_eq!(ranges, [(Some(0), 14, true), (Some(31), 31, false)]);
        assert_eq!([17, 29, 30].map(|index| plan(&catalog, index)), [None, None, None]);
    }

    #[test]
    fn overlapping_chunks_of_several_leaders_form_one_run() {
        // The second leader's upload arrived after the third had continued behind the first one's.
        let late = catalog(&[(0, 2, 1, 0), (3, 7, 1, 0), (3, 5, 2, 0), (8, 9, 3, 0)], &[], 9);
        assert_eq!(plan(&late, 9).unwrap(), [(0, 1), (3, 1), (8, 3)]);
        // The group lost the entries from 4 on, and committed others.
        let diverged =
            catalog(&[(0, 2, 1, 0), (3, 5, 1, 0), (6, 9, 1, 0), (3, 4, 2, 0), (5, 6, 2, 0)], &[], 6);
        assert_eq!(plan(&diverged, 6).unwrap(), [(0, 1), (3, 2), (5, 2)]);
        assert_eq!(plan(&diverged, 7), None);
    }

    #[test]
    fn an_interrupted_upload_leaves_no_gap() {
        let catalog = catalog(&[(0, 2, 1, 0), (3, 4, 1, 0), (7, 8, 1, 0)], &[], 2);
        assert_eq!(Vec::from_iter(catalog.runs.iter().map(|run| run.newest().last)), [4]);
    }

    #[test]
    fn the_loss_of_the_oldest_objects_differs_from_their_expiry() {
        assert_eq!(catalog(&RETAINING, &[100, 200, 300], 31).lost_before(100), None);
        let shortened = catalog(&RETAINING[1..], &[100, 200, 300], 31);
        assert_eq!([100, 12, 11].map(|keep_ms| shortened.lost_before(keep_ms)), [Some(19), Some(19), None]);
        assert!(shortened.runs[0].starts_at_base());
        assert!(!catalog(&RETAINING[2..], &[100, 200, 300], 31).runs[0].starts_at_base());
        let started_late = catalog(&[(10, 19, 1, 100), (20, 29, 1, 100)], &[100, 200], 29);
        assert_eq!(started_late.lost_before(100), None);
    }

    #[test]
    fn expiry_keeps_what_the_points_of_its_period_need() {
        let catalog = catalog(&RETAINING, &[100, 200, 300], 31);
        let counts = [100, 12, 11, 0].map(|keep_ms| catalog.expired(keep_ms).len());
        assert_eq!(counts, [0, 0, 1, 1], "entry 30 still needs the second segment");
        assert!(catalog.expired(0)[0].starts_with("log/00000000000000000000-9-"));
    }
}
