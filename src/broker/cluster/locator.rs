//! Finds the members of the own Raft group through the name servers.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_client::{Peer, Standing as _, request};
use quorate_config::BrokerConfig;
use quorate_protocol::remoting::Client;
use quorate_replication::{self as replication, Locator};

use super::name_servers;

const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) fn locator(client: Client, config: &BrokerConfig) -> Arc<Locator> {
    let shared = Arc::new((client, config.clone()));
    Arc::new(Locator::new(move || {
        let shared = Arc::clone(&shared);
        Box::pin(async move { members(&shared.0, &shared.1).await })
    }))
}

/// Returns the membership of the registered replica with the newest log.
async fn members(client: &Client, config: &BrokerConfig) -> Vec<replication::Peer> {
    let registered = name_servers::of(client, config).members(&config.broker_name).await.unwrap_or_default();
    let mut requests = Vec::new();
    for address in registered.values() {
        requests.push(Peer::new(client, address, STATUS_TIMEOUT).ask(request::get_raft_status()));
    }
    let statuses = join_all(requests).await.into_iter().flatten();
    let newest = statuses
        .filter(|status| status.group == config.broker_name && !status.members.is_empty())
        .max_by_key(|status| (status.term, status.is_leader(), status.last_index));
    let members = newest.into_iter().flat_map(|status| status.members);
    members.map(|member| replication::Peer { id: member.id, address: member.raft_address }).collect()
}
