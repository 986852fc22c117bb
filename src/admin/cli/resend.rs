//! Delivers a stored message again: to one consumer directly, or to its topic as a new message.

use anyhow::{Result, bail};
use quorate_base::message::key;
use quorate_base::model::{Group, Topic};
use quorate_client::request;
use quorate_protocol::remoting::header::ConsumeMessageDirectlyResultRequestHeader;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::client::{CALL_TIMEOUT, Session};
use crate::ops::message::Found;
use crate::ops::running_info;
use crate::ops::send::{Outgoing, choose, queues_of_route};
use crate::program::Output;

/// Properties that would hold the copy back as a delayed or half message, or that describe the first delivery.
const NOT_RESENT: [&str; 7] = [
    key::DELAY,
    key::TRAN_MSG,
    key::PGROUP,
    key::REAL_TOPIC,
    key::REAL_QID,
    key::START_DELIVER_TIME,
    key::INNER_MULTI_QUEUE_OFFSET,
];
const TIMER_PREFIX: &str = "TIMER_";

/// The options that name a consumer.
#[derive(Debug, clap::Args)]
pub(super) struct Consumer {
    /// Instead of printing the message, have a push consumer of this group consume it; requires -d
    #[arg(short = 'g', long = "consumerGroup", requires = "client_id")]
    group: Option<String>,
    /// Client ID of that consumer, as consumerConnection lists it; requires -g
    #[arg(short = 'd', long = "clientId", requires = "group")]
    client_id: Option<String>,
}

/// Source: RocketMQ `ConsumeMessageDirectlyResult`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Consumed {
    order: bool,
    auto_commit: bool,
    consume_result: Option<String>,
    remark: Option<String>,
    spent_time_mills: i64,
}

impl Consumer {
    pub(super) fn is_given(&self) -> bool {
        self.group.is_some()
    }

    /// Has the consumer process a message, and prints the result of its listener.
    pub(super) async fn consume(&self, session: &Session, found: &Found, out: &mut Output<'_>) -> Result<()> {
        let group = Group::new(self.group.as_deref().unwrap_or_default().trim());
        let client_id = self.client_id.as_deref().unwrap_or_default().trim();
        let Found { message, broker } = found;
        if !running_info::of(session, broker, &group, client_id, false).await?.is_push() {
            bail!("client {client_id} is not a push consumer, so it cannot consume a message on request");
        }
        let header = ConsumeMessageDirectlyResultRequestHeader {
            consumer_group: group,
            client_id: Some(client_id.to_owned()),
            msg_id: Some(message.offset_msg_id.clone()),
            broker_name: None,
            topic: Some(Topic::new(&message.topic)),
            topic_sys_flag: None,
            group_sys_flag: None,
        };
        let request = request::consume_message_directly(&header).expecting::<Consumed>();
        let consumed = session.ask_within(broker, request, CALL_TIMEOUT * 3).await?;
        let Consumed { order, auto_commit, consume_result, remark, spent_time_mills } = &consumed;
        let [result, remark] = [consume_result, remark].map(|text| text.as_deref().unwrap_or("null"));
        out.line(format_args!(
            "ConsumeMessageDirectlyResult [order={order}, autoCommit={auto_commit}, consumeResult={result}, \
             remark={remark}, spentTimeMills={spent_time_mills}]"
        ))?;
        out.json(&consumed)
    }
}

/// Sends a copy of a message to its topic, where every consumer group receives it. The copy keeps the unique ID.
pub(super) async fn to_topic(session: &Session, id: &str, found: Found, out: &mut Output<'_>) -> Result<()> {
    let Found { message, .. } = found;
    let topic = Topic::new(&message.topic);
    if topic.is_dlq() {
        bail!("a copy would only be another dead letter; use redeliverDeadLetters");
    }
    let mut properties = message.properties;
    properties.retain(|name, _| !NOT_RESENT.contains(&name.as_str()) && !name.starts_with(TIMER_PREFIX));
    let copy = Outgoing { flag: message.flag, properties, ..Outgoing::new(message.bytes) };
    let (queue, address) = choose(queues_of_route(&session.route(&topic).await?, &topic), &topic)?;
    let sent = copy.send(session, &queue, &address).await?;
    out.line(format_args!("prepare resend msg. originalMsgId={id}"))?;
    out.line(&sent)?;
    out.json(&json!({ "originalMsgId": id, "result": sent.to_json() }))
}
