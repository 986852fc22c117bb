//! `completion`: shell completion scripts.

use anyhow::Result;
use clap_complete::Shell;
use serde_json::json;

use super::output::Output;
use super::session::Session;

/// Options of `completion`.
#[derive(Debug, clap::Args)]
pub(super) struct Completion {
    /// The shell that will load the script
    #[arg(ignore_case = true)]
    shell: Shell,
}

impl Completion {
    pub(super) async fn run(self, _: &Session, out: &mut Output<'_>) -> Result<()> {
        let script = script(self.shell, super::parser());
        out.lines(&script)?;
        out.json(&json!({ "script": script }))
    }
}

/// Returns the completion script of a program.
pub(crate) fn script(shell: Shell, mut program: clap::Command) -> String {
    let (name, mut script) = (program.get_name().to_owned(), Vec::new());
    clap_complete::generate(shell, &mut program, name, &mut script);
    String::from_utf8_lossy(&script).into_owned()
}
