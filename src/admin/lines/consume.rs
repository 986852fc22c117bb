//! `quorate consume`.

use std::collections::{BTreeMap, VecDeque};
use std::ffi::OsString;
use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::Parser;
use jiff::{Span, SpanRelativeTo};
use quorate_base::env::{Clock, Escaped, report_error};
use quorate_base::message::key;
use quorate_base::model::{Group, MessageQueue, Topic};
use quorate_protocol::remoting::ResponseCode;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::time::{Instant, sleep_until};

use super::group::Member;
use super::target::{Target, retry};
use crate::client::{Session, is_refused};
use crate::ops::queue::Queue;
use crate::ops::record::Stored;
use crate::ops::time;
use crate::program::{escape, run_program};

/// How often the route and the idle queues are read.
const POLL: Duration = Duration::from_millis(250);

/// Print the messages of a topic, one per line, and follow it. Without --group, no consumer group's offsets change
#[derive(Debug, Parser)]
#[command(name = "quorate consume", bin_name = "quorate consume")]
struct Options {
    #[command(flatten)]
    target: Target,
    /// Where to begin: start, end, an age such as 10m, or a time such as 2026-01-31T09:59:00Z
    #[arg(long, value_name = "POSITION", default_value = "start", value_parser = position, allow_hyphen_values = true)]
    from: Position,
    /// Share the messages with the other members of this consumer group, and acknowledge each after printing it. --from applies
    /// to a new group
    #[arg(short, long, value_name = "GROUP")]
    group: Option<String>,
    /// Print only messages with one of these tags, such as 'paid || shipped'
    #[arg(long, value_name = "TAGS", default_value = "*")]
    tag: String,
    /// Exit after this many messages
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Exit after the messages that the topic has now
    #[arg(long)]
    no_follow: bool,
    /// Also print each message's time, queue, offset, tag and keys
    #[arg(short, long)]
    verbose: bool,
    /// Print each message with all its fields as a line of JSON
    #[arg(long, conflicts_with = "verbose")]
    json: bool,
}

#[derive(Debug, Clone, Copy)]
enum Position {
    Start,
    End,
    Time(i64),
}

fn position(text: &str) -> Result<Position, String> {
    match text {
        "start" => Ok(Position::Start),
        "end" => Ok(Position::End),
        _ => {
            match text.parse::<Span>().and_then(|age| age.to_duration(SpanRelativeTo::days_are_24_hours())) {
                Ok(age) => Ok(Position::Time(
                    Clock::system()
                        .now_ms()
                        .saturating_sub(i64::try_from(age.abs().as_millis()).unwrap_or(i64::MAX))
                        .max(0),
                )),
                Err(_) => time::parse(text)
                    .map(Position::Time)
                    .map_err(|error| format!("{error}, or an age such as 10m")),
            }
        }
    }
}

/// Returns the parser, for completions and manual pages.
pub fn command() -> clap::Command {
    <Options as clap::CommandFactory>::command()
}

/// Runs `quorate consume` with its arguments, the program's name first.
pub fn main(args: Vec<OsString>) -> ExitCode {
    run_program(args, async |options| run(options).await.map(|()| true))
}

async fn run(options: Options) -> Result<()> {
    let (session, topic) = (options.target.connect().await?, Topic::new(&options.target.topic));
    if let Some(group) = &options.group {
        let starts_at_end = match options.from {
            Position::Time(_) => {
                bail!("a group starts at the start or the end; move it with mqadmin resetOffsetByTime")
            }
            from => matches!(from, Position::End),
        };
        let (group, tags) = (Group::new(group), options.tag.trim());
        return consume_in_group(
            &options,
            &Member { session: &session, group, topic: &topic, tags, starts_at_end },
        )
        .await;
    }
    let mut reader =
        Reader { from: options.from, options: &options, session, topic, cursors: BTreeMap::new() };
    let (mut left, mut has_waited) = (options.count.unwrap_or(u64::MAX), false);
    loop {
        match retry(async |_| reader.refresh().await).await {
            Err(error) if is_refused(&error, ResponseCode::TopicNotExist) && !options.no_follow => {
                if !std::mem::replace(&mut has_waited, true) {
                    report_error(format_args!("Topic {} does not exist; waiting for it.", reader.topic));
                }
                reader.cursors.clear();
            }
            refreshed => refreshed?,
        }
        // All messages of a queue that appears later are new.
        if matches!(reader.from, Position::End) {
            reader.from = Position::Start;
        }
        let next_poll = Instant::now() + POLL;
        while let Some((broker_name, message)) = retry(async |is_repeat| reader.next(is_repeat).await).await?
        {
            print(&options, &broker_name, &message)?;
            left -= 1;
            if left == 0 {
                return Ok(());
            }
        }
        if options.no_follow {
            return Ok(());
        }
        idle_until(next_poll).await?;
    }
}

