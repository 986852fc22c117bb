//! `restore`.

use std::path::PathBuf;

use anyhow::{Result, bail, ensure};
use quorate_config::{BrokerConfig, is_host_and_port};
use quorate_remote::archive::{Deletion, History, Restore, Until};
use quorate_remote::bucket::{Access, Bucket, Location};
use quorate_replication::RestoreTarget;
use quorate_store::StoreConfig;
use serde_json::json;

use super::promote::store_config;
use crate::cli::backup::broker_config;
use crate::cli::{progress, time};
use crate::client::Session;
use crate::ops::raft::peer_id;
use crate::program::Output;

/// Options of `restore`.
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct RestoreStore {
    /// Directory or s3://BUCKET/PREFIX, as given to backup --to or in archiveUrl
    #[arg(long = "from", value_name = "DIR|URL")]
    from: Location,
    /// Directory for the new store; must be empty or not exist
    #[arg(long = "to", value_name = "STORE_DIR", required_unless_present = "list")]
    to: Option<PathBuf>,
    /// Last entry to restore: an index, or a time such as 2026-01-31T23:59:59Z or 2026-01-31#23:59:59:999 [default: the newest]
    #[arg(long, value_name = "TIME|INDEX", value_parser = until)]
    until: Option<Until>,
    /// Restore nothing, but list the restorable ranges and the topic deletions
    #[arg(long, conflicts_with_all = ["to", "until"])]
    list: bool,
    /// With --list, show only the deletions of this topic
    #[arg(short = 't', long, requires = "list", conflicts_with = "to")]
    topic: Option<String>,
    /// The group to restore, if the location has several
    #[arg(short = 'g', long = "groupName")]
    group: Option<String>,
    /// The incarnation to restore, if the group was restored or promoted by force before [default: the newest, without --until]
    #[arg(long, value_name = "ID")]
    incarnation: Option<String>,
    /// Config file of the broker that will run the store; gives its ID and address, the objectStore* keys, messageDelayLevel,
    /// maxHashSlotNum and maxIndexNum
    #[arg(short = 'c', long = "configFile", value_name = "FILE")]
    config: Option<PathBuf>,
    /// ID of the new group's first member [default: dLegerSelfId, or n0]
    #[arg(short = 'i', long = "peerId", value_parser = peer_id)]
    id: Option<u64>,
    /// Raft address of that member (HOST:PORT) [default: from dLegerPeers, or its old address]
    #[arg(short = 'p', long = "peerAddress")]
    address: Option<String>,
}

fn until(text: &str) -> Result<Until, &'static str> {
    if let Ok(index) = text.parse() {
        return Ok(Until::Index(index));
    }
    let time_ms = text.parse().map(jiff::Timestamp::as_millisecond).ok().or_else(|| time::parse(text));
    time_ms.map(Until::TimeMs).ok_or("expected an entry's index, a time with its zone such as 2026-01-31T23:59:59+08:00, or yyyy-MM-dd#HH:mm:ss:SSS in local time")
}

impl RestoreStore {
    pub(in crate::cli) async fn run(self, _: &Session, out: &mut Output<'_>) -> Result<()> {
        let config = broker_config(self.config.as_deref())?;
        let bucket = Bucket::open(&self.from, &Access::of(&config)).await?;
        let configured =
            (config.enable_dleger_commit_log && !self.list).then_some(config.broker_name.as_str());
        let mut histories = History::all(&bucket, self.group.as_deref().or(configured)).await?;
        if let Some(wanted) = &self.incarnation {
            histories.retain(|history| history.incarnation == *wanted);
            ensure!(!histories.is_empty(), "{bucket} has no incarnation {wanted}; see restore --list");
        }
        match &self.to {
            Some(to) => self.restore(self.choose(&histories)?, to.clone(), &config, out).await,
            None => self.list(&histories, out).await,
        }
    }

    fn choose<'a>(&self, histories: &'a [History]) -> Result<&'a History> {
        match histories {
            [first, .., last] if first.group != last.group => {
                bail!(
                    "{} holds several groups, such as {} and {}; choose one with -g",
                    self.from,
                    first.group,
                    last.group
                )
            }
            // Their indexes and times overlap.
            [_, .., last] if self.until.is_some() => {
                bail!(
                    "{} has several incarnations; choose one of restore --list with --incarnation",
                    last.group
                )
            }
            [.., last] => Ok(last),
            [] => bail!("{} holds no backup", self.from),
        }
    }

    async fn restore(
        &self,
        history: &History,
        to: PathBuf,
        config: &BrokerConfig,
        out: &mut Output<'_>,
    ) -> Result<()> {
        let id = self.id.or(config.raft_self_id()).unwrap_or(0);
        let configured = config.raft_peers().into_iter().find(|peer| peer.id == id).map(|peer| peer.address);
        let address = self.address.clone().or(configured);
        ensure!(address.as_deref().is_none_or(is_host_and_port), "-p: expected HOST:PORT");
        let until = self.until.unwrap_or(Until::Newest);
        let restore = Restore::plan(history, until).await?;
        let queue_file_entries = u64::from(config.mapped_file_size_consume_queue) / 20;
        let store = StoreConfig { queue_file_entries, ..store_config(config) };
        let (group, segment_bytes) = (&history.group, restore.segment_bytes());
        let target = RestoreTarget { to: to.clone(), store, group: group.clone(), id, address };
        let last = restore.run(target, &mut progress::log(restore.bytes())).await?;
        if matches!(until, Until::TimeMs(_)) && history.newest() == Some(last) {
            out.notice(format_args!(
                "the archive has nothing after {last}, so it may lack entries up to the requested time"
            ));
        }
        out.line(format_args!(
            "{} holds {group} as of {last}, from incarnation {}.",
            to.display(),
            history.incarnation
        ))?;
        out.line(format_args!("It starts as a new group of one, with dLegerSelfId=n{id} and mappedFileSizeCommitLog={segment_bytes}."))?;
        out.json(&json!({
            "group": group, "incarnation": history.incarnation, "last": last, "bytes": restore.bytes(), "peerId": id,
            "mappedFileSizeCommitLog": segment_bytes,
        }))
    }

    async fn list(&self, histories: &[History], out: &mut Output<'_>) -> Result<()> {
        let mut documents = Vec::new();
        for history in histories {
            let History { group, incarnation, .. } = history;
            out.line(format_args!("{group}, incarnation {incarnation}:"))?;
            let ranges = out.or_problem(history.ranges().await).unwrap_or_default();
            for (first, last) in &ranges {
                out.line(format_args!("  restorable from {first} to {last}"))?;
            }
            let mut deletions = out.or_problem(history.deletions().await).unwrap_or_default();
            deletions.retain(|deletion| self.topic.as_ref().is_none_or(|topic| *topic == deletion.topic));
            for Deletion { topic, point } in &deletions {
                out.line(format_args!(
                    "  {point} deletes the topic {topic}; --until {} precedes it",
                    point.index.saturating_sub(1)
                ))?;
            }
            let ranges =
                Vec::from_iter(ranges.iter().map(|(first, last)| json!({ "first": first, "last": last })));
            documents.push(json!({ "group": group, "incarnation": incarnation, "ranges": ranges, "deletions": deletions }));
        }
        out.json(&documents)
    }
}
