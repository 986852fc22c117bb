//! What is for a client that is connected to another replica of the group: CHECK_TRANSACTION_STATE (39) and
//! PUSH_REPLY_MESSAGE_TO_CLIENT (326).
//!
//! Producers keep a connection to the leader that their route names, and for up to 30 s after a change of the leader that is
//! another replica. So who has no connection to the client asks the others, with a field that says whom the request is for. A
//! replica passes such a request on over the client's own connection, and never to a further replica.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::callbacks::CALL_TIMEOUT;
use super::registry::{Client, Clients};
use crate::broker::error::Error;
use crate::broker::outcome::{Reply, later};
use crate::broker::state::Broker;
use crate::model::Group;
use crate::remoting::{Command, ResponseCode};

/// In a request between replicas: the id of the client that it is for.
const CLIENT: &str = "quorateRelayClient";
/// In a request between replicas: the producer group that it is for.
const PRODUCER_OF: &str = "quorateRelayProducerOf";
/// How long another replica may take to say whether it has the client, beyond what the client takes.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(3);

/// Whom a request is for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Recipient {
    /// The client of this id.
    Client(String),
    /// Any producer of this group.
    ProducerOf(Group),
}

impl std::fmt::Display for Recipient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Client(id) => write!(f, "client {id}"),
            Self::ProducerOf(group) => write!(f, "a producer of group {group}"),
        }
    }
}

impl Recipient {
    fn of(request: &Command) -> Option<Self> {
        let client = request.ext_fields.get(CLIENT).map(|id| Self::Client(id.to_owned()));
        client
            .or_else(|| request.ext_fields.get(PRODUCER_OF).map(|group| Self::ProducerOf(Group::new(group))))
    }

    fn mark(&self, request: Command) -> Command {
        match self {
            Self::Client(id) => request.with_field(CLIENT, id.clone()),
            Self::ProducerOf(group) => request.with_field(PRODUCER_OF, group.to_string()),
        }
    }

    /// Returns a connected client.
    pub(crate) fn find(&self, broker: &Broker) -> Option<Client> {
        match self {
            Self::Client(id) => broker.clients.producer(id),
            Self::ProducerOf(group) => {
                let mut producers = any_open(&broker.clients, group);
                let count = u32::try_from(producers.len()).unwrap_or(u32::MAX);
                (count > 0).then(|| producers.swap_remove(broker.context.random.below(count) as usize))
            }
        }
    }
}

fn any_open(clients: &Clients, group: &Group) -> Vec<Client> {
    let mut producers = clients.producers(group);
    producers.retain(|client| !client.connection.is_closed());
    producers
}

/// Sends a one-way request to a client, over whichever replica; false if nobody is connected to it.
pub(crate) async fn send(broker: &Arc<Broker>, to: &Recipient, request: Command) -> bool {
    match to.find(broker) {
        Some(client) => {
            client.connection.send(request);
            true
        }
        None => ask_others(broker, to, &request).await.is_some(),
    }
}

/// Asks the other replicas to pass a request on, and returns the first answer of one that could.
pub(crate) async fn ask_others(broker: &Arc<Broker>, to: &Recipient, request: &Command) -> Option<Command> {
    let mut answers: FuturesUnordered<_> = broker
        .context
        .other_replicas()
        .into_iter()
        .map(|address| {
            let request = to.mark(request.clone());
            async move { broker.relay.call(&address, request, CALL_TIMEOUT + REPLICA_TIMEOUT).await }
        })
        .collect();
    while let Some(answer) = answers.next().await {
        if let Ok(answer) = answer
            && answer.code == ResponseCode::Success.number()
        {
            return Some(answer);
        }
    }
    None
}

/// Passes a request of another replica on to the client that it is for.
pub(crate) fn pass_on(broker: &Arc<Broker>, request: &Command) -> Result<Reply, Error> {
    let to = Recipient::of(request).filter(|_| broker.context.is_in_group());
    let to = to.ok_or(Error::UnknownRequest(request.code))?;
    let client = to.find(broker);
    let client =
        client.ok_or_else(|| Error::ConsumerNotOnline(format!("{to} is not connected to this broker")))?;
    let mut passed = Command { body: request.body.clone(), ..request.clone() };
    passed.ext_fields.remove(CLIENT);
    passed.ext_fields.remove(PRODUCER_OF);
    match to {
        // Answered by an END_TRANSACTION of its own.
        Recipient::ProducerOf(_) => {
            client.connection.send(passed);
            Ok(Command::response(ResponseCode::Success).into())
        }
        Recipient::Client(id) => Ok(later(async move {
            let answer = client.connection.request(passed, CALL_TIMEOUT).await;
            answer.map_err(|error| Error::ClientTimeout(format!("client {id} did not respond: {error}")))
        })),
    }
}
