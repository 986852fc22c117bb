//! Runs Porcupine, the second linearizability checker.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};

use super::Findings;
use crate::model::history::Workload;

/// Builds the Go program, and returns its path.
pub(crate) fn build() -> Result<PathBuf> {
    let program = std::path::absolute("target/porcupine")?;
    let built = std::process::Command::new("go")
        .args(["build", "-o"])
        .arg(&program)
        .arg(".")
        .current_dir("jepsen/porcupine")
        .status()
        .context("cannot run go; install Go 1.27 or later")?;
    ensure!(built.success(), "failed to build jepsen/porcupine");
    Ok(program)
}

/// Checks the history file of a register workload, and writes a visualization beside it.
pub(crate) fn check(
    program: &Path,
    workload: Workload,
    history: &Path,
    findings: &mut Findings,
    not_covered: &mut Vec<String>,
) -> Result<()> {
    let picture = history.with_file_name(format!("porcupine-{}.html", workload.name()));
    let output = std::process::Command::new(program).arg(history).arg(picture).output()?;
    let (printed, errors) =
        (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    match output.status.code() {
        Some(0) => {}
        Some(1) => findings.add("not linearizable, says porcupine", printed.into_owned()),
        _ => not_covered.push(format!("Porcupine returned no verdict: {printed}{errors}")),
    }
    Ok(())
}
