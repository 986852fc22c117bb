//! Holds a pull that found nothing until a message arrives or its timeout expires.

use std::sync::Arc;
use std::time::Duration;

use quorate_base::filter::Filter;
use quorate_store::ReadStatus;
use tokio::time::{Instant, timeout_at};

use super::decision::verdict;
use super::long_polling::HeldPull;
use super::read::Observed;
use super::response::{PullResult, redirect};
use super::state::Pulls;
use super::validation::{FLAG_SUSPEND, Pull, PullRequest};
use crate::error::Error;
use crate::outcome::Outcome;

/// The longest hold during shutdown and maintenance. Held pulls hide the consumers that do not know the new leader.
const LEAVING_HOLD: Duration = Duration::from_secs(1);

impl Pulls {
    pub(super) fn respond_or_hold<T: From<PullResult> + Send + 'static>(
        self: Arc<Self>,
        mut request: PullRequest,
        mut pull: Pull,
        observed: Observed,
    ) -> Outcome<T> {
        if let Some(result) = self.if_reset(&pull, &observed.read) {
            return result.ready();
        }
        let (read, group) = (&observed.read, &pull.group.group_name);
        // A new leader learns from this what the consumer has, and so does a report on a queue whose messages a filter excludes.
        if read.status != ReadStatus::Found
            && (pull.offset..=read.max).contains(&read.next)
            && self
                .context
                .metadata
                .offsets()
                .get(group, &pull.topic, pull.queue_id)
                .is_some_and(|committed| committed < read.next)
        {
            self.stats.passed(group, &pull.topic, pull.queue_id, read.next);
        }
        if !verdict(&observed, pull.offset).is_empty() || request.header.sys_flag & FLAG_SUSPEND == 0 {
            return self.respond(&pull, observed);
        }
        if let Err(error) = pull.reserve(&self.context) {
            return Outcome::pending(async { Err(error) });
        }
        request.compiled = Some(pull.filter.clone());
        let config = self.context.config();
        let wait = if config.long_polling_enable {
            self.longest_hold(&request.header)
        } else {
            Duration::from_millis(config.short_polling_time_mills)
        };
        let wait = if self.sheds_consumers() { wait.min(LEAVING_HOLD) } else { wait };
        let hold = self.holds.hold(
            pull.holder,
            (pull.topic.clone(), pull.queue_id),
            pull.offset,
            pull.filter.clone(),
        );
        let pause = wait.min(Duration::from_millis(config.short_polling_time_mills));
        Outcome::pending(async move {
            if let Some(hold) = hold {
                self.wait(&pull, hold, Instant::now() + wait).await?;
            } else if !self.has_arrived(&pull) {
                // Too many pulls are held. Clients retry at once, so the response is delayed.
                tokio::time::sleep(pause).await;
            }
            // The subscription or the permissions may have changed meanwhile.
            let Some(pull) = self.validate(&request).await? else {
                return redirect(request.header.queue_offset).settled().await;
            };
            if let Some(outcome) = self.if_stale(&request, &pull, self.judge(&request, &pull, true)) {
                return outcome.settled().await;
            }
            let (pull, observed) = pull.read(&self).await?;
            match self.if_reset(&pull, &observed.read) {
                Some(result) => Ok(result.into()),
                None => self.respond(&pull, observed).settled().await,
            }
        })
    }

    fn has_arrived(&self, pull: &Pull) -> bool {
        let queue = self.context.store().queues().get(&pull.topic, pull.queue_id);
        queue.is_some_and(|queue| queue.max_offset() > pull.offset)
    }

    /// Waits until the pull has to respond. Applies the filter to the messages that the store's listener has not tested.
    async fn wait(self: &Arc<Self>, pull: &Pull, mut hold: HeldPull, until: Instant) -> Result<(), Error> {
        // A message may have arrived between the read and the hold.
        let (mut from, mut has_arrived) = (pull.offset, self.has_arrived(pull));
        while (std::mem::take(&mut has_arrived) || timeout_at(until, hold.woken()).await == Ok(false))
            && !matches!(pull.filter, Filter::All)
            && Instant::now() < until
            && hold.renew(from, pull.filter.clone())
        {
            // Boxed because the future is large and only some filters need it.
            let (_, Observed { read, .. }) = Box::pin(pull.first_from(from).read(self)).await?;
            let is_unwanted =
                matches!(read.status, ReadStatus::NoMatchedMessage | ReadStatus::OffsetOverflowOne);
            if !is_unwanted || read.next < read.max {
                break;
            }
            from = read.next;
        }
        Ok(())
    }
}
