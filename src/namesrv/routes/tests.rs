use quorate_base::model::TopicConfig;
use quorate_base::model::lineage::Claim;
use quorate_protocol::remoting::body::{Claimant, TopicConfigAndMappingSerializeWrapper};

use super::registration::Registered;
use super::*;

pub(super) const NOW: i64 = 1_700_000_000_000;
const NOBODY: [u64; 0] = [];

/// A broker of the group `broker` in `cluster`, as each test changes it.
fn registration(broker_id: i64, address: &str, topics: &[&str]) -> Registration {
    let mut table = TopicConfigAndMappingSerializeWrapper {
        data_version: DataVersion { counter: 1, state_version: 0, timestamp: 5 },
        ..TopicConfigAndMappingSerializeWrapper::default()
    };
    for topic in topics {
        let topic = Topic::new(topic);
        table.topic_config_table.insert(topic.clone(), TopicConfig::new(topic, 4, Perm::READ_WRITE));
    }
    Registration {
        member: member(address),
        sender: Sender::default(),
        election: None,
        broker_name: "broker".into(),
        broker_id,
        ha_address: Some(format!("{address}-ha")),
        zone_name: None,
        incarnation: None,
        superseded: None,
        silence_ms: None,
        enable_acting_master: Some(false),
        table,
        filter_servers: Some(Vec::new()),
        connection: 1,
        now_ms: NOW,
        replaces_topics: false,
    }
}

pub(super) fn member(address: &str) -> Member {
    Member { cluster: "cluster".into(), address: address.into() }
}

fn with_version(mut registration: Registration, state_version: i64, counter: i64) -> Registration {
    registration.table.data_version = DataVersion { counter, state_version, timestamp: 5 };
    registration
}

fn stale(term: i64, newest: i64) -> Registered {
    let reason = format!("term {term} is stale; a master registered in term {newest}");
    Registered { ignored: Some(reason), ..Registered::default() }
}

/// Returns the members of the group in short: `0=a 1=b`.
pub(super) fn group(table: &RouteTable) -> String {
    let addrs = table.member_group("cluster", "broker").broker_addrs;
    addrs.iter().map(|(id, address)| format!("{id}={address}")).collect::<Vec<_>>().join(" ")
}

/// Returns the queues of a topic in short: `broker:6`.
fn perms(table: &RouteTable, topic: &str) -> String {
    let queues = table.topics.get(&Topic::new(topic)).map(|queues| queues.values().collect::<Vec<_>>());
    let queues = queues.unwrap_or_default();
    queues.iter().map(|queue| format!("{}:{}", queue.broker_name, queue.perm.0)).collect::<Vec<_>>().join(" ")
}

pub(super) fn addresses(route: &TopicRouteData) -> String {
    let all = route.broker_datas.iter().flat_map(|group| &group.broker_addrs);
    all.map(|(id, address)| format!("{id}={address}")).collect::<Vec<_>>().join(" ")
}

#[test]
fn master_and_slave_make_a_group() {
    let mut table = RouteTable::default();
    let first = table.register(registration(0, "m", &["T", "U"])).unwrap();
    assert_eq!(first, Registered::default());
    let slave = table.register(registration(1, "s", &["T", "U", "only-here"])).unwrap();
    assert_eq!((slave.master_address.as_deref(), slave.ha_address.as_deref()), (Some("m"), Some("m-ha")));
    assert_eq!(group(&table), "0=m 1=s");
    let route = table.route(&Topic::new("T"), false, NOW).unwrap();
    assert_eq!((addresses(&route).as_str(), route.queue_datas.len()), ("0=m 1=s", 1));
    assert!(table.route(&Topic::new("only-here"), false, NOW).is_none(), "a slave's topics do not count");
    let info = table.cluster_info();
    assert_eq!(info.cluster_addr_table["cluster"], BTreeSet::from(["broker".to_owned()]));
}

#[test]
fn slave_that_becomes_master_keeps_one_entry() {
    let mut table = RouteTable::default();
    table.register(registration(0, "m", &["T", "U"])).unwrap();
    table.register(registration(1, "s", &[])).unwrap();
    table.unregister("broker", &member("m"), NOW);
    table.register(registration(0, "s", &["T", "U"])).unwrap();
    assert_eq!(group(&table), "0=s");
}

