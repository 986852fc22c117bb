//! The service behind the port that dLegerPeers names: answers the other replicas.
//!
//! It decides nothing: a request is checked for its origin and its target, turned into openraft's types, and handed on. While the
//! replica does not take part in the group, everything but Hello is UNAVAILABLE.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, Stream, StreamExt, TryStreamExt, stream};
use hyper::server::conn::http2;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use openraft::errors::Fatal;
use openraft::raft::{AppendEntriesRequest, AppendResult, VoteRequest};
use quorate_base::env::{EventLoop, Spool, aside, lock};
use quorate_protocol::net;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tonic::{Extensions, Request, Response, Status, Streaming};
use tracing::warn;

use super::channel::{
    CONNECTION_WINDOW, DATA_KEEP_ALIVE_TIMEOUT, FRAME_MAX, KEEP_ALIVE_INTERVAL, MESSAGE_MAX, STREAM_WINDOW,
};
use super::lease::LeaseGrant;
use super::network::Replica;
use super::sockets::Listener;
use super::wire;
use super::wire::raft_server::RaftServer;
use crate::peer_auth::{Port, admitted};
use crate::raft::storage::{Raft, read_state, stored_entry};
use crate::raft::types::{FetchError, LogId, Snapshot, Types, Vote};

/// Largest snapshot that is taken in.
const SNAPSHOT_MAX: u64 = 1 << 30;
/// Snapshots that may come in at once: a new leader's need not wait until the old one's has broken off.
const SNAPSHOTS_MAX: usize = 2;
/// Requests that a client has cancelled before they were read. A replica that was paused finds many, and more would close the connection.
const GIVEN_UP_MAX: usize = 1024;
/// How long calls may take to end when the service stops.
const DRAIN: Duration = Duration::from_secs(1);
/// How long a new connection may take to send its first bytes and to authenticate, and then to make its first call.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const REJECTION_LOG_INTERVAL: Duration = Duration::from_secs(30);

/// The replica that the service speaks for.
pub(crate) trait Local: Send + Sync + 'static {
    /// Returns who this replica is, to the replica `from`.
    fn hello(&self, from: u64) -> wire::HelloResponse;

    /// Returns its Raft, or `None` as long as it does not take part in the group.
    fn raft(&self) -> Option<Raft>;

    /// Returns the lease that this replica has granted to leaders.
    fn lease_grant(&self) -> &LeaseGrant;

    /// Returns whether consumers wait for messages at this replica.
    fn has_readers(&self) -> bool {
        true
    }

    /// Rejects a sender that protected mode does not trust.
    fn check_origin<'a>(
        &'a self,
        _origin: IpAddr,
        _target: &'a wire::Target,
    ) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Returns the response to the Hello of an untrusted sender, if it gets one.
    fn hello_to_stranger(&self, _target: &wire::Target) -> Option<wire::HelloResponse> {
        None
    }

    /// Compares this store with what the sender has seen of it.
    fn compare(&self, _target: &wire::Target) {}

    /// Returns what this replica has seen of the stores of another.
    fn seen(&self, _id: u64) -> Vec<wire::Mark> {
        Vec::new()
    }

    /// Rejects a request that this store must not handle, whatever its content.
    fn admit(&self, _target: &wire::Target) -> Result<(), String> {
        Ok(())
    }

    /// Rejects a candidate whose log ends with `last`, if this replica may not vote for it.
    fn check_vote(&self, _from: u64, _last: Option<LogId>) -> Result<(), String> {
        Ok(())
    }

    /// Rejects entries that contradict the committed ones.
    fn check(&self, _request: &AppendEntriesRequest<Types>) -> Result<(), String> {
        Ok(())
    }

    /// Likewise for a snapshot.
    fn check_snapshot(&self, _vote: Vote, _last: Option<LogId>) -> Result<(), String> {
        Ok(())
    }

    /// Returns where a snapshot is collected.
    fn spool(&self) -> Spool {
        Spool::default()
    }

    /// Remembers the sends that accompany a snapshot.
    fn merge_replayed_sends(&self, _sends: Vec<wire::ReplayedSend>) {}

    /// Returns the index of the last entry that a read which begins now must see. An error says why there is none.
    fn read_index(&self) -> BoxFuture<'_, Result<u64, String>>;

    /// Returns the bytes of committed entries, from `first` on and not behind `last`: at least one, and not much more
    /// than fits one message (32 MiB). An error says why there are none.
    fn fetch(&self, first: u64, last: u64) -> BoxFuture<'_, Result<Vec<Bytes>, FetchError>>;
}

