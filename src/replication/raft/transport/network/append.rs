//! The leader's side of the Append streams, for entries and for heartbeats.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use openraft::errors::RPCError;
use openraft::network::RPCTypes;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use tonic::Streaming;

use super::peer::{Lane, Peer, describe};
use crate::raft::transport::window::{Requests, Window};
use crate::raft::transport::{window, wire};
use crate::raft::types::Types;

pub(super) type Appended = Result<AppendResult<Types>, RPCError<Types>>;

/// Sends `input` in a stream of its own, and returns the responses.
pub(super) fn append<S>(
    peer: Arc<Peer>,
    lane: Lane,
    patience: Duration,
    input: S,
) -> impl Stream<Item = Appended>
where
    S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
{
    let input = peer.links.requests(&peer.target, input);
    stream::unfold(Session::New { peer, lane, patience, input }, Session::next)
}

/// One stream of requests, from its first request to its end.
enum Session<S> {
    New { peer: Arc<Peer>, lane: Lane, patience: Duration, input: S },
    Open(Box<Exchange<S>>),
    Over,
}

impl<S> Session<S>
where
    S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
{
    async fn next(self) -> Option<(Appended, Self)> {
        let exchange = match self {
            Self::New { peer, lane, patience, mut input } => {
                // openraft waits between two attempts inside its input: to connect before the first request is there
                // would be to try without a pause.
                let first = input.next().await?;
                match Exchange::start(peer, lane, patience, first, input).await {
                    Ok(exchange) => exchange,
                    Err(error) => return Some((Err(error), Self::Over)),
                }
            }
            Self::Open(exchange) => exchange,
            Self::Over => return None,
        };
        exchange.next().await
    }
}

/// A stream that is under way.
struct Exchange<S> {
    peer: Arc<Peer>,
    lane: Lane,
    patience: Duration,
    answers: Streaming<wire::AppendResponse>,
    window: Window<S>,
}

impl<S> Exchange<S>
where
    S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
{
    async fn start(
        peer: Arc<Peer>,
        lane: Lane,
        patience: Duration,
        first: AppendEntriesRequest<Types>,
        input: S,
    ) -> Result<Box<Self>, RPCError<Types>> {
        let mut client = peer.client(lane).map_err(|reason| peer.unreachable(reason))?;
        let (requests, window): (Requests<S>, Window<S>) =
            window::open(first, input, peer.target(), peer.lease.clone())
                .map_err(|reason| peer.unreachable(reason))?;
        let answers = tokio::select! {
            biased;
            response = peer.links.call(&peer.target, client.append(requests)) => {
                response.map_err(|status| peer.unreachable(describe(&status)))?.into_inner()
            }
            () = window.overdue(patience) => return Err(peer.timeout(RPCTypes::AppendEntries, patience).into()),
        };
        Ok(Box::new(Self { peer, lane, patience, answers, window }))
    }

    async fn next(mut self: Box<Self>) -> Option<(Appended, Session<S>)> {
        let answer = tokio::select! {
            biased;
            answer = self.peer.links.response(&self.peer.target, self.answers.message()) => {
                answer.map_err(|status| describe(&status))
            }
            () = self.window.overdue(self.patience) => {
                let error = self.peer.timeout(RPCTypes::AppendEntries, self.patience);
                return Some((Err(error.into()), Session::Over));
            }
        };
        let result = match answer {
            Ok(Some(answer)) => self.read(answer),
            Ok(None) => Err(self.ending()?),
            Err(reason) => Err(reason),
        };
        match result {
            Ok(Ok(accepted)) => Some((Ok(Ok(accepted)), Session::Open(self))),
            Ok(Err(refused)) => Some((Ok(Err(refused)), Session::Over)),
            Err(reason) => Some((Err(self.peer.unreachable(reason).into()), Session::Over)),
        }
    }

    fn read(&self, answer: wire::AppendResponse) -> Result<AppendResult<Types>, String> {
        self.peer.has_no_readers.store(answer.has_no_readers, Ordering::Relaxed);
        let granted = Duration::from_millis(answer.lease_ms);
        let result = wire::append_result(answer).map_err(|reason| reason.to_string())?;
        let mut ack = self.window.answered(&result)?;
        if matches!(self.lane, Lane::Beat) {
            self.peer.round_trip.record(ack.sent.elapsed());
        }
        ack.lease = ack.lease.min(granted);
        if !matches!(result, Err(AppendError::HigherVote(_))) {
            self.peer.record(ack);
        }
        Ok(result)
    }

    /// Returns what was wrong with the end of the answers. openraft ends its requests whenever it has something else
    /// to send; that end comes back as an end, never as an error, or each would be followed by a repetition.
    fn ending(&self) -> Option<String> {
        if let Some(failure) = self.window.failure() {
            return Some(failure.to_string());
        }
        let unanswered = self.window.unanswered();
        (unanswered > 0).then(|| format!("closed the stream with {unanswered} requests in flight"))
    }
}
