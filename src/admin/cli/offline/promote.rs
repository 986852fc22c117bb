//! `promoteToRaft`: makes the store of a broker without replicas that of a Raft group's first member. Works on files and asks no
//! server.

use std::path::PathBuf;

use anyhow::{Result, anyhow};
use quorate_base::env::{Disk, spawn_blocking};
use quorate_config::{BrokerConfig, Environment, Loaded, PLUG_IN_KEY, Sources, load, plug_in_problem};
use quorate_replication::{Founder, Promotion};
use quorate_store::{Exported, Retention, StoreConfig};
use serde_json::json;

use super::features;
use crate::cli::progress;
use crate::client::Session;
use crate::ops::raft::peer_id;
use crate::program::Output;

/// Options of `promoteToRaft`.
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct PromoteToRaft {
    /// Store directory (storePathRootDir) of a stopped broker; its messages are not modified
    #[arg(long = "from", value_name = "STORE_DIR")]
    from: PathBuf,
    /// Directory for the new store; must be empty or not exist
    #[arg(long = "to", value_name = "NEW_DIR")]
    to: PathBuf,
    /// Name of the new Raft group (its brokerName and dLegerGroup)
    #[arg(short = 'g', long = "groupName")]
    group: String,
    /// ID of the first member (its dLegerSelfId), for example n0
    #[arg(short = 'i', long = "peerId", value_parser = peer_id)]
    id: u64,
    /// Raft address of the first member (HOST:PORT), as in its dLegerPeers; other members must reach it
    #[arg(short = 'p', long = "peerAddress")]
    address: String,
    /// Broker config file; needed if it sets messageDelayLevel, storePathCommitLog, maxHashSlotNum or
    /// maxIndexNum
    #[arg(short = 'c', long = "configFile", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Report the contents and the required disk space without creating the new store
    #[arg(long = "dry-run")]
    dry_run: bool,
}

impl PromoteToRaft {
    pub(in crate::cli) async fn run(self, _: &Session, out: &mut Output<'_>) -> Result<()> {
        let disk = Disk::real();
        let config = self.settings(&disk)?;
        if let Some((problem, remedy)) = config.set_value(PLUG_IN_KEY).and_then(plug_in_problem) {
            out.notice(format_args!("{problem}. {remedy}"));
        }
        features::check(&self.from, Some(&config), out)?;
        let store = store_config(&config);
        let opened = spawn_blocking(move || Promotion::open(store, disk));
        let promotion = opened.await??;
        let done = self.promote(&promotion, &config, out).await;
        spawn_blocking(move || promotion.close()).await??;
        done
    }

    async fn promote(
        &self,
        promotion: &Promotion,
        config: &BrokerConfig,
        out: &mut Output<'_>,
    ) -> Result<()> {
        let found = promotion.summary();
        let (needed, room) = (promotion.bytes_needed(), promotion.room(&self.to)?);
        if !self.dry_run {
            let peer = config
                .raft_peers()
                .into_iter()
                .next()
                .ok_or_else(|| anyhow!("dLegerPeers lists no member"))?;
            let founder = Founder { group: self.group.clone(), id: peer.id, address: peer.address };
            promotion.run(&self.to, &founder, progress::log(found.log_bytes)).await?;
        }
        let Exported { messages, topics, log_bytes } = found;
        let mut line = |name: &str, value: String| out.line(format_args!("{name:<24}: {value}"));
        line("messages", messages.to_string())?;
        line("topics", topics.to_string())?;
        line("bytes of the log", log_bytes.to_string())?;
        line("bytes needed", needed.to_string())?;
        line("bytes that may be used", room.to_string())?;
        line("mappedFileSizeCommitLog", promotion.segment_bytes().to_string())?;
        line(
            "if the old master runs",
            "the group is not routed; messages that the master stores are lost when it stops".into(),
        )?;
        if self.dry_run && needed > room {
            out.problem(&anyhow!(
                "not enough disk space: {needed} bytes required, {room} usable (diskSpaceCleanForciblyRatio)"
            ));
        }
        out.json(&json!({
            "messages": messages,
            "topics": topics,
            "logBytes": log_bytes,
            "bytesNeeded": needed,
            "bytesUsable": room,
            "mappedFileSizeCommitLog": promotion.segment_bytes(),
            "done": !self.dry_run,
        }))
    }

    /// Returns the settings of the first member; a wrong name or address is refused here.
    fn settings(&self, disk: &Disk) -> Result<Loaded<BrokerConfig>> {
        let overrides = vec![
            format!("storePathRootDir={}", self.from.display()),
            // The file can be that of the old broker.
            "enableControllerMode=false".into(),
            "enableSlaveActingMaster=false".into(),
            "brokerRole=ASYNC_MASTER".into(),
            "enableDLegerCommitLog=true".into(),
            format!("dLegerGroup={}", self.group),
            format!("dLegerSelfId=n{}", self.id),
            format!("dLegerPeers=n{}-{}", self.id, self.address.trim()),
        ];
        let environment = Environment::of_process();
        let sources = Sources { file: self.config.clone(), overrides, environment, ..Sources::default() };
        let config = load::<BrokerConfig>(&sources, disk)?;
        let (group, name) = (&self.group, &config.broker_name);
        anyhow::ensure!(
            group == name,
            "-g {group} differs from brokerName={name}, which names the Raft group"
        );
        Ok(config)
    }
}

/// Returns what the files of a store do not say by themselves.
pub(in crate::cli) fn store_config(config: &BrokerConfig) -> StoreConfig {
    StoreConfig {
        commit_log: config.store_path_commit_log.clone(),
        queue_file_entries: u64::from(config.mapped_file_size_consume_queue) / 20,
        index: config.message_index_enable,
        index_slots: config.max_hash_slot_num,
        index_entries: config.max_index_num,
        delay_levels_ms: config.delay_levels_ms(),
        retention: Retention {
            forced_percent: u64::from(config.disk_space_clean_forcibly_ratio),
            ..Retention::default()
        },
        ..StoreConfig::new(config.store_path_root_dir.clone())
    }
}
