//! The result tables in `docs/start/chaos-testing.md`: one row per scenario, and recovery times per fault. Also the table
//! of gaps in `docs/develop/failover.md`.
//!
//! Result directories are not committed, so the page itself is the record. It is parsed, merged with the
//! local runs and rewritten.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::time::SystemTime;

use anyhow::{Context as _, Result};
use serde_json::Value;

use crate::plan::Kind;
use crate::scenarios::{read_dated, text};

const PAGE: &str = "docs/start/chaos-testing.md";
const BEGIN: &str = "<!-- results: jepsen/run table -->";
const END: &str = "<!-- end of results -->";
const RUNS: &str = "| Scenario | Commit | Seeds | Minutes | Acknowledged | Faults | Leader changes | \
                    Longest stall | Verdicts |";
const TIMES: &str = "| Fault | Samples | p50 | p90 | p99 | Max |";

const GAPS_PAGE: &str = "docs/develop/failover.md";
const GAPS_BEGIN: &str = "<!-- liveness -->";
const GAPS_END: &str = "<!-- end of liveness -->";

/// Updates the tables from the runs in a result directory.
pub(crate) fn add(results: &Path) -> Result<()> {
    let runs = latest(read_dated(results)?);
    rewrite(PAGE, (BEGIN, END), |published| {
        let mut tables = Tables::parse(published)?;
        tables.add(&runs);
        Ok(tables.to_string())
    })?;
    let gaps = latest_gaps(&runs)?;
    if !gaps.is_empty() {
        rewrite(GAPS_PAGE, (GAPS_BEGIN, GAPS_END), |_| Ok(of_gaps(&gaps)))?;
    }
    Ok(())
}

/// Replaces the text between two markers of a page, and prints the new text.
fn rewrite(path: &str, (begin, end): (&str, &str), new: impl FnOnce(&str) -> Result<String>) -> Result<()> {
    let page = std::fs::read_to_string(path).with_context(|| format!("cannot read {path}"))?;
    let (before, rest) = page.split_once(begin).with_context(|| format!("{path} has no line {begin}"))?;
    let (published, after) = rest.split_once(end).with_context(|| format!("{path} has no line {end}"))?;
    let new = new(published)?;
    std::fs::write(path, format!("{before}{begin}\n{new}{end}{after}"))?;
    print!("{new}");
    Ok(())
}

/// Returns the gaps of all runs on the commit of the last gray failure run, whether they passed or not.
fn latest_gaps(runs: &[Value]) -> Result<Vec<(Kind, f64)>> {
    let gray = runs.iter().filter(|run| run["gaps"].as_array().is_some_and(|gaps| !gaps.is_empty()));
    let commit = gray.clone().next_back().map(|run| &run["program"]);
    let mut gaps = Vec::new();
    for run in gray.filter(|run| Some(&run["program"]) == commit) {
        gaps.extend(serde_json::from_value::<Vec<(Kind, f64)>>(run["gaps"].clone())?);
    }
    Ok(gaps)
}

/// Returns the table of the `liveness` client's gaps, with one row per kind of fault.
pub(crate) fn of_gaps(gaps: &[(Kind, f64)]) -> String {
    let mut table = "| Fault | Faults | Median gap, s | Worst gap, s |\n|---|--:|--:|--:|\n".to_owned();
    for (kind, description) in Kind::GRAY {
        let seconds: Vec<_> = gaps.iter().filter(|(of, _)| *of == kind).map(|(_, gap)| *gap).collect();
        if !seconds.is_empty() {
            let Times { count, at: [median, .., worst] } = Times::of(seconds);
            table += &format!("| {description} (`{}`) | {count} | {median:.2} | {worst:.2} |\n", kind.name());
        }
    }
    table
}

/// Keeps, for each scenario, the runs of the commit that was tested last. Returns them oldest first.
fn latest(mut runs: Vec<(SystemTime, Value)>) -> Vec<Value> {
    runs.sort_by_key(|(time, _)| *time);
    let commits: BTreeMap<_, _> =
        runs.iter().map(|(_, run)| (text(run, "name"), text(run, "program"))).collect();
    let runs = runs.into_iter().map(|(_, run)| run);
    runs.filter(|run| commits[&text(run, "name")] == text(run, "program")).collect()
}

