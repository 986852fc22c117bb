//! Reaches clients that are connected to another replica of the Raft group.
//!
//! Producers connect to the leader in their route, which is out of date for up to 30 s after a leader change. A replica
//! that lacks the client's connection sends the request to the other replicas, with a field that names the recipient.
//! They pass it to the client, and never to a further replica.
//!
//! A gRPC client can be connected to any group. Its commands go to the broker that has announced its session.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorate_auth::{Action, Principal, Resource};
use quorate_base::message::{Record, key};
use quorate_base::model::{Group, Topic};
use quorate_client::{Servers, request};
use quorate_protocol::remoting::header::{
    GetConsumerConnectionListRequestHeader, GetConsumerListByGroupRequestHeader,
};
use quorate_protocol::remoting::{Client, Command, RequestCode, ResponseCode};
use serde::{Deserialize, Serialize};
use tracing::debug;

use super::channel::{CALL_TIMEOUT, Channel, ReplyPush, TransactionCheck};
use super::profile::Declaration;
use super::registry::{self, Changed, Clients};
use super::reply_address::ReplyAddress;
use super::sessions::{Session, SessionCommand, SessionKey};
use crate::context::Context;
use crate::context::requester::{Requester, topic_of};
use crate::context::rights::reauthenticate;
use crate::error::Error;
use crate::outcome::Outcome;

/// Ext field with the ID of the client that a relayed request is for.
const CLIENT: &str = "quorateRelayClient";
/// Ext field with the producer group that a relayed request is for.
const PRODUCER_OF: &str = "quorateRelayProducerOf";
/// Ext field by which a replica requests only the consumers that are connected to the receiver.
pub(crate) const CONNECTED_ONLY: &str = "quorateConnectedOnly";
/// Ext field by which a replica requests the profile of each member instead of the summary of their group.
pub(crate) const PROFILES: &str = "quorateProfiles";
/// The time that another replica may add to the client's own response time.
const RELAY_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for another replica's consumer list. Clients wait for 3 s.
const LIST_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for another replica's subscriptions. Short, because the requests behind a pull on its connection wait too.
const SUBSCRIPTIONS_TIMEOUT: Duration = Duration::from_millis(300);

/// The gRPC producers that a check is offered to. The next round chooses others.
const CHECKED_SESSIONS_MAX: usize = 3;

/// The header of RELAY_TO_SESSION. The body is the command's record.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct RelayToSessionHeader {
    client_id: String,
    session_user: Option<String>,
    /// The code of the request that a remoting client would receive.
    command: i32,
    /// The group that has the half message of a check.
    broker_name: Option<String>,
}

/// Sends requests to clients through whichever replica they are connected to.
#[derive(Debug)]
pub(crate) struct Relay {
    context: Arc<Context>,
    clients: Arc<Clients>,
    pub(crate) replicas: Client,
}

impl Relay {
    pub(crate) fn new(context: Arc<Context>, clients: Arc<Clients>) -> Self {
        Self { replicas: context.outgoing.client(), context, clients }
    }

    pub(crate) async fn close(&self) {
        self.replicas.close().await;
    }

    /// Returns a random producer of `group` that is connected to this replica and may receive a check for `record`.
    pub(crate) fn local_producer(&self, group: &Group, record: &Record<'_>) -> Option<Channel> {
        self.choose_producer(group, record, false)
    }

    /// Chooses among the connections that a gateway has left, or among the others.
    fn choose_producer(&self, group: &Group, record: &Record<'_>, has_moved: bool) -> Option<Channel> {
        let mut producers = self.clients.producers(group);
        // A gateway replaces a silent connection by one with the same client address.
        producers.sort_by_key(|client| (client.channel.path(), Reverse(client.seen)));
        producers.dedup_by(|older, newer| {
            older.channel.path() == newer.channel.path() && older.client_id == newer.client_id
        });
        producers.retain(|client| self.clients.has_moved(client) == has_moved);
        producers.retain(|client| {
            let channel = &client.channel;
            let is_open = self.context.access.skips_authentication(RequestCode::HeartBeat.number());
            let requester = || {
                let anonymous = |_| Requester { principal: Principal::Anonymous, source: channel.peer() };
                reauthenticate(&self.context, &client.signer, channel.peer()).unwrap_or_else(anonymous)
            };
            !channel.is_closed() && (is_open || self.may_send(requester, topic_of(record)))
        });
        let count = u32::try_from(producers.len()).unwrap_or(u32::MAX);
        (count > 0).then(|| producers.swap_remove(self.context.random.below(count) as usize).channel)
    }

