//! The members of a consumer group, from which each member computes its share of the queues.
//!
//! Consumers send heartbeats to all replicas in their route every 30 s. A replica that has just started or was
//! partitioned or paused knows only some of them, so it asks the other replicas. A consumer that is missing from the list would
//! release its queues.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::model::{CLIENTS_COME, Group};
use quorate_protocol::remoting::body::GetConsumerListByGroupResponseBody;
use quorate_protocol::remoting::{Client, Language};

use super::registry::Clients;
use super::relay;
use crate::context::Context;
use crate::error::Error;

/// Exceeds the time for which Go clients wait for the list.
const GO_TIMEOUT: Duration = Duration::from_millis(3_500);

/// Lists the members of `group`. Without `replicas`, lists only those that are connected to this broker.
pub(crate) async fn list(
    context: Arc<Context>,
    clients: Arc<Clients>,
    replicas: Option<Client>,
    group: Group,
    language: Language,
) -> Result<GetConsumerListByGroupResponseBody, Error> {
    let members = match replicas {
        Some(replicas) => members(&context, &clients, &replicas, &group).await,
        None => connected(&clients, &group),
    };
    if members.is_empty() {
        // The Go client (2.1.2) reads an error as an empty list and releases the topic's queues at all brokers. It keeps
        // them after a timeout, so a broker that has just started lets the request time out.
        if language == Language::Go && clients.uptime() < CLIENTS_COME {
            tokio::time::sleep(GO_TIMEOUT).await;
        }
        return Err(Error::System(format!("no consumer for this group, {group}")));
    }
    Ok(GetConsumerListByGroupResponseBody { consumer_id_list: members.into_iter().collect() })
}

/// Returns the client IDs of a group's members.
pub(crate) async fn members(
    context: &Context,
    clients: &Clients,
    replicas: &Client,
    group: &Group,
) -> BTreeSet<String> {
    let mut members = connected(clients, group);
    if context.replication.may_lack_clients() {
        members.extend(relay::consumers_at_replicas(context, replicas, group).await);
    }
    members
}

pub(crate) fn connected(clients: &Clients, group: &Group) -> BTreeSet<String> {
    let members = clients.consumers(group);
    members.iter().flat_map(|group| group.members.values()).map(|member| member.client_id.clone()).collect()
}
