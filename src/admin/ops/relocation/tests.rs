use std::collections::{BTreeMap, BTreeSet};

use super::new_host::adapt;
use super::plan::{Goal, Group, Move, Replica, plan};

/// Each word is a group, each letter a host, and the first one leads. `zones` has a letter for each host, from `a` on.
fn groups(layout: &str, zones: &str) -> Vec<Group> {
    let group = |(index, hosts): (usize, &str)| {
        let replicas = hosts
            .chars()
            .enumerate()
            .map(|(at, host)| Replica { is_leader: at == 0, ..replica(host, zones) });
        Group { name: index.to_string(), replicas: replicas.collect(), standbys: Vec::new() }
    };
    layout.split(' ').enumerate().map(group).collect()
}

fn replica(host: char, zones: &str) -> Replica {
    let zone = zones.chars().nth(host as usize - 'a' as usize).map(String::from);
    Replica { host: host.into(), zone, ..Replica::default() }
}

fn add(hosts: &str) -> Goal {
    Goal::Add(hosts.chars().map(String::from).collect())
}

fn empty(host: &str, to: Option<&str>) -> Goal {
    Goal::Empty { host: host.into(), to: to.map(str::to_owned) }
}

fn shown(groups: &[Group], goal: &Goal) -> String {
    let show = |Move { group, from, to }| {
        format!("{group}:{}>{}", Option::unwrap_or_default(from), Option::unwrap_or_default(to))
    };
    plan(groups, goal)
        .map_or_else(|error| error, |moves| Vec::from_iter(moves.into_iter().map(show)).join(" "))
}

fn loads(groups: &[Group]) -> BTreeMap<String, usize> {
    let mut loads = BTreeMap::new();
    for replica in groups.iter().flat_map(|group| &group.replicas) {
        *loads.entry(replica.host.clone()).or_default() += 1;
    }
    loads
}

/// Takes single steps of random groups, and plans again after each, as a command does that is always interrupted.
/// Returns the number of added replicas.
fn carry_out(groups: &mut [Group], goal: &Goal, zones: &str, random: &mut fastrand::Rng) -> usize {
    let (sizes, mut added) = (Vec::from_iter(groups.iter().map(|group| group.replicas.len())), 0);
    for _ in 0..1000 {
        let mut moves = plan(groups, goal).unwrap();
        let mut seen = BTreeSet::new();
        moves.retain(|it| seen.insert(it.group.clone()));
        let Some(Move { group, from, to }) = random.choice(moves) else {
            assert_eq!(Vec::from_iter(groups.iter().map(|group| group.replicas.len())), sizes);
            return added;
        };
        let index: usize = group.parse().unwrap();
        let replicas = &mut groups[index].replicas;
        if let Some(to) = to {
            assert!(replicas.iter().all(|replica| replica.host != to));
            replicas.push(replica(to.chars().next().unwrap(), zones));
            added += 1;
        } else {
            replicas.retain(|replica| Some(&replica.host) != from.as_ref());
        }
        assert!((sizes[index]..=sizes[index] + 1).contains(&replicas.len()));
    }
    panic!("the moves do not end: {groups:?}");
}

#[test]
fn plans_are_short_and_move_followers() {
    for (layout, goal, expected) in [
        ("abc bca cab", add("de"), "0:b>d 1:a>e 2:c>d"),
        ("abc bca cab", add("d"), "0:b>d 1:a>d"),
        ("abc bca cab", add("a"), ""),
        ("abc", add("d"), ""),
        ("abcd bca cab", add("d"), "0:b> 1:a>d"),
        ("ab ab a a", add("d"), ""),
        ("adc bce dab", empty("a", None), "0:a>e 2:a>c"),
        ("adce bce dab", empty("a", None), "0:a> 2:a>c"),
        ("abc bca", empty("b", Some("f")), "0:b>f 1:b>f"),
        ("abcf cfa", empty("b", Some("f")), "0:b>"),
        ("abc ac", Goal::Rejoin("b".into()), "1:>b"),
    ] {
        assert_eq!(shown(&groups(layout, ""), &goal), expected, "{layout} {goal:?}");
    }
}

