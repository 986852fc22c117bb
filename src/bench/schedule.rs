//! When requests are sent, and from when their latency counts.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

use tokio::time::Instant;

/// How long after the end of a fixed-rate load overdue requests are still sent.
pub(super) const CATCH_UP: Duration = Duration::from_secs(5);
const NANOS_PER_SECOND: u128 = 1_000_000_000;

/// A fixed rate, shared by several schedules.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pace {
    /// Messages per second of the whole load; not zero.
    pub(super) rate: u32,
    /// Messages per request.
    pub(super) batch: u32,
    /// The number, within the whole load, of this schedule's next request.
    pub(super) next: u64,
    /// The number of schedules.
    pub(super) step: u64,
}

/// The schedule of some senders, each of which has at most one request in flight.
///
/// Without a pace, a request starts when a sender becomes idle. With a pace, it starts at its intended time, even if every
/// sender is busy then. A stall therefore counts in the latency of all the requests that it delays.
#[derive(Debug)]
pub(super) struct Schedule {
    start: Instant,
    until: Instant,
    pace: Option<Pace>,
    /// When each sender without a request in flight is available.
    idle: BinaryHeap<Reverse<Instant>>,
}

impl Schedule {
    pub(super) fn new(senders: usize, (start, until): (Instant, Instant), pace: Option<Pace>) -> Self {
        Self { start, until, pace, idle: vec![Reverse(start); senders].into() }
    }

    /// Returns when the next request can be sent. `None` means that all senders are busy or the load is over.
    pub(super) fn ready_at(&self) -> Option<Instant> {
        self.peek().map(|(_, ready)| ready)
    }

    /// Assigns the next request to a sender if it can be sent `now`, and returns its start time.
    pub(super) fn take(&mut self, now: Instant) -> Option<Instant> {
        let (started, _) = self.peek().filter(|(_, ready)| *ready <= now)?;
        self.idle.pop();
        if let Some(pace) = &mut self.pace {
            pace.next += pace.step;
        }
        Some(started)
    }

    /// Makes a busy sender available from `at` on.
    pub(super) fn release(&mut self, at: Instant) {
        self.idle.push(Reverse(at));
    }

    /// Returns how many requests of a fixed-rate load have not been taken.
    pub(super) fn unsent(&self) -> u64 {
        let Some(pace) = self.pace else { return 0 };
        let scaled = (self.until - self.start).as_nanos() * u128::from(pace.rate);
        let all = scaled.div_ceil(NANOS_PER_SECOND * u128::from(pace.batch));
        u64::try_from(all).unwrap_or(u64::MAX).saturating_sub(pace.next).div_ceil(pace.step)
    }

    /// Returns the start time of the next request, and when it can be sent.
    fn peek(&self) -> Option<(Instant, Instant)> {
        let Reverse(available) = *self.idle.peek()?;
        let Some(pace) = self.pace else {
            return (available < self.until).then_some((available, available));
        };
        let nanos = u128::from(pace.next) * u128::from(pace.batch) * NANOS_PER_SECOND / u128::from(pace.rate);
        let intended = self.start + Duration::from_nanos(u64::try_from(nanos).ok()?);
        let is_due = intended < self.until && available.saturating_duration_since(self.until) < CATCH_UP;
        is_due.then_some((intended, intended.max(available)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one_second(senders: usize, pace: Option<Pace>) -> (Schedule, impl Fn(u64) -> Instant) {
        let start = Instant::now();
        let at = move |ms| start + Duration::from_millis(ms);
        (Schedule::new(senders, (start, at(1000)), pace), at)
    }

    #[test]
    fn without_a_rate_a_request_starts_when_a_sender_is_available() {
        let (mut schedule, at) = one_second(2, None);
        assert_eq!([(); 3].map(|()| schedule.take(at(1))), [Some(at(0)), Some(at(0)), None]);
        schedule.release(at(30));
        schedule.release(at(20));
        assert_eq!([(); 2].map(|()| schedule.take(at(25))), [Some(at(20)), None]);
        assert_eq!(schedule.take(at(30)), Some(at(30)));
        schedule.release(at(1000));
        assert_eq!((schedule.ready_at(), schedule.unsent()), (None, 0));
    }

    #[test]
    fn requests_that_a_stall_delays_keep_their_intended_time() {
        // Ten requests per second, of which this schedule has the odd ones.
        let (mut schedule, at) = one_second(1, Some(Pace { rate: 40, batch: 4, next: 1, step: 2 }));
        assert_eq!((schedule.take(at(99)), schedule.ready_at()), (None, Some(at(100))));
        assert_eq!(schedule.take(at(100)), Some(at(100)));
        for (unsent, intended) in [(4, 300), (3, 500), (2, 700), (1, 900)] {
            assert_eq!((schedule.take(at(2000)), schedule.unsent()), (None, unsent));
            schedule.release(at(2000));
            assert_eq!(schedule.take(at(2000)), Some(at(intended)));
        }
        schedule.release(at(2000));
        assert_eq!((schedule.ready_at(), schedule.unsent()), (None, 0));
    }

    #[test]
    fn an_unreachable_rate_ends_with_unsent_requests() {
        let (mut schedule, at) = one_second(1, Some(Pace { rate: 10, batch: 3, next: 0, step: 1 }));
        assert_eq!(schedule.take(at(0)), Some(at(0)));
        schedule.release(at(1000) + CATCH_UP);
        assert_eq!((schedule.ready_at(), schedule.unsent()), (None, 3));
    }
}
