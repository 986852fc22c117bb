//! `listDeadLetters`, `redeliverDeadLetters`.

use std::num::NonZeroU32;

use anyhow::{Result, anyhow, bail};
use quorate_base::model::{Group, Topic};
use quorate_protocol::remoting::ResponseCode;
use serde_json::json;

use super::{progress, time};
use crate::client::{Session, is_refused};
use crate::ops::dead_letters::{self, DeadLetter, Redelivery, Selection};
use crate::program::Output;

/// The options that select dead letters.
#[derive(Debug, clap::Args)]
struct Filter {
    /// Consumer group name
    #[arg(short = 'g', long = "group")]
    group: String,
    /// Only these unique message IDs or offset message IDs, comma-separated
    #[arg(short = 'i', long = "msgId", value_delimiter = ',', conflicts_with_all = ["begin", "end"])]
    ids: Vec<String>,
    /// Only dead letters stored at or after this time: now, an age such as 10m, Unix milliseconds, RFC 3339, or local yyyyMMddHHmmss or yyyy-MM-dd#HH:mm:ss:SSS
    #[arg(short = 'b', long = "beginTimestamp", value_parser = time::parse_option)]
    begin: Option<i64>,
    /// Only dead letters stored before this time
    #[arg(short = 'e', long = "endTimestamp", value_parser = time::parse_option)]
    end: Option<i64>,
}

impl Filter {
    async fn resolve(&self, session: &Session) -> Result<(Group, Selection)> {
        let group = Group::new(self.group.trim());
        if self.begin.zip(self.end).is_some_and(|(begin, end)| begin > end) {
            bail!("--beginTimestamp is later than --endTimestamp");
        }
        // A misspelled group must not look like one without dead letters.
        let is_missing = async |topic: Topic| {
            session
                .whole_route(&topic)
                .await
                .is_err_and(|error| is_refused(&error, ResponseCode::TopicNotExist))
        };
        if is_missing(Topic::dlq_of(&group)).await && is_missing(Topic::retry_of(&group)).await {
            bail!(
                "group {group} has no retry or dead-letter topic; check its name with mqadmin consumerProgress"
            );
        }
        let selection = match self.ids.is_empty() {
            true => Selection::Time { begin: self.begin, end: self.end },
            false => Selection::Ids(self.ids.iter().map(|id| id.trim().to_owned()).collect()),
        };
        Ok((group, selection))
    }
}

/// Options of `listDeadLetters`.
#[derive(Debug, clap::Args)]
pub(super) struct ListDeadLetters {
    #[command(flatten)]
    filter: Filter,
    /// Maximum number of dead letters to list
    #[arg(short = 'm', long = "maxNum", default_value_t = 100)]
    max: usize,
}

impl ListDeadLetters {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let (group, selection) = self.filter.resolve(session).await?;
        let listing = dead_letters::list(session, &group, &selection, self.max).await?;
        listing.failures.iter().for_each(|failure| out.problem(failure));
        const WIDTHS: &[usize] = &[56, 32, 20, 23, 9];
        out.titles(WIDTHS, "#Message ID|#Topic|#Broker Name|#Store Time|#Attempts|#Redelivered")?;
        for DeadLetter { broker_name, origin_topic, redelivered, message } in &listing.letters {
            let (stored, attempts) = (time::timestamp(message.store_timestamp), message.reconsume_times);
            out.row(WIDTHS, &[&message.msg_id, origin_topic, broker_name, &stored, &attempts, redelivered])?;
        }
        out.line(format_args!("\nListed {} of {} dead letters.", listing.letters.len(), listing.total))?;
        out.json(&json!({ "group": group, "total": listing.total, "deadLetters": listing.letters }))
    }
}

/// Options of `redeliverDeadLetters`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("selection").args(["all", "ids", "begin", "end"]).required(true).multiple(true))]
pub(super) struct RedeliverDeadLetters {
    #[command(flatten)]
    filter: Filter,
    /// Select all dead letters of the group. Those that were redelivered before are always skipped
    #[arg(short = 'a', long = "all", conflicts_with_all = ["ids", "begin", "end"])]
    all: bool,
    /// Redeliver at most this many messages per second [default: unlimited]
    #[arg(long, value_name = "N")]
    rate: Option<NonZeroU32>,
}

impl RedeliverDeadLetters {
    pub(super) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let (group, selection) = self.filter.resolve(session).await?;
        let bar = progress::items("redelivering", 0);
        let advance = move |done, total| {
            bar.set_length(total);
            bar.set_position(done);
        };
        let Redelivery { redelivered, already_redelivered, discarded, not_indexed, failures } =
            dead_letters::redeliver(session, &group, &selection, self.rate, advance).await?;
        failures.iter().for_each(|failure| out.problem(failure));
        if discarded > 0 {
            out.problem(&anyhow!(
                "the broker did not redeliver {discarded} dead letters: their topic was deleted, or group {group} \
                 has retryQueueNums=0"
            ));
        }
        if not_indexed > 0 {
            out.problem(&anyhow!(
                "skipped {not_indexed} dead letters that are not in the message index, because their \
                 copies could not be recognized; consume the dead-letter topic with a client"
            ));
        }
        out.line(format_args!(
            "Redelivered {redelivered} dead letters to group {group}; {already_redelivered} had been redelivered before."
        ))?;
        out.json(&json!({
            "group": group, "redelivered": redelivered, "alreadyRedelivered": already_redelivered,
            "discarded": discarded, "notIndexed": not_indexed,
        }))
    }
}
