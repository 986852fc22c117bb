//! Joining a group: at once after a restart, and after asking the other replicas if the store is empty.
//!
//! A replica with an empty store may have lost it, and with it its vote and the entries that it acknowledged. It must not
//! resume its old place. Each store has an identity, which the membership records, so the group can tell a new store from the old
//! one. A group is bootstrapped only when all its members report that they are new or blank: the member that bootstrapped it
//! before may have lost power before the first entry was synced.
//!
//! `dLegerPeers` may name none of the present members, so the replica also asks those that the locator finds.

use std::collections::BTreeMap;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use quorate_base::env::lock;
use tokio::time::Instant;
use tracing::{info, warn};

use super::features::{Features, set_level};
use super::outdated;
use crate::raft::context::Context;
use crate::raft::recovery::{Restrictions, fetch_lost};
use crate::raft::storage::{Raft, ReplicaFile};
use crate::raft::transport::wire;
use crate::raft::transport::wire::HelloResponse;
use crate::raft::types::Member;
use crate::{Error, GroupSettings, Peer};

const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How long the members of a group take to start one after the other. A longer wait is logged as a warning.
const STARTING: Duration = Duration::from_secs(10);
/// A replica that wants to join sends Hello more often than this.
const STRANGER_EXPIRY: Duration = Duration::from_secs(5);

pub(crate) struct Join {
    context: Arc<Context>,
    restrictions: Arc<Restrictions>,
    features: Arc<Features>,
    replica: Mutex<ReplicaFile>,
    stranger: Mutex<Option<(u64, Instant)>>,
    is_unassigned: AtomicBool,
}

/// The conclusion from the other replicas' responses.
#[derive(Debug, PartialEq, Eq)]
enum JoinDecision {
    /// This replica is a member of the group.
    Join,
    /// All members are new, and this one has the lowest id.
    Bootstrap(BTreeMap<u64, Member>),
    /// Other members are still starting.
    Starting(String),
    /// The group runs without this replica, which may be intended.
    Unassigned(String),
    /// An operator may have to act.
    Wait(String),
}

/// A peer's id and address, and the result of Hello.
type Answer = (u64, String, Result<HelloResponse, String>);

impl Join {
    pub(crate) fn new(
        context: Arc<Context>,
        restrictions: Arc<Restrictions>,
        features: Arc<Features>,
        replica: ReplicaFile,
    ) -> Self {
        let (stranger, is_unassigned) = Default::default();
        Self { context, restrictions, features, replica: Mutex::new(replica), stranger, is_unassigned }
    }

    /// Returns whether this replica waits for a running group to add it.
    pub(crate) fn is_unassigned(&self) -> bool {
        self.is_unassigned.load(Ordering::Relaxed)
    }

    pub(crate) fn replica(&self) -> ReplicaFile {
        lock(&self.replica).clone()
    }

    /// Returns whether the store holds nothing that could have been acknowledged: no entry, no vote, no sign of lost entries.
    pub(crate) fn is_blank(&self) -> bool {
        let shared = &self.context.shared;
        shared.entries.last().is_none()
            && shared.applied().is_none()
            && self.restrictions.barrier.get().is_none()
            && shared.files.committed().is_none()
            // An unreadable vote counts as a vote.
            && matches!(shared.files.vote(), Ok(None))
    }

    /// Records the sender of a Hello.
    pub(crate) fn record_caller(&self, id: u64) {
        let peers = &self.context.settings.peers;
        if peers.len() > 1 && id < self.context.id() && peers.iter().all(|peer| peer.id != id) {
            *lock(&self.stranger) = Some((id, Instant::now()));
        }
    }

    /// Returns a recent caller that has a lower id and is not in `dLegerPeers`. It would bootstrap a second group.
    pub(crate) fn stranger(&self) -> Option<u64> {
        let stranger = *lock(&self.stranger);
        stranger.filter(|(_, at)| at.elapsed() < STRANGER_EXPIRY).map(|(id, _)| id)
    }

