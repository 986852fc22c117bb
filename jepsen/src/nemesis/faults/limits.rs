//! Limits of processes, clocks, and errors that a library between process and kernel makes.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use quorate::remoting::{self, RequestCode};
use tokio::time::{Instant, sleep};

use super::{ANSWER_LIMIT, Active, Nemesis};
use crate::cgroup::{Cgroup, Limit};
use crate::cluster::{FIU, poll};
use crate::plan::Kind;

/// Memory that a replica may take beyond what it has: the pages of what it writes go round in it.
const MEMORY_MORE: u64 = 1 << 20;
/// Bytes a second of a slow disk.
const SLOW_DISK: u64 = 500_000;
/// The open file limit of `no-files`. A broker always has more files open.
const NO_FILES: u64 = 8;
/// How often a strobing clock jumps.
const STROBE: Duration = Duration::from_millis(1200);

impl Nemesis {
    pub(super) async fn slow_disk(&self, nodes: &[usize], lasts: Duration) -> Result<()> {
        let mut groups = Vec::new();
        for node in nodes {
            let volume = self.cluster.volumes.get(*node).context("this run has no disk images")?;
            let limit = Limit::Writes(&volume.device()?, SLOW_DISK);
            let group = Cgroup::make(limit, &self.group_name(*node))?;
            group.take(self.pid(*node)?)?;
            groups.push(group);
        }
        sleep(lasts).await;
        for group in &groups {
            ensure!(group.felt()? > 0, "the replica wrote nothing while the I/O limit applied");
        }
        Ok(())
    }

    /// Leaves hardly more memory than a replica has just now.
    pub(super) async fn memory(&self, nodes: &[usize], lasts: Duration) -> Result<()> {
        let mut groups = Vec::new();
        for node in nodes {
            let pid = self.pid(*node)?;
            let group = Cgroup::make(Limit::Memory(MEMORY_MORE), &self.group_name(*node))?;
            group.take(pid)?;
            groups.push((*node, group));
        }
        let deadline = Instant::now() + lasts;
        while Instant::now() < deadline {
            sleep(Duration::from_millis(200)).await;
            for (node, group) in &groups {
                // Killed by the kernel, which is one of the things that may happen.
                if self.cluster.broker_ended(*node).is_some() {
                    self.start(*node).await;
                    if let Ok(pid) = self.pid(*node) {
                        group.take(pid)?;
                    }
                }
            }
        }
        let felt: Result<Vec<_>> = groups.into_iter().map(|(_, group)| group.felt()).collect();
        for node in nodes {
            // The kernel may have killed it just before the limit was lifted. It then no longer responds, but may not
            // have exited yet.
            let has_exited = async || match self.cluster.broker_ended(*node) {
                Some(_) => Some(true),
                None => self.cluster.status(*node).await.map(|_| false),
            };
            if poll("the replica to respond or exit", ANSWER_LIMIT, has_exited).await.unwrap_or(false) {
                self.start(*node).await;
            }
        }
        ensure!(!felt?.contains(&0), "the memory limit was never reached");
        Ok(())
    }

    /// Limits each replica to `percent` of a core.
    pub(super) async fn cpu(&self, nodes: &[usize], percent: u32, lasts: Duration) -> Result<()> {
        let mut groups = Vec::new();
        for node in nodes {
            let group = Cgroup::make(Limit::Cpu(percent), &self.group_name(*node))?;
            group.take(self.pid(*node)?)?;
            groups.push(group);
        }
        sleep(lasts).await;
        for group in &groups {
            ensure!(group.felt()? > 0, "the replica was never throttled");
        }
        Ok(())
    }

    /// Lowers the open file limit of replicas, and opens more idle connections than it allows.
    pub(super) async fn open_files(&self, kind: Kind, nodes: &[usize], lasts: Duration) -> Result<()> {
        // The descriptors that stay free, and the connections.
        let (free, connections) = match kind {
            Kind::IdleConnections => (Some(128), 200),
            Kind::NoFiles => (None, 0),
            _ => (Some(3), 20),
        };
        let mut victims = Vec::new();
        for node in nodes {
            let pid = self.pid(*node)?;
            let (before, open) = (file_limit(pid)?, open_files(pid)?);
            prlimit(pid, free.map_or(NO_FILES, |free| open + free))?;
            victims.push((*node, pid, before, open, Vec::new()));
        }
        let deadline = Instant::now() + lasts;
        while Instant::now() < deadline {
            for (node, .., idle) in &mut victims {
                while idle.len() < connections && Instant::now() < deadline {
                    let connect = tokio::net::TcpStream::connect(self.cluster.broker_address(*node));
                    match tokio::time::timeout(Duration::from_millis(500), connect).await {
                        Ok(Ok(stream)) => idle.push(stream),
                        _ => break,
                    }
                }
            }
            sleep(Duration::from_millis(50)).await;
        }
        let mut exceeded = false;
        for (node, pid, before, open, idle) in victims {
            // A broker that keeps a reserve closes connections before it reaches the limit, so the demand counts.
            exceeded |= file_limit(pid).is_ok_and(|limit| open + idle.len() as u64 > limit);
            drop(idle);
            if self.cluster.broker_ended(node).is_some() {
                exceeded = true;
                self.wrong(format!("n{node} exited at its open file limit"));
                self.start(node).await;
            } else {
                prlimit(pid, before)?;
            }
        }
        ensure!(exceeded, "the open files and connections never exceeded the limit");
        Ok(())
    }

