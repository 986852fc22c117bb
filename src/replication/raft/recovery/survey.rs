//! Asks the other replicas where their logs end, for a replica that may have lost committed entries.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use quorate_safety::{Act, Rule};
use tracing::warn;

use crate::Error;
use crate::raft::context::Context;
use crate::raft::storage::{Raft, read_state};
use crate::raft::transport::wire;
use crate::raft::types::{LogId, Member, plain};

/// Time between two surveys of the voters.
pub(super) const INTERVAL: Duration = Duration::from_millis(100);

pub(super) type Missing = BTreeMap<u64, Absence>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Absence {
    Unreachable,
    /// It runs on another store than the one in the membership.
    StoreLost,
}

/// Asks `quorate_safety` about this replica.
pub(super) type Decide<'a> = &'a (dyn Fn(Act) -> Result<(), Rule> + Sync);

/// What a replica reports.
struct Report {
    last: Option<LogId>,
    leader_term: u64,
    term: u64,
    /// The last membership in its log.
    members: Vec<Seat>,
}

/// A replica to ask.
#[derive(Clone)]
struct Seat {
    id: u64,
    /// Absent if it comes from `dLegerPeers`.
    member: Option<Member>,
    is_voter: bool,
}

impl Seat {
    fn key(&self) -> (u64, Option<u128>) {
        (self.id, self.member.as_ref().map(|member| member.identity))
    }
}

pub(super) struct PeerLogs {
    /// The end of the longest log, or of a leader's.
    pub(super) furthest: Option<LogId>,
    pub(super) is_bound: bool,
    /// The newest term that a replica has reported.
    pub(super) term: u64,
    pub(super) missing: Missing,
}

impl PeerLogs {
    /// Counts the survey as complete if only voters without their store are missing, `id` among them.
    pub(super) fn accepting_loss_of(self, id: u64) -> Result<Self, Error> {
        if let Some((other, _)) = self.missing.iter().find(|(_, absence)| **absence == Absence::Unreachable) {
            return Err(Error::Group(format!(
                "n{other} is unreachable and may have the missing entries; start it, with an empty store if \
                 its own is lost"
            )));
        }
        if self.missing.is_empty() {
            return Ok(self);
        }
        if !self.missing.contains_key(&id) {
            return Err(Error::Group(format!("n{id} has not lost its store; check mqadmin raftStatus")));
        }
        warn!(peer = id, "an operator accepted the loss of entries that only a lost store had");
        Ok(Self { is_bound: true, ..self })
    }
}

/// Returns the remedy for each missing voter, each after a semicolon.
pub(super) fn remedies(context: &Context, missing: &Missing) -> String {
    let voters = missing.iter().map(|(id, absence)| match absence {
        Absence::Unreachable => format!("; n{id} is unreachable: start it"),
        Absence::StoreLost => format!(
            "; n{id} has lost its store: restore it, or accept that the last acknowledged messages may be \
             lost with mqadmin rejoin -g {} -i n{id} --acceptLoss",
            context.settings.group
        ),
    });
    voters.collect()
}