    /// Awaits `start_raft` as soon as that is safe, and bootstraps the group if it is new. A failure poisons the store.
    pub(crate) async fn run(&self, start_raft: impl Future<Output = Result<Raft, Error>>) {
        let (context, mut start_raft) = (&self.context, pin!(start_raft));
        // With other members, a log is no proof: if it is on a disk of its own, the vote alone may be lost.
        if self.replica().joined
            || (context.settings.peers.len() == 1 && context.shared.entries.last().is_some())
        {
            if let Some(barrier) = self.restrictions.barrier.index()
                && context.until_stopped(fetch_lost(context, barrier)).await.is_none()
            {
                return;
            }
            match start_raft.as_mut().await {
                // The replica may have crashed between marking itself as joined and syncing the first entry.
                Ok(raft) if matches!(raft.is_initialized().await, Ok(false)) => {}
                Ok(_) => return,
                // openraft may have been waiting for the repair of an entry.
                Err(_) if *context.stopping().borrow() => return,
                Err(error) => return context.shared.store.poison(error.to_string()),
            }
        }
        let (since, mut logged) = (Instant::now(), None);
        loop {
            let decision = context.until_stopped(self.attempt(start_raft.as_mut())).await;
            // A group that does not respond for a moment has not added this replica.
            if !matches!(decision, Some(Ok(JoinDecision::Starting(_)))) {
                let is_unassigned = matches!(decision, Some(Ok(JoinDecision::Unassigned(_))));
                self.is_unassigned.store(is_unassigned, Ordering::Relaxed);
            }
            let (is_warning, reason) = match decision {
                Some(Ok(JoinDecision::Unassigned(reason))) => (false, reason),
                Some(Ok(JoinDecision::Starting(reason))) => (since.elapsed() >= STARTING, reason),
                Some(Ok(JoinDecision::Wait(reason))) => (true, reason),
                Some(Ok(JoinDecision::Join | JoinDecision::Bootstrap(_))) | None => return,
                Some(Err(error)) => return context.shared.store.poison(error),
            };
            let GroupSettings { group, id, .. } = &context.settings;
            let is_new = logged.replace((is_warning, reason.clone())) != logged;
            if is_new && is_warning {
                warn!(group, id, reason, "waiting to join the group");
            } else if is_new {
                info!(group, id, reason, "waiting to join the group");
            }
            context.set_outside_reason(reason);
            if !context.sleep(RETRY_INTERVAL).await {
                return;
            }
        }
    }

    /// Asks the peers, and joins or bootstraps the group if the verdict says so.
    async fn attempt(
        &self,
        start_raft: Pin<&mut impl Future<Output = Result<Raft, Error>>>,
    ) -> Result<JoinDecision, String> {
        let (context, settings) = (&self.context, &self.context.settings);
        let identity = self.replica().identity;
        let located = settings.located();
        // In protected mode, the members would log each Hello as an intrusion.
        if self.is_own(&located) && located.iter().all(|peer| peer.id != settings.id) {
            return Ok(unassigned(&settings.group, settings.id));
        }
        let answers = self.greet(&settings.peers).await;
        let hellos = || answers.iter().filter_map(|(id, _, hello)| Some((*id, hello.as_ref().ok()?)));
        if let Some(reason) = outdated::obstacle(hellos()) {
            return Ok(JoinDecision::Wait(reason));
        }
        let own = settings.address_of(settings.id).cloned().unwrap_or_default();
        let verdict = match judge(&settings.group, settings.id, identity, own.clone(), &answers) {
            JoinDecision::Bootstrap(_) if !self.is_blank() => {
                JoinDecision::Wait("this replica has lost its log entries".into())
            }
            verdict @ (JoinDecision::Bootstrap(_) | JoinDecision::Starting(_)) => {
                self.misconfiguration(&answers).map_or(verdict, JoinDecision::Wait)
            }
            verdict => verdict,
        };
        let verdict = self.consult_located(verdict, own).await;
        match &verdict {
            JoinDecision::Join => drop(self.start(start_raft).await?),
            JoinDecision::Bootstrap(members) => {
                let supported = hellos().map(|(_, hello)| hello.supported_level());
                let level = supported.fold(self.features.supported(), Ord::min);
                info!(group = settings.group, members = members.len(), %level, "bootstrapping a new group");
                context.log.found_with(vec![set_level(level, identity)]);
                let raft = self.start(start_raft).await?;
                let initialized = raft.initialize(members.clone()).await;
                initialized.map_err(|error| format!("cannot bootstrap the group: {error}"))?;
            }
            JoinDecision::Starting(_) | JoinDecision::Unassigned(_) | JoinDecision::Wait(_) => {}
        }
        Ok(verdict)
    }

