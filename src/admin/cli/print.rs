//! `printMsg`, `printMsgByQueue`, `consumeMessage`: print the messages of queues without joining a consumer group.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use anyhow::{Result, bail};
use quorate_base::message::key;
use quorate_base::model::Topic;
use quorate_protocol::remoting::ResponseCode;
use serde_json::json;

use super::charset::Charset;
use super::time::parse_option as parse_time;
use crate::client::{Session, route_of};
use crate::ops::queue::{Pulled, Queue, describe};
use crate::ops::record::Stored;
use crate::program::Output;

/// The options that `printMsg` and `printMsgByQueue` share.
#[derive(Debug, clap::Args)]
struct Filter {
    /// Character set of message bodies, for example GBK
    #[arg(short = 'c', long = "charsetName", default_value = "UTF-8")]
    charset: Charset,
    /// Tag filter expression, for example "TagA || TagB"
    #[arg(short = 's', long = "subExpression", default_value = "*")]
    expression: String,
    /// Start at this store time: now, an age such as 10m, Unix milliseconds, RFC 3339, or local yyyyMMddHHmmss or yyyy-MM-dd#HH:mm:ss:SSS
    #[arg(short = 'b', long = "beginTimestamp", value_parser = parse_time)]
    begin: Option<i64>,
    /// Stop before this store time: now, an age such as 10m, Unix milliseconds, RFC 3339, or local yyyyMMddHHmmss or yyyy-MM-dd#HH:mm:ss:SSS
    #[arg(short = 'e', long = "endTimestamp", value_parser = parse_time)]
    end: Option<i64>,
}

/// Options of `printMsg`.
#[derive(Debug, clap::Args)]
pub(super) struct PrintMsg {
    /// Topic name
    #[arg(short = 't', long = "topic")]
    topic: String,
    #[command(flatten)]
    filter: Filter,
    /// Print message bodies
    #[arg(short = 'd', long = "printBody", default_value_t = true, action = clap::ArgAction::Set)]
    print_body: bool,
    /// Locate the brokers by this cluster name, or by the parent topic of a light message queue
    #[arg(short = 'l', long = "lmqParentTopic")]
    route_of: Option<String>,
}

impl PrintMsg {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let topic = Topic::new(self.topic.trim());
        let route_of = route_of(&topic, self.route_of.as_ref());
        let Filter { charset, expression, begin, end } = &self.filter;
        for queue in Queue::all_readable(session, &route_of, &topic, out).await? {
            let Some((first, end)) = out.or_problem(queue.bounds(session, *begin, *end).await) else {
                continue;
            };
            out.line(format_args!("minOffset={first}, maxOffset={end}, {}", describe(&queue.name)))?;
            let charset = self.print_body.then_some(*charset);
            read(session, &queue, first..end, expression, out, |out, message| {
                show(out, message, &queue, charset)
            })
            .await?;
            out.line("--------------------------------------------------------")?;
        }
        Ok(())
    }
}

/// Options of `printMsgByQueue`.
#[derive(Debug, clap::Args)]
pub(super) struct PrintMsgByQueue {
    /// Topic name
    #[arg(short = 't', long = "topic")]
    topic: String,
    /// Broker group (its brokerName)
    #[arg(short = 'a', long = "brokerName")]
    broker: String,
    /// Queue ID
    #[arg(short = 'i', long = "queueId")]
    queue_id: i32,
    #[command(flatten)]
    filter: Filter,
    /// Print the messages [default: false]
    #[arg(short = 'p', long = "printMsg", alias = "print msg")]
    print: Option<bool>,
    /// With -p true, also print message bodies [default: false]
    #[arg(short = 'd', long = "printBody")]
    print_body: Option<bool>,
    /// Count the messages by tag [default: false]
    #[arg(short = 'f', long = "calculate")]
    count_tags: Option<bool>,
}

impl PrintMsgByQueue {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let topic = Topic::new(self.topic.trim());
        let queue = Queue::find(&session.route(&topic).await?, &topic, self.broker.trim(), self.queue_id)?;
        let Filter { charset, expression, begin, end } = &self.filter;
        let (first, end) = queue.bounds(session, *begin, *end).await?;
        let charset = self.print_body.unwrap_or(false).then_some(*charset);
        let mut tags: BTreeMap<String, u64> = BTreeMap::new();
        let visit = |out: &mut Output<'_>, message: Stored| {
            if let Some(tag) = message.property(key::TAGS).filter(|tag| !tag.trim().is_empty()) {
                *tags.entry(tag.to_owned()).or_default() += 1;
            }
            if self.print == Some(true) { show(out, message, &queue, charset) } else { Ok(()) }
        };
        let count = read(session, &queue, first..end, expression, out, visit).await?;
        if self.count_tags == Some(true) {
            let mut counts: Vec<_> = tags.iter().collect();
            counts.sort_by_key(|(_, count)| Reverse(**count));
            for (tag, count) in counts {
                out.line(format_args!("Tag: {tag:<30} Count: {count}"))?;
            }
            out.json(&json!({ "tags": tags }))?;
        } else if self.print != Some(true) {
            out.notice(format_args!(
                "read {count} messages; use -p true to print them or -f true to count them by tag"
            ));
        }
        Ok(())
    }
}

