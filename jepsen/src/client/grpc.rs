//! A gRPC client that sends each call once, to the server that the caller names.

use std::time::Duration;

use futures_util::Stream;
use quorate_grpc::pb;
use quorate_grpc::pb::messaging_service_client::MessagingServiceClient;
use quorate_grpc::pb::receive_message_response::Content;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Streaming};

use crate::client::security;
use crate::model::contract::INVISIBLE_TIME;
use crate::model::history::Kind;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(400);
/// A connection to a paused or partitioned server is replaced after a ping has been unanswered for this long.
const PING_INTERVAL: Duration = Duration::from_secs(2);
/// The default request timeout of the SDKs.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The shortest long poll that a broker accepts.
const POLL_TIME: Duration = Duration::from_secs(5);
const BATCH_SIZE: i32 = 16;

/// One client's connection to one server.
#[derive(Debug, Clone)]
pub(crate) struct Connection {
    service: MessagingServiceClient<Channel>,
    client_id: String,
}

/// A message that a consumer received.
#[derive(Debug)]
pub(crate) struct Received {
    /// The number in the body.
    pub(crate) id: u64,
    /// The number of earlier deliveries.
    pub(crate) times: u32,
    message_id: String,
    receipt_handle: String,
}

impl Connection {
    /// Connects at the first call, and again after a failure.
    pub(crate) fn new(address: &str, client_id: &str) -> Self {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("an IP address and a port");
        let endpoint = endpoint
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_INTERVAL);
        Self {
            service: MessagingServiceClient::new(endpoint.connect_lazy()),
            client_id: client_id.to_owned(),
        }
    }

    fn request<T>(&self, message: T, within: Option<Duration>) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(within) = within {
            request.set_timeout(within);
        }
        let identity = [("x-mq-client-id", self.client_id.clone()), ("x-mq-language", "RUST".to_owned())];
        for (name, value) in identity.into_iter().chain(security::grpc_metadata()) {
            request.metadata_mut().insert(name, value.parse().expect("printable ASCII"));
        }
        request
    }

    /// Returns the result of a send, or `None` if its outcome is unknown.
    pub(crate) async fn send(&mut self, message: pb::Message) -> Option<pb::SendResultEntry> {
        let request = self.request(pb::SendMessageRequest { messages: vec![message] }, Some(CALL_TIMEOUT));
        let mut response = finish(self.service.send_message(request)).await?;
        response.entries.pop().filter(|entry| is_ok(response.status.as_ref()) && is_ok(entry.status.as_ref()))
    }

    /// Commits or rolls back a transaction. Returns whether the broker confirmed it.
    pub(crate) async fn end_transaction(&mut self, end: pb::EndTransactionRequest) -> bool {
        let request = self.request(end, Some(CALL_TIMEOUT));
        is_ok(finish(self.service.end_transaction(request)).await.and_then(|done| done.status).as_ref())
    }

    /// Sets the lite topics of this client. Returns whether the broker confirmed it.
    pub(crate) async fn subscribe_lite(&mut self, topic: &str, group: &str, names: Vec<String>) -> bool {
        let sync = pb::SyncLiteSubscriptionRequest {
            action: pb::LiteSubscriptionAction::CompleteAdd.into(),
            topic: resource(topic),
            group: resource(group),
            lite_topic_set: names,
            ..pb::SyncLiteSubscriptionRequest::default()
        };
        let request = self.request(sync, Some(CALL_TIMEOUT));
        is_ok(
            finish(self.service.sync_lite_subscription(request)).await.and_then(|done| done.status).as_ref(),
        )
    }

    /// Returns the messages of one long poll, or `None` if it failed.
    pub(crate) async fn receive(&mut self, topic: &str, group: &str) -> Option<Vec<Received>> {
        let broker = pb::Broker { name: crate::model::spec::GROUP.to_owned(), ..pb::Broker::default() };
        let queue = pb::MessageQueue {
            topic: resource(topic),
            id: -1,
            broker: Some(broker),
            ..pb::MessageQueue::default()
        };
        let filter = pb::FilterExpression { r#type: pb::FilterType::Tag.into(), expression: "*".to_owned() };
        let receive = pb::ReceiveMessageRequest {
            group: resource(group),
            message_queue: Some(queue),
            filter_expression: Some(filter),
            batch_size: BATCH_SIZE,
            invisible_duration: INVISIBLE_TIME.try_into().ok(),
            long_polling_timeout: POLL_TIME.try_into().ok(),
            ..pb::ReceiveMessageRequest::default()
        };
        let request = self.request(receive, Some(POLL_TIME + CALL_TIMEOUT));
        let read = async {
            let mut stream = self.service.receive_message(request).await.ok()?.into_inner();
            let (mut code, mut messages) = (None, Vec::new());
            while let Some(response) = stream.message().await.ok()? {
                match response.content? {
                    Content::Status(status) => code = Some(status.code()),
                    Content::Message(message) => messages.push(Received::of(message)),
                    Content::DeliveryTimestamp(_) => {}
                }
            }
            matches!(code?, pb::Code::Ok | pb::Code::MessageNotFound).then_some(messages)
        };
        timeout(POLL_TIME + CALL_TIMEOUT, read).await.ok()?
    }

    pub(crate) async fn ack(&mut self, topic: &str, group: &str, message: &Received) -> Kind {
        let entry = pb::AckMessageEntry {
            message_id: message.message_id.clone(),
            receipt_handle: message.receipt_handle.clone(),
            ..pb::AckMessageEntry::default()
        };
        let ack =
            pb::AckMessageRequest { group: resource(group), topic: resource(topic), entries: vec![entry] };
        let request = self.request(ack, Some(CALL_TIMEOUT));
        outcome(finish(self.service.ack_message(request)).await.and_then(|done| done.status))
    }

    /// Makes a message visible again after `delay`.
    pub(crate) async fn nack(
        &mut self,
        topic: &str,
        group: &str,
        message: &Received,
        delay: Duration,
    ) -> Kind {
        let change = pb::ChangeInvisibleDurationRequest {
            group: resource(group),
            topic: resource(topic),
            receipt_handle: message.receipt_handle.clone(),
            invisible_duration: delay.try_into().ok(),
            message_id: message.message_id.clone(),
            ..pb::ChangeInvisibleDurationRequest::default()
        };
        let request = self.request(change, Some(CALL_TIMEOUT));
        outcome(finish(self.service.change_invisible_duration(request)).await.and_then(|done| done.status))
    }

    /// Opens a Telemetry stream.
    pub(crate) async fn telemetry(
        &mut self,
        commands: impl Stream<Item = pb::TelemetryCommand> + Send + 'static,
    ) -> Option<Streaming<pb::TelemetryCommand>> {
        let request = self.request(commands, None);
        finish(self.service.telemetry(request)).await
    }
}

