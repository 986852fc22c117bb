//! What the phases of a run share.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Result;
use serde::Serialize;

use crate::checker::Findings;
use crate::cluster::Cluster;
use crate::model::history::Histories;
use crate::model::plan::Fault;
use crate::model::spec::Spec;
use crate::report::Verdict;
use crate::workload::Servers;

/// Programs and libraries that runs use.
#[derive(Debug, Clone)]
pub(crate) struct Tools {
    /// The directory of the executables.
    pub(crate) programs: PathBuf,
    /// Class path of the Java worker.
    pub(crate) java: Option<String>,
    /// The second linearizability checker.
    pub(crate) porcupine: PathBuf,
    /// The commit of the programs.
    pub(crate) commit: String,
}

/// A run whose cluster has started.
pub(super) struct Run<'a> {
    pub(super) spec: &'a Spec,
    pub(super) plan: &'a [Fault],
    pub(super) tools: &'a Tools,
    pub(super) cluster: Arc<Cluster>,
    pub(super) histories: Arc<Histories>,
    pub(super) servers: Arc<Servers>,
}

impl Run<'_> {
    /// Whether no fault moves a clock, so that the checkers can judge the time of a delivery.
    pub(super) fn clocks_hold(&self) -> bool {
        !self.plan.iter().any(|fault| fault.kind.needs_clocks())
    }
}

/// The results of the checks so far.
#[derive(Default)]
pub(super) struct Tally {
    pub(super) findings: Findings,
    pub(super) not_covered: Vec<String>,
    pub(super) counts: BTreeMap<&'static str, serde_json::Value>,
    /// Successful operations, and the sends among them.
    pub(super) acknowledged: usize,
    pub(super) messages: usize,
}

impl Tally {
    pub(super) fn count(&mut self, name: &'static str, counts: impl Serialize) -> Result<()> {
        self.counts.insert(name, serde_json::to_value(counts)?);
        Ok(())
    }

    pub(super) fn verdict(&self) -> Verdict {
        match (self.findings.0.is_empty(), self.not_covered.is_empty()) {
            (false, _) => Verdict::Fail,
            (true, false) => Verdict::Unknown,
            (true, true) => Verdict::Pass,
        }
    }
}