/// Serves on `listener` until `stop` is true or its sender is gone. The task ends when all calls have, or a second later.
pub(crate) fn serve(
    listener: Listener,
    replica: Replica,
    local: Arc<dyn Local>,
    event_loop: &EventLoop,
    stop: watch::Receiver<bool>,
) -> JoinHandle<()> {
    let snapshots = Arc::new(Semaphore::new(SNAPSHOTS_MAX));
    let service =
        Service { replica, local, snapshots, rejections: Rejections::default(), stop: stop.clone() };
    match listener {
        Listener::Tcp(listener) => serve_service(accepted(listener), service, event_loop, stop),
        Listener::Authenticated(listener, auth) => {
            let admitted = auth.incoming(listener, Port::Raft, HANDSHAKE_TIMEOUT);
            serve_service(admitted.map(Ok), service, event_loop, stop)
        }
        #[cfg(test)]
        Listener::Simulated(incoming) => {
            serve_service(incoming.map(|pipe| Ok((pipe?, ()))), service, event_loop, stop)
        }
    }
}

pub(crate) fn serve_service<S, I>(
    incoming: impl Stream<Item = io::Result<(I, impl Copy + Send + Sync + 'static)>> + Send + 'static,
    service: S,
    event_loop: &EventLoop,
    stop: watch::Receiver<bool>,
) -> JoinHandle<()>
where
    S: wire::raft_server::Raft,
    I: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let service = RaftServer::new(service)
        .max_decoding_message_size(MESSAGE_MAX)
        .max_encoding_message_size(MESSAGE_MAX);
    let connections = event_loop.clone();
    event_loop.spawn(async move {
        // Each connection holds a receiver.
        let open = watch::Sender::new(());
        let accept = incoming.take_until(stopped(stop.clone())).for_each(|socket| {
            match socket {
                Ok(socket) => {
                    let served = serve_connection(socket, service.clone(), connections.clone(), stop.clone());
                    let counted = open.subscribe();
                    connections.spawn(served.map(move |()| drop(counted)));
                }
                Err(error) => warn!(%error, "cannot accept a connection on the Raft port"),
            }
            std::future::ready(())
        });
        accept.await;
        open.closed().await;
    })
}

/// tonic's own server would run the connection and each of its calls in a tokio task of its own.
async fn serve_connection<S, I>(
    (socket, origin): (I, impl Copy + Send + Sync + 'static),
    service: RaftServer<S>,
    event_loop: EventLoop,
    stop: watch::Receiver<bool>,
) where
    S: wire::raft_server::Raft,
    I: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let service = TowerToHyperService::new(service);
    let (is_used, is_trusted) = (AtomicBool::new(false), IsTrusted::default());
    let service = service_fn(|mut request: hyper::Request<hyper::body::Incoming>| {
        is_used.store(true, Ordering::Relaxed);
        request.extensions_mut().insert(origin);
        request.extensions_mut().insert(is_trusted.clone());
        service.call(request)
    });
    let connection = http2::Builder::new(event_loop)
        .timer(TokioTimer::new())
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(FRAME_MAX)
        .max_concurrent_streams(None)
        .keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(DATA_KEEP_ALIVE_TIMEOUT)
        .max_pending_accept_reset_streams(GIVEN_UP_MAX)
        .serve_connection(TokioIo::new(socket), service);
    let mut connection = pin!(connection);
    // Keep-alive starts only after the HTTP/2 preface, which a replica that has cancelled its first call may never send.
    let unused = async {
        tokio::time::sleep(HANDSHAKE_TIMEOUT).await;
        if is_used.load(Ordering::Relaxed) {
            std::future::pending().await
        }
    };
    tokio::select! {
        // The sender reports a broken connection.
        _ = connection.as_mut() => return,
        () = stopped(stop) => {}
        () = unused => {}
    }
    connection.as_mut().graceful_shutdown();
    let _ = tokio::time::timeout(DRAIN, connection).await;
}

async fn stopped(mut stop: watch::Receiver<bool>) {
    // An error means that nobody can say stop any more.
    let _ = stop.wait_for(|stop| *stop).await;
}

