//! The verdict on whether this replica is fit to lead, and its comparison with the other voters'.
//!
//! The verdict combines the replica's progress (`progress.rs`), the state of its store, and the broker's probes of the name
//! servers and the other members. Hello carries it to the other voters. It only chooses among replicas that Raft's rules allow
//! to lead, and it is always relative: a fault that all replicas share moves nothing and delays no election.
//!
//! Maintenance is not a fault, so it is not part of the verdict. It decides only between equally fit replicas. The same
//! applies to a replica that is still loading its pending messages.

mod progress;
mod workers;

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_base::env::lock;
use tokio::runtime::Handle;
use tokio::time::Instant;
use tracing::{info, warn};

pub(crate) use self::progress::{Peak, SAMPLE_INTERVAL, Stage};
use self::progress::{Sample, Sampler, Stall};
use super::context::Context;
use super::storage::Raft;
use super::transport::wire;
use super::transport::wire::FitnessReport;
use crate::{Probed, Unfit, UnfitCause};

/// How long a delay, a failed probe or another voter's report is remembered. Replicas notice the start and the end of a common
/// fault at different times, and none may look better than the others in between.
const MEMORY: Duration = Duration::from_secs(3);
/// A successor's delay must be this many times shorter than the leader's stall.
const FASTER: u32 = 3;
/// How long probes must fail until their target counts as unreachable.
const UNREACHABLE_AFTER: Duration = Duration::from_millis(900);
/// How long a successful probe is evidence.
const REACHED_FOR: Duration = Duration::from_millis(1500);
/// A client port that accepts this many connections within [`MEMORY`] is reachable, whatever the probes say. In a mass
/// reconnect its accept queue overflows, and the kernel drops the probes too.
const CROWD: usize = 128;
/// How long another voter's overload is remembered. It may be too busy to report it again.
const OVERLOAD_MEMORY: Duration = Duration::from_secs(10);
/// A former leader forgets its lack of CPU when no leader has been similarly slow for this long.
const SUCCESSOR_TRIAL: Duration = Duration::from_secs(10);
/// It forgets after this long in any case, because the leaders may have had separate faults.
const LEADER_MEMORY: Duration = Duration::from_secs(60);

pub(crate) struct Fitness {
    context: Arc<Context>,
    /// The runtime that serves clients. A simulation has none apart from that of Raft.
    requests: Option<Handle>,
    /// The records of pending messages that the broker has yet to read, if they are many.
    loading: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    stall: Option<Stall>,
    delay: Peak,
    lateness: Peak,
    as_leader: LeaderDelay,
    name_servers: Probes,
    /// The other voters that responded to the last Hello.
    voters: BTreeMap<u64, Voter>,
    /// When the client port accepted its last connections, at most [`CROWD`] of them.
    accepted: VecDeque<Instant>,
    /// When this replica was last overloaded.
    overloaded: Option<Instant>,
    /// When other voters last reported that they are overloaded, but not stalled.
    overloaded_voters: BTreeMap<u64, Instant>,
}

#[derive(Debug)]
struct Voter {
    report: FitnessReport,
    reported: Instant,
    client_port: Probes,
}

/// How long this replica waited for the CPU while it led.
///
/// A follower needs less CPU than a leader, so it looks faster even if all hosts are equally short of it. A former leader therefore
/// counts as no faster than it was then, for as long as its successors are slow too.
#[derive(Debug)]
struct LeaderDelay {
    peak: Peak,
    /// When a leader was last similarly slow.
    confirmed: Option<Instant>,
}

impl LeaderDelay {
    fn new() -> Self {
        Self { peak: Peak::new(LEADER_MEMORY), confirmed: None }
    }

    /// `own` is zero unless this replica leads, and `other` is the delay that another leader reports.
    fn record(&mut self, own: Duration, other: Duration, now: Instant) {
        if self.confirmed.is_some_and(|at| now - at >= SUCCESSOR_TRIAL) {
            *self = Self::new();
        }
        self.peak.record(own, now);
        if own.max(other).saturating_mul(FASTER) >= self.peak.get(now) {
            self.confirmed = Some(now);
        }
    }
}

/// The recent results of probing one target.
#[derive(Debug, Default)]
struct Probes {
    succeeded: Option<Instant>,
    failed: Option<Instant>,
    /// The first failure since the last success.
    failing_since: Option<Instant>,
}