    /// Every user can join any producer group, and a check contains the message.
    fn may_send(&self, requester: impl FnOnce() -> Requester, topic: &str) -> bool {
        let context = &self.context;
        !context.access.is_enforced()
            || context.access.skips_authorization(RequestCode::EndTransaction.number())
            || requester().authorize_topic(context, topic, None, &[Action::Pub]).is_ok()
    }

    /// Unregisters the remoting clients whose user has lost its credentials or its consumer group, so that they get no
    /// further request from the broker and no queue.
    pub(crate) fn remove_revoked(&self) -> Vec<Changed> {
        let context = &self.context;
        if !context.access.is_enforced() {
            return Vec::new();
        }
        let is_exempt = context.access.skips_authorization(RequestCode::HeartBeat.number());
        self.clients.revoke(|client, group| {
            let check = || {
                let requester = reauthenticate(context, &client.signer, client.channel.peer())?;
                group.filter(|_| !is_exempt).map_or(Ok(()), |group| {
                    requester.authorize(context, Resource::Group(group.as_str()), &[Action::Sub])
                })
            };
            // A white list has admitted a client without a name.
            client.signer.name.is_some() && check().is_err()
        })
    }

    /// Returns a producer for the record in the body of a check.
    fn producer_for(&self, group: &Group, check: &Command, has_moved: bool) -> Option<Channel> {
        self.choose_producer(group, &Record::decode(&check.body.to_bytes()).ok()?, has_moved)
    }

    /// Sends a check to any producer of `group`. Returns false if no broker has one.
    ///
    /// The group of a gRPC producer is its topic's name, which remoting producers may use too. The protocol of the send comes first.
    pub(crate) async fn check_transaction(&self, group: &Group, check: TransactionCheck) -> bool {
        let bytes = check.0.body.to_bytes();
        let Ok(record) = Record::decode(&bytes) else { return false };
        if topic_of(&record) != group.as_str() {
            return self.check_over_remoting(group, check).await;
        }
        let topic = Topic::new(group.as_str());
        #[expect(clippy::if_same_then_else, reason = "the order of the attempts differs")]
        if record.properties().get(key::GRPC_BORN_HOST).is_some() {
            self.check_over_grpc(&topic, &bytes).await || self.check_over_remoting(group, check).await
        } else {
            self.check_over_remoting(group, check).await || self.check_over_grpc(&topic, &bytes).await
        }
    }

    async fn check_over_grpc(&self, topic: &Topic, record: &Bytes) -> bool {
        let access = &self.context.access;
        let is_open =
            access.skips_authentication_of("Telemetry") || access.skips_authorization_of("EndTransaction");
        let mut producers = self.clients.sessions.producers(topic);
        producers.retain(|Session { data, .. }| {
            // The broker that has the stream ends it if the password has changed.
            let requester = || Requester::verified(&self.context, data.key.user.as_deref(), data.address);
            data.has_stream && (is_open || self.may_send(requester, topic.as_str()))
        });
        for _ in 0..producers.len().min(CHECKED_SESSIONS_MAX) {
            let count = u32::try_from(producers.len()).unwrap_or(u32::MAX);
            let producer = producers.swap_remove(self.context.random.below(count) as usize);
            let broker_name = self.context.config().broker_name.clone();
            match self
                .command(&producer, SessionCommand::CheckTransaction { broker_name, record: record.clone() })
                .await
            {
                Ok(_) => return true,
                Err(error) => {
                    debug!(%topic, %error, "cannot send a transaction check to a gRPC producer")
                }
            }
        }
        false
    }

