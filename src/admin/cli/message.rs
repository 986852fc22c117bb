//! `queryMsgById`, `queryMsgByKey`, `queryMsgByUniqueKey`, `queryMsgByOffset`.

use anyhow::{Result, anyhow, bail};
use quorate_base::env::Clock;
use quorate_base::message::{OffsetMessageId, key};
use quorate_base::model::{Group, Topic};
use quorate_client::Rejection;
use quorate_protocol::remoting::ResponseCode;
use quorate_protocol::remoting::body::{
    ALL_LITE_TOPICS, BrokerData, ConsumeType, ConsumerConnection, DeliveryState, GroupDelivery, MessageModel,
};
use serde_json::json;

use super::charset::Charset;
use super::resend::{self, Consumer};
use crate::client::{Problems, Session, only, route_of};
use crate::ops::consumers::{connections, consume_stats_in};
use crate::ops::message::{Found, Query, UNIQUE_MAX, view, view_if_named};
use crate::ops::message_history;
use crate::ops::queue::{Queue, describe};
use crate::ops::record::Stored;
use crate::program::Output;

const HOUR_MS: i64 = 3_600_000;

/// Options of `queryMsgById`.
#[derive(Debug, clap::Args)]
pub(super) struct QueryMsgById {
    /// Topic name; optional for offset message IDs
    #[arg(short = 't', long = "topic")]
    topic: Option<String>,
    /// Offset message IDs or unique message IDs, comma-separated
    #[arg(short = 'i', long = "msgId")]
    ids: String,
    #[command(flatten)]
    consumer: Consumer,
    /// Instead of printing the message, send a copy to its topic; all consumer groups receive it [default: false]
    #[arg(short = 's', long = "sendMessage", conflicts_with = "group")]
    resend: Option<bool>,
    /// Accepted for compatibility and ignored
    #[arg(short = 'u', long = "unitName")]
    unit_name: Option<String>,
    /// Also print the body, decoded with this character set, for example UTF-8 or GBK
    #[arg(short = 'f', long = "bodyFormat")]
    body_format: Option<Charset>,
    /// Locate the brokers by this cluster name, or by the parent topic of a light message queue
    #[arg(short = 'c', long = "cluster")]
    cluster: Option<String>,
}

impl QueryMsgById {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let topic = self.topic.as_deref().map(|topic| Topic::new(topic.trim()));
        for id in self.ids.split(',').map(str::trim).filter(|id| !id.is_empty()) {
            let found = match &topic {
                Some(topic) => find(session, topic, &route_of(topic, self.cluster.as_ref()), id, out).await,
                None => find_by_position(session, id).await,
            };
            let Some(found) = out.or_problem(found) else { continue };
            if self.consumer.is_given() {
                let consumed = self.consumer.consume(session, &found, out).await;
                out.or_problem(consumed);
            } else if self.resend == Some(true) {
                let sent = resend::to_topic(session, id, found, out).await;
                out.or_problem(sent);
            } else {
                print(session, out, found, self.body_format).await?;
            }
        }
        Ok(())
    }
}

async fn print(
    session: &Session,
    out: &mut Output<'_>,
    mut found: Found,
    charset: Option<Charset>,
) -> Result<()> {
    let message = &mut found.message;
    message.print(out, true)?;
    let path = message.save_body()?;
    out.line(format_args!("{:<20} {}", "Message Body Path:", path.display()))?;
    if let Some(charset) = charset {
        out.line(format_args!("{:<20} {}", "Message Body:", message.decode_body(charset)))?;
    }
    print_tracks(session, out, &found).await
}

/// Options of `queryMsgByOffset`.
#[derive(Debug, clap::Args)]
pub(super) struct QueryMsgByOffset {
    /// Topic name
    #[arg(short = 't', long = "topic")]
    topic: String,
    /// Broker group (its brokerName)
    #[arg(short = 'b', long = "brokerName")]
    broker: String,
    /// Queue ID
    #[arg(short = 'i', long = "queueId")]
    queue_id: i32,
    /// Queue offset
    #[arg(short = 'o', long = "offset")]
    offset: i64,
    /// Also print the body, decoded with this character set, for example UTF-8 or GBK
    #[arg(short = 'f', long = "bodyFormat")]
    body_format: Option<Charset>,
    /// Locate the brokers by this cluster name, or by the parent topic of a light message queue
    #[arg(short = 'r', long = "routeTopic")]
    route_of: Option<String>,
}

