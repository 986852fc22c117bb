//! `messageHistory`.

use anyhow::{Result, bail};
use quorate_base::model::Topic;
use quorate_protocol::remoting::body::{GroupDelivery, MessageEvent, MessageEventKind, MessageHistory};
use serde_json::json;

use super::time::timestamp;
use crate::client::Session;
use crate::ops::message_history;
use crate::program::Output;

/// Options of `messageHistory`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("message").args(["id", "key"]).required(true))]
pub(super) struct ShowMessageHistory {
    /// The topic to which the message was sent
    #[arg(short = 't', long = "topic")]
    topic: String,
    /// Unique message ID or offset message ID
    #[arg(short = 'i', long = "msgId")]
    id: Option<String>,
    /// Message key; shows its newest 16 messages in each broker group
    #[arg(short = 'k', long = "msgKey")]
    key: Option<String>,
}

impl ShowMessageHistory {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let (topic, key) = (Topic::new(self.topic.trim()), self.id.or(self.key).unwrap_or_default());
        let histories = message_history::find(session, &topic, key.trim(), out).await?;
        if histories.is_empty() && out.all_well() {
            bail!(
                "topic {topic} has no message with the ID or key {key}; it was never stored there, or has expired"
            );
        }
        for (index, history) in histories.iter().enumerate() {
            out.line(format_args!(
                "{}Message {} of topic {topic}",
                if index > 0 { "\n" } else { "" },
                history.msg_id
            ))?;
            print(history, out)?;
        }
        out.json(&json!({ "topic": topic, "messages": histories }))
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
    for GroupDelivery { group, state, attempts, reason } in &history.groups {
        out.row(GROUPS, &[group, state, attempts, &if reason.is_empty() { "-" } else { reason }])?;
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