/// Returns the connections that send something. Silent ones must not keep their descriptors.
pub(crate) fn accepted(listener: net::Listener) -> impl Stream<Item = io::Result<(TcpStream, SocketAddr)>> {
    let speaks = |socket: TcpStream, peer| async move {
        Ok((socket.peek(&mut [0]).await? > 0).then_some((socket, peer)))
    };
    admitted(listener, HANDSHAKE_TIMEOUT, speaks).map(Ok)
}

struct Service {
    replica: Replica,
    local: Arc<dyn Local>,
    snapshots: Arc<Semaphore>,
    rejections: Rejections,
    stop: watch::Receiver<bool>,
}

/// Set by the first request of a connection that protected mode admits.
#[derive(Clone, Default)]
struct IsTrusted(Arc<AtomicBool>);

/// Logs rejected requests, which their senders repeat many times a second, at a bounded rate.
#[derive(Clone, Default)]
struct Rejections(Arc<Mutex<Option<Instant>>>);

impl Rejections {
    fn log(&self, status: &Status) {
        let mut last = lock(&self.0);
        if last.is_none_or(|last| last.elapsed() >= REJECTION_LOG_INTERVAL) {
            *last = Some(Instant::now());
            warn!(reason = status.message(), "rejected a request of another replica");
        }
    }
}

impl Service {
    /// Checks the addressee and the origin of a call, and hands the sender's evidence to the replica.
    async fn screen(&self, connection: &Extensions, target: Option<&wire::Target>) -> Result<(), Status> {
        self.replica.check(target).inspect_err(|status| self.log_rejection(status))?;
        let Some(target) = target else { return Ok(()) };
        if let Some((origin, IsTrusted(is_trusted))) = connection.get::<SocketAddr>().zip(connection.get())
            && !is_trusted.load(Ordering::Relaxed)
        {
            let checked = self.local.check_origin(origin.ip().to_canonical(), target).await;
            checked.map_err(Status::permission_denied).inspect_err(|status| self.rejections.log(status))?;
            is_trusted.store(true, Ordering::Relaxed);
        }
        self.local.compare(target);
        Ok(())
    }

    /// A replica outside the group reports the reason by itself.
    fn log_rejection(&self, status: &Status) {
        if self.local.raft().is_some() {
            self.rejections.log(status);
        }
    }

    /// Like [`Service::raft`], for a request that wants a vote. Also returns the sender.
    async fn voter(
        &self,
        request: Request<wire::VoteRequest>,
    ) -> Result<(Raft, u64, VoteRequest<Types>), Status> {
        let (_, connection, request) = request.into_parts();
        let raft = self.raft(&connection, request.target.as_ref()).await?;
        let from = request.target.as_ref().map_or(0, |target| target.from);
        let request: VoteRequest<Types> = request.try_into()?;
        self.local.check_vote(from, request.last_log_id).map_err(Status::unavailable)?;
        Ok((raft, from, request))
    }

    async fn raft(&self, connection: &Extensions, target: Option<&wire::Target>) -> Result<Raft, Status> {
        self.screen(connection, target).await?;
        admit(&*self.local, target).inspect_err(|status| self.log_rejection(status))?;
        self.local.raft().ok_or_else(|| {
            Status::unavailable(format!(
                "replica {} has not joined group {:?} yet",
                self.replica.id, self.replica.group
            ))
        })
    }
}

fn admit(local: &dyn Local, target: Option<&wire::Target>) -> Result<(), Status> {
    target.map_or(Ok(()), |target| local.admit(target)).map_err(Status::failed_precondition)
}

/// The answer if openraft itself has stopped.
fn over(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}

#[tonic::async_trait]
impl wire::raft_server::Raft for Service {
    type AppendStream = AppendStream;

    async fn hello(
        &self,
        request: Request<wire::HelloRequest>,
    ) -> Result<Response<wire::HelloResponse>, Status> {
        let target = request.get_ref().target.as_ref();
        self.replica.check(target)?;
        let response = match self.screen(request.extensions(), target).await {
            Ok(()) => self.local.hello(target.map_or(self.replica.id, |target| target.from)),
            Err(status) => target.and_then(|target| self.local.hello_to_stranger(target)).ok_or(status)?,
        };
        Ok(Response::new(response))
    }

