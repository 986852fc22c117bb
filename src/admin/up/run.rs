//! One run of `quorate up`: starts the cluster, serves until a signal or the end of the command, reports, and stops.

use std::future::pending;
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use anyhow::{Context, Result, anyhow};
use quorate_base::env::{Disk, Lock, Random, report_error};

use super::cluster::Cluster;
use super::command::Application;
use super::console;
use super::gateway::Gateway;
use super::injector::{self, Injector};
use super::options::Options;
use super::plan::Plan;
use crate::chaos::Schedule;
use crate::program::Signals;

/// The exit codes that a shell gives a command that did not run.
const NOT_EXECUTABLE: u8 = 126;
const NOT_FOUND: u8 = 127;
const INTERRUPTED: u8 = 130;

/// Returns the exit code.
pub(super) async fn run(mut options: Options) -> Result<u8> {
    options.take_settings_from_command();
    options.check_settings()?;
    if options.command.is_empty() || options.data.is_some() {
        drop(claim(options.data())?);
        let plan = Plan::of(&options)?;
        plan.check_ports()?;
        return run_plan(&options, plan).await;
    }
    let data =
        std::env::temp_dir().join(format!("quorate-up-{:08x}", Random::from_machine().below(u32::MAX)));
    std::fs::DirBuilder::new()
        .mode(0o700)
        .create(&data)
        .with_context(|| format!("create {}", data.display()))?;
    options.data = Some(data.clone());
    let result = match Plan::on_free_ports(&mut options) {
        Ok(plan) => run_plan(&options, plan).await,
        Err(error) => Err(error),
    };
    // A test may fail many times a day, and its stores are large. Only a failure of the cluster keeps them.
    if result.is_err() && data.join("logs").exists() {
        report_error(format_args!("quorate up: data and logs are in {}", data.display()));
    } else if let Err(error) = Disk::real().remove_folder(&data) {
        report_error(format_args!("quorate up: cannot remove {}: {error}", data.display()));
    }
    result
}

/// Locks the data directory, if it exists and its file system has locks.
fn claim(data: &Path) -> Result<Option<Lock>> {
    match Disk::real().lock_folder(data) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Err(anyhow!(
            "a cluster is already running in {}; stop it, or choose another directory and other ports (see --help)",
            data.display()
        )),
        locked => Ok(locked.ok()),
    }
}

async fn run_plan(options: &Options, plan: Plan) -> Result<u8> {
    for warning in plan.warnings() {
        report_error(format_args!("quorate up: warning: {warning}"));
    }
    let schedule = injector::schedule(options, &plan)?;
    let seed = schedule.as_ref().map(|schedule| schedule.seed);
    plan.write_files()?;
    let _claim = claim(&plan.data)?;
    let mut signals = Signals::listen()?;
    let mut run = Run {
        options,
        cluster: Cluster::new(plan.clone()),
        gateway: None,
        injector: None,
        application: None,
    };
    let ended = tokio::select! {
        ended = run.serve(schedule) => ended,
        () = signals.next() => plan.say("\nstopping").map(|()| if options.command.is_empty() { 0 } else { INTERRUPTED }),
    };
    tokio::select! {
        stopped = run.stop(ended, seed) => stopped,
        () = signals.next() => Err(anyhow!("interrupted again; skipped the graceful shutdown")),
    }
}

/// What has started.
struct Run<'a> {
    options: &'a Options,
    cluster: Cluster,
    gateway: Option<Gateway>,
    injector: Option<Injector>,
    application: Option<Application>,
}

impl Run<'_> {
    /// Returns the exit code of the command. A server that ends and should not is an error.
    async fn serve(&mut self, schedule: Option<Schedule>) -> Result<u8> {
        let Self { options, cluster, gateway, injector, application } = self;
        let plan = cluster.plan().clone();
        if let Some(note) = &plan.note {
            plan.say(note)?;
        }
        cluster.start().await?;
        *injector =
            options.report().map(|directory| Injector::new(cluster, directory.to_owned())).transpose()?;
        let journal = injector.as_ref().map(|injector| &injector.journal);
        let gateway = gateway.insert(Gateway::start(options, &plan, journal).await?);
        let console = console::start(options, &plan, journal.filter(|_| schedule.is_some()).cloned()).await?;
        if let Some((program, args)) = options.command.split_first() {
            plan.say(&format!(
                "Quorate is up: NAMESRV_ADDR={}, console {}",
                gateway.addresses()[0],
                console.url()
            ))?;
            match Application::start(program, args, &plan, gateway, console.url()) {
                Ok(started) => *application = Some(started),
                Err(error) => {
                    report_error(format_args!("quorate up: cannot run {}: {error}", program.display()));
                    *injector = None;
                    return Ok(if error.kind() == ErrorKind::NotFound { NOT_FOUND } else { NOT_EXECUTABLE });
                }
            }
        } else {
            let endpoints = grpc_report(&plan) + &gateway.report() + &console::report(&console);
            plan.say(&cluster.report(&(endpoints + plan.tier_report())))?;
        }
        let keep = async {
            match injector {
                Some(injector) => injector.run(cluster, schedule).await,
                None => cluster.keep().await,
            }
        };
        let exit_code = async {
            match application {
                Some(application) => application.exit_code().await,
                None => pending().await,
            }
        };
        tokio::select! {
            Err(error) = keep => Err(error),
            Err(error) = gateway.keep(options, &plan) => Err(error),
            code = exit_code => code,
        }
    }

    async fn stop(mut self, mut ended: Result<u8>, seed: Option<u32>) -> Result<u8> {
        self.cluster.resume();
        let mut exit_code = None;
        if let Some(application) = self.application {
            let stopped = application.stop().await;
            exit_code = stopped.as_ref().ok().copied();
            ended = ended.and_then(|code| stopped.map(|_| code));
        }
        let mut result = Ok(());
        if let Some(injector) = self.injector.filter(|_| ended.is_ok()) {
            result = injector.report(self.cluster.plan(), seed, exit_code).await;
        }
        if let Some(gateway) = self.gateway {
            result = result.and(gateway.stop().await);
        }
        result = result.and(self.cluster.stop().await);
        ended.and_then(|code| result.map(|()| code))
    }
}

/// Returns the line of the startup report with the endpoint for RocketMQ 5 clients.
fn grpc_report(plan: &Plan) -> String {
    let line = |address: &&str| {
        format!("  gRPC         {address:<22} (RocketMQ 5 clients, directly to the first broker)\n")
    };
    plan.grpc_addresses().first().map(line).unwrap_or_default()
}
