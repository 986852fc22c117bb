//! Charges sends. The bucket goes into debt, and the producer gets its response when the debt is paid.
//!
//! No remoting client backs off after an error, so only a delay slows a producer down. The append itself never waits: its order
//! stays as it is, and no body waits in memory.

use std::time::Duration;

use quorate_base::model::Topic;
use quorate_protocol::remoting::body::Activity;
use tokio::time::Instant;

use super::bucket::{Amount, Bucket, Limit, Tokens, Verdict};
use super::state::Throttle;
use crate::caller::Caller;
use crate::error::Error;

/// The longest delay of a response. Clients time out after 3 s.
pub(crate) const DELAY_MAX: Duration = Duration::from_secs(1);
/// The rejections per second and bucket that are delayed too. The limit bounds the responses that wait in memory.
const DELAYED_REJECTIONS_MAX: u32 = 4_096;

/// The earliest time for the response to a send.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Pace(Option<Instant>);

impl Pace {
    /// Returns the remaining delay.
    pub(crate) fn delay(self) -> Duration {
        self.0.map_or(Duration::ZERO, |until| until.saturating_duration_since(Instant::now()))
    }
}

impl Throttle {
    /// Charges the records of one send to its user and its topic, or rejects it and charges nothing.
    pub(crate) fn admit_send(
        &self,
        (caller, user): (&Caller, Option<&str>),
        topic: &Topic,
        (count, bytes): (usize, usize),
    ) -> Result<Pace, Error> {
        // A Java consumer whose send-back fails sends the message to its retry topic instead.
        if !self.has_quotas() || topic.is_retry() || topic.is_dlq() {
            return Ok(Pace::default());
        }
        let cost = Amount { messages: count as f64, bytes: bytes as f64 };
        let accounts = self.accounts(Activity::Send, user, None, topic);
        // Every send locks its user's bucket before its topic's.
        let mut locked = Vec::with_capacity(accounts.len());
        for (bucket, limit) in &accounts {
            let mut tokens = bucket.refill(*limit);
            let delay = tokens.time_until(cost, *limit);
            // Without debt, a send of any size is admitted. A delay would not slow a one-way producer down.
            if tokens.has_debt() && (delay > DELAY_MAX || !caller.awaits_response) {
                return Err(reject(bucket, *limit, &mut tokens, caller));
            }
            locked.push((tokens, if caller.awaits_response { delay.min(DELAY_MAX) } else { Duration::ZERO }));
        }
        let mut longest = Duration::ZERO;
        for (mut tokens, delay) in locked {
            tokens.charge(cost);
            if !delay.is_zero() {
                tokens.count(Verdict::Delayed(delay));
                longest = longest.max(delay);
            }
        }
        Ok(Pace((!longest.is_zero()).then(|| Instant::now() + longest)))
    }
}

fn reject(bucket: &Bucket, limit: Limit, tokens: &mut Tokens, caller: &Caller) -> Error {
    tokens.count(if caller.awaits_response { Verdict::Rejected } else { Verdict::Dropped });
    let mut delay = Duration::ZERO;
    if caller.awaits_response {
        let (since, count) = &mut tokens.rejections;
        if since.elapsed() >= DELAY_MAX {
            (*since, *count) = (Instant::now(), 0);
        }
        if *count < DELAYED_REJECTIONS_MAX {
            // Otherwise the producer would retry in a tight loop.
            (*count, delay) = (*count + 1, DELAY_MAX);
        }
    }
    let reason = format!(
        "{}; the message was not stored; send more slowly, or raise the quota with mqadmin updateQuota",
        bucket.exceeded(limit)
    );
    Error::Throttled { reason, delay }
}
