//! Requests from the broker to a client, over the connection that the client opened.
//!
//! Source: RocketMQ `Broker2Client`.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use quorate_base::model::{Group, MessageQueue};
use quorate_protocol::remoting::body::{
    GetConsumerStatusBody, MessageQueueForC, ResetOffsetBody, ResetOffsetBodyForC, SubscriptionData,
};
use quorate_protocol::remoting::header::{
    CheckTransactionStateRequestHeader, GetConsumerRunningInfoRequestHeader, GetConsumerStatusRequestHeader,
    NotifyConsumerIdsChangedRequestHeader, ReplyMessageRequestHeader, ResetOffsetRequestHeader,
};
use quorate_protocol::remoting::{
    Body, CallError, Command, Connection, ExtFields, Language, RequestCode, ResponseCode,
};
use serde::Deserialize;
use serde::de::DeserializeOwned;

/// Timeout for a client's response. Source: RocketMQ `Broker2Client.callClient`.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// A pull waits for this request.
const SUBSCRIPTIONS_TIMEOUT: Duration = Duration::from_secs(3);

/// The broker's way to reach one client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Channel(pub(super) Connection);

/// A client's response that goes to the caller uninterpreted, whatever its code.
pub(crate) struct ClientResponse(pub(crate) Command);

impl ClientResponse {
    /// Returns the response that stands for a gRPC client's result.
    pub(super) fn success(body: Bytes) -> Self {
        Self(Command::response(ResponseCode::Success).with_body(body))
    }
}

/// Asks a producer for the outcome of a transaction. The producer responds with an END_TRANSACTION request.
pub(crate) struct TransactionCheck(pub(super) Command);

impl TransactionCheck {
    pub(crate) fn new(
        header: &CheckTransactionStateRequestHeader,
        broker_name: &str,
        record: Vec<u8>,
    ) -> Self {
        let request = Command::request(RequestCode::CheckTransactionState).with_header(header);
        Self(request.with_field("bname", broker_name).with_body(record))
    }
}

/// Delivers the reply of a request-reply exchange to the requester.
pub(crate) struct ReplyPush(pub(super) Command);

impl ReplyPush {
    pub(crate) fn new(header: &ReplyMessageRequestHeader, body: Bytes) -> Self {
        Self(Command::request(RequestCode::PushReplyMessageToClient).with_header(header).with_body(body))
    }
}

impl Channel {
    pub(crate) fn new(connection: &Connection) -> Self {
        Self(connection.clone())
    }

    /// Equals `Caller::connection_id` of the client's requests.
    pub(crate) fn id(&self) -> u64 {
        self.0.id()
    }

    pub(crate) fn peer(&self) -> SocketAddr {
        self.0.peer()
    }

    /// Returns the address that identifies the client's own connection. A gateway announces it on each connection to a replica.
    pub(super) fn announced(&self) -> SocketAddr {
        self.0.announced()
    }

    /// Returns a key that is equal for a gateway's connections on behalf of one connection of its client.
    pub(super) fn path(&self) -> (SocketAddr, IpAddr) {
        (self.announced(), self.0.last_hop().ip())
    }

    /// Returns whether both connections go to the same address of this host. A client has one for each address in its route.
    pub(super) fn shares_address_with(&self, other: &Self) -> bool {
        self.0.local().ip() == other.0.local().ip()
    }

    /// Returns whether both connections come from one client host, but through different gateways or proxies.
    pub(super) fn is_other_path_of(&self, other: &Self) -> bool {
        self.announced().ip() == other.announced().ip() && self.0.last_hop().ip() != other.0.last_hop().ip()
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.0.is_closed()
    }

    pub(super) fn close(&self) {
        self.0.close();
    }

    /// Makes a consumer rebalance.
    pub(super) fn notify_consumer_ids_changed(&self, group: &Group) {
        let header = NotifyConsumerIdsChangedRequestHeader { consumer_group: group.clone() };
        self.0.send(Command::request(RequestCode::NotifyConsumerIdsChanged).with_header(&header));
    }