    pub(super) async fn clock(
        &self,
        kind: Kind,
        nodes: &[usize],
        lasts: Duration,
        random: &mut fastrand::Rng,
        active: &mut Active,
    ) -> Result<()> {
        ensure!(self.cluster.options.clocks, "the brokers were started without libfaketime");
        let far = *random.choice([60, 3600, 86_400].iter()).expect("a choice");
        let sign = if random.bool() { '+' } else { '-' };
        let deadline = Instant::now() + lasts;
        let boots: Vec<_> = futures_util::future::join_all(nodes.iter().map(|node| self.uptime(*node))).await;
        let mut moved = 0;
        match kind {
            Kind::ClockStrobe => {
                active.text += &format!(": alternates between 0 and {sign}{far} s");
                let mut there = false;
                while Instant::now() < deadline {
                    there = !there;
                    for node in nodes {
                        self.cluster
                            .set_clock(*node, &if there { format!("{sign}{far}") } else { "+0".into() })?;
                    }
                    sleep(STROBE).await;
                    if there {
                        moved += self.moved(nodes, &boots).await;
                    }
                }
            }
            _ => {
                let to = match kind {
                    Kind::ClockJump => format!("{sign}{far}"),
                    _ => format!("+0 x{}", if random.bool() { "1.5" } else { "0.7" }),
                };
                active.text += &format!(": {to}");
                for node in nodes {
                    self.cluster.set_clock(*node, &to)?;
                }
                sleep(lasts).await;
                moved += self.moved(nodes, &boots).await;
            }
        }
        for node in nodes {
            self.cluster.set_clock(*node, "+0")?;
        }
        ensure!(moved > 0, "no replica observed the clock change");
        Ok(())
    }

    /// Counts the replicas that have been up for another time than they should have been.
    pub(super) async fn moved(&self, nodes: &[usize], before: &[Option<(f64, Instant)>]) -> usize {
        let mut moved = 0;
        for (node, before) in nodes.iter().zip(before) {
            if let (Some((now, at)), Some((then, since))) = (self.uptime(*node).await, before) {
                let should = at.duration_since(*since).as_secs_f64();
                moved += usize::from((now - then - should).abs() > 1.0);
            }
        }
        moved
    }

    pub(super) async fn uptime(&self, node: usize) -> Option<(f64, Instant)> {
        poll("a replica's time", ANSWER_LIMIT, async || self.ask_uptime(node).await).await.ok()
    }

    /// Returns a replica's own time in seconds, by when it says that it puts a message away.
    async fn ask_uptime(&self, node: usize) -> Option<(f64, Instant)> {
        let request = remoting::Command::request(RequestCode::GetBrokerRuntimeInfo);
        let within = Duration::from_millis(700);
        let answer = self.cluster.ask(&self.cluster.broker_address(node), request, within).await.ok()?;
        let body: serde_json::Value = serde_json::from_slice(&answer.body.to_bytes()).ok()?;
        let table = body.get("table")?;
        // "[ 0 days, 0 hours, 1 minutes, 2 seconds ]", by the wall clock.
        let text = table.get("runtime")?.as_str()?;
        let mut numbers =
            text.split(|c: char| !c.is_ascii_digit() && c != '-').filter_map(|n| n.parse::<f64>().ok());
        let (days, hours) = (numbers.next()?, numbers.next()?);
        let (minutes, seconds) = (numbers.next()?, numbers.next()?);
        Some((((days * 24.0 + hours) * 60.0 + minutes) * 60.0 + seconds, Instant::now()))
    }

    /// Syncs fail from now on, by a library in front of libc. The replica has to end.
    pub(super) async fn sync_error(&self, nodes: &[usize], lasts: Duration) -> Result<()> {
        ensure!(Path::new(FIU[1]).exists(), "libfiu not found; install the Debian package fiu-utils");
        for node in nodes {
            let pid = self.pid(*node)?.to_string();
            let control = self.cluster.fiu_control().display().to_string();
            let enable = "enable name=posix/io/sync/*,failinfo=5";
            let output = Command::new("fiu-ctrl").args(["-f", &control, "-c", enable, &pid]).output()?;
            let errors = String::from_utf8_lossy(&output.stderr);
            // It skips a process that does not listen, and calls that a success.
            ensure!(output.status.success() && errors.is_empty(), "fiu-ctrl: {errors}");
        }
        self.must_end(nodes, "fsync began to fail").await;
        sleep(lasts).await;
        self.start_all(nodes).await;
        Ok(())
    }

    fn pid(&self, node: usize) -> Result<u32> {
        self.cluster.pid(node).with_context(|| format!("n{node} is not running"))
    }

    fn group_name(&self, node: usize) -> String {
        format!("jepsen-{}-n{node}", std::process::id())
    }
}

/// Returns how many files a process may open.
fn file_limit(pid: u32) -> Result<u64> {
    let limits = std::fs::read_to_string(format!("/proc/{pid}/limits"))?;
    let line = limits
        .lines()
        .find(|line| line.starts_with("Max open files"))
        .context("no open file limit in /proc/PID/limits")?;
    line.split_whitespace()
        .nth(3)
        .and_then(|number| number.parse().ok())
        .with_context(|| format!("cannot parse {line:?}"))
}

fn open_files(pid: u32) -> Result<u64> {
    Ok(std::fs::read_dir(format!("/proc/{pid}/fd"))?.count() as u64)
}

fn prlimit(pid: u32, soft: u64) -> Result<()> {
    let limit = format!("--nofile={soft}:");
    let output = Command::new("prlimit").args(["--pid", &pid.to_string(), &limit]).output()?;
    ensure!(output.status.success(), "prlimit: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
