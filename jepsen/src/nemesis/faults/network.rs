//! Network faults, as rules of the switch.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tokio::time::sleep;

use crate::cluster::Hosts;
use crate::host::net::{Effect, HostId, Rule};
use crate::model::plan::{Fault, Kind, Target};
use crate::model::text::names;
use crate::nemesis::context::Context;
use crate::nemesis::journal::Active;

/// The rules of a fault, and its description.
struct Cuts {
    rules: Vec<Rule>,
    /// The replicas that count as unavailable meanwhile.
    impaired: BTreeSet<usize>,
    text: String,
}

/// Returns the rules of a network fault.
fn cuts(
    kind: Kind,
    hosts: &Hosts,
    voters: &[usize],
    chosen: usize,
    leader: Option<usize>,
    random: &mut fastrand::Rng,
) -> Option<Cuts> {
    let all: BTreeSet<HostId> = hosts.brokers().collect();
    let others = |of: &BTreeSet<HostId>| -> BTreeSet<HostId> { all.difference(of).copied().collect() };
    let one = BTreeSet::from([chosen]);
    let clients = BTreeSet::from([hosts.rust(), hosts.java()]);
    let namesrvs: BTreeSet<HostId> = hosts.namesrvs().collect();
    let everyone: BTreeSet<HostId> = all.iter().chain(&clients).chain(&namesrvs).copied().collect();
    let both = |a: &BTreeSet<HostId>, b: &BTreeSet<HostId>, effect: Effect| {
        vec![Rule { from: a.clone(), to: b.clone(), effect }, Rule { from: b.clone(), to: a.clone(), effect }]
    };
    let cut = |side: &BTreeSet<HostId>| both(side, &others(side), Effect::Drop);
    let minority = (voters.len() - 1) / 2;
    let mut shuffled = voters.to_vec();
    random.shuffle(&mut shuffled);
    let side_with = |leader: usize, count: usize| -> BTreeSet<HostId> {
        let rest = shuffled.iter().copied().filter(|node| *node != leader).take(count - 1);
        std::iter::once(leader).chain(rest).collect()
    };
    let (none, bucket) = (BTreeSet::new(), BTreeSet::from([hosts.bucket()]));
    Some(match kind {
        Kind::Halves => {
            let side: BTreeSet<HostId> = shuffled.iter().copied().take(minority.max(1)).collect();
            Cuts {
                rules: cut(&side),
                text: format!("{} isolated from the other replicas", names(&side)),
                impaired: side,
            }
        }
        Kind::LeaderMinority => {
            let side = side_with(leader?, minority.max(1));
            Cuts {
                rules: cut(&side),
                text: format!("{} (leader's side) isolated from the majority", names(&side)),
                impaired: side,
            }
        }
        Kind::LeaderMajority => {
            let side = side_with(leader?, voters.len() - minority);
            let rest: BTreeSet<HostId> = voters.iter().copied().filter(|node| !side.contains(node)).collect();
            Cuts {
                rules: cut(&rest),
                text: format!("{} isolated from the leader's majority", names(&rest)),
                impaired: rest,
            }
        }
        Kind::Ring => {
            // Each sees its neighbours: a majority, and a different one for each.
            let count = shuffled.len();
            let mut rules = Vec::new();
            for (at, node) in shuffled.iter().enumerate() {
                let far = (2..count - 1).map(|step| shuffled[(at + step) % count]).collect();
                rules.push(Rule { from: BTreeSet::from([*node]), to: far, effect: Effect::Drop });
            }
            Cuts { rules, impaired: none, text: format!("ring of {}", names(&shuffled)) }
        }
        Kind::Bridge => {
            let middle = shuffled[0];
            let (left, right) = shuffled[1..].split_at((shuffled.len() - 1) / 2);
            let (left, right): (BTreeSet<_>, BTreeSet<_>) =
                (left.iter().copied().collect(), right.iter().copied().collect());
            let text =
                format!("{} isolated from {}; n{middle} reaches both sides", names(&left), names(&right));
            Cuts { rules: both(&left, &right, Effect::Drop), impaired: none, text }
        }
        Kind::OneWayIn => Cuts {
            rules: vec![Rule { from: others(&one), to: one.clone(), effect: Effect::Drop }],
            text: format!("frames from other replicas to n{chosen} dropped"),
            impaired: one,
        },
        Kind::OneWayOut => Cuts {
            rules: vec![Rule { from: one.clone(), to: others(&one), effect: Effect::Drop }],
            text: format!("frames from n{chosen} to other replicas dropped"),
            impaired: one,
        },
        Kind::DropResponse => {
            // Followers exchange no traffic.
            let peer = match leader {
                Some(leader) if leader != chosen => leader,
                _ => *shuffled.iter().find(|node| **node != chosen)?,
            };
            Cuts {
                rules: vec![Rule { from: one.clone(), to: BTreeSet::from([peer]), effect: Effect::Drop }],
                text: format!("frames from n{chosen} to n{peer} dropped"),
                impaired: one,
            }
        }
        Kind::FromClients => Cuts {
            rules: both(&one, &clients, Effect::Drop),
            text: format!("n{chosen} isolated from clients"),
            impaired: one,
        },
        Kind::RefuseClients => Cuts {
            rules: both(&one, &clients, Effect::Refuse),
            text: format!("connections between n{chosen} and clients reset"),
            impaired: one,
        },
        Kind::FromOutside => Cuts {
            rules: both(&one, &(&clients | &namesrvs), Effect::Drop),
            text: format!("n{chosen} isolated from clients and name servers"),
            impaired: one,
        },
        Kind::FromNamesrvs => Cuts {
            rules: both(&one, &namesrvs, Effect::Drop),
            text: format!("n{chosen} isolated from name servers"),
            impaired: none,
        },
        Kind::Refuse => Cuts {
            rules: both(&one, &others(&one), Effect::Refuse),
            text: format!("connections between n{chosen} and other replicas reset"),
            impaired: one,
        },
        Kind::Loss => {
            let share = f64::from(random.u32(1..=20)) / 100.0;
            let rules = vec![Rule { from: everyone.clone(), to: everyone, effect: Effect::Lose { share } }];
            Cuts { rules, impaired: all, text: format!("{:.0}% frame loss", share * 100.0) }
        }
        Kind::LightLoss => {
            let rule = |effect| Rule { from: everyone.clone(), to: everyone.clone(), effect };
            let rules =
                vec![rule(Effect::Lose { share: 0.01 }), rule(Effect::Delay { ms: 0, jitter_ms: 20 })];
            Cuts { rules, impaired: none, text: "1% frame loss, up to 20 ms delay".into() }
        }
        Kind::Delay => {
            let (ms, jitter_ms) = (random.u64(5..60), random.u64(5..60));
            let effect = Effect::Delay { ms, jitter_ms };
            let rules = vec![Rule { from: all.clone(), to: all.clone(), effect }];
            Cuts {
                rules,
                impaired: all,
                text: format!("{ms} to {} ms delay between replicas", ms + jitter_ms),
            }
        }
        Kind::Duplicate => {
            let share = f64::from(random.u32(5..=50)) / 100.0;
            let effect = Effect::Duplicate { share };
            let rules = vec![Rule { from: everyone.clone(), to: everyone, effect }];
            Cuts { rules, impaired: none, text: format!("{:.0}% of frames duplicated", share * 100.0) }
        }
        Kind::Reorder => {
            let (share, ms) = (f64::from(random.u32(5..=30)) / 100.0, random.u64(1..20));
            let effect = Effect::Reorder { share, ms };
            let rules = vec![Rule { from: everyone.clone(), to: everyone, effect }];
            Cuts { rules, impaired: all, text: format!("{:.0}% of frames delayed by {ms} ms", share * 100.0) }
        }
        Kind::SlowLink => {
            let bytes = random.u64(60_000..250_000);
            Cuts {
                rules: both(&one, &others(&one), Effect::Slow { bytes }),
                text: format!("{bytes} bytes/s between n{chosen} and other replicas"),
                impaired: one,
            }
        }
        Kind::BucketDown => {
            let (effect, how) =
                if random.bool() { (Effect::Drop, "dropped") } else { (Effect::Refuse, "refused") };
            Cuts {
                rules: both(&all, &bucket, effect),
                impaired: none,
                text: format!("requests to the bucket {how}"),
            }
        }
        Kind::BucketSlow => {
            let bytes = random.u64(10_000..100_000);
            let text = format!("{bytes} bytes/s between replicas and the bucket");
            Cuts { rules: both(&all, &bucket, Effect::Slow { bytes }), impaired: none, text }
        }
        Kind::BucketLostResponse => Cuts {
            rules: vec![Rule { from: bucket, to: all, effect: Effect::Drop }],
            impaired: none,
            text: "responses of the bucket dropped".into(),
        },
        _ => return None,
    })
}

