//! Checks the rules with `stateright`, for all orders of events within the bounds of each scenario.
//!
//! docs/design/raft.md says what the model omits. `QUORATE_TEST_TIER=full` uses the larger bounds.

mod log;
mod state;
mod steps;

use quorate_base::env::test_tier::rounds;
use stateright::{Checker, Model, Property};

use self::log::Membership;
use self::state::{Budget, Group, IDS, Promise, bit};
use self::steps::{Fault, Run, Step, Waiver};
use crate::{Act, Rule};

/// A step of the operator in the history that precedes a scenario.
#[derive(Debug, Clone, Copy)]
enum Past {
    Learner(usize),
    Voter(usize),
    Remove(usize),
    Transfer(usize),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Restart,
    Truncate,
    Corrupt,
    LoseSegments,
    LoseDisk,
    Revert,
    OldImage,
    PromoteByForce,
}

#[derive(Debug, Clone, Copy)]
struct Scenario {
    name: &'static str,
    /// The first voters. Store 0 leads them.
    founders: u8,
    past: &'static [Past],
    faults: &'static [Kind],
    /// Elections, writes, membership changes and faults: in `cargo test`, and in the full tier.
    bounds: [[u8; 4]; 2],
    /// The stores that an operator may add.
    hosts: u8,
}

const THREE: Scenario =
    Scenario { name: "", founders: 0b111, past: &[], faults: &[], bounds: [[0; 4]; 2], hosts: 0b111 };
const GROWN: &[Past] = &[Past::Learner(1), Past::Voter(1), Past::Learner(2), Past::Voter(2)];

/// Store 3 takes the ID of the founder, which can still run.
const REJOIN: Scenario = Scenario {
    name: "rejoin",
    founders: 0b001,
    past: &[
        Past::Learner(1),
        Past::Voter(1),
        Past::Learner(2),
        Past::Voter(2),
        Past::Transfer(1),
        Past::Remove(0),
    ],
    bounds: [[1, 0, 2, 0], [2, 1, 2, 0]],
    hosts: 0b1111,
    ..THREE
};
const REPLACE: Scenario =
    Scenario { name: "replace", bounds: [[1, 1, 3, 0], [2, 1, 3, 0]], hosts: 0b1111, ..THREE };
const TRUNCATE: Scenario =
    Scenario { name: "truncate", faults: &[Kind::Truncate], bounds: [[1, 1, 0, 1], [2, 1, 0, 1]], ..THREE };
const TRUNCATE_GROWING: Scenario = Scenario {
    name: "truncate while growing",
    founders: 0b001,
    past: &[Past::Learner(1)],
    faults: &[Kind::Truncate],
    bounds: [[1, 1, 1, 1], [1, 1, 3, 1]],
    ..THREE
};
const TRUNCATE_GROWN: Scenario =
    Scenario { name: "truncate after growing", founders: 0b001, past: GROWN, ..TRUNCATE };
const REBUILD: Scenario = Scenario {
    name: "rebuild",
    founders: 0b001,
    past: GROWN,
    faults: &[Kind::Corrupt],
    bounds: [[1, 1, 0, 1], [2, 1, 0, 1]],
    ..THREE
};
const INCOMPLETE: Scenario = Scenario {
    name: "incomplete",
    faults: &[Kind::LoseSegments, Kind::LoseDisk],
    bounds: [[1, 1, 0, 2], [2, 1, 0, 2]],
    ..THREE
};
const LEASE: Scenario =
    Scenario { name: "lease", faults: &[Kind::Restart], bounds: [[1, 0, 0, 1], [2, 1, 0, 2]], ..THREE };
const REVERT: Scenario = Scenario {
    name: "revert",
    faults: &[Kind::Revert, Kind::Corrupt],
    bounds: [[1, 1, 0, 2], [2, 1, 0, 2]],
    ..THREE
};
const OLD_IMAGE: Scenario =
    Scenario { name: "old image", faults: &[Kind::OldImage], bounds: [[2, 1, 0, 1], [2, 1, 0, 2]], ..THREE };
const FORCE: Scenario = Scenario {
    name: "forced promotion",
    faults: &[Kind::PromoteByForce],
    bounds: [[1, 0, 1, 1], [2, 1, 1, 1]],
    hosts: 0b1111,
    ..THREE
};
/// The old group can add a member that the survivor never hears of, and make it the leader.
const FORCE_STANDBY: Scenario = Scenario {
    name: "forced promotion of a learner",
    founders: 0b001,
    past: &[Past::Learner(1)],
    faults: &[Kind::PromoteByForce],
    bounds: [[1, 0, 2, 1], [2, 1, 2, 1]],
    ..THREE
};
const SCENARIOS: [Scenario; 12] = [
    REJOIN,
    REPLACE,
    TRUNCATE,
    TRUNCATE_GROWING,
    TRUNCATE_GROWN,
    REBUILD,
    INCOMPLETE,
    LEASE,
    REVERT,
    OLD_IMAGE,
    FORCE,
    FORCE_STANDBY,
];

