//! Samples what each server holds: memory, threads, descriptors and disk space.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::Result;

use crate::checker::growth::{Resource, Sample};
use crate::cluster::Cluster;
use crate::model::history::Histories;

const PACE: Duration = Duration::from_secs(5);
/// A server closes a silent remoting connection within 150 s, and pings the others.
const SILENCE_MAX_MS: u64 = 180_000;

/// Samples in a thread of its own, because a faulty disk can block it.
pub(crate) struct Sampler {
    stop: mpsc::Sender<()>,
    thread: JoinHandle<Result<Vec<Sample>>>,
}

impl Sampler {
    pub(crate) fn start(cluster: &Arc<Cluster>, histories: Arc<Histories>) -> Self {
        // A run that ends with an error must be able to drop the cluster, which kills the servers.
        let (path, cluster) = (cluster.layout.folder.join("resources.csv"), Arc::downgrade(cluster));
        let (stop, stopped) = mpsc::channel();
        let thread = std::thread::spawn(move || {
            let mut samples = Vec::new();
            while stopped.recv_timeout(PACE) == Err(mpsc::RecvTimeoutError::Timeout) {
                let servers = cluster.upgrade().map(|cluster| servers(&cluster));
                for (server, pid, stores) in servers.unwrap_or_default() {
                    let Some(mut values) = of_process(pid) else { continue };
                    stores.iter().for_each(|store| add_store(store, &mut values));
                    samples.push(Sample { time: histories.now(), server, pid, values });
                }
            }
            fs::write(path, csv(&samples))?;
            Ok(samples)
        });
        Self { stop, thread }
    }

    /// Writes `resources.csv`, and returns its rows.
    pub(crate) async fn stop(self) -> Result<Vec<Sample>> {
        drop(self.stop);
        crate::host::thread::join(self.thread).await
    }
}

/// Returns the name, process and stores of each running server.
fn servers(cluster: &Cluster) -> Vec<(String, u32, Vec<PathBuf>)> {
    let stores = |pid| {
        // An open directory would keep a fault from unmounting a disk image.
        let node = (0..cluster.brokers.count())
            .find(|node| cluster.brokers.pid(*node) == Some(pid) && !cluster.options.disks);
        cluster.layout.groups().filter_map(|group| Some(group.store(node?))).collect()
    };
    cluster
        .servers()
        .filter_map(|server| server.pid().map(|pid| (server.name.clone(), pid, stores(pid))))
        .collect()
}

/// Returns `None` if the process has exited.
fn of_process(pid: u32) -> Option<BTreeMap<Resource, u64>> {
    let targets = list(format!("/proc/{pid}/fd")).filter_map(|link| fs::read_link(link).ok());
    let targets: Vec<_> = targets.map(|target| target.to_string_lossy().into_owned()).collect();
    let files =
        targets.iter().filter(|target| target.starts_with('/') && !target.ends_with("(deleted)")).count();
    let ss = Command::new("nsenter").args(["-t", &pid.to_string(), "-n", "ss", "-HOtnie"]).output();
    let active = active_sockets(&String::from_utf8_lossy(&ss.map(|ss| ss.stdout).unwrap_or_default()));
    let connections = targets.iter().filter(|target| active.contains(*target)).count();
    let maps = fs::read_to_string(format!("/proc/{pid}/maps")).ok()?;
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let field = |name: &str| status.split_once(name)?.1.split_whitespace().next()?.parse().ok();
    Some(BTreeMap::from([
        (Resource::Memory, field("RssAnon:")?),
        (Resource::Threads, field("Threads:")?),
        (Resource::Files, files as u64),
        (Resource::Connections, connections as u64),
        (Resource::OtherDescriptors, (targets.len() - files - connections) as u64),
        (Resource::DeletedMappings, maps.matches("(deleted)").count() as u64),
    ]))
}

/// Returns the sockets in the output of `ss` that have received data recently, as `/proc/PID/fd` names them.
fn active_sockets(listing: &str) -> BTreeSet<String> {
    let active = |line: &str| {
        let field =
            |name| line.split_whitespace().find_map(|word| word.strip_prefix(name)?.parse::<u64>().ok());
        let inode = field("ino:")?;
        // A time of 0 is omitted.
        (field("lastrcv:").unwrap_or(0) <= SILENCE_MAX_MS).then(|| format!("socket:[{inode}]"))
    };
    listing.lines().filter_map(active).collect()
}

fn add_store(store: &Path, values: &mut BTreeMap<Resource, u64>) {
    for path in list(store) {
        let resource = match path.file_name().and_then(|name| name.to_str()) {
            Some("commitlog") => Resource::CommitLog,
            Some("consumequeue") => Resource::ConsumeQueues,
            Some("index") => Resource::Index,
            _ => Resource::OtherFiles,
        };
        *values.entry(resource).or_default() += allocated_kib(path);
    }
}

fn allocated_kib(path: PathBuf) -> u64 {
    match path.symlink_metadata() {
        Ok(metadata) if metadata.is_dir() => list(path).map(allocated_kib).sum(),
        metadata => metadata.map_or(0, |metadata| metadata.blocks() / 2),
    }
}

/// Ignores errors, because the server deletes files meanwhile.
fn list(directory: impl AsRef<Path>) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn csv(samples: &[Sample]) -> String {
    let mut text = format!("seconds,server,pid,{}\n", Resource::ALL.map(Resource::name).join(","));
    for Sample { time, server, pid, values } in samples {
        let cells =
            Resource::ALL.map(|resource| values.get(&resource).map(u64::to_string).unwrap_or_default());
        let _ = writeln!(text, "{},{server},{pid},{}", time.as_secs(), cells.join(","));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_socket_is_active_until_it_outlasts_the_idle_timeout() {
        let listing =
            "ESTAB ino:1 sk:1\nESTAB ino:2 lastrcv:149000\nCLOSE-WAIT ino:3 lastsnd:4 lastrcv:181000";
        assert_eq!(Vec::from_iter(active_sockets(listing)), ["socket:[1]", "socket:[2]"]);
    }
}
