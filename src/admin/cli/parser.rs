//! Builds the parser and the help texts from the command table, and parses a command line.

use std::any::TypeId;
use std::ffi::OsString;

use anyhow::Result;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, Args as _, FromArgMatches, value_parser};
use futures_util::future::LocalBoxFuture;

use crate::client::Session;
use crate::program::{AccessOptions, Format, Output};

/// The short options of Apache RocketMQ that clap cannot express: the command, the option and its long form.
const TWO_LETTER_OPTIONS: [(&str, &str, &str); 2] =
    [("updateStaticTopic", "-qn", "--totalQueueNum"), ("updateStaticTopic", "-fr", "--forceReplace")];

/// The commands under one heading of `mqadmin --help`.
pub(super) struct Subject {
    pub(super) heading: &'static str,
    pub(super) rows: &'static [Row],
}

/// A command.
pub(super) struct Row {
    pub(super) name: &'static str,
    pub(super) about: &'static str,
    pub(super) add_options: fn(clap::Command) -> clap::Command,
    pub(super) start: for<'a, 'o> fn(&ArgMatches, &'a Session, &'a mut Output<'o>) -> Result<Running<'a>>,
}

pub(super) type Running<'a> = LocalBoxFuture<'a, Result<()>>;

pub(super) struct Parsed {
    pub(super) namesrv: String,
    pub(super) access: AccessOptions,
    pub(super) format: Format,
    pub(super) row: &'static Row,
    pub(super) options: ArgMatches,
}

pub(super) enum Stop {
    /// A text that was asked for.
    Help(String),
    /// There is no such command.
    Unknown(String),
    /// Options are missing or wrong.
    Usage(String),
}

pub(super) fn parse(subjects: &'static [Subject], mut args: Vec<OsString>) -> Result<Parsed, Stop> {
    // Names are case-insensitive, as in Apache RocketMQ.
    let find = |name: &str| {
        rows(subjects)
            .find(|row| row.name.eq_ignore_ascii_case(name))
            .ok_or_else(|| Stop::Unknown(name.to_owned()))
    };
    let named = if args.get(1).is_some_and(|first| first == "help") { 2 } else { 1 };
    if let Some(name) = args.get_mut(named).filter(|name| !name.to_string_lossy().starts_with('-')) {
        *name = find(&name.to_string_lossy())?.name.into();
    }
    if args.len() <= named {
        return Err(Stop::Help(overview(subjects)));
    }
    for (command, short, long) in TWO_LETTER_OPTIONS {
        if args[named] == command {
            args.iter_mut().filter(|arg| **arg == short).for_each(|arg| *arg = long.into());
        }
    }
    let mut matches = build(subjects).try_get_matches_from(args).map_err(|error| match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => Stop::Help(error.to_string()),
        _ => Stop::Usage(error.to_string()),
    })?;
    let (name, options) = matches.remove_subcommand().unwrap_or_default();
    let from_environment = || std::env::var("NAMESRV_ADDR").unwrap_or_default();
    Ok(Parsed {
        row: find(&name)?,
        namesrv: options.get_one::<String>("namesrvAddr").cloned().unwrap_or_else(from_environment),
        format: options.get_one::<Format>("output").copied().unwrap_or_default(),
        access: AccessOptions::from_arg_matches(&options).map_err(|error| Stop::Usage(error.to_string()))?,
        options,
    })
}

/// Returns the commands whose name contains a word, and then those whose description does.
pub(super) fn guesses(subjects: &'static [Subject], word: &str) -> Vec<&'static str> {
    let word = word.to_lowercase();
    let is_in =
        |text: &str| word.len() > 2 && text.to_lowercase().contains(word.strip_suffix('s').unwrap_or(&word));
    let described = rows(subjects).filter(|row| !is_in(row.name) && is_in(row.about));
    rows(subjects).filter(|row| is_in(row.name)).chain(described).map(|row| row.name).take(5).collect()
}

fn rows(subjects: &'static [Subject]) -> impl Iterator<Item = &'static Row> {
    subjects.iter().flat_map(|subject| subject.rows)
}

/// Returns the parser: every command has `-n` and `--output`, and `-o` for it where `-o` is not its own.
pub(super) fn build(subjects: &'static [Subject]) -> clap::Command {
    let parser = clap::Command::new("mqadmin")
        .about("Inspect and administer a cluster")
        .version(env!("CARGO_PKG_VERSION"))
        .help_template(help_template(subjects))
        .args_override_self(true)
        .subcommand_required(true);
    parser.subcommands(rows(subjects).map(|row| {
        let command =
            (row.add_options)(clap::Command::new(row.name)).about(row.about.trim()).long_about(None);
        let taken = command.get_arguments().any(|arg| arg.get_short() == Some('o'));
        let output =
            Arg::new("output").long("output").value_parser(value_parser!(Format)).value_name("FORMAT");
        let output = if taken { output } else { output.short('o') };
        let namesrv =
            Arg::new("namesrvAddr").short('n').long("namesrvAddr").value_name("HOST:PORT;HOST:PORT");
        command
            .arg(namesrv.help("Name server addresses [default: $NAMESRV_ADDR]"))
            .arg(output.help("Output format [default: table]"))
            .args(
                AccessOptions::augment_args(clap::Command::new(""))
                    .get_arguments()
                    .cloned()
                    .map(|arg| arg.display_order(1000)),
            )
            .args_override_self(true)
            .mut_args(boolean_in_any_case)
    }))
}

/// Makes an option that takes a boolean accept `TRUE` and `False`, as Java does.
fn boolean_in_any_case(arg: Arg) -> Arg {
    if arg.get_value_parser().type_id() != TypeId::of::<bool>() || !arg.get_action().takes_values() {
        return arg;
    }
    let parser = PossibleValuesParser::new(["true", "false"]).map(|text| text.eq_ignore_ascii_case("true"));
    arg.ignore_case(true).value_parser(parser)
}

/// Returns the layout of `mqadmin --help`. clap cannot group subcommands under headings.
fn help_template(subjects: &[Subject]) -> String {
    let mut text = String::from("{about}\n\n{usage-heading} {usage}\n");
    for Subject { heading, rows } in subjects {
        let width = rows.iter().map(|row| row.name.len()).max().unwrap_or(0);
        text.push_str(&format!("\n{heading}:\n"));
        text.extend(rows.iter().map(|row| format!("  {:<width$}  {}\n", row.name, row.about.trim())));
    }
    text + "\nOptions:\n{options}\n\nRun 'mqadmin help <COMMAND>' for the options of a command."
}

/// Returns the text of `mqadmin help`, which has Apache RocketMQ's layout.
fn overview(subjects: &'static [Subject]) -> String {
    let mut text = String::from("The most commonly used mqadmin commands are:\n");
    text.extend(rows(subjects).map(|row| format!("   {:<35} {}\n", row.name, row.about.trim())));
    text + "\nSee 'mqadmin help <command>' for more information on a specific command.\n"
}
