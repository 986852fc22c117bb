//! The zones of each group, and the routes for clients that stay in one zone. Source: RocketMQ `ZoneRouteRPCHook`.
//!
//! Apache RocketMQ records one zone per group. A Raft group spans zones and can be led from any of them, so each member's zone
//! counts. It still counts while that replica is down, or a restart would take the group from the clients in its zone.

use quorate_protocol::remoting::body::TopicRouteData;

use super::{MASTER_ID, Registration, RouteTable};

/// Beyond this many zone records of a group, those of absent replicas are dropped.
const RECORDS_MAX: usize = 16;

impl RouteTable {
    pub(super) fn record_zone(&mut self, registration: &Registration) {
        let Registration { member, broker_name, zone_name, .. } = registration;
        let mut zones = self.zones.remove(broker_name).unwrap_or_default();
        zones.remove(&member.address);
        if let Some(zone) = zone_name {
            // A replica's address can change with each restart.
            zones.retain(|address, known| known != zone || self.is_routed(broker_name, address));
            if zones.len() >= RECORDS_MAX {
                zones.retain(|address, _| self.is_routed(broker_name, address));
            }
            zones.insert(member.address.clone(), zone.clone());
        }
        self.zones.insert(broker_name.clone(), zones);
    }

    /// Keeps the groups that have a member in `zone`, and those without a master: a remote read is better than none.
    pub(crate) fn keep_zone(&self, route: &mut TopicRouteData, zone: &str) {
        let (kept, removed): (Vec<_>, Vec<_>) =
            std::mem::take(&mut route.broker_datas).into_iter().partition(|group| {
                let name = &group.broker_name;
                let is_raft = self.master_terms.get(name).is_some_and(|newest| newest.term > 0);
                let is_here = self.zones.get(name).into_iter().flatten().any(|(address, known)| {
                    known.eq_ignore_ascii_case(zone) && (is_raft || self.is_routed(name, address))
                });
                is_here || !group.broker_addrs.contains_key(&MASTER_ID)
            });
        route.broker_datas = kept;
        for group in removed {
            route.queue_datas.retain(|queue| queue.broker_name != group.broker_name);
            route.filter_server_table.retain(|address, _| !group.broker_addrs.values().any(|a| a == address));
        }
    }
}
