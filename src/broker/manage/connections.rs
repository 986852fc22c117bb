//! Lists connected clients. Source: RocketMQ `AdminBrokerProcessor`, `ProducerManager.getProducerTable`.

use std::collections::BTreeMap;

use quorate_base::model::{Group, Topic};
use quorate_protocol::remoting::body::{
    ClientConnection, ConsumerConnection, ProducerConnection, ProducerInfo, ProducerTableInfo,
};

use crate::clients::registry::{Client, Clients};
use crate::clients::sessions::Session;
use crate::error::Error;

/// Describes a group with its members of both protocols. The values of the remoting members take precedence.
pub(crate) fn of_consumer(clients: &Clients, name: &Group) -> Result<ConsumerConnection, Error> {
    let (group, sessions) = (clients.consumers(name), clients.sessions.members(name));
    let first = sessions.first().and_then(|session| session.data.consumer.as_ref());
    let (consume_from_where, consume_type, message_model) = match (&group, first) {
        (Some(group), _) => (group.consume_from_where, group.consume_type, group.message_model),
        (None, Some(first)) => (first.consume_from_where, first.consume_type, first.message_model),
        (None, None) => {
            return Err(Error::ConsumerNotOnline(format!("the consumer group[{name}] not online")));
        }
    };
    let subscriptions = (sessions.iter().flat_map(|session| session.data.subscriptions())).chain(
        group.iter().flat_map(|group| group.subscriptions.values()).map(|subscription| &subscription.data),
    );
    let mut subscription_table = BTreeMap::new();
    subscription_table.extend(subscriptions.map(|data| (data.topic.clone(), data.clone())));
    Ok(ConsumerConnection {
        connection_set: connections(group.iter().flat_map(|group| group.members.values()), &sessions),
        consume_from_where,
        consume_type,
        message_model,
        subscription_table,
    })
}

pub(crate) fn of_producer(clients: &Clients, name: &Group) -> Result<ProducerConnection, Error> {
    let topic = Topic::new(name.as_str());
    let sessions = clients.sessions.producers(&topic);
    let connection_set = connections(&clients.producers(name), &sessions);
    if connection_set.is_empty() {
        return Err(Error::System(format!("the producer group[{name}] not exist")));
    }
    Ok(ProducerConnection { connection_set })
}

/// Lists all producers. Addresses have a leading slash, as in Apache RocketMQ's response.
pub(crate) fn of_all_producers(clients: &Clients) -> ProducerTableInfo {
    let info = |client: Client| ProducerInfo {
        remote_ip: format!("/{}", client.channel.peer()),
        client_id: client.client_id,
        language: client.language,
        last_update_timestamp: client.seen_ms,
        version: client.version,
    };
    let producers = clients.all_producers().into_iter();
    let mut table: BTreeMap<Group, Vec<ProducerInfo>> =
        producers.map(|(group, clients)| (group, clients.into_iter().map(info).collect())).collect();
    for Session { data, seen_ms, .. } in clients.sessions.find(|data| !data.published.is_empty()) {
        for topic in &data.published {
            table.entry(Group::new(topic.as_str())).or_default().push(ProducerInfo {
                remote_ip: format!("/{}", data.address),
                client_id: data.key.client_id.clone(),
                language: data.language,
                last_update_timestamp: seen_ms,
                version: data.version,
            });
        }
    }
    ProducerTableInfo { data: table }
}

fn connections<'a>(
    clients: impl IntoIterator<Item = &'a Client>,
    sessions: &[Session],
) -> Vec<ClientConnection> {
    let remoting = clients.into_iter().map(|client| ClientConnection {
        client_addr: client.channel.peer().to_string(),
        client_id: client.client_id.clone(),
        language: client.language,
        version: client.version,
    });
    let grpc = sessions.iter().map(|Session { data, .. }| ClientConnection {
        client_addr: data.address.to_string(),
        client_id: data.key.client_id.clone(),
        language: data.language,
        version: data.version,
    });
    let mut connections: Vec<_> = remoting.chain(grpc).collect();
    connections.sort_by(|a, b| (&a.client_id, &a.client_addr).cmp(&(&b.client_id, &b.client_addr)));
    connections
}
