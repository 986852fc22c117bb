//! The options that the recovery commands share.

use std::path::PathBuf;

use anyhow::{Result, anyhow, ensure};
use quorate_base::env::Disk;
use quorate_config::{BrokerConfig, Environment, Sources, load};
use quorate_remote::archive::Until;
use quorate_remote::bucket::Location;

use crate::cli::offline::restore::Source;
use crate::client::Session;
use crate::ops::local_replica::LocalReplica;
use crate::program::Output;

/// The replica on this host.
#[derive(Debug, clap::Args)]
pub(super) struct ReplicaOptions {
    /// Config file of the group's replica on this host
    #[arg(short = 'c', long = "configFile", value_name = "FILE")]
    config: PathBuf,
    /// Fail unless the file has this brokerName
    #[arg(short = 'g', long = "groupName")]
    group: Option<String>,
    /// The settings that the broker gets on its command line
    #[arg(value_name = "KEY=VALUE")]
    overrides: Vec<String>,
}

impl ReplicaOptions {
    pub(super) fn load(&self) -> Result<LocalReplica> {
        let (file, overrides) = (Some(self.config.clone()), self.overrides.clone());
        let sources =
            Sources { file, overrides, environment: Environment::of_process(), ..Sources::default() };
        let config = load::<BrokerConfig>(&sources, &Disk::real())?;
        let name = &config.broker_name;
        let wanted = self.group.as_deref().map_or(name.as_str(), str::trim);
        ensure!(wanted == name, "{} has brokerName={name}; use the file of {wanted}", self.config.display());
        LocalReplica::new(config)
    }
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
