//! Holds a pull that found nothing until a message arrives or its timeout expires.

use std::sync::Arc;
use std::time::Duration;

use super::read::Observed;
use super::response::{PullResult, redirect};
use super::state::Pulls;
use super::validation::{FLAG_SUSPEND, Pull, PullRequest};
use super::verdict::verdict;
use crate::broker::consume::numbers::unsigned;
use crate::broker::outcome::Outcome;

/// The longest hold during shutdown. Held pulls hide the consumers that do not know the new leader.
const LEAVING_HOLD: Duration = Duration::from_secs(1);

impl Pulls {
    pub(super) fn respond_or_hold<T: From<PullResult> + Send + 'static>(
        self: Arc<Self>,
        request: PullRequest,
        pull: Pull,
        observed: Observed,
    ) -> Outcome<T> {
        if let Some(result) = self.if_reset(&pull, &observed.read) {
            return result.ready();
        }
        if !verdict(&observed, pull.offset).is_empty() || request.header.sys_flag & FLAG_SUSPEND == 0 {
            return self.respond(&pull, observed);
        }
        let config = self.context.config();
        let wait = if config.long_polling_enable {
            Duration::from_millis(unsigned(request.header.suspend_timeout_millis))
        } else {
            Duration::from_millis(config.short_polling_time_mills)
        };
        let wait = if self.leaving.has_begun() { wait.min(LEAVING_HOLD) } else { wait };
        let hold = self.holds.hold(&pull.topic, pull.queue_id, pull.offset, pull.filter.clone());
        let pause = wait.min(Duration::from_millis(config.short_polling_time_mills));
        Outcome::pending(async move {
            // A message may have arrived between the read and the hold.
            let arrived = self.context.store().queues().get(&pull.topic, pull.queue_id);
            let has_arrived = arrived.is_some_and(|queue| queue.max_offset() > pull.offset);
            if has_arrived {
                drop(hold);
            } else if let Some(mut hold) = hold {
                let _ = tokio::time::timeout(wait, hold.woken()).await;
            } else {
                // Too many pulls are held. Clients retry at once, so the response is delayed.
                tokio::time::sleep(pause).await;
            }
            // The subscription or the permissions may have changed meanwhile.
            let Some(pull) = self.validate(&request).await? else {
                return redirect(request.header.queue_offset).settled().await;
            };
            if let Some(outcome) = self.if_stale(&request, &pull, true) {
                return outcome.settled().await;
            }
            let (pull, observed) = pull.read(&self).await?;
            match self.if_reset(&pull, &observed.read) {
                Some(result) => Ok(result.into()),
                None => self.respond(&pull, observed).settled().await,
            }
        })
    }
}
