//! What a draining broker group no longer does. `manage/drain.rs` starts a drain, and reports its progress.

use quorate_base::model::{Drain, Perm, Topic};

use super::handles::Context;
use crate::error::Error;

impl Context {
    pub(crate) fn drain(&self) -> Option<Drain> {
        self.metadata.settings().drain()
    }

    /// Returns the permission that restricts the routes of all topics.
    pub(crate) fn route_perm(&self) -> Perm {
        let configured = i32::try_from(self.config().broker_permission).map_or(Perm::READ_WRITE, Perm);
        if self.drain().is_some() { configured.without(Perm::WRITE) } else { configured }
    }

    /// Returns whether the grace period of a drain has ended.
    pub(crate) fn is_closed(&self) -> bool {
        self.drain().is_some_and(|drain| self.clock.now_ms() >= drain.closes_ms)
    }

    /// Rejects a new message after the grace period. A send to a retry or dead-letter topic continues an older message.
    pub(crate) fn check_open(&self, topic: &Topic) -> Result<(), Error> {
        if self.is_closed() && !topic.is_retry() && !topic.is_dlq() {
            return Err(self.draining("accepts no new messages; send to another group"));
        }
        Ok(())
    }

    /// Rejects a new topic from the start of a drain: its route would have no writable queue.
    pub(crate) fn check_may_create(&self, topic: &Topic) -> Result<(), Error> {
        if self.drain().is_some() && !topic.is_retry() && !topic.is_dlq() {
            return Err(self.draining(&format!("does not create the topic {topic}; use another group")));
        }
        Ok(())
    }

    fn draining(&self, effect: &str) -> Error {
        Error::Draining(format!("broker group {} is draining and {effect}", self.config().broker_name))
    }
}
