//! What all programs share: startup, exit codes, signals, credentials and output.

mod access;
mod output;

use std::ffi::OsString;
use std::io::{self, Write};
use std::process::ExitCode;

pub use access::AccessOptions;
use anyhow::{Context, Result};
use clap::Parser;
use futures_util::future::LocalBoxFuture;
pub use output::{Format, Output};
pub(crate) use output::{complain, escape, front, write_file};
use quorate_base::env::{CLOSED_PIPE, is_closed_pipe, parse_options, report_error};
use tokio::signal::unix::{SignalKind, signal};

pub(crate) const FAILED: u8 = 1;
pub(crate) const USAGE: u8 = 2;
/// A dry run of `apply` has found something to change.
pub(crate) const DIFFERS: u8 = 3;

/// Runs the command of `quorate` that has these options, with its arguments, the program's name first. `run` returns
/// whether it succeeded.
pub fn run_program<O: Parser>(args: Vec<OsString>, run: impl AsyncFnOnce(O) -> Result<bool>) -> ExitCode {
    run_for_exit_code(args, async |options| Ok(if run(options).await? { 0 } else { FAILED }))
}

/// Like [`run_program`], but `run` returns the exit code.
pub(crate) fn run_for_exit_code<O: Parser>(
    args: Vec<OsString>,
    run: impl AsyncFnOnce(O) -> Result<u8>,
) -> ExitCode {
    match parse_options::<O>(args) {
        Ok(options) => finish(O::command().get_name(), Box::pin(run(options))),
        Err(code) => code,
    }
}

fn finish(name: &str, program: LocalBoxFuture<'_, Result<u8>>) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    match runtime.context("start the async runtime").and_then(|runtime| runtime.block_on(program)) {
        Ok(code) => ExitCode::from(code),
        Err(error) if is_closed_pipe(&error) => ExitCode::from(CLOSED_PIPE),
        Err(error) => {
            // An error of `quorate up` can quote several lines of a server's log.
            format!("{name}: {error:#}").split('\n').for_each(report_error);
            ExitCode::from(FAILED)
        }
    }
}

/// SIGINT and SIGTERM.
pub(crate) struct Signals {
    interrupt: tokio::signal::unix::Signal,
    terminate: tokio::signal::unix::Signal,
}

impl Signals {
    pub(crate) fn listen() -> Result<Self> {
        let listen = |kind| signal(kind).context("install signal handlers");
        Ok(Self { interrupt: listen(SignalKind::interrupt())?, terminate: listen(SignalKind::terminate())? })
    }

    pub(crate) async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

/// Quotes a word for a shell.
pub(crate) fn quoted(word: &str) -> String {
    let is_plain = word.chars().all(|c| c.is_ascii_alphanumeric() || "%_-+.@/".contains(c));
    if is_plain { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

pub(crate) fn say(text: &str) -> Result<()> {
    writeln!(io::stdout(), "{text}").context("write to the terminal")
}
