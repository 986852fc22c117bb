//! Lists connected clients. Source: RocketMQ `AdminBrokerProcessor`, `ProducerManager.getProducerTable`.

use crate::broker::clients::registry::{Client, Clients};
use crate::broker::error::Error;
use crate::model::Group;
use crate::remoting::body::{
    ClientConnection, ConsumerConnection, ProducerConnection, ProducerInfo, ProducerTableInfo,
};

pub(crate) fn of_consumer(clients: &Clients, name: &Group) -> Result<ConsumerConnection, Error> {
    let offline = || Error::ConsumerNotOnline(format!("the consumer group[{name}] not online"));
    let group = clients.consumers(name).ok_or_else(offline)?;
    Ok(ConsumerConnection {
        connection_set: connections(group.members.values()),
        consume_from_where: group.consume_from_where,
        consume_type: group.consume_type,
        message_model: group.message_model,
        subscription_table: group
            .subscriptions
            .iter()
            .map(|(topic, subscription)| (topic.clone(), subscription.data.clone()))
            .collect(),
    })
}

pub(crate) fn of_producer(clients: &Clients, name: &Group) -> Result<ProducerConnection, Error> {
    let members = clients.producers(name);
    if members.is_empty() {
        return Err(Error::System(format!("the producer group[{name}] not exist")));
    }
    Ok(ProducerConnection { connection_set: connections(&members) })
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
    let data = producers.map(|(group, clients)| (group, clients.into_iter().map(info).collect())).collect();
    ProducerTableInfo { data }
}

fn connections<'a>(clients: impl IntoIterator<Item = &'a Client>) -> Vec<ClientConnection> {
    let mut connections: Vec<_> = clients
        .into_iter()
        .map(|client| ClientConnection {
            client_addr: client.channel.peer().to_string(),
            client_id: client.client_id.clone(),
            language: client.language,
            version: client.version,
        })
        .collect();
    connections.sort_by(|a, b| (&a.client_id, &a.client_addr).cmp(&(&b.client_id, &b.client_addr)));
    connections
}