#[test]
fn older_term_does_not_take_the_id_of_a_newer_leader() {
    let mut table = RouteTable::default();
    table.register(with_version(registration(0, "old", &["T", "U"]), 3, 1)).unwrap();
    table.register(with_version(registration(1, "new", &["T", "U"]), 3, 1)).unwrap();
    // The new leader's term is higher: it takes the id, whatever its counter says.
    table.register(with_version(registration(0, "new", &["T", "U"]), 4, 0)).unwrap();
    assert_eq!(group(&table), "0=new");
    // The old leader does not know yet.
    let ignored = table.register(with_version(registration(0, "old", &["T", "U", "V"]), 3, 9)).unwrap();
    assert_eq!(ignored, stale(3, 4));
    assert_eq!((group(&table).as_str(), perms(&table, "V").as_str()), ("0=new", ""));
    assert_eq!(table.data_version(&member("old")), None);
    // It learns of it, and registers as what it is.
    table.register(with_version(registration(1, "old", &[]), 4, 9)).unwrap();
    assert_eq!(group(&table), "0=new 1=old");
    // An equal term takes the id: without Raft all have 0.
    table.register(with_version(registration(0, "third", &["T", "U"]), 4, 0)).unwrap();
    assert_eq!(group(&table), "0=third 1=old");
}

#[test]
fn follower_of_an_older_term_does_not_take_the_id_of_another_one() {
    let mut table = RouteTable::default();
    table.register(with_version(registration(1, "one", &["T", "U"]), 9, 1)).unwrap();
    table.register(with_version(registration(1, "other", &["T", "U"]), 1, 1)).unwrap();
    assert_eq!(group(&table), "1=one");
    // One that is not alive fences nobody.
    table.lives.clear();
    table.register(with_version(registration(1, "other", &["T", "U"]), 1, 1)).unwrap();
    assert_eq!(group(&table), "1=other");
}

pub(super) fn replica(broker_id: i64, address: &str, term: i64, incarnation: Option<&str>) -> Registration {
    let registration = with_version(registration(broker_id, address, &["T", "U"]), term, 1);
    Registration { incarnation: incarnation.map(str::to_owned), ..registration }
}

#[test]
fn a_forced_promotion_takes_the_route_from_its_own_predecessor_only() {
    let mut table = RouteTable::default();
    table.register(replica(2, "b", 1, None)).unwrap();
    table.register(replica(0, "a", 6, Some("old"))).unwrap();
    for (superseded, expected) in [("other", "0=a 2=b"), ("old", "0=x")] {
        table
            .register(Registration { superseded: Some(superseded.into()), ..replica(0, "x", 8, Some("new")) })
            .unwrap();
        assert_eq!(group(&table), expected);
    }
    assert!(table.register(replica(0, "a", 9, Some("old"))).unwrap().ignored.is_some());
    assert_ne!(perms(&table, "T"), "");
}

fn announce(table: &mut RouteTable, incarnation: &str, epoch: i64, replaced: &str) {
    let claim = Claim { incarnation: incarnation.into(), epoch, replaces: vec![replaced.into()] };
    let claimant = Claimant { broker_name: "broker".into(), claim: Some(claim), ..Claimant::default() };
    table.announce(claimant, &Sender::default(), 9, NOW).unwrap();
}

pub(super) fn restarted(table: &RouteTable) -> RouteTable {
    RouteTable::with_owners(table.owners_after(u64::MAX).unwrap().1, NOW)
}

#[test]
fn a_replaced_group_stays_unrouted_without_its_successor_until_it_reclaims_the_name() {
    let mut table = RouteTable::default();
    table.register(replica(0, "a", 6, Some("old"))).unwrap();
    announce(&mut table, "new", 5, "old");
    assert_eq!(group(&table), "");
    let mut table = restarted(&table);
    assert!(table.register(replica(0, "a", 9, Some("old"))).unwrap().ignored.unwrap().contains("replaced"));
    assert_eq!(table.claims_to("broker", NOW).claimants[0].address, "a");

    announce(&mut table, "old", 6, "new");
    table.register(replica(0, "a", 9, Some("old"))).unwrap();
    announce(&mut table, "new", 5, "old");
    table
        .register(Registration { superseded: Some("old".into()), ..replica(0, "x", 10, Some("new")) })
        .unwrap();
    assert_eq!(group(&table), "0=a");
}

#[test]
fn a_recreated_group_is_routed_when_the_old_one_is_gone_and_forgotten() {
    for old in [None, Some("old")] {
        let mut table = RouteTable::default();
        table.register(replica(0, "a", 6, old)).unwrap();
        table.register(replica(2, "b", 6, old)).unwrap();
        for gone in ["a", "b"] {
            assert!(table.register(replica(3, "y", 2, Some("new"))).unwrap().ignored.is_some());
            let reason = table.register(replica(0, "x", 2, Some("new"))).unwrap().ignored.unwrap();
            assert!(
                reason.starts_with(&format!("{gone} is registered as a member of another Raft group")),
                "{reason}"
            );
            assert!(!table.forget("broker"));
            table.unregister("broker", &member(gone), NOW);
        }
        assert!(table.forget("broker"));
        assert_eq!(table.register(replica(0, "x", 2, Some("new"))).unwrap().ignored, None);
        assert_eq!(table.register(replica(3, "y", 2, Some("new"))).unwrap().ignored, None);
        assert_eq!(group(&table), "0=x 3=y");
        // The higher term of the old group does not take the route back.
        assert!(table.register(replica(0, "a", 7, old)).unwrap().ignored.is_some());
        assert_eq!(group(&table), "0=x 3=y");
    }
}

