//! How a consumer group has passed the messages below its offsets.
//!
//! An offset alone does not prove that a message was delivered: the group may have started after it, an operator may have skipped
//! it, or a filter may have excluded it. A *trail* records these exceptions for one group and topic. It changes only when one of
//! them occurs, and whatever it does not cover is [`Gap::Unrecorded`].

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use quorate_base::filter::is_by_tags;
use quorate_base::model::QueueId;
use serde::{Deserialize, Serialize};

/// Older entries are merged into a [`Gap::Unrecorded`]. Replicas must agree on these numbers.
const GAPS_MAX: usize = 16;
const RETIRED_FILTERS_MAX: usize = 4;
const FILTERS_MAX: usize = 4;
const EXPRESSION_BYTES_MAX: usize = 1024;
/// The end of a gap that grows with the group's offset.
pub const OPEN_END: u64 = u64::MAX;

/// Offsets by queue ID. A missing one is 0.
pub type TrailOffsets = BTreeMap<u32, u64>;

/// Why the group's offset has passed a range of a queue without evidence of a delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Gap {
    BeforeStart,
    Skipped,
    Unrecorded,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "SavedFilter", into = "SavedFilter")]
pub enum TrailFilter {
    All,
    Tags(Arc<str>),
    Sql(Arc<str>),
    /// It was too long, or one of too many.
    Unrecorded,
}

/// The type and the expression, because RocketMQ's JSON has no enums with values. An unknown type is unrecorded.
type SavedFilter = (String, Arc<str>);

impl From<TrailFilter> for SavedFilter {
    fn from(filter: TrailFilter) -> Self {
        let (kind, expression) = match filter {
            TrailFilter::All => ("TAG", "*".into()),
            TrailFilter::Tags(tags) => ("TAG", tags),
            TrailFilter::Sql(sql) => ("SQL92", sql),
            TrailFilter::Unrecorded => Default::default(),
        };
        (kind.into(), expression)
    }
}

impl From<SavedFilter> for TrailFilter {
    fn from((kind, expression): SavedFilter) -> Self {
        match kind.as_str() {
            "TAG" | "SQL92" => Self::new(Some(&kind), Some(&expression)),
            _ => Self::Unrecorded,
        }
    }
}

impl TrailFilter {
    pub fn new(expression_type: Option<&str>, expression: Option<&str>) -> Self {
        match expression.unwrap_or_default().trim() {
            "" => Self::All,
            "*" if is_by_tags(expression_type) => Self::All,
            text if text.len() > EXPRESSION_BYTES_MAX => Self::Unrecorded,
            text if is_by_tags(expression_type) => Self::Tags(text.into()),
            text => Self::Sql(text.into()),
        }
    }