#[derive(Debug, Default)]
struct Tables {
    /// The commit and the totals of each scenario, by its name.
    rows: BTreeMap<String, (String, Row)>,
    /// By the fault's name.
    times: BTreeMap<String, Times>,
}

/// Runs of one name and commit.
#[derive(Debug, Default, Clone, PartialEq)]
struct Row {
    seeds: Vec<u64>,
    minutes: f64,
    acknowledged: u64,
    faults: u64,
    leader_changes: u64,
    longest_stall: f64,
    /// Pass, fail, unknown.
    verdicts: [u64; 3],
}

const VERDICTS: [&str; 3] = ["pass", "fail", "unknown"];

/// Seconds to recovery after one kind of fault: how many, and at these shares of them.
#[derive(Debug, Clone, PartialEq)]
struct Times {
    count: usize,
    at: [f64; 4],
}

const SHARES: [f64; 4] = [0.5, 0.9, 0.99, 1.0];

impl Tables {
    /// Reads what `fmt` wrote.
    fn parse(published: &str) -> Result<Self> {
        let mut tables = Self::default();
        for line in
            published.lines().filter(|line| !line.starts_with("|--") && *line != RUNS && *line != TIMES)
        {
            let Some(cells) = line.strip_prefix("| ") else { continue };
            let cells: Vec<_> = cells.trim_end_matches('|').split('|').map(str::trim).collect();
            let wrong = || format!("malformed table row in {PAGE}: {line}");
            match cells[..] {
                ["**all**", ..] => {}
                [name, commit, ref numbers @ ..] if numbers.len() == 7 => {
                    let row = Row::parse(numbers).with_context(wrong)?;
                    tables.rows.insert(name.to_owned(), (commit.to_owned(), row));
                }
                [fault, count, ref at @ ..] if at.len() == SHARES.len() => {
                    let mut times = Times { count: count.parse().with_context(wrong)?, at: [0.0; 4] };
                    for (time, cell) in times.at.iter_mut().zip(at) {
                        *time = cell.parse().with_context(wrong)?;
                    }
                    tables.times.insert(fault.to_owned(), times);
                }
                _ => anyhow::bail!(wrong()),
            }
        }
        Ok(tables)
    }

    /// Merges runs, except those of known-bad servers. A run of another commit replaces the row of its
    /// scenario. Seeds of one commit are summed, so a later pass cannot hide a failure. Percentiles cannot be
    /// merged, so the larger set of recovery times is kept.
    fn add(&mut self, runs: &[Value]) {
        let mut times: BTreeMap<String, Vec<f64>> = BTreeMap::new();
        for run in runs.iter().filter(|run| !text(run, "name").starts_with("bad-")) {
            let (commit, row) = self.rows.entry(text(run, "name")).or_default();
            if *commit != text(run, "program") {
                (*commit, *row) = (text(run, "program"), Row::default());
            }
            let seed = run["spec"]["seed"].as_u64().unwrap_or_default();
            if !row.seeds.contains(&seed) {
                row.add(&Row::of(run, seed));
            }
            let is_pair = run["spec"]["setup"] == "pair";
            for pair in run["recoveries"].as_array().into_iter().flatten() {
                let (Some(kind), Some(seconds)) = (pair[0].as_str(), pair[1].as_f64()) else { continue };
                // Nobody takes a dead master's place by himself: only what the operator does can be compared.
                if !is_pair || kind == Kind::Promote.name() {
                    times.entry(kind.to_owned()).or_default().push(seconds);
                }
            }
        }
        for (kind, seconds) in times {
            let times = Times::of(seconds);
            if self.times.get(&kind).is_none_or(|published| published.count <= times.count) {
                self.times.insert(kind, times);
            }
        }
    }
}

