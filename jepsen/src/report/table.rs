//! Summarizes runs in Markdown: a release for the manual, and the gaps of gray failures for the terminal.

use std::collections::{BTreeMap, HashSet};
use std::path::Path;
use std::time::SystemTime;

use anyhow::{Context as _, Result};
use serde_json::Value;

use super::outcome::Verdict;
use super::results::{read_dated, text};
use crate::model::features::{Features, open_pairs};
use crate::model::plan::Kind;

const PAGE: &str = "docs/start/chaos-testing.md";
const BEGIN: &str = "<!-- results: jepsen/run table -->";
const END: &str = "<!-- end of results -->";
const HEADER: &str = "| Servers | Runs | Hours | Pairs covered | Faults | Leader changes | \
                      Longest stall |\n|---|---|--:|--:|--:|--:|--:|\n";
/// The one pair that the product restricts.
const CONVERTED_TIER: &str = "A converted group gets its tier only after the conversion, because \
                              `promoteToRaft` rejects a store with a tier.";

/// Replaces the summary with that of the commit that a result directory tested last. `release` names it.
pub(crate) fn update(results: &Path, release: Option<&str>) -> Result<()> {
    let runs = counted(read_dated(results)?);
    let table =
        summary(&runs, release).with_context(|| format!("{} has no completed run", results.display()))?;
    let new = table
        + &of_pairs(&passed_setups(&runs))
        + &gray_summary(&runs)?
        + &growth_summary(&runs).unwrap_or_default();
    let page = std::fs::read_to_string(PAGE).with_context(|| format!("cannot read {PAGE}"))?;
    let (before, rest) = page.split_once(BEGIN).with_context(|| format!("{PAGE} has no line {BEGIN}"))?;
    let (_, after) = rest.split_once(END).with_context(|| format!("{PAGE} has no line {END}"))?;
    std::fs::write(PAGE, format!("{before}{BEGIN}\n{new}{END}{after}"))?;
    print!("{new}");
    Ok(())
}

/// Returns the setups of the drawn runs that passed.
fn passed_setups(runs: &[Value]) -> Vec<Features> {
    let passed = runs.iter().filter(|run| run["verdict"] == Verdict::Pass.name());
    passed.filter_map(|run| serde_json::from_value(run["spec"]["drawn"].clone()).ok()).collect()
}

/// Describes the coverage of the drawn runs that passed, and names each pair that they lack.
pub(crate) fn of_pairs(passed: &[Features]) -> String {
    if passed.is_empty() {
        return "\nNo drawn run passed.\n".to_owned();
    }
    let (all, open) = (open_pairs([]).len(), open_pairs(passed.iter().copied()));
    let mut text = format!(
        "\nThe {} drawn runs that passed cover {} of the {all} pairs of values. {CONVERTED_TIER}\n",
        passed.len(),
        all - open.len()
    );
    let mut rows: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (first, second) in open {
        rows.entry(first).or_default().push(second);
    }
    if !rows.is_empty() {
        text += "\n| Value | No passing run with |\n|---|---|\n";
    }
    for (first, seconds) in rows {
        text += &format!("| `{first}` | `{}` |\n", seconds.join("`, `"));
    }
    text
}

/// Summarizes the gaps of all gray failure runs, whether they passed or not.
fn gray_summary(runs: &[Value]) -> Result<String> {
    let mut gaps = Vec::new();
    for run in runs {
        gaps.extend(serde_json::from_value::<Vec<(Kind, f64)>>(run["gaps"].clone())?);
    }
    gaps.sort_by(|a, b| a.1.total_cmp(&b.1));
    let Some((kind, worst)) = gaps.last() else { return Ok(String::new()) };
    let (count, (_, median)) = (gaps.len(), gaps[gaps.len() / 2]);
    Ok(format!(
        "\nOver {count} gray failures, the median gap was {median:.2} s and the longest {worst:.2} s (`{}`).\n",
        kind.name()
    ))
}

/// Describes the longest run in which a process lived long enough for the growth check.
fn growth_summary(runs: &[Value]) -> Option<String> {
    let checked = |run: &Value| run["counts"]["resources"]["checked"].as_array().map_or(0, Vec::len);
    let seconds = |run: &Value| run["seconds"].as_f64().unwrap_or_default();
    let run = runs.iter().filter(|run| checked(run) > 0).max_by(|a, b| seconds(a).total_cmp(&seconds(b)))?;
    let peak = |name: &str| run["counts"]["resources"]["peaks"][name].as_f64();
    let growth = if run["findings"]["grows"].is_null() { "no growth" } else { "growth" };
    Some(format!(
        "\nThe longest run, `{}`, lasted {:.0} minutes and found {growth} in its {} servers. They peaked at \
         {:.0} MiB of memory and {:.0} open files.\n",
        text(run, "name"),
        seconds(run) / 60.0,
        checked(run),
        peak("memory-kib")? / 1024.0,
        peak("open-files")?
    ))
}

