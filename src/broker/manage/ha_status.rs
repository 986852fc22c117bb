//! The status of master-slave replication. Source: RocketMQ `DefaultHAService.getRuntimeInfo`.

use quorate_protocol::remoting::body::{HaClientRuntimeInfo, HaConnectionRuntimeInfo, HaRuntimeInfo};
use quorate_replication::Role;

use crate::context::Context;
use crate::context::ha::Ha;

pub(crate) fn get(context: &Context) -> HaRuntimeInfo {
    let end = context.store().log().committed();
    match &context.ha {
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
    }
}

fn number(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
