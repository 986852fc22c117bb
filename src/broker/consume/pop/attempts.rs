//! Identifies the ordered POP requests that replace each other.
//!
//! A request that repeats an attempt ID takes over that attempt's delivery, which invalidates its receipt handles. The request
//! that it replaces can still be pending, and must not take the delivery back.

use quorate_base::model::{Group, Topic};
use quorate_protocol::remoting::header::PopMessageRequestHeader;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Attempt {
    group: Group,
    topic: Topic,
    queue_id: i32,
    pub(super) id: String,
}

impl Attempt {
    /// Returns `None` unless the request is ordered and has an attempt ID.
    pub(super) fn of(header: &PopMessageRequestHeader) -> Option<Self> {
        Some(Self {
            id: header.attempt_id.as_ref().filter(|_| header.order)?.clone(),
            group: header.consumer_group.clone(),
            topic: header.topic.clone(),
            queue_id: header.queue_id,
        })
    }
}