    /// Returns what a trail records for the filters that are in use at one time.
    pub fn bounded(filters: BTreeSet<Self>) -> BTreeSet<Self> {
        if filters.len() > FILTERS_MAX { [Self::Unrecorded].into() } else { filters }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum TrailStep {
    /// Adds a gap, which takes precedence over earlier ones.
    Gap { queue_id: u32, offsets: Range<u64>, gap: Gap },
    /// Ends the open gap of a queue at an offset.
    Close { queue_id: u32, at: u64 },
    /// The group reads a queue again from an offset. Unless `is_certain`, its consumer may also continue where it was.
    Rewind { queue_id: u32, to: u64, is_certain: bool },
    /// Sets the filters that are in use. New ones apply from `offsets`. Former ones may have been applied up to the queues' `ends`.
    Filters { filters: BTreeSet<TrailFilter>, offsets: TrailOffsets, ends: TrailOffsets },
}

#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Trail {
    /// The start, end and cause of each gap, oldest first. A missing queue has an open gap from 0.
    gaps: BTreeMap<u32, Vec<(u64, u64, Gap)>>,
    filters: Vec<FilterUse>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct FilterUse {
    filter: TrailFilter,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    from: TrailOffsets,
    /// `None` while it is in use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    until: Option<TrailOffsets>,
}

const UNTRACKED: &[(u64, u64, Gap)] = &[(0, OPEN_END, Gap::Unrecorded)];

fn offset_in(offsets: &TrailOffsets, queue_id: u32) -> u64 {
    offsets.get(&queue_id).copied().unwrap_or(0)
}

impl Trail {
    fn gaps(&self, queue_id: QueueId) -> &[(u64, u64, Gap)] {
        self.gaps.get(&queue_id.0).map_or(UNTRACKED, Vec::as_slice)
    }

    pub fn gap_at(&self, queue_id: QueueId, offset: u64) -> Option<Gap> {
        self.gaps(queue_id).iter().rfind(|(start, end, _)| (*start..*end).contains(&offset)).map(|gap| gap.2)
    }

    /// Returns the start of the gap that grows with the group's offset.
    pub fn open_gap(&self, queue_id: QueueId) -> Option<u64> {
        self.gaps(queue_id).iter().filter(|(_, end, _)| *end == OPEN_END).map(|(start, ..)| *start).min()
    }

    /// Returns the filters with which the group may have read a message.
    pub fn filters_at(&self, queue_id: QueueId, offset: u64) -> impl Iterator<Item = &TrailFilter> {
        let covers = move |used: &&FilterUse| {
            offset_in(&used.from, queue_id.0) <= offset
                && used.until.as_ref().is_none_or(|until| offset < offset_in(until, queue_id.0))
        };
        self.filters.iter().filter(covers).map(|used| &used.filter)
    }

    pub fn filters_in_use(&self) -> impl Iterator<Item = &TrailFilter> {
        self.filters.iter().filter(|used| used.until.is_none()).map(|used| &used.filter)
    }

    /// Returns whether a filter in use is recorded only from a later offset, as after a queue has lost its end.
    pub fn has_filter_after(&self, queue_id: QueueId, offset: u64) -> bool {
        self.filters.iter().any(|used| used.until.is_none() && offset_in(&used.from, queue_id.0) > offset)
    }

    pub(super) fn apply(&mut self, step: &TrailStep) {
        match *step {
            TrailStep::Gap { queue_id, ref offsets, gap } => {
                self.change_gaps(queue_id, |gaps| gaps.push((offsets.start, offsets.end, gap)));
            }
            TrailStep::Close { queue_id, at } => self.change_gaps(queue_id, |gaps| {
                gaps.iter_mut().filter(|(_, end, _)| *end == OPEN_END).for_each(|(_, end, _)| *end = at);
            }),
            TrailStep::Rewind { queue_id, to, is_certain } => self.rewind(queue_id, to, is_certain),
            TrailStep::Filters { ref filters, ref offsets, ref ends } => {
                self.set_filters(filters, offsets, ends)
            }
        }
    }

    fn rewind(&mut self, queue_id: u32, to: u64, is_certain: bool) {
        self.change_gaps(queue_id, |gaps| {
            for (_, end, gap) in gaps.iter_mut().filter(|(_, end, _)| *end > to) {
                if is_certain { *end = to } else { *gap = Gap::Unrecorded }
            }
        });
        for used in self.filters.iter_mut().filter(|used| used.until.is_none()) {
            used.from.entry(queue_id).and_modify(|from| *from = to.min(*from));
        }
    }

    fn set_filters(&mut self, filters: &BTreeSet<TrailFilter>, offsets: &TrailOffsets, ends: &TrailOffsets) {
        for used in self.filters.iter_mut().filter(|used| !filters.contains(&used.filter)) {
            used.until.get_or_insert_with(|| ends.clone());
        }
        for filter in filters {
            if self.filters_in_use().all(|known| known != filter) {
                self.filters.push(FilterUse { filter: filter.clone(), from: offsets.clone(), until: None });
            }
        }
        while self.filters.len() > filters.len() + RETIRED_FILTERS_MAX
            && let Some(oldest) = self.filters.iter().position(|used| used.until.is_some())
        {
            for (queue_id, end) in self.filters.remove(oldest).until.unwrap_or_default() {
                self.change_gaps(queue_id, |gaps| gaps.insert(0, (0, end, Gap::Unrecorded)));
            }
        }
    }

    fn change_gaps(&mut self, queue_id: u32, change: impl FnOnce(&mut Vec<(u64, u64, Gap)>)) {
        let gaps = self.gaps.entry(queue_id).or_insert_with(|| UNTRACKED.to_vec());
        change(gaps);
        gaps.retain(|(start, end, _)| start < end);
        while gaps.len() > GAPS_MAX {
            let (start, end, _) = gaps.remove(0);
            gaps[0] = (gaps[0].0.min(start), gaps[0].1.max(end), Gap::Unrecorded);
        }
        gaps.shrink_to_fit();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUEUE: QueueId = QueueId(0);

    fn trail(steps: impl IntoIterator<Item = TrailStep>) -> Trail {
        let mut trail = Trail::default();
        steps.into_iter().for_each(|step| trail.apply(&step));
        trail
    }

    fn skip(offsets: Range<u64>) -> TrailStep {
        TrailStep::Gap { queue_id: 0, offsets, gap: Gap::Skipped }
    }

    fn tags(expression: &str, from: u64, end: u64) -> TrailStep {
        let filters = [TrailFilter::new(None, Some(expression))].into();
        TrailStep::Filters { filters, offsets: [(0, from)].into(), ends: [(0, end)].into() }
    }

    #[test]
    fn only_a_certain_rewind_removes_a_gap() {
        let gaps = |is_certain| {
            let rewind = TrailStep::Rewind { queue_id: 0, to: 12, is_certain };
            let trail = trail([TrailStep::Close { queue_id: 0, at: 5 }, skip(10..20), rewind]);
            [4, 5, 11, 12, 20].map(|offset| trail.gap_at(QUEUE, offset))
        };
        let unrecorded = Some(Gap::Unrecorded);
        assert_eq!(gaps(true), [unrecorded, None, Some(Gap::Skipped), None, None]);
        assert_eq!(gaps(false), [unrecorded, None, unrecorded, unrecorded, None]);
        assert_eq!(Trail::default().gap_at(QUEUE, 7), unrecorded);
    }

    #[test]
    fn a_replaced_filter_covers_the_backlog_of_its_time() {
        let trail = trail([tags("a", 0, 0), tags("*", 10, 30), tags("*", 11, 31)]);
        assert_eq!([9, 10, 29, 30].map(|offset| trail.filters_at(QUEUE, offset).count()), [1, 2, 2, 1]);
        assert_eq!(Vec::from_iter(trail.filters_in_use()), [&TrailFilter::All]);
    }

    #[test]
    fn every_kind_of_filter_and_gap_survives_a_file() {
        use quorate_protocol::remoting::json;
        let filters = [
            TrailFilter::All,
            TrailFilter::Tags("a".into()),
            TrailFilter::Sql("a > 1".into()),
            TrailFilter::Unrecorded,
        ];
        let all =
            TrailStep::Filters { filters: filters.into(), offsets: [(0, 3)].into(), ends: [(0, 9)].into() };
        let trail = trail([tags("b", 0, 0), skip(1..2), all]);
        assert_eq!(json::from_slice::<Trail>(&json::to_vec(&trail)).unwrap(), trail);
    }

    #[test]
    fn what_a_full_trail_forgets_becomes_unrecorded() {
        let start = TrailStep::Close { queue_id: 0, at: 0 };
        let skips = trail([start.clone()].into_iter().chain((0..100).map(|n| skip(10 * n..10 * n + 1))));
        assert!((0..100).all(|n| skips.gap_at(QUEUE, 10 * n).is_some()));
        assert_eq!((skips.gap_at(QUEUE, 990), skips.gap_at(QUEUE, 989)), (Some(Gap::Skipped), None));
        assert_eq!(skips.gaps(QUEUE).len(), GAPS_MAX);

        let filters = trail([start].into_iter().chain((0..100).map(|n| tags(&n.to_string(), n, n + 1))));
        assert_eq!((filters.gap_at(QUEUE, 95), filters.gap_at(QUEUE, 96)), (Some(Gap::Unrecorded), None));
        assert_eq!(filters.filters.len(), 1 + RETIRED_FILTERS_MAX);
    }
}
