//! A series of runs that resumes after an interruption, and that several instances of the suite can share.
//!
//! The result directory is the only state. A run is complete when it has a `results.json`, and in progress while its lock is held.

use std::fs::{File, TryLockError};
use std::path::Path;

use anyhow::{Context as _, Result};
use serde::Deserialize;

use crate::model::plan::Kind;
use crate::model::spec::Spec;
use crate::report::results::read_dated;
use crate::report::{Outcome, Verdict, table};

/// The part of an [`Outcome`] that a summary needs.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Totals {
    pub(super) verdict: Verdict,
    seconds: f64,
    acknowledged: usize,
    messages: usize,
    faults: usize,
    gaps: Vec<(Kind, f64)>,
}

impl From<Outcome> for Totals {
    fn from(Outcome { verdict, seconds, acknowledged, messages, faults, gaps, .. }: Outcome) -> Self {
        Self { verdict, seconds, acknowledged, messages, faults, gaps }
    }
}

/// Prints the sum of some runs. Returns whether all of them passed.
pub(crate) fn summary(runs: &[Totals]) -> bool {
    let count = |verdict: Verdict| runs.iter().filter(|run| run.verdict == verdict).count();
    let sum = |field: fn(&Totals) -> usize| runs.iter().map(field).sum::<usize>();
    let gaps: Vec<_> = runs.iter().flat_map(|run| run.gaps.iter().copied()).collect();
    if !gaps.is_empty() {
        print!("{}", table::of_gaps(&gaps));
    }
    let minutes = runs.iter().map(|run| run.seconds).sum::<f64>() / 60.0;
    println!("   {} acknowledged messages in {minutes:.0} minutes", sum(|run| run.messages));
    println!(
        "== {} passed, {} failed, {} unknown; {} acknowledged operations, {} faults",
        count(Verdict::Pass),
        count(Verdict::Fail),
        count(Verdict::Unknown),
        sum(|run| run.acknowledged),
        sum(|run| run.faults)
    );
    count(Verdict::Pass) == runs.len()
}

pub(crate) struct Series<'a> {
    pub(crate) results: &'a Path,
    pub(crate) commit: &'a str,
}

impl Series<'_> {
    /// Calls `run` for each scenario that has no result yet. With `minutes`, the series ends with the run that reaches that total.
    /// Returns the totals of all its runs, whichever instance has performed them.
    pub(crate) fn complete(
        &self,
        specs: impl IntoIterator<Item = Spec>,
        minutes: Option<u64>,
        mut run: impl FnMut(&Spec) -> Result<Totals>,
    ) -> Result<Vec<Totals>> {
        let mut resume = |spec: &Spec| self.earlier(spec)?.map_or_else(|| run(spec), Ok);
        let (mut runs, mut elsewhere, mut seconds) = (Vec::new(), Vec::new(), 0.0);
        for spec in specs {
            let lock = self.lock_file(&spec)?;
            match lock.try_lock() {
                Ok(()) => {
                    let totals = resume(&spec)?;
                    seconds += totals.seconds;
                    runs.push(totals);
                }
                Err(TryLockError::WouldBlock) => {
                    seconds += spec.length_ms as f64 / 1000.0;
                    elsewhere.push((spec, lock));
                }
                Err(TryLockError::Error(error)) => return Err(error).context("cannot lock a run"),
            }
            if minutes.is_some_and(|minutes| seconds >= minutes as f64 * 60.0) {
                break;
            }
        }
        // The other instance may exit without a result.
        for (spec, lock) in elsewhere {
            lock.lock().context("cannot lock a run")?;
            runs.push(resume(&spec)?);
        }
        Ok(runs)
    }

    fn lock_file(&self, spec: &Spec) -> Result<File> {
        let path = self.results.join(format!(".{}-{}.lock", spec.name, spec.seed));
        File::create(&path).with_context(|| format!("cannot create {}", path.display()))
    }

    /// Returns the first result of this exact scenario on this commit, so that a replay that passes cannot hide a failure.
    fn earlier(&self, spec: &Spec) -> Result<Option<Totals>> {
        let (wanted, mut runs) = (serde_json::to_value(spec)?, read_dated(self.results)?);
        runs.retain(|(_, run)| run["program"] == self.commit && run["spec"] == wanted);
        let Some((_, run)) = runs.into_iter().min_by_key(|(time, _)| *time) else { return Ok(None) };
        let totals: Totals = serde_json::from_value(run)?;
        let verdict = if totals.verdict == Verdict::Pass { "passed" } else { "did not pass" };
        println!("== {} seed {} already completed: {verdict}", spec.name, spec.seed);
        Ok(Some(totals))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::suite::scenarios::soak;
    use crate::suite::scenarios::tests::choice;

    pub(crate) fn record(series: &Series<'_>, spec: &Spec, verdict: &str) -> Totals {
        let run = serde_json::json!({
            "name": spec.name, "program": series.commit, "spec": spec, "verdict": verdict, "seconds": 600.5,
            "acknowledged": 2, "messages": 1, "faults": 1, "gaps": [],
        });
        let folder =
            series.results.join(format!("{}-{}-{}-{verdict}", series.commit, spec.seed, spec.pace_ms));
        std::fs::create_dir(&folder).unwrap();
        std::fs::write(folder.join("results.json"), run.to_string()).unwrap();
        serde_json::from_value(run).unwrap()
    }

    /// Returns the seeds that a soak of 30 minutes still had to run, and whether it passed.
    fn complete(series: &Series<'_>, pace_ms: u64, mut meanwhile: impl FnMut()) -> (Vec<u64>, bool) {
        let (specs, mut seeds) =
            ((0..).map(|number| Spec { pace_ms, ..soak(&choice(), number) }), Vec::new());
        let runs = series.complete(specs, Some(30), |spec| {
            seeds.push(spec.seed);
            meanwhile();
            Ok(record(series, spec, "pass"))
        });
        (seeds, summary(&runs.unwrap()))
    }

    #[test]
    fn only_the_same_scenario_and_commit_are_resumed_and_a_failure_stays() {
        let results = tempfile::tempdir().unwrap();
        let series = Series { results: results.path(), commit: "abc" };
        for verdict in ["fail", "pass"] {
            record(&series, &soak(&choice(), 1), verdict);
        }
        assert_eq!(complete(&series, 20, || ()), (vec![5, 7], false));
        assert_eq!(complete(&series, 20, || ()), (vec![], false));
        assert_eq!(complete(&series, 10, || ()), (vec![5, 6, 7], true));
        assert_eq!(complete(&Series { commit: "abd", ..series }, 20, || ()), (vec![5, 6, 7], true));
    }

    #[test]
    fn the_run_of_another_instance_counts_or_is_taken_over() {
        for (completes, expected) in [(true, (vec![6, 7], false)), (false, (vec![6, 7, 5], true))] {
            let results = tempfile::tempdir().unwrap();
            let (series, first) = (Series { results: results.path(), commit: "abc" }, soak(&choice(), 0));
            let mut lock = Some(series.lock_file(&first).unwrap()).inspect(|file| file.lock().unwrap());
            let other_instance_ends = || {
                if lock.take().is_some() && completes {
                    record(&series, &first, "fail");
                }
            };
            assert_eq!(complete(&series, 20, other_instance_ends), expected);
        }
    }
}
