//! `checkMsgSendRT`, `clusterRT`, `sendMsgStatus`: send test messages and report their latency.

use std::time::Duration;

use anyhow::{Result, bail};
use quorate_base::env::Clock;
use quorate_base::model::{MessageQueue, Topic};
use serde_json::json;

use super::time::timestamp_s;
use crate::client::Session;
use crate::ops::send::{Outgoing, Sent, writable_queues};
use crate::program::Output;

/// Larger than any frame that a broker accepts.
const SIZE_MAX: i64 = 16 << 20;

fn size() -> clap::builder::RangedI64ValueParser<u32> {
    clap::value_parser!(u32).range(1..=SIZE_MAX)
}

fn count() -> clap::builder::RangedI64ValueParser<u32> {
    clap::value_parser!(u32).range(1..)
}

/// Sends test messages to the queues of a topic in turn.
struct Probe {
    queues: Vec<(MessageQueue, String)>,
    message: Outgoing,
    latencies: Vec<Duration>,
}

impl Probe {
    /// `broker_name` restricts the queues to one broker group.
    async fn new(session: &Session, topic: &str, broker_name: Option<&str>, size: u32) -> Result<Self> {
        let mut queues = writable_queues(session, &Topic::new(topic)).await?;
        queues.retain(|(queue, _)| broker_name.is_none_or(|name| name == queue.broker_name));
        if queues.is_empty() {
            bail!("topic {topic} has no writable queue; check mqadmin topicRoute");
        }
        queues.sort();
        Ok(Self { queues, message: Outgoing::new(vec![b'a'; size as usize]), latencies: Vec::new() })
    }

    /// Sends the next message. Returns its queue, its latency in milliseconds and the result.
    async fn send(&mut self, session: &Session) -> (MessageQueue, u64, Result<Sent>) {
        let (queue, address) = &self.queues[self.latencies.len() % self.queues.len()];
        let start = tokio::time::Instant::now();
        let result = self.message.send(session, queue, address).await;
        let latency = start.elapsed();
        self.latencies.push(latency);
        (queue.clone(), u64::try_from(latency.as_millis()).unwrap_or(u64::MAX), result)
    }

    /// Returns the average latency without the first send, which includes connecting.
    fn average_ms(&self) -> f64 {
        let warm = &self.latencies[usize::from(self.latencies.len() > 1)..];
        warm.iter().sum::<Duration>().as_secs_f64() * 1000.0 / warm.len().max(1) as f64
    }
}

/// Options of `checkMsgSendRT`.
#[derive(Debug, clap::Args)]
pub(super) struct CheckMsgSendRt {
    /// Topic name; its consumers receive the test messages
    #[arg(short = 't', long = "topic")]
    topic: String,
    /// Number of messages
    #[arg(short = 'a', long = "amount", default_value_t = 100, value_parser = count())]
    amount: u32,
    /// Message size in bytes
    #[arg(short = 's', long = "size", default_value_t = 128, value_parser = size())]
    size: u32,
}

impl CheckMsgSendRt {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let mut probe = Probe::new(session, self.topic.trim(), None, self.size).await?;
        out.line(format_args!("{:<32}  {:<4}  {:<20}    {}", "#Broker Name", "#QID", "#Send Result", "#RT"))?;
        let mut sends = Vec::new();
        for _ in 0..self.amount {
            let (MessageQueue { broker_name, queue_id, .. }, ms, result) = probe.send(session).await;
            let success = out.or_problem(result).is_some();
            out.line(format_args!("{broker_name:<32}  {queue_id:<4}  {success:<20}    {ms}"))?;
            sends.push(
                json!({ "brokerName": broker_name, "queueId": queue_id, "success": success, "rt": ms }),
            );
        }
        out.line(format_args!("Avg RT: {:.2}", probe.average_ms()))?;
        out.json(&json!({ "sends": sends, "avgRt": probe.average_ms() }))
    }
}

