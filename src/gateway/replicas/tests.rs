use quorate_base::model::lineage::Claim;

use super::*;

/// Three replicas `a`, `b` and `c` with the follower ids 1 to 3, and a clock.
struct World {
    replicas: Replicas,
    claims: [Option<Claim>; 3],
    now: Instant,
}

/// What a replica does with a probe: report a term and a leader, refuse it, or nothing.
#[derive(Clone, Copy)]
enum State {
    Sees(u64, Option<&'static str>),
    /// Like `Sees`, but it is unfit and does not lead.
    Unfit(u64, Option<&'static str>),
    /// Like `Sees`, but it is in maintenance.
    Maintained(u64, Option<&'static str>),
    Dead,
    Silent,
    TimesOut,
}
use State::{Dead, Maintained, Sees, Silent, TimesOut, Unfit};

impl World {
    fn led_by_a() -> Self {
        let mut world =
            Self { replicas: Replicas::default(), claims: Default::default(), now: Instant::now() };
        let listing = [(0, "a"), (2, "b"), (3, "c")].map(|(id, address)| (id, address.to_owned()));
        world.replicas.list(&listing.into(), world.now);
        world.run(100, [Sees(1, Some("a")); 3]);
        world
    }

    /// Returns the last view and the number of probes.
    fn run(&mut self, ms: u64, states: [State; 3]) -> (View, usize) {
        let mut probes = 0;
        for _ in 0..ms / 10 {
            self.now += Duration::from_millis(10);
            self.replicas.update(self.now);
            for address in self.replicas.start_probes(true, self.now).0 {
                probes += 1;
                let at = address.as_bytes()[0] - b'a';
                let state = states[usize::from(at)];
                let is_unfit = matches!(state, Unfit(..));
                let outcome = match state {
                    Silent => continue,
                    Dead => Outcome::Gone,
                    TimesOut => Outcome::Timeout,
                    Sees(term, leader) | Unfit(term, leader) | Maintained(term, leader) => {
                        Outcome::Report(Report {
                            is_quorate: true,
                            is_idempotent: true,
                            grpc_port: Some(8081),
                            raft: Some(RaftReport {
                                broker_id: i64::from(at) + 1,
                                claim: self.claims[usize::from(at)].clone(),
                                term,
                                is_leader: leader == Some(&address) && !is_unfit,
                                is_unfit,
                                is_in_maintenance: matches!(state, Maintained(..)),
                                quorum_age: Duration::ZERO,
                                leader_address: leader.map(str::to_owned),
                            }),
                        })
                    }
                };
                self.replicas.finish_probe(&address, outcome, self.now);
            }
        }
        (self.replicas.update(self.now), probes)
    }
}

fn targets(view: &View) -> String {
    let targets = (0..4).map(|id| view.target(id).unwrap());
    targets.map(|target| format!("{} {:?}", target.address, target.role)).collect::<Vec<_>>().join(", ")
}

#[test]
fn a_follower_in_maintenance_stands_in_only_if_no_other_can() {
    let (maintained, follower) = (Maintained(1, Some("a")), Sees(1, Some("a")));
    for (others, relay) in
        [([maintained, follower], "c"), ([follower, maintained], "b"), ([maintained, Dead], "b")]
    {
        let (view, _) = World::led_by_a().run(3000, [Silent, others[0], others[1]]);
        let grpc = view.grpc.iter().min_by_key(|target| target.standing).unwrap();
        assert_eq!(grpc.address, format!("{relay}:8081"));
        assert_eq!(view.leader.unwrap().address, relay);
    }
}

#[test]
fn a_healthy_group_costs_few_probes() {
    let (view, probes) = World::led_by_a().run(10_000, [Sees(1, Some("a")); 3]);
    assert_eq!(targets(&view), "a Holder, a Promoted, b Holder, c Holder");
    assert_eq!(probes, 80);
}

#[test]
fn followers_keep_their_sessions_during_an_election_and_the_winner_is_found_at_once() {
    for old in [Dead, Silent] {
        let mut world = World::led_by_a();
        let (view, _) = world.run(600, [old, Sees(1, None), Sees(1, None)]);
        assert_eq!(targets(&view), "a Holder, a Promoted, b Holder, c Holder");
        assert!(view.expects_leader);
        let (view, _) = world.run(40, [old, Sees(2, Some("b")), Sees(2, Some("b"))]);
        assert_eq!(targets(&view), "b Holder, b Substitute, b Promoted, c Holder");
    }
}

#[test]
fn a_partitioned_leader_is_abandoned_but_one_that_transferred_is_not() {
    for (old, is_down) in [(Sees(1, Some("a")), true), (Sees(2, Some("b")), false)] {
        let (view, _) = World::led_by_a().run(1000, [old, Sees(2, Some("b")), Sees(2, Some("b"))]);
        assert_eq!((view.leader.unwrap().address.as_str(), view.down.contains("a")), ("b", is_down));
    }
}

#[test]
fn the_leader_substitutes_for_a_follower_that_is_dead_silent_or_cut_off() {
    for follower in [Dead, Silent, Sees(1, None)] {
        let (view, _) = World::led_by_a().run(1000, [Sees(1, Some("a")), follower, Sees(1, Some("a"))]);
        assert_eq!(targets(&view), "a Holder, a Promoted, a Substitute, c Holder");
    }
}

#[test]
fn grpc_calls_wait_for_a_short_election_but_bypass_a_leader_that_only_the_gateway_cannot_reach() {
    use Standing::{Follower, Leader, SuspectFollower, SuspectLeader};
    let standings =
        |(view, _): (View, usize)| view.grpc.iter().map(|target| target.standing).collect::<Vec<_>>();
    let mut world = World::led_by_a();
    let election = [Silent, Sees(1, None), Sees(1, None)];
    assert_eq!(standings(world.run(600, election)), [Leader, SuspectFollower, SuspectFollower]);
    assert_eq!(
        standings(world.run(400, [Silent, Sees(2, Some("b")), Sees(2, Some("b"))])),
        [Leader, Follower]
    );
    let cut_off = [Silent, Sees(1, Some("a")), Sees(1, Some("a"))];
    assert_eq!(standings(World::led_by_a().run(1500, cut_off)), [SuspectLeader, Follower, Follower]);
}

#[test]
fn a_group_without_a_quorum_is_not_waited_for() {
    let (view, _) = World::led_by_a().run(6000, [Dead, Dead, Sees(1, None)]);
    assert!(!view.expects_leader);
}

#[test]
fn a_follower_stands_in_for_a_leader_that_only_the_gateway_cannot_reach() {
    let follower = Sees(1, Some("a"));
    for leader in [Dead, Silent, TimesOut] {
        let mut world = World::led_by_a();
        assert_eq!(world.run(600, [leader, follower, follower]).0.bypassed, None, "it may have crashed");
        let (view, _) = world.run(700, [leader, follower, follower]);
        let relay = view.leader.clone().unwrap().address;
        assert!(relay != "a" && view.down.contains("a") && view.bypassed.as_deref() == Some("a"));
        let (view, probes) = world.run(10_000, [leader, follower, follower]);
        assert!(view.expects_leader && view.target(0).unwrap().address == relay && probes <= 81, "{probes}");
    }
}

#[test]
fn the_relay_is_fit_and_in_touch_and_ends_when_the_leader_responds() {
    let (mut world, follower) = (World::led_by_a(), Sees(1, Some("a")));
    let mut targets = |states| targets(&world.run(2000, states).0);
    assert_eq!(targets([Dead, follower, Sees(1, None)]), "b Holder, b Substitute, b Promoted, b Substitute");
    assert_eq!(
        targets([Dead, Unfit(1, Some("a")), follower]),
        "c Holder, c Substitute, b Holder, c Promoted"
    );
    assert_eq!(targets([Dead, follower, Dead]), "b Holder, b Substitute, b Promoted, b Substitute");
    assert_eq!(targets([follower; 3]), "a Holder, a Promoted, b Holder, c Holder");
}

#[test]
fn a_new_leader_that_the_gateway_cannot_reach_is_bypassed_too() {
    let (view, _) = World::led_by_a().run(2000, [Sees(1, Some("a")), Dead, Sees(2, Some("b"))]);
    assert_eq!((view.leader.unwrap().address.as_str(), view.term), ("c", 2));
    assert!(view.down.contains("a"));
}

#[test]
fn an_unfit_former_leader_is_abandoned_whatever_it_reports() {
    for old in [Unfit(1, Some("a")), Unfit(1, None), Unfit(2, Some("b"))] {
        let mut world = World::led_by_a();
        let (view, _) = world.run(300, [Unfit(1, Some("a")), Sees(1, Some("a")), Sees(1, Some("a"))]);
        assert_eq!(view.grpc[0].standing, Standing::SuspectLeader);
        let (view, _) = world.run(300, [old, Sees(2, Some("b")), Sees(2, Some("b"))]);
        assert!(view.target(0).unwrap().address == "b" && view.abandoned.contains("a"));
        assert_eq!(view.grpc.iter().filter(|target| !target.standing.is_suspect()).count(), 2);
    }
}

#[test]
fn a_silent_group_has_no_target_until_it_responds() {
    let mut world = World::led_by_a();
    assert!(world.run(4000, [TimesOut; 3]).0.target(0).is_some());
    let (view, _) = world.run(2000, [TimesOut; 3]);
    assert!(view.target(0).is_none() && !view.expects_leader);
    assert!(world.run(300, [Sees(1, Some("a")); 3]).0.target(0).is_some());
}

#[test]
fn the_incarnation_takes_precedence_over_the_term() {
    let successor = Claim { incarnation: "new".into(), epoch: 1, replaces: vec!["old".into()] };
    for (claim, term, expected) in [(Claim::plain("stranger"), 9, "a"), (successor, 2, "c")] {
        let mut world = World::led_by_a();
        world.claims = [Some(Claim::plain("old")), Some(Claim::plain("old")), Some(claim)];
        let (view, _) = world.run(2000, [Sees(5, Some("a")), Sees(5, Some("a")), Sees(term, Some("c"))]);
        assert_eq!([0, 3].map(|id| view.target(id).unwrap().address), [expected; 2]);
    }
}
