//! The report of a run, as text, JSON and a page.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use quorate_base::env::{Disk, Escaped};
use quorate_base::timeline::{Band, Plot, STYLE, escape};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::clients::{Activity, Client, Role};
use super::journal::{Fault, Journal};
use super::remains::Remains;
use super::schedule::Kind;
use crate::client::Session;

/// Lets the brokers commit the one-way offsets of a consumer that has just exited.
const SETTLE: Duration = Duration::from_secs(1);
/// The run may have ended during an election.
const READ_WITHIN: Duration = Duration::from_secs(30);

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Report {
    pub(crate) seed: Option<u32>,
    pub(crate) exit_code: Option<u8>,
    seconds: f64,
    faults: Vec<Fault>,
    /// The requested kinds that affected nothing.
    never_hit: Vec<Kind>,
    clients: Vec<ClientRow>,
    #[serde(flatten)]
    remains: Remains,
    #[serde(skip)]
    svg: String,
}

#[derive(Serialize)]
struct ClientRow {
    #[serde(flatten)]
    client: Client,
    #[serde(flatten)]
    activity: Activity,
}

struct Table {
    title: &'static str,
    /// The first has the column titles.
    rows: Vec<Vec<String>>,
}

impl Table {
    fn new<const N: usize>(
        title: &'static str,
        columns: [&str; N],
        rows: impl Iterator<Item = [String; N]>,
    ) -> Self {
        let rows = std::iter::once(columns.map(str::to_owned)).chain(rows);
        Self { title, rows: rows.map(|row| row.map(|cell| Escaped(cell).to_string()).into()).collect() }
    }

    fn to_text(&self) -> String {
        if self.rows.len() == 1 {
            return format!("\n{}: none\n", self.title);
        }
        let width =
            |column: usize| self.rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
        let widths: Vec<_> = (0..self.rows[0].len()).map(width).collect();
        let line = |row: &Vec<String>| {
            let cells: String =
                row.iter().zip(&widths).map(|(cell, width)| format!("  {cell:<width$}")).collect();
            format!("{}\n", cells.trim_end())
        };
        format!("\n{}\n{}", self.title, self.rows.iter().map(line).collect::<String>())
    }

    fn to_html(&self) -> String {
        let line = |(number, row): (usize, &Vec<String>)| {
            let tag = if number == 0 { "th" } else { "td" };
            let cells: String = row.iter().map(|cell| format!("<{tag}>{}</{tag}>", escape(cell))).collect();
            format!("<tr>{cells}</tr>\n")
        };
        match self.rows.len() {
            1 => format!("<h2>{}</h2><p>None</p>\n", self.title),
            _ => format!(
                "<h2>{}</h2><table>{}</table>\n",
                self.title,
                self.rows.iter().enumerate().map(line).collect::<String>()
            ),
        }
    }
}

impl Report {
    /// Ends a run. `nodes` names the replicas in the journal's samples.
    pub(crate) async fn collect(
        journal: &Journal,
        session: &Session,
        broker_names: &[String],
        nodes: Vec<String>,
    ) -> Result<Self> {
        journal.finish();
        let (length, deadline) = (journal.elapsed(), Instant::now() + READ_WITHIN);
        let mut remains = loop {
            sleep(SETTLE).await;
            match Remains::read(session, broker_names).await {
                Err(_) if Instant::now() < deadline => {}
                read => break read.context("read the consumer groups for the report")?,
            }
        };
        let (faults, state) = (journal.faults(), journal.state());
        for (name, deliveries) in &state.clients.groups {
            let group = remains.consumer_groups.entry(name.clone()).or_default();
            (group.delivered, group.redelivered) = (deliveries.all, deliveries.repeated);
            group.unconsumed = group.unconsumed.filter(|_| !deliveries.is_broadcast);
        }
        let band = |fault: &Fault| Band {
            name: fault.kind.to_string(),
            kind: fault.kind as usize,
            start: fault.start,
            stop: fault.end.unwrap_or(fault.start),
            took_effect: fault.hits > 0,
        };
        let plot = Plot {
            title: "As seen by the gateway. A fault in parentheses had no effect.".into(),
            length,
            nodes,
            windows: faults.iter().map(band).collect(),
            sends: state.sends.kept.clone(),
            weight: state.sends.weight,
            samples: state.samples.kept.clone(),
        };
        let clients = state.clients.activities.clone().into_iter().map(|(client, mut activity)| {
            // A long poll that began after the failure returns nothing if the group has no lag.
            let lag = remains.consumer_groups.get(&client.group).and_then(|group| group.unconsumed);
            if client.role == Role::Producer || lag.is_some_and(|lag| lag > 0) {
                activity.finish(length.as_secs_f64());
            }
            ClientRow { client, activity }
        });
        let has_hit = |kind: &Kind| faults.iter().any(|fault| fault.kind == *kind && fault.hits > 0);
        Ok(Self {
            seed: None,
            exit_code: None,
            seconds: length.as_secs_f64(),
            never_hit: state.kinds.iter().copied().filter(|kind| !has_hit(kind)).collect(),
            faults,
            clients: clients.collect(),
            remains,
            svg: plot.to_svg(),
        })
    }

