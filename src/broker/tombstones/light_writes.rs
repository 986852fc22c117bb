//! The light queues for which a message was encoded recently. It may not be in the log yet, so their expiry must wait.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use quorate_base::env::lock;

/// Longer than any send waits to be appended.
const IN_FLIGHT_MAX: Duration = Duration::from_secs(60);

/// By the hash of the name. A collision only delays an expiry.
#[derive(Debug, Default)]
pub(crate) struct LightWrites {
    times: Mutex<HashMap<u64, Instant>>,
    hasher: RandomState,
}

impl LightWrites {
    /// `names` is the property `INNER_MULTI_DISPATCH`.
    pub(crate) fn record(&self, names: &str, now: Instant) {
        let mut times = lock(&self.times);
        if times.len() == times.capacity() {
            times.retain(|_, time| now.saturating_duration_since(*time) < IN_FLIGHT_MAX);
            let kept = times.len();
            times.reserve(kept);
        }
        times.extend(names.split(',').map(|name| (self.hasher.hash_one(name), now)));
    }

    /// Returns the memory of a burst, which no later message may come to replace.
    pub(crate) fn forget_old(&self, now: Instant) {
        let mut times = lock(&self.times);
        times.retain(|_, time| now.saturating_duration_since(*time) < IN_FLIGHT_MAX);
        let kept = times.len();
        times.shrink_to(2 * kept);
    }

    /// Calls `propose` unless a message may be in flight. Every later message follows that proposal in the log.
    pub(super) fn if_idle<T>(&self, name: &str, now: Instant, propose: impl FnOnce() -> T) -> Option<T> {
        let times = lock(&self.times);
        let last = times.get(&self.hasher.hash_one(name));
        last.is_none_or(|time| now.saturating_duration_since(*time) >= IN_FLIGHT_MAX).then(propose)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_with_a_message_in_flight_is_not_idle() {
        let (writes, start) = (LightWrites::default(), quorate_base::env::Clock::system().instant());
        writes.record("a,b", start);
        (0..1000).for_each(|number| writes.record(&number.to_string(), start));
        let is_idle = |name, after| writes.if_idle(name, start + after, || ()).is_some();
        assert_eq!(
            [is_idle("b", Duration::ZERO), is_idle("c", Duration::ZERO), is_idle("b", IN_FLIGHT_MAX)],
            [false, true, true]
        );
    }
}