/// Options of `consumeMessage`.
#[derive(Debug, clap::Args)]
pub(super) struct ConsumeMessage {
    /// Topic name
    #[arg(short = 't', long = "topic")]
    topic: String,
    /// Read only from this broker group (its brokerName)
    #[arg(short = 'b', long = "brokerName")]
    broker: Option<String>,
    /// Read only from this queue ID; requires -b
    #[arg(short = 'i', long = "queueId", requires = "broker")]
    queue_id: Option<i32>,
    /// Start at this queue offset; requires -i
    #[arg(short = 'o', long = "offset", requires = "queue_id")]
    offset: Option<i64>,
    /// Accepted for compatibility and ignored; no offsets are committed
    #[arg(short = 'g', long = "consumerGroup")]
    group: Option<String>,
    /// Start at this store time: now, an age such as 10m, Unix milliseconds, RFC 3339, or local yyyyMMddHHmmss or yyyy-MM-dd#HH:mm:ss:SSS
    #[arg(short = 's', long = "beginTimestamp", value_parser = parse_time)]
    begin: Option<i64>,
    /// Stop before this store time: now, an age such as 10m, Unix milliseconds, RFC 3339, or local yyyyMMddHHmmss or yyyy-MM-dd#HH:mm:ss:SSS
    #[arg(short = 'e', long = "endTimestamp", value_parser = parse_time)]
    end: Option<i64>,
    /// Maximum total number of messages
    #[arg(short = 'c', long = "MessageNumber", default_value_t = 128)]
    max: i64,
}

impl ConsumeMessage {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        if self.begin.zip(self.end).is_some_and(|(begin, end)| begin > end) {
            bail!("--beginTimestamp is later than --endTimestamp");
        }
        let topic = Topic::new(self.topic.trim());
        let mut left = self.max.max(0);
        for queue in Queue::all_readable(session, &topic, &topic, out).await? {
            let is_wanted = self.broker.as_ref().is_none_or(|name| name.trim() == queue.name.broker_name)
                && self.queue_id.is_none_or(|id| id == queue.name.queue_id);
            if !is_wanted {
                continue;
            }
            let Some((first, end)) = out.or_problem(queue.bounds(session, self.begin, self.end).await) else {
                continue;
            };
            let first = first.max(self.offset.unwrap_or(first));
            let end = end.min(first.saturating_add(left));
            let show = |out: &mut Output<'_>, message| {
                out.line("Consume ok")?;
                show(out, message, &queue, Some(Charset::UTF_8))
            };
            let problems = out.errors().len();
            left -= read(session, &queue, first..end, "*", out, show).await?;
            if left > 0 && out.errors().len() == problems {
                let queue = describe(&queue.name);
                out.line(format_args!("{queue} print msg finished. status=NO_NEW_MSG, offset={end}"))?;
            }
        }
        Ok(())
    }
}

/// Prints a message, with its body if there is a character set.
fn show(out: &mut Output<'_>, mut message: Stored, queue: &Queue, charset: Option<Charset>) -> Result<()> {
    let body = charset.map_or_else(|| "NOT PRINT BODY".into(), |charset| message.decode_body(charset));
    let text = message.describe(&queue.name.broker_name);
    out.line(format_args!("MSGID: {} {text} BODY: {body}", message.msg_id))?;
    out.json(&message)
}

/// Passes the matching messages of a queue to `visit` and returns their number. A failed pull is a problem of the command.
async fn read(
    session: &Session,
    queue: &Queue,
    offsets: std::ops::Range<i64>,
    expression: &str,
    out: &mut Output<'_>,
    mut visit: impl FnMut(&mut Output<'_>, Stored) -> Result<()>,
) -> Result<i64> {
    let (mut at, mut count, name) = (offsets.start, 0, describe(&queue.name));
    while at < offsets.end {
        let pulled = queue.pull(session, at, offsets.end, expression).await.map(Pulled::with_bounds);
        let Some(Pulled { code, next, messages, .. }) = out.or_problem(pulled) else { break };
        match code {
            ResponseCode::Success => {
                count += i64::try_from(messages.len())?;
                out.in_one_write(|out| messages.into_iter().try_for_each(|message| visit(out, message)))?;
            }
            ResponseCode::PullRetryImmediately => {
                out.line(format_args!("{name} no matched msg. status=NO_MATCHED_MSG, offset={next}"))?;
            }
            _ => {
                let status = if code == ResponseCode::PullNotFound { "NO_NEW_MSG" } else { "OFFSET_ILLEGAL" };
                out.line(format_args!("{name} print msg finished. status={status}, offset={next}"))?;
                break;
            }
        }
        at = next;
    }
    Ok(count)
}
