//! `restoreTopic`.

use std::path::PathBuf;

use anyhow::{Context as _, Result, anyhow, ensure};
use quorate_base::model::{Topic, TopicConfig, system_topic};
use quorate_metadata::MappedTopic;
use quorate_remote::archive::{ArchivedTopic, Until};
use quorate_remote::tier::{Tier, TierSettings};
use serde_json::json;

use super::options::{ArchiveOptions, with_name_servers};
use crate::cli::backup::broker_config;
use crate::cli::offline::restore::until;
use crate::cli::progress;
use crate::client::{Session, only};
use crate::ops::topic_restore::Destination;
use crate::program::Output;

/// Options of `restoreTopic`.
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct RestoreTopic {
    /// The topic in the backup
    #[arg(short = 't', long, value_parser = topic)]
    topic: Topic,
    /// Copy the messages to this topic instead
    #[arg(long = "toTopic", value_name = "TOPIC", value_parser = topic)]
    to_topic: Option<Topic>,
    #[command(flatten)]
    archive: ArchiveOptions,
    /// Copy the topic as of this entry or time [default: just before its last deletion or purge, or else the newest entry]
    #[arg(long, value_name = "TIME|INDEX", value_parser = until)]
    until: Option<Until>,
    /// Read only the backup of this group [default: every group in the location]
    #[arg(short = 'g', long = "groupName")]
    group: Option<String>,
    /// Copy to the group of this broker (HOST:PORT) [default: the running group with the backup's name]
    #[arg(short = 'b', long = "brokerAddr")]
    broker: Option<String>,
    /// Broker config file with archiveUrl, the objectStore* keys and the tier's location
    #[arg(short = 'c', long = "configFile", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Omit the messages that only the tier has
    #[arg(long = "skipTier")]
    skip_tier: bool,
    /// Count the messages that would be copied, without changing anything
    #[arg(long)]
    dry_run: bool,
}

fn topic(name: &str) -> Result<Topic> {
    let topic = Topic::new(name.trim());
    topic.check()?;
    ensure!(
        !system_topic::is_system(topic.as_str()) && !topic.is_light(),
        "a system topic or a light queue cannot be restored"
    );
    Ok(topic)
}

/// Returns the other groups in the clusters of those that have a backup. A deleted topic has no route that could exclude any.
async fn without_backup(session: &Session, saved: &[&str]) -> Result<Vec<String>> {
    let clusters = session.known_groups().await?.cluster_addr_table.into_values();
    let affected = clusters.filter(|groups| groups.iter().any(|group| saved.contains(&group.as_str())));
    Ok(affected.flatten().filter(|group| !saved.contains(&group.as_str())).collect())
}

impl RestoreTopic {
    pub(in crate::cli) async fn run(self, session: &Session, out: &mut Output<'_>) -> Result<()> {
        let config = broker_config(self.config.as_deref())?;
        let (session, source) =
            (&with_name_servers(session, &config), self.archive.source(&config, self.until)?);
        let histories = source.histories(&config, self.group.as_deref().map(str::trim)).await?;
        let groups = Vec::from_iter(histories.chunk_by(|one, other| one.group == other.group));
        ensure!(
            groups.len() == 1 || !matches!(self.until, Some(Until::Index(_))),
            "an entry's index applies to one group; choose it with -g, or give --until a time"
        );
        let passes = |total| Box::new(progress::log(total)) as Box<dyn FnMut(u64)>;
        let (mut results, mut without_topic) = (Vec::new(), Vec::new());
        for histories in &groups {
            let group = &histories[0].group;
            let restored = async {
                let archived =
                    ArchivedTopic::find(source.choose(histories)?, &self.topic, self.until, &passes).await?;
                // A tier's cache serves one group.
                let needs_tier = archived.tiered_count() > 0 && !self.skip_tier;
                let tier =
                    needs_tier.then(|| TierSettings::parse(&config)).transpose()?.flatten().map(Tier::new);
                ensure!(
                    tier.is_some() || !needs_tier,
                    "{} messages are in the tier; use -c with a file that has its location, or --skipTier",
                    archived.tiered_count()
                );
                self.restore(session, group, &archived, tier.as_ref(), out).await
            };
            let restored = restored.await.with_context(|| group.clone());
            match out.or_problem(restored) {
                Some(Some(result)) => results.push(result),
                Some(None) => without_topic.push(group),
                None => {}
            }
        }
        ensure!(
            !results.is_empty() || !out.all_well(),
            "{} has no topic {} at that point; see restore --list",
            source.from,
            self.topic
        );
        for group in without_topic {
            out.notice(format_args!(
                "{group}: its backup has no topic {} at that point, so nothing was copied",
                self.topic
            ));
        }
        // With -b, a name server is optional.
        if self.group.is_none() && session.name_servers().is_ok() {
            let saved = Vec::from_iter(groups.iter().map(|histories| histories[0].group.as_str()));
            let missing =
                without_backup(session, &saved).await.context("cannot check that every group has a backup");
            for group in out.or_problem(missing).into_iter().flatten() {
                out.problem(&anyhow!(
                    "{group}: {} has no backup of this group, so its messages of {} were not copied; restore them from \
                     another location. To restore one group only, use -g",
                    source.from,
                    self.topic
                ));
            }
        }
        out.json(&results)
    }

