//! The faults and observations of remoting requests. A request may be signed, so only responses are edited.

use quorate_base::message::{Record, decode_batch, key, records};
use quorate_base::model::{Group, Topic};
use quorate_base::timeline::Outcome;
use quorate_gateway::intercept::{Delivery, Exchange};
use quorate_protocol::remoting::body::{HeartbeatData, MessageModel};
use quorate_protocol::remoting::{Command, RequestCode, ResponseCode};

use super::clients::{Client, Role};
use super::journal::{Delivered, Journal};
use super::schedule::Kind;

/// Returns a response if the broker must not get the request.
pub(super) fn request(journal: &Journal, exchange: Exchange<'_>) -> Option<Command> {
    let field = |name| exchange.request.ext_fields.get(name);
    if let Some(producer) =
        producer(exchange).filter(|_| !exchange.request.is_oneway() && journal.hits(Kind::Busy))
    {
        journal.sent(producer, 0, exchange.age, Outcome::Failed);
        return Some(
            Command::response(ResponseCode::SystemBusy)
                .with_remark("broker busy (injected by --chaos); retry"),
        );
    }
    let is_lost = match exchange.request.request_code()? {
        RequestCode::EndTransaction => {
            field("fromTransactionCheck") != Some("true") && journal.hits(Kind::CheckBack)
        }
        RequestCode::AckMessage => {
            !Topic::new(field("topic")?).is_retry() && journal.redelivers(position(exchange, "offset"))
        }
        RequestCode::HeartBeat => {
            register(journal, exchange, exchange.request.json().ok()?);
            false
        }
        _ => false,
    };
    is_lost.then(|| Command::response(ResponseCode::Success))
}

pub(super) fn response(
    journal: &Journal,
    exchange: Exchange<'_>,
    response: Option<&mut Command>,
) -> Delivery {
    let code = response.as_ref().and_then(|response| response.response_code());
    if let Some(producer) = producer(exchange) {
        let is_lost = code == Some(ResponseCode::Success)
            && !exchange.request.is_oneway()
            && journal.hits(Kind::LostResponse);
        let outcome = match code {
            Some(ResponseCode::Success) if !is_lost => Outcome::Acknowledged,
            Some(ResponseCode::Success) | None => Outcome::Unknown,
            Some(_) => Outcome::Failed,
        };
        journal.sent(producer, count(exchange.request), exchange.age, outcome);
        return if is_lost { Delivery::Dropped } else { Delivery::Unchanged };
    }
    let fields = &exchange.request.ext_fields;
    let is_poll = matches!(
        exchange.request.request_code(),
        Some(RequestCode::PullMessage | RequestCode::LitePullMessage | RequestCode::PopMessage)
    );
    let Some(group) = fields.get("consumerGroup").filter(|group| is_poll && !Group::new(group).is_built_in())
    else {
        return Delivery::Unchanged;
    };
    let messages = match code {
        Some(ResponseCode::Success) => response.as_ref().map(|response| messages(&response.body.to_bytes())),
        Some(
            ResponseCode::PullNotFound
            | ResponseCode::PullRetryImmediately
            | ResponseCode::PullOffsetMoved
            | ResponseCode::PollingTimeout,
        ) => Some(Vec::new()),
        _ => None,
    };
    let consumer = journal.state().clients.remoting_consumer(exchange.client, group);
    journal.polled(consumer, exchange.age, messages.as_deref());
    // The client pulls the same messages again, as the next owner of a queue does after a rebalance.
    if let (Some(ResponseCode::Success), Some(response), Some(offset)) =
        (code, response, fields.get("queueOffset"))
        && journal.redelivers(position(exchange, "queueOffset"))
    {
        response.ext_fields.set("nextBeginOffset", offset);
        return Delivery::Edited;
    }
    Delivery::Unchanged
}

/// Returns the sender of an application's message. A producer may send no heartbeat for 30 s, so its host stands for its ID.
fn producer(exchange: Exchange<'_>) -> Option<Client> {
    let fields = &exchange.request.ext_fields;
    let group = match exchange.request.request_code()? {
        RequestCode::SendMessage | RequestCode::SendMessageV2 | RequestCode::SendBatchMessage => {
            fields.get("a").or(fields.get("producerGroup"))?
        }
        _ => return None,
    };
    let id = exchange.client.ip().to_string();
    (!group.starts_with("_INNER_TRACE_PRODUCER")).then(|| Client {
        role: Role::Producer,
        group: group.to_owned(),
        id,
    })
}

/// Returns the number of messages in a send.
fn count(send: &Command) -> u64 {
    let fields = &send.ext_fields;
    match fields.get("m").or(fields.get("batch")) {
        Some("true") => decode_batch(&send.body.to_bytes()).map_or(1, |messages| messages.len() as u64),
        _ => 1,
    }
}

fn position<'a>(exchange: Exchange<'a>, offset: &str) -> (&'a str, [Option<&'a str>; 4]) {
    (
        exchange.broker_name,
        ["consumerGroup", "topic", "queueId", offset].map(|name| exchange.request.ext_fields.get(name)),
    )
}

fn register(journal: &Journal, exchange: Exchange<'_>, heartbeat: HeartbeatData) {
    let clients = &mut journal.state().clients;
    for consumer in heartbeat.consumer_data_set.iter().filter(|consumer| !consumer.group_name.is_built_in()) {
        let group = clients.groups.entry(consumer.group_name.to_string()).or_default();
        group.is_broadcast = consumer.message_model == MessageModel::Broadcasting;
        group.last_member = Some(heartbeat.client_id.clone());
    }
    clients.ids.insert(exchange.client, heartbeat.client_id);
}

fn messages(body: &[u8]) -> Vec<Delivered> {
    let delivered = |record: Record<'_>| {
        let by_position = || format!("{}/{}", record.store_host, record.physical_offset.0);
        let id = record.properties().get(key::UNIQ_KEY).map_or_else(by_position, str::to_owned);
        Delivered { id, stored_ms: record.store_timestamp }
    };
    records(body).map_while(Result::ok).map(delivered).collect()
}
