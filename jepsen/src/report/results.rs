//! Writes and reads result directories.

use std::fs;
use std::path::Path;
use std::time::SystemTime;

use anyhow::{Context as _, Result};

use super::outcome::Outcome;
use super::timeline::Timeline;
use super::{edn, html};

/// Writes the results and the report of a run.
pub(crate) fn write(folder: &Path, outcome: &Outcome, timeline: &Timeline) -> Result<()> {
    // Other instances read this file, and it marks the run as complete.
    fs::write(folder.join("results.tmp"), serde_json::to_vec_pretty(outcome)?)?;
    fs::rename(folder.join("results.tmp"), folder.join("results.json"))?;
    fs::write(folder.join("results.edn"), edn::of(&serde_json::to_value(outcome)?))?;
    let svg = timeline.to_svg();
    fs::write(folder.join("timeline.html"), html::page(outcome, &svg))?;
    Ok(fs::write(folder.join("timeline.svg"), svg)?)
}

/// Returns the results of each completed run, by name and seed, with the time at which it wrote them.
pub(crate) fn read_dated(results: &Path) -> Result<Vec<(SystemTime, serde_json::Value)>> {
    let mut all = Vec::new();
    let Ok(entries) = fs::read_dir(results) else { return Ok(all) };
    let mut folders = entries.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    // Repetitions sort after the original run.
    folders.sort();
    for folder in folders {
        let path = folder.join("results.json");
        if let Ok(bytes) = fs::read(&path) {
            let run: serde_json::Value =
                serde_json::from_slice(&bytes).with_context(|| path.display().to_string())?;
            all.push((path.metadata()?.modified()?, run));
        }
    }
    all.sort_by_key(|(_, run)| (text(run, "name"), run["spec"]["seed"].as_u64()));
    Ok(all)
}

pub(crate) fn text(run: &serde_json::Value, key: &str) -> String {
    run[key].as_str().unwrap_or_default().to_owned()
}
