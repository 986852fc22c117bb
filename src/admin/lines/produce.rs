//! `quorate produce`.

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::process::ExitCode;

use anyhow::{Context, Result, anyhow};
use clap::Parser;
use quorate_base::env::report_error;
use quorate_base::message::key;
use quorate_base::model::{MessageQueue, Topic};

use super::input::{self, Lines};
use super::target::{Target, retry};
use crate::client::{Session, master};
use crate::ops::send::{Outgoing, Sent, choose, writable_queues};
use crate::program::{Format, Output, run_program};

/// Send each line of standard input as a message. Those of one key go to one queue, in order; empty lines are skipped
#[derive(Debug, Parser)]
#[command(name = "quorate produce", bin_name = "quorate produce")]
struct Options {
    #[command(flatten)]
    target: Target,
    /// Tag of the messages
    #[arg(long, value_parser = text)]
    tag: Option<String>,
    /// Key of the messages, which also selects the queue [default: a random queue]
    #[arg(short, long, value_parser = text)]
    key: Option<String>,
    /// Take each line's key from the text before this separator
    #[arg(long, value_name = "TEXT", value_parser = text, conflicts_with = "key")]
    key_separator: Option<String>,
    /// Send the whole input as one message, unchanged
    #[arg(long, conflicts_with = "key_separator")]
    whole: bool,
    /// Property of the messages; repeatable
    #[arg(short, long, value_name = "NAME=VALUE", value_parser = property)]
    property: Vec<(String, String)>,
    /// Print each result as a line of JSON
    #[arg(long)]
    json: bool,
}

fn text(text: &str) -> Result<String, &'static str> {
    let is_valid = !text.is_empty() && !text.contains(['\u{1}', '\u{2}']);
    is_valid.then(|| text.to_owned()).ok_or("expected a text that is not empty and has no U+0001 or U+0002")
}

fn property(pair: &str) -> Result<(String, String), &'static str> {
    let (name, value) = pair.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((text(name)?, text(value)?))
}

/// Returns the parser, for completions and manual pages.
pub fn command() -> clap::Command {
    <Options as clap::CommandFactory>::command()
}

/// Runs `quorate produce` with its arguments, the program's name first.
pub fn main(args: Vec<OsString>) -> ExitCode {
    run_program(args, async |options| run(options).await.map(|()| true))
}

async fn run(options: Options) -> Result<()> {
    let mut sender = Sender::new(&options).await?;
    // Reading blocks only the main thread. The connections have their own.
    let input = io::stdin().lock();
    if input.is_terminal() {
        let unit = if options.whole { "the message" } else { "one message per line" };
        report_error(format_args!("Type {unit}. Ctrl-D ends the input."));
    }
    if options.whole {
        let sent = sender.send(options.key.as_deref(), input::whole(input)?).await?;
        return print(&options, &sent);
    }
    let mut lines = Lines::new(input)?;
    while let Some((number, mut body)) = lines.read()? {
        let key =
            options.key_separator.as_deref().map(|separator| take_key(&mut body, separator)).transpose();
        let key = key.with_context(|| format!("line {number} and the later ones were not sent"))?;
        let sent = sender.send(key.as_deref().or(options.key.as_deref()), body).await;
        print(&options, &sent.with_context(|| format!("send line {number}"))?).inspect_err(|_| {
            report_error(format_args!(
                "quorate produce: cannot print the result; stopped after sending line {number}"
            ));
        })?;
    }
    Ok(())
}

/// Removes the key and the separator from the start of a line.
fn take_key(line: &mut Vec<u8>, separator: &str) -> Result<String> {
    let end = line.windows(separator.len()).position(|part| part == separator.as_bytes());
    let end = end.context("the line lacks the key separator")?;
    let key = text(str::from_utf8(&line[..end]).context("the key")?)
        .map_err(|error| anyhow!("the key: {error}"))?;
    line.drain(..end + separator.len());
    Ok(key)
}

struct Sender {
    session: Session,
    message: Outgoing,
    /// Sorted, each with the address of its master.
    queues: Vec<(MessageQueue, String)>,
    /// The queue of the messages without a key.
    chosen: usize,
}

impl Sender {
    async fn new(options: &Options) -> Result<Self> {
        let (session, topic) = (options.target.connect().await?, Topic::new(&options.target.topic));
        let (mut queues, chosen) = retry(async |_| {
            let queues = writable_queues(&session, &topic).await?;
            Ok((queues.clone(), choose(queues, &topic)?))
        })
        .await?;
        queues.sort();
        let mut message = Outgoing { group: "quorate-produce".into(), ..Outgoing::new(Vec::new()) };
        message.properties.extend(options.property.clone());
        message.properties.extend(options.tag.clone().map(|tag| (key::TAGS.to_owned(), tag)));
        Ok(Self { session, message, chosen: queues.binary_search(&chosen).unwrap_or(0), queues })
    }

    async fn send(&mut self, key: Option<&str>, body: Vec<u8>) -> Result<Sent> {
        let Self { session, message, queues, chosen } = self;
        let at = key.map_or(*chosen, |key| crc32fast::hash(key.as_bytes()) as usize % queues.len());
        let (queue, address) = &mut queues[at];
        message.properties.extend(key.map(|keys| (key::KEYS.to_owned(), keys.to_owned())));
        message.body = body;
        message.assign_id();
        retry(async |is_repeat| {
            if is_repeat {
                *address = master(&session.group_named(&queue.broker_name).await?)?.to_owned();
            }
            message.send(session, queue, address).await
        })
        .await
    }
}

fn print(options: &Options, sent: &Sent) -> Result<()> {
    let is_scheduled = options.property.iter().any(|(name, value)| {
        let value = value.parse::<i64>().unwrap_or(0);
        match name.as_str() {
            key::DELAY | key::TIMER_DELAY_SEC | key::TIMER_DELAY_MS => value > 0,
            key::TIMER_DELIVER_MS => value > sent.born_timestamp,
            _ => false,
        }
    });
    let mut stdout = io::stdout();
    let mut out =
        Output::new(if options.json { Format::Json } else { Format::Table }, &mut stdout).on_terminal(true);
    let status = if sent.status == "SEND_OK" { String::new() } else { format!(" ({})", sent.status) };
    let (group, mut fields) = (&sent.queue.broker_name, sent.to_json());
    out.line(match is_scheduled {
        true => format!("Scheduled in {group} as {}{status}", sent.msg_id),
        false => {
            format!("Sent to {group}, queue {}, offset {}{status}", sent.queue.queue_id, sent.queue_offset)
        }
    })?;
    fields["scheduled"] = is_scheduled.into();
    out.json(&fields)
}
