//! `printMsg`, `consumeMessage`: read queues without belonging to a group.

use anyhow::{Context, Result, anyhow, bail};

use super::output::Output;
use super::record::Stored;
use super::session::{CALL_TIMEOUT, Session, accept, preferred, route_of};
use super::time;
use crate::model::{MessageQueue, Topic};
use crate::remoting::header::{
    GetMaxOffsetRequestHeader, GetMinOffsetRequestHeader, OffsetResponseHeader, PullMessageRequestHeader,
    PullMessageResponseHeader, SearchOffsetRequestHeader,
};
use crate::remoting::{Command, RequestCode, ResponseCode};

/// Consumer group of Java's tools.
const GROUP: &str = "TOOLS_CONSUMER";
/// Messages that one pull asks for.
const BATCH: i32 = 32;

/// Options of `printMsg`.
#[derive(Debug, clap::Args)]
pub(super) struct PrintMsg {
    /// Topic name
    #[arg(short = 't', long = "topic")]
    topic: String,
    /// Charset of message bodies; only UTF-8 is supported
    #[arg(short = 'c', long = "charsetName", default_value = "UTF-8", ignore_case = true, value_parser = ["UTF-8"])]
    charset: String,
    /// Tag filter expression, for example "TagA || TagB"
    #[arg(short = 's', long = "subExpression", default_value = "*")]
    expression: String,
    /// Start at this store time: Unix milliseconds, or yyyy-MM-dd#HH:mm:ss:SSS in local time
    #[arg(short = 'b', long = "beginTimestamp", value_parser = parse_time)]
    begin: Option<i64>,
    /// Stop before this store time: Unix milliseconds, or yyyy-MM-dd#HH:mm:ss:SSS in local time
    #[arg(short = 'e', long = "endTimestamp", value_parser = parse_time)]
    end: Option<i64>,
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
        for (queue, address) in readable(session, &topic, &route_of).await? {
            let (first, end) = match bounds(session, &queue, &address, self.begin, self.end).await {
                Ok(bounds) => bounds,
                Err(error) => {
                    out.problem(&error);
                    continue;
                }
            };
            out.line(format_args!("minOffset={first}, maxOffset={end}, {}", describe(&queue)))?;
            let reader = Reader { session, queue: &queue, address: &address, expression: &self.expression };
            let show = |out: &mut Output<'_>, message: &Stored| show(out, message, &queue, self.print_body);
            if let (_, Some(failure)) = reader.read(first, end, out, show).await? {
                out.problem(&failure);
            }
            out.line("--------------------------------------------------------")?;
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
    /// Start at this store time: Unix milliseconds, or yyyy-MM-dd#HH:mm:ss:SSS in local time
    #[arg(short = 's', long = "beginTimestamp", value_parser = parse_time)]
    begin: Option<i64>,
    /// Stop before this store time: Unix milliseconds, or yyyy-MM-dd#HH:mm:ss:SSS in local time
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
        for (queue, address) in readable(session, &topic, &topic).await? {
            let is_wanted = self.broker.as_ref().is_none_or(|name| name.trim() == queue.broker_name)
                && self.queue_id.is_none_or(|id| id == queue.queue_id);
            if !is_wanted {
                continue;
            }
            let (first, end) = match bounds(session, &queue, &address, self.begin, self.end).await {
                Ok(bounds) => bounds,
                Err(error) => {
                    out.problem(&error);
                    continue;
                }
            };
            let first = first.max(self.offset.unwrap_or(first));
            let end = end.min(first.saturating_add(left));
            let reader = Reader { session, queue: &queue, address: &address, expression: "*" };
            let show = |out: &mut Output<'_>, message: &Stored| {
                out.line("Consume ok")?;
                show(out, message, &queue, true)
            };
            let (shown, failure) = reader.read(first, end, out, show).await?;
            left -= shown;
            match failure {
                Some(failure) => out.problem(&failure),
                None if left > 0 => out.line(format_args!(
                    "{} print msg finished. status=NO_NEW_MSG, offset={end}",
                    describe(&queue)
                ))?,
                None => {}
            }
        }
        Ok(())
    }
}

fn show(out: &mut Output<'_>, message: &Stored, queue: &MessageQueue, print_body: bool) -> Result<()> {
    let body = if print_body { String::from_utf8_lossy(&message.bytes) } else { "NOT PRINT BODY".into() };
    let text = message.describe(&queue.broker_name);
    out.line(format_args!("MSGID: {} {text} BODY: {body}", message.msg_id))?;
    out.json(message)
}

fn parse_time(text: &str) -> Result<i64, String> {
    time::parse(text.trim()).ok_or_else(|| "expected Unix milliseconds or yyyy-MM-dd#HH:mm:ss:SSS".into())
}

/// Returns the queues that may be read, with the broker to ask.
pub(super) async fn readable(
    session: &Session,
    topic: &Topic,
    route_of: &Topic,
) -> Result<Vec<(MessageQueue, String)>> {
    let route = session.route(route_of).await?;
    let mut queues = Vec::new();
    for data in route.queue_datas.iter().filter(|data| data.perm.readable()) {
        let broker = route.broker_datas.iter().find(|broker| broker.broker_name == data.broker_name);
        let Some(address) = broker.and_then(preferred) else { continue };
        for queue_id in 0..i32::try_from(data.read_queue_nums)? {
            let queue =
                MessageQueue { broker_name: data.broker_name.clone(), queue_id, topic: topic.clone() };
            queues.push((queue, address.clone()));
        }
    }
    Ok(queues)
}

