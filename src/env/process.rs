//! The command line and the signals of a program.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::Parser;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Parses the arguments, the program's name first. Otherwise prints the help, the version or the error, and returns the exit code.
pub(crate) fn parse_options<O: Parser>(
    args: impl IntoIterator<Item = impl Into<OsString> + Clone>,
) -> Result<O, ExitCode> {
    O::try_parse_from(args).map_err(|error| {
        let _ = error.print();
        ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2))
    })
}

pub(crate) fn signals(kind: SignalKind) -> Result<Signal, String> {
    signal(kind).map_err(|error| format!("cannot install a signal handler: {error}"))
}
