//! Terms and routes: one leader a term, and name servers that follow the terms.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Findings;
use crate::model::history::{Kind, Op, Value};
use crate::model::plan;
use crate::model::text::names;
use crate::model::window::Window;

/// How late a route may be.
const ROUTE_LIMIT: Duration = Duration::from_secs(2);
/// For how many seconds a fault that is over may still hold a route up, least and most: connections that were cut try again after as long
/// as they have tried.
const AFTERMATH: (f64, f64) = (5.0, 15.0);

/// What a replica said of itself at a moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Sample {
    pub(crate) time: Duration,
    pub(crate) node: usize,
    pub(crate) term: u64,
    pub(crate) leads: bool,
    pub(crate) committed: u64,
    pub(crate) applied: u64,
    pub(crate) last: u64,
    /// The process, so that a restart is seen.
    pub(crate) pid: u32,
}

/// What was counted.
#[derive(Debug, Default, Clone, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Counts {
    pub(crate) terms: usize,
    pub(crate) leader_changes: usize,
    /// Seconds from when a replica was first seen to lead to when each name server said so.
    pub(crate) route_delays: Vec<f64>,
    /// Those that took too long.
    #[serde(skip)]
    late: Vec<Late>,
}

/// A name server that named a leader late.
#[derive(Debug, Clone)]
struct Late {
    namesrv: usize,
    leader: usize,
    /// In seconds: when the replica was first seen to lead, and when the name server said so.
    since: f64,
    until: f64,
}

/// Returns who led in each term up to the last one that was seen until some time, by what the replicas printed, and when it was first
/// seen to lead.
fn leaders(
    printed: &[(u64, usize)],
    samples: &[Sample],
    until: Duration,
) -> BTreeMap<u64, (usize, Option<Duration>)> {
    let mut leaders: BTreeMap<_, _> =
        printed.iter().map(|(term, node)| (*term, (*node, None::<Duration>))).collect();
    for sample in samples.iter().filter(|sample| sample.leads) {
        let (_, since) = leaders.entry(sample.term).or_insert((sample.node, None));
        since.get_or_insert(sample.time);
    }
    let seen = samples.iter().filter(|sample| sample.leads && sample.time <= until);
    let last = seen.map(|sample| sample.term).max();
    // By the term, as some leaders were printed and never seen.
    leaders.retain(|term, _| Some(*term) <= last);
    leaders
}

/// `printed` is who led in which term, by what the replicas say in their logs. Terms that began after `until`, when nobody watches the
/// routes any more, neither count nor explain a route.
pub(crate) fn check(
    printed: &[(u64, usize)],
    samples: &[Sample],
    until: Duration,
    ops: &[Op],
    namesrvs: usize,
    findings: &mut Findings,
) -> Counts {
    let mut by_term: BTreeMap<u64, BTreeSet<usize>> = BTreeMap::new();
    for (term, node) in printed {
        by_term.entry(*term).or_default().insert(*node);
    }
    let mut last: BTreeMap<usize, &Sample> = BTreeMap::new();
    // One that has just started does not say yet.
    for sample in samples.iter().filter(|sample| sample.term > 0) {
        if sample.leads {
            by_term.entry(sample.term).or_default().insert(sample.node);
        }
        if let Some(before) = last.insert(sample.node, sample) {
            if sample.term < before.term {
                let text = format!("n{}: term {} after {}", sample.node, sample.term, before.term);
                findings.add("term went back", text);
            }
            if sample.pid == before.pid && sample.committed < before.committed {
                let text =
                    format!("n{}: commit index {} after {}", sample.node, sample.committed, before.committed);
                findings.add("commit went back", text);
            }
        }
        // A replica that was wiped knows what is committed before it has the snapshot, and with it any log.
        let has_log = sample.last > 0;
        if sample.applied > sample.committed || (has_log && sample.committed > sample.last) {
            let Sample { time, node, term, committed, applied, last, .. } = sample;
            let text = format!(
                "n{node} at {time:.1?}, term {term}: applied {applied}, committed {committed}, last {last}"
            );
            findings.add("applied, committed and last entry are not in order", text);
        }
    }
    for (term, nodes) in &by_term {
        if nodes.len() > 1 {
            findings.add("two leaders in one term", format!("term {term}: {}", names(nodes)));
        }
    }
    let leaders = leaders(printed, samples, until);
    let mut counts =
        Counts { terms: leaders.len(), leader_changes: leaders.len().saturating_sub(1), ..Counts::default() };
    for namesrv in 0..namesrvs {
        check_namesrv(&leaders, ops, namesrv, &mut counts, findings);
    }
    counts
}