impl Received {
    fn of(message: pb::Message) -> Self {
        let id = id_of(&message);
        let system = message.system_properties.unwrap_or_default();
        Self {
            id,
            times: u32::try_from(system.delivery_attempt() - 1).unwrap_or(0),
            message_id: system.message_id,
            receipt_handle: system.receipt_handle.unwrap_or_default(),
        }
    }
}

/// Returns a message whose body is `id`. `sequence` is its message group or its lite topic.
pub(crate) fn message(topic: &str, id: u64, kind: pb::MessageType, sequence: Option<String>) -> pb::Message {
    let (lite_topic, message_group) =
        if kind == pb::MessageType::Lite { (sequence, None) } else { (None, sequence) };
    let system = pb::SystemProperties {
        message_id: format!("01{:02X}{id:030X}", i32::from(kind)),
        message_type: kind.into(),
        message_group,
        lite_topic,
        body_encoding: pb::Encoding::Identity.into(),
        ..pb::SystemProperties::default()
    };
    pb::Message {
        topic: resource(topic),
        system_properties: Some(system),
        body: id.to_string().into(),
        ..pb::Message::default()
    }
}

/// Returns the number in a body. A corrupt body gives a number that was never sent.
pub(crate) fn id_of(message: &pb::Message) -> u64 {
    str::from_utf8(&message.body).ok().and_then(|text| text.parse().ok()).unwrap_or(u64::MAX)
}

pub(crate) fn resource(name: &str) -> Option<pb::Resource> {
    Some(pb::Resource { name: name.to_owned(), ..pb::Resource::default() })
}

async fn finish<T>(call: impl Future<Output = tonic::Result<tonic::Response<T>>>) -> Option<T> {
    Some(timeout(CALL_TIMEOUT, call).await.ok()?.ok()?.into_inner())
}

fn is_ok(status: Option<&pb::Status>) -> bool {
    status.is_some_and(|status| status.code() == pb::Code::Ok)
}

fn outcome(status: Option<pb::Status>) -> Kind {
    if is_ok(status.as_ref()) { Kind::Ok } else { Kind::Info }
}
