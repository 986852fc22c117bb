//! Limits how fast a follower catches up.
//!
//! The limit applies to the decrease of its lag, not to its throughput. It therefore catches up at any write rate.

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use quorate_base::model::PhysicalOffset;
use tokio::time::{Instant, sleep};

use crate::raft::types::{LogId, Payload, Types};

/// How often a delayed request is considered again.
const POLL: Duration = Duration::from_millis(20);
/// The limit applies to a lag that takes longer than this to copy. It also bounds a burst.
const BURST: Duration = Duration::from_millis(100);

type Request = AppendEntriesRequest<Types>;

pub(crate) trait Pace: Send + Sync {
    /// Returns the bytes of the log from `position` on.
    fn lag(&self, position: PhysicalOffset) -> u64;

    /// Returns the limit in bytes per second. 0 means unlimited.
    fn rate(&self) -> u64;

    /// Returns whether commits depend on a follower.
    fn is_needed(&self, id: u64) -> bool;

    fn committed(&self) -> Option<LogId>;
}

/// Delays nothing until it is set. Clones share the setting.
#[derive(Clone, Default)]
pub(crate) struct Pacing(Arc<OnceLock<Box<dyn Pace>>>);

impl Pacing {
    pub(crate) fn set(&self, pace: impl Pace + 'static) {
        let _ = self.0.set(Box::new(pace));
    }

    pub(super) fn committed(&self) -> Option<LogId> {
        self.0.get()?.committed()
    }

    /// Delays the committed entries among the requests to follower `id`.
    pub(super) fn apply<S>(&self, id: u64, requests: S) -> BoxStream<'static, Request>
    where
        S: Stream<Item = Request> + Send + Unpin + 'static,
    {
        let state = (self.clone(), requests, Floor::new());
        let paced = stream::unfold(state, move |(pacing, mut requests, mut floor)| async move {
            let request = requests.next().await?;
            if let Some(position) = committed_from(&request) {
                while pacing.delays(id, position, &mut floor) {
                    sleep(POLL).await;
                }
            }
            Some((request, (pacing, requests, floor)))
        });
        paced.boxed()
    }

    fn delays(&self, id: u64, position: PhysicalOffset, floor: &mut Floor) -> bool {
        let Some(pace) = self.0.get() else { return false };
        let (lag, rate, now) = (pace.lag(position), pace.rate(), Instant::now());
        let bytes_in = |time: Duration| {
            u64::try_from(u128::from(rate) * time.as_micros() / 1_000_000).unwrap_or(u64::MAX)
        };
        let burst = bytes_in(BURST).max(floor.credit);
        let lowest = floor.lag.saturating_sub(bytes_in(now - floor.at)).max(lag.saturating_sub(burst));
        if lag < lowest && rate > 0 && !pace.is_needed(id) {
            *floor = Floor { lag: lowest, at: now, credit: u64::MAX };
            return true;
        }
        *floor = Floor { lag: lowest.min(lag), at: now, credit: lag.saturating_sub(lowest) };
        false
    }
}

impl fmt::Debug for Pacing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pacing").finish_non_exhaustive()
    }
}

/// The lowest lag that a follower was allowed to have at some time.
struct Floor {
    lag: u64,
    at: Instant,
    /// How far the lag may exceed the floor without raising it. A follower keeps its claim to what is written while it is delayed.
    credit: u64,
}

impl Floor {
    fn new() -> Self {
        Self { lag: 0, at: Instant::now(), credit: 0 }
    }
}

/// Returns the position of a request's entries if all of them are committed.
fn committed_from(request: &Request) -> Option<PhysicalOffset> {
    let Payload::Stored(first) = &request.entries.first()?.payload else { return None };
    (Some(request.entries.last()?.log_id) <= request.leader_commit).then_some(first.position)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const BACKLOG: u64 = 100 * MIB;

    /// A log that grows steadily, with a limit of 1 MiB/s.
    #[derive(Clone, Copy)]
    struct Growing {
        since: Instant,
        mib_per_second: u64,
    }

    impl Pace for Growing {
        fn lag(&self, position: PhysicalOffset) -> u64 {
            let ms = u64::try_from(self.since.elapsed().as_millis()).unwrap();
            BACKLOG + self.mib_per_second * MIB * ms / 1000 - position.0
        }

        fn rate(&self) -> u64 {
            MIB
        }

        fn is_needed(&self, _: u64) -> bool {
            false
        }

        fn committed(&self) -> Option<LogId> {
            None
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_lag_falls_at_the_limit_at_any_write_rate_and_a_stall_earns_no_burst() {
        for mib_per_second in [0, 3, 20, 100] {
            let (log, pacing) = (Growing { since: Instant::now(), mib_per_second }, Pacing::default());
            pacing.set(log);
            let (mut floor, mut position) = (Floor::new(), PhysicalOffset(0));
            for stall in [Duration::ZERO, Duration::from_secs(60)] {
                sleep(stall).await;
                let (before, started) = (log.lag(position), Instant::now());
                while started.elapsed() < Duration::from_secs(30) {
                    while pacing.delays(1, position, &mut floor) {
                        sleep(POLL).await;
                    }
                    position = position.plus(MIB);
                }
                let (before, after) = (before / MIB, log.lag(position) / MIB);
                assert!(
                    after.abs_diff(before - 30) <= 3,
                    "{mib_per_second} MiB/s: from {before} to {after} MiB"
                );
            }
        }
    }
}
