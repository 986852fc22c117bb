//! Delays handshakes with a server that did not complete the previous ones in time.
//!
//! A handshake costs the server milliseconds of CPU. Peers that start another after each timeout could keep it from catching up.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use quorate_base::env::{Random, lock};
use tokio::time::{Instant, sleep_until};

const FIRST_PAUSE: Duration = Duration::from_millis(100);
/// Short enough for a server that has recovered. An election needs new connections to a replica that was paused.
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// How long the pause of an unused address is remembered.
const MEMORY: Duration = Duration::from_secs(30);

/// By address: the length of the last pause, and its end.
#[derive(Debug, Default)]
pub(super) struct Backoff(Mutex<HashMap<String, (Duration, Instant)>>);

/// A handshake in progress. It counts as abandoned unless it is [answered](Self::answered).
pub(super) struct Attempt<'a> {
    backoff: &'a Backoff,
    address: Option<&'a str>,
}

impl Backoff {
    /// Waits for the end of the address's pause.
    pub(super) async fn attempt<'a>(&'a self, address: &'a str) -> Attempt<'a> {
        let end = self.lock().get(address).map(|(_, end)| *end);
        if let Some(end) = end {
            sleep_until(end).await;
        }
        Attempt { backoff: self, address: Some(address) }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, (Duration, Instant)>> {
        lock(&self.0)
    }
}

impl Attempt<'_> {
    /// The server has accepted or rejected the handshake.
    pub(super) fn answered(mut self) {
        self.address.take().and_then(|address| self.backoff.lock().remove(address));
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        let Some(address) = self.address else { return };
        let (mut pauses, now) = (self.backoff.lock(), Instant::now());
        pauses.retain(|_, (_, end)| now < *end + MEMORY);
        let (pause, end) = pauses.entry(address.to_owned()).or_insert((FIRST_PAUSE / 2, now));
        // Concurrent attempts count once.
        if *end <= now {
            *pause = (*pause * 2).min(PAUSE_MAX);
            *end = now + *pause * (500 + Random::from_machine().below(500)) / 1000;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn abandoned_handshakes_double_the_pause_and_an_answer_ends_it() {
        let backoff = Backoff::default();
        let wait = async |address| {
            let started = Instant::now();
            let attempt = backoff.attempt(address).await;
            (started.elapsed(), attempt)
        };
        for pause_ms in [0, 100, 200, 400, 800, 1600, 3000, 3000] {
            let (waited, _abandoned) = wait("a").await;
            assert!((pause_ms / 2..=pause_ms + 1).contains(&waited.as_millis()), "{waited:?}");
        }
        assert_eq!(wait("b").await.0, Duration::ZERO);
        wait("a").await.1.answered();
        assert_eq!(wait("a").await.0, Duration::ZERO);
    }
}