/// Counts a snapshot that a replica is installing as the end of its log. The commit index rises before the log is replaced.
pub(crate) fn include_snapshots(samples: &mut [Sample], node: usize, log: &str) {
    let index = |line: &str| -> Option<u64> {
        let (_, term_and_index) = line.split_once("installing a snapshot last=")?;
        term_and_index.split(['.', ' ']).nth(1)?.parse().ok()
    };
    let installed: BTreeSet<u64> = log.lines().filter_map(index).collect();
    for sample in
        samples.iter_mut().filter(|sample| sample.node == node && installed.contains(&sample.committed))
    {
        sample.last = sample.last.max(sample.committed);
    }
}

/// Returns the samples without those of a replica that may have run on a stale store, whose term is older by design.
pub(crate) fn without_stale(samples: &[Sample], windows: &[Window]) -> Vec<Sample> {
    let stale: Vec<_> = windows
        .iter()
        .filter(|window| matches!(window.fault.kind, plan::Kind::StaleStore | plan::Kind::OldImage))
        .collect();
    let is_stale = |sample: &Sample| {
        stale.iter().any(|window| {
            window.victims.contains(&sample.node)
                && (window.start..=window.stop).contains(&sample.time.as_secs_f64())
        })
    };
    samples.iter().filter(|sample| !is_stale(sample)).cloned().collect()
}

/// A name server's masters must be the leaders in the order of their terms; some may be left out.
fn check_namesrv(
    leaders: &BTreeMap<u64, (usize, Option<Duration>)>,
    ops: &[Op],
    namesrv: usize,
    counts: &mut Counts,
    findings: &mut Findings,
) {
    let mut known = 0;
    for op in ops.iter().filter(|op| op.kind == Kind::Ok && op.node == u32::try_from(namesrv).ok()) {
        let Value::Element(master) = op.value else { continue };
        let is_it = |node: usize| node as u64 == master;
        let next = leaders.range(known + 1..).find(|(_, (node, _))| is_it(*node));
        match next {
            Some((term, _)) => {
                // It may have led before, but not long enough for name servers to hear of it; and they may hear before it is seen to lead.
                let seen =
                    |since: &Option<Duration>| since.is_none_or(|since| since <= op.time + ROUTE_LIMIT);
                let newest = leaders
                    .range(known + 1..)
                    .take_while(|(_, (_, since))| seen(since))
                    .filter(|(_, (node, _))| is_it(*node))
                    .last();
                known = *term;
                let Some((_, (leader, Some(since)))) = newest else { continue };
                let delay = op.time.saturating_sub(*since);
                counts.route_delays.push(delay.as_secs_f64());
                if delay > ROUTE_LIMIT {
                    let (since, until) = (since.as_secs_f64(), op.time.as_secs_f64());
                    counts.late.push(Late { namesrv, leader: *leader, since, until });
                }
            }
            None => findings.add(
                "route went back",
                format!(
                    "s{namesrv} routed to n{master} at {:.1} s, which led no term after {known}",
                    op.time.as_secs_f64()
                ),
            ),
        }
    }
}

/// Routes must follow within two seconds, unless a fault stands between just then, or the disk that all share does not answer.
pub(crate) fn check_delays(
    counts: &Counts,
    windows: &[Window],
    stalls: &[(f64, f64)],
    findings: &mut Findings,
) {
    use plan::Kind::{Kill, Promote, RollingRestart, Stop, Transfer};
    let stands_between = |window: &&Window| {
        !matches!(window.fault.kind, Kill | Stop | Transfer | RollingRestart | Promote)
            && !window.text.is_empty()
    };
    let faults = windows.iter().filter(stands_between).map(|window| {
        let (least, most) = AFTERMATH;
        (window.start, window.stop + (window.stop - window.start).clamp(least, most))
    });
    let excuses: Vec<(f64, f64)> = faults.chain(stalls.iter().copied()).collect();
    for Late { namesrv, leader, since, until } in &counts.late {
        if !excuses.iter().any(|(start, stop)| start < until && stop > since) {
            let text =
                format!("n{leader} became leader at {since:.1} s; s{namesrv} routed to it at {until:.1} s");
            findings.add("late route", text);
        }
    }
}

