//! The leader's view of its followers: how far they have replicated, and which of them could succeed it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::async_runtime::WatchReceiver as _;
use quorate_base::model::CLIENTS_COME;
use tokio::time::Instant;

use crate::Error;
use crate::raft::context::{Context, current_term};
use crate::raft::fitness::Fitness;
use crate::raft::peers::{Addresses, Contact, LogStart};
use crate::raft::storage::Raft;
use crate::raft::transport::wire::{FitnessReport, HelloResponse};

/// The timeout of Hello to a possible successor.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_millis(500);
const OWN_SLOWNESS_MAX: Duration = Duration::from_secs(2);
/// A follower that lags by fewer entries lacks only those in flight.
const TRANSFER_LAG_MAX: u64 = 64;
/// A follower has caught up when it has the entries of this long ago, because a distant one always lags a little.
const CATCH_UP_LAG: Duration = Duration::from_secs(1);
/// Replicas that started within this time of each other know the clients equally well.
const START_SPREAD: Duration = Duration::from_secs(5);

pub(crate) struct Followers {
    context: Arc<Context>,
    fitness: Arc<Fitness>,
    contact: Arc<Contact>,
    addresses: Arc<Addresses>,
    log_start: Arc<LogStart>,
}

impl Followers {
    pub(crate) fn new(
        context: Arc<Context>,
        fitness: Arc<Fitness>,
        contact: Arc<Contact>,
        addresses: Arc<Addresses>,
        log_start: Arc<LogStart>,
    ) -> Self {
        Self { context, fitness, contact, addresses, log_start }
    }

    /// Returns this leader's last index, and the match index of each follower that responded within an election timeout.
    pub(crate) fn matched(&self, raft: &Raft) -> (u64, BTreeMap<u64, u64>) {
        let acked_at = self.context.connections.acked_at(current_term(raft));
        let timeout = self.context.settings.election_max() + self.own_slowness();
        let silence_max = |id: u64| timeout + self.context.connections.round_trip(id).allowance();
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.replication.iter().flatten();
        let matched = members
            .filter(|(id, _)| **id != self.context.id())
            .filter(|(id, _)| acked_at.get(id).is_some_and(|at| at.elapsed() < silence_max(**id)))
            .filter_map(|(id, matched)| Some((*id, matched.as_ref()?.index())));
        (metrics.last_log_index.unwrap_or(0), matched.collect())
    }

    /// Waits until a follower responds and has caught up.
    pub(crate) async fn caught_up(&self, raft: &Raft, id: u64) -> Result<(), Error> {
        let (mut target, _) = self.matched(raft);
        let mut targeted_at = Instant::now();
        loop {
            self.context.leading()?;
            if self.context.shared.membership().get_node(&id).is_none() {
                return Err(Error::Group(format!("n{id} was removed from the group during the transfer")));
            }
            let (last, matched) = self.matched(raft);
            if matched.get(&id).is_some_and(|matched| *matched >= target) {
                return Ok(());
            }
            if targeted_at.elapsed() > CATCH_UP_LAG {
                (target, targeted_at) = (last, Instant::now());
            }
            tokio::time::sleep(self.context.settings.heartbeat()).await;
        }
    }

    /// Returns the voters whose logs are complete and up to date: the longest log first, then the most preferred.
    pub(super) fn candidates(&self, raft: &Raft) -> Vec<u64> {
        let settings = &self.context.settings;
        let voters: BTreeSet<u64> = self.context.shared.membership().voter_ids().collect();
        let lag_max = TRANSFER_LAG_MAX.max(2 * settings.in_flight_max as u64);
        let (last, matched) = self.matched(raft);
        let mut candidates: Vec<_> = matched
            .into_iter()
            .filter(|(id, matched)| voters.contains(id) && matched + lag_max > last)
            .filter(|(id, _)| !self.is_incomplete(*id))
            .map(|(id, matched)| (matched, Reverse(self.addresses.preference(id)), id))
            .collect();
        candidates.sort_unstable_by(|a, b| b.cmp(a));
        candidates.into_iter().map(|(_, _, id)| id).collect()
    }

    /// Returns the candidates that this leader prefers to itself, the most preferred first.
    pub(super) fn preferred(&self, raft: &Raft) -> Vec<u64> {
        let (mut better, own) = (self.candidates(raft), self.addresses.preference(self.context.id()));
        better.retain(|id| self.addresses.preference(*id) < own && !self.context.is_in_maintenance(*id));
        better.sort_by_cached_key(|id| self.addresses.preference(*id));
        better
    }

    /// Returns the candidates that respond and that `accepts`. The fittest come first, then those that are not in maintenance,
    /// then those that have loaded their pending messages, then those that know the clients.
    pub(super) async fn successors(
        &self,
        raft: &Raft,
        accepts: impl Fn(u64, &FitnessReport) -> bool,
    ) -> Vec<u64> {
        let candidates = self.candidates(raft);
        let hellos = join_all(candidates.iter().map(|id| self.hello(*id))).await;
        let ranked = candidates.into_iter().zip(hellos).filter_map(|(id, hello)| {
            let report = FitnessReport::of(hello.as_ref()?);
            let rank = (
                report.unfit_cause(),
                self.context.is_in_maintenance(id),
                report.loading,
                !self.knows_clients(&hello?),
            );
            accepts(id, &report).then_some((id, rank))
        });
        let mut ranked: Vec<_> = ranked.collect();
        ranked.sort_by_key(|(_, rank)| *rank);
        ranked.into_iter().map(|(id, _)| id).collect()
    }

    pub(super) fn is_incomplete(&self, id: u64) -> bool {
        self.log_start.is_incomplete(id)
    }

    /// Returns whether a replica knows the clients as well as this one does. It rejects the pulls of unknown clients.
    pub(super) fn knows_clients(&self, hello: &HelloResponse) -> bool {
        knows_clients(Duration::from_millis(hello.in_touch_ms), self.contact.in_touch_for())
    }

    /// Sends Hello to a possible successor. Returns `None` if it does not respond promptly, or is shutting down.
    pub(super) async fn hello(&self, id: u64) -> Option<HelloResponse> {
        let address = self.context.raft_address(id)?;
        let hello =
            self.context.connections.hello(id, &address, SUCCESSOR_TIMEOUT + self.own_slowness()).await;
        hello.ok().filter(|hello| !hello.leaving)
    }

    /// Returns how much this replica's lack of CPU can add to a round trip. It must not take that for the others' silence.
    fn own_slowness(&self) -> Duration {
        (4 * self.fitness.lateness()).min(OWN_SLOWNESS_MAX)
    }
}

fn knows_clients(in_touch: Duration, own: Duration) -> bool {
    in_touch + START_SPREAD >= own.min(CLIENTS_COME)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_preferred_replica_leads_again_when_it_knows_the_clients() {
        let day = Duration::from_secs(86_400);
        for (in_touch_s, own, knows) in [
            (29, day, false),
            (30, day, true),
            // All have just been started.
            (1, Duration::from_secs(6), true),
            (1, Duration::from_secs(20), false),
        ] {
            assert_eq!(knows_clients(Duration::from_secs(in_touch_s), own), knows, "{in_touch_s} s, {own:?}");
        }
    }
}
