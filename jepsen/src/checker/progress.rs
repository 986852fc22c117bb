//! Progress: as long as a majority is well, somebody is acknowledged every few seconds.

use std::time::Duration;

use super::Findings;
use crate::model::history::Kind;
use crate::model::window::{Stalls, Window};

/// How long nobody may be acknowledged while a majority is well.
pub(crate) const STALL_MAX: f64 = 10.0;

/// Seconds from the begin of each fault that hit the leader, or the group as a whole, to the first acknowledgement of a
/// send that began after it.
pub(crate) fn recovery_times(
    sends: &[(f64, f64)],
    windows: &[Window],
) -> Vec<(crate::model::plan::Kind, f64)> {
    let hit = windows.iter().filter(|window| {
        (window.hit_leader || window.fault.kind.is_of_the_group()) && window.ineffective.is_none()
    });
    hit.filter_map(|window| {
        let start = window.leader_hit_at.unwrap_or(window.start);
        let first = sends.iter().filter(|(began, _)| *began >= start).map(|(_, acked)| *acked);
        let first = first.min_by(f64::total_cmp)?;
        Some((window.fault.kind, first - start))
    })
    .collect()
}

/// Returns when each acknowledged send began and was acknowledged, of sends that ended at a time, took so long and ended
/// so; in seconds.
pub(crate) fn acknowledged(sends: &[(f64, f64, Kind)]) -> Vec<(f64, f64)> {
    let acked = sends.iter().filter(|(.., kind)| *kind == Kind::Ok);
    acked.map(|(at, took, _)| (at - took, *at)).collect()
}

pub(crate) fn check(
    sends: &[(f64, f64)],
    (windows, stalls): (&[Window], &Stalls),
    voters: usize,
    from: Duration,
    to: Duration,
    findings: &mut Findings,
) -> f64 {
    let mut times: Vec<f64> = sends.iter().map(|(_, acked)| *acked).collect();
    times.push(from.as_secs_f64());
    times.push(to.as_secs_f64());
    times.sort_by(f64::total_cmp);
    let mut longest = 0.0;
    for pair in times.windows(2) {
        let (start, stop) = (pair[0], pair[1]);
        if start < from.as_secs_f64() || stop > to.as_secs_f64() {
            continue;
        }
        let well = longest_well(start, stop, (windows, stalls), voters);
        longest = f64::max(longest, well);
        if well > STALL_MAX {
            let faults: Vec<_> = windows
                .iter()
                .filter(|window| window.start < stop && window.stop > start)
                .map(|window| format!("{} {}", window.fault.kind.name(), window.text))
                .collect();
            findings.add(
                "stalled",
                format!(
                    "no send was acknowledged from {start:.1} to {stop:.1} s; faults: {}",
                    faults.join("; ")
                ),
            );
        }
    }
    longest
}

/// A write through a replica after the last fault: when it began, and when it was acknowledged or given up; in seconds.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LastWrite {
    pub(crate) node: usize,
    pub(crate) start: f64,
    pub(crate) stop: f64,
}

/// Checks that everybody can write through each replica when the faults are over.
pub(crate) fn check_last(writes: &[LastWrite], stalls: &Stalls, findings: &mut Findings) {
    for LastWrite { node, start, stop } in writes {
        if longest_well(*start, *stop, (&[], stalls), 1) > STALL_MAX {
            let text = format!(
                "after the last fault no write through n{node} was acknowledged from {start:.1} to {stop:.1} s"
            );
            findings.add("stalled", text);
        }
    }
}

/// Returns when something could be expected again of a fault's victims, or of who took their place.
fn relieved(window: &Window) -> f64 {
    window.relieved.unwrap_or(window.stop)
}

/// Returns whether a healthy voter reaches enough healthy voters to lead, while all these faults are active.
fn has_quorum(faults: &[&Window], voters: usize) -> bool {
    let healthy = || (0..voters).filter(|node| !faults.iter().any(|fault| fault.impaired.contains(node)));
    let is_cut = |from, to| faults.iter().any(|fault| fault.cut_links.contains(&(from, to)));
    healthy().any(|leader| {
        healthy().filter(|&node| !is_cut(leader, node) && !is_cut(node, leader)).count() > voters / 2
    })
}