impl Row {
    fn of(run: &Value, seed: u64) -> Self {
        let number = |key: &str| run[key].as_u64().unwrap_or_default();
        let windows = run["windows"].as_array().into_iter().flatten();
        let verdict = text(run, "verdict");
        Self {
            seeds: vec![seed],
            minutes: run["seconds"].as_f64().unwrap_or_default() / 60.0,
            acknowledged: number("acknowledged"),
            faults: windows.filter(|window| window["ineffective"].is_null()).count() as u64,
            leader_changes: number("leader-changes"),
            longest_stall: run["longest-stall"].as_f64().unwrap_or_default(),
            verdicts: VERDICTS.map(|name| u64::from(verdict == name)),
        }
    }

    fn parse(cells: &[&str]) -> Result<Self> {
        let [seeds, minutes, acknowledged, faults, changes, stall, verdicts] = cells else {
            anyhow::bail!("expected 7 cells after the commit, found {}", cells.len());
        };
        let seeds = seeds.split_whitespace().map(str::parse).collect::<Result<_, _>>()?;
        let counted = |name: &str| {
            let one = verdicts.split(", ").find_map(|part| part.strip_suffix(name));
            one.map_or(Ok(0), |count| count.trim().parse())
        };
        Ok(Self {
            seeds,
            minutes: minutes.parse()?,
            acknowledged: acknowledged.parse()?,
            faults: faults.parse()?,
            leader_changes: changes.parse()?,
            longest_stall: stall.trim_end_matches(" s").parse()?,
            verdicts: [counted(VERDICTS[0])?, counted(VERDICTS[1])?, counted(VERDICTS[2])?],
        })
    }

    fn add(&mut self, other: &Self) {
        self.seeds.extend(&other.seeds);
        self.minutes += other.minutes;
        self.acknowledged += other.acknowledged;
        self.faults += other.faults;
        self.leader_changes += other.leader_changes;
        self.longest_stall = self.longest_stall.max(other.longest_stall);
        for (count, more) in self.verdicts.iter_mut().zip(other.verdicts) {
            *count += more;
        }
    }
}

impl Times {
    fn of(mut seconds: Vec<f64>) -> Self {
        seconds.sort_by(f64::total_cmp);
        let count = seconds.len();
        Self { count, at: SHARES.map(|share| seconds[((count as f64 * share) as usize).min(count - 1)]) }
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdicts = self.verdicts.iter().zip(VERDICTS).filter(|(count, _)| **count > 0);
        let verdicts: Vec<_> = verdicts.map(|(count, name)| format!("{count} {name}")).collect();
        let Self { minutes, acknowledged, faults, leader_changes, longest_stall, .. } = self;
        write!(f, "| {minutes:.0} | {acknowledged} | {faults} | {leader_changes} | {longest_stall:.1} s | ")?;
        writeln!(f, "{} |", verdicts.join(", "))
    }
}

