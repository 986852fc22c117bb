//! The handles that every part of a replica uses, and what follows from them alone.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver as _;
use quorate_base::env::{lock, tick};
use quorate_base::model::Term;
use quorate_base::model::placement::Placement;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::error;

use super::storage::{Log, Raft, Shared, blocking};
use super::transport::readers::Readers;
use super::transport::wire::HelloResponse;
use super::transport::{Connections, LeaseAck};
use super::types::{LogId, Membership};
use crate::{Error, GroupSettings, Role};

/// The timeout of Hello and of other short requests to a replica.
pub(crate) const HELLO_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Context {
    pub(crate) settings: GroupSettings,
    pub(crate) shared: Arc<Shared>,
    pub(crate) log: Log,
    pub(crate) connections: Connections,
    pub(crate) readers: Readers,
    /// The newest term whose leadership was offered to another replica, which may take it regardless of the lease.
    pub(crate) transferred_term: AtomicU64,
    /// Set when the replica has joined the group.
    raft: OnceLock<Raft>,
    /// Why it has not joined, with the remedy.
    outside_reason: Mutex<Option<String>>,
    /// Why it has stopped taking part. Every request reads the flag.
    divergence: (AtomicBool, Mutex<String>),
    role: watch::Receiver<Role>,
    state_changes: watch::Receiver<()>,
    state_sender: Mutex<Option<watch::Sender<()>>>,
    stop: watch::Sender<bool>,
}

impl Context {
    pub(crate) fn new(
        settings: GroupSettings,
        shared: Arc<Shared>,
        log: Log,
        connections: Connections,
        role: watch::Receiver<Role>,
    ) -> Self {
        let (transferred_term, raft, stop, divergence) = Default::default();
        let outside_reason = Mutex::new(Some("the replica is starting".into()));
        let (sender, state_changes) = watch::channel(());
        let state_sender = Mutex::new(Some(sender));
        Self {
            settings,
            shared,
            log,
            connections,
            readers: Readers::default(),
            transferred_term,
            raft,
            outside_reason,
            divergence,
            role,
            state_changes,
            state_sender,
            stop,
        }
    }

    pub(crate) fn id(&self) -> u64 {
        self.settings.id
    }

    /// Returns the identity of this replica's store.
    pub(crate) fn identity(&self) -> u128 {
        self.connections.identity()
    }

    /// Returns the last entry that this replica knows to be committed.
    pub(crate) fn committed(&self) -> Option<LogId> {
        self.log.committed().max(self.shared.applied())
    }

    pub(crate) fn raft(&self) -> Option<&Raft> {
        self.raft.get()
    }

    pub(crate) fn set_raft(&self, raft: Raft) {
        *lock(&self.outside_reason) = None;
        let _ = self.raft.set(raft);
    }

    /// Notifies of each change of openraft's state, vote, leader or membership. Closes when openraft stops.
    pub(crate) fn state_changes(&self) -> watch::Receiver<()> {
        self.state_changes.clone()
    }

    /// Feeds [`Self::state_changes`]. openraft's own channel also changes with every append that a follower receives.
    pub(crate) async fn publish_state_changes(&self, raft: &Raft) {
        let Some(sender) = lock(&self.state_sender).take() else { return };
        let (mut server, mut known) = (raft.server_metrics(), None);
        let publish = async {
            while server.changed().await.is_ok() {
                let now = server.borrow_watched();
                let state = (now.state, now.vote, now.current_leader, *now.membership_config.log_id());
                if known.replace(state) != Some(state) {
                    sender.send_replace(());
                }
            }
        };
        if self.until_stopped(publish).await.is_none() {
            *lock(&self.state_sender) = Some(sender);
        }
    }

    pub(crate) fn outside_reason(&self) -> Option<String> {
        self.divergence().or_else(|| lock(&self.outside_reason).clone())
    }

    pub(crate) fn set_outside_reason(&self, reason: String) {
        *lock(&self.outside_reason) = Some(reason);
    }

    /// Takes this replica out of the group, because it has committed entries that a leader lacks. Returns the reason.
    pub(crate) fn diverge(&self, reason: String) -> String {
        lock(&self.divergence.1).clone_from(&reason);
        if !self.divergence.0.swap(true, Ordering::SeqCst) {
            error!(group = self.settings.group, "{reason}; see mqadmin health");
        }
        reason
    }

    pub(crate) fn end_divergence(&self) {
        self.divergence.0.store(false, Ordering::SeqCst);
    }

    pub(crate) fn is_diverged(&self) -> bool {
        self.divergence.0.load(Ordering::SeqCst)
    }

