//! Bisects the segments by their indexes.

use std::cmp::Ordering;
use std::iter::successors;
use std::ops::Range;
use std::sync::Arc;

use quorate_metadata::history::HistoryTable;

use super::error::Error;
use super::format::Index;
use super::segments::{Segment, Segments};
use super::state::Tier;

pub(super) struct Found<'a> {
    pub(super) number: u64,
    pub(super) segment: Segment<'a>,
    pub(super) index: Arc<Index>,
}

/// The intact segments next to the target of a search.
pub(super) struct Around<'a> {
    pub(super) before: Option<Found<'a>>,
    /// The last of the segments between the two, and why one of them is unreadable.
    pub(super) damaged: Option<(Segment<'a>, Error)>,
    /// The first one that is not before the target.
    pub(super) after: Option<Found<'a>>,
}

impl Tier {
    /// Finds the first segment that `compare` does not find `Less` than the target. `Equal` ends the search at once.
    ///
    /// It tries the segments numbered `hints` first. It also ends if only damaged indexes remain to be tried.
    pub(super) async fn search<'a>(
        &self,
        segments: &Segments<'a>,
        hints: &[u64],
        compare: impl Fn(&Index) -> Ordering,
    ) -> Result<Around<'a>, Error> {
        let (mut range, mut hints) = (0..segments.len(), hints.iter());
        let mut around = Around { before: None, damaged: None, after: None };
        while !range.is_empty() {
            let middle =
                hints.find(|hint| range.contains(hint)).copied().unwrap_or(range.start.midpoint(range.end));
            let found = match self.first_readable(segments, probes(&range, middle)).await {
                Err(error @ Error::Damaged(_)) => {
                    return Ok(Around { damaged: segments.get(range.end - 1).zip(Some(error)), ..around });
                }
                found => found?,
            };
            match compare(&found.index) {
                Ordering::Less => (range.start, around.before) = (found.number + 1, Some(found)),
                Ordering::Equal => return Ok(Around { after: Some(found), ..around }),
                Ordering::Greater => (range.end, around.after) = (found.number, Some(found)),
            }
        }
        Ok(around)
    }

    /// Returns a time that no tiered message before a position exceeds. It needs none of their indexes.
    pub(super) async fn newest_before(&self, table: &HistoryTable, position: u64) -> Result<i64, Error> {
        let later =
            self.search(&Segments::new(table, position..u64::MAX), &[0], |_| Ordering::Greater).await?;
        Ok(later.after.map_or(table.end_ms, |found| found.index.start_ms()))
    }

    /// `numbers` must not be empty.
    async fn first_readable<'a>(
        &self,
        segments: &Segments<'a>,
        numbers: impl Iterator<Item = u64>,
    ) -> Result<Found<'a>, Error> {
        let mut damage = None;
        for number in numbers {
            let segment = segments.get(number).expect("the number is below the count");
            match self.index(segment).await {
                Ok(index) => return Ok(Found { number, segment, index }),
                Err(error @ Error::Damaged(_)) => damage = damage.or(Some(error)),
                Err(error) => return Err(error),
            }
        }
        Err(damage.expect("a segment was tried"))
    }
}

/// Returns `middle`, and then numbers that halve the distance to each end of the range. They pass any run of damaged indexes.
fn probes(range: &Range<u64>, middle: u64) -> impl Iterator<Item = u64> + use<> {
    let toward = |end: u64| successors(Some(middle.abs_diff(end)), |left| (*left > 0).then_some(left / 2));
    let (first, last) = (range.start, range.end - 1);
    toward(last).map(move |left| last - left).chain(toward(first).skip(1).map(move |left| first + left))
}

/// Returns the result of a comparison that cannot recognize its target.
pub(super) fn before_if(is_before: bool) -> Ordering {
    if is_before { Ordering::Less } else { Ordering::Greater }
}
