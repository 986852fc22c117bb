//! Keeps a Raft group's queues writable in the routes while it elects a leader.
//!
//! Clients omit the queues of a group without broker 0, and would hash ordered keys differently until their next lookup. A follower
//! stands in as broker 0, because it holds a send until there is a leader and then forwards it.

use quorate_protocol::remoting::body::BrokerData;

use super::{MASTER_ID, RouteTable};

/// What a Raft replica reports of its group's elections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Election {
    /// The replicas that it needs.
    pub(crate) quorum: usize,
    /// A group that has had no leader for longer is down.
    pub(crate) limit_ms: i64,
}

impl RouteTable {
    pub(super) fn add_stand_in(&self, group: &mut BrokerData, now_ms: i64) {
        let Some((Election { quorum, limit_ms }, since_ms)) = self.elections.get(&group.broker_name) else {
            return;
        };
        if group.broker_addrs.len() >= *quorum
            && (0..*limit_ms).contains(&(now_ms - since_ms))
            && let Some(follower) = group.broker_addrs.values().next().cloned()
        {
            group.broker_addrs.entry(MASTER_ID).or_insert(follower);
        }
    }
}
