//! Translates the logical queue IDs of static topics. Operations know only physical queues.
//!
//! The replica that executes a request translates it, because the mapping of one that forwards it can be stale.

use std::sync::Arc;

use quorate_base::model::{QueueId, Topic};
use quorate_protocol::remoting::Command;
use quorate_protocol::remoting::body::TopicQueueMappingDetail;

use crate::context::Context;
use crate::error::Error;

/// The meaning of the queue IDs in one request and its response.
pub(super) struct QueueIds(Option<Arc<TopicQueueMappingDetail>>);

impl QueueIds {
    pub(super) fn of(context: &Context, request: &Command, topic: &Topic) -> Self {
        Self(context.metadata.topics().mapping(topic).filter(|_| !request.is_physical()))
    }

    /// Translates the ID of a request.
    pub(super) fn physical(&self, id: i32) -> Result<i32, Error> {
        let Some(mapping) = &self.0 else { return Ok(id) };
        let physical = mapping.physical(id).ok_or_else(|| Error::NotHosted(mapping.topic.clone(), id))?;
        Ok(physical.0.cast_signed())
    }

    /// Translates the ID of a response.
    pub(super) fn logical(&self, id: i32) -> i32 {
        self.0.as_ref().and_then(|mapping| mapping.logical(QueueId(id.cast_unsigned()))).unwrap_or(id)
    }
}
