//! Classic replication: this broker's slaves, or its master. GET_BROKER_HA_STATUS (907).
//!
//! Source: RocketMQ `CommitLog.handleDiskFlushAndHA`, `DefaultHAService.getRuntimeInfo`.
//!
//! When a send waits for slaves, and what its client is told if they do not have it in time:
//!
//! | `brokerRole` | `inSyncReplicas` | waits for | status |
//! |---|---|---|---|
//! | `ASYNC_MASTER` | - | nobody | |
//! | `SYNC_MASTER` | 1, if the file says so | nobody, as RocketMQ 5 by default | |
//! | `SYNC_MASTER` | not set, or 2 | one slave, as RocketMQ 4 | `SLAVE_NOT_AVAILABLE` at once if none is near, else `FLUSH_SLAVE_TIMEOUT` |
//! | `SYNC_MASTER` | n | n - 1 slaves | the same |

use std::sync::Arc;
use std::time::Duration;

use super::Context;
use crate::config::{BrokerConfig, BrokerRole};
use crate::model::PhysicalOffset;
use crate::remoting::body::{HaClientRuntimeInfo, HaConnectionRuntimeInfo, HaRuntimeInfo};
use crate::remoting::{Command, ResponseCode};
use crate::replication::{Copied, HaSettings, Role, Slave, Slaves};

/// How the broker stands to others of its name.
#[derive(Debug, Clone)]
pub(crate) enum Ha {
    /// Slaves may copy its log.
    Master(Arc<Slaves>),
    /// It copies another one's.
    Slave(Arc<Slave>),
}

/// Returns how both sides talk.
pub(crate) fn settings(config: &BrokerConfig) -> HaSettings {
    HaSettings {
        heartbeat: Duration::from_millis(config.ha_send_heartbeat_interval),
        housekeeping: Duration::from_millis(config.ha_housekeeping_interval),
        batch_bytes: config.ha_transfer_batch_size as usize,
        bytes_per_second: config.ha_flow_control_enable.then_some(config.max_ha_transfer_byte_in_second),
        gap_max: config.ha_max_gap_not_in_sync,
    }
}

/// Waits until as many slaves as the settings ask for have the log up to `end`; returns what the client is told.
pub(crate) async fn copied(context: &Context, config: &BrokerConfig, end: PhysicalOffset) -> ResponseCode {
    let slaves = match config.broker_role {
        BrokerRole::SyncMaster if !context.is_in_group() => {
            config.in_sync_replicas.saturating_sub(1) as usize
        }
        _ => 0,
    };
    let Ha::Master(known) = &context.ha else { return ResponseCode::Success };
    if slaves == 0 {
        return ResponseCode::Success;
    }
    match known.copied(end, slaves, Duration::from_millis(config.slave_timeout)).await {
        Copied::Yes => {
            known.record_acknowledged(end, slaves);
            ResponseCode::Success
        }
        Copied::NoSlave => ResponseCode::SlaveNotAvailable,
        Copied::Late => ResponseCode::FlushSlaveTimeout,
    }
}

/// GET_BROKER_HA_STATUS.
pub(crate) fn status(context: &Context) -> Command {
    let end = context.store().log().committed();
    let body = match &context.ha {
        Ha::Master(slaves) => {
            let connections: Vec<_> = slaves
                .status()
                .into_iter()
                .map(|slave| HaConnectionRuntimeInfo {
                    addr: Some(slave.address.to_string()),
                    diff: slave.acked.map_or(number(end.0), |acked| number(end.0) - number(acked.0)),
                    in_sync: slave.in_sync,
                    slave_ack_offset: slave.acked.map_or(-1, |acked| number(acked.0)),
                    transfer_from_where: slave.acked.map_or(-1, |_| number(slave.sent.0)),
                    transferred_byte_in_second: number(slave.bytes_per_second),
                })
                .collect();
            let followed = match &*context.role().borrow() {
                Role::Follower { leader, .. } => HaClientRuntimeInfo {
                    master_addr: leader.clone(),
                    max_offset: number(end.0),
                    ..HaClientRuntimeInfo::default()
                },
                Role::Leader(_) => HaClientRuntimeInfo::default(),
            };
            HaRuntimeInfo {
                master: context.leads(),
                ha_client_runtime_info: followed,
                master_commit_log_max_offset: number(end.0),
                in_sync_slave_nums: i32::try_from(connections.iter().filter(|slave| slave.in_sync).count())
                    .unwrap_or(i32::MAX),
                ha_connection_info: connections,
                knows_who_compares: true,
            }
        }
        Ha::Slave(slave) => {
            let status = slave.status();
            HaRuntimeInfo {
                ha_client_runtime_info: HaClientRuntimeInfo {
                    last_read_timestamp: status.heard_ms,
                    last_write_timestamp: status.reported_ms,
                    master_addr: status.master,
                    max_offset: number(end.0),
                    transferred_byte_in_second: number(status.bytes_per_second),
                    trouble: status.trouble,
                    ..HaClientRuntimeInfo::default()
                },
                ..HaRuntimeInfo::default()
            }
        }
    };
    Command::response(ResponseCode::Success).with_json(&body)
}

fn number(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
