//! The front door: one executable for a newcomer, `quorate up` first of all.

mod completion;
mod man;
mod proxy;

use std::ffi::OsString;
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use clap::{Command, CommandFactory as _};

#[cfg(target_os = "linux")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const ABOUT: &str = "Quorate: a Raft-replicated message broker for Apache RocketMQ clients";
const USAGE: &str = "quorate <COMMAND> [OPTIONS]";
const HINT: &str = "Run 'quorate <COMMAND> --help' for the options of a command.";

/// A command's name, summary, parser and entry point.
type Row = (&'static str, &'static str, fn() -> Command, fn(Vec<OsString>) -> ExitCode);

const COMMANDS: &[Row] = &[
    (
        "up",
        "Start a local cluster: a name server and a replicated broker group",
        quorate_admin::up::command,
        quorate_admin::up::main,
    ),
    (
        "init",
        "Write the configuration and the secrets of a cluster on several hosts",
        quorate_admin::init::command,
        quorate_admin::init::main,
    ),
    (
        "produce",
        "Send each line of standard input to a topic",
        quorate_admin::lines::produce::command,
        quorate_admin::lines::produce::main,
    ),
    (
        "consume",
        "Print the messages of a topic, and follow it",
        quorate_admin::lines::consume::command,
        quorate_admin::lines::consume::main,
    ),
    (
        "demo",
        "Kill a leader under load and verify that no acknowledged message is lost",
        quorate_admin::demo::command,
        quorate_admin::demo::main,
    ),
    ("bench", "Measure the throughput and latency of a cluster", quorate_bench::command, quorate_bench::main),
    ("namesrv", "Run a name server (same as mqnamesrv)", quorate_namesrv::command, quorate_namesrv::run_main),
    (
        "broker",
        "Run one or more brokers (same as mqbroker)",
        quorate_broker::command,
        quorate_broker::run_main,
    ),
    (
        "gateway",
        "Run a gateway that gives clients fast failover",
        quorate_gateway::command,
        quorate_gateway::run_main,
    ),
    (
        "proxy",
        "Run a gateway with the options of Apache RocketMQ's mqproxy",
        proxy::Options::command,
        proxy::main,
    ),
    (
        "console",
        "Run a web console and a JSON API for a cluster",
        quorate_admin::console::command,
        quorate_admin::console::main,
    ),
    (
        "mqadmin",
        "Inspect and administer a cluster (same as mqadmin)",
        quorate_admin::command,
        quorate_admin::main,
    ),
    ("completion", "Print a shell completion script", completion::Options::command, |args| {
        completion::main(args, describe())
    }),
    ("man", "Print a manual page", man::Options::command, |args| man::main(args, describe())),
];

fn main() -> ExitCode {
    quorate_base::env::fit_allocator();
    quorate_admin::up::follow_parent();
    let mut args: Vec<OsString> = std::env::args_os().collect();
    // Packages ship this executable alone, with links under the names of the others.
    match args.first().and_then(|program| Path::new(program).file_name()?.to_str()) {
        Some("mqnamesrv") => return quorate_namesrv::run_main(args),
        Some("mqbroker") => return quorate_broker::run_main(args),
        Some("mqadmin") => return quorate_admin::main(args),
        Some("mqproxy") => return proxy::main(args),
        _ => {}
    }
    if args.len() < 2 {
        return print(&help(), ExitCode::from(2));
    }
    // Each command takes the rest as if it were a program of its own.
    let command = args.remove(1);
    args.extend(quorate_admin::up::secret_settings());
    if let Some((.., run)) = COMMANDS.iter().find(|(name, ..)| command == *name) {
        return run(args);
    }
    match command.to_str() {
        Some("help" | "-h" | "--help") => print(&help(), ExitCode::SUCCESS),
        Some("-V" | "--version") => {
            print(concat!("quorate ", env!("CARGO_PKG_VERSION"), "\n"), ExitCode::SUCCESS)
        }
        _ => {
            let _ = writeln!(
                std::io::stderr(),
                "quorate: unknown command \"{}\"",
                command.to_string_lossy().escape_debug()
            );
            print(&help(), ExitCode::from(2))
        }
    }
}

fn help() -> String {
    let rows =
        COMMANDS.iter().map(|&(name, summary, ..)| (name, summary)).chain([("help", "Print this help")]);
    let rows: String = rows.map(|(name, summary)| format!("  {name:<10}  {summary}\n")).collect();
    format!("{ABOUT}\n\nUsage: {USAGE}\n\nCommands:\n{rows}\n{HINT}\n")
}

/// Returns `quorate` with all its commands, for completions and manual pages.
fn describe() -> Command {
    let commands = COMMANDS.iter().map(|(name, summary, parser, _)| {
        let command = parser();
        let description = command.get_long_about().or(command.get_about()).cloned().unwrap_or_default();
        command.name(name).about(summary).long_about(description)
    });
    Command::new("quorate").about(ABOUT).override_usage(USAGE).after_help(HINT).subcommands(commands)
}

fn print(text: &str, code: ExitCode) -> ExitCode {
    match write!(std::io::stdout(), "{text}") {
        Ok(()) => code,
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => code,
        Err(_) => ExitCode::FAILURE,
    }
}
