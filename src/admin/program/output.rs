//! Where commands write to: a table as Apache's tools print it, or JSON.
//!
//! Commands print text from messages and clients. On a terminal, [`Output`] escapes its control characters, so that it
//! cannot forge lines or send terminal commands. Output to a pipe or a file is left unchanged.

use std::fmt::Display;
use std::io::{self, Write};
use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use quorate_base::env::{Disk, Escaped, is_control};
use serde::Serialize;

use crate::client::Problems;

/// What `--output` chooses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
pub enum Format {
    /// Text; mqadmin uses the same columns as Apache RocketMQ's mqadmin.
    #[default]
    Table,
    /// One JSON document, or one per line for commands that print messages.
    Json,
}

/// The standard output of a command. It dereferences to the command's [`Problems`], so that it can be passed to operations.
pub struct Output<'a> {
    format: Format,
    out: &'a mut dyn Write,
    is_terminal: bool,
    problems: Problems,
    has_differences: bool,
}

impl<'a> Output<'a> {
    pub fn new(format: Format, out: &'a mut dyn Write) -> Self {
        Self { format, out, is_terminal: false, problems: Problems::default(), has_differences: false }
    }

    pub(crate) fn on_terminal(self, is_terminal: bool) -> Self {
        Self { is_terminal, ..self }
    }

    pub(crate) fn is_terminal(&self) -> bool {
        self.is_terminal
    }

    /// Changes the exit code of a command that succeeds.
    pub(crate) fn report_differences(&mut self) {
        self.has_differences = true;
    }

    pub(crate) fn has_differences(&self) -> bool {
        self.has_differences
    }

    pub(crate) fn is_table(&self) -> bool {
        self.format == Format::Table
    }

    /// Writes a line of the table; nothing under JSON. Leading newlines add blank lines.
    pub fn line(&mut self, line: impl Display) -> io::Result<()> {
        if self.is_table() { self.write(&line.to_string()) } else { Ok(()) }
    }

    /// Writes a row of left-aligned cells that are two spaces apart. Cells beyond `widths` are not padded.
    pub(crate) fn row(&mut self, widths: &[usize], cells: &[&dyn Display]) -> io::Result<()> {
        let widths = widths.iter().copied().chain(std::iter::repeat(0));
        let cells: Vec<_> =
            cells.iter().zip(widths).map(|(cell, width)| format!("{:<width$}", cell.to_string())).collect();
        self.line(cells.join("  "))
    }

    /// Writes the column titles, which `|` separates, as a [`Self::row`].
    pub(crate) fn titles(&mut self, widths: &[usize], titles: &str) -> io::Result<()> {
        let titles: Vec<_> = titles.split('|').collect();
        self.row(widths, &Vec::from_iter(titles.iter().map(|title| title as &dyn Display)))
    }

    /// Writes several lines of the table. Their line breaks must not come from a message or a client.
    pub(crate) fn lines(&mut self, text: &str) -> io::Result<()> {
        text.lines().try_for_each(|line| self.line(line))
    }

    /// Writes a document; nothing in a table.
    pub fn json<T: Serialize>(&mut self, value: &T) -> Result<()> {
        if self.format == Format::Json {
            self.write(&serde_json::to_string(value)?)?;
        }
        Ok(())
    }

    /// Passes on what `print` writes in one piece, instead of a system call for each line.
    pub(crate) fn in_one_write(&mut self, print: impl FnOnce(&mut Output<'_>) -> Result<()>) -> Result<()> {
        let mut bytes = Vec::new();
        let printed = print(&mut Output::new(self.format, &mut bytes).on_terminal(self.is_terminal));
        self.out.write_all(&bytes)?;
        printed
    }

    fn write(&mut self, line: &str) -> io::Result<()> {
        if !self.is_terminal {
            return writeln!(self.out, "{line}");
        }
        let (blank_lines, text) = line.split_at(line.len() - line.trim_start_matches('\n').len());
        writeln!(self.out, "{blank_lines}{}", escape(text))
    }

    /// Waits before the command prints again, if it is to do so every so many seconds. Tells the problems first, as there is no end at which
    /// they would be told.
    pub(crate) async fn again(&mut self, interval: Option<u64>) -> bool {
        let Some(seconds) = interval.filter(|_| !self.is_closed_pipe()) else { return false };
        self.take_complaints().iter().for_each(|complaint| complain(complaint));
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        true
    }
}

impl Deref for Output<'_> {
    type Target = Problems;

    fn deref(&self) -> &Problems {
        &self.problems
    }
}

impl DerefMut for Output<'_> {
    fn deref_mut(&mut self) -> &mut Problems {
        &mut self.problems
    }
}

/// Prints a line on standard error.
pub(crate) fn complain(text: &str) {
    let _ = writeln!(io::stderr(), "mqadmin: {}", escape(text));
}

/// Escapes control characters except tabs, which some tables use as separators.
pub(crate) fn escape(line: &str) -> String {
    if !line.contains(is_control) {
        return line.to_owned();
    }
    line.split('\t').map(|cell| Escaped(cell).to_string()).collect::<Vec<_>>().join("\t")
}

/// Replaces a file atomically, and creates its directory if necessary.
pub(crate) fn write_file(path: &Path, content: &[u8]) -> Result<()> {
    let write = || {
        let (disk, path) = (Disk::real(), std::path::absolute(path)?);
        disk.make_folder(path.parent().unwrap_or(&path))?;
        disk.replace_without_backup(&path, content)
    };
    write().with_context(|| format!("write {}", path.display()))
}

/// Cuts a text to its first `length` characters, as the columns of Apache's tools do.
pub(crate) fn front(text: &str, length: usize) -> &str {
    text.char_indices().nth(length).map_or(text, |(at, _)| &text[..at])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped_on_a_terminal_only() {
        let body = "a\u{1b}[2J\r\nb\tc\u{9b}";
        for (format, is_terminal, expected) in [
            (Format::Table, true, "\nBODY: a\\u001b[2J\\r\\nb\tc\\u009b\n".to_owned()),
            (Format::Table, false, format!("\nBODY: {body}\n")),
            (Format::Json, true, "\"a\\u001b[2J\\r\\nb\\tc\\u009b\"\n".to_owned()),
        ] {
            let mut printed = Vec::new();
            let mut out = Output::new(format, &mut printed).on_terminal(is_terminal);
            out.line(format_args!("\nBODY: {body}")).unwrap();
            out.json(&body).unwrap();
            assert_eq!(String::from_utf8(printed).unwrap(), expected);
        }
    }
}
