//! Measures the rate at which the log commits, and bounds the bytes in flight by it.
//!
//! A send that has left the append queue can no longer be rejected. Only as many bytes may therefore be in flight as the log
//! commits in a short time. The rest waits in the queue, where deadlines apply.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_base::env::lock;
use tokio::time::Instant;

/// How much longer than a small write the bytes in flight should take.
const QUEUEING_TARGET: Duration = Duration::from_millis(300);
/// The smallest window. Up to this size, a flight's latency does not depend on the bandwidth.
const WINDOW_MIN: usize = 128 << 10;
/// Keeps a stall from counting as the latency of small writes.
const BASE_MAX: Duration = Duration::from_millis(750);
/// The queueing delay from which the log has a backlog.
const CONGESTED: Duration = Duration::from_millis(50);
/// A backlog outlasts gaps of this length.
const CONGESTION_LINGER: Duration = Duration::from_millis(250);

/// A flight that was queued this much longer than two round trips measures the capacity. Earlier ones may have met a single
/// stall, or a window that is still growing.
const SATURATED: Duration = Duration::from_millis(200);
/// Saturation outlasts the moment in which many sends expire together.
const SATURATION_LINGER: Duration = Duration::from_millis(1500);

/// Clones share one state.
#[derive(Debug, Clone, Default)]
pub(crate) struct Pipeline(Arc<Mutex<Estimate>>);

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Estimate {
    in_flight: usize,
    /// The moving average of the latency of small writes.
    base: Duration,
    latest: Option<Sample>,
    /// The best evidence of the rate. A small or quick flight shows only a lower bound.
    capacity: Option<Sample>,
    congested_at: Option<Instant>,
    saturated_at: Option<Instant>,
}

#[derive(Debug, Clone, Copy)]
struct Sample {
    /// The flight's own bytes and those ahead of it.
    bytes: usize,
    latency: Duration,
}

impl Sample {
    fn bytes_within(self, time: Duration) -> usize {
        let bytes = self.bytes as u128 * time.as_micros() / self.latency.as_micros().max(1);
        usize::try_from(bytes).unwrap_or(usize::MAX)
    }
}

/// Bytes that have left the queue. They count as in flight until this is dropped.
#[derive(Debug)]
pub(crate) struct Flight {
    pipeline: Pipeline,
    bytes: usize,
    ahead: usize,
    /// How long its oldest send was queued.
    waited: Duration,
    started: Instant,
}

impl Pipeline {
    pub(crate) fn estimate(&self) -> Estimate {
        *lock(&self.0)
    }

    pub(crate) fn start(&self, bytes: usize, waited: Duration, now: Instant) -> Flight {
        let mut estimate = lock(&self.0);
        let ahead = estimate.in_flight;
        estimate.in_flight += bytes;
        Flight { pipeline: self.clone(), bytes, ahead, waited, started: now }
    }
}

impl Estimate {
    fn target(&self) -> Duration {
        self.base + QUEUEING_TARGET
    }

    /// Returns the bytes that the log commits within [`Self::target`], according to a sample.
    fn window(&self, sample: Option<Sample>) -> usize {
        sample.map_or(0, |sample| sample.bytes_within(self.target())).max(WINDOW_MIN)
    }

    fn time_for(&self, queued: usize) -> Duration {
        self.target().mul_f64((self.in_flight + queued) as f64 / self.window(self.capacity) as f64)
    }

    /// Returns how many more bytes of sends may start. The capacity may be outdated, and a send in flight cannot be rejected.
    pub(crate) fn room(&self) -> usize {
        self.window(self.latest).saturating_sub(self.in_flight)
    }

    /// Returns how long a flight of `bytes` would take if it started now.
    pub(crate) fn latency(&self, bytes: usize) -> Duration {
        // Small flights understate the rate.
        self.latest.map_or(Duration::ZERO, |sample| sample.latency.min(self.time_for(bytes)))
    }

