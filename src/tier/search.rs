//! Bisects the segments by their indexes.

use std::cmp::Ordering;
use std::sync::Arc;

use super::format::Index;
use super::segments::{Segment, Segments};
use super::state::{Error, Tier};

/// How many damaged indexes in a row a search passes.
const DAMAGED_MAX: u64 = 8;

pub(super) struct Found<'a> {
    pub(super) number: u64,
    pub(super) segment: Segment<'a>,
    pub(super) index: Arc<Index>,
}

impl Tier {
    /// Returns the first segment that `compare` does not find `Less` than the target. `Equal` ends the search at once.
    ///
    /// It tries the segments numbered `hints` first. A damaged index is an error only if it could be the result.
    pub(super) async fn search<'a>(
        &self,
        segments: &Segments<'a>,
        hints: &[u64],
        compare: impl Fn(&Index) -> Ordering,
    ) -> Result<Option<Found<'a>>, Error> {
        let (mut range, mut first, mut hints) = (0..segments.len(), None, hints.iter());
        while !range.is_empty() {
            let middle =
                hints.find(|hint| range.contains(hint)).copied().unwrap_or(range.start.midpoint(range.end));
            let above = (middle..range.end).take(DAMAGED_MAX as usize);
            let below = (range.start..middle).rev().take(DAMAGED_MAX as usize);
            let found = self.first_readable(segments, above.chain(below)).await?;
            match compare(&found.index) {
                Ordering::Less => range.start = found.number + 1,
                Ordering::Equal => return Ok(Some(found)),
                Ordering::Greater => (range.end, first) = (found.number, Some(found)),
            }
        }
        Ok(first)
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

/// Returns the result of a comparison that cannot recognize its target.
pub(super) fn before_if(is_before: bool) -> Ordering {
    if is_before { Ordering::Less } else { Ordering::Greater }
}
