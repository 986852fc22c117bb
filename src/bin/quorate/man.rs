//! `quorate man`: prints or writes manual pages.

use std::ffi::OsString;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Command, Parser};
use clap_mangen::Man;

/// The commands that are also programs of their own, with the names of those.
const PROGRAMS: [(&str, &str); 3] =
    [("namesrv", "mqnamesrv"), ("broker", "mqbroker"), ("mqadmin", "mqadmin")];

/// Print a manual page, or write all of them to a directory
#[derive(Debug, Parser)]
#[command(name = "quorate man", bin_name = "quorate man")]
#[command(after_help = "Example: quorate man mqadmin health | man -l -")]
pub(crate) struct Options {
    /// The command to describe, such as gateway or mqadmin health [default: quorate itself]
    command: Vec<String>,
    /// Write all pages to this directory, such as /usr/local/share/man/man1
    #[arg(long, value_name = "DIR", conflicts_with = "command")]
    output: Option<PathBuf>,
}

pub(crate) fn main(args: Vec<OsString>, quorate: Command) -> ExitCode {
    match run(Options::parse_from(args), quorate) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            let _ = writeln!(io::stderr(), "quorate man: {error}");
            ExitCode::FAILURE
        }
        _ => ExitCode::SUCCESS,
    }
}

fn run(options: Options, quorate: Command) -> io::Result<()> {
    let mut quorate = quorate.disable_help_subcommand(true);
    for (name, program) in PROGRAMS {
        quorate = quorate.mut_subcommand(name, |command| command.display_name(program).bin_name(program));
    }
    quorate.build();
    if let Some(directory) = &options.output {
        let failed = |error| io::Error::other(format!("cannot write to {}: {error}", directory.display()));
        return write_all(&quorate, directory).map_err(failed);
    }
    let mut command = &quorate;
    for word in &options.command {
        let name =
            PROGRAMS.iter().find(|(_, program)| program == word).map_or(word.as_str(), |(name, _)| name);
        command = command.find_subcommand(name).ok_or_else(|| {
            io::Error::other(format!("{} has no command {word:?}; see its --help", command.get_name()))
        })?;
    }
    page(command).render(&mut io::stdout())
}

fn page(command: &Command) -> Man {
    Man::new(command.clone()).source(concat!("Quorate ", env!("CARGO_PKG_VERSION")))
}

#[expect(clippy::disallowed_methods, reason = "the library's Disk is for the servers' own files")]
fn write_all(quorate: &Command, directory: &Path) -> io::Result<()> {
    std::fs::create_dir_all(directory)?;
    let mut pending = vec![quorate];
    while let Some(command) = pending.pop() {
        page(command).generate_to(directory)?;
        pending.extend(command.get_subcommands());
    }
    // quorate(1) refers to the programs by these names.
    for (name, program) in PROGRAMS {
        std::fs::write(directory.join(format!("quorate-{name}.1")), format!(".so man1/{program}.1\n"))?;
    }
    Ok(())
}