impl fmt::Display for Tables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{RUNS}\n|---|---|---|---|---|---|---|---|---|")?;
        let mut all = Row::default();
        for (name, (commit, row)) in &self.rows {
            let seeds: Vec<_> = row.seeds.iter().map(u64::to_string).collect();
            write!(f, "| {name} | {commit} | {} {row}", seeds.join(" "))?;
            all.add(row);
            // The sum of what is printed, which is all that is known of published runs.
            all.minutes += row.minutes.round_ties_even() - row.minutes;
        }
        write!(f, "| **all** |  |  {all}")?;
        writeln!(
            f,
            "\nRecovery time in seconds, from the start of a fault on the leader or the whole group to the \
             first acknowledgement of a send issued after that start:\n\n{TIMES}\n|---|---|---|---|---|---|"
        )?;
        for (fault, Times { count, at }) in &self.times {
            writeln!(f, "| {fault} | {count} | {:.2} | {:.2} | {:.2} | {:.2} |", at[0], at[1], at[2], at[3])?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(name: &str, seed: u64, recoveries: &[(&str, f64)]) -> Value {
        serde_json::json!({
            "name": name, "program": "abc", "verdict": "pass", "seconds": 120.0, "acknowledged": 7, "leader-changes": 2,
            "longest-stall": 0.5, "windows": [{"ineffective": null}, {"ineffective": "nobody there"}],
            "spec": {"seed": seed, "setup": if name.contains("classic") { "pair" } else { "group" }},
            "recoveries": recoveries,
        })
    }

    #[test]
    fn what_is_published_stays_and_each_run_counts_once() {
        let page = std::fs::read_to_string("src/table_fixture.txt").unwrap();
        let published = page.split_once(BEGIN).unwrap().1.split_once(END).unwrap().0;
        let tables = Tables::parse(published).unwrap();
        assert!(tables.rows.contains_key("nightly-classic-disks"));
        assert_eq!(tables.to_string(), published.trim_start());

        let mut more = Tables::parse(published).unwrap();
        let old = more.times["kill"].clone();
        let runs = [
            run("nightly-new", 1, &[("kill", 9.0), ("novel", 3.0), ("novel", 1.0)]),
            run("nightly-new", 2, &[]),
            run("nightly-classic-new", 1, &[("new-classic", 1.0), ("promote", 2.5)]),
            run("bad-vote", 1, &[("bad", 1.0)]),
        ];
        more.add(&runs);
        more.add(&runs[..1]);
        let (commit, row) = &more.rows["nightly-new"];
        assert_eq!(commit, "abc");
        assert!(tables.rows.iter().all(|(name, published)| more.rows[name] == *published));
        let text = "| 4 | 14 | 2 | 4 | 0.5 s | 2 pass |\n";
        assert_eq!((row.seeds.as_slice(), row.to_string().as_str()), ([1, 2].as_slice(), text));
        assert_eq!(more.rows.len(), tables.rows.len() + 2);
        assert_eq!(more.times["kill"], old, "fewer times than published");
        assert_eq!(more.times["novel"], Times { count: 2, at: [3.0; 4] });
        assert!(!more.times.contains_key("new-classic") && more.times.contains_key("promote"));
        assert!(Tables::parse("| a | b |").is_err());
    }

    #[test]
    fn the_table_of_gaps_has_all_runs_of_the_last_commit() {
        let run = |commit: &str, gaps: &[(&str, f64)]| serde_json::json!({ "program": commit, "gaps": gaps });
        let runs = [
            run("old", &[("kill", 9.0), ("pause", 9.0)]),
            run("new", &[("hung-disk", 2.0), ("kill", 0.5)]),
            run("new", &[("kill", 0.25), ("kill", 7.0)]),
            run("newer", &[]),
        ];
        let table = of_gaps(&latest_gaps(&runs).unwrap());
        let rows: Vec<_> = table.lines().skip(2).collect();
        let hung = "| Leader's disk hangs (`hung-disk`) | 1 | 2.00 | 2.00 |";
        assert_eq!(rows, ["| Leader killed (`kill`) | 3 | 0.50 | 7.00 |", hung]);
        assert_eq!(latest_gaps(&runs[3..]).unwrap(), []);
    }

    #[test]
    fn a_newer_commit_replaces_the_row_of_its_scenario() {
        let dated = |second, commit: &str, seed| {
            let mut run = run("nightly-new", seed, &[]);
            run["program"] = commit.into();
            (SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(second), run)
        };
        let row = |tables: &Tables| {
            let (commit, row) = &tables.rows["nightly-new"];
            (commit.clone(), row.seeds.clone(), row.acknowledged)
        };
        let mut tables = Tables::default();
        tables.add(&latest(vec![dated(1, "old", 8), dated(2, "old", 9)]));
        assert_eq!(row(&tables), ("old".into(), vec![8, 9], 14));
        // The time of a run decides, not its seed, its commit name or its place in the list.
        tables.add(&latest(vec![dated(3, "new", 1), dated(1, "old", 8), dated(2, "old", 9)]));
        assert_eq!(row(&tables), ("new".into(), vec![1], 7));
        // A stale result directory does not discard the published seeds of the current commit.
        tables.add(&latest(vec![dated(4, "new", 2), dated(2, "old", 9)]));
        assert_eq!(row(&tables), ("new".into(), vec![1, 2], 14));
        assert_eq!(tables.rows.len(), 1);
    }
}
