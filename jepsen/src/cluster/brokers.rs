//! The broker processes, with their disks and clocks.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::Arc;

use anyhow::Result;
use rustix::process::Signal;

use super::bucket::{ARCHIVE_URL, Bucket};
use super::layout::Layout;
use super::process::Server;
use super::roles::Roles;
use super::settings::{self, METRICS_PORT, Start};
use crate::client::security;
use crate::host::disk::Volume;
use crate::host::net::Net;

/// The size of a replica's disk, which must hold all messages of a run, and that size in a gray failure run, which sends large ones.
const DISK_BYTES: u64 = 2 << 30;
const GRAY_DISK_BYTES: u64 = 8 << 30;
/// Debian's libfaketime.
const FAKETIME: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1";
/// Debian's preload libraries of libfiu: one receives commands, and the other injects the errors.
pub(crate) const FIU: [&str; 2] = ["/usr/lib/fiu/fiu_run_preload.so", "/usr/lib/fiu/fiu_posix_preload.so"];

/// The voters, followed by one spare replica.
pub(crate) struct Brokers {
    /// Dropped before the volumes are unmounted.
    pub(super) servers: Vec<Server>,
    /// One for each broker, or none.
    pub(crate) volumes: Vec<Volume>,
    /// Used only by a master-slave pair.
    pub(crate) roles: Roles,
    layout: Layout,
    bucket: Arc<Bucket>,
    net: Arc<Net>,
}

impl Brokers {
    pub(super) fn new(layout: Layout, bucket: Arc<Bucket>, net: Arc<Net>) -> Result<Self> {
        let (folder, options, nodes) = (&layout.folder, &layout.options, layout.hosts().brokers());
        let bytes = if options.gray { GRAY_DISK_BYTES } else { DISK_BYTES };
        let volume =
            |node| Volume::make(folder.join(format!("n{node}.img")), folder.join(format!("n{node}")), bytes);
        let volumes = nodes.clone().filter(|_| options.disks).map(volume).collect::<Result<_>>()?;
        let servers = nodes.map(|node| Server::new(folder, format!("n{node}"))).collect();
        Ok(Self { servers, volumes, roles: Roles::default(), layout, bucket, net })
    }

    /// Returns the number of replicas, including the spare one.
    pub(crate) fn count(&self) -> usize {
        self.servers.len()
    }

    pub(crate) fn log(&self, node: usize) -> &Path {
        &self.servers[node].log
    }

    /// Starts a replica, and waits until it serves.
    pub(crate) async fn start(&self, node: usize) -> Result<()> {
        self.start_as(node, Start::Member).await
    }

    pub(crate) async fn start_as(&self, node: usize, start: Start) -> Result<()> {
        let (layout, options) = (&self.layout, &self.layout.options);
        let mut command = self.command(node);
        let has_raft = start != Start::WithoutRaft;
        if options.three_groups && node < options.nodes && has_raft {
            let groups = layout.groups().zip([start, Start::Member, Start::Member]);
            for (group, start) in groups.filter(|(_, start)| *start != Start::Absent) {
                let file = self.layout.folder.join(format!("n{node}-{}.conf", group.name()));
                fs::write(&file, settings::of_replica(&group, &self.roles, node, start).join("\n"))?;
                command.arg("-c").arg(file);
            }
        } else {
            command.args(settings::of_replica(layout, &self.roles, node, start));
        }
        let host = layout.ip(node);
        command
            .args(["-n", &layout.namesrv_addresses()])
            .arg(format!("brokerIP1={host}"))
            .arg(layout.trusted_addresses())
            .args(settings::file_sizes())
            .args(settings::COMMON)
            .args(security::broker_settings())
            .args(&options.settings);
        if options.floating && has_raft {
            // Addresses also return during the faults, while clients still use them.
            command.arg("floatingAddressHoldMs=8000");
        } else {
            command.arg(format!("bindAddress={host}"));
        }
        if options.recovery && has_raft {
            command.envs(self.bucket.variables()).env("NO_PROXY", "*");
            command.args([format!("archiveUrl={ARCHIVE_URL}"), "archiveIntervalMs=500".to_owned()]);
        }
        // `promoteToRaft` rejects a store with a tier.
        if options.tier && has_raft {
            command.args(self.bucket.tier_settings()).env("NO_PROXY", "*");
            command.arg("metricsExporterType=PROM").arg(format!("metricsPromExporterPort={METRICS_PORT}"));
        }
        if options.expiry {
            // Otherwise `retention-clock` ends before the replica accepts the step.
            command.arg("clockStepHoldMs=500");
        }
        if options.expiry || options.tier {
            let hours: Vec<_> = (0..24).map(|hour| format!("{hour:02}")).collect();
            command.arg(format!("deleteWhen={}", hours.join(";")));
        }
        self.servers[node].start(&mut command).await
    }

