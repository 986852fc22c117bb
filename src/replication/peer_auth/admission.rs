//! Runs the handshakes of a port concurrently, so that a slow peer delays no other.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::{Stream, stream};
use quorate_protocol::net::{Listener, descriptors};
use tokio::net::TcpStream;
use tokio::task::yield_now;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;
use tracing::debug;

/// Connections of one port that are not admitted yet. A further one replaces the oldest, so idle ones cannot lock peers out.
pub(super) const PENDING_MAX: usize = 128;

/// Returns the connections that `admit` accepts within `patience`.
pub(crate) fn admitted<T, F>(
    listener: Listener,
    patience: Duration,
    admit: impl Fn(TcpStream, SocketAddr) -> F + Send + 'static,
) -> impl Stream<Item = T> + Send
where
    T: Send + 'static,
    F: Future<Output = io::Result<Option<T>>> + Send + 'static,
{
    let state = (listener, admit, JoinSet::new(), VecDeque::<AbortHandle>::new());
    stream::unfold(state, move |(mut listener, admit, mut tasks, mut oldest_first)| async move {
        loop {
            let (socket, peer) = tokio::select! {
                biased;
                Some(done) = tasks.join_next() => match done {
                    Ok(Some(admitted)) => return Some((admitted, (listener, admit, tasks, oldest_first))),
                    _ => continue,
                },
                accepted = listener.accept_essential() => accepted,
            };
            oldest_first.retain(|task| !task.is_finished());
            let max =
                if descriptors::is_reserved(&socket) { descriptors::STRANGERS_MAX } else { PENDING_MAX };
            let excess = (oldest_first.len() + 1).saturating_sub(max);
            oldest_first.drain(..excess).for_each(|task| task.abort());
            let handshake = timeout(patience, admit(socket, peer));
            oldest_first.push_back(tasks.spawn(async move {
                let log = |error: &io::Error| debug!(%peer, %error, "a peer's handshake failed");
                handshake.await.ok()?.inspect_err(log).ok()?
            }));
            if excess > 0 {
                // An aborted task closes its socket only when it is scheduled.
                yield_now().await;
            }
        }
    })
}
