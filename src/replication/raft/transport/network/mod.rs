//! The way to the other replicas: what openraft asks of them, and what the group asks besides.
//!
//! Three connections lead to each replica, so that a beat never waits behind a megabyte: one for entries, one for
//! heartbeats, votes and Hello, one for snapshots. Each connects when it is first used, and again after it has broken
//! or has reached the wrong server. Every replica sends Hello to all members each second, so the connection that an
//! election needs is open before it starts. A replica that is gone is noticed by HTTP/2 pings within seconds, one that
//! answers pings but no requests by [`Timing::patience`].

mod append;
mod deferral;
mod heartbeats;
mod peer;

use std::collections::HashMap;
use std::error::Error as _;
use std::future::Future;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption, RPCTypes,
};
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory};
use quorate_base::env::{Clock, EventLoop, lock};
use quorate_protocol::net;
use quorate_store::Store;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;
use tonic::{Response, Status};

use self::append::{Appended, append};
use self::deferral::Deferral;
use self::heartbeats::Heartbeats;
use self::peer::{Acks, Lane, Peer, client, describe};
use super::channel::Channel;
use super::lease::{LeaseAck, LeaseRequest};
use super::links::Links;
use super::pace::Pacing;
use super::query::Query;
use super::round_trip::RoundTrip;
use super::sockets::Sockets;
use super::wire;
use super::wire::raft_client::RaftClient;
use crate::raft::types::{FetchError, Image, Member, Snapshot, Types, VOTE_TIMEOUT, Vote, Witness};

/// Bytes of a snapshot in one message.
const CHUNK: usize = 1 << 20;
/// Waits between attempts to reach a replica, in milliseconds; the last one again and again.
const RETRY_MS: [u64; 3] = [20, 50, 100];
/// The connections to an address that is no longer used for a replica are closed after this time.
const UNUSED_ADDRESS_KEPT: Duration = Duration::from_secs(60);

/// Which replica of which group this is.
#[derive(Debug, Clone)]
pub(crate) struct Replica {
    pub(crate) group: String,
    pub(crate) id: u64,
    /// Of its store.
    pub(crate) identity: u128,
}

impl Replica {
    /// Returns what a request to the replica `to` says about its ends.
    pub(crate) fn target(&self, to: u64) -> wire::Target {
        let from_identity = wire::identity_to_bytes(self.identity);
        wire::Target {
            group: self.group.clone(),
            from: self.id,
            to,
            to_identity: Bytes::new(),
            from_identity,
            from_incarnation: String::new(),
            seen: Vec::new(),
        }
    }

    /// Refuses a request that is meant for another replica.
    pub(crate) fn check(&self, target: Option<&wire::Target>) -> Result<(), Status> {
        let Some(target) = target else {
            return Err(Status::invalid_argument("the request has no target replica"));
        };
        if target.group == self.group && target.to == self.id {
            return Ok(());
        }
        Err(Status::failed_precondition(format!(
            "this is replica {} of group {:?}; the request of replica {} is for replica {} of group {:?}",
            self.id, self.group, target.from, target.to, target.group
        )))
    }
}

/// How long to wait for what.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Timing {
    /// For a connection. Short: the first packet to a host that is just starting is lost, and the kernel would
    /// repeat it only after a second.
    pub(crate) connect: Duration,
    /// For an answer to entries, counted from the last one. Long: a replica answers when it has synced, and what it
    /// did not answer would only be sent to it once more.
    pub(crate) patience: Duration,
    /// The lease that this replica asks for as the leader.
    pub(crate) lease: Duration,
}

impl Timing {
    /// Returns what fits a group with that time between two heartbeats.
    pub(crate) fn new(heartbeat: Duration, lease: Duration) -> Self {
        Self {
            connect: (heartbeat * 4).clamp(Duration::from_millis(200), Duration::from_secs(2)),
            patience: (heartbeat * 40).max(Duration::from_secs(10)),
            lease,
        }
    }
}

