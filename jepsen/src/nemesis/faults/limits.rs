//! Resource limits, clock faults and injected system call errors.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use quorate_protocol::remoting::{self, RequestCode};
use tokio::time::{Instant, sleep};

use crate::cluster::{FIU, poll};
use crate::host::cgroup::{Cgroup, Limit};
use crate::model::plan::Kind;
use crate::nemesis::context::{Context, RESPONSE_LIMIT};
use crate::nemesis::journal::Active;

/// The additional memory that a replica may use, including the page cache for its writes.
const MEMORY_MORE: u64 = 1 << 20;
/// The write rate of a slow disk in bytes per second.
const SLOW_DISK: u64 = 500_000;
/// The open file limit of `no-files`. A broker always has more files open.
const NO_FILES: u64 = 8;
/// How often a strobing clock jumps.
const STROBE: Duration = Duration::from_millis(1200);

pub(crate) async fn slow_disk(context: &Context, nodes: &[usize], lasts: Duration) -> Result<()> {
    let mut groups = Vec::new();
    for node in nodes {
        let volume = context.cluster.brokers.volumes.get(*node).context("this run has no disk images")?;
        let limit = Limit::Writes(&volume.device()?, SLOW_DISK);
        let group = Cgroup::make(limit, &group_name(*node))?;
        group.take(pid_of(context, *node)?)?;
        groups.push(group);
    }
    sleep(lasts).await;
    for group in &groups {
        ensure!(group.felt()? > 0, "the replica wrote nothing while the I/O limit applied");
    }
    Ok(())
}

/// Limits each replica to little more than its current memory.
pub(crate) async fn memory(context: &Context, nodes: &[usize], lasts: Duration) -> Result<()> {
    let mut groups = Vec::new();
    for node in nodes {
        let pid = pid_of(context, *node)?;
        let group = Cgroup::make(Limit::Memory(MEMORY_MORE), &group_name(*node))?;
        group.take(pid)?;
        groups.push((*node, group));
    }
    let deadline = Instant::now() + lasts;
    while Instant::now() < deadline {
        sleep(Duration::from_millis(200)).await;
        for (node, group) in &groups {
            // An OOM kill is a valid outcome.
            if context.cluster.brokers.take_exit(*node).is_some() {
                context.start(*node).await;
                if let Ok(pid) = pid_of(context, *node) {
                    group.take(pid)?;
                }
            }
        }
    }
    let felt: Result<Vec<_>> = groups.into_iter().map(|(_, group)| group.felt()).collect();
    for node in nodes {
        // The kernel may have killed it just before the limit was lifted. It then no longer responds, but may
        // not
        // have exited yet.
        let has_exited = async || match context.cluster.brokers.take_exit(*node) {
            Some(_) => Some(true),
            None => context.cluster.group.status(*node).await.map(|_| false),
        };
        if poll("the replica to respond or exit", RESPONSE_LIMIT, has_exited).await.unwrap_or(false) {
            context.start(*node).await;
        }
    }
    ensure!(!felt?.contains(&0), "the memory limit was never reached");
    Ok(())
}

/// Limits each replica to `percent` of a core.
pub(crate) async fn cpu(context: &Context, nodes: &[usize], percent: u32, lasts: Duration) -> Result<()> {
    let mut groups = Vec::new();
    for node in nodes {
        let group = Cgroup::make(Limit::Cpu(percent), &group_name(*node))?;
        group.take(pid_of(context, *node)?)?;
        groups.push(group);
    }
    sleep(lasts).await;
    for group in &groups {
        ensure!(group.felt()? > 0, "the replica was never throttled");
    }
    Ok(())
}

