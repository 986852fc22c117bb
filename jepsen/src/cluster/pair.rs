//! A synchronous master and its slave, and who is which: what an operator knows of them.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, Result};
use quorate::message::{Scanned, scan};
use quorate::model::PhysicalOffset;
use quorate::remoting::body::{HaRuntimeInfo, TopicConfigSerializeWrapper};
use quorate::remoting::{Command, RequestCode, json};

use crate::cluster::{Cluster, poll};

/// The other one had what stands before `end` when it was made the master. What stood behind is gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Change {
    /// Since the begin of the run; before the new master started.
    pub(crate) time: Duration,
    /// End of the log that counts from then on.
    pub(crate) end: u64,
}

/// Who is the master, and who may become it.
#[derive(Debug, Default)]
pub(crate) struct Roles(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    master: usize,
    changes: Vec<Change>,
    /// Were the master, or lost their disk, and were not in step since.
    apart: BTreeSet<usize>,
}

impl Roles {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn master(&self) -> usize {
        self.lock().master
    }

    pub(crate) fn changes(&self) -> Vec<Change> {
        self.lock().changes.clone()
    }

    /// Notes that a broker, which does not run, is the master from now on.
    pub(crate) fn change(&self, master: usize, change: Change) {
        let mut state = self.lock();
        let former = std::mem::replace(&mut state.master, master);
        state.apart.insert(former);
        state.changes.push(change);
    }

    /// Notes that a broker lost its disk.
    pub(crate) fn lost_disk(&self, node: usize) {
        self.lock().apart.insert(node);
    }

    /// The operator's rule: whoever was in step since it is a slave has all that was acknowledged with SEND_OK, and nothing that was
    /// cut off elsewhere.
    pub(crate) fn may_lead(&self, node: usize) -> bool {
        !self.lock().apart.contains(&node)
    }
}

impl Cluster {
    /// Asks a broker how it stands to its slave or master.
    pub(crate) async fn ha_status(&self, node: usize) -> Option<HaRuntimeInfo> {
        self.ask_soon(node, Command::request(RequestCode::GetBrokerHaStatus)).await?.json().ok()
    }

    /// Waits until the slave has the log, as long as it was at the begin, and the tables.
    pub(crate) async fn in_step(&self, within: Duration) -> Result<usize> {
        let mut wanted = None;
        poll("the slave to be in sync with its master", within, async || {
            let master = self.roles.master();
            let slave = 1 - master;
            let (leading, following) = (self.ha_status(master).await?, self.ha_status(slave).await?);
            let wanted = *wanted.get_or_insert(leading.master_commit_log_max_offset);
            let acked = leading.ha_connection_info.iter().map(|slave| slave.slave_ack_offset).max()?;
            let follows = following.ha_client_runtime_info.master_addr.is_some();
            let request = Command::request(RequestCode::GetAllTopicConfig);
            let topics: TopicConfigSerializeWrapper = self.ask_soon(master, request).await?.json().ok()?;
            // On its disk, as it may be killed at once.
            let saved = fs::read(self.store(slave).join("config/topics.json")).ok()?;
            let saved: TopicConfigSerializeWrapper = json::from_slice(&saved).ok()?;
            let has_tables = saved.topic_config_table == topics.topic_config_table;
            let in_step = follows && acked >= wanted && has_tables;
            in_step.then(|| {
                self.roles.lock().apart.remove(&slave);
                master
            })
        })
        .await
    }

    /// Waits until both have the same, while nobody writes. Returns the end of the log.
    pub(crate) async fn equal_logs(&self, within: Duration) -> Result<u64> {
        poll("the slave to reach the end of the master's log", within, async || {
            let master = self.roles.master();
            let (leading, following) = (self.ha_status(master).await?, self.ha_status(1 - master).await?);
            let end = leading.master_commit_log_max_offset;
            (following.ha_client_runtime_info.max_offset == end).then(|| u64::try_from(end).ok())?
        })
        .await
    }
}

/// Returns the end of the last whole record of a store that nobody writes.
pub(crate) fn log_end(store: &Path) -> Result<u64> {
    let mut segments: Vec<(u64, _)> = Vec::new();
    for entry in fs::read_dir(store.join("commitlog"))? {
        let path = entry?.path();
        let base = path.file_name().and_then(|name| name.to_str()).and_then(|name| name.parse().ok());
        segments.extend(base.map(|base| (base, path)));
    }
    segments.sort();
    let first = segments.first().with_context(|| format!("no commit log in {}", store.display()))?.0;
    for (base, path) in segments.into_iter().rev() {
        let bytes = fs::read(path)?;
        let mut at = 0;
        while at < bytes.len() {
            at += match scan(&bytes[at..], PhysicalOffset(base + at as u64)) {
                Scanned::Record(record) => record.total_size,
                Scanned::Blank(len) => len,
                Scanned::End(_) => break,
            };
        }
        // Segments are made before they are needed.
        if at > 0 {
            return Ok(base + at as u64);
        }
    }
    Ok(first)
}
