//! `completion`: shell completion scripts.

use anyhow::Result;
use clap_complete::Shell;
use serde_json::json;

use crate::program::Output;

/// Options of `completion`.
#[derive(Debug, clap::Args)]
pub(super) struct Completion {
    /// The shell that will load the script
    #[arg(ignore_case = true)]
    shell: Shell,
}

impl Completion {
    pub(super) fn print(self, mut program: clap::Command, out: &mut Output<'_>) -> Result<()> {
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut program, "mqadmin", &mut script);
        let script = String::from_utf8_lossy(&script);
        out.lines(&script)?;
        out.json(&json!({ "script": script }))
    }
}