struct Check {
    scenario: Scenario,
    tier: usize,
    waiver: Waiver,
}

impl Check {
    fn run(&self, group: Group) -> Run {
        let has_leases = self.scenario.faults.contains(&Kind::Restart);
        Run { group, waiver: self.waiver, has_leases }
    }

    /// Returns the number of states, and the steps that break a promise if there are any.
    fn explore(self) -> (usize, Option<(Promise, Vec<Step>)>) {
        let checker = self.checker().spawn_bfs().join();
        let path = checker.discovery("promises");
        let found = path.map(|path| (path.last_state().broken_promise().unwrap(), path.into_actions()));
        (checker.unique_state_count(), found)
    }
}

impl Model for Check {
    type State = Group;
    type Action = Step;

    /// Runs the history of the group. Each step completes on all members before the next.
    fn init_states(&self) -> Vec<Group> {
        let Scenario { founders, past, bounds, .. } = self.scenario;
        let budget = Budget { elections: 9, writes: 0, changes: 9, faults: 0 };
        let mut run =
            Run { waiver: |_, _| false, has_leases: false, ..self.run(Group { budget, ..Group::default() }) };
        run.group.stores[0].log.push(0, 0, Some(Membership { voters: founders, members: founders }));
        let mut complete = |step: &dyn Fn(usize) -> Step| {
            run.take(step(run.group.elections.len().saturating_sub(1))).unwrap();
            let last = run.group.elections.len() - 1;
            for store in (0..IDS.len()).cycle().take(64) {
                let members = run.group.elections[last].log.membership().members;
                for step in [Step::Vote(last, store), Step::Win(last), Step::Append(last, store)] {
                    let _ = (members & bit(store) != 0).then(|| run.take(step));
                }
            }
        };
        complete(&|_| Step::Campaign(0));
        for past in past {
            complete(&|election| match *past {
                Past::Learner(store) | Past::Voter(store) => Step::Add(election, store),
                Past::Remove(store) => Step::Remove(election, store),
                Past::Transfer(store) => Step::Transfer(election, store),
            });
        }
        let [elections, writes, changes, faults] = bounds[self.tier];
        vec![Group { budget: Budget { elections, writes, changes, faults }, ..run.group }]
    }

    fn actions(&self, group: &Group, steps: &mut Vec<Step>) {
        let (Budget { elections, writes, changes, faults }, hosts) = (group.budget, self.scenario.hosts);
        let stores = || state::each(hosts);
        for (number, election) in group.elections.iter().enumerate() {
            let leads = election.is_active && election.is_won;
            steps.extend((election.is_active && !election.is_won).then_some(Step::Win(number)));
            steps.extend((leads && writes > 0).then_some(Step::Write(number)));
            for store in stores().filter(|store| *store != election.candidate) {
                if group.stores[store].term <= election.term {
                    steps.push(Step::Vote(number, store));
                    steps.extend(election.is_won.then_some(Step::Append(number, store)));
                }
                steps.extend((leads && elections > 0).then_some(Step::Transfer(number, store)));
                if leads && changes > 0 {
                    steps.extend([Step::Add(number, store), Step::Remove(number, store)]);
                }
            }
        }
        for store in stores() {
            let own = &group.stores[store];
            steps.extend((elections > 0).then_some(Step::Campaign(store)));
            steps.extend(own.grant.map(|_| Step::ExpireGrant(store)));
            steps.extend(own.barrier.or(own.tail_bound).map(|_| Step::Lift(store)));
            if own.tail_bound.is_some() || own.is_reverted {
                let subsets = (0..=hosts).filter(|subset| subset & (bit(store) | !hosts) == 0);
                steps.extend(subsets.map(|subset| Step::Survey(store, subset)));
            }
            if own.is_corrupt || own.lacks_segments {
                steps.extend(stores().map(|source| Step::Rebuild(store, source)));
            }
            for kind in self.scenario.faults.iter().filter(|_| faults > 0) {
                let mut add = |fault| steps.push(Step::Fault(store, fault));
                // The first entry is synced before any vote.
                let lens = 1..own.log.len();
                match kind {
                    Kind::Restart => add(Fault::Restart),
                    Kind::Corrupt => add(Fault::Corrupt),
                    Kind::LoseSegments => add(Fault::LoseSegments),
                    Kind::LoseDisk => add(Fault::LoseDisk),
                    Kind::PromoteByForce => add(Fault::PromoteByForce),
                    Kind::Revert => lens.for_each(|len| add(Fault::Revert { len })),
                    Kind::OldImage => (2..=own.log.len()).for_each(|len| add(Fault::OldImage { len })),
                    Kind::Truncate => lens.for_each(|len| {
                        [false, true]
                            .into_iter()
                            .for_each(|keeps_commit| add(Fault::Truncate { len, keeps_commit }));
                    }),
                }
            }
        }
    }