    /// Tells gRPC clients, by their IDs, which lite topics they have lost.
    pub(crate) async fn notify_evicted(&self, group: &Group, evicted: Vec<(String, String)>) {
        let members = self.clients.sessions.members(group);
        for (client_id, name) in evicted {
            if let Some(member) = members.iter().find(|member| member.data.key.client_id == client_id)
                && let Err(error) = self.command(member, SessionCommand::UnsubscribeLite { name }).await
            {
                debug!(%group, client_id, %error, "cannot tell a client that it has lost a lite topic");
            }
        }
    }

    /// Executes a command at a gRPC client, through the broker that has its Telemetry stream.
    pub(super) async fn command(&self, session: &Session, command: SessionCommand) -> Result<Bytes, Error> {
        let key = &session.data.key;
        let Some(home) = &session.home else { return self.clients.sessions.deliver(key, command).await };
        let timeout = command.timeout() + RELAY_TIMEOUT;
        let (code, broker_name, record) = match command {
            SessionCommand::CheckTransaction { broker_name, record } => {
                (RequestCode::CheckTransactionState, Some(broker_name), record)
            }
            SessionCommand::UnsubscribeLite { name } => {
                (RequestCode::NotifyUnsubscribeLite, None, name.into())
            }
            SessionCommand::ThreadStack => (RequestCode::GetConsumerRunningInfo, None, Bytes::new()),
            SessionCommand::ConsumeDirectly { record } => (RequestCode::ConsumeMessageDirectly, None, record),
        };
        let SessionKey { client_id, user } = key.clone();
        let header =
            RelayToSessionHeader { client_id, session_user: user, command: code.number(), broker_name };
        let request = Command::request(RequestCode::RelayToSession).with_header(&header).with_body(record);
        let response = self.replicas.call(home, request, timeout).await.map_err(|error| {
            Error::ClientTimeout(format!("cannot reach the broker of client <{}>: {error}", key.client_id))
        })?;
        match response.response_code() {
            Some(ResponseCode::Success) => Ok(response.body.to_bytes()),
            Some(ResponseCode::ConsumeMsgTimeout) => {
                Err(Error::ClientTimeout(response.remark.unwrap_or_default()))
            }
            _ => Err(Error::System(response.remark.unwrap_or_default())),
        }
    }

    /// Passes another broker's command to a gRPC client of this broker.
    pub(crate) fn pass_to_session(&self, request: &Command) -> Result<Outcome<Command>, Error> {
        let (header, record): (RelayToSessionHeader, _) = (request.header()?, request.body.to_bytes());
        let command = match (RequestCode::try_from(header.command), header.broker_name) {
            (Ok(RequestCode::CheckTransactionState), Some(broker_name)) => {
                SessionCommand::CheckTransaction { broker_name, record }
            }
            (Ok(RequestCode::NotifyUnsubscribeLite), _) => {
                SessionCommand::UnsubscribeLite { name: String::from_utf8_lossy(&record).into_owned() }
            }
            (Ok(RequestCode::GetConsumerRunningInfo), _) => SessionCommand::ThreadStack,
            (Ok(RequestCode::ConsumeMessageDirectly), _) => SessionCommand::ConsumeDirectly { record },
            _ => {
                return Err(Error::InvalidParameter(format!(
                    "invalid command {} for a gRPC client",
                    header.command
                )));
            }
        };
        let key = SessionKey { client_id: header.client_id, user: header.session_user };
        let clients = Arc::clone(&self.clients);
        Ok(Outcome::pending(async move {
            let result = clients.sessions.deliver(&key, command).await?;
            Ok(Command::response(ResponseCode::Success).with_body(result))
        }))
    }

    async fn check_over_remoting(&self, group: &Group, check: TransactionCheck) -> bool {
        let local = self.producer_for(group, &check.0, false);
        if local.is_none() && self.via_replicas(check.0.clone().with_field(PRODUCER_OF, group.as_str())).await
        {
            return true;
        }
        let Some(channel) = local.or_else(|| self.producer_for(group, &check.0, true)) else { return false };
        channel.check_transaction(check);
        true
    }

