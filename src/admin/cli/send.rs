//! `sendMessage`.

use anyhow::{Result, bail};
use quorate_base::message::key;
use quorate_base::model::Topic;

use super::trace;
use crate::client::Session;
use crate::ops::send::{Outgoing, Sent, choose, writable_queues};
use crate::program::Output;

/// Options of `sendMessage`.
#[derive(Debug, clap::Args)]
pub(super) struct SendMessage {
    /// Topic name
    #[arg(short = 't', long = "topic")]
    topic: String,
    /// Message body (UTF-8)
    #[arg(short = 'p', long = "body", allow_hyphen_values = true)]
    body: String,
    /// Message keys, separated by spaces
    #[arg(short = 'k', long = "key")]
    keys: Option<String>,
    /// Message tag
    #[arg(short = 'c', long = "tags")]
    tags: Option<String>,
    /// Send to this broker group (its brokerName) [default: a random one]
    #[arg(short = 'b', long = "broker")]
    broker: Option<String>,
    /// Send to this queue ID; requires -b [default: a random one]
    #[arg(short = 'i', long = "qid", requires = "broker")]
    queue_id: Option<u32>,
    /// Also publish a trace of the send, for queryMsgTraceById [default: false]
    #[arg(short = 'm', long = "msgTraceEnable")]
    trace: Option<bool>,
}

impl SendMessage {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let topic = Topic::new(self.topic.trim());
        let mut queues = writable_queues(session, &topic).await?;
        queues.retain(|(queue, _)| {
            self.broker.as_ref().is_none_or(|name| name.trim() == queue.broker_name)
                && self.queue_id.is_none_or(|id| u32::try_from(queue.queue_id) == Ok(id))
        });
        if queues.is_empty() {
            bail!("topic {topic} has no matching writable queue; check -b, -i and mqadmin topicRoute");
        }
        let (queue, address) = choose(queues, &topic)?;
        let mut message = Outgoing::new(self.body.trim().as_bytes().to_vec());
        for (name, value) in [(key::TAGS, &self.tags), (key::KEYS, &self.keys)] {
            message.properties.extend(value.as_ref().map(|value| (name.to_owned(), value.trim().to_owned())));
        }
        let sent = message.send(session, &queue, &address).await?;
        out.line(format_args!(
            "{:<32}  {:<4}  {:<20}    {}",
            "#Broker Name", "#QID", "#Send Result", "#MsgId"
        ))?;
        let Sent { queue, status, msg_id, .. } = &sent;
        out.line(format_args!("{:<32}  {:<4}  {status:<20}    {msg_id}", queue.broker_name, queue.queue_id))?;
        if self.trace == Some(true)
            && let Err(error) = trace::publish(session, &message, &sent).await
        {
            out.notice(format_args!("the message was sent, but its trace was not: {error:#}"));
        }
        out.json(&sent.to_json())
    }
}
