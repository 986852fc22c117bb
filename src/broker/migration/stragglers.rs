//! Finds the consumers that still have a route to the source.
//!
//! The source delivers pending messages after the cut too, until it rejects consumers. Their offsets name other messages in the
//! group, which a consumer that has read them would skip.

use futures_util::future::try_join_all;
use quorate_protocol::remoting::Client;

use super::calls::CONCURRENT_REQUESTS;
use super::calls::members::Member;
use crate::clients::consumer_list;
use crate::clients::registry::Clients;
use crate::context::{Context, is_system_group};

/// Fails while the source has a consumer that has sent no heartbeat to this replica.
pub(super) async fn check(
    context: &Context,
    clients: &Clients,
    client: &Client,
    source: &Member,
) -> Result<(), String> {
    let mut groups = context.metadata.groups().all();
    groups.retain(|config| !is_system_group(&config.group_name));
    for groups in groups.chunks(CONCURRENT_REQUESTS) {
        let requests =
            Vec::from_iter(groups.iter().map(|config| source.consumers(client, &config.group_name)));
        for (config, listed) in groups.iter().zip(try_join_all(requests).await?) {
            let (group, moved) = (&config.group_name, consumer_list::connected(clients, &config.group_name));
            if let Some(id) = listed.iter().find(|id| !moved.contains(*id)) {
                return Err(format!(
                    "the consumer {} of group {group} still uses the source, and could skip messages at the cut; wait \
                     for its next route poll, or restart it",
                    id.escape_debug()
                ));
            }
        }
    }
    Ok(())
}