    async fn greet(&self, peers: &[Peer]) -> Vec<Answer> {
        let others = peers.iter().filter(|peer| peer.id != self.context.id());
        let hellos = others.map(|peer| async move {
            (peer.id, peer.address.clone(), self.context.hello(peer.id, &peer.address).await)
        });
        join_all(Vec::from_iter(hellos)).await
    }

    /// Returns whether a located group has a member of `dLegerPeers`. Otherwise it may only share the name with a new group.
    fn is_own(&self, located: &[Peer]) -> bool {
        located.iter().any(|peer| self.context.settings.peers.contains(peer))
    }

    /// Corrects the verdict of `dLegerPeers`, whose replicas may have been removed, replaced or wiped.
    async fn consult_located(&self, verdict: JoinDecision, address: String) -> JoinDecision {
        let settings = &self.context.settings;
        match verdict {
            JoinDecision::Join => return verdict,
            JoinDecision::Bootstrap(_) => settings.locate().await,
            _ => {}
        }
        let located = settings.located();
        let is_own = self.is_own(&located);
        if located.is_empty() || (!is_own && matches!(verdict, JoinDecision::Bootstrap(_))) {
            return verdict;
        }
        if located.iter().all(|peer| peer.id != settings.id) {
            return unassigned(&settings.group, settings.id);
        }
        let answers = self.greet(&located).await;
        match (verdict, judge(&settings.group, settings.id, self.replica().identity, address, &answers)) {
            (_, JoinDecision::Join) => JoinDecision::Join,
            (verdict, _) if !is_own => verdict,
            (_, of_located @ JoinDecision::Wait(_)) => of_located,
            (JoinDecision::Bootstrap(_), _) => JoinDecision::Wait(format!(
                "{} is running, but its members do not respond on their Raft ports",
                settings.group
            )),
            (verdict, _) => verdict,
        }
    }

    /// Returns a difference between the members' settings that prevents a bootstrap.
    fn misconfiguration(&self, answers: &[Answer]) -> Option<String> {
        let mismatch = |(id, _, hello): &Answer| self.context.segment_mismatch(*id, hello.as_ref().ok()?);
        answers.iter().find_map(mismatch).or_else(|| {
            Some(format!(
                "n{} contacted this replica but is not in its dLegerPeers; at the first start, all replicas \
                 must list the same members",
                self.stranger()?
            ))
        })
    }

    /// Marks the store as joined and starts openraft, unless it is running.
    async fn start(&self, start_raft: impl Future<Output = Result<Raft, Error>>) -> Result<Raft, String> {
        if let Some(raft) = self.context.raft() {
            return Ok(raft.clone());
        }
        let joined = ReplicaFile { joined: true, ..self.replica() };
        let saved = self.context.blocking(move |shared| shared.files.save_replica(&joined)).await;
        saved.map_err(|error| error.to_string())?;
        lock(&self.replica).joined = true;
        start_raft.await.map_err(|error| error.to_string())
    }
}

fn unassigned(group: &str, id: u64) -> JoinDecision {
    JoinDecision::Unassigned(format!(
        "n{id} is not a member of the group; add it with: mqadmin addPeer -g {group} -i n{id} -p HOST:PORT, or its host with \
         mqadmin addHost"
    ))
}

