//! The command line, the standard output and the signals of a program.

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::process::ExitCode;

use clap::Parser;
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::escape::Escaped;

/// The exit code of a command that stopped because nobody reads its output. Shells report the same for SIGPIPE.
pub const CLOSED_PIPE: u8 = 141;

/// Parses the arguments, the program's name first. Otherwise prints the help, the version or the error, and returns the exit code.
pub fn parse_options<O: Parser>(
    args: impl IntoIterator<Item = impl Into<OsString> + Clone>,
) -> Result<O, ExitCode> {
    O::try_parse_from(args).map_err(|error| {
        if error.use_stderr() {
            // The error repeats the offending argument.
            let text = error.to_string();
            let _ =
                text.split_terminator('\n').try_for_each(|line| writeln!(io::stderr(), "{}", Escaped(line)));
        } else {
            let _ = error.print();
        }
        ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2))
    })
}

/// Writes lines to standard output with control characters escaped. A closed pipe is not an error.
pub fn print_lines(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    match text.split_terminator('\n').try_for_each(|line| writeln!(out, "{}", Escaped(line))) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written,
    }
}

/// Returns whether a command failed because the reader of its output has exited, as `head` does.
pub fn is_closed_pipe(error: &anyhow::Error) -> bool {
    let of_json = || error.downcast_ref::<serde_json::Error>()?.io_error_kind();
    error.downcast_ref::<io::Error>().map(io::Error::kind).or_else(of_json) == Some(io::ErrorKind::BrokenPipe)
}

pub(crate) fn signals(kind: SignalKind) -> Result<Signal, String> {
    signal(kind).map_err(|error| format!("cannot install a signal handler: {error}"))
}