    pub(crate) fn divergence(&self) -> Option<String> {
        self.is_diverged().then(|| lock(&self.divergence.1).clone())
    }

    /// Returns the Raft handle, or why this replica has not joined.
    pub(crate) fn raft_or_reason(&self) -> Result<&Raft, Error> {
        self.raft().ok_or_else(|| {
            let reason = self.outside_reason().unwrap_or_default();
            Error::Group(format!("n{} has not joined the group: {reason}", self.id()))
        })
    }

    /// Returns the Raft handle of a leader.
    pub(crate) fn leading(&self) -> Result<&Raft, Error> {
        let raft = self.raft_or_reason()?;
        if self.is_leader() { Ok(raft) } else { Err(Error::NotLeader) }
    }

    /// Returns the term of the published role.
    pub(crate) fn term(&self) -> Term {
        self.role.borrow().term()
    }

    /// Returns when the published role is not that of the leader in `term`.
    pub(crate) async fn deposed(&self, term: Term) {
        let _ = self.role.clone().wait_for(|role| *role != Role::Leader(term)).await;
    }

    /// Returns the term if the published role is leader.
    pub(crate) fn leader_term(&self) -> Option<Term> {
        let Role::Leader(term) = *self.role.borrow() else { return None };
        Some(term)
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.leader_term().is_some()
    }

    /// Tells all tasks to stop.
    pub(crate) fn stop(&self) {
        self.stop.send_replace(true);
        self.connections.close();
    }

    pub(crate) fn stopping(&self) -> watch::Receiver<bool> {
        self.stop.subscribe()
    }