    async fn pre_vote(
        &self,
        request: Request<wire::VoteRequest>,
    ) -> Result<Response<wire::VoteResponse>, Status> {
        let (raft, from, request) = self.voter(request).await?;
        let response = raft.pre_vote(request).await.map_err(over)?;
        Ok(Response::new(wire::VoteResponse { seen: self.local.seen(from), ..response.into() }))
    }

    async fn vote(
        &self,
        request: Request<wire::VoteRequest>,
    ) -> Result<Response<wire::VoteResponse>, Status> {
        let is_transfer = request.get_ref().leadership_transfer;
        let (raft, from, mut request) = self.voter(request).await?;
        // A transfer or a vacancy overrides openraft's lease, but only that of the previous term's leader.
        let previous = request.vote.leader_id.term.checked_sub(1);
        let release = previous.and_then(|term| self.local.lease_grant().release(term));
        if is_transfer || release.is_some() {
            let own =
                read_state(&raft, |state| *state.vote_ref()).await.ok_or_else(|| over("raft stopped"))?;
            request.leadership_transfer_from = Some(own).filter(|own| Some(own.leader_id.term) == previous);
        }
        let response = raft.vote(request).await.map_err(over)?;
        Ok(Response::new(wire::VoteResponse { seen: self.local.seen(from), ..response.into() }))
    }

    async fn append(
        &self,
        request: Request<Streaming<wire::AppendRequest>>,
    ) -> Result<Response<AppendStream>, Status> {
        let (_, connection, mut requests) = request.into_parts();
        let Some(first) = requests.message().await? else {
            return Ok(Response::new(Box::pin(stream::empty())));
        };
        let raft = self.raft(&connection, first.target.as_ref()).await?;
        let lease = self.local.lease_grant().grant(Duration::from_millis(first.lease_ms));
        let (local, rejections, target) =
            (Arc::clone(&self.local), self.rejections.clone(), first.target.clone());
        let requests = stream::once(async { Ok(first) }).chain(requests).map(move |request| {
            let request = wire::append_entries(request?, stored_entry).map_err(Status::from);
            let request = request.inspect_err(|status| rejections.log(status))?;
            // A stream can be older than a fence or a divergence.
            admit(&*local, target.as_ref())?;
            local.check(&request).map_err(Status::failed_precondition)?;
            local.lease_grant().renew(lease).map_err(Status::unavailable)?;
            Ok(request)
        });
        let submit = move |entries: Entries| -> Results { Box::pin(raft.stream_append(entries)) };
        let (local, lease_ms) = (Arc::clone(&self.local), wire::millis(lease));
        let grant = move |response| wire::AppendResponse {
            lease_ms,
            has_no_readers: !local.has_readers(),
            ..response
        };
        Ok(Response::new(Box::pin(answers(requests, submit, self.stop.clone()).map_ok(grant))))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<wire::SnapshotChunk>>,
    ) -> Result<Response<wire::SnapshotResponse>, Status> {
        let (_, connection, mut chunks) = request.into_parts();
        let first = chunks.message().await?.unwrap_or_default();
        let head = first
            .head
            .ok_or_else(|| Status::invalid_argument("the first chunk of the snapshot has no header"))?;
        let raft = self.raft(&connection, head.target.as_ref()).await?;
        let _permit = self
            .snapshots
            .try_acquire()
            .map_err(|_| Status::unavailable("too many snapshot transfers are in progress"))?;
        let image = vec![collect(&mut chunks, head.size, self.local.spool()).await?];
        let (vote, meta) = wire::snapshot_meta(head)?;
        self.local.check_snapshot(vote, meta.last_log_id).map_err(Status::failed_precondition)?;
        // Precedes the installation, after which this replica can be elected.
        self.local.merge_replayed_sends(first.replayed_sends);
        let response =
            raft.install_full_snapshot(vote, Snapshot { meta, snapshot: image }).await.map_err(over)?;
        Ok(Response::new(wire::SnapshotResponse { vote: Some(response.vote.into()) }))
    }

    async fn transfer_leader(
        &self,
        request: Request<wire::TransferLeaderRequest>,
    ) -> Result<Response<wire::TransferLeaderResponse>, Status> {
        let (_, connection, request) = request.into_parts();
        let raft = self.raft(&connection, request.target.as_ref()).await?;
        let request = wire::transfer_leader(request)?;
        let response = raft.handle_transfer_leader(request).await.map_err(over)?;
        Ok(Response::new(response.into()))
    }

