//! `quorate produce`.

use std::ffi::OsString;
use std::io::{self, BufWriter, IsTerminal, Write};
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow};
use clap::Parser;
use quorate_base::env::report_error;
use quorate_base::message::key;
use quorate_base::model::Topic;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::input::{self, Lines};
use super::sender::{Outcome, Sender};
use super::target::Target;
use crate::ops::send::{Outgoing, Sent};
use crate::ops::window::Window;
use crate::program::{Format, Output, run_program};

/// The most lines in flight, and the most bytes that are read before their results are known. The longest line fits.
const WINDOW_LINES: usize = 8192;
const WINDOW_BYTES: usize = 16 << 20;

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

struct Line {
    number: u64,
    key: Option<String>,
    body: Vec<u8>,
    _memory: OwnedSemaphorePermit,
}

async fn run(options: Options) -> Result<()> {
    let mut template = Outgoing { group: "quorate-produce".into(), ..Outgoing::new(Vec::new()) };
    template.properties.extend(options.property.clone());
    template.properties.extend(options.tag.clone().map(|tag| (key::TAGS.to_owned(), tag)));
    let mut sender =
        Sender::new(options.target.connect().await?, &Topic::new(&options.target.topic), template).await?;
    if io::stdin().is_terminal() {
        let unit = if options.whole { "the message" } else { "one message per line" };
        report_error(format_args!("Type {unit}. Ctrl-D ends the input."));
    }
    if options.whole {
        // Reading blocks only the main thread. The connections have their own.
        let message = (options.key.clone(), input::whole(io::stdin())?);
        let Outcome { sent, error } = sender.send(std::iter::once(message)).await;
        return error.map_or_else(|| print(&options, &sent), Err);
    }
    let (read, mut received) = mpsc::channel(WINDOW_LINES);
    let (separator, runtime) = (options.key_separator.clone(), Handle::current());
    let reader =
        std::thread::Builder::new().spawn(move || read_lines(separator.as_deref(), &read, &runtime))?;
    let (mut window, mut lines) = (Window::new(WINDOW_LINES), Vec::<Line>::new());
    // A round takes the lines that have arrived, and waits for no others.
    while let count @ 1.. = received.recv_many(&mut lines, window.size()).await {
        let messages = lines
            .iter_mut()
            .map(|line| (line.key.take().or(options.key.clone()), std::mem::take(&mut line.body)));
        let Outcome { sent, error } = window.round(count, sender.send(messages)).await;
        let (printed, last) = (print(&options, &sent), lines[count - 1].number);
        if let Some(error) = error {
            let failed =
                describe_failed(lines.iter().zip(&sent).map(|(line, sent)| (line.number, sent.is_none())));
            return Err(
                error.context(format!("{failed} not acknowledged, and no line after {last} was sent"))
            );
        }
        printed.inspect_err(|_| {
            report_error(format_args!(
                "quorate produce: cannot print the result; stopped after sending line {last}"
            ));
        })?;
        lines.clear();
    }
    reader.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Passes on the lines of standard input up to the first invalid one. Blocks.
fn read_lines(separator: Option<&str>, read: &mpsc::Sender<Line>, runtime: &Handle) -> Result<()> {
    let (mut lines, memory) = (Lines::new(io::stdin().lock())?, Arc::new(Semaphore::new(WINDOW_BYTES)));
    while let Some((number, mut body)) = lines.read()? {
        let room = Arc::clone(&memory).acquire_many_owned(u32::try_from(body.len())?);
        let key = separator.map(|separator| take_key(&mut body, separator)).transpose();
        let key = key.with_context(|| format!("line {number} and the later ones were not sent"))?;
        if read.blocking_send(Line { number, key, body, _memory: runtime.block_on(room)? }).is_err() {
            break;
        }
    }
    Ok(())
}

/// Names the lines that have failed, as in `lines 3 to 5, 9 were`.
fn describe_failed(lines: impl Iterator<Item = (u64, bool)>) -> String {
    let lines = Vec::from_iter(lines);
    let runs = lines.chunk_by(|one, other| one.1 == other.1).filter(|run| run[0].1);
    let runs = Vec::from_iter(runs.map(|run| match run {
        [(first, _), .., (last, _)] => format!("{first} to {last}"),
        _ => run[0].0.to_string(),
    }));
    match lines.iter().filter(|(_, has_failed)| *has_failed).count() {
        1 => format!("line {} was", runs[0]),
        _ => format!("lines {} were", runs.join(", ")),
    }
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

fn print(options: &Options, results: &[Option<Sent>]) -> Result<()> {
    let mut stdout = BufWriter::with_capacity(64 << 10, io::stdout().lock());
    let mut out =
        Output::new(if options.json { Format::Json } else { Format::Table }, &mut stdout).on_terminal(true);
    results.iter().flatten().try_for_each(|sent| print_one(options, sent, &mut out))?;
    Ok(stdout.flush()?)
}

fn print_one(options: &Options, sent: &Sent, out: &mut Output<'_>) -> Result<()> {
    let is_scheduled = options.property.iter().any(|(name, value)| {
        let value = value.parse::<i64>().unwrap_or(0);
        match name.as_str() {
            key::DELAY | key::TIMER_DELAY_SEC | key::TIMER_DELAY_MS => value > 0,
            key::TIMER_DELIVER_MS => value > sent.born_timestamp,
            _ => false,
        }
    });
    if options.json {
        let mut fields = sent.to_json();
        fields["scheduled"] = is_scheduled.into();
        return out.json(&fields);
    }
    let status = if sent.status == "SEND_OK" { String::new() } else { format!(" ({})", sent.status) };
    let (group, queue_id, offset) = (&sent.queue.broker_name, sent.queue.queue_id, sent.queue_offset);
    Ok(match is_scheduled {
        true => out.line(format_args!("Scheduled in {group} as {}{status}", sent.msg_id)),
        false => out.line(format_args!("Sent to {group}, queue {queue_id}, offset {offset}{status}")),
    }?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_lines_are_named_as_ranges() {
        assert_eq!(describe_failed([(1, false), (2, true)].into_iter()), "line 2 was");
        let lines = [(1, true), (2, false), (3, true), (5, true), (6, true), (7, false)];
        assert_eq!(describe_failed(lines.into_iter()), "lines 1, 3 to 6 were");
    }
}
