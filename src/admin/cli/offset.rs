//! `resetOffsetByTime`, `skipAccumulatedMessage`, `cloneGroupOffset`.

use anyhow::{Result, bail};
use quorate_base::model::{Group, Topic};
use quorate_client::request;
use quorate_protocol::remoting::header::CloneGroupOffsetRequestHeader;
use serde_json::json;

use super::effect::{DryRun, Effect};
use super::time;
use crate::client::{Session, master, route_of};
use crate::ops::offset_reset::{Move, Position, Reset, ResetOffsets, preview_clone};
use crate::program::{Output, front};

/// The options that both reset commands have.
#[derive(Debug, clap::Args)]
struct Subscription {
    /// Consumer group name
    #[arg(short = 'g', long = "group")]
    group: String,
    /// Topic name
    #[arg(short = 't', long = "topic")]
    topic: String,
    /// Allow offsets to move forward, which skips messages
    #[arg(short = 'f', long = "force", default_value_t = true, action = clap::ArgAction::Set)]
    force: bool,
    /// Locate the brokers by this cluster name, or by the parent topic of a light message queue
    #[arg(short = 'c', long = "cluster")]
    cluster: Option<String>,
    #[command(flatten)]
    mode: DryRun,
}

impl Subscription {
    fn reset(&self, position: Position) -> Reset {
        let (group, topic) = (Group::new(self.group.trim()), Topic::new(self.topic.trim()));
        Reset { group, topic, position, may_skip: self.force }
    }

    async fn count(&self, session: &Session, reset: &Reset) -> Result<Effect> {
        let moves = reset.preview(session, Some(&route_of(&reset.topic, self.cluster.as_ref()))).await?;
        Ok(effect(&reset.group, &reset.topic, &describe(reset.position), &moves))
    }

    async fn apply(&self, session: &Session, reset: &Reset) -> Result<ResetOffsets> {
        reset.apply(session, &route_of(&reset.topic, self.cluster.as_ref())).await
    }
}

fn describe(position: Position) -> String {
    match position {
        Position::Time(ms) => time::describe(ms),
        Position::End => "the end".into(),
    }
}

fn effect(group: &Group, topic: &Topic, to: &str, moves: &[Move]) -> Effect {
    let (skipped, repeated) = Move::totals(moves);
    let line = format!(
        "moves group {group} in topic {topic} to {to}: it skips {skipped} messages, and repeats {repeated}"
    );
    let document = json!({ "group": group, "topic": topic, "to": to, "skipped": skipped, "repeated": repeated, "queues": moves });
    let filtered =
        "counts every message of the queues, also those that the group's filter excludes".to_owned();
    Effect {
        lines: [line].into_iter().chain((skipped + repeated > 0).then_some(filtered)).collect(),
        document,
    }
}

/// Options of `resetOffsetByTime`.
#[derive(Debug, clap::Args)]
pub(super) struct ResetOffsetByTime {
    #[command(flatten)]
    subscription: Subscription,
    /// Continue at this store time: now, an age such as 10m, Unix milliseconds, RFC 3339, or local yyyyMMddHHmmss or yyyy-MM-dd#HH:mm:ss:SSS
    #[arg(short = 's', long = "timestamp", value_parser = parse_timestamp, allow_negative_numbers = true)]
    #[arg(required_unless_present = "offset")]
    timestamp: Option<(String, i64)>,
    /// Reset one queue of the broker at this address (HOST:PORT); requires -q
    #[arg(short = 'b', long = "broker", requires = "queue")]
    broker: Option<String>,
    /// Reset only this queue ID; requires -b
    #[arg(short = 'q', long = "queue", requires = "broker", value_parser = clap::value_parser!(i32).range(0..))]
    queue: Option<i32>,
    /// Continue at this queue offset; takes precedence over -s and requires -q
    #[arg(short = 'o', long = "offset", requires = "queue", value_parser = clap::value_parser!(i64).range(0..))]
    offset: Option<i64>,
    /// Accepted for compatibility and ignored
    #[arg(long = "cplus")]
    cplus: bool,
}

fn parse_timestamp(text: &str) -> Result<(String, i64), String> {
    Ok((text.trim().to_owned(), time::parse_past(text)?))
}