    async fn read_index(
        &self,
        request: Request<wire::ReadIndexRequest>,
    ) -> Result<Response<wire::ReadIndexResponse>, Status> {
        self.raft(request.extensions(), request.get_ref().target.as_ref()).await?;
        let read = self.local.read_index().await.map_err(Status::unavailable)?;
        Ok(Response::new(wire::ReadIndexResponse { index: read }))
    }

    async fn fetch(
        &self,
        request: Request<wire::FetchRequest>,
    ) -> Result<Response<wire::FetchResponse>, Status> {
        let (_, connection, request) = request.into_parts();
        self.raft(&connection, request.target.as_ref()).await?;
        let (first, last) = (request.first_index, request.last_index);
        if first > last {
            return Err(Status::invalid_argument(format!("invalid entry range: {first} to {last}")));
        }
        let entries =
            self.local.fetch(first, last).await.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Response::new(wire::FetchResponse { entries }))
    }
}

/// Puts a snapshot's bytes together.
async fn collect<S>(chunks: &mut S, size: u64, mut image: Spool) -> Result<Bytes, Status>
where
    S: Stream<Item = Result<wire::SnapshotChunk, Status>> + Unpin,
{
    if size > SNAPSHOT_MAX {
        return Err(Status::invalid_argument(format!(
            "a snapshot of {size} bytes exceeds the limit of {SNAPSHOT_MAX} bytes"
        )));
    }
    let mut len = 0;
    while let Some(chunk) = chunks.next().await.transpose()? {
        len += chunk.data.len() as u64;
        if len > size {
            return Err(Status::invalid_argument(format!(
                "the snapshot exceeds its declared size of {size} bytes"
            )));
        }
        image = spooled(move || image.push(&chunk.data).map(|()| image)).await?;
    }
    if len == size {
        return spooled(move || image.finish()).await;
    }
    Err(Status::invalid_argument(format!("a snapshot of {size} bytes ended after {len} bytes")))
}

async fn spooled<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Status> {
    let done = aside(work).await.unwrap_or_else(|error| Err(io::Error::other(error)));
    done.map_err(|error| Status::unavailable(format!("cannot store a snapshot: {error}")))
}

type AppendStream = Pin<Box<dyn Stream<Item = Result<wire::AppendResponse, Status>> + Send>>;
type Entries = Pin<Box<dyn Stream<Item = AppendEntriesRequest<Types>> + Send>>;
type Results = Pin<Box<dyn Stream<Item = Result<AppendResult<Types>, Fatal<Types>>> + Send>>;

/// Hands what comes in to `submit`, and returns its answers. When the requests end, so do the answers, after the last
/// one; if the requests break off or cannot be read, the answers to those before still go out, then the reason.
fn answers(
    requests: impl Stream<Item = Result<AppendEntriesRequest<Types>, Status>> + Send + 'static,
    submit: impl FnOnce(Entries) -> Results,
    stop: watch::Receiver<bool>,
) -> impl Stream<Item = Result<wire::AppendResponse, Status>> {
    let fault = Arc::new(Mutex::new(None));
    let input = entries(requests, fault.clone());
    let answers = Answers { results: submit(Box::pin(input)), fault, stop };
    stream::unfold(Some(answers), |answers| async { answers?.next().await })
}

/// Returns the entries of requests. What ends them too early is left in `fault`.
fn entries(
    requests: impl Stream<Item = Result<AppendEntriesRequest<Types>, Status>> + Send + 'static,
    fault: Arc<Mutex<Option<Status>>>,
) -> impl Stream<Item = AppendEntriesRequest<Types>> + Send {
    requests.scan(fault, |fault, request| {
        let request = request.map_err(|status| *lock(fault) = Some(status)).ok();
        std::future::ready(request)
    })
}

struct Answers {
    results: Results,
    fault: Arc<Mutex<Option<Status>>>,
    stop: watch::Receiver<bool>,
}