#[test]
fn a_follower_that_registers_before_it_knows_the_incarnation_keeps_no_member_out() {
    let mut table = RouteTable::default();
    table.register(replica(2, "b", 2, None)).unwrap();
    table.register(replica(0, "a", 2, Some("id"))).unwrap();
    assert!(table.register(replica(3, "c", 2, None)).unwrap().ignored.unwrap().contains("not yet applied"));
    table.register(replica(3, "c", 2, Some("id"))).unwrap();
    assert_eq!(group(&table), "0=a 2=b 3=c");
}

fn in_cluster(cluster: &str, mut registration: Registration) -> Registration {
    registration.member.cluster = cluster.into();
    registration
}

#[test]
fn no_member_of_a_second_group_enters_the_route() {
    for (first, second) in [(Some("first"), Some("second")), (None, Some("second")), (Some("first"), None)] {
        for has_leader in [true, false] {
            let mut table = RouteTable::default();
            table.register(replica(0, "a", 6, first)).unwrap();
            table.register(replica(2, "b", 6, first)).unwrap();
            if !has_leader {
                table.unregister("broker", &member("a"), NOW);
            }
            let before = (table.cluster_info(), table.lives.len());
            for cluster in ["cluster", "staging"] {
                for (id, term) in [(0, 1), (0, 9), (2, 9), (3, 1)] {
                    // Below feature level 2, this looks like the first group after its upgrade.
                    if (first, cluster, term) == (None, "cluster", 9) {
                        continue;
                    }
                    let registered =
                        table.register(in_cluster(cluster, replica(id, "x", term, second))).unwrap();
                    let reason = registered.ignored.unwrap_or_default();
                    assert!(reason.contains("another"), "{first:?} {second:?} {cluster} {id} {term}");
                }
            }
            assert_eq!((table.cluster_info(), table.lives.len()), before);
        }
    }
}

#[test]
fn a_raft_group_and_brokers_without_raft_share_a_name_only_within_a_cluster() {
    let mut table = RouteTable::default();
    table.register(replica(2, "b", 6, Some("id"))).unwrap();
    for id in [0, 7] {
        assert!(table.register(in_cluster("staging", replica(id, "x", 0, None))).unwrap().ignored.is_some());
    }
    table.register(replica(7, "slave", 0, None)).unwrap();
    assert_eq!(group(&table), "2=b 7=slave");

    let mut table = RouteTable::default();
    table.register(replica(0, "master", 0, None)).unwrap();
    assert!(table.register(in_cluster("staging", replica(0, "x", 1, Some("id")))).unwrap().ignored.is_some());
    assert_eq!(group(&table), "0=master");
}

#[test]
fn a_group_can_move_to_another_cluster_one_replica_at_a_time() {
    let mut table = RouteTable::default();
    table.register(replica(0, "a", 6, Some("id"))).unwrap();
    let moved = in_cluster("renamed", Registration { connection: 2, ..replica(0, "b", 7, Some("id")) });
    table.register(moved).unwrap();
    assert_eq!(table.register(replica(0, "a", 6, Some("id"))).unwrap(), stale(6, 7));
    table.register(replica(1, "a", 7, Some("id"))).unwrap();
    table.disconnected(2, NOW);
    assert_eq!(group(&table), "1=a");
}

#[test]
fn a_group_stays_routed_when_it_gets_an_incarnation() {
    let mut table = RouteTable::default();
    table.register(replica(0, "a", 6, None)).unwrap();
    table.register(replica(2, "b", 6, None)).unwrap();
    assert_eq!(table.register(replica(0, "a", 6, Some("id"))).unwrap().ignored, None);
    // A follower that has not applied the new level yet, and one that has.
    assert_eq!(table.register(replica(2, "b", 6, None)).unwrap().ignored, None);
    assert_eq!(table.register(replica(3, "c", 6, Some("id"))).unwrap().ignored, None);
    assert_eq!(table.register(replica(0, "b", 7, Some("id"))).unwrap().ignored, None);
    assert_eq!(table.register(replica(0, "a", 6, Some("id"))).unwrap(), stale(6, 7));
}