/// Options of `sendMsgStatus`.
#[derive(Debug, clap::Args)]
pub(super) struct SendMsgStatus {
    /// Broker group (its brokerName); the messages go to the topic of the same name
    #[arg(short = 'b', long = "brokerName")]
    broker_name: String,
    /// Message size in bytes
    #[arg(short = 's', long = "messageSize", default_value_t = 128, value_parser = size())]
    size: u32,
    /// Number of messages
    #[arg(short = 'c', long = "count", default_value_t = 50, value_parser = count())]
    count: u32,
}

impl SendMsgStatus {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let name = self.broker_name.trim();
        // Without this check, a misspelled name would create a topic.
        session.route(&Topic::new(name)).await?;
        let mut probe = Probe::new(session, name, None, self.size).await?;
        let mut sends = Vec::new();
        for _ in 0..self.count {
            let (_, ms, result) = probe.send(session).await;
            let Some(sent) = out.or_problem(result) else { break };
            out.line(format_args!("rt={ms}ms, SendResult={sent}"))?;
            sends.push(json!({ "rt": ms, "result": sent.to_json() }));
        }
        out.json(&sends)
    }
}

/// Options of `clusterRT`.
#[derive(Debug, clap::Args)]
pub(super) struct ClusterRt {
    /// Number of messages per broker group and round
    #[arg(short = 'a', long = "amount", default_value_t = 100, value_parser = count())]
    amount: u32,
    /// Message size in bytes
    #[arg(short = 's', long = "size", default_value_t = 128, value_parser = size())]
    size: u32,
    /// Cluster name [default: all clusters]
    #[arg(short = 'c', long = "cluster")]
    cluster: Option<String>,
    /// Print log lines (time|room|cluster|broker|latency) instead of a table [default: false]
    #[arg(short = 'p', long = "printLog", alias = "print log")]
    as_log: Option<bool>,
    /// Machine room name for the log lines
    #[arg(short = 'm', long = "machineRoom", alias = "machine room", default_value = "noname")]
    room: String,
    /// Seconds between rounds
    #[arg(short = 'i', long = "interval", default_value_t = 10)]
    interval: u64,
    /// Exit after this number of rounds [default: run until interrupted]
    #[arg(long = "rounds", value_parser = count())]
    rounds: Option<u32>,
}

impl ClusterRt {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let groups = session.broker_groups(self.cluster.as_deref()).await?;
        if self.as_log != Some(true) {
            out.line(format_args!(
                "{:<24}  {:<24}  {:<4}  {:<8}  {:<8}",
                "#Cluster Name", "#Broker Name", "#RT", "#successCount", "#failCount"
            ))?;
        }
        for round in 1.. {
            for group in &groups {
                self.measure(session, &group.cluster, &group.broker_name, out).await?;
            }
            if !out.again((self.rounds != Some(round)).then_some(self.interval)).await {
                break;
            }
        }
        Ok(())
    }

    async fn measure(
        &self,
        session: &Session,
        cluster: &str,
        name: &str,
        out: &mut Output<'_>,
    ) -> Result<()> {
        let Some(mut probe) = out.or_problem(Probe::new(session, name, Some(name), self.size).await) else {
            return Ok(());
        };
        let mut sent = 0;
        let mut failure = None;
        for _ in 0..self.amount {
            match probe.send(session).await.2 {
                Ok(_) => sent += 1,
                Err(error) => failure = Some(error),
            }
        }
        failure.iter().for_each(|error| out.problem(error));
        let (rt, failed) = (probe.average_ms(), self.amount - sent);
        if self.as_log == Some(true) {
            let now = timestamp_s(Clock::system().now_ms());
            out.line(format_args!("{now}|{}|{cluster}|{name}|{rt:.0}", self.room))?;
        } else {
            out.line(format_args!("{cluster:<24}  {name:<24}  {rt:<8.2}  {sent:<16}  {failed:<16}"))?;
        }
        out.json(&json!({
            "clusterName": cluster, "brokerName": name, "rt": rt, "successCount": sent, "failCount": failed,
        }))
    }
}
