//! What a name server remembers of owners, whom it enrolls, and its routes during an election.

use quorate_protocol::remoting::body::{Claimant, NameConflict};

use super::tests::{NOW, addresses, group, member, replica, restarted};
use super::*;

const WINDOW_MS: i64 = 600_000;

fn sender(key: &str) -> Sender {
    Sender {
        store_key: Some(key.into()),
        source: Some([192, 0, 2, key.as_bytes()[0]].into()),
        is_secured: false,
    }
}

/// A broker whose store has the key `key`.
fn keyed(key: &str, broker_id: i64, address: &str, incarnation: Option<&str>) -> Registration {
    let election = incarnation.map(|_| Election { quorum: 2, limit_ms: 5000 });
    Registration {
        sender: sender(key),
        election,
        ..replica(broker_id, address, incarnation.map_or(0, |_| 6), incarnation)
    }
}

fn master(address: &str) -> Claimant {
    let (broker_name, cluster) = ("broker".into(), "cluster".into());
    Claimant { broker_name, cluster, address: address.into(), is_master: true, ..Claimant::default() }
}

#[test]
fn after_a_restart_a_stranger_gets_no_route_and_the_owner_does_at_any_address() {
    for own in [None, Some("own")] {
        for other in [None, Some("other")] {
            let mut table = RouteTable::default();
            table.register(keyed("a", 0, "a", own)).unwrap();
            let mut table = restarted(&table);
            assert!(!table.has_all_masters());
            let reason = table.register(keyed("x", 0, "x", other)).unwrap().ignored.unwrap();
            assert!(reason.contains("belongs to a") && reason.contains("claimName -b x"), "{reason}");
            table.register(keyed("a", 0, "moved", own)).unwrap();
            assert_eq!(
                (group(&table).as_str(), table.has_all_masters()),
                ("0=moved", true),
                "{own:?} {other:?}"
            );
        }
    }
}

#[test]
fn an_assigned_master_and_a_promoted_slave_replace_the_owner() {
    for is_slave in [false, true] {
        let mut table = RouteTable::default();
        table.register(keyed("a", 0, "a", None)).unwrap();
        if is_slave {
            table.register(keyed("x", 1, "x", None)).unwrap();
        } else {
            table.assign(master("x"), &sender("x"), NOW).unwrap();
        }
        let mut table = restarted(&table);
        assert_eq!(table.register(keyed("x", 0, "x", None)).unwrap().ignored, None);
        let mut table = restarted(&table);
        assert_eq!(table.announce(master("a"), &sender("a"), 1, NOW).unwrap(), Some(NameConflict::Replaced));
    }
}

#[test]
fn the_first_of_two_masters_holds_the_name_even_if_they_have_copies_of_one_store() {
    for second in ["a", "b"] {
        let mut table = RouteTable::default();
        assert_eq!(table.announce(master("a"), &sender("a"), 1, NOW).unwrap(), None);
        assert_eq!(
            table.announce(master("b"), &sender(second), 2, NOW).unwrap(),
            Some(NameConflict::Running)
        );
        assert_eq!(table.announce(master("a"), &sender("a"), 1, NOW + 1000).unwrap(), None);
    }
}

#[test]
fn after_the_enrollment_only_known_stores_register_from_new_addresses() {
    let mut table = RouteTable::default();
    assert!(
        table.enrolls(&sender("a"), "cluster", WINDOW_MS, NOW)
            && !table.enrolls(&sender("a"), "cluster", 0, NOW)
    );
    table.register(keyed("a", 0, "a", None)).unwrap();
    let table = restarted(&table);
    let enrolls = |key, after_ms| table.enrolls(&sender(key), "cluster", WINDOW_MS, NOW + after_ms);
    assert_eq!([enrolls("b", 1000), enrolls("b", WINDOW_MS), enrolls("a", WINDOW_MS)], [true, false, true]);
    assert_eq!(["a", "b"].map(|key| table.is_member(sender(key).source.unwrap())), [true, false]);
}

#[test]
fn a_follower_stands_in_only_while_an_election_can_succeed() {
    let mut table = RouteTable::default();
    for (id, name) in [(0, "a"), (2, "b"), (3, "c")] {
        table.register(keyed(name, id, name, Some("own"))).unwrap();
    }
    let route = |table: &RouteTable, after_ms| {
        addresses(&table.route(&Topic::new("T"), false, NOW + after_ms).unwrap())
    };
    table.unregister("broker", &member("a"), NOW);
    assert_eq!([route(&table, 4999), route(&table, 5000)], ["0=b 2=b 3=c", "2=b 3=c"]);
    assert_eq!(group(&table), "2=b 3=c", "tools see that there is no leader");
    table.unregister("broker", &member("c"), NOW);
    assert_eq!(route(&table, 0), "2=b");
}
