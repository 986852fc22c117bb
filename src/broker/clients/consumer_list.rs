//! Who consumes in a group: GET_CONSUMER_LIST_BY_GROUP (38), from which its members compute their shares of the queues.
//!
//! Consumers send heartbeats to all replicas that their route names, every 30 s. So a replica that has just been started, or was cut off
//! for long, knows only some, and asks the others: who is left out would let go of its queues, and the others would take them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::registry::Clients;
use crate::broker::context::Context;
use crate::broker::error::Error;
use crate::broker::outcome::{Reply, later};
use crate::broker::state::Broker;
use crate::model::{CLIENTS_COME, Group};
use crate::remoting::body::GetConsumerListByGroupResponseBody;
use crate::remoting::header::GetConsumerListByGroupRequestHeader;
use crate::remoting::{Client, Command, Language, RequestCode, ResponseCode};

/// In a request between replicas: only those are wanted who are connected there.
const CONNECTED: &str = "quorateConnectedOnly";
/// How long another replica may take. Clients wait for 3 s.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(1);
/// After so long no Go client waits for the list any more.
const GO_HAS_GIVEN_UP: Duration = Duration::from_millis(3_500);

/// GET_CONSUMER_LIST_BY_GROUP.
pub(crate) fn list(broker: &Arc<Broker>, request: &Command) -> Result<Reply, Error> {
    let header: GetConsumerListByGroupRequestHeader = request.header()?;
    let group = header.consumer_group;
    let (of_replica, language) = (request.ext_fields.is_true(CONNECTED), request.language);
    let broker = Arc::clone(broker);
    Ok(later(async move {
        let members = match of_replica {
            true => connected(&broker.clients, &group),
            false => members(&broker.context, &broker.clients, &broker.relay, &group).await,
        };
        if members.is_empty() {
            // The Go client (2.1.2) takes any answer for a list, and an empty one makes it let go of the topic's queues at all brokers. It
            // keeps them if none comes. So it must not hear of an error from a broker that was just started and knows nobody yet.
            if language == Language::Go && broker.transactions.served_for() < CLIENTS_COME {
                tokio::time::sleep(GO_HAS_GIVEN_UP).await;
            }
            return Err(Error::System(format!("no consumer for this group, {group}")));
        }
        let body = GetConsumerListByGroupResponseBody { consumer_id_list: members.into_iter().collect() };
        Ok(Command::response(ResponseCode::Success).with_json(&body))
    }))
}

/// Returns the ids of a group's members. `others` leads to the other replicas.
pub(crate) async fn members(
    context: &Context,
    clients: &Clients,
    others: &Client,
    group: &Group,
) -> BTreeSet<String> {
    let mut members = connected(clients, group);
    if context.replication.in_touch_for().is_none_or(|time| time >= CLIENTS_COME) {
        return members;
    }
    let header = GetConsumerListByGroupRequestHeader { consumer_group: group.clone() };
    let request = Command::request(RequestCode::GetConsumerListByGroup)
        .with_header(&header)
        .with_field(CONNECTED, "true");
    let asked = context.other_replicas().into_iter().map(|address| {
        let request = request.clone();
        async move { others.call(&address, request, REPLICA_TIMEOUT).await }
    });
    // Who knows none answers with an error.
    let answers = join_all(asked).await.into_iter().flatten();
    let known = answers.filter_map(|answer| answer.json::<GetConsumerListByGroupResponseBody>().ok());
    members.extend(known.flat_map(|known| known.consumer_id_list));
    members
}

fn connected(clients: &Clients, group: &Group) -> BTreeSet<String> {
    let members = clients.consumers(group);
    members.iter().flat_map(|group| group.members.values()).map(|member| member.client_id.clone()).collect()
}
