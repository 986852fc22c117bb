//! The options of `quorate up`.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use clap::{Parser, ValueEnum};
use quorate_config::masked;

use crate::chaos::Kind;

pub(super) const DEFAULT_NAMESRV_PORT: u16 = 9876;

/// Start a local cluster (a name server, a replicated broker group, a gateway and a web console) and run it until Ctrl-C,
/// or for one command
#[derive(Debug, Clone, Parser)]
#[command(name = "quorate up", bin_name = "quorate up")]
pub(crate) struct Options {
    /// Directory for messages, configuration and logs; an existing cluster in it is restarted [default: data; with
    /// COMMAND, a temporary directory, and free ports]
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
    /// Replicas per group (an odd number), one process each; 1 runs a single broker without Raft [default: 3]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=9))]
    pub(crate) replicas: Option<u16>,
    /// Number of broker groups; each process hosts one replica of every group, and leaders are spread across
    /// the processes [default: 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=9))]
    pub(crate) groups: Option<u16>,
    /// Address to listen on and advertise to clients; use 0.0.0.0 to accept remote clients
    #[arg(long, default_value = "127.0.0.1")]
    pub(crate) host: String,
    /// Port of the name server [default: 9876]
    #[arg(long, value_name = "PORT")]
    pub(crate) namesrv_port: Option<u16>,
    /// Port of the first broker. Each broker also uses PORT-2, PORT-1 (gRPC), PORT+1 and, with Raft, PORT+2. Add 10 per
    /// replica and 100 per group [default: 10911]
    #[arg(long, value_name = "PORT")]
    pub(crate) broker_port: Option<u16>,
    /// Port of the gateway, which also uses some of the 513 ports above it [default: 6876 with the default
    /// name server port, otherwise a free port]
    #[arg(long, value_name = "PORT")]
    pub(crate) gateway_port: Option<u16>,
    /// Port of the web console, which listens only on 127.0.0.1; a free port is used if it is taken [default:
    /// 6875 with the default name server port, otherwise a free port]
    #[arg(long, value_name = "PORT")]
    pub(crate) console_port: Option<u16>,
    /// Require credentials and TLS. Creates a CA, certificates and an administrator in DIR/security; the
    /// directory stays secured on later starts
    #[arg(long)]
    pub(crate) secure: bool,
    /// Try tiered storage: upload full segments to this directory, also on later starts. A new cluster gets 16 MiB
    /// segments and deletes them locally after their upload; an existing one keeps its segment size and retention
    #[arg(long, value_name = "DIR")]
    pub(crate) tier: Option<PathBuf>,
    /// Inject faults to test an application that uses the gateway [default: all kinds]
    #[arg(long, value_name = "KINDS", num_args = 0..=1, require_equals = true, value_delimiter = ',')]
    pub(crate) chaos: Option<Vec<Kind>>,
    /// Repeat the sequence of faults that this seed gave [default: random]
    #[arg(long, value_name = "N", requires = "chaos")]
    pub(crate) seed: Option<u32>,
    /// Average time between faults
    #[arg(long, value_name = "SECONDS", default_value_t = 15, requires = "chaos", value_parser = clap::value_parser!(u16).range(2..))]
    pub(crate) interval: u16,
    /// At the end, write report.txt, report.json and timeline.html here [default with --chaos: quorate-report]
    #[arg(long, value_name = "DIR")]
    pub(crate) report: Option<PathBuf>,
    /// Broker config file, in the same format as for mqbroker
    #[arg(short = 'c', long = "configFile", value_name = "FILE")]
    pub(crate) config_file: Option<PathBuf>,
    /// Broker settings that override the config file
    #[arg(value_name = "KEY=VALUE")]
    pub(crate) overrides: Vec<String>,
    /// Run this with NAMESRV_ADDR set, then stop the cluster and exit with its code
    #[arg(last = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

impl Options {
    /// Settings may follow `--` too, as long as no command does.
    pub(super) fn take_settings_from_command(&mut self) {
        let is_setting = |word: &OsString| {
            word.to_str().and_then(|word| word.split_once('=')).is_some_and(|(key, _)| !key.contains('/'))
        };
        if self.command.iter().all(is_setting) {
            self.overrides.extend(self.command.drain(..).flat_map(OsString::into_string));
        }
    }

    /// Explains a word that stands among the settings, but was meant as a fault or a command.
    pub(super) fn check_settings(&self) -> Result<()> {
        let Some(word) = self.overrides.iter().find(|word| !word.contains('=')) else { return Ok(()) };
        let word = masked(word, word);
        if self.chaos.is_some() && word.split(',').all(|kind| Kind::from_str(kind, true).is_ok()) {
            bail!("{word}: expected key=value; to choose the faults, write --chaos={word}");
        }
        bail!("{word}: expected key=value; to run a command, put -- before it")
    }

    pub(super) fn data(&self) -> &Path {
        self.data.as_deref().unwrap_or(Path::new("data"))
    }

    pub(super) fn namesrv_port(&self) -> u16 {
        self.namesrv_port.unwrap_or(DEFAULT_NAMESRV_PORT)
    }

    /// Returns the directory of the report, if there will be one.
    pub(super) fn report(&self) -> Option<&Path> {
        self.report.as_deref().or(self.chaos.as_ref().map(|_| Path::new("quorate-report")))
    }

    /// Returns the host at which this machine reaches the servers.
    pub(super) fn local_host(&self) -> &str {
        if self.host == "0.0.0.0" { "127.0.0.1" } else { &self.host }
    }
}