impl Probes {
    fn record(&mut self, is_reachable: bool, now: Instant) {
        if is_reachable {
            (self.succeeded, self.failing_since) = (Some(now), None);
        } else {
            (self.failed, self.failing_since) = (Some(now), self.failing_since.or(Some(now)));
        }
    }

    fn is_unreachable(&self, now: Instant) -> bool {
        let failures = self.failing_since.zip(self.failed);
        failures.is_some_and(|(first, last)| last - first >= UNREACHABLE_AFTER && now - last < MEMORY)
    }

    fn is_reliable(&self, now: Instant) -> bool {
        self.succeeded.is_some_and(|at| now - at < REACHED_FOR)
            && self.failed.is_none_or(|at| now - at >= MEMORY)
    }
}

impl State {
    fn new() -> Self {
        let (stall, name_servers, voters, accepted, overloaded, overloaded_voters) = Default::default();
        let (delay, lateness) = (Peak::new(MEMORY), Peak::new(MEMORY));
        let as_leader = LeaderDelay::new();
        Self {
            stall,
            delay,
            lateness,
            as_leader,
            name_servers,
            voters,
            accepted,
            overloaded,
            overloaded_voters,
        }
    }

    fn delay(&self, now: Instant) -> Duration {
        self.delay.get(now).max(self.as_leader.peak.get(now))
    }

    fn record_connection(&mut self, now: Instant) {
        if self.accepted.len() == CROWD {
            self.accepted.pop_front();
        }
        self.accepted.push_back(now);
    }

    fn is_crowded(&self, now: Instant) -> bool {
        self.accepted.len() == CROWD && self.accepted.front().is_some_and(|first| now - *first < MEMORY)
    }

    fn is_overloaded(&self, now: Instant) -> bool {
        self.overloaded.is_some_and(|at| now - at < MEMORY)
    }

    fn is_voter_overloaded(&self, id: u64) -> bool {
        self.overloaded_voters.get(&id).is_some_and(|at| at.elapsed() < OVERLOAD_MEMORY)
    }

    fn surveyed(&mut self, id: u64, hello: Option<&wire::HelloResponse>) {
        let known = self.voters.remove(&id);
        if let Some(hello) = hello {
            let client_port = known.map(|voter| voter.client_port).unwrap_or_default();
            let voter = Voter { report: FitnessReport::of(hello), reported: Instant::now(), client_port };
            match voter.report.overloaded && voter.report.unfit_cause() != Some(UnfitCause::Stalled) {
                true => self.overloaded_voters.insert(id, voter.reported),
                false => self.overloaded_voters.remove(&id),
            };
            self.voters.insert(id, voter);
        }
    }

    fn reports(&self, now: Instant) -> impl Iterator<Item = (u64, &FitnessReport)> {
        let recent = self.voters.iter().filter(move |(_, voter)| now - voter.reported < MEMORY);
        recent.map(|(id, voter)| (*id, &voter.report))
    }

    /// Returns whether the other voters agree that a member's client port is unreachable. This replica's own probes do not
    /// count, because the fault may be its own.
    fn is_cut_off(&self, member: u64, now: Instant) -> bool {
        let mut witnesses = self.reports(now).filter(|(id, _)| *id != member).peekable();
        witnesses.peek().is_some()
            && witnesses.all(|(_, report)| report.unreachable_members.contains(&member))
    }

    /// Returns the most severe cause. `refusal` is why the store rejects messages, and `is_waiting` whether it blocks for that.
    fn verdict(&self, own: u64, refusal: Option<String>, is_waiting: bool, now: Instant) -> Option<Unfit> {
        let (cause, reason) = match (self.stall.filter(|_| !is_waiting), refusal) {
            (Some(stall), _) => (UnfitCause::Stalled, stall.to_string()),
            (None, Some(refusal)) => (UnfitCause::StorageFull, refusal),
            _ if self.is_cut_off(own, now) && !self.is_crowded(now) => {
                (UnfitCause::ClientPortUnreachable, "the other replicas cannot reach its client port".into())
            }
            _ if self.name_servers.is_unreachable(now) => {
                (UnfitCause::NameServersUnreachable, "it cannot reach any name server".into())
            }
            _ => return None,
        };
        Some(Unfit { cause, reason })
    }

    /// Returns whether a voter is demonstrably free of `cause`, and has nothing worse.
    fn is_fitter(&self, id: u64, report: &FitnessReport, cause: UnfitCause, now: Instant) -> bool {
        let stall = self.stall.map_or(Duration::ZERO, |stall| stall.age);
        report.unfit_cause() < Some(cause)
            && match cause {
                UnfitCause::Stalled => Duration::from_millis(report.delay_ms).saturating_mul(FASTER) < stall,
                UnfitCause::StorageFull => true,
                UnfitCause::ClientPortUnreachable => !self.is_cut_off(id, now),
                UnfitCause::NameServersUnreachable => report.reaches_name_servers,
            }
    }
}

