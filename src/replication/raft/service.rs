//! This replica's side of the Raft port: Hello, the checks that precede openraft's, and reads by other replicas.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use openraft::raft::AppendEntriesRequest;
use quorate_base::env::Spool;
use quorate_protocol::net::protected_mode_error;
use quorate_safety::{Act, Rule};

use super::context::Context;
use super::election::EarlyElection;
use super::fitness::Fitness;
use super::leadership::{Lease, Transfer};
use super::membership::{Features, Join, committed_membership};
use super::peers::{Addresses, Contact, Fence, Leader, LogStart};
use super::recovery::{Restrictions, divergence};
use super::storage::Raft;
use super::transport::wire::HelloResponse;
use super::transport::{LeaseGrant, Local, wire};
use super::types::{FetchError, LogId, Types, Vote};

/// Has no state of its own.
pub(super) struct Service {
    pub(super) context: Arc<Context>,
    pub(super) fitness: Arc<Fitness>,
    pub(super) contact: Arc<Contact>,
    pub(super) fence: Arc<Fence>,
    pub(super) addresses: Arc<Addresses>,
    pub(super) log_start: Arc<LogStart>,
    pub(super) restrictions: Arc<Restrictions>,
    pub(super) early_election: Arc<EarlyElection>,
    pub(super) lease: Arc<Lease>,
    pub(super) transfer: Arc<Transfer>,
    pub(super) features: Arc<Features>,
    pub(super) join: Arc<Join>,
}

impl Service {
    /// Records a request of a leader. Returns `None` for a former leader, which openraft rejects.
    fn hear(&self, vote: Vote, committed: Option<LogId>) -> Option<Leader> {
        let leader = Leader { term: vote.leader_id.term, id: vote.leader_id.voted_for };
        if leader.term < self.context.log.term() {
            return None;
        }
        // The request can carry a membership under which this replica must not campaign. The election timer decides again.
        let config = self.context.raft()?.runtime_config();
        // Setting it wakes the Raft task.
        if config.is_elect_enabled() {
            config.elect(false);
        }
        self.contact.record_append(leader, committed);
        Some(leader)
    }
}

impl Local for Service {
    fn hello(&self, from: u64) -> HelloResponse {
        self.join.record_caller(from);
        let (context, replica) = (&self.context, self.join.replica());
        let membership = context.newest_membership();
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let members = membership.nodes().map(|(id, member)| wire::member(*id, member, voters.contains(id)));
        HelloResponse {
            identity: wire::identity_to_bytes(replica.identity),
            joined: replica.joined,
            blank: self.join.is_blank(),
            members: members.collect(),
            client_address: context.settings.client_address.clone(),
            full: context.shared.store.is_full(),
            leaving: self.transfer.is_leaving(),
            in_touch_ms: wire::millis(self.contact.in_touch_for()),
            segment_bytes: context.shared.store.config().segment_bytes,
            relieved: self.transfer.is_relieved(),
            retention: Some(self.log_start.report()),
            log: Some(wire::LogReport {
                // Read first: the log of a leader has every committed entry from then on.
                leader_term: context.leader_term().map_or(0, |term| term.0),
                last: context.log.last().map(Into::into),
                term: context.log.term(),
            }),
            supported_feature_level: self.features.supported().0,
            vacancy: self.early_election.vacancy(),
            fitness: Some(self.fitness.report()),
            advertised_address: self.addresses.advertised(context.id()).unwrap_or_default(),
            broker_report: Some(self.addresses.reports.own()),
            zone: self.addresses.zone(context.id()).unwrap_or_default(),
            fenced: self.fence.report(),
            divergence: context.divergence(),
            mark: self.restrictions.reversion.mark(context).map(Into::into),
            seen: self.seen(from),
            committed_membership: committed_membership(context, &membership),
        }
    }

