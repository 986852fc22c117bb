//! `quorate completion`: prints a shell completion script.

use std::ffi::OsString;
use std::io::{self, Write};
use std::process::ExitCode;

use clap::{Command, Parser};
use clap_complete::Shell;

/// Print a shell completion script for quorate
#[derive(Debug, Parser)]
#[command(name = "quorate completion", bin_name = "quorate completion")]
pub(crate) struct Options {
    /// The shell that will load the script
    #[arg(ignore_case = true)]
    shell: Shell,
}

pub(crate) fn main(args: Vec<OsString>, quorate: Command) -> ExitCode {
    match print(Options::parse_from(args).shell, quorate) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            let _ = writeln!(io::stderr(), "quorate completion: {error}");
            ExitCode::FAILURE
        }
        _ => ExitCode::SUCCESS,
    }
}

fn print(shell: Shell, mut quorate: Command) -> io::Result<()> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut quorate, "quorate", &mut script);
    io::stdout().write_all(&script)
}
