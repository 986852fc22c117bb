//! `quorate up`: a name server and a replicated broker group on this machine, as child processes, with nothing to set.
//!
//! Real processes, so that `kill -9` of one is what it is in production. What the children print goes to
//! `logs/` in the data folder; their errors go to the terminal too.

mod child;
mod cluster;
mod command;
mod console;
mod embedded;
mod gateway;
mod injector;
mod layout;
mod log;
mod options;
mod plan;
mod ports;
mod run;
mod security;
mod tier;

use std::ffi::OsString;
use std::process::ExitCode;

pub use child::{follow_parent, secret_settings};
pub(super) use cluster::Cluster;
pub(super) use options::Options;
pub(super) use plan::Plan;

use super::program::run_for_exit_code;

/// Returns the parser, for completions and manual pages.
pub fn command() -> clap::Command {
    <Options as clap::CommandFactory>::command()
}

/// Runs `quorate up` with its arguments, the program's name first. The executable that runs must know the
/// commands `namesrv`, `broker` and `gateway`, which the children are.
pub fn main(args: Vec<OsString>) -> ExitCode {
    run_for_exit_code(args, run::run)
}
