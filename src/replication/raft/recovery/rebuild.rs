//! A replica whose log cannot be repaired entry by entry sets it aside, and copies the log from the leader again.
//!
//! It keeps its identity and its vote, so the membership does not change. Before it discards anything, it saves a vote barrier at or
//! above every entry that it has acknowledged. It therefore rejects every candidate that it would have rejected with its log.
//!
//! The replica fails with [`FailureKind::Rebuild`] or [`Error::Rebuilding`]. Its next start moves the files (`storage/set_aside.rs`).

use std::collections::BTreeSet;
use std::io;

use futures_util::future::join_all;
use quorate_base::env::Disk;
use quorate_safety::{self as safety, Act, Rule, decide};
use quorate_store::{FailureKind, StoreConfig};

use super::divergence::sample;
use super::restrictions::Restrictions;
use crate::raft::context::Context;
use crate::raft::peers::greet_members;
use crate::raft::storage::set_aside::{self, Corrupt};
use crate::raft::storage::{Shared, blocking};
use crate::raft::transport::{Sockets, wire};
use crate::raft::types::{LogId, Member, log_id, plain, term_of};
use crate::{Error, GroupSettings};

const REBUILDS: &str = "this replica rebuilds its log from the leader";

/// Fails a replica that lacks the oldest segments, if the leader has them and the group can do without this replica.
pub(crate) async fn replace_incomplete_log(context: &Context, restrictions: &Restrictions) {
    let store = &context.shared.store;
    if store.is_full() || store.local_target().is_some() {
        return;
    }
    // Not the last applied entry: later ones can be committed by this replica's acknowledgement without its knowledge.
    let (start, last, membership) = (store.log().min().0, context.log.last(), context.newest_membership());
    let others =
        membership.nodes().filter(|(id, _)| **id != context.id() && !context.is_in_maintenance(**id));
    let requests: Vec<_> = others.map(|(id, member)| longer_log(context, *id, member, start)).collect();
    let mut logs: Vec<_> = join_all(requests).await.into_iter().flatten().collect();
    logs.retain(|(_, log)| log.last.map(LogId::from) >= last);
    let has_majority =
        |voters: &BTreeSet<u64>| logs.iter().filter(|(id, _)| voters.contains(id)).count() > voters.len() / 2;
    let leader_term = logs.iter().map(|(_, log)| log.leader_term).max().unwrap_or(0);
    let act = Act::Discard {
        leader_term,
        // A leader has each entry of its own term, and all that precede it.
        leader_has_committed: context.committed().is_some_and(|id| term_of(&id) == leader_term),
        is_needed: !membership.get_joint_config().iter().all(has_majority),
    };
    if restrictions.decide(context, act).is_ok() {
        let reason = format!("the log lacks the segments below {start}, which the group retains; {REBUILDS}");
        store.fail(FailureKind::Rebuild, reason);
    }
}

/// Returns the report of a working member that retains the log below `start`.
async fn longer_log(
    context: &Context,
    id: u64,
    member: &Member,
    start: u64,
) -> Option<(u64, wire::LogReport)> {
    let hello = context.hello(id, &context.raft_address(id)?).await.ok()?;
    let retains = hello.retention.as_ref().is_some_and(|report| report.start.max(report.agreed) < start);
    let is_working = hello.is_from(member) && !hello.leaving && !hello.full;
    Some((id, hello.log.filter(|_| retains && is_working)?))
}

/// Prepares the rebuild if the replica has failed for one, and returns whether it has. Raft must have stopped. Blocks on the disk.
pub(crate) fn schedule_if_due(shared: &Shared) -> io::Result<bool> {
    if shared.store.failure().is_none_or(|failure| failure.kind != FailureKind::Rebuild) {
        return Ok(false);
    }
    let last = shared.entries.last().map(|last| log_id(last.term.0, last.index.0));
    let last = last.max(shared.applied()).ok_or_else(|| io::Error::other("the log is empty"))?;
    set_aside::schedule(shared.store.config(), &shared.files, last).map(|()| true)
}

/// Returns the error for a store that failed to open. If it is corrupt and the group has a leader, prepares the rebuild.
///
/// The end of its log is unknown, but a leader of its last term or a later one has every committed entry that it acknowledged.
pub(crate) async fn after_failed_open(
    error: io::Error,
    (config, disk): (StoreConfig, Disk),
    settings: &GroupSettings,
    sockets: Sockets,
) -> Error {
    let (threads, examined) = (disk.threads().clone(), (config.clone(), disk.clone()));
    let found = blocking(&threads, move || Corrupt::find(&examined.0, &examined.1)).await.ok().flatten();
    let is_own = |found: &Corrupt| found.replica.group == settings.group && found.replica.id == settings.id;
    settings.locate().await;
    let has_peers = settings.known_peers().iter().any(|peer| peer.id != settings.id);
    let Some(corrupt) = found.filter(|found| is_own(found) && has_peers) else {
        return Error::Failed(error.to_string());
    };
    let last = match last_of_leader(&corrupt, config.segment_bytes, settings, sockets).await {
        Ok(last) => last,
        Err(Rule::TwoHistories) => {
            return Error::Rebuilding(format!(
                "{error}; the group has two histories, and this store may hold the only copy of acknowledged messages, so \
                 {REBUILDS} only if that has all its committed entries"
            ));
        }
        Err(_) => return Error::Rebuilding(format!("{error}; {REBUILDS} when the group has a leader")),
    };
    match blocking(&threads, move || corrupt.schedule(&config, &disk, last)).await {
        Ok(()) => Error::Rebuilding(format!("{error}; {REBUILDS}")),
        Err(cause) => Error::Failed(format!("{error}; cannot prepare the rebuild: {cause}")),
    }
}

/// Returns the last entry of a current leader whose membership has this store, if the store may be set aside for its log.
async fn last_of_leader(
    corrupt: &Corrupt,
    segment_bytes: u64,
    settings: &GroupSettings,
    sockets: Sockets,
) -> Result<LogId, Rule> {
    let (connections, hellos) = greet_members(settings, corrupt.replica.identity, sockets).await;
    let logs = hellos.into_iter().filter_map(|(peer, hello)| {
        Some((peer, hello.log.filter(|_| hello.segment_bytes == segment_bytes)?))
    });
    let (leader, log) = logs.max_by_key(|(_, log)| log.leader_term).ok_or(Rule::StaleLeader)?;
    let (term, committed) = (log.leader_term, corrupt.committed);
    let replica =
        safety::Replica { term: corrupt.term, committed: committed.map(plain), ..Default::default() };
    let mut sampled = None;
    if let Some(committed) = committed.filter(|_| term > 0) {
        let sample = sample(&connections, leader.id, &leader.address, log, committed.index());
        sampled = sample.await.map_err(|_| Rule::StaleLeader)?;
    }
    let leader_has_committed = sampled.is_none_or(|(entry, _)| {
        decide(&replica, Act::Follow { term, entry: plain(entry), is_crc_different: false }).is_ok()
    });
    decide(&replica, Act::Discard { leader_term: term, leader_has_committed, is_needed: false })?;
    log.last.map(LogId::from).ok_or(Rule::StaleLeader)
}
