//! Decides how long the proposer gathers sends while commits are slower than usual.
//!
//! An entry costs each replica several wake-ups and system calls, whatever its size. With many groups on a busy machine, that cost
//! is what delays the commits, so larger entries raise throughput and also lower latency. The signal is the commit latency above
//! the recent minimum. A slow network or disk raises that minimum too, and so causes no wait.

use std::sync::Mutex;
use std::time::Duration;

use quorate_base::env::lock;

/// The average queueing delay from which a group counts as congested. Ordinary jitter stays below it.
const CONGESTED: Duration = Duration::from_millis(2);
/// The most that one commit counts for. It bounds the wait, and keeps a single stall from causing one.
const QUEUEING_MAX: Duration = Duration::from_millis(10);
/// With fewer pending sends, a wait saves little. It would also sustain itself, because the sends that it collects count as pending.
const CONCURRENCY_MIN: usize = 16;
/// The weights of a new sample, as divisors.
const AVERAGE_SAMPLES: u32 = 8;
const MINIMUM_SAMPLES: u32 = 1024;

#[derive(Debug, Default)]
pub(crate) struct Congestion(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The lowest commit latency. It drifts upwards, so that it follows a lasting change.
    minimum: Option<Duration>,
    /// The moving average of the latency above that minimum.
    queueing: Duration,
    /// How many sends were recently pending at the same time.
    concurrency: usize,
}

/// A wait for more sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Gather {
    /// The wait ends when this many are queued.
    pub(crate) items: usize,
    pub(crate) limit: Duration,
}

impl Congestion {
    /// Records the time from an entry's proposal to its commit.
    pub(crate) fn committed(&self, latency: Duration) {
        let mut state = lock(&self.0);
        let minimum = state.minimum.map_or(latency, |minimum| minimum.min(latency));
        let excess = (latency - minimum).min(QUEUEING_MAX);
        state.minimum = Some(minimum + (latency - minimum) / MINIMUM_SAMPLES);
        state.queueing = (state.queueing * (AVERAGE_SAMPLES - 1) + excess) / AVERAGE_SAMPLES;
    }

    /// Records how many sends are pending, including those of the entry that is being proposed.
    pub(crate) fn proposed(&self, pending: usize) {
        let mut state = lock(&self.0);
        state.concurrency = pending.max(state.concurrency * 7 / 8);
    }

    /// Returns the lowest recent commit latency, which is about a round trip.
    pub(crate) fn minimum(&self) -> Duration {
        lock(&self.0).minimum.unwrap_or_default()
    }

    /// Returns `None` if the group is not congested, or has few sends.
    pub(crate) fn gather(&self) -> Option<Gather> {
        let state = lock(&self.0);
        (state.queueing >= CONGESTED && state.concurrency >= CONCURRENCY_MIN)
            .then_some(Gather { items: state.concurrency, limit: state.queueing })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commit(congestion: &Congestion, entries: usize, latency_ms: u64) {
        congestion.proposed(CONCURRENCY_MIN);
        (0..entries).for_each(|_| congestion.committed(Duration::from_millis(latency_ms)));
    }

    #[test]
    fn a_slow_network_or_a_single_stall_is_not_congestion() {
        let congestion = Congestion::default();
        commit(&congestion, 100, 30);
        assert_eq!(congestion.gather(), None);
        commit(&congestion, 1, 5000);
        assert_eq!(congestion.gather(), None);
    }

    #[test]
    fn the_wait_follows_the_queueing_delay_up_to_a_limit() {
        let congestion = Congestion::default();
        commit(&congestion, 1, 1);
        commit(&congestion, 40, 6);
        assert_eq!(congestion.gather().unwrap().limit.as_millis(), 4);
        commit(&congestion, 40, 500);
        assert_eq!(congestion.gather().unwrap().limit.as_millis(), 9);
        commit(&congestion, 20, 1);
        assert_eq!(congestion.gather(), None);
    }

    #[test]
    fn a_lasting_rise_in_latency_becomes_the_minimum() {
        let congestion = Congestion::default();
        commit(&congestion, 1, 1);
        commit(&congestion, 3000, 20);
        assert_eq!(congestion.gather(), None);
    }

    #[test]
    fn the_wait_is_for_as_many_sends_as_were_recently_pending() {
        let congestion = Congestion::default();
        commit(&congestion, 1, 1);
        commit(&congestion, 40, 9);
        congestion.proposed(64);
        congestion.proposed(1);
        assert_eq!(congestion.gather().unwrap().items, 56);
        (0..30).for_each(|_| congestion.proposed(3));
        assert_eq!(congestion.gather(), None, "a modest rate never waits");
    }
}
