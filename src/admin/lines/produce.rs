//! `quorate produce`.

use std::ffi::OsString;
use std::io::{self, BufRead, IsTerminal, Read};
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use clap::Parser;
use quorate_base::env::report_error;
use quorate_base::message::key;
use quorate_base::model::Topic;

use super::target::{Target, retry};
use crate::client::master;
use crate::ops::send::{Outgoing, choose, writable_queues};
use crate::program::{Format, Output, run_program};

/// Below the default size of a frame, beyond which a broker closes the connection instead of returning an error.
const LINE_BYTES_MAX: u64 = 15 << 20;

/// Send each line of standard input as a message. All go to one queue, in order; empty lines are skipped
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
    let (session, topic) = (options.target.connect().await?, Topic::new(&options.target.topic));
    let (queue, mut address) = retry(async |_| {
        let mut queues = writable_queues(&session, &topic).await?;
        queues.sort();
        let of_key = options
            .key
            .as_ref()
            .and_then(|key| (crc32fast::hash(key.as_bytes()) as usize).checked_rem(queues.len()));
        match of_key {
            Some(at) => Ok(queues.swap_remove(at)),
            None => choose(queues, &topic),
        }
    })
    .await?;
    let mut message = Outgoing { group: "quorate-produce".into(), ..Outgoing::new(Vec::new()) };
    message.properties.extend(options.property);
    message.properties.extend(options.tag.map(|tag| (key::TAGS.to_owned(), tag)));
    message.properties.extend(options.key.map(|keys| (key::KEYS.to_owned(), keys)));
    if io::stdin().is_terminal() {
        report_error("Type one message per line. Ctrl-D ends the input.");
    }
    let mut stdout = io::stdout();
    let mut out =
        Output::new(if options.json { Format::Json } else { Format::Table }, &mut stdout).on_terminal(true);
    for number in 1_u64.. {
        let mut line = Vec::new();
        // This blocks only the main thread. The connections have their own.
        let length = io::stdin()
            .lock()
            .take(LINE_BYTES_MAX + 1)
            .read_until(b'\n', &mut line)
            .context("read standard input")?;
        ensure!(
            length as u64 <= LINE_BYTES_MAX,
            "line {number} has more than {LINE_BYTES_MAX} bytes; split it"
        );
        if length == 0 {
            break;
        }
        message.body = line.strip_suffix(b"\r\n").or(line.strip_suffix(b"\n")).unwrap_or(&line).to_vec();
        if message.body.is_empty() {
            continue;
        }
        message.assign_id();
        let sent = retry(async |is_repeat| {
            if is_repeat {
                address = master(&session.group_named(&queue.broker_name).await?)?.to_owned();
            }
            message.send(&session, &queue, &address).await
        });
        let sent = sent.await.with_context(|| format!("send line {number}"))?;
        let status = if sent.status == "SEND_OK" { String::new() } else { format!(" ({})", sent.status) };
        out.line(format!(
            "Sent to {}, queue {}, offset {}{status}",
            queue.broker_name, sent.queue.queue_id, sent.queue_offset
        ))?;
        out.json(&sent.to_json())?;
    }
    Ok(())
}