fn judge(group: &str, id: u64, identity: u128, address: String, answers: &[Answer]) -> JoinDecision {
    let mut unreachable = Vec::new();
    let mut begun = None;
    let mut members = BTreeMap::from([(id, Member { raft_address: address.clone(), identity })]);
    for (peer, peer_address, answer) in answers {
        let answer = match answer {
            Ok(answer) => answer,
            Err(error) => {
                unreachable.push(format!("n{peer} at {peer_address}: {error}"));
                continue;
            }
        };
        let member = answer.members.iter().find(|member| member.id == id);
        match member.map(|member| wire::identity_from_bytes(&member.identity)) {
            Some(Ok(known)) if known == identity => return JoinDecision::Join,
            Some(_) => {
                let known = member.map_or("", |member| &member.raft_address);
                let remedy = if known == address {
                    format!("mqadmin rejoin -g {group} -i n{id}")
                } else {
                    format!(
                        "mqadmin removePeer -g {group} -i n{id}, then addPeer -g {group} -i n{id} -p {address}"
                    )
                };
                begun = Some(JoinDecision::Wait(format!(
                    "the group has n{id} registered at {known} with a different store, which was lost or \
                     moved. Restore that store, or continue with this empty one by running: {remedy}"
                )));
            }
            None if !answer.members.is_empty() => begun = Some(unassigned(group, id)),
            // A blank replica joined a group whose first entry was lost, and has nothing to lose.
            None if answer.joined && !answer.blank => {
                let reason = format!("n{peer} has joined the group before and is still starting");
                begun = begun.or(Some(JoinDecision::Starting(reason)));
            }
            None => {}
        }
        match wire::identity_from_bytes(&answer.identity) {
            Ok(identity) => {
                members.insert(*peer, Member { raft_address: peer_address.clone(), identity });
            }
            Err(error) => unreachable.push(format!("n{peer} at {peer_address}: {error}")),
        }
    }
    if let Some(verdict) = begun {
        return verdict;
    }
    if !unreachable.is_empty() {
        let missing = unreachable.join("; ");
        return JoinDecision::Starting(format!(
            "all members must be reachable to bootstrap a group; missing: {missing}"
        ));
    }
    match members.keys().next() {
        Some(first) if *first == id => JoinDecision::Bootstrap(members),
        first => JoinDecision::Starting(format!(
            "waiting for n{} to bootstrap the group",
            first.copied().unwrap_or(0)
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(id: u64, joined: bool, members: &[(u64, u128)]) -> Answer {
        let members = members
            .iter()
            .map(|(id, identity)| {
                wire::member(*id, &Member { raft_address: "h:1".into(), identity: *identity }, true)
            })
            .collect();
        let response = HelloResponse {
            identity: wire::identity_to_bytes(u128::from(id) + 100),
            joined,
            members,
            ..HelloResponse::default()
        };
        (id, format!("h{id}:1"), Ok(response))
    }

    fn waits(verdict: &JoinDecision, text: &str) {
        assert!(matches!(verdict, JoinDecision::Wait(reason) if reason.contains(text)), "{verdict:?}");
    }

    fn starts(verdict: &JoinDecision, text: &str) {
        assert!(matches!(verdict, JoinDecision::Starting(reason) if reason.contains(text)), "{verdict:?}");
    }

    #[test]
    fn a_group_begins_when_all_members_are_new_and_with_the_first_one_only() {
        let all = [answer(1, false, &[]), answer(2, false, &[])];
        let JoinDecision::Bootstrap(members) = judge("g", 0, 100, "h0:1".into(), &all) else {
            panic!("must begin")
        };
        assert_eq!(members.keys().copied().collect::<Vec<_>>(), [0, 1, 2]);
        assert_eq!(members[&2], Member { raft_address: "h2:1".into(), identity: 102 });
        let all = [answer(0, false, &[]), answer(2, false, &[])];
        starts(&judge("g", 1, 101, "h1:1".into(), &all), "waiting for n0 to bootstrap");
    }

    #[test]
    fn an_unreachable_member_keeps_a_group_from_beginning() {
        let all = [answer(1, false, &[]), (2, "h2:1".into(), Err("refused".into()))];
        starts(&judge("g", 0, 100, String::new(), &all), "all members must be reachable");
    }

    #[test]
    fn a_lost_store_is_told_from_a_member() {
        let group = [(0, 100), (1, 101), (2, 102)];
        let all = [answer(1, true, &group), (2, "h2:1".into(), Err("refused".into()))];
        assert_eq!(judge("g", 0, 100, String::new(), &all), JoinDecision::Join);
        waits(&judge("g", 0, 7, "h:1".into(), &all), "rejoin -g g -i n0");
        waits(
            &judge("g", 0, 7, "new:1".into(), &all),
            "removePeer -g g -i n0, then addPeer -g g -i n0 -p new:1",
        );
        assert_eq!(judge("g", 3, 7, String::new(), &all), unassigned("g", 3));
        // One that was in a group and knows nothing yet is not new either.
        let all = [answer(1, true, &[]), answer(2, false, &[])];
        starts(&judge("g", 0, 100, String::new(), &all), "still starting");
    }

    #[test]
    fn a_group_whose_first_entry_was_lost_begins_again() {
        let blank = |mut answer: Answer| {
            answer.2.as_mut().unwrap().blank = true;
            answer
        };
        let all = [blank(answer(1, true, &[])), blank(answer(2, false, &[]))];
        assert!(matches!(judge("g", 0, 100, "h0:1".into(), &all), JoinDecision::Bootstrap(_)));
        let all = [blank(answer(1, true, &[])), answer(2, true, &[])];
        starts(&judge("g", 0, 100, String::new(), &all), "n2 has joined");
    }
}
