//! The stopped replicas of this process. They have no port, so the running ones report them to `mqadmin health`.

use std::collections::BTreeMap;
use std::sync::Mutex;

use quorate_base::env::lock;
use quorate_config::BrokerConfig;
use quorate_protocol::remoting::body::StoppedReplica;

static STOPPED: Mutex<BTreeMap<(String, u64), String>> = Mutex::new(BTreeMap::new());

/// Records why a replica is stopped, or that it runs. Returns whether that is a change.
pub(crate) fn set(config: &BrokerConfig, reason: Option<&str>) -> bool {
    let (mut stopped, replica) =
        (lock(&STOPPED), (config.broker_name.clone(), config.raft_self_id().unwrap_or(0)));
    let before = match reason {
        Some(reason) => stopped.insert(replica, reason.to_owned()),
        None => stopped.remove(&replica),
    };
    before.as_deref() != reason
}

pub(super) fn all() -> Vec<StoppedReplica> {
    let stopped = lock(&STOPPED).clone();
    stopped.into_iter().map(|((group, id), reason)| StoppedReplica { group, id, reason }).collect()
}