impl Fitness {
    pub(crate) fn new(context: Arc<Context>, requests: Option<Handle>) -> Self {
        Self { context, requests, loading: AtomicU64::new(0), state: Mutex::new(State::new()) }
    }

    pub(crate) fn set_loading(&self, records: u64) {
        self.loading.store(records, Ordering::Relaxed);
    }

    pub(crate) fn loading(&self) -> u64 {
        self.loading.load(Ordering::Relaxed)
    }

    pub(crate) fn stall(&self) -> Option<Stall> {
        lock(&self.state).stall
    }

    /// Returns the longest recent wait for this replica's disk or CPU, including its [`LeaderDelay`].
    pub(crate) fn delay(&self) -> Duration {
        lock(&self.state).delay(Instant::now())
    }

    /// Returns the longest recent wait for its CPU. Each of its own requests takes several such waits longer.
    pub(crate) fn lateness(&self) -> Duration {
        lock(&self.state).lateness.get(Instant::now())
    }

    /// Returns whether a voter has responded to the last Hello, and was not stalled.
    pub(crate) fn is_responsive(&self, id: u64) -> bool {
        let state = lock(&self.state);
        let mut reports = state.reports(Instant::now());
        reports.any(|(from, report)| from == id && report.unfit_cause() != Some(UnfitCause::Stalled))
    }

    /// Returns whether a voter is known to be slow because of its clients.
    pub(crate) fn is_voter_overloaded(&self, id: u64) -> bool {
        lock(&self.state).is_voter_overloaded(id)
    }

    /// Records another voter's response to Hello, or that there was none.
    pub(crate) fn surveyed(&self, id: u64, hello: Option<&wire::HelloResponse>) {
        lock(&self.state).surveyed(id, hello);
    }

    /// Returns the recent reports of the other voters.
    pub(crate) fn reports(&self) -> BTreeMap<u64, FitnessReport> {
        lock(&self.state).reports(Instant::now()).map(|(id, report)| (id, report.clone())).collect()
    }

    /// Returns whether a voter would lead better than this replica, which is unfit because of `cause`.
    pub(crate) fn is_fitter(&self, id: u64, report: &FitnessReport, cause: UnfitCause) -> bool {
        lock(&self.state).is_fitter(id, report, cause, Instant::now())
    }

    /// Returns why this replica is unfit to lead, if it is.
    pub(crate) fn unfit(&self) -> Option<Unfit> {
        let store = &self.context.shared.store;
        let (refusal, is_waiting) = (store.refusal(), store.is_out_of_space());
        lock(&self.state).verdict(self.context.id(), refusal, is_waiting, Instant::now())
    }

    pub(crate) fn unfit_cause(&self) -> Option<UnfitCause> {
        self.unfit().map(|unfit| unfit.cause)
    }

    /// Records the result of a probe by the broker.
    pub(crate) fn probed(&self, target: Probed, is_reachable: bool) {
        let mut state = lock(&self.state);
        let probes = match target {
            Probed::NameServers => Some(&mut state.name_servers),
            // A member whose Raft port is silent too is down or partitioned, and must not be blamed when it returns.
            Probed::Member(id) => state.voters.get_mut(&id).map(|voter| &mut voter.client_port),
        };
        if let Some(probes) = probes {
            probes.record(is_reachable, Instant::now());
        }
    }

    /// Records that the client port has accepted a connection.
    pub(crate) fn accepted_connection(&self) {
        lock(&self.state).record_connection(Instant::now());
    }

    /// Records that clients send more than this replica can process.
    pub(crate) fn overloaded(&self) {
        lock(&self.state).overloaded = Some(Instant::now());
    }

    /// Returns the voters, including this replica, that are known to be unfit.
    pub(crate) fn unfit_members(&self) -> BTreeMap<u64, Unfit> {
        let others = self.reports().into_iter().filter_map(|(id, report)| {
            Some((id, Unfit { cause: report.unfit_cause()?, reason: report.reason }))
        });
        others.chain(self.unfit().map(|unfit| (self.context.id(), unfit))).collect()
    }