/// Notes why name servers did not name the leader when the faults were over, unless the disk that all share did not answer while that was
/// waited for, from `start` to `stop` in seconds.
pub(crate) fn check_last(
    error: &anyhow::Error,
    (start, stop): (f64, f64),
    stalls: &[(f64, f64)],
    findings: &mut Findings,
) {
    if !stalls.iter().any(|(began, ended)| *began < stop && *ended > start) {
        findings.add("late route", format!("{error:#}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn window(kind: plan::Kind, start: f64, stop: f64) -> Window {
        Window { text: "n0".into(), ..Window::of(kind, start, stop) }
    }

    #[test]
    fn only_the_replica_with_the_stale_store_is_exempt_from_the_term_check() {
        let sample = |(second, node)| {
            let time = Duration::from_secs(second);
            Sample { time, node, term: 1, leads: false, committed: 1, applied: 1, last: 1, pid: 1 }
        };
        let samples = [(5, 0), (15, 0), (15, 1), (25, 0)].map(sample);
        let kept =
            |kind| without_stale(&samples, &[Window { victims: [0].into(), ..window(kind, 10.0, 20.0) }]);
        assert_eq!(kept(plan::Kind::StaleStore), [(5, 0), (15, 1), (25, 0)].map(sample));
        assert_eq!(kept(plan::Kind::Kill), samples);
    }

    #[test]
    fn only_its_own_snapshot_lets_a_replica_commit_beyond_its_log() {
        for (node, committed, is_valid) in [(4, 5186, true), (3, 5186, false), (4, 5187, false)] {
            let time = Duration::ZERO;
            let mut samples =
                [Sample { time, node, term: 9, leads: false, committed, applied: 5007, last: 5015, pid: 1 }];
            include_snapshots(&mut samples, 4, "installing a snapshot last=9.5186 position=15728640");
            let mut findings = Findings::default();
            check(&[], &samples, time, &[], 1, &mut findings);
            assert_eq!(findings.0.is_empty(), is_valid, "{node} {committed}");
        }
    }

    /// Checks replicas that lead from some second on, each in the next term, and a name server that names them, until second 100.
    fn checked(leaders: &[(u64, usize)], named: &[(u64, u64)]) -> (Counts, Findings) {
        let leads = |(term, (second, node)): (u64, &(u64, usize))| Sample {
            time: Duration::from_secs(*second),
            node: *node,
            term,
            leads: true,
            committed: 1,
            applied: 1,
            last: 1,
            pid: 1,
        };
        let samples: Vec<_> = (1..).zip(leaders).map(leads).collect();
        let names = |(second, node): &(u64, u64)| Op {
            index: 0,
            kind: Kind::Ok,
            process: Some(0),
            f: "route",
            value: Value::Element(*node),
            time: Duration::from_secs(*second),
            node: Some(0),
        };
        let ops: Vec<_> = named.iter().map(names).collect();
        let mut findings = Findings::default();
        let counts = check(&[], &samples, Duration::from_secs(100), &ops, 1, &mut findings);
        (counts, findings)
    }

    fn anomalies(leaders: &[(u64, usize)], named: &[(u64, u64)], windows: &[Window]) -> Vec<&'static str> {
        let (counts, mut findings) = checked(leaders, named);
        check_delays(&counts, windows, &[], &mut findings);
        findings.0.into_keys().collect()
    }

    #[test]
    fn only_a_fault_at_that_time_excuses_a_late_route() {
        let (leaders, named) = ([(1, 0), (50, 1)], [(1, 0), (58, 1)]);
        let cut = |start, stop| [window(plan::Kind::FromNamesrvs, start, stop)];
        assert_eq!(anomalies(&leaders, &named, &[]), ["late route"]);
        assert_eq!(anomalies(&leaders, &named, &cut(10.0, 20.0)), ["late route"]);
        assert_eq!(anomalies(&leaders, &named, &cut(70.0, 80.0)), ["late route"]);
        assert_eq!(anomalies(&leaders, &named, &cut(45.0, 55.0)), Vec::<&str>::new());
        assert_eq!(anomalies(&leaders, &named, &cut(35.0, 47.0)), Vec::<&str>::new());
        assert_eq!(anomalies(&leaders, &named, &[window(plan::Kind::Kill, 49.0, 57.0)]), ["late route"]);
    }

    #[test]
    fn a_leader_that_no_name_server_heard_of_does_not_make_its_next_term_late() {
        let leaders = [(1, 0), (20, 1), (21, 2), (50, 1)];
        assert_eq!(anomalies(&leaders, &[(1, 0), (22, 2), (51, 1)], &[]), Vec::<&str>::new());
        assert_eq!(anomalies(&leaders, &[(1, 0), (51, 1)], &[]), Vec::<&str>::new());
    }

    #[test]
    fn who_leads_in_the_end_does_not_explain_a_route_that_went_back() {
        let (counts, findings) = checked(&[(1, 0), (50, 1), (101, 0)], &[(1, 0), (51, 1), (60, 0)]);
        assert_eq!(findings.0.into_keys().collect::<Vec<_>>(), ["route went back"]);
        assert_eq!((counts.terms, counts.leader_changes), (2, 1));
    }

    #[test]
    fn a_disk_that_does_not_answer_excuses_late_routes_in_the_end() {
        let is_good = |stalls: &[(f64, f64)]| {
            let mut findings = Findings::default();
            check_last(&anyhow::anyhow!("s0 names nobody"), (40.0, 55.0), stalls, &mut findings);
            findings.0.is_empty()
        };
        assert!(!is_good(&[]));
        assert!(!is_good(&[(20.0, 30.0)]));
        assert!(is_good(&[(39.0, 52.0)]));
    }
}