    fn check_origin<'a>(
        &'a self,
        origin: IpAddr,
        target: &'a wire::Target,
    ) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            let settings = &self.context.settings;
            let Some(trust) = &settings.trust else { return Ok(()) };
            let membership = self.context.newest_membership();
            let mut addresses = Vec::from_iter(settings.known_peers().into_iter().map(|peer| peer.address));
            addresses.extend(membership.nodes().map(|(_, member)| member.raft_address.clone()));
            // Only members learn the identity of a store, so one that has moved or is behind NAT proves itself by that.
            let is_secret = |identity: u128| {
                let is_member = membership.nodes().any(|(_, member)| member.identity == identity);
                (is_member || identity == self.context.identity()) && !self.fence.is_published(identity)
            };
            let named = [&target.from_identity, &target.to_identity].into_iter();
            let named = named.chain(target.seen.iter().map(|mark| &mark.identity));
            let has_proof = named.filter_map(|bytes| wire::identity_from_bytes(bytes).ok()).any(is_secret);
            if has_proof || trust.admits(origin, &addresses).await {
                return Ok(());
            }
            let error = protected_mode_error("broker", "a Raft connection", origin);
            Err(format!(
                "{error}; a new replica is admitted after mqadmin addPeer -g {} -i n{} -p HOST:PORT",
                settings.group, target.from
            ))
        })
    }

    /// The members of a replaced group must learn that they are fenced.
    fn hello_to_stranger(&self, target: &wire::Target) -> Option<HelloResponse> {
        let fenced = vec![target.from_identity.clone()];
        self.fence
            .report()
            .contains(&target.from_identity)
            .then(|| HelloResponse { fenced, ..HelloResponse::default() })
    }

    fn compare(&self, target: &wire::Target) {
        self.restrictions.reversion.witness.compare(wire::marks(&target.seen));
    }

    fn seen(&self, id: u64) -> Vec<wire::Mark> {
        wire::seen(&self.restrictions.reversion.witness, id)
    }

    fn admit(&self, target: &wire::Target) -> Result<(), String> {
        let (from, to) = (target.from, target.to);
        let named = (!target.to_identity.is_empty()).then(|| wire::identity_from_bytes(&target.to_identity));
        let addressee = named.transpose().map_err(|error| error.to_string())?;
        let act = Act::Respond { addressee, is_sender_fenced: self.fence.excludes(target) };
        self.restrictions.decide(&self.context, act).map_err(|rule| match rule {
            Rule::WrongStore => format!(
                "n{to} runs on another store than the one in the membership of n{from}. Mount the right store, or run mqadmin rejoin \
                 to continue with this one"
            ),
            Rule::FencedSender => format!("the store of n{from} is fenced, because n{to} belongs to a later incarnation"),
            Rule::Reverted => format!("the store of n{to} has gone back in time, and it waits for all voters; see mqadmin health"),
            _ => self.context.divergence().unwrap_or_default(),
        })
    }

    fn raft(&self) -> Option<Raft> {
        self.context.raft().cloned()
    }

    fn has_readers(&self) -> bool {
        self.context.readers.are_present()
    }

    fn lease_grant(&self) -> &LeaseGrant {
        self.early_election.grant()
    }

    fn check_vote(&self, from: u64, last: Option<LogId>) -> Result<(), String> {
        let refusal = self.restrictions.vote_refusal(&self.context, last);
        refusal.map_or(Ok(()), |reason| Err(format!("no vote for n{from}: {reason}")))
    }

    fn check(&self, request: &AppendEntriesRequest<Types>) -> Result<(), String> {
        let Some(leader) = self.hear(request.vote, request.leader_commit) else { return Ok(()) };
        divergence::check_append(&self.context, &self.restrictions, leader, request)
    }

    fn check_snapshot(&self, vote: Vote, last: Option<LogId>) -> Result<(), String> {
        let Some((leader, last)) = self.hear(vote, None).zip(last) else { return Ok(()) };
        divergence::check(&self.context, &self.restrictions, leader, last, false)
    }

    fn spool(&self) -> Spool {
        self.context.shared.files.spool()
    }

    fn merge_replayed_sends(&self, sends: Vec<wire::ReplayedSend>) {
        self.context.shared.store.send_window().merge_replayed(sends.into_iter().map(Into::into));
    }

    fn read_index(&self) -> BoxFuture<'_, Result<u64, String>> {
        Box::pin(async {
            let raft = self.context.raft_or_reason().map_err(|error| error.to_string())?;
            self.lease.read_index(raft).await.map_err(|error| error.to_string())
        })
    }

    fn fetch(&self, first: u64, last: u64) -> BoxFuture<'_, Result<Vec<Bytes>, FetchError>> {
        Box::pin(async move {
            let fetched = self.context.blocking(move |shared| Ok(shared.committed(first, last))).await;
            fetched.unwrap_or_else(|error| Err(FetchError::Failed(error.to_string())))
        })
    }
}