async fn consume_in_group(options: &Options, member: &Member<'_>) -> Result<()> {
    let (mut left, mut has_waited, mut round) = (options.count.unwrap_or(u64::MAX), false, 0);
    loop {
        let (next_poll, mut is_idle) = (Instant::now() + POLL, true);
        let pop = async |_| {
            let mut groups = member.session.route(member.topic).await?.broker_datas;
            // No broker group's backlog may starve the others.
            let first = round % groups.len().max(1);
            groups.rotate_left(first);
            for brokers in groups {
                let popped = member.pop(&brokers, left).await?;
                if !popped.is_empty() {
                    return Ok(Some((brokers, popped)));
                }
            }
            Ok(None)
        };
        match retry(pop).await {
            Err(error) if is_refused(&error, ResponseCode::TopicNotExist) && !options.no_follow => {
                if !std::mem::replace(&mut has_waited, true) {
                    report_error(format_args!("Topic {} does not exist; waiting for it.", member.topic));
                }
            }
            popped => {
                if let Some((brokers, messages)) = popped? {
                    for (message, ack) in messages {
                        if has_tag(&message, member.tags) {
                            print(options, &brokers.broker_name, &message)?;
                            left = left.saturating_sub(1);
                        }
                        member.ack(&brokers, &ack).await?;
                    }
                    is_idle = false;
                }
            }
        }
        round += 1;
        if left == 0 || (is_idle && options.no_follow) {
            return Ok(());
        } else if is_idle {
            idle_until(next_poll).await?;
        }
    }
}

/// Fails if the reader of the output has exited, which an idle topic would otherwise never show.
async fn idle_until(time: Instant) -> io::Result<()> {
    sleep_until(time).await;
    let stdout = io::stdout();
    let mut polled = [PollFd::new(&stdout, PollFlags::empty())];
    let is_closed = poll(&mut polled, Some(&Timespec::default())).is_ok()
        && polled[0].revents().intersects(PollFlags::ERR | PollFlags::HUP);
    if is_closed { Err(io::ErrorKind::BrokenPipe.into()) } else { Ok(()) }
}

/// Brokers compare only the hashes of tags.
fn has_tag(message: &Stored, tags: &str) -> bool {
    tags == "*" || tags.split("||").any(|tag| Some(tag.trim()) == message.property(key::TAGS))
}

struct Cursor {
    queue: Queue,
    next: i64,
    /// The end of the queue at the last refresh.
    end: i64,
    pulled: VecDeque<Stored>,
}

struct Reader<'a> {
    options: &'a Options,
    session: Session,
    topic: Topic,
    from: Position,
    cursors: BTreeMap<MessageQueue, Cursor>,
}

impl Reader<'_> {
    /// Reads the route and the ends of its queues.
    async fn refresh(&mut self) -> Result<()> {
        for queue in Queue::readable(&self.session.route(&self.topic).await?, &self.topic) {
            let end = queue.max_offset(&self.session).await?;
            if let Some(cursor) = self.cursors.get_mut(&queue.name) {
                // The broker decides whether a shorter queue was recreated or only lags.
                if end < cursor.next {
                    let pulled = queue.pull(&self.session, cursor.next, i64::MAX, "*").await?;
                    cursor.next = cursor.next.min(pulled.next);
                }
                (cursor.queue, cursor.end) = (queue, end);
                continue;
            }
            let next = match self.from {
                Position::Start => queue.bounds(&self.session, None, None).await?.0.max(0),
                Position::End => end,
                Position::Time(time) => queue.offset_at(&self.session, time).await?,
            };
            self.cursors.insert(queue.name.clone(), Cursor { queue, next, end, pulled: VecDeque::new() });
        }
        Ok(())
    }

    /// Returns the oldest message before those ends, with the name of its broker group.
    async fn next(&mut self, is_repeat: bool) -> Result<Option<(String, Stored)>> {
        if is_repeat {
            self.refresh().await?;
        }
        let tags = self.options.tag.trim();
        for cursor in self.cursors.values_mut() {
            while cursor.pulled.is_empty() && cursor.next < cursor.end {
                let pulled = cursor.queue.pull(&self.session, cursor.next, cursor.end, tags).await?;
                anyhow::ensure!(
                    pulled.next != cursor.next,
                    "{} does not have offset {} yet",
                    pulled.address,
                    cursor.next
                );
                cursor.next = pulled.next.min(cursor.end);
                cursor.pulled.extend(pulled.messages.into_iter().filter(|message| has_tag(message, tags)));
            }
        }
        let ready = self.cursors.values_mut().filter(|cursor| !cursor.pulled.is_empty());
        let oldest = ready.min_by_key(|cursor| cursor.pulled[0].store_timestamp);
        Ok(oldest
            .and_then(|cursor| Some((cursor.queue.name.broker_name.clone(), cursor.pulled.pop_front()?))))
    }
}

/// A pipe gets the body unchanged, and a terminal gets its control characters escaped.
fn print(options: &Options, broker_name: &str, message: &Stored) -> Result<()> {
    let mut out = io::stdout().lock();
    if options.json {
        let mut fields = serde_json::to_value(message)?;
        fields["brokerName"] = broker_name.into();
        return Ok(writeln!(out, "{}", Escaped(fields))?);
    }
    if options.verbose {
        let Stored { queue_id, queue_offset, store_timestamp, .. } = message;
        write!(
            out,
            "{}  {}/{queue_id}@{queue_offset}  ",
            time::describe(*store_timestamp),
            Escaped(broker_name)
        )?;
        for (label, name) in [("tag", key::TAGS), ("keys", key::KEYS)] {
            if let Some(value) = message.property(name) {
                write!(out, "{label}={}  ", Escaped(value))?;
            }
        }
    }
    if out.is_terminal() {
        out.write_all(escape(&String::from_utf8_lossy(&message.bytes)).as_bytes())?;
    } else {
        out.write_all(&message.bytes)?;
    }
    Ok(writeln!(out)?)
}
