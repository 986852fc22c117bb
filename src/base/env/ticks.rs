//! Common deadlines for periodic tasks.
//!
//! Waking a thread costs more than most of these tasks do. Intervals that end on multiples of their length end together, so all
//! tasks and all groups of a process share one wake-up.

use std::time::Duration;

use tokio::time::Instant;

use super::clock::since_1970;

/// Returns the multiple of `interval` that is closest to `interval` from now. A loop that sleeps until then runs once per interval.
pub fn next_tick(interval: Duration) -> Instant {
    Instant::now() + until_tick(since_1970(), interval)
}

/// Sleeps until [`next_tick`].
pub async fn tick(interval: Duration) {
    tokio::time::sleep_until(next_tick(interval)).await;
}

fn until_tick(now: Duration, interval: Duration) -> Duration {
    let late = (now + interval / 2).as_nanos().checked_rem(interval.as_nanos()).unwrap_or(0);
    interval + interval / 2 - Duration::from_nanos_u128(late)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_that_runs_early_or_late_returns_to_the_common_deadline() {
        let ms = Duration::from_millis;
        for (now, expected) in [(1000, 100), (1001, 99), (999, 101), (1049, 51), (1050, 150)] {
            assert_eq!(until_tick(ms(now), ms(100)), ms(expected), "at {now}");
        }
        assert_eq!(until_tick(ms(7), Duration::ZERO), Duration::ZERO);
    }
}