/// The connections to all other replicas. Clones share them.
#[derive(Debug, Clone)]
pub(crate) struct Connections {
    replica: Replica,
    timing: Timing,
    peers: Arc<Mutex<HashMap<u64, Addresses>>>,
    /// Where members were found whose address may differ from the membership's.
    relocated: Arc<Mutex<HashMap<u64, (Member, String)>>>,
    acks: Acks,
    round_trips: Arc<Mutex<HashMap<u64, RoundTrip>>>,
    /// When the last pre-vote was sent to each replica.
    pre_votes: Arc<Mutex<HashMap<u64, Instant>>>,
    is_closed: watch::Sender<bool>,
    clock: Clock,
    /// Set while this replica lacks a part of the log that the group retains.
    withholds_snapshots: Arc<AtomicBool>,
    /// Says whether this replica may count a vote that has just arrived.
    vote_gate: Option<Query<bool>>,
    incarnation: Option<Query<Option<String>>>,
    store: Weak<Store>,
    witness: Arc<Witness>,
    pub(crate) pacing: Pacing,
    sockets: Sockets,
    links: Links,
    /// Runs the connections.
    event_loop: EventLoop,
}

/// The addresses that were tried for one replica, each with the time of its last use.
type Addresses = Vec<(Arc<Peer>, Instant)>;

impl Connections {
    pub(crate) fn new(replica: Replica, timing: Timing, sockets: Sockets, event_loop: EventLoop) -> Self {
        let (round_trips, pre_votes, is_closed, clock) = Default::default();
        let (peers, relocated, acks, withholds_snapshots, store, pacing, links) = Default::default();
        Self {
            replica,
            timing,
            peers,
            relocated,
            acks,
            round_trips,
            pre_votes,
            is_closed,
            clock,
            withholds_snapshots,
            vote_gate: None,
            incarnation: None,
            store,
            witness: Arc::default(),
            pacing,
            links,
            sockets,
            event_loop,
        }
    }

    /// Returns the identity of this replica's store.
    pub(crate) fn identity(&self) -> u128 {
        self.replica.identity
    }

    /// Sets the store whose replayed sends accompany each snapshot.
    pub(crate) fn with_store(self, store: &Arc<Store>) -> Self {
        Self { store: Arc::downgrade(store), ..self }
    }

    pub(crate) fn with_witness(self, witness: Arc<Witness>) -> Self {
        Self { witness, ..self }
    }

    pub(crate) fn with_clock(self, clock: Clock) -> Self {
        Self { clock, ..self }
    }

    pub(crate) fn with_links(self, links: Links) -> Self {
        Self { links, ..self }
    }

    /// Makes the response to a vote or a pre-vote an error, unless `may_count` allows it when it arrives.
    pub(crate) fn with_vote_gate(self, may_count: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self { vote_gate: Some(Query(Arc::new(may_count))), ..self }
    }

    /// Sets the source of the incarnation that Raft's own requests name.
    pub(crate) fn with_incarnation(self, read: impl Fn() -> Option<String> + Send + Sync + 'static) -> Self {
        Self { incarnation: Some(Query(Arc::new(read))), ..self }
    }

    /// Ends all streams of entries. openraft would wait for their responses, and keep the store open meanwhile.
    pub(crate) fn close(&self) {
        self.is_closed.send_replace(true);
    }

    pub(crate) fn round_trip(&self, id: u64) -> RoundTrip {
        lock(&self.round_trips).entry(id).or_default().clone()
    }

    /// Returns when this replica began its last round of pre-votes.
    pub(crate) fn pre_voted_at(&self) -> Option<Instant> {
        lock(&self.pre_votes).values().max().copied()
    }

    /// Sets whether this replica may send snapshots.
    pub(crate) fn allow_snapshots(&self, allow: bool) {
        self.withholds_snapshots.store(!allow, Ordering::Relaxed);
    }

    /// Sends all further requests for a member to `address`.
    pub(crate) fn relocate(&self, id: u64, member: &Member, address: &str) {
        let mut relocated = lock(&self.relocated);
        relocated.insert(id, (member.clone(), address.to_owned()));
    }

    /// Returns where a member is reached.
    pub(crate) fn address_of(&self, id: u64, member: &Member) -> String {
        let relocated = lock(&self.relocated);
        let found = relocated.get(&id).filter(|(found, _)| found == member);
        found.map_or(&member.raft_address, |(_, address)| address).clone()
    }

    /// Returns when the last entries or beats of a term were sent to each replica that it has answered.
    pub(crate) fn acked_at(&self, term: u64) -> HashMap<u64, Instant> {
        let acks = self.acks.borrow();
        let of_term = acks.iter().filter(|(_, ack)| ack.term == term);
        of_term.map(|(id, ack)| (*id, ack.sent)).collect()
    }

    /// Returns the newest request that a replica has answered, if it belongs to `term`.
    pub(crate) fn last_ack(&self, id: u64, term: u64) -> Option<LeaseAck> {
        // Every send asks, and scanning a few members is faster than hashing.
        self.acks.borrow().iter().find_map(|(from, ack)| (*from == id && ack.term == term).then_some(*ack))
    }

