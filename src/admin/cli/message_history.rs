//! `messageHistory`.

use anyhow::{Result, bail, ensure};
use quorate_base::model::Topic;
use quorate_protocol::remoting::body::{
    DeliveryState, GroupDelivery, MessageEvent, MessageEventKind, MessageHistory,
};
use serde_json::json;

use super::time::timestamp;
use crate::client::Session;
use crate::ops::message_history::{self, Search};
use crate::program::Output;

/// Options of `messageHistory`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("message").args(["id", "key"]).required(true))]
pub(super) struct ShowMessageHistory {
    /// The topic to which the message was sent [default: all topics, without the tier]
    #[arg(short = 't', long = "topic")]
    topic: Option<String>,
    /// Unique message ID or offset message ID
    #[arg(short = 'i', long = "msgId")]
    id: Option<String>,
    /// Message key; shows its newest 16 messages in each topic and broker group
    #[arg(short = 'k', long = "msgKey")]
    key: Option<String>,
}

impl ShowMessageHistory {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let (topic, key) =
            (self.topic.map(|name| Topic::new(name.trim())), self.id.or(self.key).unwrap_or_default());
        let Search { messages, omitted } =
            message_history::find(session, topic.as_ref(), key.trim(), out).await?;
        let unexamined = Vec::from_iter(omitted.iter().copied()).join(", and ");
        if messages.is_empty() && out.all_well() {
            ensure!(
                omitted.is_empty(),
                "no examined message has the ID or key {key}; the search has omitted {unexamined}"
            );
            let scope =
                topic.map_or_else(|| "no topic has a".into(), |topic| format!("topic {topic} has no"));
            bail!("{scope} message with the ID or key {key}; it was never stored there, or has expired");
        }
        if !omitted.is_empty() {
            out.note(format_args!("the search has omitted {unexamined}"));
        }
        for (index, history @ MessageHistory { msg_id, topic, tag, .. }) in messages.iter().enumerate() {
            let (gap, topic) = (if index > 0 { "\n" } else { "" }, topic.as_ref().map_or("", Topic::as_str));
            out.line(format_args!("{gap}Message {msg_id} of topic {topic}"))?;
            tag.iter().try_for_each(|tag| out.line(format_args!("Tag: {tag}")))?;
            print(history, out)?;
        }
        out.json(&json!({ "topic": topic, "messages": messages, "omitted": omitted }))
    }
}

fn print(history: &MessageHistory, out: &mut Output<'_>) -> Result<()> {
    const EVENTS: &[usize] = &[23, 15, 16];
    const GROUPS: &[usize] = &[23, 15, 9];
    out.line("")?;
    out.titles(EVENTS, "#Time|#Event|#Broker Name|#Details")?;
    for event in &history.events {
        out.row(
            EVENTS,
            &[&event.at_ms.map_or("-".into(), timestamp), &event.kind, &event.broker_name, &details(event)],
        )?;
    }
    out.line("")?;
    if history.groups.is_empty() {
        out.line("No consumer group has received it or waits for it.")?;
    } else {
        out.titles(GROUPS, "#Consumer Group|#State|#Failures|#Reason")?;
    }
    for GroupDelivery { group, state, attempts, has_local_retries, reason } in &history.groups {
        let failures = match (has_local_retries, attempts) {
            (true, 0) => "unknown".into(),
            (true, _) => format!("{attempts}+"),
            (false, _) => attempts.to_string(),
        };
        let reason = match state {
            DeliveryState::DeadLetter => "use mqadmin redeliverDeadLetters to deliver it again",
            _ if reason.is_empty() => "-",
            _ => reason,
        };
        out.row(GROUPS, &[group, state, &failures, &reason])?;
    }
    if history.hidden_groups > 0 {
        out.notice(format_args!(
            "{} consumer groups are omitted, because you may not see them",
            history.hidden_groups
        ));
    }
    Ok(())
}

fn details(event: &MessageEvent) -> String {
    let counted = if event.kind == MessageEventKind::Checked { "checks" } else { "failures" };
    let parts = [
        event.queue_id.zip(event.queue_offset).map(|(id, offset)| format!("queue {id}, offset {offset}")),
        event.group.as_ref().map(|group| format!("group {group}")),
        event.attempts.map(|count| format!("{counted}: {count}")),
        event.due_ms.map(|due_ms| format!("due {}", timestamp(due_ms))),
    ];
    parts.into_iter().flatten().reduce(|all, part| format!("{all}, {part}")).unwrap_or_else(|| "-".into())
}
