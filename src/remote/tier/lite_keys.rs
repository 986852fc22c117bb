//! The keys under which the tier lists lite messages, and what searches for them have found.

use std::ops::Range;

use quorate_base::message::Record;
use quorate_base::model::{Topic, lite};
use quorate_store::light_places;

use super::format::key_hash;

/// The hash for one message of a queue, or for all.
pub(super) fn hash(queue: &Topic, offset: Option<u64>) -> u32 {
    key_hash(queue.as_str(), &offset.map(|offset| offset.to_string()).unwrap_or_default())
}

/// Returns the hashes under which the key pages list a record for its lite topic.
pub(super) fn hashes(record: &Record<'_>) -> impl Iterator<Item = u32> + use<> {
    let places = light_places(record).into_iter().filter(|(queue, _)| lite::split(queue).is_some());
    places.flat_map(|(queue, offset)| [hash(&queue, None), hash(&queue, Some(offset.0))])
}

/// What searches have learnt about a lite topic. Segments never change, so it stays true.
#[derive(Debug, Clone, Default)]
pub(super) struct Trail {
    pub(super) searched: Range<u64>,
    /// The position of each searched segment that has messages, and their lowest offset. Newest first.
    pub(super) segments: Vec<(u64, u64)>,
}
