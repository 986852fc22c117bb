//! What the checks and reads of this process have found out about the listed segments.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use quorate_base::model::Topic;
use quorate_metadata::history::HistoryTable;
use tokio::time::Instant;

use super::format::{Index, TopicIndex};
use super::segments::{Segment, Segments};

/// A verification allows the deletion of the local segment for this long.
const VERIFICATION_LIFETIME: Duration = Duration::from_secs(300);
const NAMED_TOPICS_MAX: usize = 5;

/// The missing or corrupt objects of one segment.
#[derive(Debug)]
pub(super) struct Damage {
    /// Names one of the objects.
    reason: String,
    /// The topics that need them. Unknown without the index.
    topics: Option<BTreeSet<Topic>>,
    /// A pack that a check must read, because a listing may not show its damage.
    pub(super) suspect: Option<u32>,
    /// No message of the segment is newer.
    pub(super) end_ms: Option<i64>,
}

impl Damage {
    pub(super) fn of_index(reason: String) -> Self {
        Self { reason, topics: None, suspect: None, end_ms: None }
    }

    pub(super) fn of_packs(index: &Index, packs: &BTreeSet<u32>, reason: String) -> Self {
        let is_affected = |topic: &&TopicIndex| !index.packs_of(topic.chunks()).is_disjoint(packs);
        let topics = index.topics.iter().filter(is_affected).map(|topic| Topic::new(&topic.name)).collect();
        Self { reason, topics: Some(topics), suspect: None, end_ms: Some(index.end_ms) }
    }

    pub(super) fn of_content(index: &Index, pack: u32, reason: String) -> Self {
        Self { suspect: Some(pack), ..Self::of_packs(index, &[pack].into(), reason) }
    }

    fn affected<'a>(&self, table: &'a HistoryTable, position: u64) -> impl Iterator<Item = &'a Topic> {
        let needing = table.topics.iter().filter(move |(_, history)| history.tiered().contains(&position));
        needing
            .map(|(topic, _)| topic)
            .filter(|topic| self.topics.as_ref().is_none_or(|topics| topics.contains(*topic)))
    }
}

#[derive(Debug, Default)]
pub(super) struct Findings {
    /// By position and generation.
    damaged: BTreeMap<(u64, (u64, u32)), Damage>,
    /// When each local segment was verified, by position.
    verified: BTreeMap<u64, Instant>,
}

impl Findings {
    /// Keeps what is already known of the segment.
    pub(super) fn add(&mut self, segment: Segment<'_>, damage: Damage) {
        self.verified.remove(&segment.position);
        self.damaged.entry((segment.position, segment.run.generation())).or_insert(damage);
    }

    pub(super) fn replace(&mut self, segment: Segment<'_>, damage: Option<Damage>) {
        self.damaged.remove(&(segment.position, segment.run.generation()));
        if let Some(damage) = damage {
            self.add(segment, damage);
        }
    }

    pub(super) fn get_mut(&mut self, segment: Segment<'_>) -> Option<&mut Damage> {
        self.damaged.get_mut(&(segment.position, segment.run.generation()))
    }

    pub(super) fn set_verified(&mut self, position: u64) {
        self.verified.retain(|_, at| at.elapsed() < VERIFICATION_LIFETIME);
        self.verified.insert(position, Instant::now());
    }

    pub(super) fn is_verified(&self, position: u64) -> bool {
        self.verified.get(&position).is_some_and(|at| at.elapsed() < VERIFICATION_LIFETIME)
    }

    /// Returns the damage that matters to the table, by position. A repair, a purge or an expiry ends it.
    pub(super) fn current(&self, table: &HistoryTable, from: u64) -> impl Iterator<Item = (u64, &Damage)> {
        self.damaged.range((from, (0, 0))..).filter_map(move |(&(position, generation), damage)| {
            let is_listed = Segments::containing(table, position)?.run.generation() == generation;
            (is_listed && damage.affected(table, position).next().is_some()).then_some((position, damage))
        })
    }

    pub(super) fn report(&self, table: &HistoryTable, local_start: u64) -> Option<DamageReport> {
        let mut report = DamageReport::default();
        for (position, damage) in self.current(table, 0) {
            if report.segments == 0 {
                report.reason.clone_from(&damage.reason);
            }
            report.segments += 1;
            if position < local_start {
                (report.lost, report.end_ms) = (report.lost + 1, damage.end_ms.unwrap_or(table.end_ms));
                report.topics.extend(damage.affected(table, position).take(NAMED_TOPICS_MAX + 1).cloned());
            }
        }
        (report.segments > 0).then_some(report)
    }
}

/// The segments whose objects are missing or corrupt.
#[derive(Debug, Default)]
pub struct DamageReport {
    pub segments: u64,
    /// Those without a local copy. `topics` and `end_ms` describe them.
    pub(super) lost: u64,
    topics: BTreeSet<Topic>,
    pub(super) end_ms: i64,
    reason: String,
}

impl fmt::Display for DamageReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { segments, lost, topics, end_ms, reason } = self;
        write!(
            f,
            "the tier has damaged segments ({segments} in total, {lost} without a local copy): {reason}"
        )?;
        if *lost == 0 {
            return Ok(());
        }
        let names = Vec::from_iter(topics.iter().take(NAMED_TOPICS_MAX).map(Topic::as_str)).join(", ");
        let others = if topics.len() > NAMED_TOPICS_MAX { " and other topics" } else { "" };
        let before_ms = end_ms.saturating_add(1);
        let before = jiff::Timestamp::from_millisecond(before_ms).unwrap_or_default();
        write!(
            f,
            "; this affects messages of {names}{others} that were stored before {before:.3} ({before_ms})"
        )
    }
}
