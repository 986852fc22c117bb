//! Voting after recovery has truncated the tail of the log.
//!
//! A torn write was never acknowledged, but corruption of an acknowledged entry can look the same. Such a replica therefore
//! votes as if its log still ended at a *bound*: the highest log id that a committed entry in the truncated part can have.
//! At first that is any index in the term of its last vote. Either of two facts lowers it:
//!
//! - A leader of that term or a later one has every committed entry, so its last entry is a bound.
//! - A committed entry is on a majority, and only a minority is corrupt. So the last entry of the voter that is furthest ahead is a
//!   bound, once all voters have responded. That voter can then win an election, even if every replica truncated its tail.
//!
//! The restriction ends when the replica's own log reaches the bound.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::codec::term_of;
use super::group::{Group, HELLO_LIMIT};
use super::log::{tell, wait};
use super::machine::blocking;
use super::relocation::is_from;
use super::types::{LogId, Member, Raft, Vote, log_id};
use super::wire;
use crate::env::LogOnce;
use crate::replication::Role;

/// Time between two surveys of the voters.
const INTERVAL: Duration = Duration::from_millis(100);
/// How long the restriction lasts before it is logged as a warning.
const WARN_AFTER: Duration = Duration::from_secs(10);

/// Returns the bound of a replica that truncated its tail. It acknowledged no entry of a later term than that of its vote.
pub(super) fn first_bound(vote: Option<Vote>) -> LogId {
    vote.map_or(log_id(0, 0), |vote| log_id(vote.leader_id.term, u64::MAX))
}

/// What a voter reports.
struct Report {
    last: Option<LogId>,
    leader_term: u64,
    /// The voters that it knows. Without a membership, they come from `dLegerPeers` and have no `Member`.
    voters: Vec<(u64, Option<Member>)>,
}

impl Group {
    /// Returns the bound, or `None` if this replica votes normally.
    pub(super) fn tail_bound(&self) -> Option<LogId> {
        *self.tail_bound.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns this replica's part of a survey.
    pub(super) fn log_report(&self) -> wire::LogReport {
        let leader_term = match *self.role.borrow() {
            Role::Leader(term) => term.0,
            Role::Follower { .. } => 0,
        };
        wire::LogReport { last: self.log.last().map(Into::into), leader_term }
    }

    async fn log_report_of(&self, id: u64, member: Option<&Member>) -> Option<Report> {
        let address = member.map(|member| self.connections.address_of(id, member));
        let address = address.or_else(|| self.settings.address_of(id).cloned())?;
        let hello = self.ask(id, &address).await.ok();
        let hello = hello.filter(|hello| member.is_none_or(|member| is_from(member, hello)))?;
        let (last, leader_term) = match hello.log {
            Some(log) => (log.last.map(Into::into), log.leader_term),
            None => (self.connections.last_log_id(id, &address, HELLO_LIMIT).await.ok()?, 0),
        };
        let voters = hello.members.into_iter().filter(|member| member.voter).filter_map(|member| {
            let identity = wire::identity_from_bytes(&member.identity).ok()?;
            Some((member.id, Some(Member { raft_address: member.raft_address, identity })))
        });
        Some(Report { last, leader_term, voters: voters.collect() })
    }

    /// Returns a bound for entries up to `term`, or the voters that must respond first.
    async fn survey_logs(&self, raft: &Raft, term: u64) -> Result<Option<LogId>, Vec<u64>> {
        // Not from the metrics, which are empty at first.
        let membership =
            raft.with_raft_state(|state| state.membership_state.effective().membership().clone());
        let membership = membership.await.map_err(|_stopped| Vec::new())?;
        let mut voters: Vec<_> =
            membership.voter_ids().map(|id| (id, membership.get_node(&id).cloned())).collect();
        if voters.is_empty() {
            voters.extend(self.settings.peers.iter().map(|peer| (peer.id, None)));
        }
        let own = Report { last: self.log.last(), leader_term: 0, voters };
        let mut reports = BTreeMap::from([(self.settings.id, Some(own))]);
        loop {
            let responses = || reports.values().flatten();
            if let Some(leader) = responses().find(|report| report.leader_term >= term.max(1)) {
                return Ok(leader.last);
            }
            // The truncated entries may have changed the membership.
            let furthest = responses().max_by_key(|report| report.last).expect("it contains the own report");
            let new = furthest.voters.iter().filter(|(id, _)| !reports.contains_key(id));
            let new =
                join_all(new.map(async |(id, member)| (*id, self.log_report_of(*id, member.as_ref()).await)))
                    .await;
            if new.is_empty() {
                let missing = reports.iter().filter(|(_, report)| report.is_none());
                let missing: Vec<u64> = missing.map(|(id, _)| *id).collect();
                return if missing.is_empty() { Ok(furthest.last) } else { Err(missing) };
            }
            reports.extend(new);
        }
    }

    /// Ends the restriction, after the entries that allow it are durable.
    async fn clear_tail_bound(&self) -> io::Result<()> {
        let (done, is_done) = oneshot::channel();
        self.shared.entries.when_flushed(tell(done));
        wait(is_done).await?;
        let store = Arc::clone(&self.shared.store);
        blocking(self.shared.threads(), move || store.clear_tail_cut().map_err(io::Error::other)).await?;
        *self.tail_bound.lock().unwrap_or_else(PoisonError::into_inner) = None;
        Ok(())
    }
}

/// Lowers the bound until the log has reached it or the replica stops.
pub(super) async fn run(group: Arc<Group>, raft: Raft) {
    let mut stop = group.stop.subscribe();
    tokio::select! {
        _ = stop.wait_for(|stop| *stop) => {}
        () = resolve(&group, &raft) => {}
    }
}

async fn resolve(group: &Group, raft: &Raft) {
    let Some(first) = group.tail_bound() else { return };
    let (started, mut has_warned, mut failures) = (Instant::now(), false, LogOnce::default());
    let mut bound = Some(first);
    loop {
        if group.log.last() < bound {
            match group.survey_logs(raft, term_of(&first)).await {
                Ok(found) => bound = bound.min(found),
                Err(unreachable) if !has_warned && started.elapsed() >= WARN_AFTER => {
                    has_warned = true;
                    tracing::warn!(
                        ?unreachable,
                        "this replica truncated the tail of its log at startup, and cannot vote until a leader or \
                         all voters confirm that no committed entry is missing. Start the unreachable replicas. If \
                         their stores are lost, stop this replica, delete {} and start it again",
                        group.shared.store.tail_cut_path().display()
                    );
                }
                Err(_) => {}
            }
        }
        if group.log.last() >= bound {
            let cleared = failures.ok_or_log(group.clear_tail_bound().await, |error| {
                tracing::error!(%error, "cannot remove this replica's voting restriction; will retry");
            });
            if cleared.is_some() {
                break;
            }
        } else {
            *group.tail_bound.lock().unwrap_or_else(PoisonError::into_inner) = bound;
        }
        tokio::time::sleep(INTERVAL).await;
    }
    group.allow_elections(raft);
    tracing::info!(
        "the log has every committed entry that its truncated tail could contain; voting normally"
    );
}