    /// Runs `work`. Cancels it and returns `None` if the replica stops.
    pub(crate) async fn until_stopped<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut stop = self.stopping();
        tokio::select! {
            _ = stop.wait_for(|stop| *stop) => None,
            result = work => Some(result),
        }
    }

    /// Returns false if the replica stops first.
    pub(crate) async fn sleep(&self, duration: Duration) -> bool {
        self.until_stopped(tokio::time::sleep(duration)).await.is_some()
    }

    /// Like [`Self::sleep`], for a periodic task; see [`tick`].
    pub(crate) async fn tick(&self, interval: Duration) -> bool {
        self.until_stopped(tick(interval)).await.is_some()
    }

    /// Runs disk work on a thread that may block.
    pub(crate) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Shared) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let shared = Arc::clone(&self.shared);
        blocking(self.shared.threads(), move || work(&shared)).await
    }

    /// Returns the last membership in the log, committed or not. Must not be called while Raft's metrics are borrowed.
    pub(crate) fn newest_membership(&self) -> Membership {
        let effective =
            self.raft().map(|raft| Arc::clone(&raft.metrics().borrow_watched().membership_config));
        let applied = self.shared.membership();
        // The metrics can lag behind the state machine.
        match effective {
            Some(effective) if effective.log_id() >= applied.log_id() => effective.membership().clone(),
            _ => applied.membership().clone(),
        }
    }

    /// Fails unless a replica is in the applied membership.
    pub(crate) fn check_member(&self, id: u64) -> Result<(), Error> {
        match self.shared.membership().get_node(&id) {
            Some(_) => Ok(()),
            None => Err(Error::Group(format!("n{id} is not a member of {}", self.settings.group))),
        }
    }

    /// Returns whether a replica is a voter in the applied membership.
    pub(crate) fn is_voter(&self, id: u64) -> bool {
        self.shared.membership().voter_ids().any(|voter| voter == id)
    }

    pub(crate) fn placement(&self) -> Arc<Placement> {
        self.shared.metadata.settings().placement()
    }

    pub(crate) fn is_in_maintenance(&self, id: u64) -> bool {
        self.placement().maintenance.contains(&id)
    }

    /// Returns whether a replica is meant to be a standby, and does not vote.
    pub(crate) fn is_standby(&self, id: u64) -> bool {
        self.placement().standbys.contains(&id) && !self.is_voter(id)
    }

    /// Returns the ids of the other members, and of the known peers.
    pub(crate) fn others(&self) -> BTreeSet<u64> {
        let (members, peers) = (self.shared.membership(), self.settings.known_peers());
        let known = members.nodes().map(|(id, _)| *id).chain(peers.iter().map(|peer| peer.id));
        known.filter(|id| *id != self.id()).collect()
    }

    pub(crate) fn raft_address(&self, id: u64) -> Option<String> {
        let known =
            self.newest_membership().get_node(&id).map(|member| self.connections.address_of(id, member));
        let located = || self.settings.located().into_iter().find(|peer| peer.id == id);
        known.or_else(|| Some(located()?.address)).or_else(|| self.settings.address_of(id).cloned())
    }

    pub(crate) async fn hello(&self, id: u64, address: &str) -> Result<HelloResponse, String> {
        self.connections.hello(id, address, HELLO_TIMEOUT).await
    }

    /// Returns a member's address in `dLegerPeers` if that is not `known` and a replica with an empty store responds there. A
    /// member that has moved and then lost its store cannot be found by its identity.
    pub(crate) async fn moved_without_store(&self, id: u64, known: &str) -> Option<String> {
        let address = self.settings.address_of(id).filter(|address| *address != known)?;
        self.hello(id, address).await.ok()?.members.is_empty().then(|| address.clone())
    }

    /// Returns an error message if a replica has another segment size, so that entries would not fit its log.
    pub(crate) fn segment_mismatch(&self, id: u64, hello: &HelloResponse) -> Option<String> {
        let own = self.shared.store.config().segment_bytes;
        (hello.segment_bytes != own).then(|| {
            format!(
                "n{id} has mappedFileSizeCommitLog={}, but n{} has {own}; all replicas need the same \
                 value. Move the stores of those that differ from the group aside, restart them with the \
                 group's value, and run mqadmin rejoin",
                hello.segment_bytes, self.settings.id
            )
        })
    }

    /// Returns the last time at which a majority provably followed this replica in a term. Borrows Raft's metrics.
    pub(crate) fn quorum_acked_at(&self, raft: &Raft, term: Term) -> Option<Instant> {
        self.of_majority(raft, term, |ack| ack.sent, Instant::now())
    }

    /// Returns whether a majority followed this replica in a term recently enough for a proposal to be worthwhile.
    pub(crate) fn has_quorum(&self, raft: &Raft, term: Term) -> bool {
        let timeout = self.settings.election_max();
        let is_recent = |at: Instant| at.elapsed() < timeout || at.elapsed() < timeout + self.allowance(None);
        if !self.quorum_acked_at(raft, term).is_some_and(is_recent) {
            return false;
        }
        // openraft drops a proposal unless it has recent responses too.
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.last_quorum_acked.is_some_and(|at| at.elapsed() < timeout)
            || metrics.membership_config.voter_ids().eq([self.id()])
    }

    /// Returns what a timeout adds for the round trip to the most distant voter. Must not be called while Raft's metrics are borrowed.
    pub(crate) fn allowance(&self, except: Option<u64>) -> Duration {
        let voters = self.voters().into_iter().filter(|id| Some(*id) != except);
        voters.map(|id| self.connections.round_trip(id).allowance()).max().unwrap_or_default()
    }

    /// Returns the round trip in which this voter reaches a majority.
    pub(crate) fn majority_round_trip(&self) -> Option<Duration> {
        let voters = Some(self.voters()).filter(|voters| voters.contains(&self.id()))?;
        let others = voters.iter().filter(|id| **id != self.id());
        let mut times: Vec<_> = others.filter_map(|id| self.connections.round_trip(*id).shortest()).collect();
        times.sort_unstable();
        times.get((voters.len() / 2).checked_sub(1)?).copied()
    }

    /// Returns the voters of the last membership in the log.
    fn voters(&self) -> Vec<u64> {
        let Some(raft) = self.raft() else { return Vec::new() };
        let server = raft.server_metrics();
        let server = server.borrow_watched();
        server.membership_config.membership().voter_ids().collect()
    }

    /// Returns the latest `time` that a majority of the voters has reached in a term. `own` is this replica's.
    pub(crate) fn of_majority(
        &self,
        raft: &Raft,
        term: Term,
        time: impl Fn(LeaseAck) -> Instant + Copy,
        own: Instant,
    ) -> Option<Instant> {
        let metrics = raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let time_of = |id: &u64| {
            if *id == self.id() { Some(own) } else { self.connections.last_ack(*id, term.0).map(time) }
        };
        // Each half of a joint membership needs its own majority.
        let config = metrics.membership_config.membership().get_joint_config();
        let majorities = config.iter().map(|voters| {
            let mut times: Vec<_> = voters.iter().map(time_of).collect();
            times.sort_unstable();
            times.iter().rev().nth(voters.len() / 2).copied().flatten()
        });
        majorities.min().flatten()
    }
}

/// Returns the newest term that openraft knows.
pub(crate) fn current_term(raft: &Raft) -> u64 {
    raft.server_metrics().borrow_watched().vote.leader_id.term
}
