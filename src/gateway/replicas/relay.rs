//! Chooses a follower to stand in for a leader that is alive, but that the gateway cannot reach.
//!
//! A follower names its leader only while it hears from it. One that names a silent leader is therefore a *witness* that the fault
//! lies between the gateway and that leader.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::replica::{FOLLOWER_GRACE, RaftReport, Replica, SUSPECT_AFTER};

/// How long there must have been a witness. Followers on their default settings still name a dead leader for up to 600 ms.
const RELAY_AFTER: Duration = Duration::from_millis(800);

#[derive(Debug, Default)]
pub(super) struct Relay {
    /// The follower that serves broker id 0.
    pub(super) address: Option<String>,
    /// Since when there has been a witness.
    witnessed_since: Option<Instant>,
}

impl Relay {
    /// Starts, moves or ends the relay. If it is in touch with the leader, returns its report and the time of that.
    pub(super) fn update<'a>(
        &mut self,
        replicas: &'a BTreeMap<String, Replica>,
        leader: &Option<String>,
        term: u64,
        now: Instant,
    ) -> Option<(&'a RaftReport, Option<Instant>)> {
        let replica = |address: &Option<String>| replicas.get(address.as_ref()?);
        let is_silent = |replica: &Replica| replica.is_silent(SUSPECT_AFTER, now);
        let reaches_leader = replica(leader).is_some_and(|leader| {
            !is_silent(leader) && leader.report.is_some() && leader.raft().is_none_or(|raft| raft.is_leader)
        });
        let witnesses = replicas.iter().filter_map(|(address, follower)| {
            let raft = follower.raft().filter(|_| !follower.is_silent(FOLLOWER_GRACE, now))?;
            let is_witness = !raft.is_leader
                && raft.leader_address.as_ref() != Some(address)
                && replica(&raft.leader_address).is_some_and(is_silent)
                && (raft.term > term || (raft.term == term && !reaches_leader));
            is_witness.then_some((address, raft, follower.reported))
        });
        let witnesses: Vec<_> = witnesses.collect();
        let since = (!witnesses.is_empty()).then(|| self.witnessed_since.unwrap_or(now));
        let is_relay = |address: &String| self.address.as_ref() == Some(address);
        let best = witnesses
            .into_iter()
            .filter(|(address, _, reported)| {
                is_relay(address) || since.is_some_and(|since| *reported >= Some(since + RELAY_AFTER))
            })
            .max_by_key(|(address, raft, _)| {
                (!raft.is_unfit, raft.term, !raft.is_in_maintenance, is_relay(address))
            });
        let Some((address, raft, reported)) = best else {
            // During an election the relay holds requests, as a former leader does.
            if reaches_leader || replica(&self.address).is_none_or(|relay| relay.has_failed) {
                self.address = None;
            }
            self.witnessed_since = since;
            return None;
        };
        *self = Self { address: Some(address.clone()), witnessed_since: since };
        Some((raft, reported))
    }
}