    pub(super) fn check_transaction(&self, check: TransactionCheck) {
        self.0.send(check.0);
    }

    pub(super) async fn push_reply(&self, push: ReplyPush) -> Result<(), String> {
        self.call(push.0, CALL_TIMEOUT).await.map(drop)
    }

    pub(super) async fn running_info(
        &self,
        fields: ExtFields,
        body: Body,
    ) -> Result<ClientResponse, CallError> {
        self.pass(RequestCode::GetConsumerRunningInfo, fields, body).await
    }

    /// Returns the subscriptions that a consumer has now.
    pub(super) async fn subscriptions(
        &self,
        group: &Group,
        client_id: &str,
    ) -> Result<Vec<SubscriptionData>, String> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct RunningInfo {
            subscription_set: Vec<SubscriptionData>,
        }
        self.state::<RunningInfo>(group, client_id).await.map(|info| info.subscription_set)
    }

    /// Returns the part of a consumer's running information that `T` has.
    pub(crate) async fn state<T: DeserializeOwned>(
        &self,
        group: &Group,
        client_id: &str,
    ) -> Result<T, String> {
        let (consumer_group, client_id) = (group.clone(), client_id.to_owned());
        let header = GetConsumerRunningInfoRequestHeader { consumer_group, client_id, jstack_enable: false };
        let request = Command::request(RequestCode::GetConsumerRunningInfo).with_header(&header);
        let response = self.call(request, SUBSCRIPTIONS_TIMEOUT).await?;
        // A client's response gets the limits of its requests.
        let request = Command::request(RequestCode::GetConsumerRunningInfo).with_body(response.body);
        request.json().map_err(|error| error.to_string())
    }

    pub(super) async fn consume_directly(
        &self,
        fields: ExtFields,
        record: Bytes,
    ) -> Result<ClientResponse, CallError> {
        self.pass(RequestCode::ConsumeMessageDirectly, fields, record.into()).await
    }

    /// Returns the offsets that a consumer holds in memory.
    pub(crate) async fn consumer_status(
        &self,
        header: &GetConsumerStatusRequestHeader,
    ) -> Result<GetConsumerStatusBody, String> {
        let request = Command::request(RequestCode::GetConsumerStatusFromClient).with_header(header);
        self.call(request, STATUS_TIMEOUT).await?.json().map_err(|error| error.to_string())
    }

    /// Makes a consumer continue from the offsets in `body`, which is encoded for clients in `language`.
    pub(crate) fn reset_offset(
        &self,
        header: &ResetOffsetRequestHeader,
        body: &ResetOffsetBody,
        language: Language,
    ) {
        let header =
            ResetOffsetRequestHeader { queue_id: None, offset: None, is_force: false, ..header.clone() };
        let request = Command::request(RequestCode::ResetConsumerClientOffset).with_header(&header);
        // C++ clients cannot read objects as map keys.
        let entry = |(queue, offset): (&MessageQueue, &i64)| MessageQueueForC {
            broker_name: queue.broker_name.clone(),
            offset: *offset,
            queue_id: queue.queue_id,
            topic: queue.topic.clone(),
        };
        self.0.send(match language {
            Language::Cpp => request.with_json(&ResetOffsetBodyForC {
                offset_table: body.offset_table.iter().map(entry).collect(),
            }),
            _ => request.with_json(body),
        });
    }

    async fn pass(
        &self,
        code: RequestCode,
        ext_fields: ExtFields,
        body: Body,
    ) -> Result<ClientResponse, CallError> {
        let request = Command { ext_fields, body, ..Command::request(code) };
        self.0.request(request, CALL_TIMEOUT).await.map(ClientResponse)
    }

    async fn call(&self, request: Command, timeout: Duration) -> Result<Command, String> {
        let response = self.0.request(request, timeout).await.map_err(|error| error.to_string())?;
        if response.code != ResponseCode::Success.number() {
            return Err(format!("code {}: {}", response.code, response.remark.unwrap_or_default()));
        }
        Ok(response)
    }
}