impl Answers {
    async fn next(mut self) -> Option<(Result<wire::AppendResponse, Status>, Option<Self>)> {
        let result = tokio::select! {
            biased;
            result = self.results.next() => result,
            () = stopped(self.stop.clone()) => {
                return Some((Err(Status::unavailable("the replica is shutting down")), None));
            }
        };
        match result {
            Some(Ok(result)) => Some((Ok(result.into()), Some(self))),
            Some(Err(fatal)) => Some((Err(over(fatal)), None)),
            None => {
                let fault = lock(&self.fault).take();
                fault.map(|status| (Err(status), None))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_base::model::PhysicalOffset;

    use super::*;
    use crate::raft::types::{Entry, Payload, Stored, log_id};

    fn read(request: Result<wire::AppendRequest, Status>) -> Result<AppendEntriesRequest<Types>, Status> {
        Ok(wire::append_entries(request?, decode)?)
    }

    /// An entry in these tests is its index.
    fn decode(bytes: Bytes) -> io::Result<Entry> {
        let index = *bytes.first().ok_or_else(|| io::Error::other("it is empty"))?;
        let payload = Payload::Stored(Stored { position: PhysicalOffset(0), bytes, membership: None });
        Ok(Entry { log_id: log_id(1, u64::from(index)), payload })
    }

    fn request(index: u8) -> Result<wire::AppendRequest, Status> {
        Ok(wire::AppendRequest {
            vote: Some(Vote::new_committed(1, 1).into()),
            prev_log_id: index.checked_sub(1).map(|index| log_id(1, u64::from(index)).into()),
            entries: vec![Bytes::copy_from_slice(&[index])],
            ..Default::default()
        })
    }

    #[expect(clippy::result_large_err, reason = "it is openraft's")]
    fn accept(entries: Entries) -> Results {
        Box::pin(entries.map(|request| Ok(Ok(request.entries.last().map(|entry| entry.log_id)))))
    }

    fn running() -> watch::Receiver<bool> {
        let (sender, receiver) = watch::channel(false);
        std::mem::forget(sender);
        receiver
    }

    async fn run(requests: Vec<Result<wire::AppendRequest, Status>>) -> (usize, Option<Status>) {
        let answers: Vec<_> = answers(stream::iter(requests).map(read), accept, running()).collect().await;
        let good = answers.iter().filter(|answer| answer.is_ok()).count();
        (good, answers.into_iter().find_map(Result::err))
    }

    #[tokio::test]
    async fn answers_end_with_the_requests() {
        let (good, error) = run(vec![request(0), request(1), request(2)]).await;
        assert_eq!((good, error.is_none()), (3, true));
    }

    #[tokio::test]
    async fn what_came_before_a_malformed_request_is_answered() {
        let malformed = wire::AppendRequest { entries: vec![Bytes::new()], ..request(2).unwrap() };
        let (good, error) = run(vec![request(0), request(1), Ok(malformed), request(2)]).await;
        let error = error.unwrap();
        assert_eq!((good, error.code()), (2, tonic::Code::InvalidArgument));
        assert_eq!(error.message(), "cannot decode an entry: it is empty");
    }

    #[tokio::test]
    async fn requests_that_break_off_break_off_the_answers() {
        let (good, error) = run(vec![request(0), Err(Status::aborted("gone"))]).await;
        assert_eq!((good, error.unwrap().code()), (1, tonic::Code::Aborted));
    }

    #[tokio::test]
    async fn a_stop_ends_the_answers() {
        let (sender, stop) = watch::channel(false);
        let requests = stream::iter([request(0)]).chain(stream::pending());
        let mut answers = Box::pin(answers(requests.map(read), accept, stop));
        answers.next().await.unwrap().unwrap();
        sender.send(true).unwrap();
        assert_eq!(answers.next().await.unwrap().unwrap_err().code(), tonic::Code::Unavailable);
        assert!(answers.next().await.is_none());
    }

    #[tokio::test]
    async fn a_snapshot_has_as_many_bytes_as_its_head_says() {
        let chunk = |data: &'static [u8]| {
            Ok(wire::SnapshotChunk { data: Bytes::from_static(data), ..Default::default() })
        };
        let chunks = || stream::iter(vec![chunk(b"ab"), chunk(b"c")]);
        assert_eq!(collect(&mut chunks(), 3, Spool::default()).await.unwrap(), b"abc".as_slice());
        assert_eq!(collect(&mut stream::iter([]), 0, Spool::default()).await.unwrap(), b"".as_slice());
        for size in [0, 2, 4, u64::MAX] {
            let error = collect(&mut chunks(), size, Spool::default()).await.unwrap_err();
            assert_eq!(error.code(), tonic::Code::InvalidArgument, "{size}");
        }
    }
}
