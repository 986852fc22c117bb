//! A series of drawn runs that ends when each pair of values has a passing run.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use anyhow::Result;

use super::scenarios::{self, Choice};
use super::series::{Series, Totals, summary};
use crate::model::features::{Features, Pair, open_pairs};
use crate::model::spec::Spec;
use crate::report::{Verdict, table};

/// Each run is the best of this many consecutive seeds, which no other run of the series considers.
const CANDIDATES: u64 = 1000;
/// The series gives up after this many consecutive runs that did not pass.
const MISSES_MAX: usize = 5;
/// A pair is suspect after this many runs that did not pass.
const SUSPECT_RUNS: u32 = 2;

/// Returns whether all pairs are covered and no run failed. Each seed follows from the first one and from the
/// earlier verdicts, so a repeated command finds its completed runs.
pub(crate) fn cover(
    series: &Series<'_>,
    choice: &Choice,
    mut run: impl FnMut(&Spec) -> Result<Totals>,
) -> Result<bool> {
    // The pairs without a passing run, each with the number of its runs.
    let mut open: BTreeMap<Pair, u32> = open_pairs([]).into_iter().map(|pair| (pair, 0)).collect();
    let (mut runs, mut passed, mut misses) = (Vec::new(), Vec::new(), 0);
    let mut first = choice.seed;
    while !open.is_empty() && misses < MISSES_MAX {
        let seed = best_seed(first, &open);
        first += CANDIDATES;
        let (features, spec) = (Features::draw(seed), scenarios::drawn(&Choice { seed, ..choice.clone() }));
        let completed = series.complete([spec], None, &mut run)?;
        if completed.iter().all(|run| run.verdict == Verdict::Pass) {
            misses = 0;
            passed.push(features);
            for pair in features.pairs() {
                open.remove(&pair);
            }
        } else {
            misses += 1;
            for pair in features.pairs() {
                open.entry(pair).and_modify(|runs| *runs += 1);
            }
        }
        runs.extend(completed);
        println!("   {} pairs have no passing run", open.len());
    }
    print!("{}", table::of_pairs(&passed));
    summary(&runs);
    Ok(open.is_empty() && runs.iter().all(|run| run.verdict != Verdict::Fail))
}

/// Returns the candidate with the most open pairs. Suspect pairs come last and one at a time, so that they block no others.
fn best_seed(first: u64, open: &BTreeMap<Pair, u32>) -> u64 {
    let rank = |seed: &u64| {
        let runs = Vec::from_iter(Features::draw(*seed).pairs().filter_map(|pair| open.get(&pair).copied()));
        let suspicion: u32 = runs.iter().filter(|runs| **runs >= SUSPECT_RUNS).sum();
        (!runs.is_empty(), Reverse(suspicion), runs.len())
    };
    (first..first + CANDIDATES).max_by_key(rank).unwrap_or(first)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::suite::scenarios::tests::choice;
    use crate::suite::series::tests::record;

    /// Returns the result of the series, and the setups that it ran. A run without a verdict is interrupted.
    fn run(
        results: &Path,
        verdict: impl Fn(usize, Features) -> Option<&'static str>,
    ) -> (Option<bool>, Vec<Features>) {
        let (series, mut setups) = (Series { results, commit: "abc" }, Vec::new());
        let result = cover(&series, &choice(), |spec| {
            let features = spec.drawn.unwrap();
            let verdict = verdict(setups.len(), features).ok_or_else(|| anyhow::anyhow!("interrupted"))?;
            setups.push(features);
            Ok(record(&series, spec, verdict))
        });
        (result.ok(), setups)
    }

    #[test]
    fn few_runs_cover_all_pairs_and_an_interruption_repeats_none() {
        let [whole, parts] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let (result, all) = run(whole.path(), |_, _| Some("pass"));
        assert_eq!(result, Some(true));
        assert!(open_pairs(all.clone()).is_empty());
        // The histories and the kinds of access alone have 15 pairs.
        assert!((15..=20).contains(&all.len()), "{}", all.len());
        assert_eq!(run(parts.path(), |done, _| (done < 4).then_some("pass")), (None, all[..4].to_vec()));
        assert_eq!(run(parts.path(), |_, _| Some("pass")), (Some(true), all[4..].to_vec()));
    }

    #[test]
    fn only_a_pass_covers_pairs_and_a_failure_stays() {
        for (first, expected) in [("unknown", true), ("fail", false)] {
            let results = tempfile::tempdir().unwrap();
            let (result, setups) =
                run(results.path(), |done, _| Some(if done == 0 { first } else { "pass" }));
            assert_eq!(result, Some(expected));
            assert!(open_pairs(setups[1..].to_vec()).is_empty());
            assert_eq!(run(results.path(), |_, _| None), (Some(expected), Vec::new()));
        }
    }

    #[test]
    fn a_pair_that_never_passes_ends_the_series_after_the_others() {
        let (results, is_bad) = (tempfile::tempdir().unwrap(), |it: Features| it.tier && it.lite);
        let (result, mut setups) =
            run(results.path(), |_, it| Some(if is_bad(it) { "unknown" } else { "pass" }));
        assert_eq!(result, Some(false));
        setups.retain(|it| !is_bad(*it));
        assert_eq!(Vec::from_iter(open_pairs(setups)), [("tier=on", "lite=on")]);
    }
}