    /// Returns the producer of this replica that a [`ReplyAddress`] names.
    fn requester(&self, address: &str) -> Option<registry::Client> {
        let mut address = ReplyAddress::parse(address);
        // Another broker group may enforce access control before this one does.
        address.user_hash = address.user_hash.filter(|_| self.context.access.is_enforced());
        self.clients.producer(address)
    }

    /// Delivers a reply to the producer with the [`ReplyAddress`] `id`.
    pub(crate) async fn push_reply(&self, id: &str, push: ReplyPush) -> Result<(), String> {
        let local = self.requester(id);
        if local.as_ref().is_none_or(|client| self.clients.has_moved(client))
            && self.via_replicas(push.0.clone().with_field(CLIENT, id)).await
        {
            return Ok(());
        }
        if let Some(client) = local {
            let pushed = client.channel.push_reply(push).await;
            return pushed.map_err(|error| format!("push reply message to {id} fail: {error}"));
        }
        Err(format!(
            "push reply message fail, channel of <{id}> not found; no broker with this brokerName \
             receives the client's heartbeats"
        ))
    }

    /// Passes another replica's request to its recipient.
    pub(crate) fn pass_on(&self, request: &Command) -> Result<Outcome<Command>, Error> {
        let field = |name| request.ext_fields.get(name).filter(|_| self.context.is_in_group());
        let absent = |who| Error::ConsumerNotOnline(format!("{who} is not connected to this broker"));
        let mut passed = request.clone();
        passed.ext_fields.remove(CLIENT);
        passed.ext_fields.remove(PRODUCER_OF);
        if let Some(id) = field(CLIENT).map(str::to_owned) {
            let client = self.requester(&id).ok_or_else(|| absent(format!("client {id}")))?;
            return Ok(Outcome::pending(async move {
                let response = client.channel.0.request(passed, CALL_TIMEOUT).await;
                response
                    .map_err(|error| Error::ClientTimeout(format!("client {id} did not respond: {error}")))
            }));
        }
        let group = Group::new(field(PRODUCER_OF).ok_or(Error::UnknownRequest(request.code))?);
        let producer = self.producer_for(&group, request, false);
        producer.ok_or_else(|| absent(format!("a producer of group {group}")))?.0.send(passed);
        Ok(Command::response(ResponseCode::Success).into())
    }

    /// Returns true as soon as one replica has delivered the request.
    async fn via_replicas(&self, request: Command) -> bool {
        let addresses = self.context.other_replicas();
        let call = |address| self.replicas.call(address, request.clone(), CALL_TIMEOUT + RELAY_TIMEOUT);
        let mut responses: FuturesUnordered<_> = addresses.iter().map(String::as_str).map(call).collect();
        while let Some(response) = responses.next().await {
            if response.is_ok_and(|response| response.code == ResponseCode::Success.number()) {
                return true;
            }
        }
        false
    }
}

/// Returns the members of `group` at the first other replica that has any.
pub(crate) async fn group_at_replicas(
    context: &Context,
    replicas: &Client,
    group: &Group,
) -> Option<Vec<Declaration>> {
    let header = GetConsumerConnectionListRequestHeader { consumer_group: group.clone() };
    let request = request::get_consumer_connection_list(&header).with_field(PROFILES, "true");
    let mut responses =
        Servers::new(replicas, context.other_replicas(), SUBSCRIPTIONS_TIMEOUT).all_unordered(&request);
    while let Some(response) = responses.next().await {
        if let Ok(response) = response
            && response.frame.response_code() == Some(ResponseCode::Success)
        {
            return response.frame.json().ok();
        }
    }
    None
}

/// Returns the IDs of the consumers of `group` that are connected to the other replicas.
pub(super) async fn consumers_at_replicas(
    context: &Context,
    replicas: &Client,
    group: &Group,
) -> Vec<String> {
    let header = GetConsumerListByGroupRequestHeader { consumer_group: group.clone() };
    let request = request::get_consumer_list_by_group(&header).with_field(CONNECTED_ONLY, "true");
    // A replica without such consumers responds with an error.
    let lists = Servers::new(replicas, context.other_replicas(), LIST_TIMEOUT).all(&request).values().await;
    lists.into_iter().flat_map(|list| list.consumer_id_list).collect()
}