/// A group of three whose leader `a` of term 5 was followed by `b` in term 6.
fn after_a_switch() -> RouteTable {
    let mut table = RouteTable::default();
    table.register(with_version(registration(0, "a", &["T", "U"]), 5, 1)).unwrap();
    table.register(with_version(registration(2, "b", &["T", "U"]), 5, 1)).unwrap();
    table.register(with_version(registration(3, "c", &["T", "U"]), 5, 1)).unwrap();
    let new = Registration { connection: 2, ..with_version(registration(0, "b", &["T", "U"]), 6, 1) };
    table.register(new).unwrap();
    assert_eq!(group(&table), "0=b 3=c");
    table
}

#[test]
fn leader_of_the_past_never_takes_the_route_back() {
    type Change = fn(&mut RouteTable);
    let changes: [(&str, Change, &str); 5] = [
        ("nothing happened", |_| {}, "0=b 3=c"),
        ("the new leader died", |table| drop(table.disconnected(2, NOW)), "3=c"),
        ("the new leader stopped", |table| drop(table.unregister("broker", &member("b"), NOW)), "3=c"),
        (
            "the new leader follows an unknown third one",
            |table| {
                let follower = with_version(registration(2, "b", &[]), 7, 1);
                drop(table.register(Registration { connection: 2, ..follower }));
            },
            "0=b 2=b 3=c",
        ),
        (
            "the leader of the past had registered as a follower",
            |table| drop(table.register(with_version(registration(1, "a", &[]), 6, 1))),
            "0=b 1=a 3=c",
        ),
    ];
    for (what, change, expected) in changes {
        let mut table = after_a_switch();
        change(&mut table);
        let late = with_version(registration(0, "a", &["T", "U", "V"]), 5, 9);
        assert_eq!(table.register(late).unwrap(), stale(5, 6), "{what}");
        assert_eq!((group(&table).as_str(), perms(&table, "V").as_str()), (expected, ""), "{what}");
        // It leads again, in a term of its own.
        table.register(with_version(registration(0, "a", &["T", "U", "V"]), 8, 1)).unwrap();
        assert_eq!((group(&table).split(' ').next(), perms(&table, "V").as_str()), (Some("0=a"), "broker:6"));
    }
}

/// Leaders change, connections break, and registrations come late, in any order or never.
#[test]
fn route_never_shows_a_leader_of_a_lower_term_again() {
    const NAMES: [&str; 3] = ["a", "b", "c"];
    let mut changes = 0;
    for seed in 0..300 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut table = RouteTable::default();
        // By term; nobody leads in the first one. Who has none yet, 0, is no replica to the table.
        let mut leaders = vec![None; 2];
        let (mut connections, mut known) = ([1, 2, 3], [1; 3]);
        let mut late: Vec<(usize, usize, u64)> = Vec::new();
        let mut highest = 0;
        for _ in 0..300 {
            let replica = random.usize(..NAMES.len());
            match random.u32(..10) {
                0 => leaders.push(Some(replica)),
                1 => {
                    table.disconnected(connections[replica], NOW);
                    connections[replica] = connections.iter().max().unwrap() + 1;
                }
                2..6 => {
                    // It hears of newer terms after a while.
                    known[replica] = random.usize(known[replica]..leaders.len());
                    late.push((replica, known[replica], connections[replica]));
                }
                _ if late.is_empty() => {}
                _ => {
                    let (replica, term, connection) = late.swap_remove(random.usize(..late.len()));
                    let leads = leaders[term] == Some(replica);
                    let id = if leads { MASTER_ID } else { replica as i64 + 1 };
                    let master = |table: &RouteTable| {
                        table.member_group("cluster", "broker").broker_addrs.get(&MASTER_ID).cloned()
                    };
                    let before = master(&table);
                    let told = with_version(registration(id, NAMES[replica], &["T", "U"]), term as i64, 1);
                    table.register(Registration { connection, ..told }).unwrap();
                    let after = master(&table);
                    if after.is_some() && after != before {
                        assert!(leads && term >= highest, "seed {seed}: term {term} after {highest}");
                        (highest, changes) = (term, changes + 1);
                    }
                }
            }
            if group(&table).is_empty() {
                // It begins anew, whoever that is.
                highest = 0;
            }
        }
    }
    assert!(changes > 1000, "{changes}");
}

/// Clients that look at a route without a master send nothing, and a stock tool says "no route".
#[test]
fn leader_of_the_past_keeps_its_place_until_the_new_one_registers() {
    let mut table = RouteTable::default();
    table.register(with_version(registration(0, "a", &["T", "U"]), 5, 1)).unwrap();
    table.register(with_version(registration(1, "a", &["T", "U"]), 6, 1)).unwrap();
    assert_eq!((group(&table).as_str(), perms(&table, "T").as_str()), ("0=a 1=a", "broker:6"));
    table.register(with_version(registration(0, "b", &["T", "U"]), 6, 1)).unwrap();
    assert_eq!(group(&table), "0=b 1=a");
    // It knows of no newer leader, or is one without replicas: then there is no master.
    table.register(with_version(registration(2, "b", &["T", "U"]), 6, 1)).unwrap();
    assert_eq!(group(&table), "1=a 2=b");
}