/// Follows the longest log that it finds to the members of that log, because the truncated entries may have changed the membership.
pub(super) async fn survey_logs(
    context: &Context,
    raft: &Raft,
    decide: Decide<'_>,
) -> Result<PeerLogs, Error> {
    // Not from the metrics, which are empty at first.
    let membership = read_state(raft, |state| state.membership_state.effective().membership().clone());
    let membership = membership.await.ok_or(Error::Stopped)?;
    let voters: BTreeSet<u64> = membership.voter_ids().collect();
    let members = membership.nodes().map(|(&id, it)| Seat {
        id,
        member: Some(it.clone()),
        is_voter: voters.contains(&id),
    });
    let own = Report { last: context.log.last(), leader_term: 0, term: 0, members: members.collect() };
    let configured =
        context.settings.peers.iter().map(|peer| Seat { id: peer.id, member: None, is_voter: true });
    let configured: Vec<Seat> = configured.collect();
    let located = context.settings.located().into_iter();
    let located = Vec::from_iter(located.map(|peer| Seat { id: peer.id, member: None, is_voter: true }));
    let mut reports: BTreeMap<_, Result<Report, Absence>> = BTreeMap::new();
    loop {
        let responses = || reports.values().flatten();
        let term = responses().map(|report| report.term).max().unwrap_or(0);
        if let Some(leader) =
            responses().find(|report| decide(Act::TrustLeader { term: report.leader_term }).is_ok())
        {
            return Ok(PeerLogs { furthest: leader.last, is_bound: true, term, missing: Missing::new() });
        }
        let furthest =
            responses().chain([&own]).max_by_key(|report| report.last).expect("it contains the own report");
        let members = if furthest.members.is_empty() { &configured } else { &furthest.members };
        let voters = members.iter().filter(|seat| seat.is_voter).count();
        let trusts = |silent_voters, silent_learners| {
            decide(Act::TrustMembers {
                furthest: furthest.last.map(plain),
                voters,
                silent_voters,
                silent_learners,
            })
        };
        let is_needed =
            |seat: &&Seat| seat.is_voter || (trusts(0, 1).is_err() && !context.is_standby(seat.id));
        let needed: Vec<&Seat> =
            members.iter().filter(is_needed).filter(|seat| seat.id != context.id()).collect();
        // An outdated membership may name none of the current members.
        let is_outdated = trusts(0, 0).is_err() || decide(Act::CountVote) == Err(Rule::Reverted);
        let others = configured.iter().chain(&located).filter(|seat| seat.id != context.id() && is_outdated);
        let new = needed.iter().copied().chain(others).filter(|seat| !reports.contains_key(&seat.key()));
        let new = join_all(Vec::from_iter(new.map(|seat| report_of(context, seat.clone())))).await;
        if new.is_empty() {
            let silent =
                needed.iter().filter_map(|seat| Some((seat, *reports.get(&seat.key())?.as_ref().err()?)));
            let silent_voters = silent.clone().filter(|(seat, _)| seat.is_voter).count();
            let missing: Missing = silent.map(|(seat, absence)| (seat.id, absence)).collect();
            let is_bound = trusts(silent_voters, missing.len() - silent_voters).is_ok();
            return Ok(PeerLogs { furthest: furthest.last, is_bound, term, missing });
        }
        reports.extend(new);
    }
}

async fn report_of(context: &Context, seat: Seat) -> ((u64, Option<u128>), Result<Report, Absence>) {
    (seat.key(), ask(context, seat.id, seat.member.as_ref()).await)
}

async fn ask(context: &Context, id: u64, member: Option<&Member>) -> Result<Report, Absence> {
    let address = member.map(|member| context.connections.address_of(id, member));
    let address = address
        .or_else(|| context.settings.address_of(id).cloned())
        .or_else(|| context.raft_address(id))
        .ok_or(Absence::Unreachable)?;
    let Ok(hello) = context.hello(id, &address).await else {
        let moved = context.moved_without_store(id, &address).await;
        return Err(if moved.is_some() { Absence::StoreLost } else { Absence::Unreachable });
    };
    if member.is_some_and(|member| !hello.is_from(member)) {
        return Err(Absence::StoreLost);
    }
    let own = wire::identity_to_bytes(context.identity());
    if member.is_none() && hello.members.iter().all(|member| member.identity != own) {
        // Nothing shows that its log belongs to this group.
        return Ok(Report { last: None, leader_term: 0, term: 0, members: Vec::new() });
    }
    let log = hello.log.ok_or(Absence::Unreachable)?;
    let members = hello.members.into_iter().filter_map(|member| {
        let identity = wire::identity_from_bytes(&member.identity).ok()?;
        let known = Member { raft_address: member.raft_address, identity };
        Some(Seat { id: member.id, member: Some(known), is_voter: member.voter })
    });
    // Release 0.5.0 reports no term.
    let term = log.term.max(log.last.map_or(0, |last| last.term));
    Ok(Report {
        last: log.last.map(Into::into),
        leader_term: log.leader_term,
        term,
        members: members.collect(),
    })
}
