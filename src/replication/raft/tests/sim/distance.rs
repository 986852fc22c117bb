//! Scripted simulations of distant replicas and slow links, with the default timeouts.

use std::time::Duration;

use quorate_base::model::Term;
use tokio::time::{Instant, sleep};

use super::Simulation;
use super::failover::{SCRIPT, run};
use super::net::End;

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn replicas_that_are_200_ms_apart_elect_keep_and_replace_a_leader() {
    run("links: equal", 2..4);
}

#[test]
fn replicas_with_unequal_links_elect_keep_and_replace_a_leader() {
    run("links: unequal", 0..1);
}

#[test]
fn replicas_that_come_to_respond_more_slowly_than_the_election_timeout_elect_a_leader() {
    run("links: growing", 0..1);
}

#[test]
fn an_entry_that_occupies_the_links_for_seconds_commits_without_an_election() {
    run("links: saturated", 0..1);
}

#[test]
fn a_follower_learns_of_commits_without_delay_while_it_has_readers() {
    run("links: readers", 0..1);
}

/// Returns the script of this process, if it is one of this file.
pub(super) fn script() -> Option<String> {
    Some(std::env::var(SCRIPT).ok()?.strip_prefix("links: ")?.to_owned())
}

impl Simulation {
    pub(super) async fn follow_distance(&mut self, script: &str) {
        let world = std::sync::Arc::clone(&self.world);
        match script {
            "readers" => world.net.set_round_trips(|| 2),
            "equal" => world.net.set_round_trips(|| 200),
            "unequal" => world.net.set_round_trips(|| self.random.u64(60..=200)),
            _ => {}
        }
        for id in world.ids() {
            world.start(id, None).await;
        }
        self.world.send_surely("first").await;
        sleep(2 * SECOND).await;
        let (leader, term) = self.leader();
        match script {
            "equal" | "unequal" => self.keep_transfer_and_replace().await,
            "growing" => {
                world.net.set_round_trips(|| 200);
                self.expect_all_sends_succeed(term).await;
                let measured = world.node(leader).unwrap().replication.round_trip_ms().unwrap();
                assert!((160..=250).contains(&measured), "{measured} ms");
                world.net.set_round_trips(|| 500);
                world.crash(leader, End::Host).await;
                self.successor(term).await;
            }
            "saturated" => {
                world.net.set_bandwidth(200);
                let (node, body) = (world.node(leader).unwrap(), "x".repeat(900_000));
                let goal = node.store().log().committed().plus(900_000);
                // The sender's timeout is shorter than the transmission.
                assert!(node.send("A", &body).await.is_err_and(|error| !error.is_refusal()));
                self.until("the entry commits", || {
                    assert!(node.replication.unfit().is_none() && node.replication.holds_lease());
                    node.store().log().committed() >= goal
                })
                .await;
                self.expect_no_election(term, SECOND).await;
            }
            "readers" => {
                let without = self.longest_commit_lag(leader).await;
                for node in world.running() {
                    node.replication.watch_readers(Box::new(|| true));
                }
                let with = self.longest_commit_lag(leader).await;
                assert!(
                    with + Duration::from_millis(8) < without,
                    "{with:?} with readers, {without:?} without"
                );
            }
            other => panic!("unknown script {other}"),
        }
    }

    /// Returns how long after the leader all followers commit the last of a few sends.
    async fn longest_commit_lag(&self, leader: usize) -> Duration {
        let (node, mut longest) = (self.world.node(leader).unwrap(), Duration::ZERO);
        for sends in 4..12 {
            for _ in 0..sends {
                node.send("A", "close together").await.unwrap();
            }
            let (goal, start) = (node.store().log().committed(), Instant::now());
            while self.world.running().iter().any(|node| node.store().log().committed() < goal) {
                sleep(Duration::from_millis(1)).await;
            }
            longest = longest.max(start.elapsed());
        }
        longest
    }

    async fn keep_transfer_and_replace(&self) {
        let (world, (first, term)) = (&self.world, self.leader());
        self.expect_all_sends_succeed(term).await;
        let second = (first + 1) % world.shape.nodes;
        world.node(first).unwrap().replication.transfer_leader(Some(second as u64)).await.unwrap();
        self.successor(term).await;
        assert_eq!(self.leader(), (second, Term(term.0 + 1)));
        for end in [End::Process, End::Host] {
            sleep(3 * SECOND).await;
            let ((leader, term), start) = (self.leader(), Instant::now());
            world.crash(leader, end).await;
            self.successor(term).await;
            assert!(start.elapsed() < 8 * SECOND, "the failover took {:?}", start.elapsed());
            world.trace.plan(&format!("failover after the end of a {end:?}: {:?}", start.elapsed()));
            world.start(leader, None).await;
        }
    }

    /// Sends and reads after idle periods and in quick succession, without retries.
    async fn expect_all_sends_succeed(&self, term: Term) {
        let (leader, _) = self.world.leader_now().unwrap();
        for pause_ms in [1000, 3010, 0, 0, 20, 330] {
            sleep(Duration::from_millis(pause_ms)).await;
            assert!(leader.replication.accepts_appends());
            leader.send("A", "once").await.unwrap();
            leader.replication.confirm_leader().await.unwrap();
        }
        self.expect_no_election(term, Duration::ZERO).await;
    }

    fn leader(&self) -> (usize, Term) {
        self.world.leader_now().map(|(node, term)| (node.id, term)).unwrap()
    }
}