    /// Returns whether this replica is in maintenance, and a voter that is not would lead at least as well.
    pub(crate) fn can_relieve(&self, id: u64, report: &FitnessReport) -> bool {
        self.context.is_in_maintenance(self.context.id())
            && !self.context.is_in_maintenance(id)
            && self.is_no_worse(report)
    }

    /// Returns whether a replica would lead at least as well as this one.
    pub(crate) fn is_no_worse(&self, report: &FitnessReport) -> bool {
        let cause = report.unfit_cause();
        cause != Some(UnfitCause::Stalled) && cause <= self.unfit_cause()
    }

    /// Returns whether this replica is unfit, in maintenance or loading, and a voter other than `leader` should lead instead.
    pub(crate) fn defers_to_fitter(&self, leader: u64) -> bool {
        let (cause, is_loading) = (self.unfit_cause(), self.loading() > 0);
        if cause.is_none() && !is_loading && !self.context.is_in_maintenance(self.context.id()) {
            return false;
        }
        self.reports().iter().filter(|(id, _)| **id != leader).any(|(id, report)| {
            cause.is_some_and(|cause| self.is_fitter(*id, report, cause))
                || self.can_relieve(*id, report)
                || (is_loading
                    && !report.loading
                    && !self.context.is_in_maintenance(*id)
                    && self.is_no_worse(report))
        })
    }

    pub(crate) fn report(&self) -> FitnessReport {
        let unfit = self.unfit();
        let (state, now) = (lock(&self.state), Instant::now());
        let unreachable = state.voters.iter().filter(|(_, voter)| voter.client_port.is_unreachable(now));
        FitnessReport {
            cause: unfit.as_ref().map_or(0, |unfit| unfit.cause as u32),
            reason: unfit.map(|unfit| unfit.reason).unwrap_or_default(),
            delay_ms: wire::millis(state.delay(now)),
            reaches_name_servers: state.name_servers.is_reliable(now),
            unreachable_members: unreachable.map(|(id, _)| *id).collect(),
            overloaded: state.is_overloaded(now),
            loading: self.loading() > 0,
        }
    }

    /// Samples the replica's progress and logs changes of the verdict, until the replica stops.
    pub(crate) async fn run(&self, raft: &Raft) {
        let watch = async {
            let (mut sampler, mut logged) = (Sampler::new(self.requests.clone()), None);
            let (group, id) = (&self.context.settings.group, self.context.id());
            loop {
                tokio::time::sleep_until(sampler.due()).await;
                let is_overloaded = lock(&self.state).is_overloaded(Instant::now());
                self.record(sampler.sample(&self.context, raft, self.lateness(), is_overloaded));
                let unfit = self.unfit();
                let cause = unfit.as_ref().map(|unfit| unfit.cause);
                match unfit {
                    _ if cause == std::mem::replace(&mut logged, cause) => {}
                    Some(Unfit { cause, reason }) => {
                        let remedy = cause.remedy();
                        warn!(group, id, "this replica is unfit to lead: {reason}; {remedy}");
                    }
                    None => info!(group, id, "this replica is fit to lead again"),
                }
            }
        };
        self.context.until_stopped::<()>(watch).await;
    }

    fn record(&self, Sample { delay, late, stall, late_as_leader, leader }: Sample) {
        let (mut state, now) = (lock(&self.state), Instant::now());
        state.stall = stall;
        state.delay.record(delay, now);
        state.lateness.record(late, now);
        let reported = state.reports(now).find(|(id, _)| Some(*id) == leader);
        let other = Duration::from_millis(reported.map_or(0, |(_, report)| report.delay_ms));
        state.as_leader.record(late_as_leader, other, now);
    }
}

impl FitnessReport {
    pub(crate) fn of(hello: &wire::HelloResponse) -> Self {
        hello.fitness.clone().unwrap_or_default()
    }