impl QueryMsgByOffset {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let (topic, offset) = (Topic::new(self.topic.trim()), self.offset);
        let route = session.route(&route_of(&topic, self.route_of.as_ref())).await?;
        let queue = Queue::find(&route, &topic, self.broker.trim(), self.queue_id)?;
        let pulled = queue.pull(session, offset, offset.saturating_add(1), "*").await?;
        let pulled = pulled.with_bounds();
        let Some(message) = pulled.messages.into_iter().next() else {
            let (min, max) = queue.bounds(session, None, None).await?;
            bail!(
                "{} has no message at offset {offset} (minOffset={min}, maxOffset={max})",
                describe(&queue.name)
            );
        };
        print(session, out, Found { message, broker: pulled.address }, self.body_format).await
    }
}

/// Finds a message by the id that the broker gave it, or by the one that its producer gave it.
async fn find(
    session: &Session,
    topic: &Topic,
    route_of: &Topic,
    id: &str,
    out: &mut Output<'_>,
) -> Result<Found> {
    let position = OffsetMessageId::parse(id);
    // Unique ids look like offset ids; only those that name a known broker can be one.
    let route = session.whole_route(route_of).await?;
    let known = position.and_then(|position| Some((position, group_at(&route.broker_datas, position)?)));
    if let Some((position, group)) = known {
        return view(session, Some(topic), group, position).await;
    }
    let since_ms = Clock::system().now_ms() - 3 * 24 * HOUR_MS;
    let query =
        Query { topic, route_of, key: id, unique: true, max: UNIQUE_MAX, from: since_ms, to: i64::MAX };
    if let Some(found) = query.run(session, None, out).await?.into_iter().next() {
        return Ok(found);
    }
    let Some(position) = position.filter(|position| (1..u16::MAX).contains(&position.host.port())) else {
        anyhow::ensure!(out.all_well(), "message {id} is in none of the broker groups that have responded");
        bail!(
            "message {id} not found in topic {topic} among those of the last 3 days; messageHistory also searches older ones"
        );
    };
    view_elsewhere(session, Some(topic), &route.broker_datas, (id, position)).await
}

/// Finds a message of any topic by its offset message ID, which contains the address of its broker and its position.
async fn find_by_position(session: &Session, id: &str) -> Result<Found> {
    let remedy = "a unique message ID requires -t TOPIC";
    let position =
        OffsetMessageId::parse(id).filter(|position| (1..u16::MAX).contains(&position.host.port()));
    let position = position.ok_or_else(|| anyhow!("{id} is not an offset message ID; {remedy}"))?;
    let groups = session.broker_groups(None).await?;
    match group_at(&groups, position) {
        Some(group) => view(session, None, group, position).await,
        None => view_elsewhere(session, None, &groups, (id, position))
            .await
            .map_err(|error| anyhow!("{error}; {remedy}")),
    }
}

/// Returns the group of the broker that an offset message ID names.
fn group_at(groups: &[BrokerData], position: OffsetMessageId) -> Option<&BrokerData> {
    let host = position.host.to_string();
    groups.iter().find(|group| group.broker_addrs.values().any(|address| *address == host))
}

/// Reads a message whose offset message ID names no registered broker.
async fn view_elsewhere(
    session: &Session,
    topic: Option<&Topic>,
    groups: &[BrokerData],
    (id, position): (&str, OffsetMessageId),
) -> Result<Found> {
    // The broker that stored the message may be gone. The other replicas of its group have it, or the group that it was migrated to.
    for group in groups {
        if let Some(found) = view_if_named(session, topic, group, position).await {
            return Ok(found);
        }
    }
    // The broker may have another address in the route than in its messages.
    let found = view(session, topic, &only(&position.host.to_string()), position).await;
    found.map_err(|error| anyhow!("message {id} not found: {error}"))
}

/// Options of `queryMsgByKey`.
#[derive(Debug, clap::Args)]
pub(super) struct QueryMsgByKey {
    /// Topic name
    #[arg(short = 't', long = "topic")]
    topic: String,
    /// Message key
    #[arg(short = 'k', long = "msgKey")]
    key: String,
    /// Earliest store time: now, an age such as 10m, Unix milliseconds, RFC 3339, or local yyyyMMddHHmmss or yyyy-MM-dd#HH:mm:ss:SSS
    #[arg(short = 'b', long = "beginTimestamp", value_parser = super::time::parse_option, default_value_t = 0)]
    begin: i64,
    /// Latest store time: now, an age such as 10m, Unix milliseconds, RFC 3339, or local yyyyMMddHHmmss or yyyy-MM-dd#HH:mm:ss:SSS
    #[arg(short = 'e', long = "endTimestamp", value_parser = super::time::parse_option, default_value_t = i64::MAX)]
    end: i64,
    /// Maximum number of messages per broker group
    #[arg(short = 'm', long = "maxNum", default_value_t = 64)]
    max: i32,
    /// Locate the brokers by this cluster name, or by the parent topic of a light message queue
    #[arg(short = 'c', long = "cluster")]
    cluster: Option<String>,
    /// Index type; only K (message key) is supported
    #[arg(short = 'p', long = "keyType", default_value = "K", value_parser = ["K"])]
    key_type: String,
    /// Index key at which the previous query ended; Quorate brokers ignore it
    #[arg(short = 'l', long = "lastKey")]
    last_key: Option<String>,
}

