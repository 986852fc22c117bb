//! `quorate bench`: how fast a cluster takes and serves messages, measured by a client that costs little itself. Works with any cluster
//! that speaks RocketMQ's protocol. Exit code 0 if nothing failed.

mod consumers;
mod installation;
mod load;
mod populate;
mod producer;
mod request;
mod schedule;
mod tally;

use std::ffi::OsString;
use std::io;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::{Args, Parser, Subcommand};
use quorate_admin::client::Session;
use quorate_admin::program::{AccessOptions, Format, Output, run_program};
use quorate_base::env::raise_file_limit;
use quorate_base::model::Topic;
use serde_json::json;

use self::installation::Installation;
use self::load::Load;
use self::producer::Workload;
use self::tally::Tally;

/// Measure the throughput and latency of a cluster
#[derive(Debug, Parser)]
#[command(name = "quorate bench", bin_name = "quorate bench")]
struct Options {
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, Subcommand)]
enum What {
    /// Measure send throughput and latency with concurrent senders, at full speed or at a fixed rate
    Send {
        #[command(flatten)]
        target: Target,
        /// Number of concurrent senders, each with at most one request in flight
        #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=100_000))]
        senders: u32,
        /// Number of topics: TOPIC, TOPIC-1 and so on; missing topics require autoCreateTopicEnable
        #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100_000))]
        topics: u32,
        /// Message body size, in bytes
        #[arg(long, value_name = "BYTES", default_value_t = 1024)]
        size: u32,
        /// Messages per request; latency is measured per request
        #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
        batch: u32,
        /// Send this many messages per second in total, and measure latency from each request's intended send time
        /// [default: as fast as the brokers respond]
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        rate: Option<u32>,
        /// Warm-up time before the measurement, in seconds
        #[arg(long, value_name = "N", default_value_t = 2)]
        warmup: u64,
        /// Duration of the measurement, in seconds
        #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..))]
        seconds: u64,
    },
    /// Measure read throughput and latency by reading a topic from start to end
    Read {
        #[command(flatten)]
        target: Target,
        /// Number of concurrent consumers; each reads the whole topic
        #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
        consumers: u32,
        /// Maximum duration, in seconds
        #[arg(long, value_name = "N", default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..))]
        seconds: u64,
    },
    /// Measure startup or failover time by retrying a send until it is acknowledged
    First {
        #[command(flatten)]
        target: Target,
        /// Timeout, in seconds
        #[arg(long, value_name = "N", default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..))]
        seconds: u64,
    },
    /// Create the topics, groups, offsets and pending messages of a large installation in each broker group; use a test cluster
    Populate {
        #[command(flatten)]
        cluster: Cluster,
        #[command(flatten)]
        installation: Installation,
        #[command(flatten)]
        state: populate::State,
    },
    /// Keep idle consumers connected to the installation that populate has created, each with its heartbeats and 9 held pulls
    Clients {
        #[command(flatten)]
        cluster: Cluster,
        #[command(flatten)]
        installation: Installation,
        /// Number of consumers; they take the groups in turn
        #[arg(long, value_name = "N", default_value_t = 5_000)]
        clients: u32,
        /// Time after which all of them disconnect, in seconds
        #[arg(long, value_name = "N", default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..))]
        seconds: u32,
    },
}

/// Which cluster, and how it is talked to.
#[derive(Debug, Args)]
struct Target {
    #[command(flatten)]
    cluster: Cluster,
    /// Number of connections per broker, used round-robin
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=50_000))]
    connections: u32,
}

#[derive(Debug, Args)]
struct Cluster {
    /// Name server addresses [default: $NAMESRV_ADDR]
    #[arg(short = 'n', long = "namesrvAddr", value_name = "HOST:PORT;HOST:PORT")]
    namesrv: Option<String>,
    /// Topic name
    #[arg(short = 't', long, default_value = "BenchmarkTest")]
    topic: String,
    /// Output format
    #[arg(short = 'o', long, value_name = "FORMAT", default_value = "table")]
    output: Format,
    #[command(flatten)]
    access: AccessOptions,
}

/// Returns the parser, for completions and manual pages.
pub fn command() -> clap::Command {
    <Options as clap::CommandFactory>::command()
}

/// Runs `quorate bench` with its arguments, the program's name first.
pub fn main(args: Vec<OsString>) -> ExitCode {
    run_program(args, async |options: Options| run(options.what).await.map(|()| true))
}