    fn next_state(&self, group: &Group, step: Step) -> Option<Group> {
        let mut run = self.run(group.clone());
        run.take(step)?;
        Some(run.group).filter(|next| next != group)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always("promises", |_, group: &Group| group.broken_promise().is_none())]
    }
}

#[test]
fn no_order_of_events_breaks_a_promise() {
    let tier = rounds("QUORATE_SAFETY_BOUNDS", 0, 1);
    let wanted = std::env::var("QUORATE_SAFETY_SCENARIO").unwrap_or_default();
    let scenarios = Vec::from_iter(SCENARIOS.into_iter().filter(|it| it.name.starts_with(&wanted)));
    assert!(!scenarios.is_empty(), "no scenario starts with {wanted:?}");
    for scenario in scenarios {
        let (states, found) = Check { scenario, tier, waiver: |_, _| false }.explore();
        println!("{}: bounds {:?}, {states} states", scenario.name, scenario.bounds[tier]);
        assert_eq!(found, None, "{}", scenario.name);
    }
}

/// Returns a rule, the waiver of that rule for the acts that match, and the scenario in which that breaks a promise.
macro_rules! without {
    ($rule:ident, $act:pat, $scenario:expr) => {
        (
            Rule::$rule,
            stringify!($act),
            (|rule, act| rule == Rule::$rule && matches!(act, $act)) as Waiver,
            $scenario,
        )
    };
}

#[test]
fn each_rule_is_needed() {
    let cases = [
        without!(WrongStore, _, REPLACE),
        without!(FencedSender, _, FORCE),
        without!(FencedSender, _, FORCE_STANDBY),
        without!(Diverged, _, REVERT),
        without!(Reverted, Act::Respond { .. }, OLD_IMAGE),
        without!(Reverted, Act::Campaign { .. } | Act::CountVote, OLD_IMAGE),
        without!(Reverted, Act::TrustLeader { .. }, OLD_IMAGE),
        without!(Barrier, Act::Vote { .. }, OLD_IMAGE),
        without!(ForeignMembership, _, REJOIN),
        without!(Lease, Act::Vote { .. }, LEASE),
        without!(Lease, Act::Campaign { .. }, LEASE),
        without!(Barrier, Act::Vote { .. }, REBUILD),
        without!(Barrier, Act::Campaign { .. }, REBUILD),
        without!(Barrier, Act::LiftBarrier { .. }, REBUILD),
        without!(Barrier, Act::TrustMembers { .. }, TRUNCATE_GROWN),
        without!(TailCut, Act::Vote { .. }, TRUNCATE),
        without!(TailCut, Act::Campaign { .. }, TRUNCATE),
        without!(TailCut, Act::LiftTailBound { .. }, TRUNCATE),
        without!(SilentVoter, _, TRUNCATE),
        without!(SilentLearner, _, TRUNCATE_GROWING),
        without!(Incomplete, Act::Lead { .. }, INCOMPLETE),
        without!(TwoHistories, Act::Follow { .. }, REVERT),
        without!(TwoHistories, Act::Discard { .. }, REVERT),
        without!(StaleLeader, Act::Discard { .. }, REBUILD),
        without!(StaleLeader, Act::TrustLeader { .. }, TRUNCATE),
        without!(LastCopies, _, INCOMPLETE),
    ];
    let untested =
        Vec::from_iter(Rule::ALL.into_iter().filter(|rule| cases.iter().all(|case| case.0 != *rule)));
    assert_eq!(untested, []);
    let mut needless = Vec::new();
    for (rule, act, waiver, scenario) in cases {
        match (Check { scenario, tier: 0, waiver }).explore().1 {
            Some((promise, steps)) => println!("without {rule:?} for {act}: {promise:?} after {steps:?}"),
            None => needless.push((rule, act)),
        }
    }
    assert_eq!(needless, []);
}