    /// Writes the config file that `mqadmin` needs to work on a replica's store, and returns its path.
    pub(crate) fn write_config(&self, node: usize) -> Result<PathBuf> {
        let mut lines = settings::of_replica(&self.layout, &self.roles, node, Start::Member);
        lines.extend(settings::file_sizes());
        lines.push(format!("brokerIP1={}", self.layout.ip(node)));
        let file = self.layout.folder.join(format!("n{node}.conf"));
        fs::write(&file, lines.join("\n"))?;
        Ok(file)
    }

    /// Returns `mqbroker` with the preloaded libraries that the faults need.
    fn command(&self, node: usize) -> Command {
        let (layout, options) = (&self.layout, &self.layout.options);
        // `env` keeps the libraries out of the wrapper programs, which would claim the process's libfiu
        // control pipe.
        let mut command = self.net.command(layout.placement.host(node), "env");
        let mut libraries = Vec::new();
        if options.clocks {
            libraries.push(FAKETIME);
            command.arg(format!("FAKETIME_TIMESTAMP_FILE={}", self.clock_file(node).display()));
            command.args(["FAKETIME_DONT_FAKE_MONOTONIC=1", "FAKETIME_CACHE_DURATION=1"]);
        }
        if options.expiry {
            // A clock jump does not change the times of existing files.
            command.arg("NO_FAKE_STAT=1");
        }
        if options.fiu {
            libraries.extend(FIU);
            command.arg(format!("FIU_CTRL_FIFO={}", self.fiu_control().display()));
        }
        if !libraries.is_empty() {
            command.arg(format!("LD_PRELOAD={}", libraries.join(":")));
        }
        command.arg(options.programs.join("mqbroker"));
        command.envs(options.known_bad_variable());
        command
    }

    /// Sets a replica's wall clock, in libfaketime's syntax: `+3600`, or `+0 x1.5`.
    pub(crate) fn set_clock(&self, node: usize, to: &str) -> Result<()> {
        // libfaketime keeps a rate until another one is set.
        let rate = if to.contains('x') { "" } else { " x1" };
        Ok(fs::write(self.clock_file(node), format!("{to}{rate}"))?)
    }

    /// Returns the path prefix of libfiu's control pipes.
    pub(crate) fn fiu_control(&self) -> PathBuf {
        self.layout.folder.join("fiu")
    }

    fn clock_file(&self, node: usize) -> PathBuf {
        self.layout.folder.join(format!("n{node}.clock"))
    }

    pub(crate) fn is_running(&self, node: usize) -> bool {
        self.servers[node].pid().is_some()
    }

    pub(crate) fn pid(&self, node: usize) -> Option<u32> {
        self.servers[node].pid()
    }

    /// Kills a replica with SIGKILL.
    pub(crate) fn kill(&self, node: usize) {
        self.servers[node].kill();
    }

    /// Stops a replica with SIGTERM.
    pub(crate) async fn terminate(&self, node: usize) -> Result<ExitStatus> {
        self.servers[node].terminate().await
    }

    pub(crate) fn signal(&self, node: usize, signal: Signal) -> Result<()> {
        self.servers[node].signal(signal)
    }

    /// Returns the exit status, once, if the replica has exited by itself.
    pub(crate) fn take_exit(&self, node: usize) -> Option<ExitStatus> {
        self.servers[node].take_exit()
    }
}