/// Lowers the open file limit of replicas, and opens more idle connections than it allows.
pub(crate) async fn open_files(
    context: &Context,
    kind: Kind,
    nodes: &[usize],
    lasts: Duration,
) -> Result<()> {
    // The descriptors that stay free, and the connections.
    let (free, connections) = match kind {
        Kind::IdleConnections => (Some(128), 200),
        Kind::NoFiles => (None, 0),
        _ => (Some(3), 20),
    };
    let mut victims = Vec::new();
    for node in nodes {
        let pid = pid_of(context, *node)?;
        let (before, open) = (file_limit(pid)?, count_open_files(pid)?);
        prlimit(pid, free.map_or(NO_FILES, |free| open + free))?;
        victims.push((*node, pid, before, open, Vec::new()));
    }
    let deadline = Instant::now() + lasts;
    while Instant::now() < deadline {
        for (node, .., idle) in &mut victims {
            while idle.len() < connections && Instant::now() < deadline {
                let connect = tokio::net::TcpStream::connect(context.cluster.layout.broker_address(*node));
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
        if context.cluster.brokers.take_exit(node).is_some() {
            exceeded = true;
            context.journal.anomaly(format!("n{node} exited at its open file limit"));
            context.start(node).await;
        } else {
            prlimit(pid, before)?;
        }
    }
    ensure!(exceeded, "the open files and connections never exceeded the limit");
    Ok(())
}

pub(crate) async fn clock(
    context: &Context,
    kind: Kind,
    nodes: &[usize],
    lasts: Duration,
    random: &mut fastrand::Rng,
    active: &mut Active,
) -> Result<()> {
    ensure!(context.cluster.options.clocks, "the brokers were started without libfaketime");
    let far = *random.choice([60, 3600, 86_400].iter()).expect("a choice");
    let sign = if random.bool() { '+' } else { '-' };
    let deadline = Instant::now() + lasts;
    let boots: Vec<_> = futures_util::future::join_all(nodes.iter().map(|node| uptime(context, *node))).await;
    let mut moved = 0;
    match kind {
        Kind::ClockStrobe => {
            active.text += &format!(": alternates between 0 and {sign}{far} s");
            let mut there = false;
            while Instant::now() < deadline {
                there = !there;
                for node in nodes {
                    context
                        .cluster
                        .brokers
                        .set_clock(*node, &if there { format!("{sign}{far}") } else { "+0".into() })?;
                }
                sleep(STROBE).await;
                if there {
                    moved += count_moved(context, nodes, &boots).await;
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
                context.cluster.brokers.set_clock(*node, &to)?;
            }
            sleep(lasts).await;
            moved += count_moved(context, nodes, &boots).await;
        }
    }
    for node in nodes {
        context.cluster.brokers.set_clock(*node, "+0")?;
    }
    ensure!(moved > 0, "no replica observed the clock change");
    Ok(())
}

/// Counts the replicas whose reported uptime deviates from real time.
pub(crate) async fn count_moved(
    context: &Context,
    nodes: &[usize],
    before: &[Option<(f64, Instant)>],
) -> usize {
    let mut moved = 0;
    for (node, before) in nodes.iter().zip(before) {
        if let (Some((now, at)), Some((then, since))) = (uptime(context, *node).await, before) {
            let should = at.duration_since(*since).as_secs_f64();
            moved += usize::from((now - then - should).abs() > 1.0);
        }
    }
    moved
}

pub(crate) async fn uptime(context: &Context, node: usize) -> Option<(f64, Instant)> {
    poll("a replica's time", RESPONSE_LIMIT, async || query_uptime(context, node).await).await.ok()
}

/// Returns the uptime that a replica reports, in seconds, and when it did so.
async fn query_uptime(context: &Context, node: usize) -> Option<(f64, Instant)> {
    let request = remoting::Command::request(RequestCode::GetBrokerRuntimeInfo);
    let within = Duration::from_millis(700);
    let answer = context
        .cluster
        .group
        .call(&context.cluster.layout.broker_address(node), request, within)
        .await
        .ok()?;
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

/// Makes every sync fail through libfiu. The replica must exit.
pub(crate) async fn sync_error(context: &Context, nodes: &[usize], lasts: Duration) -> Result<()> {
    ensure!(Path::new(FIU[1]).exists(), "libfiu not found; install the Debian package fiu-utils");
    for node in nodes {
        let pid = pid_of(context, *node)?.to_string();
        let control = context.cluster.brokers.fiu_control().display().to_string();
        let enable = "enable name=posix/io/sync/*,failinfo=5";
        let output = Command::new("fiu-ctrl").args(["-f", &control, "-c", enable, &pid]).output()?;
        let errors = String::from_utf8_lossy(&output.stderr);
        // fiu-ctrl exits with 0 even if it cannot reach the process.
        ensure!(output.status.success() && errors.is_empty(), "fiu-ctrl: {errors}");
    }
    context.expect_exit(nodes, "fsync began to fail").await;
    sleep(lasts).await;
    context.start_all(nodes).await;
    Ok(())
}

fn pid_of(context: &Context, node: usize) -> Result<u32> {
    context.cluster.brokers.pid(node).with_context(|| format!("n{node} is not running"))
}

fn group_name(node: usize) -> String {
    format!("jepsen-{}-n{node}", std::process::id())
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

fn count_open_files(pid: u32) -> Result<u64> {
    Ok(std::fs::read_dir(format!("/proc/{pid}/fd"))?.count() as u64)
}

fn prlimit(pid: u32, soft: u64) -> Result<()> {
    let limit = format!("--nofile={soft}:");
    let output = Command::new("prlimit").args(["--pid", &pid.to_string(), &limit]).output()?;
    ensure!(output.status.success(), "prlimit: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
