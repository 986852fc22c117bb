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
        let state = (self.clone(), requests, Floor { lag: 0, at: Instant::now() });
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
        let lowest =
            floor.lag.saturating_sub(bytes_in(now - floor.at)).max(lag.saturating_sub(bytes_in(BURST)));
        if lag < lowest && rate > 0 && !pace.is_needed(id) {
            return true;
        }
        *floor = Floor { lag: lowest.min(lag), at: now };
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
}

/// Returns the position of a request's entries if all of them are committed.
fn committed_from(request: &Request) -> Option<PhysicalOffset> {
    let Payload::Stored(first) = &request.entries.first()?.payload else { return None };
    (Some(request.entries.last()?.log_id) <= request.leader_commit).then_some(first.position)
}