/// Returns the longest part of a time in which a majority was well throughout, and so was the disk.
pub(super) fn longest_well(
    start: f64,
    stop: f64,
    (windows, stalls): (&[Window], &Stalls),
    voters: usize,
) -> f64 {
    let mut borders = vec![start, stop];
    borders.extend(windows.iter().flat_map(|window| [window.start, relieved(window)]));
    borders.extend(stalls.iter().flat_map(|(began, ended)| [*began, *ended]));
    borders.retain(|at| (start..=stop).contains(at));
    borders.sort_by(f64::total_cmp);
    let (mut longest, mut since) = (0.0, None);
    for pair in borders.windows(2) {
        let active: Vec<_> =
            windows.iter().filter(|window| window.start < pair[1] && relieved(window) > pair[0]).collect();
        let answers = !stalls.iter().any(|(began, ended)| *began < pair[1] && *ended > pair[0]);
        if answers && has_quorum(&active, voters) {
            let begin = *since.get_or_insert(pair[0]);
            longest = f64::max(longest, pair[1] - begin);
        } else {
            since = None;
        }
    }
    longest
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::plan;

    /// Returns for how long progress is due while `paused` stop for 20 s, and `links` are cut after the first 2.
    fn due(voters: usize, links: &[(usize, usize)], paused: &[usize]) -> f64 {
        let windows = [
            Window { impaired: paused.iter().copied().collect(), ..Window::of(plan::Kind::Pause, 0.0, 20.0) },
            Window {
                cut_links: links.iter().copied().collect(),
                ..Window::of(plan::Kind::Bridge, 2.0, 20.0)
            },
        ];
        longest_well(0.0, 20.0, (&windows, &vec![]), voters)
    }

    #[test]
    fn a_bridge_has_no_majority_without_its_middle() {
        assert_eq!(due(3, &[(0, 1)], &[]), 20.0);
        assert_eq!(due(3, &[(0, 1)], &[0]), 20.0);
        assert_eq!(due(3, &[], &[2]), 20.0);
        assert_eq!(due(3, &[(0, 1)], &[2]), 2.0);
    }

    #[test]
    fn a_ring_has_a_majority_while_three_neighbours_are_healthy() {
        let ring = [(0, 2), (1, 3), (2, 4), (3, 0), (4, 1)];
        assert_eq!(due(5, &ring, &[]), 20.0);
        assert_eq!(due(5, &ring, &[0, 1]), 20.0);
        assert_eq!(due(5, &ring, &[0, 2]), 2.0);
    }

    #[test]
    fn nobody_is_blamed_while_the_disk_does_not_answer() {
        let longest = |stalls: Stalls| {
            let mut findings = Findings::default();
            let (from, to) = (Duration::from_secs(0), Duration::from_secs(30));
            let sends = [(1.0, 2.0), (4.0, 22.0)];
            let longest = check(&sends, (&[], &stalls), 3, from, to, &mut findings);
            (longest, findings.0.is_empty())
        };
        assert_eq!(longest(vec![]), (20.0, false));
        assert_eq!(longest(vec![(5.0, 15.0)]), (8.0, true));
        assert_eq!(longest(vec![(25.0, 26.0)]), (20.0, false));
    }

    #[test]
    fn each_replica_takes_writes_after_the_last_fault() {
        let is_good = |stop: f64, stalls: Stalls| {
            let mut findings = Findings::default();
            let writes = [(0, 40.1), (1, stop)].map(|(node, stop)| LastWrite { node, start: 40.0, stop });
            check_last(&writes, &stalls, &mut findings);
            findings.0.is_empty()
        };
        assert!(is_good(49.0, vec![]));
        assert!(!is_good(70.0, vec![]));
        assert!(is_good(58.0, vec![(45.0, 50.0)]), "the disk did not answer");
    }
}
