//! Keeps large requests from crowding out other tasks.
//!
//! tokio runs ready tasks in turn. If hundreds of connections each copy megabytes in their turn, a Raft heartbeat waits for all
//! of them, and a short CPU supply becomes an election. A large request is therefore read in slices, and only a few slices are
//! admitted per round of the scheduler. The other requests wait in their sockets, which slows their senders down.

use std::num::NonZero;
use std::sync::LazyLock;
use std::time::Duration;

use tokio::sync::Semaphore;

/// The most that a connection reads in one turn.
pub(crate) const SLICE_BYTES: usize = 256 << 10;
/// Bounds the wait, in case a blocked runtime thread holds the turns.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// Global because all servers of a process share its runtime.
static TURNS: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(std::thread::available_parallelism().map_or(1, NonZero::get)));

/// Counts the bytes of one request.
#[derive(Debug, Default)]
pub struct Pacer {
    bytes: usize,
}

impl Pacer {
    /// Records that `bytes` were read. After each slice, waits until the other ready tasks have run.
    pub async fn after(&mut self, bytes: usize) {
        self.bytes += bytes;
        if self.bytes >= SLICE_BYTES {
            self.bytes = 0;
            let _turn = tokio::time::timeout(WAIT_MAX, TURNS.acquire()).await;
            tokio::task::yield_now().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use quorate_base::env::spawn;

    use super::*;

    #[tokio::test]
    async fn a_task_waits_for_few_slices_however_many_requests_are_read() {
        let turns = std::thread::available_parallelism().map_or(1, NonZero::get);
        let (readers, slices) = (50 * turns, Arc::new(AtomicUsize::new(0)));
        for _ in 0..readers {
            let slices = Arc::clone(&slices);
            spawn(async move {
                for _ in 0..4 {
                    Pacer::default().after(SLICE_BYTES).await;
                    slices.fetch_add(1, Ordering::SeqCst);
                }
            });
        }
        let other = spawn(async move {
            let (mut seen, mut most) = (0, 0);
            while seen < 4 * readers {
                tokio::task::yield_now().await;
                let before = std::mem::replace(&mut seen, slices.load(Ordering::SeqCst));
                most = most.max(seen - before);
            }
            most
        });
        let most = other.await.unwrap();
        assert!(most <= 4 * turns, "{most} slices ran between two turns of another task");
    }
}