/// Returns the table of the `liveness` client's gaps, with one row per kind of fault.
pub(crate) fn of_gaps(gaps: &[(Kind, f64)]) -> String {
    let mut table = "| Fault | Faults | Median gap, s | Worst gap, s |\n|---|--:|--:|--:|\n".to_owned();
    for (kind, description) in Kind::GRAY {
        let mut seconds: Vec<_> = gaps.iter().filter(|(of, _)| *of == kind).map(|(_, gap)| *gap).collect();
        seconds.sort_by(f64::total_cmp);
        if let Some(worst) = seconds.last() {
            let (count, median) = (seconds.len(), seconds[seconds.len() / 2]);
            table += &format!("| {description} (`{}`) | {count} | {median:.2} | {worst:.2} |\n", kind.name());
        }
    }
    table
}

/// Returns the runs on the commit that was tested last, without those of known-bad servers. A repetition counts
/// only if it did not pass, so it can neither inflate the totals nor hide a failure.
fn counted(mut runs: Vec<(SystemTime, Value)>) -> Vec<Value> {
    runs.retain(|(_, run)| !text(run, "name").starts_with("bad-"));
    runs.sort_by_key(|(time, _)| *time);
    let (commit, mut seen) = (runs.last().map(|(_, run)| text(run, "program")), HashSet::new());
    let runs = runs.into_iter().map(|(_, run)| run).filter(|run| Some(text(run, "program")) == commit);
    runs.filter(|run| seen.insert(run["spec"].to_string()) || run["verdict"] != Verdict::Pass.name())
        .collect()
}

fn summary(runs: &[Value], release: Option<&str>) -> Option<String> {
    let commit = text(runs.last()?, "program");
    let name =
        release.map_or_else(|| format!("Commit {commit}"), |release| format!("Release {release} ({commit})"));
    let values = |key: &'static str| runs.iter().filter_map(move |run| run[key].as_f64());
    let (hours, stall) =
        (values("seconds").sum::<f64>() / 3600.0, values("longest-stall").fold(0.0, f64::max));
    let verdicts = [Verdict::Pass, Verdict::Fail, Verdict::Unknown].into_iter().filter_map(|verdict| {
        let count = runs.iter().filter(|run| run["verdict"] == verdict.name()).count();
        (count > 0).then(|| format!("{count} {}", verdict.name()))
    });
    let verdicts = Vec::from_iter(verdicts).join(", ");
    let sums = ["faults", "leader-changes"].map(|key| with_separators(values(key).sum()));
    let all = open_pairs([]).len();
    let pairs = format!("{} of {all}", all - open_pairs(passed_setups(runs)).len());
    Some(format!(
        "{HEADER}| {name} | {verdicts} | {hours:.1} | {pairs} | {} | {stall:.1} s |\n",
        sums.join(" | ")
    ))
}