    /// A cause of a later release counts as the most severe one.
    pub(crate) fn unfit_cause(&self) -> Option<UnfitCause> {
        let known = UnfitCause::ALL.into_iter().find(|cause| *cause as u32 == self.cause);
        (self.cause != 0).then(|| known.unwrap_or(UnfitCause::Stalled))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::fitness::Stage;

    const MS: Duration = Duration::from_millis(1);

    fn state(reports: impl IntoIterator<Item = FitnessReport>, now: Instant) -> State {
        let voter = |report| Voter { report, reported: now, client_port: Probes::default() };
        let voters = (1..).zip(reports.into_iter().map(voter)).collect();
        State { voters, ..State::new() }
    }

    #[test]
    fn a_stalled_leader_yields_only_to_a_much_faster_voter() {
        let now = Instant::now();
        let stalled = State { stall: Some(Stall { stage: Stage::Write, age: MS * 1500 }), ..state([], now) };
        for (cause, delay_ms, is_fitter) in [
            (0, 20, true),
            (0, 500, false),
            (UnfitCause::NameServersUnreachable as u32, 20, true),
            (UnfitCause::Stalled as u32, 20, false),
            (99, 20, false),
        ] {
            let report = FitnessReport { cause, delay_ms, ..FitnessReport::default() };
            assert_eq!(stalled.is_fitter(1, &report, UnfitCause::Stalled, now), is_fitter, "{report:?}");
        }
    }

    #[test]
    fn a_former_leader_remembers_its_delay_while_its_successor_is_slow_too() {
        let start = Instant::now();
        for (successor_ms, remembered) in [(20, SUCCESSOR_TRIAL), (200, LEADER_MEMORY)] {
            let mut delay = LeaderDelay::new();
            delay.record(MS * 600, Duration::ZERO, start);
            let forgotten = (1..100).map(|second| start + MS * 1000 * second).find(|now| {
                delay.record(Duration::ZERO, MS * successor_ms, *now);
                delay.peak.get(*now).is_zero()
            });
            assert_eq!(forgotten, Some(start + remembered));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_voter_s_overload_outlasts_its_silence_but_not_its_stall() {
        let (mut state, stalled) = (State::new(), UnfitCause::Stalled as u32);
        let report = |state: &mut State, cause| {
            let report = FitnessReport { cause, overloaded: true, ..FitnessReport::default() };
            state.surveyed(1, Some(&wire::HelloResponse { fitness: Some(report), ..Default::default() }));
        };
        report(&mut state, 0);
        state.surveyed(1, None);
        assert!(state.is_voter_overloaded(1) && !state.is_voter_overloaded(2));
        tokio::time::advance(OVERLOAD_MEMORY).await;
        assert!(!state.is_voter_overloaded(1));
        report(&mut state, 0);
        report(&mut state, stalled);
        assert!(!state.is_voter_overloaded(1));
    }

    #[test]
    fn a_store_that_waits_for_space_is_full_and_not_stalled() {
        let now = Instant::now();
        let stalled = State { stall: Some(Stall { stage: Stage::Write, age: MS * 1500 }), ..state([], now) };
        let cause = |is_waiting| stalled.verdict(0, Some("full".into()), is_waiting, now).unwrap().cause;
        assert_eq!((cause(true), cause(false)), (UnfitCause::StorageFull, UnfitCause::Stalled));
    }

    #[test]
    fn a_client_port_is_unreachable_only_if_all_other_voters_say_so() {
        let now = Instant::now();
        let lists =
            |members: &[u64]| FitnessReport { unreachable_members: members.into(), ..Default::default() };
        let cause = |state: &State, at| state.verdict(0, None, false, at).map(|unfit| unfit.cause);
        assert_eq!(cause(&state([lists(&[0]), lists(&[])], now), now), None);

        let alone = state([lists(&[0]), lists(&[0])], now);
        assert_eq!(cause(&alone, now), Some(UnfitCause::ClientPortUnreachable));
        assert!(alone.is_fitter(1, &lists(&[0]), UnfitCause::ClientPortUnreachable, now));
        assert_eq!(cause(&alone, now + MEMORY), None);

        let all = state([lists(&[0, 2]), lists(&[0, 1])], now);
        assert!(!all.is_fitter(1, &lists(&[0, 2]), UnfitCause::ClientPortUnreachable, now));
    }

    /// Two replicas probe every 500 ms, at any offset from each other.
    #[test]
    fn an_outage_of_the_name_servers_never_makes_one_replica_look_better() {
        let start = Instant::now();
        for offset in (0..500).step_by(50) {
            let (mut leader, mut follower) = (Probes::default(), Probes::default());
            let mut was_unreachable = false;
            for ms in (0..20_000).step_by(50) {
                let (now, is_up) = (start + MS * ms, !(5000..12_000).contains(&ms));
                if ms % 500 == 0 {
                    leader.record(is_up, now);
                }
                if ms % 500 == offset {
                    follower.record(is_up, now);
                }
                was_unreachable |= leader.is_unreachable(now);
                assert!(!(leader.is_unreachable(now) && follower.is_reliable(now)), "{offset}, {ms} ms");
            }
            assert!(was_unreachable && follower.is_reliable(start + MS * 20_000));
        }
    }
}
