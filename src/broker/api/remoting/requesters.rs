//! Finds the senders of requests among connections that have sent no heartbeat.

use quorate_base::message::{Properties, key};
use quorate_base::model::limits;
use quorate_protocol::remoting::{Command, Connection};

use crate::clients::channel::Channel;
use crate::clients::registry::Clients;

/// Registers the sender of a message that expects a reply. Java clients before 5.2 reconnect without a heartbeat, so after a restart
/// no replica would know them for up to 30 s.
pub(super) fn register(clients: &Clients, connection: &Connection, send: &Command) {
    let Some(properties) = send.ext_fields.get("i").or_else(|| send.ext_fields.get("properties")) else {
        return;
    };
    if !properties.contains(key::REPLY_TO_CLIENT) {
        return;
    }
    let properties = Properties::new(properties);
    // A retry is sent by the consumer, with the properties of the request.
    let id = properties.get(key::REPLY_TO_CLIENT).filter(|_| properties.get(key::RETRY_TOPIC).is_none());
    if let Some(id) = id.filter(|id| limits::CLIENT_ID.check_len(id).is_ok()) {
        clients.register_requester(id, Channel::new(connection), (send.language, send.version));
    }
}
