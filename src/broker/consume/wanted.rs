//! Finds the messages of a queue that a filter accepts, for reports and for an operator's skip. Every function blocks on the disk.

use std::collections::BTreeSet;

use quorate_base::filter::Filter;
use quorate_base::message::Record;
use quorate_base::model::{QueueId, QueueOffset, Topic};
use quorate_store::{ReadLimits, ReadStatus};

use crate::clients::selectors::Selector;
use crate::context::Context;

const READS_MAX: usize = 64;
const READ_BYTES_MAX: u64 = 1 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Search {
    /// The search has reached its limit, or the tier.
    Incomplete,
    Found(QueueOffset),
    Absent,
}

/// Searches for the `number`th wanted message from an offset on, counted from 1.
pub(crate) fn nth(
    context: &Context,
    (topic, id): (&Topic, QueueId),
    mut from: QueueOffset,
    selector: &Selector,
    number: u64,
) -> Search {
    let end = context.bounds(topic, id).1;
    if selector.accepts_all() {
        let offset = QueueOffset(from.0.saturating_add(number.saturating_sub(1)));
        return if offset < end { Search::Found(offset) } else { Search::Absent };
    }
    let Ok(filter) = Filter::compile(selector.is_sql.then_some("SQL92"), Some(&selector.text)) else {
        return Search::Incomplete;
    };
    let mut left = usize::try_from(number).unwrap_or(usize::MAX);
    for _ in 0..READS_MAX {
        if from >= end {
            return Search::Absent;
        }
        let read = context.store().read_into_memory(
            topic,
            id,
            from,
            ReadLimits::same(left.min(1024), READ_BYTES_MAX),
            &filter,
        );
        let Some(read) =
            read.ok().filter(|read| matches!(read.status, ReadStatus::Found | ReadStatus::NoMatchedMessage))
        else {
            break;
        };
        (left, from) = (left.saturating_sub(read.records.len()), read.next);
        if left == 0 {
            let last = read.records.last().and_then(|bytes| Record::decode(bytes).ok());
            return last.map_or(Search::Incomplete, |record| Search::Found(record.queue_offset));
        }
    }
    Search::Incomplete
}

/// Searches for the first message that any of the filters accepts. Without filters, that is the first message.
pub(crate) fn first(
    context: &Context,
    queue: (&Topic, QueueId),
    from: QueueOffset,
    selectors: &BTreeSet<Selector>,
) -> Search {
    let of = |selector| nth(context, queue, from, selector, 1);
    selectors.iter().map(of).min().unwrap_or_else(|| nth(context, queue, from, &Selector::new(None, None), 1))
}
