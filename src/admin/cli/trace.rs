//! `queryMsgTraceById`, and the format of trace messages. Source of the format: RocketMQ `TraceDataEncoder`.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use quorate_base::message::key;
use quorate_base::model::{Topic, system_topic};
use quorate_protocol::remoting::ResponseCode;
use serde::Serialize;

use super::time::timestamp_s;
use crate::client::{Session, is_refused};
use crate::ops::message::Query;
use crate::ops::record::Stored;
use crate::ops::send::{Outgoing, Sent, choose, queues_of_route};
use crate::program::Output;

const FIELD_SEPARATOR: char = '\u{1}';
const EVENT_TERMINATOR: char = '\u{2}';
const NO_TRACE_TOPIC: &str =
    "tracing requires traceTopicEnable=true on a broker and enableMsgTrace in the clients";

/// Options of `queryMsgTraceById`.
#[derive(Debug, clap::Args)]
pub(super) struct QueryMsgTraceById {
    /// Unique message ID assigned by the producer
    #[arg(short = 'i', long = "msgId")]
    id: String,
    /// Topic that receives the traces
    #[arg(short = 't', long = "traceTopic", default_value = system_topic::TRACE)]
    topic: String,
    /// Earliest store time of a trace: now, an age such as 10m, Unix milliseconds, RFC 3339, or local yyyyMMddHHmmss or yyyy-MM-dd#HH:mm:ss:SSS
    #[arg(short = 'b', long = "beginTimestamp", value_parser = super::time::parse_option, default_value_t = 0)]
    begin: i64,
    /// Latest store time of a trace: now, an age such as 10m, Unix milliseconds, RFC 3339, or local yyyyMMddHHmmss or yyyy-MM-dd#HH:mm:ss:SSS
    #[arg(short = 'e', long = "endTimestamp", value_parser = super::time::parse_option, default_value_t = i64::MAX)]
    end: i64,
    /// Maximum number of trace messages per broker group
    #[arg(short = 'c', long = "maxNum", default_value_t = 64)]
    max: i32,
}

/// A completed send or consumption.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Event<'a> {
    /// `Pub` or `Sub`.
    #[serde(rename = "type")]
    kind: &'static str,
    group: &'a str,
    client_host: &'a str,
    timestamp: i64,
    cost_ms: i64,
    success: bool,
}

impl QueryMsgTraceById {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let (topic, id) = (Topic::new(self.topic.trim()), self.id.trim());
        let (max, from, to) = (self.max, self.begin, self.end);
        let query = Query { topic: &topic, route_of: &topic, key: id, unique: false, max, from, to };
        let traces: Vec<Stored> = match query.run(session, None, out).await {
            Err(error) if is_refused(&error, ResponseCode::TopicNotExist) => {
                bail!("trace topic {topic} does not exist; {NO_TRACE_TOPIC}")
            }
            found => found?.into_iter().map(|found| found.message).collect(),
        };
        let events = events(&traces, id);
        if events.is_empty() && out.all_well() {
            bail!("no trace of message {id} in topic {topic}; {NO_TRACE_TOPIC}");
        }
        for table in events.chunk_by(|a, b| a.kind == "Sub" && (a.kind, a.group) == (b.kind, b.group)) {
            let row = |[kind, group, host, time, cost, status]: [&str; 6]| {
                format!("{kind:<10} {group:<20} {host:<20} {time:<20} {cost:<10} {status:<10}")
            };
            let (group, time) = if table[0].kind == "Pub" {
                ("#ProducerGroup", "#SendTime")
            } else {
                ("#ConsumerGroup", "#ConsumerTime")
            };
            out.line(row(["#Type", group, "#ClientHost", time, "#CostTimes", "#Status"]))?;
            for event in table {
                let (time, cost) = (timestamp_s(event.timestamp), format!("{}ms", event.cost_ms));
                let status = if event.success { "success" } else { "failed" };
                out.line(row([event.kind, event.group, event.client_host, &time, &cost, status]))?;
            }
            out.line("")?;
        }
        out.json(&events)
    }
}

/// Returns the events of one message: its sends, then its consumptions by group. Skips malformed events.
fn events<'a>(traces: &'a [Stored], id: &str) -> Vec<Event<'a>> {
    let mut records = Vec::new();
    for trace in traces {
        let host = trace.born_host.rsplit_once(':').map_or(trace.born_host.as_str(), |(host, _)| host);
        let events = trace.body.as_deref().unwrap_or_default().split(EVENT_TERMINATOR);
        records.extend(events.map(|event| (host, event.split(FIELD_SEPARATOR).collect::<Vec<_>>())));
    }
    // Older clients report the time and the group only before they consume.
    let mut starts = BTreeMap::new();
    for (_, fields) in &records {
        if let ["SubBefore", time, _, group, request, ..] = fields[..] {
            starts.insert(request, (time, group));
        }
    }
    let mut events = Vec::new();
    for (client_host, fields) in &records {
        let (kind, time, group, cost, success) = match fields[..] {
            ["Pub", time, _, group, _, message, _, _, _, _, cost, _, ref rest @ ..] if message == id => {
                ("Pub", time, group, cost, !rest.contains(&"false"))
            }
            ["SubAfter", request, message, cost, success, ref rest @ ..] if message == id => {
                let (time, group) = match *rest {
                    [_, _, time, group, ..] => (time, group),
                    _ => starts.get(request).copied().unwrap_or_default(),
                };
                ("Sub", time, group, cost, success == "true")
            }
            _ => continue,
        };
        let (timestamp, cost_ms) = (time.parse().unwrap_or(0), cost.parse().unwrap_or(0));
        events.push(Event { kind, group, client_host, timestamp, cost_ms, success });
    }
    events.sort_by_key(|event| (event.kind, event.group, event.timestamp));
    events
}

/// Publishes the trace of a send, as a producer with `enableMsgTrace` does.
pub(super) async fn publish(session: &Session, message: &Outgoing, sent: &Sent) -> Result<()> {
    let topic = Topic::new(system_topic::TRACE);
    let route = match session.whole_route(&topic).await {
        Err(error) if is_refused(&error, ResponseCode::TopicNotExist) => {
            bail!("topic {topic} does not exist; set traceTopicEnable=true on a broker")
        }
        route => route?,
    };
    let [tags, keys] =
        [key::TAGS, key::KEYS].map(|name| message.properties.get(name).map_or("", String::as_str));
    let fields = [
        "Pub",
        &sent.born_timestamp.to_string(),
        &sent.region,
        &message.group,
        sent.queue.topic.as_str(),
        &sent.msg_id,
        tags,
        keys,
        &sent.address,
        &message.body.len().to_string(),
        &sent.latency.as_millis().to_string(),
        "0",
        &sent.offset_msg_id,
        if sent.status == "SEND_OK" { "true" } else { "false" },
    ]
    .join(&FIELD_SEPARATOR.to_string());
    let mut trace = Outgoing::new(format!("{fields}{EVENT_TERMINATOR}").into_bytes());
    trace.properties.insert(key::KEYS.into(), format!("{} {keys}", sent.msg_id).trim_end().to_owned());
    let (queue, address) = choose(queues_of_route(&route, &topic), &topic)?;
    trace.send(session, &queue, &address).await.map(drop)
}