#[test]
fn a_plan_that_would_weaken_a_group_is_rejected() {
    for (layout, goal, expected) in [
        ("abc bca", empty("a", None), "every other host already has a replica of 0"),
        ("abc bca", empty("a", Some("b")), "b already has a replica of 0"),
        ("abc de", empty("d", None), "1 has fewer than 3 replicas"),
    ] {
        let error = shown(&groups(layout, ""), &goal);
        assert!(error.starts_with(expected), "{error}");
    }
    let mut with_standby = groups("abc bcd", "");
    with_standby[0].standbys.push(replica('d', ""));
    assert!(shown(&with_standby, &empty("d", None)).starts_with("d has a standby of 0"));
    assert!(shown(&with_standby, &empty("a", None)).starts_with("every other host"));
}

#[test]
fn a_host_that_is_down_gets_no_replica_and_rejoins_where_it_must() {
    let mut layout = groups("abc bcd bce bce", "");
    layout[1].replicas[2].problem = Some("down".into());
    assert_eq!(shown(&layout, &empty("a", None)), "0:a>e");
    assert_eq!(shown(&layout, &Goal::Rejoin("d".into())), "1:d>d");
}

#[test]
fn a_group_keeps_one_replica_in_each_zone() {
    let mut random = fastrand::Rng::with_seed(0);
    let (zones, mut layout) = ("xyzxy", groups("abc bca cab abc", "xyzxy"));
    for goal in [add("de"), empty("a", None)] {
        assert!(carry_out(&mut layout, &goal, zones, &mut random) > 0);
        for group in &layout {
            assert_eq!(BTreeSet::from_iter(group.replicas.iter().map(|it| &it.zone)).len(), 3, "{layout:?}");
        }
    }
}

#[test]
fn interrupted_commands_reach_their_goal() {
    let seed = std::env::var("QUORATE_SEED").ok().and_then(|seed| seed.parse().ok());
    for seed in seed.map_or(0..300, |seed: u64| seed..seed + 1) {
        eprintln!("QUORATE_SEED={seed}");
        let mut random = fastrand::Rng::with_seed(seed);
        let mut hosts = Vec::from_iter("abcdef".chars().take(random.usize(3..=6)));
        let layout = Vec::from_iter((0..random.usize(1..=8)).map(|_| {
            random.shuffle(&mut hosts);
            String::from_iter(&hosts[..if hosts.len() >= 5 && random.bool() { 5 } else { 3 }])
        }));
        let mut layout = groups(&layout.join(" "), "");

        let new = &"xyz"[..random.usize(1..=3)];
        let added = carry_out(&mut layout, &add(new), "", &mut random);
        let after = loads(&layout);
        let of_new =
            Vec::from_iter(new.chars().map(|host| after.get(&host.to_string()).copied().unwrap_or(0)));
        let busiest =
            after.iter().filter(|(host, _)| !new.contains(*host)).map(|(_, load)| *load).max().unwrap();
        assert!(of_new.iter().all(|load| busiest <= load + 1), "{after:?}");
        assert_eq!(added, of_new.iter().sum::<usize>(), "a replica moved twice");

        let (host, load) = random.choice(after).unwrap();
        let goal = empty(&host, random.bool().then_some("w"));
        if plan(&layout, &goal).is_ok() {
            assert_eq!(carry_out(&mut layout, &goal, "", &mut random), load);
            assert!(!loads(&layout).contains_key(&host));
        }
    }
}

#[test]
fn a_new_host_inherits_the_settings_of_another() {
    let file = "# On 10.0.0.1.\nbrokerIP1=10.0.0.1\n dLegerSelfId = n0\npreferredLeaderIds=n0\nadvertisedAddress=10.0.0.1:1\n\
                trustedProxies=10.0.0.11,110.0.0.1\nnamesrvAddr=10.0.0.1:9876;\\\n  10.0.0.2:9876\n#dLegerSelfId=n7\n";
    let keys = [
        ("dLegerSelfId", Some("n3".into())),
        ("namesrvAddr", Some("10.0.0.1:9".into())),
        ("preferredLeaderIds", None),
    ];
    assert_eq!(
        adapt(file, ("10.0.0.1", "mq4"), &keys),
        "# On mq4.\nbrokerIP1=mq4\ndLegerSelfId=n3\nadvertisedAddress=mq4:1\ntrustedProxies=10.0.0.11,110.0.0.1\n\
         namesrvAddr=10.0.0.1:9\n#dLegerSelfId=n7\n"
    );
}
