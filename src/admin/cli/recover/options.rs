//! The options that the recovery commands share.

use std::path::PathBuf;

use anyhow::{Context as _, Result, anyhow, ensure};
use quorate_base::env::Disk;
use quorate_config::{BrokerConfig, Environment, Sources, group_files, load};
use quorate_remote::archive::Until;
use quorate_remote::bucket::Location;
use serde_json::Value;

use crate::cli::offline::restore::Source;
use crate::client::Session;
use crate::ops::local_replica::LocalReplica;
use crate::program::Output;

/// The replica on this host.
#[derive(Debug, clap::Args)]
pub(super) struct ReplicaOptions {
    /// Config file of the group's replica on this host, or the shared file for all its groups
    #[arg(short = 'c', long = "configFile", value_name = "FILE")]
    config: PathBuf,
    /// Take only this brokerName, and fail if the file lacks it
    #[arg(short = 'g', long = "groupName")]
    group: Option<String>,
    /// The settings that the broker gets on its command line
    #[arg(value_name = "KEY=VALUE")]
    overrides: Vec<String>,
}

impl ReplicaOptions {
    /// The result is not empty.
    pub(super) fn load(&self) -> Result<Vec<LocalReplica>> {
        let mut files = group_files(&self.config, &Disk::real())?;
        if files.is_empty() {
            files.push(self.config.clone());
        }
        let configs = files.into_iter().map(|file| {
            let (file, overrides) = (Some(file), self.overrides.clone());
            let sources =
                Sources { file, overrides, environment: Environment::of_process(), ..Sources::default() };
            load::<BrokerConfig>(&sources, &Disk::real())
        });
        let mut configs = configs.collect::<Result<Vec<_>, _>>()?;
        if let Some(wanted) = self.group.as_deref().map(str::trim) {
            let names = Vec::from_iter(configs.iter().map(|config| config.broker_name.as_str())).join(",");
            configs.retain(|config| config.broker_name == wanted);
            ensure!(
                !configs.is_empty(),
                "{} has brokerName={names}; use the file of {wanted}",
                self.config.display()
            );
        }
        configs.into_iter().map(LocalReplica::new).collect()
    }
}

/// Runs a command for each replica, and prints its JSON results: an array for several.
///
/// A failure does not stop the others. The error says how to repeat the command for that group alone.
pub(super) async fn for_each(
    replicas: &[LocalReplica],
    out: &mut Output<'_>,
    run: impl AsyncFn(&LocalReplica, &mut Output<'_>) -> Result<Value>,
) -> Result<()> {
    if let [only] = replicas {
        let result = run(only, out).await?;
        return out.json(&result);
    }
    let mut results = Vec::new();
    for replica in replicas {
        let result = run(replica, out).await;
        let name = &replica.config.broker_name;
        results.extend(
            out.or_problem(
                result.with_context(|| format!("{name} failed; repeat the command with -g {name}")),
            ),
        );
    }
    out.json(&results)
}

/// The backup or archive to read.
#[derive(Debug, clap::Args)]
pub(super) struct ArchiveOptions {
    /// Directory or s3://BUCKET/PREFIX, as given to backup --to [default: archiveUrl of the config file]
    #[arg(long = "from", value_name = "DIR|URL")]
    from: Option<Location>,
    /// The incarnation to read, if the location has several [default: the one that replaced the others, without --until]
    #[arg(long, value_name = "ID")]
    incarnation: Option<String>,
}

impl ArchiveOptions {
    pub(super) fn source(&self, config: &BrokerConfig, until: Option<Until>) -> Result<Source> {
        ensure!(
            self.from.is_some() || !config.archive_url.is_empty(),
            "no backup location; use --from, or -c with a file that sets archiveUrl"
        );
        let from = self
            .from
            .clone()
            .map_or_else(|| config.archive_url.parse(), Ok)
            .map_err(|error| anyhow!("archiveUrl: {error}"))?;
        Ok(Source { from, until, group: None, incarnation: self.incarnation.clone() })
    }
}

/// Returns a session that uses the file's `namesrvAddr` if the command line and the environment name no name server.
pub(super) fn with_name_servers(session: &Session, config: &BrokerConfig) -> Session {
    match config.namesrv_addr.as_deref().filter(|_| session.name_servers().is_err()) {
        Some(list) => Session::new(list).with_security(session.security().clone()),
        None => session.clone(),
    }
}

pub(super) fn print_kept(kept: &[PathBuf], out: &mut Output<'_>) -> Result<()> {
    if !kept.is_empty() {
        let paths = Vec::from_iter(kept.iter().map(|path| path.display().to_string())).join(" and ");
        out.line(format_args!(
            "The old store is in {paths}. Delete it when you no longer need its messages."
        ))?;
    }
    Ok(())
}