    /// Tells whenever a replica has answered.
    pub(crate) fn acks(&self) -> watch::Receiver<HashMap<u64, LeaseAck>> {
        self.acks.subscribe()
    }

    /// Asks a replica who it is, over the connection for votes. An error says why there is no response.
    pub(crate) async fn hello(
        &self,
        to: u64,
        address: &str,
        limit: Duration,
    ) -> Result<wire::HelloResponse, String> {
        let peer = self.peer(to, address);
        let mut client = peer.client(Lane::Beat)?;
        let request = wire::HelloRequest { target: Some(peer.target()) };
        let sent = Instant::now();
        let response = within(limit, peer.links.call(&peer.target, client.hello(request))).await?;
        peer.round_trip.record(sent.elapsed());
        self.witness.compare(wire::marks(&response.seen));
        wire::marks(&response.mark).for_each(|mark| self.witness.record(to, mark));
        Ok(response)
    }

    /// Reconnects after a response to Hello came from another store than the member's.
    pub(crate) fn reached_wrong_store(&self, to: u64, address: &str) {
        if let Ok(channels) = &self.peer(to, address).channels {
            channels.beat.reached_wrong_server();
        }
    }

    /// Returns whether a new connection to a replica fails outright. Packet loss and pauses cause a timeout instead.
    /// A failure of DNS or of this host says nothing about the replica.
    pub(crate) async fn refuses(&self, to: u64, address: &str, limit: Duration) -> bool {
        let channel = Channel::new(&self.sockets, &self.event_loop, address, 2 * limit, self.round_trip(to));
        let Ok(channel) = channel else { return false };
        let (mut client, target) = (client(channel), self.replica.target(to));
        let hello = client.hello(wire::HelloRequest { target: Some(target.clone()) });
        let Ok(Err(status)) = tokio::time::timeout(limit, self.links.call(&target, hello)).await else {
            return false;
        };
        let causes = std::iter::successors(status.source(), |&error| error.source());
        !causes.filter_map(|cause| cause.downcast_ref()).any(net::is_local_failure)
    }

    /// Asks the leader up to where a read must have applied the log. An error says why there is no answer.
    pub(crate) async fn read_index(&self, to: u64, address: &str, limit: Duration) -> Result<u64, String> {
        let peer = self.peer(to, address);
        let mut client = peer.client(Lane::Beat)?;
        let request = wire::ReadIndexRequest { target: Some(peer.target.clone()) };
        let response = within(limit, peer.links.call(&peer.target, client.read_index(request))).await?;
        Ok(response.index)
    }

    /// Fetches committed entries: the first of those asked for, as many as go into an answer.
    pub(crate) async fn fetch(
        &self,
        to: u64,
        address: &str,
        indexes: RangeInclusive<u64>,
        limit: Duration,
    ) -> Result<Vec<Bytes>, FetchError> {
        let peer = self.peer(to, address);
        let mut client = peer.client(Lane::Bulk).map_err(FetchError::Failed)?;
        let request = wire::FetchRequest {
            target: Some(peer.target.clone()),
            first_index: *indexes.start(),
            last_index: *indexes.end(),
        };
        let response = within(limit, peer.links.call(&peer.target, client.fetch(request))).await;
        Ok(response.map_err(|text| FetchError::decode(text, *indexes.start()))?.entries)
    }

    /// Each address has its own connections, so trying another one does not disturb those in use.
    fn peer(&self, id: u64, address: &str) -> Arc<Peer> {
        let mut peers = lock(&self.peers);
        let addresses = peers.entry(id).or_default();
        addresses.retain(|(peer, used)| peer.address == address || used.elapsed() < UNUSED_ADDRESS_KEPT);
        if let Some((peer, used)) = addresses.iter_mut().find(|(peer, _)| peer.address == address) {
            *used = Instant::now();
            return peer.clone();
        }
        let target = self.replica.target(id);
        let channel =
            Channel::new(&self.sockets, &self.event_loop, address, self.timing.connect, self.round_trip(id));
        let lease = LeaseRequest { length: self.timing.lease, clock: self.clock.clone() };
        let (links, acks) = (self.links.clone(), self.acks.clone());
        let mut peer = Peer::new(channel, target, address, lease, links, acks, self.round_trip(id));
        peer.witness = Arc::clone(&self.witness);
        let peer = Arc::new(peer);
        addresses.push((peer.clone(), Instant::now()));
        peer
    }

