//! The heartbeats to one replica, pipelined on one lasting stream.
//!
//! openraft sends a heartbeat only after the previous one has returned, and accepts proposals only for a fixed time after it sent an
//! acknowledged one. So a heartbeat returns early, with the responses that have arrived for earlier ones. openraft then measures the
//! time since the last response, whatever the round trip. Leases and read indexes use the true times, which `window.rs` keeps.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt, stream};
use openraft::network::RPCTypes;
use openraft::raft::{AppendEntriesRequest, AppendError};
use quorate_base::env::EventLoop;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use super::append::{Appended, append};
use super::peer::{Lane, Peer};
use crate::raft::transport::window::REQUESTS_MAX;
use crate::raft::types::Types;

#[derive(Default)]
pub(super) struct Heartbeats(Option<Open>);

/// A stream, which closes when this is dropped.
struct Open {
    peer: Arc<Peer>,
    requests: mpsc::UnboundedSender<AppendEntriesRequest<Types>>,
    responses: mpsc::UnboundedReceiver<Appended>,
    in_flight: usize,
}

impl Open {
    /// A task reads the responses, so that each extends the lease as soon as it arrives.
    fn new(peer: Arc<Peer>, patience: Duration) -> Self {
        let (requests, mut queued) = mpsc::unbounded_channel::<AppendEntriesRequest<Types>>();
        let (arrived, responses) = mpsc::unbounded_channel::<Appended>();
        let input = stream::poll_fn(move |context| queued.poll_recv(context));
        let mut output = append(Arc::clone(&peer), Lane::Beat, patience, input).boxed();
        EventLoop::spawn_here(async move {
            loop {
                let response = tokio::select! {
                    biased;
                    () = arrived.closed() => None,
                    response = output.next() => response,
                };
                if response.is_none_or(|response| arrived.send(response).is_err()) {
                    return;
                }
            }
        });
        Self { peer, requests, responses, in_flight: 0 }
    }
}

impl Heartbeats {
    /// Yields one result for each request, after at most `wait`.
    pub(super) fn send<S>(
        &mut self,
        peer: Arc<Peer>,
        patience: Duration,
        wait: Duration,
        input: S,
    ) -> BoxStream<'_, Appended>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        stream::unfold((self, peer, input), move |(this, peer, mut input)| async move {
            let response = this.exchange(&peer, patience, wait, input.next().await?).await;
            Some((response, (this, peer, input)))
        })
        .boxed()
    }

    async fn exchange(
        &mut self,
        peer: &Arc<Peer>,
        patience: Duration,
        wait: Duration,
        request: AppendEntriesRequest<Types>,
    ) -> Appended {
        let open = self.0.take().filter(|open| Arc::ptr_eq(&open.peer, peer));
        let mut open = open.unwrap_or_else(|| Open::new(Arc::clone(peer), patience));
        let (previous, deadline) = (request.prev_log_id, Instant::now() + wait);
        if open.in_flight < REQUESTS_MAX {
            // If the stream has ended, reading the response reports that.
            let _ = open.requests.send(request);
            open.in_flight += 1;
        }
        let mut newest: Appended = Err(peer.timeout(RPCTypes::AppendEntries, wait).into());
        while open.in_flight > 0 {
            let Ok(response) = timeout_at(deadline, open.responses.recv()).await else { break };
            open.in_flight -= 1;
            match response.ok_or_else(|| peer.unreachable("closed the stream"))?? {
                Ok(accepted) => newest = Ok(Ok(accepted)),
                // openraft would take it for a conflict at `previous`.
                Err(AppendError::Conflict { log_id, .. }) if Some(log_id) != previous => return newest,
                Err(rejection) => return Ok(Err(rejection)),
            }
        }
        self.0 = Some(open);
        newest
    }
}