impl ResetOffsetByTime {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let (text, ms) = self.timestamp.unwrap_or_default();
        let reset = self.subscription.reset(if ms < 0 { Position::End } else { Position::Time(ms) });
        let Reset { group, topic, may_skip, .. } = &reset;
        let start = format!("start reset consumer offset by specified, group[{group}], topic[{topic}]");
        let time = format!("timestamp(string)[{text}], timestamp(long)[{ms}]");
        let queue = self.broker.as_deref().map(str::trim).zip(self.queue);
        let count = async {
            let Some((broker, queue_id)) = queue else {
                return self.subscription.count(session, &reset).await;
            };
            let moved = reset.preview_queue(session, broker, queue_id, self.offset).await?;
            let to =
                self.offset.map_or_else(|| describe(reset.position), |offset| format!("offset {offset}"));
            Ok(effect(group, topic, &format!("{to} in queue {queue_id}"), &[moved]))
        };
        let execute = async |out: &mut Output<'_>| {
            if let Some((broker, queue_id)) = queue {
                out.line(format_args!("{start}, queueId[{queue_id}], broker[{broker}], {time}"))?;
                let offset = reset.apply_to_queue(session, broker, queue_id, self.offset).await?;
                out.line(format_args!("reset consumer offset to {offset}"))?;
                let queues = [json!({ "brokerAddr": broker, "queueId": queue_id, "offset": offset })];
                return out.json(&json!({ "group": group, "topic": topic, "queues": queues }));
            }
            let result = self.subscription.apply(session, &reset).await?;
            out.line(format_args!("{start}, force[{may_skip}], {time}"))?;
            print(&reset, &result, out)
        };
        self.subscription.mode.run(out, Box::pin(count), execute).await
    }
}

/// Options of `skipAccumulatedMessage`.
#[derive(Debug, clap::Args)]
pub(super) struct SkipAccumulatedMessage {
    #[command(flatten)]
    subscription: Subscription,
}

impl SkipAccumulatedMessage {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let reset = self.subscription.reset(Position::End);
        let execute =
            async |out: &mut Output<'_>| print(&reset, &self.subscription.apply(session, &reset).await?, out);
        self.subscription.mode.run(out, Box::pin(self.subscription.count(session, &reset)), execute).await
    }
}

fn print(reset: &Reset, result: &ResetOffsets, out: &mut Output<'_>) -> Result<()> {
    result.failures.iter().for_each(|failure| out.problem(failure));
    if result.broadcasts {
        out.notice(format_args!(
            "group {} broadcasts, so each consumer keeps its own offsets; one that is offline is not reset, and a pull \
             consumer can be missed",
            reset.group
        ));
    }
    out.titles(&[40; 3], "#brokerName|#queueId|#offset")?;
    let mut queues = Vec::new();
    for (queue, offset) in &result.offsets {
        out.row(&[40; 3], &[&front(&queue.broker_name, 32), &queue.queue_id, offset])?;
        queues.push(json!({ "brokerName": queue.broker_name, "queueId": queue.queue_id, "offset": offset }));
    }
    out.json(&json!({ "group": reset.group, "topic": reset.topic, "queues": queues }))
}

/// Options of `cloneGroupOffset`.
#[derive(Debug, clap::Args)]
pub(super) struct CloneGroupOffset {
    /// Consumer group whose offsets are copied
    #[arg(short = 's', long = "srcGroup")]
    source: String,
    /// Consumer group whose offsets are overwritten; stop its consumers first
    #[arg(short = 'd', long = "destGroup")]
    destination: String,
    /// Topic name
    #[arg(short = 't', long = "topic")]
    topic: String,
    /// Accepted for compatibility and ignored; the source group may be online or offline
    #[arg(short = 'o', long = "offline")]
    offline: Option<bool>,
    #[command(flatten)]
    mode: DryRun,
}

impl CloneGroupOffset {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let (source, destination) = (Group::new(self.source.trim()), Group::new(self.destination.trim()));
        let topic = Topic::new(self.topic.trim());
        destination.check()?;
        let route = session.whole_route(&topic).await?;
        if !super::stats::groups_of(session, &route, &topic).await?.contains(&source) {
            bail!("group {source} has no offsets in topic {topic}; check the names with mqadmin statsAll");
        }
        let header = CloneGroupOffsetRequestHeader {
            src_group: source.clone(),
            dest_group: destination.clone(),
            topic: Some(topic.clone()),
            offline: true,
        };
        let mut masters = Vec::new();
        for brokers in &route.broker_datas {
            masters.extend(out.or_problem(master(brokers)).map(str::to_owned));
        }
        let request = request::clone_group_offset(&header);
        let count = async {
            let moves = preview_clone(session, &topic, &source, &destination).await?;
            Ok(effect(&destination, &topic, &format!("the offsets of {source}"), &moves))
        };
        let execute = async |out: &mut Output<'_>| {
            let updated = session.ask_all(&masters, &request, out).await;
            if out.all_well() {
                out.line(format_args!(
                "clone group offset success. srcGroup[{source}], destGroup=[{destination}], topic[{topic}]"
            ))?;
            }
            out.json(
                &json!({ "srcGroup": source, "destGroup": destination, "topic": topic, "updated": updated }),
            )
        };
        self.mode.run(out, Box::pin(count), execute).await
    }
}