    /// Returns `None` if the group did not have the topic.
    async fn restore(
        &self,
        session: &Session,
        group: &str,
        archived: &ArchivedTopic<'_>,
        tier: Option<&Tier>,
        out: &mut Output<'_>,
    ) -> Result<Option<serde_json::Value>> {
        let Some(MappedTopic { config, mapping }) = archived.definition.clone() else { return Ok(None) };
        // A copy can cover only some groups, and would then lack logical queues.
        let mapping = mapping.filter(|mapping| self.to_topic.is_none() && !mapping.is_remapped());
        let (topic, to, point) = (&self.topic, self.to_topic.as_ref().unwrap_or(&self.topic), archived.point);
        let (counts, undelivered) = (archived.counts(), archived.undelivered_count());
        let (total, skipped) =
            (counts.values().sum::<u64>(), if self.skip_tier { archived.tiered_count() } else { 0 });
        let before = archived.removal.map(|removal| format!("before its {removal} ")).unwrap_or_default();
        out.line(format_args!("{group}: {topic} had {total} messages {before}at {point}."))?;
        if let Some(earlier) = archived.earlier_removal {
            out.notice(format_args!("{group}: {earlier} also deleted or purged {topic}; for those messages, use -g {group} --until {}", earlier.index - 1));
        }
        if let Some(later) = archived.later_messages {
            out.notice(format_args!("{group}: the backup also has later messages of {topic}; for those, use -g {group} --until {}", later.index));
        }
        if undelivered > 0 {
            out.notice(format_args!(
                "{group}: {undelivered} delayed or timer messages had not been delivered, and are not copied"
            ));
        }
        let brokers = match &self.broker {
            Some(address) => only(address.trim()),
            None => session.group_named(group).await?,
        };
        let (config, queues) =
            (TopicConfig { topic_name: to.clone(), ..config }, counts.keys().last().map_or(0, |id| id + 1));
        let mut destination = Destination::check(session, brokers, config, queues, self.dry_run).await?;
        destination.create_topic(mapping.map(|mapping| mapping.named(group))).await?;
        let (mut reader, mut progress, mut read) =
            (archived.messages(tier), progress::messages(total - skipped), 0);
        let copying = async {
            while let Some(messages) = reader.read().await? {
                read += messages.len() as u64;
                for message in messages {
                    destination.add(message).await?;
                }
                progress(read);
            }
            destination.flush().await
        };
        copying.await.context("the copy is incomplete (repeating the command continues it)")?;
        drop(progress);
        let ((copied, present), is_new) = (destination.counts(), destination.missing.is_some());
        let verb = if self.dry_run { "would copy" } else { "copied" };
        out.line(match is_new {
            true => format!("{group}: {verb} {copied} messages to the new topic {to}."),
            false => {
                format!("{group}: {verb} {copied} messages to {to}, which already had {present} others.")
            }
        })?;
        let missing = total.saturating_sub(skipped + read);
        if missing > 0 {
            out.problem(&anyhow!(
                "{group}: {missing} messages are in neither the backup nor the tier; try a later --until"
            ));
        }
        Ok(Some(json!({
            "group": group, "topic": topic, "toTopic": to, "point": point, "before": archived.removal, "messages": total, "copied": copied,
            "present": present, "skippedTiered": skipped, "missing": missing, "undelivered": undelivered, "created": is_new,
            "dryRun": self.dry_run,
        })))
    }
}