    /// Returns the peer for Raft's own requests, which only the member's store may answer: any other store has made
    /// other promises.
    fn member(&self, id: u64, member: &Member) -> Arc<Peer> {
        let mut peer = Peer::clone(&self.peer(id, &self.address_of(id, member)));
        peer.target.to_identity = wire::identity_to_bytes(member.identity);
        peer.target.from_incarnation =
            self.incarnation.as_ref().and_then(|Query(read)| read()).unwrap_or_default();
        Arc::new(peer)
    }

    fn replayed_sends(&self) -> Vec<wire::ReplayedSend> {
        let sends = self.store.upgrade().map(|store| store.send_window().replayed());
        sends.into_iter().flatten().map(Into::into).collect()
    }

    fn network(&self, id: u64, member: &Member, heartbeats: Option<Heartbeats>) -> Network {
        let (connections, peer) = (self.clone(), self.member(id, member));
        Network { connections, member: member.clone(), peer, heartbeats, patience: self.timing.patience }
    }
}

async fn within<T>(
    limit: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, String> {
    match tokio::time::timeout(limit, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(describe(&status)),
        Err(_) => Err(format!("no response within {limit:?}")),
    }
}

impl RaftNetworkFactory<Types> for Connections {
    type Network = Network;

    async fn new_client(&mut self, target: u64, node: &Member) -> Network {
        self.network(target, node, None)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Member) -> Network {
        self.network(target, node, Some(Heartbeats::default()))
    }
}

/// The way to one replica.
pub(crate) struct Network {
    connections: Connections,
    member: Member,
    peer: Arc<Peer>,
    /// Present if openraft uses this for heartbeats, and not for entries.
    heartbeats: Option<Heartbeats>,
    patience: Duration,
}

impl Network {
    /// openraft keeps a `Network` for a whole term; the member may have been found at another address since.
    fn follow_member(&mut self) {
        let id = self.peer.target.to;
        if self.connections.address_of(id, &self.member) != self.peer.address {
            self.peer = self.connections.member(id, &self.member);
        }
    }

    fn client(&mut self, lane: Lane) -> Result<RaftClient<Channel>, Unreachable<Types>> {
        self.follow_member();
        self.peer.client(lane).map_err(|reason| self.peer.unreachable(reason))
    }

    async fn ask<T>(
        &self,
        action: RPCTypes,
        limit: Duration,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, RPCError<Types>> {
        match tokio::time::timeout(limit, self.peer.links.call(&self.peer.target, call)).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(self.peer.unreachable(describe(&status)).into()),
            Err(_) => Err(self.peer.timeout(action, limit).into()),
        }
    }
}

impl Network {
    async fn ask_vote(
        &self,
        limit: Duration,
        call: impl Future<Output = Result<Response<wire::VoteResponse>, Status>>,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let response = self.ask(RPCTypes::Vote, limit, call).await?;
        self.connections.witness.compare(wire::marks(&response.seen));
        if self.connections.vote_gate.as_ref().is_some_and(|gate| !gate.0()) {
            return Err(self.peer.unreachable("this replica has stopped taking part in elections").into());
        }
        Ok(response.try_into().map_err(|reason: wire::Malformed| self.peer.unreachable(reason))?)
    }
}

impl NetBackoff<Types> for Network {
    fn backoff(&self) -> Option<Backoff> {
        let last = RETRY_MS.last().copied().into_iter().cycle();
        Some(Backoff::new(RETRY_MS.into_iter().chain(last).map(Duration::from_millis)))
    }
}

impl NetVote<Types> for Network {
    async fn vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let mut client = self.client(Lane::Beat)?;
        let request = wire::vote_request(self.peer.target(), &rpc);
        self.ask_vote(option.hard_ttl().max(VOTE_TIMEOUT), client.vote(request)).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let mut client = self.client(Lane::Beat)?;
        let request = wire::vote_request(self.peer.target(), &rpc);
        let (to, sent) = (self.peer.target.to, Instant::now());
        let limit = option.hard_ttl() + self.peer.round_trip.allowance();
        lock(&self.connections.pre_votes).insert(to, sent);
        // A late response still lengthens the timeout of later rounds.
        let response = self.ask_vote(limit.max(VOTE_TIMEOUT), client.pre_vote(request)).await?;
        self.peer.round_trip.record(sent.elapsed());
        // openraft would count it in a later round, which could depose a healthy leader.
        if sent.elapsed() > limit || lock(&self.connections.pre_votes).get(&to) != Some(&sent) {
            return Err(self.peer.timeout(RPCTypes::PreVote, limit).into());
        }
        Ok(response)
    }
}

