//! Runs one command line and computes its exit code.

use std::ffi::OsString;
use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;

use quorate_base::env::CLOSED_PIPE;
use quorate_protocol::remoting::ClientSecurity;

use super::inapplicable;
use super::parser::{Stop, guesses, parse};
use super::table::{OFFLINE, SUBJECTS};
use crate::client::Session;
use crate::program::{DIFFERS, FAILED, Output, USAGE, complain, escape};

/// Runs `mqadmin` with the arguments of a process, the program's name first, and writes to its outputs.
pub fn main(args: Vec<OsString>) -> ExitCode {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            complain(&format!("start the async runtime: {error}"));
            return ExitCode::from(FAILED);
        }
    };
    let (mut out, mut err) = (io::stdout(), io::stderr());
    let is_terminal = out.is_terminal();
    ExitCode::from(runtime.block_on(run(args, &mut out, &mut err, is_terminal)))
}

/// Runs one command and returns the exit code. `is_terminal` tells whether `out` is a terminal.
pub(super) async fn run(
    args: Vec<OsString>,
    out: &mut dyn Write,
    err: &mut dyn Write,
    is_terminal: bool,
) -> u8 {
    let parsed = match parse(SUBJECTS, args) {
        Ok(parsed) => parsed,
        Err(Stop::Help(text)) => {
            return match write!(out, "{text}") {
                Ok(()) => 0,
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => CLOSED_PIPE,
                Err(_) => FAILED,
            };
        }
        Err(Stop::Unknown(name)) => {
            let name = escape(&name);
            let reason = inapplicable::explain(&name).unwrap_or_else(|| {
                // Scripts match this line, which is Apache RocketMQ's, so the remedy goes to stderr.
                let _ = writeln!(out, "The sub command {name} not exist.");
                let hint = match guesses(SUBJECTS, &name) {
                    names if names.is_empty() => String::new(),
                    names => format!("did you mean {}? Otherwise ", names.join(", ")),
                };
                format!("unknown command {name}; {hint}run 'mqadmin help' to list the commands")
            });
            let _ = writeln!(err, "mqadmin: {reason}");
            return USAGE;
        }
        Err(Stop::Usage(text)) => {
            let _ = text.lines().try_for_each(|line| writeln!(err, "{}", escape(line)));
            return USAGE;
        }
    };
    let security =
        if OFFLINE.contains(&parsed.row.name) { Ok(ClientSecurity::default()) } else { parsed.access.load() };
    let session = match security {
        Ok(security) => Session::new(&parsed.namesrv).with_security(security),
        Err(error) => {
            let _ = writeln!(err, "mqadmin: {error:#}");
            return FAILED;
        }
    };
    let mut output = Output::new(parsed.format, out).on_terminal(is_terminal);
    let running = async { (parsed.row.start)(&parsed.options, &session, &mut output)?.await };
    if let Err(error) = running.await {
        output.problem(&error);
    }
    session.close().await;
    let code = match (output.all_well(), output.is_closed_pipe()) {
        (false, _) => FAILED,
        (true, true) => CLOSED_PIPE,
        (true, false) if output.has_differences() => DIFFERS,
        (true, false) => 0,
    };
    for complaint in output.take_complaints() {
        let _ = writeln!(err, "mqadmin: {}", escape(&complaint));
    }
    code
}