impl QueryMsgByKey {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let topic = Topic::new(self.topic.trim());
        let route_of = route_of(&topic, self.cluster.as_ref());
        let key = self.key.trim();
        let (from, to, max) = (self.begin, self.end, self.max);
        let query = Query { topic: &topic, route_of: &route_of, key, unique: false, max, from, to };
        let found = query.run(session, self.last_key.as_deref(), out).await?;
        let messages: Vec<_> = found.iter().map(|found| &found.message).collect();
        if !messages.is_empty() {
            out.line(format_args!(
                "{:<50} {:>4} {:>40} {:<200}",
                "#Message ID", "#QID", "#Offset", "#IndexKey"
            ))?;
        } else if out.all_well() {
            // Scripts match Apache RocketMQ's code and text. Its exit code is 0 too.
            out.notice(format_args!(
                "CODE: 208  DESC: query message by key finished, but no message. Topic {topic} has none with the key {key}"
            ));
        }
        for message in &messages {
            let hour_ms = message.store_timestamp.div_euclid(HOUR_MS) * HOUR_MS;
            let (id, kind, offset) = (&message.msg_id, &self.key_type, message.commit_log_offset);
            let index_key = format!("{hour_ms}@{topic}@{kind}@{key}@{id}@{offset}");
            let (queue, queue_offset) = (message.queue_id, message.queue_offset);
            out.line(format_args!("{id:<50} {queue:>4} {queue_offset:>40} {index_key:<200}"))?;
        }
        out.json(&messages)
    }
}

/// Options of `queryMsgByUniqueKey`.
#[derive(Debug, clap::Args)]
pub(super) struct QueryMsgByUniqueKey {
    /// Unique message ID assigned by the producer
    #[arg(short = 'i', long = "msgId")]
    id: String,
    /// Topic name
    #[arg(short = 't', long = "topic")]
    topic: String,
    #[command(flatten)]
    consumer: Consumer,
    /// Show all messages with this ID (up to 32 per broker group), not only the first
    #[arg(short = 'a', long = "showAll")]
    show_all: bool,
    /// Locate the brokers by this cluster name, or by the parent topic of a light message queue
    #[arg(short = 'c', long = "cluster")]
    cluster: Option<String>,
    /// Earliest store time: now, an age such as 10m, Unix milliseconds, RFC 3339, or local yyyyMMddHHmmss or yyyy-MM-dd#HH:mm:ss:SSS; requires -e [default: 36 hours ago]
    #[arg(short = 's', long = "startTime", value_parser = super::time::parse_option, requires = "end")]
    start: Option<i64>,
    /// Latest store time: now, an age such as 10m, Unix milliseconds, RFC 3339, or local yyyyMMddHHmmss or yyyy-MM-dd#HH:mm:ss:SSS
    #[arg(short = 'e', long = "endTime", value_parser = super::time::parse_option, requires = "start")]
    end: Option<i64>,
}

impl QueryMsgByUniqueKey {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let topic = Topic::new(self.topic.trim());
        let route_of = route_of(&topic, self.cluster.as_ref());
        let now_ms = Clock::system().now_ms();
        let from = self.start.unwrap_or(now_ms - 36 * HOUR_MS);
        let to = self.end.unwrap_or(now_ms + 36 * HOUR_MS);
        let key = self.id.trim();
        let query =
            Query { topic: &topic, route_of: &route_of, key, unique: true, max: UNIQUE_MAX, from, to };
        let mut messages = query.run(session, None, out).await?;
        // A broker that did not answer may have it.
        if messages.is_empty() && out.all_well() {
            bail!("message {key} not found in topic {topic}");
        }
        if let Some(found) = messages.first().filter(|_| self.consumer.is_given()) {
            return self.consumer.consume(session, found, out).await;
        }
        if !self.show_all {
            messages.truncate(1);
        }
        for found in &messages {
            let message = &found.message;
            message.print(out, false)?;
            let path = message.save_body()?;
            out.line(format_args!("{:<20} {}", "Message Body Path:", path.display()))?;
            print_tracks(session, out, found).await?;
        }
        Ok(())
    }
}

