//! Per-group thresholds for reads of cold data.
//!
//! The receiving broker keeps and reports the thresholds but does not enforce them, like Apache RocketMQ with its default
//! `coldDataFlowControlEnable=false`. Quorate instead reads up to 4 MiB ahead for sequential readers and limits every other
//! cold read to `maxTransferBytesOnMessageInDisk`. Source: RocketMQ `ColdDataCgCtrService`.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde::Serialize;

use crate::broker::error::Error;
use crate::config;
use crate::model::limits;

/// RocketMQ's defaults for `cgColdReadThreshold` and `globalColdReadThreshold`, in bytes per second.
const GROUP_BYTES: i64 = 3 << 20;
const ALL_BYTES: i64 = 100 << 20;

/// Bytes per second by group.
#[derive(Debug, Default)]
pub(crate) struct ColdThresholds(Mutex<BTreeMap<String, i64>>);

impl ColdThresholds {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, i64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Info {
    runtime_table: BTreeMap<String, i64>,
    config_table: BTreeMap<String, i64>,
    cg_cold_read_threshold: i64,
    global_cold_read_threshold: i64,
    global_acc: i64,
}

/// Applies `group=bytes` lines, either all or none.
pub(crate) fn update(thresholds: &ColdThresholds, text: &str) -> Result<(), Error> {
    let mut wanted = BTreeMap::new();
    for (group, value) in config::update_items(text)? {
        limits::GROUP_NAME.check_len(&group)?;
        let bytes = value.parse().map_err(|_| {
            Error::InvalidParameter(format!(
                "invalid threshold {value} for group {group}: expected bytes per second"
            ))
        })?;
        wanted.insert(group, bytes);
    }
    let mut table = thresholds.lock();
    let added = wanted.keys().filter(|group| !table.contains_key(*group)).count();
    limits::COLD_THRESHOLDS.check_added(table.len(), added).map_err(Error::full)?;
    table.extend(wanted);
    Ok(())
}

pub(crate) fn remove(thresholds: &ColdThresholds, group: &str) {
    thresholds.lock().remove(group);
}

pub(crate) fn info(thresholds: &ColdThresholds) -> Info {
    Info {
        runtime_table: BTreeMap::new(),
        config_table: thresholds.lock().clone(),
        cg_cold_read_threshold: GROUP_BYTES,
        global_cold_read_threshold: ALL_BYTES,
        global_acc: 0,
    }
}