    /// Returns how long a send would take behind `queued` bytes, if the log has a backlog.
    pub(crate) fn backlog(&self, queued: usize, now: Instant) -> Option<Duration> {
        let latency = self.latest?.latency;
        let is_within = |at: Option<Instant>, linger| at.is_some_and(|at| now - at < latency + linger);
        if is_within(self.saturated_at, SATURATION_LINGER) && queued > 0 && self.capacity.is_some() {
            return Some(self.time_for(queued));
        }
        is_within(self.congested_at, CONGESTION_LINGER).then(|| self.time_for(queued).min(self.target()))
    }
}

impl Flight {
    pub(crate) fn committed(self) {
        if self.bytes == 0 {
            return;
        }
        let now = Instant::now();
        let sample = Sample { bytes: self.ahead + self.bytes, latency: now - self.started };
        let mut estimate = lock(&self.pipeline.0);
        if sample.bytes <= WINDOW_MIN {
            estimate.base = (estimate.base * 3 + sample.latency.min(BASE_MAX)) / 4;
        }
        let is_slow = sample.latency >= (estimate.base + CONGESTED).min(QUEUEING_TARGET);
        let is_faster =
            estimate.capacity.is_none_or(|known| known.bytes_within(sample.latency) < sample.bytes);
        if sample.bytes >= WINDOW_MIN / 2 && (is_slow || is_faster) {
            estimate.capacity = Some(sample);
        }
        if self.waited + sample.latency >= estimate.base + CONGESTED {
            estimate.congested_at = Some(now);
        }
        if self.waited >= 2 * estimate.base + SATURATED {
            estimate.saturated_at = Some(now);
        }
        estimate.latest = Some(sample);
    }
}

impl Drop for Flight {
    fn drop(&mut self) {
        lock(&self.pipeline.0).in_flight -= self.bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn commit(pipeline: &Pipeline, bytes: usize, latency_ms: u64) {
        let flight = pipeline.start(bytes, Duration::ZERO, Instant::now());
        tokio::time::advance(Duration::from_millis(latency_ms)).await;
        flight.committed();
    }

    #[tokio::test(start_paused = true)]
    async fn the_window_follows_the_rate_and_not_the_round_trip() {
        let narrow = Pipeline::default();
        commit(&narrow, 2_000_000, 1000).await;
        assert_eq!(narrow.estimate().room(), 600_000);

        let distant = Pipeline::default();
        for _ in 0..16 {
            commit(&distant, distant.estimate().room(), 400).await;
        }
        assert!(distant.estimate().room() > WINDOW_MIN, "{distant:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_small_flight_does_not_lower_the_rate() {
        let (pipeline, wait) = (Pipeline::default(), Duration::from_millis(250));
        for has_rate in [false, true] {
            // A small send has waited behind a large one, or behind a stall.
            let small = pipeline.start(200, wait, Instant::now());
            tokio::time::advance(Duration::from_millis(2)).await;
            small.committed();
            let backlog = pipeline.estimate().backlog(4_000_000, Instant::now());
            assert!(backlog < Some(2 * wait), "{has_rate}: {backlog:?}");
            commit(&pipeline, 4_000_000, 250).await;
        }
        commit(&pipeline, 200_000, 500).await;
        assert!(pipeline.estimate().backlog(4_000_000, Instant::now()) > Some(Duration::from_secs(9)));
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_flight_that_was_queued_predicts_a_long_delay() {
        let (pipeline, second) = (Pipeline::default(), Duration::from_secs(1));
        let backlog = || pipeline.estimate().backlog(6_000_000, Instant::now());
        commit(&pipeline, 2_000_000, 1000).await;
        assert_eq!(backlog(), Some(QUEUEING_TARGET));
        let flight = pipeline.start(2_000_000, second, Instant::now());
        tokio::time::advance(second).await;
        flight.committed();
        assert_eq!(backlog(), Some(3 * second));
        tokio::time::advance(3 * second).await;
        assert_eq!(backlog(), None);
    }
}