impl NetTransferLeader<Types> for Network {
    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let mut client = self.client(Lane::Beat)?;
        let request = wire::transfer_request(self.peer.target(), &req);
        let call = client.transfer_leader(request);
        let limit = option.hard_ttl() + self.peer.round_trip.allowance();
        let response = self.ask(RPCTypes::TransferLeader, limit, call).await?;
        Ok(wire::transfer_result(response).map_err(|reason| self.peer.unreachable(reason))?)
    }
}

impl NetStreamAppend<Types> for Network {
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Appended>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        self.follow_member();
        let (peer, patience) = (self.peer.clone(), self.patience);
        let answers: BoxStream<'s, Appended> = match &mut self.heartbeats {
            Some(heartbeats) => heartbeats.send(peer, patience, option.hard_ttl() / 2, input),
            None => {
                let (pacing, mut deferral) = (&self.connections.pacing, Deferral::default());
                let paced = pacing.apply(peer.target.to, input);
                let input = deferral.apply(paced, Arc::clone(&peer.has_no_readers));
                Box::pin(append(peer, Lane::Entries, patience, input).inspect(move |response| {
                    if let Ok(Ok(accepted)) = response {
                        deferral.record(*accepted, pacing.committed());
                    }
                }))
            }
        };
        let mut is_closed = self.connections.is_closed.subscribe();
        let closed = async move { is_closed.wait_for(|is_closed| *is_closed).await.is_ok() };
        let answers: BoxStream<'s, Appended> = Box::pin(answers.take_until(closed));
        Box::pin(std::future::ready(Ok(answers)))
    }
}

impl NetSnapshot<Types> for Network {
    type SnapshotData = Image;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        if self.connections.withholds_snapshots.load(Ordering::Relaxed) {
            let reason = "it needs log segments that this replica lacks and that the group may still retain";
            return Err(self.peer.unreachable(reason).into());
        }
        let mut client = self.client(Lane::Bulk)?;
        let size = snapshot.snapshot.iter().map(|part| part.len() as u64).sum();
        let head = wire::snapshot_head(self.peer.target(), vote, &snapshot.meta, size);
        let moved = Arc::new(Mutex::new(Instant::now()));
        // When this call is given up, the chunks end: tonic's task would go on sending them.
        let (_wanted, given_up) = oneshot::channel::<()>();
        let connections = self.connections.clone();
        let chunks = chunks(head, move || connections.replayed_sends(), snapshot.snapshot, moved.clone())
            .take_until(given_up);
        let limit = option.hard_ttl();
        let response = tokio::select! {
            biased;
            closed = cancel => return Err(closed.into()),
            response = self.peer.links.call(&self.peer.target, client.install_snapshot(chunks)) => response,
            () = stalled(&moved, limit) => {
                return Err(self.peer.timeout(RPCTypes::InstallSnapshot, limit).into());
            }
        };
        let response = response.map_err(|status| self.peer.unreachable(describe(&status)))?.into_inner();
        Ok(response.try_into().map_err(|reason: wire::Malformed| self.peer.unreachable(reason))?)
    }
}

/// Returns the messages of a snapshot, and notes in `moved` when the last one was taken.
fn chunks(
    head: wire::SnapshotHead,
    replayed_sends: impl FnOnce() -> Vec<wire::ReplayedSend> + Send,
    image: Image,
    moved: Arc<Mutex<Instant>>,
) -> impl Stream<Item = wire::SnapshotChunk> + Send {
    // Evaluated only once there is a connection: the copy holds a lock that sends need.
    let head = move || wire::SnapshotChunk {
        head: Some(head),
        data: Bytes::new(),
        replayed_sends: replayed_sends(),
    };
    let data = image.into_iter().flat_map(|part| {
        (0..part.len()).step_by(CHUNK).map(move |start| part.slice(start..part.len().min(start + CHUNK)))
    });
    let rest = data.map(|data| wire::SnapshotChunk { data, ..Default::default() });
    stream::iter(std::iter::once_with(head).chain(rest)).inspect(move |_| {
        *lock(&moved) = Instant::now();
    })
}

/// Waits until nothing has moved for `limit`.
async fn stalled(moved: &Mutex<Instant>, limit: Duration) {
    loop {
        let due = *lock(moved) + limit;
        if due <= Instant::now() {
            return;
        }
        tokio::time::sleep_until(due).await;
    }
}

#[cfg(test)]
mod tests;