/// Returns the pairs of voters between which the rules drop all frames.
fn cut_links(rules: &[Rule], voters: &[usize]) -> BTreeSet<(usize, usize)> {
    let links = voters.iter().flat_map(|from| voters.iter().map(|to| (*from, *to)));
    let is_cut = |(from, to): &(usize, usize)| {
        rules
            .iter()
            .any(|rule| rule.effect == Effect::Drop && rule.from.contains(from) && rule.to.contains(to))
    };
    links.filter(is_cut).collect()
}

/// Applies the rules of a network fault for its duration.
pub(crate) async fn cut(
    context: &Context,
    fault: Fault,
    leader: Option<usize>,
    random: &mut fastrand::Rng,
    active: &mut Active,
) -> Result<()> {
    let voters: Vec<usize> = (0..context.cluster.options.nodes).collect();
    let chosen = match fault.target {
        Target::Leader => leader.unwrap_or(0),
        // Followers rarely contact the name servers.
        _ if fault.kind == Kind::FromNamesrvs => leader.unwrap_or(0),
        Target::Follower => {
            let followers: Vec<_> = voters.iter().copied().filter(|node| Some(*node) != leader).collect();
            followers[random.usize(..followers.len())]
        }
        _ => random.usize(..voters.len()),
    };
    let hosts = context.cluster.layout.hosts();
    let cuts = cuts(fault.kind, &hosts, &voters, chosen, leader, random);
    let mut cuts = cuts.context("the group has no leader")?;
    active.cut_links = cut_links(&cuts.rules, &voters);
    for side in cuts.rules.iter_mut().flat_map(|rule| [&mut rule.from, &mut rule.to]) {
        *side = side.iter().map(|node| context.cluster.layout.placement.host(*node)).collect();
    }
    active.text = cuts.text;
    active.hit_leader = leader.is_some_and(|leader| cuts.impaired.contains(&leader));
    // A master keeps serving without its slave.
    let is_between = !matches!(fault.kind, Kind::FromClients | Kind::Loss | Kind::Reorder);
    active.impaired = if context.is_pair() && is_between { BTreeSet::new() } else { cuts.impaired };
    context.journal.begin(fault.kind, active);
    context.cuts.update(|count| count + 1);
    let numbers = context.cluster.net.switch.add(cuts.rules);
    sleep(Duration::from_millis(fault.for_ms)).await;
    let counts = context.cluster.net.switch.remove(&numbers);
    context.cuts.update(|count| count - 1);
    let (seen, met) = counts.iter().fold((0, 0), |(seen, met), one| (seen + one.seen, met + one.met));
    active.text += &format!("; {met} of {seen} frames affected");
    ensure!(met > 0, "no frame was affected");
    Ok(())
}
