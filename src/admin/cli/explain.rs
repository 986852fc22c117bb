//! `explainLag`, `skipMessage`, `pauseGroup`, `resumeGroup`.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use quorate_base::model::{Group, Topic};
use quorate_protocol::remoting::body::{
    BlockingMessage, LagCause, LagReport, MemberFilter, QueueLag, Suspects,
};
use quorate_protocol::remoting::header::SkipMessageRequestHeader;
use serde_json::json;

use crate::client::{Session, some_names};
use crate::ops::{consumers, explain};
use crate::program::{Output, quoted};

/// Options of `explainLag`.
#[derive(Debug, clap::Args)]
pub(super) struct ExplainLag {
    /// Consumer group name
    #[arg(short = 'g', long = "group")]
    group: String,
    /// Only this topic
    #[arg(short = 't', long = "topic")]
    topic: Option<String>,
    /// How long a message must have waited, and how long a consumer that seems stuck is watched
    #[arg(long, value_name = "SECONDS", default_value_t = explain::AFTER.as_secs())]
    after: u64,
}

impl ExplainLag {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let (group, brokers) = (Group::new(self.group.trim()), session.broker_groups(None).await?);
        let mut report =
            explain::watch_lag(session, &brokers, Some(&group), Duration::from_secs(self.after), out).await;
        if let Some(topic) = self.topic.as_deref().map(str::trim) {
            report.queues.retain(|queue| explain::is_of(queue, &Topic::new(topic)));
            report.filters.retain(|filter| filter.topic.as_str() == topic);
        }
        if report.broadcasts {
            out.line(format_args!("The lag of group {group} is unknown, because its consumers broadcast and keep their own offsets."))?;
        } else if report.queues.is_empty() && report.refusals.is_empty() && out.all_well() {
            consumers::require_offsets(session, &brokers, &group).await?;
            let scope = self
                .topic
                .as_ref()
                .map(|topic| format!(" in the queues of topic {topic}"))
                .unwrap_or_default();
            out.line(format_args!("Group {group} has no lag{scope}."))?;
        }
        print(&report, out)?;
        out.json(&json!({
            "group": group, "queues": report.queues, "filters": report.filters, "refusals": report.refusals,
            "broadcasts": report.broadcasts,
        }))
    }
}

fn print(LagReport { queues, filters, refusals, .. }: &LagReport, out: &mut Output<'_>) -> Result<()> {
    const WIDTHS: &[usize] = &[20, 12, 4, 8, 8, 11];
    if !queues.is_empty() {
        out.titles(WIDTHS, "#Topic|#Broker Name|#QID|#Lag|#Age (s)|#Cause|#Reason")?;
    }
    for QueueLag { topic, broker_name, queue_id, lag, lag_age_ms, cause, reason, .. } in queues {
        out.row(WIDTHS, &[topic, broker_name, queue_id, lag, &(lag_age_ms / 1000), cause, reason])?;
    }
    // A member that is stuck has the same advice for each of its queues.
    let mut printed = BTreeSet::new();
    for lines in queues.iter().map(advice).filter(|lines| !lines.is_empty() && printed.insert(lines.clone()))
    {
        out.line("")?;
        lines.iter().try_for_each(|line| out.line(line))?;
    }
    if !refusals.is_empty() {
        out.line("\nThe brokers have recently rejected requests of the group, or of its users:")?;
    }
    refusals.iter().try_for_each(|refusal| out.line(format_args!("  {}", explain::describe(refusal))))?;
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

/// Returns what an operator can do about a queue.
fn advice(queue: &QueueLag) -> Vec<String> {
    let QueueLag { topic, broker_name, queue_id, client_id, .. } = queue;
    let (group, place) =
        (quoted(queue.group.as_str()), format!("queue {queue_id} of {topic} on {broker_name}"));
    let client = client_id.as_ref().map_or_else(|| "its consumer".into(), |id| format!("client {id}"));
    let threads = client_id
        .as_ref()
        .map(|id| format!("  To see its threads:  mqadmin consumerStatus -g {group} -i {} -s", quoted(id)));
    let mut lines = Vec::new();
    if let Some(BlockingMessage { msg_id, offset_msg_id, queue_offset, needs_restart, .. }) = &queue.blocking
    {
        let (topic, broker_name) = (quoted(topic.as_str()), quoted(broker_name));
        lines.push(format!("Message {msg_id} blocks {place}."));
        lines.push(format!("  To read it:  mqadmin queryMsgById -i {offset_msg_id}"));
        lines.push(format!(
            "  To make it a dead letter:  mqadmin skipMessage -g {group} -t {topic} -b {broker_name} -i {queue_id} --offset {queue_offset} --deadLetter"
        ));
        lines.extend(needs_restart.then(|| format!("  Then restart {client}, which keeps working on it.")));
    } else if let Some(Suspects { first, last, offset_msg_id, batch_size }) = &queue.suspects {
        let (messages, remedy) = match batch_size {
            _ if first == last => (format!("The message at offset {first}"), "No skip reaches it. Correct the listener, and restart it.".into()),
            Some(_) => (format!("One of the messages at the offsets {first} to {last}"), format!("To find it, restart {client} with a batch size of 1.")),
            None => (
                format!("One of the messages at the offsets {first} to {last}"),
                "The client does not report its batch size. If the listener gets single messages, it is the first.".into(),
            ),
        };
        lines.push(format!("{messages} of {place} holds up {client}."));
        lines.push(format!("  To read the one at offset {first}:  mqadmin queryMsgById -i {offset_msg_id}"));
        lines.push(format!("  {remedy}"));
    } else if queue.cause == LagCause::Stalled {
        lines.push(format!(
            "No single message explains why {client} makes no progress. Check its log and what it depends on."
        ));
        lines.extend(threads);
    } else if let Some(paused) = &queue.paused_topic {
        lines.push(format!(
            "To resume {paused}:  mqadmin resumeGroup -g {group} -t {}",
            quoted(paused.as_str())
        ));
    }
    lines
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
    /// Queue offset of the message; the command fails unless it is the first unconsumed one that the group's filter accepts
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
        let fetched = if paused && !done.is_empty() {
            explain::fetched(session, &group, &topic).await
        } else {
            Some(0)
        };
        match fetched {
            Some(0) => {}
            Some(count) => out.note(format_args!("consumers have already fetched {count} messages, and still process them")),
            None => out.note("consumers still process what they have already fetched; not all of them report how much that is"),
        }
        out.json(&json!({ "group": group, "topic": topic, "paused": paused, "brokerNames": done, "fetched": fetched }))
    }
}