#[test]
fn successive_leaders_share_one_address() {
    let mut table = RouteTable::default();
    let over = |connection, term| Registration {
        connection,
        ..with_version(registration(0, "balancer", &["T", "U"]), term, 1)
    };
    table.register(over(2, 6)).unwrap();
    table.register(over(1, 7)).unwrap();
    assert_eq!(table.register(over(2, 6)).unwrap(), stale(6, 7));
    table.disconnected(2, NOW);
    assert_eq!(group(&table), "0=balancer", "the address belongs to the new leader's connection");
    table.disconnected(1, NOW);
    assert_eq!(group(&table), "");
}

/// After a cut what a broker had sent before comes late, and the end of that connection right behind it.
#[test]
fn registration_over_a_connection_that_its_broker_has_left_does_not_count() {
    let mut table = RouteTable::default();
    let over = |connection, broker_id| Registration {
        connection,
        ..with_version(registration(broker_id, "a", &["T", "U"]), 6, 1)
    };
    table.register(over(2, 0)).unwrap();
    assert_eq!(table.register(over(1, 3)).unwrap(), Registered::default());
    table.disconnected(1, NOW);
    assert_eq!((group(&table).as_str(), perms(&table, "T").as_str()), ("0=a", "broker:6"));
}

/// The way back from a Raft group: all its replicas are stopped, a slave of it is not.
#[test]
fn master_without_a_term_follows_a_leader_that_is_gone() {
    let mut table = after_a_switch();
    table.unregister("broker", &member("b"), NOW);
    table.register(registration(0, "d", &["T", "U"])).unwrap();
    assert_eq!(group(&table), "0=d 3=c");
}

#[test]
fn slave_without_a_term_keeps_no_group_out_that_begins_anew() {
    let mut table = after_a_switch();
    table.register(registration(7, "slave", &["T", "U"])).unwrap();
    for address in ["a", "b", "c"] {
        table.unregister("broker", &member(address), NOW);
    }
    table.register(with_version(registration(0, "a", &["T", "U"]), 1, 1)).unwrap();
    assert_eq!(group(&table), "0=a 7=slave");
}

#[test]
fn follower_s_term_keeps_no_leader_out() {
    let mut table = RouteTable::default();
    table.register(with_version(registration(0, "a", &["T", "U"]), 5, 1)).unwrap();
    // It was cut off, and asked for votes in vain.
    table.register(with_version(registration(2, "b", &["T", "U"]), 99, 1)).unwrap();
    table.register(with_version(registration(0, "c", &["T", "U"]), 6, 1)).unwrap();
    assert_eq!(group(&table), "0=c 2=b");
}

#[test]
fn group_that_begins_anew_begins_with_any_term() {
    let mut table = after_a_switch();
    for address in ["a", "b", "c"] {
        table.unregister("broker", &member(address), NOW);
    }
    table.register(with_version(registration(0, "a", &["T", "U"]), 1, 1)).unwrap();
    assert_eq!(group(&table), "0=a");
}

#[test]
fn single_topic_needs_a_registered_broker() {
    let mut table = RouteTable::default();
    assert_eq!(table.register(registration(0, "m", &["T"])), Err(Refused::NotRegistered));
    assert_eq!(table.cluster_info(), ClusterInfo::default());
    table.register(registration(0, "m", &["T", "U"])).unwrap();
    table.register(with_version(registration(0, "m", &["V"]), 0, 2)).unwrap();
    assert_eq!(perms(&table, "V"), "broker:6");
    assert_eq!(table.register(registration(1, "s", &["V"])), Err(Refused::NotRegistered));
    assert_eq!(group(&table), "0=m");
}

#[test]
fn topics_are_taken_over_when_the_version_differs() {
    let mut table = RouteTable::default();
    table.register(registration(0, "m", &["T", "U"])).unwrap();
    let mut wiped = registration(0, "m", &["T", "U"]);
    wiped.table.topic_config_table.get_mut("T").unwrap().perm = Perm::READ;
    table.register(wiped).unwrap();
    assert_eq!(perms(&table, "T"), "broker:6", "the same version says that nothing changed");
    let mut wiped = with_version(registration(0, "m", &["T", "U"]), 0, 0);
    wiped.table.topic_config_table.get_mut("T").unwrap().perm = Perm::READ;
    table.register(wiped).unwrap();
    assert_eq!(perms(&table, "T"), "broker:4", "a lower version is another one too");
    table.delete_topic(&Topic::new("T"), None);
    table.register(with_version(registration(0, "m", &["T", "U"]), 0, 0)).unwrap();
    assert_eq!(perms(&table, "T"), "broker:6", "a topic that is missing comes back");
}

