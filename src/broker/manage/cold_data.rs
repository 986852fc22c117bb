//! Thresholds of groups that read cold data: UPDATE_COLD_DATA_FLOW_CTR_CONFIG (2001), REMOVE_COLD_DATA_FLOW_CTR_CONFIG (2002),
//! GET_COLD_DATA_FLOW_CTR_INFO (2003).
//!
//! They are kept in the memory of the broker that is asked, and shown. Nothing is held back by them, as in Java while
//! `coldDataFlowControlEnable` is false, its default: here what left the memory is read ahead for who reads on, up to
//! 4 MiB at a time, and each other read of it is bounded by itself (`maxTransferBytesOnMessageInDisk`).
//! Source: RocketMQ `ColdDataCgCtrService`.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde::Serialize;

use super::settings::text_of;
use crate::broker::error::Error;
use crate::config;
use crate::model::limits;
use crate::remoting::{Command, ResponseCode};

/// Java's `cgColdReadThreshold` and `globalColdReadThreshold`: bytes a second of a group, and of all.
const GROUP_BYTES: i64 = 3 << 20;
const ALL_BYTES: i64 = 100 << 20;

/// What operators set, by group: bytes a second.
#[derive(Debug, Default)]
pub(crate) struct ColdThresholds(Mutex<BTreeMap<String, i64>>);

impl ColdThresholds {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, i64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Info<'a> {
    runtime_table: BTreeMap<String, i64>,
    config_table: &'a BTreeMap<String, i64>,
    cg_cold_read_threshold: i64,
    global_cold_read_threshold: i64,
    global_acc: i64,
}

/// UPDATE_COLD_DATA_FLOW_CTR_CONFIG: lines `group=bytes`. All of them count, or none.
pub(crate) fn update(thresholds: &ColdThresholds, request: &Command) -> Result<Command, Error> {
    let mut wanted = BTreeMap::new();
    for (group, value) in config::update_items(&text_of(request))? {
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
    let fits = limits::COLD_THRESHOLDS.check_added(table.len(), added);
    fits.map_err(Error::full)?;
    table.extend(wanted);
    Ok(Command::response(ResponseCode::Success))
}

/// REMOVE_COLD_DATA_FLOW_CTR_CONFIG: the body is a group's name. Succeeds though it has no threshold.
pub(crate) fn remove(thresholds: &ColdThresholds, request: &Command) -> Command {
    thresholds.lock().remove(&text_of(request));
    Command::response(ResponseCode::Success)
}

/// GET_COLD_DATA_FLOW_CTR_INFO.
pub(crate) fn info(thresholds: &ColdThresholds) -> Command {
    Command::response(ResponseCode::Success).with_json(&Info {
        runtime_table: BTreeMap::new(),
        config_table: &thresholds.lock(),
        cg_cold_read_threshold: GROUP_BYTES,
        global_cold_read_threshold: ALL_BYTES,
        global_acc: 0,
    })
}
