//! `quorate up`: a name server and a replicated broker group on this machine, as child processes, with nothing to set.
//!
//! Real processes, so that `kill -9` of one is what it is in production. What the children print goes to
//! `logs/` in the data folder; their errors go to the terminal too.

mod child;
mod cluster;
mod console;
mod gateway;
mod layout;
mod log;
mod options;
mod plan;
mod ports;
mod security;
mod tier;

use std::ffi::OsString;
use std::process::ExitCode;

use anyhow::Result;
pub use child::{follow_parent, secret_settings};
pub(super) use cluster::Cluster;
pub(super) use options::Options;
pub(super) use plan::Plan;

use self::gateway::Gateway;
use super::program::{Signals, run_program, say};

/// Returns the parser, for completions and manual pages.
pub fn command() -> clap::Command {
    <Options as clap::CommandFactory>::command()
}

/// Runs `quorate up` with its arguments, the program's name first. The executable that runs must know the
/// commands `namesrv`, `broker` and `gateway`, which the children are.
pub fn main(args: Vec<OsString>) -> ExitCode {
    run_program(args, async |options| run(&options).await.map(|()| true))
}

async fn run(options: &Options) -> Result<()> {
    let plan = Plan::of(options)?;
    plan.check_ports()?;
    plan.write_files()?;
    let mut signals = Signals::listen()?;
    let mut cluster = Cluster::new(plan);
    let mut gateway = None;
    let ended = tokio::select! {
        ended = serve(options, &mut cluster, &mut gateway) => ended,
        () = signals.next() => {
            say("\nstopping")?;
            Ok(())
        }
    };
    let stop = async {
        let stopped = match gateway {
            Some(gateway) => gateway.stop().await,
            None => Ok(()),
        };
        cluster.stop().await.and(stopped)
    };
    let stopped = tokio::select! {
        stopped = stop => stopped,
        () = signals.next() => Err(anyhow::anyhow!("interrupted again; skipped the graceful shutdown")),
    };
    ended.and(stopped)
}

/// Runs until a child ends that should not, which is an error.
async fn serve(options: &Options, cluster: &mut Cluster, gateway: &mut Option<Gateway>) -> Result<()> {
    if let Some(note) = &cluster.plan().note {
        say(note)?;
    }
    cluster.start().await?;
    let plan = cluster.plan().clone();
    let gateway = gateway.insert(Gateway::start(options, &plan).await?);
    let console = console::start(options, cluster.session()).await?;
    let endpoints = grpc_report(&plan) + &gateway.report() + &console::report(&console);
    say(&cluster.report(&(endpoints + plan.tier_report())))?;
    tokio::select! {
        ended = cluster.keep() => ended,
        ended = gateway.keep(options, &plan) => ended,
    }
}

/// Returns the line of the startup report with the endpoint for RocketMQ 5 clients.
fn grpc_report(plan: &Plan) -> String {
    let line = |address: &&str| {
        format!("  gRPC         {address:<22} (RocketMQ 5 clients, directly to the first broker)\n")
    };
    plan.grpc_addresses().first().map(line).unwrap_or_default()
}