    fn summary(&self) -> String {
        let mut text = format!("The run took {:.1} s.", self.seconds);
        text.extend(self.exit_code.map(|code| format!(" The command exited with {code}.")));
        text.extend(self.seed.map(|seed| format!(" To repeat its faults, pass --seed {seed}.")));
        if !self.never_hit.is_empty() {
            let kinds = Vec::from_iter(self.never_hit.iter().map(Kind::to_string)).join(", ");
            text += &format!(" These kinds never hit, so the run did not test them: {kinds}.");
        }
        if self.clients.is_empty() {
            text += " No client sent or consumed through the gateway; check that the application uses its address.";
        }
        text
    }

    fn tables(&self) -> [Table; 5] {
        let faults = self.faults.iter().map(|fault| {
            let effect = match (&fault.target, fault.hits) {
                (_, 0) => "nothing".into(),
                (Some(target), _) => target.clone(),
                (None, 1) => "1 request".into(),
                (None, hits) => format!("{hits} requests"),
            };
            [format!("{:.1} s", fault.start), fault.kind.to_string(), effect]
        });
        let clients = self.clients.iter().map(|ClientRow { client, activity }| {
            [
                client.id.clone(),
                client.group.clone(),
                format!(
                    "{} {}",
                    activity.count,
                    if client.role == Role::Producer { "sent" } else { "received" }
                ),
                activity.failed_requests.to_string(),
                format!(
                    "{:.2} s, at {:.1} s{}",
                    activity.longest_stall,
                    activity.longest_stall_at,
                    if activity.stalled_at_end { "; no success after its last failure" } else { "" }
                ),
            ]
        });
        let groups = self.remains.consumer_groups.iter().map(|(name, group)| {
            let unconsumed = group.unconsumed.map_or("unknown".into(), |count| count.to_string());
            [
                name.clone(),
                group.delivered.to_string(),
                group.redelivered.to_string(),
                unconsumed,
                group.dead_letters.to_string(),
            ]
        });
        let counts = |counts: &BTreeMap<String, u64>| {
            counts.clone().into_iter().map(|(name, count)| [name, count.to_string()])
        };
        [
            Table::new(
                "Clients",
                ["Client", "Group", "Messages", "Failed requests", "Longest stall"],
                clients,
            ),
            Table::new(
                "Consumer groups",
                ["Group", "Delivered", "Redelivered", "Unconsumed", "Dead letters"],
                groups,
            ),
            Table::new(
                "Topics without a consumer group",
                ["Topic", "Messages"],
                counts(&self.remains.unread_topics),
            ),
            Table::new(
                "Open transactions",
                ["Producer group", "Transactions"],
                counts(&self.remains.open_transactions),
            ),
            Table::new("Faults", ["Time", "Kind", "Affected"], faults),
        ]
    }

    pub(crate) fn to_text(&self) -> String {
        format!("{}\n{}", self.summary(), self.tables().iter().map(Table::to_text).collect::<String>())
    }

    fn to_html(&self) -> String {
        format!(
            "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\"><title>Quorate test run</title>\
             <style>{STYLE}svg{{max-width:100%;height:auto}}</style>\n<h1>Quorate test run</h1><p>{}</p>\n{}{}</html>\n",
            self.summary(),
            self.svg,
            self.tables().iter().map(Table::to_html).collect::<String>()
        )
    }

    pub(crate) fn write(&self, directory: &Path) -> Result<()> {
        let json = serde_json::to_string_pretty(self)? + "\n";
        // The command may have cleaned its build directory.
        Disk::real().make_folder(directory).with_context(|| format!("create {}", directory.display()))?;
        for (name, text) in
            [("report.txt", self.to_text()), ("report.json", json), ("timeline.html", self.to_html())]
        {
            let path = directory.join(name);
            Disk::real()
                .replace_without_backup(&path, text.as_bytes())
                .with_context(|| format!("write {}", path.display()))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_id_stays_text() {
        let table = Table::new("Clients", ["Client"], [["<b>\n\u{1b}[2J".to_owned()]].into_iter());
        assert_eq!(table.to_text(), "\nClients\n  Client\n  <b>\\n\\u001b[2J\n");
        assert!(table.to_html().contains("<td>&lt;b&gt;\\n\\u001b[2J</td>"));
    }
}