/// Prints who consumed a message. In JSON, message and tracks are one document.
async fn print_tracks(session: &Session, out: &mut Output<'_>, found: &Found) -> Result<()> {
    let message = &found.message;
    let mut tracks = Vec::new();
    let topic = Topic::new(&message.topic);
    let groups = match session.groups_consuming(&topic).await {
        Ok(groups) => groups,
        Err(error) => {
            out.problem(&error);
            Vec::new()
        }
    };
    // Apache RocketMQ and older releases have no histories, and then the offsets decide alone.
    let histories =
        message_history::find(session, Some(&topic), &message.offset_msg_id, &mut Problems::default()).await;
    let rows =
        Vec::from_iter(histories.unwrap_or_default().messages.into_iter().flat_map(|history| history.groups));
    for group in groups {
        let by_offsets = track(session, found, &group).await;
        let (kind, reason) = corrected(by_offsets, rows.iter().find(|row| row.group == group));
        tracks.push((group, kind, reason));
    }
    out.line("\n")?;
    if tracks.is_empty() {
        out.line("WARN: No Consumer")?;
    }
    for (group, kind, reason) in &tracks {
        let reason = reason.as_deref().unwrap_or("null");
        out.line(format_args!(
            "MessageTrack [consumerGroup={group}, trackType={kind}, exceptionDesc={reason}]"
        ))?;
    }
    let tracks: Vec<_> = tracks
        .iter()
        .map(|(group, kind, reason)| json!({ "consumerGroup": group, "trackType": kind, "exceptionDesc": reason }))
        .collect();
    out.json(&json!({ "message": message, "tracks": tracks }))
}

/// A `TrackType`, and its explanation.
type Track = (&'static str, Option<String>);

/// Replaces a track that the message's history contradicts.
fn corrected(track: Track, row: Option<&GroupDelivery>) -> Track {
    let Some(row) = row else { return track };
    let kind = match row.state {
        DeliveryState::DeadLetter => "DEAD_LETTER",
        _ if !track.0.starts_with("CONSUMED") => return track,
        DeliveryState::Consumed => return ("CONSUMED", None),
        DeliveryState::Filtered => return ("CONSUMED_BUT_FILTERED", None),
        DeliveryState::Skipped => "SKIPPED",
        DeliveryState::Waiting | DeliveryState::InFlight | DeliveryState::Retrying => "NOT_CONSUME_YET",
        DeliveryState::Expired | DeliveryState::Unknown => "UNKNOWN",
    };
    (kind, Some(row.reason.clone()))
}

/// Returns whether a group consumed a message, in the words of Java's `TrackType`.
async fn track(session: &Session, found: &Found, group: &Group) -> Track {
    let described = |error: &anyhow::Error| match error.downcast_ref::<Rejection>() {
        Some(refused) => format!("CODE:{} DESC:{}", refused.code, refused.remark),
        None => error.to_string(),
    };
    let consumers = match connections(session, group, None).await {
        Ok((_, consumers)) => consumers,
        Err(error) => match error.downcast_ref::<Rejection>() {
            Some(refused) if refused.is(ResponseCode::ConsumerNotOnline) => {
                return ("NOT_ONLINE", Some(described(&error)));
            }
            _ => return ("UNKNOWN", Some(described(&error))),
        },
    };
    match consumers.consume_type {
        ConsumeType::Actively => return ("PULL", None),
        ConsumeType::Passively => {}
        ConsumeType::Pop | ConsumeType::Unknown => return ("UNKNOWN", None),
    }
    if consumers.message_model == MessageModel::Broadcasting {
        return ("CONSUME_BROADCASTING", None);
    }
    match is_consumed(session, found, group).await {
        Ok(false) => ("NOT_CONSUME_YET", None),
        Ok(true) if is_filtered(&found.message, &consumers) => ("CONSUMED_BUT_FILTERED", None),
        Ok(true) => ("CONSUMED", None),
        Err(error) => ("UNKNOWN", Some(described(&error))),
    }
}

async fn is_consumed(session: &Session, found: &Found, group: &Group) -> Result<bool> {
    let message = &found.message;
    let stats = consume_stats_in(session, &only(&found.broker), group, None).await?;
    if stats.offset_table.keys().any(|queue| queue.queue_id == ALL_LITE_TOPICS) {
        bail!("the group receives lite topics; use mqadmin messageHistory");
    }
    Ok(stats.offset_table.iter().any(|(queue, offsets)| {
        queue.topic.as_str() == message.topic
            && u32::try_from(queue.queue_id) == Ok(message.queue_id)
            && u64::try_from(offsets.consumer_offset).is_ok_and(|offset| offset > message.queue_offset)
    }))
}

fn is_filtered(message: &Stored, consumers: &ConsumerConnection) -> bool {
    let subscription = consumers.subscription_table.get(message.topic.as_str());
    let tags = message.property(key::TAGS).unwrap_or_default();
    subscription.is_some_and(|subscription| {
        let wanted = &subscription.tags_set;
        !wanted.is_empty() && !wanted.contains("*") && !wanted.contains(tags)
    })
}
