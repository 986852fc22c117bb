//! The result of one run.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::checker::Findings;
use crate::model::plan::Kind;
use crate::model::spec::Spec;
use crate::model::window::Window;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Verdict {
    Pass,
    /// A checker found an anomaly.
    Fail,
    /// No anomaly was found, but coverage was incomplete.
    Unknown,
}

impl Verdict {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Pass => "pass",
            Self::Fail => "fail",
            Self::Unknown => "unknown",
        }
    }
}

/// The content of `results.json`.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Outcome {
    pub(crate) name: String,
    pub(crate) verdict: Verdict,
    pub(crate) spec: Spec,
    pub(crate) folder: String,
    /// The tested commit.
    pub(crate) program: String,
    pub(crate) findings: Findings,
    pub(crate) not_covered: Vec<String>,
    pub(crate) counts: BTreeMap<&'static str, serde_json::Value>,
    pub(crate) windows: Vec<Window>,
    pub(crate) recoveries: Vec<(Kind, f64)>,
    /// The `liveness` client's longest gap for each fault, in seconds.
    pub(crate) gaps: Vec<(Kind, f64)>,
    pub(crate) leader_changes: usize,
    /// The longest time without an acknowledged send while a majority was healthy, in seconds.
    pub(crate) longest_stall: f64,
    pub(crate) acknowledged: usize,
    /// The sends among the acknowledged operations.
    pub(crate) messages: usize,
    /// The faults that took effect.
    pub(crate) faults: usize,
    pub(crate) seconds: f64,
}

impl Outcome {
    pub(crate) fn print(&self) {
        println!(
            "   {}: {} acknowledged, {} faults, {} leader changes, longest stall {:.1} s; {}/timeline.html",
            self.verdict.name().to_uppercase(),
            self.acknowledged,
            self.faults,
            self.leader_changes,
            self.longest_stall,
            self.folder
        );
        for (anomaly, finding) in &self.findings.0 {
            println!("   {anomaly}: {}", finding.count);
            for example in finding.examples.iter().take(3) {
                println!("     {}", example.chars().take(400).collect::<String>());
            }
        }
        for reason in &self.not_covered {
            println!("   not covered: {reason}");
        }
    }
}
