//! Signals that the topics have changed, and lets a request wait until the name servers know.

use std::time::Duration;

use tokio::sync::watch;

const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a client's request waits for the name servers to learn of a topic that it created. Together with a wait for a
/// leader, this stays below the 3 s timeout of clients and forwarding replicas.
pub(crate) const KNOWN_WITHIN: Duration = Duration::from_secs(1);

/// Requests registration rounds.
#[derive(Debug)]
pub(crate) struct Announcer {
    /// The newest requested round.
    wanted: watch::Sender<u64>,
    /// The newest completed round.
    done: watch::Receiver<u64>,
}

/// The end that the registration task holds.
#[derive(Debug)]
pub(crate) struct Rounds {
    pub(crate) wanted: watch::Receiver<u64>,
    pub(crate) done: watch::Sender<u64>,
}

pub(crate) fn announcer() -> (Announcer, Rounds) {
    let (wanted, wanted_seen) = watch::channel(0);
    let (done, done_seen) = watch::channel(0);
    (Announcer { wanted, done: done_seen }, Rounds { wanted: wanted_seen, done })
}

impl Announcer {
    /// Requests a round.
    pub(crate) fn topics_changed(&self) {
        self.wanted.send_modify(|number| *number += 1);
    }

    /// Requests a round and waits for it, at most [`ANNOUNCE_TIMEOUT`].
    pub(crate) async fn topics_changed_and_known(&self) {
        let mut number = 0;
        self.wanted.send_modify(|wanted| {
            *wanted += 1;
            number = *wanted;
        });
        self.known(number, ANNOUNCE_TIMEOUT).await;
    }

    /// Returns the newest requested round.
    pub(crate) fn newest(&self) -> u64 {
        *self.wanted.borrow()
    }

    /// Waits until a round has completed, at most `within`.
    pub(crate) async fn known(&self, number: u64, within: Duration) {
        let mut done = self.done.clone();
        let _ = tokio::time::timeout(within, done.wait_for(|done| *done >= number)).await;
    }
}
