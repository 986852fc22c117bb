//! `quorate consume`.

use std::ffi::OsString;
use std::io::{self, BufWriter, IsTerminal, StdoutLock, Write};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::Parser;
use jiff::{Span, SpanRelativeTo};
use quorate_base::env::{Clock, Escaped, report_error};
use quorate_base::message::{Record, key};
use quorate_base::model::{Group, Topic};
use quorate_protocol::remoting::ResponseCode;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde::Serialize;
use tokio::time::{Instant, sleep_until};

use super::group::Member;
use super::reader::{POLL, Position, Reader, has_tag};
use super::target::{Target, retry};
use crate::client::is_refused;
use crate::ops::record::Stored;
use crate::ops::time;
use crate::ops::window::Window;
use crate::program::{escape, run_program};

const ROUTE_INTERVAL: Duration = Duration::from_secs(1);
/// The most messages that a member has received and not acknowledged.
const UNACKNOWLEDGED_MAX: usize = 512;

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
    let (mut printer, tags) = (Printer::new(&options), options.tag.trim());
    let Some(group) = &options.group else {
        return read(&mut Reader::new(&session, &topic, tags, options.from), &mut printer).await;
    };
    let starts_at_end = match options.from {
        Position::Time(_) => {
            bail!("a group starts at the start or the end; move it with mqadmin resetOffsetByTime")
        }
        from => matches!(from, Position::End),
    };
    let member = Member { session: &session, group: Group::new(group), topic: &topic, tags, starts_at_end };
    consume_in_group(&member, &mut printer).await
}

async fn read(reader: &mut Reader<'_>, printer: &mut Printer<'_>) -> Result<()> {
    let (mut is_stale, mut next_route) = (true, Instant::now());
    loop {
        if is_stale || next_route <= Instant::now() {
            if printer
                .unless_missing(retry(async |is_repeat| reader.refresh(is_stale || is_repeat).await).await)?
                .is_none()
            {
                reader.clear();
                sleep_until(Instant::now() + POLL).await;
                printer.check_open()?;
                continue;
            }
            next_route = Instant::now() + ROUTE_INTERVAL;
        }
        let fill = async |reader: &mut Reader<'_>| {
            retry(async |is_repeat| {
                if is_repeat {
                    reader.refresh(true).await?;
                }
                reader.fill().await
            })
            .await
        };
        while fill(reader).await? {
            for (broker_name, record) in reader.drain() {
                printer.print(broker_name, &Record::decode(&record)?)?;
                if printer.left == 0 {
                    return Ok(printer.out.flush()?);
                }
            }
            printer.out.flush()?;
        }
        if printer.options.no_follow {
            return Ok(());
        }
        is_stale = reader.wait(Instant::now() + POLL).await?;
        printer.check_open()?;
    }
}

async fn consume_in_group(member: &Member<'_>, printer: &mut Printer<'_>) -> Result<()> {
    let (mut window, mut is_idle) = (Window::new(UNACKNOWLEDGED_MAX), false);
    for round in 0.. {
        let (next_poll, wanted) = (Instant::now() + POLL, printer.left.min(window.size() as u64));
        let pop = async |_| {
            let mut groups = member.session.route(member.topic).await?.broker_datas;
            // No broker group's backlog may starve the others.
            let count = groups.len().max(1);
            groups.rotate_left(round % count);
            let hold = if is_idle { POLL.div_f64(count as f64) } else { Duration::ZERO };
            for brokers in groups {
                let popped = member.pop(&brokers, wanted, hold).await?;
                if !popped.is_empty() {
                    return Ok(Some((brokers, popped)));
                }
            }
            Ok(None)
        };
        let popped = printer.unless_missing(retry(pop).await)?.flatten();
        is_idle = popped.is_none();
        if let Some((brokers, messages)) = popped {
            let consumed = async {
                for (record, _) in &messages {
                    let record = Record::decode(record)?;
                    if has_tag(record.properties(), member.tags) {
                        printer.print(&brokers.broker_name, &record)?;
                    }
                }
                printer.out.flush()?;
                member.ack(&brokers, messages.iter().map(|(_, ack)| ack)).await
            };
            window.round(messages.len(), consumed).await?;
        }
        if printer.left == 0 || (is_idle && printer.options.no_follow) {
            break;
        } else if is_idle {
            sleep_until(next_poll).await;
            printer.check_open()?;
        }
    }
    Ok(())
}

struct Printer<'a> {
    options: &'a Options,
    out: BufWriter<StdoutLock<'static>>,
    is_terminal: bool,
    /// How many more messages are wanted.
    left: u64,
    has_waited: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Fields<'a> {
    broker_name: &'a str,
    #[serde(flatten)]
    message: Stored,
}

impl<'a> Printer<'a> {
    fn new(options: &'a Options) -> Self {
        let (out, left) = (io::stdout().lock(), options.count.unwrap_or(u64::MAX));
        Self {
            options,
            is_terminal: out.is_terminal(),
            out: BufWriter::with_capacity(64 << 10, out),
            left,
            has_waited: false,
        }
    }

    /// Returns `None` if the topic does not exist, and the command waits for it.
    fn unless_missing<T>(&mut self, result: Result<T>) -> Result<Option<T>> {
        match result {
            Err(error) if is_refused(&error, ResponseCode::TopicNotExist) && !self.options.no_follow => {
                if !std::mem::replace(&mut self.has_waited, true) {
                    report_error(format_args!(
                        "Topic {} does not exist; waiting for it.",
                        self.options.target.topic
                    ));
                }
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    /// Fails if the reader of the output has exited, which an idle topic would otherwise never show.
    fn check_open(&self) -> io::Result<()> {
        let mut polled = [PollFd::new(self.out.get_ref(), PollFlags::empty())];
        let is_closed = poll(&mut polled, Some(&Timespec::default())).is_ok()
            && polled[0].revents().intersects(PollFlags::ERR | PollFlags::HUP);
        if is_closed { Err(io::ErrorKind::BrokenPipe.into()) } else { Ok(()) }
    }

    /// A pipe gets the body unchanged, and a terminal gets its control characters escaped.
    fn print(&mut self, broker_name: &str, record: &Record<'_>) -> Result<()> {
        let out = &mut self.out;
        self.left = self.left.saturating_sub(1);
        if self.options.json {
            let fields = serde_json::to_string(&Fields { broker_name, message: Stored::of(record) })?;
            return Ok(writeln!(out, "{}", Escaped(fields))?);
        }
        if self.options.verbose {
            let Record { queue_id, queue_offset, store_timestamp, .. } = record;
            write!(
                out,
                "{}  {}/{queue_id}@{queue_offset}  ",
                time::describe(*store_timestamp),
                Escaped(broker_name)
            )?;
            for (label, name) in [("tag", key::TAGS), ("keys", key::KEYS)] {
                if let Some(value) = record.properties().get(name) {
                    write!(out, "{label}={}  ", Escaped(value))?;
                }
            }
        }
        // A body that cannot be decompressed is shown as it is stored.
        let decompressed = record.decompressed_body().ok().flatten();
        let body = decompressed.as_deref().unwrap_or(record.body);
        if self.is_terminal {
            out.write_all(escape(&String::from_utf8_lossy(body)).as_bytes())?;
        } else {
            out.write_all(body)?;
        }
        Ok(out.write_all(b"\n")?)
    }
}