#[test]
fn topics_that_a_broker_lost_go_only_if_asked_for() {
    let mut table = RouteTable::default();
    table.register(registration(0, "m", &["T", "U", "V"])).unwrap();
    table.register(with_version(registration(0, "m", &["T", "U"]), 0, 2)).unwrap();
    assert_eq!(perms(&table, "V"), "broker:6");
    let replacing =
        Registration { replaces_topics: true, ..with_version(registration(0, "m", &["T", "U"]), 0, 3) };
    table.register(replacing).unwrap();
    assert_eq!(perms(&table, "V"), "");
    assert!(!table.all_topics().topic_list.contains(&Topic::new("V")));
}

#[test]
fn prime_slave_stands_in_for_the_master() {
    let mut table = RouteTable::default();
    let acting = |registration| Registration { enable_acting_master: Some(true), ..registration };
    table.register(acting(registration(0, "m", &["T", "U"]))).unwrap();
    table.register(acting(registration(2, "s2", &["T", "U"]))).unwrap();
    table.register(acting(registration(3, "s3", &["T", "U"]))).unwrap();
    assert_eq!(perms(&table, "T"), "broker:6");
    let change = table.unregister("broker", &member("m"), NOW).unwrap();
    assert_eq!((change.broker_id, change.address.as_str()), (2, "s2"));
    assert_eq!((change.offline_address.as_deref(), change.tell), (Some("m"), vec!["s2".into(), "s3".into()]));
    assert_eq!(perms(&table, "T"), "broker:4");

    let topic = Topic::new("T");
    assert_eq!(addresses(&table.route(&topic, false, NOW).unwrap()), "2=s2 3=s3");
    assert_eq!(addresses(&table.route(&topic, true, NOW).unwrap()), "0=s2 3=s3");
    table.add_write_perm("broker");
    assert_eq!(addresses(&table.route(&topic, true, NOW).unwrap()), "2=s2 3=s3", "its queues are writable");
    let exempt = Topic::new("rmq_sys_SYNC_BROKER_MEMBER_broker");
    let queues = table.topics[&topic].clone();
    table.topics.insert(exempt.clone(), queues);
    table.wipe_write_perm("broker");
    assert_eq!(addresses(&table.route(&exempt, true, NOW).unwrap()), "2=s2 3=s3");

    // While there is no master, the topics of the prime slave count, but not its permission to write.
    table.register(acting(with_version(registration(2, "s2", &["T", "U", "V"]), 0, 2))).unwrap();
    assert_eq!((perms(&table, "T"), perms(&table, "V")), ("broker:4".into(), "broker:4".into()));

    let back = table.register(acting(with_version(registration(0, "m", &["T", "U"]), 0, 3))).unwrap();
    let change = back.change.unwrap();
    assert_eq!((change.broker_id, change.ha_address.as_deref()), (0, Some("m-ha")));
    assert_eq!((change.offline_address, change.tell), (None, vec!["s2".into(), "s3".into()]));
    assert_eq!(perms(&table, "T"), "broker:6");
}

#[test]
fn prime_slave_of_an_old_version_registers_no_topics() {
    let mut table = RouteTable::default();
    let old = |registration| Registration { enable_acting_master: None, ..registration };
    table.register(old(registration(1, "s", &["T", "U"]))).unwrap();
    assert_eq!(perms(&table, "T"), "");
    table.register(registration(1, "s", &["T", "U"])).unwrap();
    assert_eq!(perms(&table, "T"), "broker:6");
}

#[test]
fn last_member_takes_its_topics_along() {
    let mut table = RouteTable::default();
    table.register(registration(0, "m", &["T", "U"])).unwrap();
    table.register(registration(1, "s", &[])).unwrap();
    let mut other = registration(0, "o", &["U", "V"]);
    other.broker_name = "other".into();
    other.connection = 2;
    table.register(other).unwrap();

    table.unregister("broker", &member("m"), NOW);
    assert_eq!(perms(&table, "T"), "broker:6", "a slave is left, and nobody asked for an acting master");
    table.unregister("broker", &member("s"), NOW);
    assert_eq!((perms(&table, "T"), perms(&table, "U")), (String::new(), "other:6".into()));
    assert_eq!(table.disconnected(2, NOW), []);
    assert_eq!(table.cluster_info(), ClusterInfo::default());
    assert!(table.all_topics().topic_list.is_empty());
}

