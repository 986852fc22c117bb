//! How many messages a tool has in flight.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

const FIRST_SIZE: usize = 16;
/// A quota, a slow reader or a slow disk must not stretch a round to the timeout of its requests.
const QUICK: Duration = Duration::from_millis(250);
const SLOW: Duration = Duration::from_secs(1);

/// The size of a round of requests. It doubles after a quick round, and shrinks after a slow one.
#[derive(Debug)]
pub(crate) struct Window {
    size: usize,
    size_max: usize,
}

impl Window {
    pub(crate) fn new(size_max: usize) -> Self {
        Self { size: FIRST_SIZE.min(size_max), size_max }
    }

    pub(crate) fn size(&self) -> usize {
        self.size
    }

    /// Runs a round of `count` messages.
    pub(crate) async fn round<T>(&mut self, count: usize, work: impl Future<Output = T>) -> T {
        let started = Instant::now();
        let result = work.await;
        match started.elapsed() {
            elapsed if elapsed >= SLOW => self.size = count.min(self.size).div_ceil(4).max(1),
            elapsed if elapsed < QUICK && count >= self.size => self.size = self.size_max.min(2 * self.size),
            _ => {}
        }
        result
    }
}

/// Runs calls concurrently. Their requests enter a connection in this order.
pub(crate) async fn pipelined<T>(calls: impl IntoIterator<Item = impl Future<Output = T>>) -> Vec<T> {
    // tokio would postpone the calls beyond its budget, and resume them in any order.
    tokio::task::unconstrained(join_all(calls)).await
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_window_settles_at_the_speed_of_its_rounds() {
        for (per_message_ms, sizes) in [(0, 1000..=1000), (10, 25..=100), (2000, 1..=1)] {
            let mut window = Window::new(1000);
            for _ in 0..20 {
                let size = window.size();
                window.round(size, sleep(Duration::from_millis(per_message_ms * size as u64))).await;
            }
            assert!(sizes.contains(&window.size()), "{window:?} at {per_message_ms} ms");
        }
    }

    #[tokio::test]
    async fn a_window_grows_only_while_it_is_full() {
        let mut window = Window::new(1000);
        window.round(1, async {}).await;
        assert_eq!(window.size(), FIRST_SIZE);
    }
}