/// Rounds a number, and separates its thousands.
fn with_separators(number: f64) -> String {
    let mut text = format!("{number:.0}");
    for at in (1..text.len().saturating_sub(2)).rev().step_by(3) {
        text.insert(at, ',');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(second: u64, commit: &str, name: &str, seed: u64, verdict: &str) -> (SystemTime, Value) {
        let run = serde_json::json!({
            "name": name, "program": commit, "verdict": verdict, "spec": {"name": name, "seed": seed},
            "seconds": 1800.0, "faults": 700, "leader-changes": 2, "longest-stall": seed,
        });
        (SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(second), run)
    }

    fn rows(runs: &[(SystemTime, Value)], release: Option<&str>) -> Vec<String> {
        summary(&counted(runs.to_vec()), release).unwrap().lines().skip(2).map(str::to_owned).collect()
    }

    #[test]
    fn each_run_counts_once_and_known_bad_runs_do_not() {
        let runs = [
            run(1, "abc", "soak", 1, "pass"),
            run(2, "abc", "soak", 2, "pass"),
            run(3, "abc", "soak", 1, "pass"),
            run(4, "abd", "bad-vote", 1, "fail"),
        ];
        assert_eq!(rows(&runs, None), ["| Commit abc | 2 pass | 1.0 | 0 of 171 | 1,400 | 4 | 2.0 s |"]);
        assert_eq!(summary(&counted(runs[3..].to_vec()), None), None);
    }

    #[test]
    fn a_repetition_hides_no_failure() {
        for (first, second, expected) in
            [("fail", "pass", "| 1 fail |"), ("pass", "fail", "| 1 pass, 1 fail |")]
        {
            let runs = [run(1, "abc", "soak", 1, first), run(2, "abc", "soak", 1, second)];
            assert!(rows(&runs, None)[0].contains(expected));
        }
    }

    #[test]
    fn only_the_last_commit_counts_for_the_release() {
        // The time of a run decides, not its seed, its commit name or its place in the list.
        let runs = [
            run(3, "new", "soak", 1, "pass"),
            run(1, "older", "soak", 1, "unknown"),
            run(2, "old", "soak", 9, "pass"),
        ];
        let expected = "| Release 1.0.0 (new) | 1 pass | 0.5 | 0 of 171 | 700 | 2 | 1.0 s |";
        assert_eq!(rows(&runs, Some("1.0.0")), [expected]);
    }

    #[test]
    fn only_drawn_runs_that_passed_cover_pairs() {
        let mut runs = [(1, "pass"), (2, "unknown"), (3, "fail")].map(|(seed, verdict)| {
            let mut run = run(seed, "abc", "drawn", seed, verdict);
            run.1["spec"]["drawn"] = serde_json::json!(Features::draw(seed));
            run
        });
        assert!(rows(&runs, None)[0].contains("| 28 of 171 |"));
        runs[0].1["program"] = "older".into();
        assert!(rows(&runs, None)[0].contains("| 0 of 171 |"));
    }

    #[test]
    fn each_pair_without_a_passing_run_is_named() {
        let text = of_pairs(&Vec::from_iter(Features::all().filter(|it| !(it.tier && it.lite))));
        assert!(
            text.contains("170 of the 171") && text.ends_with("|---|\n| `tier=on` | `lite=on` |\n"),
            "{text}"
        );
        assert!(!of_pairs(&Vec::from_iter(Features::all())).contains('|'));
    }

    #[test]
    fn the_gaps_are_those_of_all_runs() {
        let run = |gaps: &[(&str, f64)]| serde_json::json!({ "gaps": gaps });
        let runs =
            [run(&[("hung-disk", 2.0), ("kill", 0.5)]), run(&[("kill", 0.25), ("kill", 7.0)]), run(&[])];
        let expected = "4 gray failures, the median gap was 2.00 s and the longest 7.00 s (`kill`)";
        assert!(gray_summary(&runs).unwrap().contains(expected));
        assert_eq!(gray_summary(&runs[2..]).unwrap(), "");
    }

    #[test]
    fn the_longest_checked_run_shows_whether_a_server_grew() {
        let run = |minutes: u64, checked: &[&str], findings: Value| {
            let resources =
                serde_json::json!({ "checked": checked, "peaks": {"memory-kib": 2048, "open-files": 7} });
            serde_json::json!({
                "name": "soak", "seconds": minutes * 60, "findings": findings, "counts": {"resources": resources},
            })
        };
        let runs = [
            run(9, &[], Value::Null),
            run(5, &["n0", "s0"], Value::Null),
            run(6, &["n0"], serde_json::json!({ "grows": {} })),
        ];
        assert_eq!(growth_summary(&runs[..1]), None);
        let flat =
            "5 minutes and found no growth in its 2 servers. They peaked at 2 MiB of memory and 7 open files";
        assert!(growth_summary(&runs[..2]).unwrap().contains(flat));
        assert!(growth_summary(&runs).unwrap().contains("6 minutes and found growth"));
    }

    #[test]
    fn the_table_of_gaps_has_one_row_per_kind() {
        let table =
            of_gaps(&[(Kind::HungDisk, 2.0), (Kind::Kill, 0.5), (Kind::Kill, 0.25), (Kind::Kill, 7.0)]);
        let rows: Vec<_> = table.lines().skip(2).collect();
        let hung = "| Leader's disk hangs (`hung-disk`) | 1 | 2.00 | 2.00 |";
        assert_eq!(rows, ["| Leader killed (`kill`) | 3 | 0.50 | 7.00 |", hung]);
    }
}
