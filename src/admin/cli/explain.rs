//! `explainLag`, `skipMessage`, `pauseGroup`, `resumeGroup`.

use std::time::Duration;

use anyhow::Result;
use quorate_base::model::{Group, Topic};
use quorate_protocol::remoting::body::{LagReport, MemberFilter, QueueLag};
use quorate_protocol::remoting::header::SkipMessageRequestHeader;
use serde_json::json;

use crate::client::{Session, some_names};
use crate::ops::{consumers, explain};
use crate::program::Output;

/// Options of `explainLag`.
#[derive(Debug, clap::Args)]
pub(super) struct ExplainLag {
    /// Consumer group name
    #[arg(short = 'g', long = "group")]
    group: String,
    /// Only this topic
    #[arg(short = 't', long = "topic")]
    topic: Option<String>,
    /// How long a message must have waited before its queue counts as blocked, unread or slow
    #[arg(long, value_name = "SECONDS", default_value_t = explain::AFTER.as_secs())]
    after: u64,
}

impl ExplainLag {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let (group, brokers) = (Group::new(self.group.trim()), session.broker_groups(None).await?);
        let mut report =
            explain::lag(session, &brokers, Some(&group), Duration::from_secs(self.after), out).await;
        if let Some(topic) = self.topic.as_deref().map(str::trim) {
            report.queues.retain(|queue| queue.topic.as_str() == topic);
            report.filters.retain(|filter| filter.topic.as_str() == topic);
        }
        if report.queues.is_empty() && out.all_well() {
            consumers::require_offsets(session, &brokers, &group).await?;
            out.line(format_args!("Group {group} has no lag."))?;
        }
        print(&report, out)?;
        out.json(&json!({ "group": group, "queues": report.queues, "filters": report.filters }))
    }
}

fn print(LagReport { queues, filters }: &LagReport, out: &mut Output<'_>) -> Result<()> {
    const WIDTHS: &[usize] = &[20, 12, 4, 8, 8, 11];
    if !queues.is_empty() {
        out.titles(WIDTHS, "#Topic|#Broker Name|#QID|#Lag|#Age (s)|#Cause|#Reason")?;
    }
    for QueueLag { topic, broker_name, queue_id, lag, lag_age_ms, cause, reason, .. } in queues {
        out.row(WIDTHS, &[topic, broker_name, queue_id, lag, &(lag_age_ms / 1000), cause, reason])?;
    }
    for QueueLag { group, topic, broker_name, queue_id, blocking, .. } in queues {
        let Some(message) = blocking else { continue };
        out.line(format_args!(
            "\nMessage {} blocks queue {queue_id} of {topic} on {broker_name}.",
            message.msg_id
        ))?;
        let is_plain = |name: &str| name.chars().all(|c| c.is_ascii_alphanumeric() || "%_-+".contains(c));
        let quoted = |name: &str| {
            if is_plain(name) { name.to_owned() } else { format!("'{}'", name.replace('\'', r"'\''")) }
        };
        let (group, topic) = (quoted(group.as_str()), quoted(topic.as_str()));
        out.line(format_args!("  To read it:  mqadmin queryMsgById -i {}", message.offset_msg_id))?;
        out.line(format_args!(
            "  To make it a dead letter:  mqadmin skipMessage -g {group} -t {topic} -b {broker_name} -i {queue_id} --offset {} --deadLetter",
            message.queue_offset
        ))?;
    }
    if !filters.is_empty() {
        out.line("\nThe members have different subscriptions, so each skips or holds messages that another one wants:")?;
    }
    for MemberFilter { topic, expression, client_ids } in filters {
        let clients = some_names(&Vec::from_iter(client_ids.iter().map(String::as_str)));
        out.line(format_args!(
            "  {topic}: {}: {clients}",
            expression.as_deref().unwrap_or("not subscribed")
        ))?;
    }
    Ok(())
}

/// Options of `skipMessage`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "The consumer of the queue starts again after the message, so it repeats later ones that it has already processed."
)]
pub(super) struct SkipMessage {
    #[command(flatten)]
    reader: GroupOnTopic,
    /// Broker group (its brokerName)
    #[arg(short = 'b', long = "brokerName")]
    broker: String,
    /// Queue ID
    #[arg(short = 'i', long = "queueId")]
    queue_id: i32,
    /// Queue offset of the message; the command fails unless it is the group's first unconsumed one
    #[arg(long)]
    offset: u64,
    /// Keep the message as a dead letter, which redeliverDeadLetters can deliver again
    #[arg(long = "deadLetter")]
    dead_letter: bool,
}

impl SkipMessage {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let (Self { queue_id, offset, dead_letter, .. }, (group, topic)) = (&self, self.reader.names());
        let header = SkipMessageRequestHeader {
            group,
            topic,
            queue_id: *queue_id,
            offset: *offset,
            dead_letter: *dead_letter,
        };
        explain::skip(session, self.broker.trim(), &header).await?;
        let kept = if *dead_letter { "; the message is a dead letter" } else { "" };
        out.line(format_args!("Group {} continues at offset {}{kept}.", header.group, offset + 1))?;
        out.json(&header)
    }
}

/// Options of `pauseGroup` and `resumeGroup`.
#[derive(Debug, clap::Args)]
pub(super) struct GroupOnTopic {
    /// Consumer group name
    #[arg(short = 'g', long = "group")]
    group: String,
    /// Topic name
    #[arg(short = 't', long = "topic")]
    topic: String,
}

impl GroupOnTopic {
    fn names(&self) -> (Group, Topic) {
        (Group::new(self.group.trim()), Topic::new(self.topic.trim()))
    }

    pub(super) async fn pause(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        self.set(session, out, true).await
    }

    pub(super) async fn resume(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        self.set(session, out, false).await
    }

    async fn set(self, session: &Session, out: &mut Output<'_>, paused: bool) -> Result<()> {
        let (group, topic) = self.names();
        let done = explain::pause(session, (&group, &topic), paused, out).await?;
        if !done.is_empty() {
            let verb = if paused { "Paused" } else { "Resumed" };
            out.line(format_args!("{verb} group {group} on topic {topic} at {}.", done.join(", ")))?;
        }
        out.json(&json!({ "group": group, "topic": topic, "paused": paused, "brokerNames": done }))
    }
}