#[test]
fn closed_connection_takes_out_those_who_registered_over_it_last() {
    let mut table = RouteTable::default();
    table.register(registration(0, "m", &["T", "U"])).unwrap();
    let mut second = registration(0, "m2", &["T", "U"]);
    second.broker_name = "broker-2".into();
    table.register(second).unwrap();
    table.register(Registration { connection: 7, ..registration(0, "m", &["T", "U"]) }).unwrap();
    table.disconnected(1, NOW);
    assert_eq!(perms(&table, "T"), "broker:6");
    table.disconnected(1, NOW);
    table.disconnected(7, NOW);
    assert_eq!(perms(&table, "T"), "");
}

#[test]
fn old_leader_that_goes_does_not_take_the_new_one_along() {
    let mut table = RouteTable::default();
    table.register(with_version(registration(0, "old", &["T", "U"]), 1, 1)).unwrap();
    let new = Registration { connection: 2, ..with_version(registration(0, "new", &["T", "U"]), 2, 1) };
    table.register(new).unwrap();
    table.disconnected(1, NOW);
    assert_eq!(group(&table), "0=new");
    assert!(table.lives.contains_key(&member("new")) && !table.lives.contains_key(&member("old")));
}

/// Looks for silent brokers every five seconds until `until_ms`, as the name server does.
fn look(table: &mut RouteTable, from_ms: i64, until_ms: i64) -> Vec<u64> {
    let mut connections = Vec::new();
    for now_ms in (from_ms..=until_ms).step_by(5000) {
        connections.extend(table.expire(now_ms, 5000).connections);
    }
    connections
}

#[test]
fn silent_brokers_are_taken_out() {
    let mut table = RouteTable::default();
    table.register(registration(0, "m", &["T", "U"])).unwrap();
    let quick = Registration { silence_ms: Some(10_000), connection: 2, ..registration(1, "s", &[]) };
    table.register(quick).unwrap();
    assert_eq!(look(&mut table, NOW, NOW + 10_000), NOBODY);
    assert_eq!(look(&mut table, NOW + 15_000, NOW + 15_000), [2]);
    assert_eq!(group(&table), "0=m");
    table.heard_of(&member("m"), NOW + 15_000);
    table.heard_of(&member("nobody"), NOW + 15_000);
    assert_eq!(look(&mut table, NOW + 20_000, NOW + 135_000), NOBODY);
    assert_eq!(look(&mut table, NOW + 140_000, NOW + 140_000), [1]);
    assert_eq!(group(&table), "");
}

#[test]
fn the_expiry_of_a_former_address_leaves_the_connection_open() {
    let mut table = RouteTable::default();
    table.register(registration(0, "old", &["T", "U"])).unwrap();
    table.register(Registration { now_ms: NOW + 60_000, ..registration(0, "new", &["T", "U"]) }).unwrap();
    assert_eq!(look(&mut table, NOW + 60_000, NOW + 140_000), NOBODY);
    assert_eq!((group(&table).as_str(), table.lives.len()), ("0=new", 1));
}

#[test]
fn jump_of_the_clock_takes_nobody_out() {
    let mut table = RouteTable::default();
    table.register(registration(0, "m", &["T", "U"])).unwrap();
    table.expire(NOW, 5000);
    let later = NOW + 3_600_000;
    assert_eq!(table.expire(later, 5000), Expired::default());
    assert_eq!(look(&mut table, later + 5000, later + 120_000), NOBODY);
    assert_eq!(table.expire(NOW, 5000), Expired::default(), "backwards");
    assert_eq!(look(&mut table, NOW + 5000, NOW + 120_000), NOBODY);
    assert_eq!(look(&mut table, NOW + 125_000, NOW + 125_000), [1]);
}

#[test]
fn permissions_are_wiped_and_given_back() {
    let mut table = RouteTable::default();
    let mut all = registration(0, "m", &["T", "U"]);
    all.table.topic_config_table.get_mut("T").unwrap().perm = Perm::ALL;
    table.register(all).unwrap();
    assert_eq!(table.wipe_write_perm("broker"), 2);
    assert_eq!(perms(&table, "T"), "broker:5");
    assert_eq!(table.add_write_perm("broker"), 2);
    assert_eq!(perms(&table, "T"), "broker:6");
    assert_eq!(table.wipe_write_perm("nobody"), 0);
}

#[test]
fn topics_are_registered_and_deleted_by_hand() {
    let mut table = RouteTable::default();
    table.register(registration(0, "m", &["T", "U"])).unwrap();
    let queue = table.topics[&Topic::new("T")]["broker"].clone();
    let unknown = QueueData { broker_name: "nobody".into(), ..queue.clone() };
    let topic = Topic::new("V");
    assert!(!table.register_topic(topic.clone(), vec![queue.clone(), unknown]));
    assert!(!table.register_topic(topic.clone(), vec![]));
    assert_eq!(perms(&table, "V"), "");
    assert!(table.register_topic(topic.clone(), vec![queue]));
    assert_eq!(perms(&table, "V"), "broker:6");
    table.delete_topic(&topic, Some("elsewhere"));
    assert_eq!(perms(&table, "V"), "broker:6");
    table.delete_topic(&topic, Some("cluster"));
    assert_eq!(table.all_topics().topic_list, [Topic::new("T"), Topic::new("U")]);
}