/// Asks for the first queue offset and the one after the last; times narrow them.
pub(super) async fn bounds(
    session: &Session,
    queue: &MessageQueue,
    address: &str,
    begin: Option<i64>,
    end: Option<i64>,
) -> Result<(i64, i64)> {
    let (topic, queue_id) = (queue.topic.clone(), queue.queue_id);
    let first = match begin {
        Some(time) => search(session, queue, address, time).await?,
        None => {
            let header = GetMinOffsetRequestHeader { topic: topic.clone(), queue_id };
            offset(session, address, Command::request(RequestCode::GetMinOffset).with_header(&header)).await?
        }
    };
    let end = match end {
        Some(time) => search(session, queue, address, time).await?,
        None => {
            let header = GetMaxOffsetRequestHeader { topic, queue_id, committed: None };
            offset(session, address, Command::request(RequestCode::GetMaxOffset).with_header(&header)).await?
        }
    };
    Ok((first, end))
}

async fn search(session: &Session, queue: &MessageQueue, address: &str, timestamp: i64) -> Result<i64> {
    let header = SearchOffsetRequestHeader {
        topic: queue.topic.clone(),
        queue_id: queue.queue_id,
        timestamp,
        boundary_type: None,
        lite_topic: None,
    };
    offset(session, address, Command::request(RequestCode::SearchOffsetByTimestamp).with_header(&header))
        .await
}

async fn offset(session: &Session, address: &str, request: Command) -> Result<i64> {
    let answer = session.ask(address, request).await?;
    let header: OffsetResponseHeader =
        answer.header().map_err(|error| anyhow!("decode the response from {address}: {error}"))?;
    Ok(header.offset)
}

/// Writes a queue as Java's `MessageQueue.toString`.
fn describe(queue: &MessageQueue) -> String {
    format!(
        "MessageQueue [topic={}, brokerName={}, queueId={}]",
        queue.topic, queue.broker_name, queue.queue_id
    )
}

pub(super) struct Reader<'a> {
    pub(super) session: &'a Session,
    pub(super) queue: &'a MessageQueue,
    pub(super) address: &'a str,
    pub(super) expression: &'a str,
}

impl Reader<'_> {
    /// Shows the messages from `first` up to `end`, which is exclusive. Returns their number, and what the broker did wrong if there could have
    /// been more. An error is one of the output.
    async fn read(
        &self,
        first: i64,
        end: i64,
        out: &mut Output<'_>,
        show: impl Fn(&mut Output<'_>, &Stored) -> Result<()>,
    ) -> Result<(i64, Option<anyhow::Error>)> {
        let (mut at, mut shown) = (first, 0);
        while at < end {
            let (code, next, messages) = match self.pull(at, end).await {
                Ok(pulled) => pulled,
                Err(error) => return Ok((shown, Some(error))),
            };
            match code {
                Some(ResponseCode::Success) => {
                    let wanted =
                        |message: &&Stored| i64::try_from(message.queue_offset).is_ok_and(|o| o < end);
                    for message in messages.iter().filter(wanted) {
                        show(out, message)?;
                        shown += 1;
                    }
                }
                Some(ResponseCode::PullRetryImmediately) => out.line(format_args!(
                    "{} no matched msg. status=NO_MATCHED_MSG, offset={next}",
                    describe(self.queue)
                ))?,
                Some(code) => {
                    let status =
                        if code == ResponseCode::PullNotFound { "NO_NEW_MSG" } else { "OFFSET_ILLEGAL" };
                    out.line(format_args!(
                        "{} print msg finished. status={status}, offset={next}",
                        describe(self.queue)
                    ))?;
                    break;
                }
                None => break,
            }
            // A broker that does not move on would be asked for ever.
            if next <= at {
                let address = self.address;
                let error =
                    anyhow!("pull made no progress: {address} returned next offset {next} for offset {at}");
                return Ok((shown, Some(error)));
            }
            at = next;
        }
        Ok((shown, None))
    }

    /// Returns the code of the answer, the offset to go on at, and the messages.
    pub(super) async fn pull(&self, at: i64, end: i64) -> Result<(Option<ResponseCode>, i64, Vec<Stored>)> {
        let count = BATCH.min(i32::try_from(end - at).unwrap_or(BATCH));
        let queue = self.queue;
        let header =
            PullMessageRequestHeader::at(GROUP, &queue.topic, queue.queue_id, at, count, self.expression);
        let request = Command::request(RequestCode::PullMessage).with_header(&header);
        let answer = self.session.call(self.address, request, CALL_TIMEOUT).await?;
        let code = answer.response_code();
        let answer = match code {
            Some(
                ResponseCode::PullNotFound
                | ResponseCode::PullRetryImmediately
                | ResponseCode::PullOffsetMoved,
            ) => answer,
            _ => accept(self.address, answer)?,
        };
        let header: PullMessageResponseHeader =
            answer.header().with_context(|| format!("decode the response from {}", self.address))?;
        Ok((code, header.next_begin_offset, Stored::decode_all(&answer.body.to_bytes())?))
    }
}