async fn run(what: What) -> Result<()> {
    raise_file_limit();
    let (cluster, connections) = match &what {
        What::Send { target, .. } | What::Read { target, .. } | What::First { target, .. } => {
            (&target.cluster, target.connections)
        }
        What::Populate { cluster, .. } | What::Clients { cluster, .. } => (cluster, 0),
    };
    let from_environment = || std::env::var("NAMESRV_ADDR").unwrap_or_default();
    let session = Session::new(&cluster.namesrv.clone().unwrap_or_else(from_environment))
        .with_security(cluster.access.load()?);
    let load = Load::new(Topic::new(cluster.topic.trim()), connections, &session);
    let format = cluster.output;
    let (verb, tally) = match what {
        What::Send { senders, topics, size, batch, rate, warmup, seconds, .. } => {
            let (warmup, measured) = (Duration::from_secs(warmup), Duration::from_secs(seconds));
            let workload = Workload { senders, connections, size, batch, rate, warmup, measured };
            ("sent", load.send(&session, topics, workload).await?)
        }
        What::Read { consumers, seconds, .. } => {
            ("read", load.read(&session, consumers, Duration::from_secs(seconds)).await?)
        }
        What::Populate { cluster, installation, state } => {
            let names = installation.named(&cluster.topic)?;
            return populate::run(&session, &names, &state, &mut Output::new(format, &mut io::stdout()))
                .await;
        }
        What::Clients { cluster, installation, clients, seconds } => {
            let names = installation.named(&cluster.topic)?;
            let load = (names.scaled(clients).max(1), Duration::from_secs(seconds.into()));
            return consumers::run(&session, &names, load, &mut Output::new(format, &mut io::stdout())).await;
        }
        What::First { seconds, .. } => {
            let first = load.first(&session, Duration::from_secs(seconds)).await?;
            session.close().await;
            let mut stdout = io::stdout();
            let mut out = Output::new(format, &mut stdout);
            let ms = first.elapsed.as_millis();
            out.line(format_args!(
                "first acknowledgement after {ms} ms and {} failed attempts",
                first.failed
            ))?;
            return out.json(&json!({ "ms": ms, "epochMs": first.epoch_ms, "failed": first.failed }));
        }
    };
    session.close().await;
    print(verb, tally, &mut Output::new(format, &mut io::stdout()))
}

fn print(verb: &str, mut tally: Tally, out: &mut Output<'_>) -> Result<()> {
    tally.latencies_us.sort_unstable();
    let seconds = tally.elapsed.as_secs_f64().max(f64::MIN_POSITIVE);
    let per_second = tally.messages as f64 / seconds;
    let mib_per_second = tally.bytes as f64 / seconds / f64::from(1 << 20);
    let [p50, p99, p999, longest] = [500, 990, 999, 1000].map(|part| quantile(&tally.latencies_us, part));
    let ms = |us: u32| f64::from(us) / 1000.0;
    out.line(format_args!("{verb} {} messages in {seconds:.1} s", tally.messages))?;
    out.line(format_args!("{per_second:.0} msg/s, {mib_per_second:.1} MiB/s"))?;
    out.line(format_args!(
        "request latency (ms): p50 {:.2}, p99 {:.2}, p99.9 {:.2}, max {:.2}",
        ms(p50),
        ms(p99),
        ms(p999),
        ms(longest)
    ))?;
    out.json(&json!({
        "messages": tally.messages, "seconds": seconds, "messagesPerSecond": per_second, "mibPerSecond": mib_per_second,
        "p50Us": p50, "p99Us": p99, "p999Us": p999, "maxUs": longest, "failed": tally.failed,
    }))?;
    match tally.first_failure {
        Some(failure) => bail!("{} requests failed; first error: {failure}", tally.failed),
        None => Ok(()),
    }
}

/// Returns the value that so many thousandths of the sorted ones do not exceed; 0 without any.
fn quantile(sorted: &[u32], thousandths: usize) -> u32 {
    let rank = (sorted.len() * thousandths).div_ceil(1000);
    sorted.get(rank.saturating_sub(1)).copied().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_values_that_were_seen() {
        let hundred: Vec<u32> = (1..=100).collect();
        for (values, thousandths, expected) in [
            (&hundred[..], 500, 50),
            (&hundred, 990, 99),
            (&hundred, 999, 100),
            (&hundred, 1000, 100),
            (&[7], 500, 7),
            (&[], 500, 0),
        ] {
            assert_eq!(quantile(values, thousandths), expected, "{thousandths} of {}", values.len());
        }
    }

    #[test]
    fn what_failed_is_an_error_behind_the_figures() {
        let tally = Tally {
            messages: 3000,
            bytes: 3 << 20,
            elapsed: Duration::from_secs(2),
            latencies_us: vec![3000, 1000, 2000],
            failed: 2,
            first_failure: Some("code 14".into()),
        };
        let mut text = Vec::new();
        let error = print("sent", tally, &mut Output::new(Format::Table, &mut text)).unwrap_err();
        assert_eq!(error.to_string(), "2 requests failed; first error: code 14");
        assert_eq!(
            String::from_utf8(text).unwrap(),
            "sent 3000 messages in 2.0 s\n1500 msg/s, 1.5 MiB/s\n\
             request latency (ms): p50 2.00, p99 3.00, p99.9 3.00, max 3.00\n"
        );
    }
}