#[test]
fn lists_name_what_was_asked_for() {
    let mut table = RouteTable::default();
    let mut flagged = registration(0, "m", &["both", "none", "sub", "unit"]);
    for (topic, flag) in [("unit", 1), ("sub", 2), ("both", 3)] {
        flagged.table.topic_config_table.get_mut(topic).unwrap().topic_sys_flag = flag;
    }
    table.register(flagged).unwrap();
    let names = |list: TopicList| list.topic_list.iter().map(Topic::to_string).collect::<Vec<_>>().join(" ");
    assert_eq!(names(table.unit_topics(UnitFilter::Unit)), "both unit");
    assert_eq!(names(table.unit_topics(UnitFilter::HasUnitSub)), "both sub");
    assert_eq!(names(table.unit_topics(UnitFilter::HasUnitSubButNotUnit)), "sub");
    assert_eq!(names(table.topics_of_cluster("cluster")), "both none sub unit");
    assert_eq!(names(table.topics_of_cluster("elsewhere")), "");
    let system = table.system_topics();
    assert_eq!(
        (system.broker_addr.as_deref(), names(system.clone()).as_str()),
        (Some("m"), "broker cluster")
    );
}

#[test]
fn zone_keeps_its_own_and_groups_without_master() {
    let mut table = RouteTable::default();
    for (name, id, zone) in [("a", 0, Some("here")), ("b", 0, Some("there")), ("c", 1, None), ("d", 0, None)]
    {
        let mut registration = registration(id, &format!("{name}-address"), &["T", "U"]);
        registration.broker_name = name.into();
        registration.zone_name = zone.map(str::to_owned);
        registration.filter_servers = Some(vec!["filter".into()]);
        table.register(registration).unwrap();
    }
    let mut route = table.route(&Topic::new("T"), false, NOW).unwrap();
    assert_eq!(route.filter_server_table.len(), 4);
    table.keep_zone(&mut route, "HERE");
    let names: Vec<_> = route.broker_datas.iter().map(|group| group.broker_name.as_str()).collect();
    assert_eq!(names, ["a", "c"]);
    let queues: Vec<_> = route.queue_datas.iter().map(|queue| queue.broker_name.as_str()).collect();
    assert_eq!(queues, ["a", "c"]);
    assert_eq!(route.filter_server_table.len(), 2);
}

#[test]
fn a_group_that_spans_zones_stays_in_the_route_of_each() {
    let zones_with_queues = |table: &RouteTable| {
        let has_queues = |zone: &&str| {
            let mut route = table.route(&Topic::new("T"), false, NOW).unwrap();
            table.keep_zone(&mut route, zone);
            !route.queue_datas.is_empty()
        };
        ["a", "b", "c", "d"].into_iter().filter(has_queues).collect::<String>()
    };
    for (term, without_b) in [(6, "abc"), (0, "ac")] {
        let in_zone = |id, address, zone: &str| Registration {
            zone_name: Some(zone.into()),
            ..replica(id, address, term, None)
        };
        let mut table = RouteTable::default();
        for (id, name) in [(0, "a"), (2, "b"), (3, "c")] {
            table.register(in_zone(id, name, name)).unwrap();
        }
        assert_eq!(zones_with_queues(&table), "abc");
        assert_eq!(table.cluster_info().broker_addr_table["broker"].zone_name.as_deref(), Some("a"));
        table.unregister("broker", &member("b"), NOW);
        assert_eq!(zones_with_queues(&table), without_b, "term {term}");
        table.register(in_zone(2, "b", "d")).unwrap();
        assert_eq!(zones_with_queues(&table), "acd");
    }
}

#[test]
fn static_topics_are_part_of_the_route() {
    let mut table = RouteTable::default();
    let mut registration = registration(0, "m", &["T", "U"]);
    let mapping = TopicQueueMappingInfo {
        bname: Some("broker".into()),
        topic: Some(Topic::new("T")),
        total_queues: 4,
        ..TopicQueueMappingInfo::default()
    };
    registration.table.topic_queue_mapping_info_map.insert(Topic::new("T"), mapping.clone());
    table.register(registration).unwrap();
    let route = table.route(&Topic::new("T"), false, NOW).unwrap();
    assert_eq!(route.topic_queue_mapping_by_broker, Some(BTreeMap::from([("broker".into(), mapping)])));
    assert_eq!(table.route(&Topic::new("U"), false, NOW).unwrap().topic_queue_mapping_by_broker, None);
}
