//! The producer of the tools.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::LazyLock;
use std::time::Duration;

use anyhow::{Result, anyhow};
use quorate_base::env::{Clock, Random};
use quorate_base::message::{BatchMessage, Properties, UniqueIds, encode_batch, key};
use quorate_base::model::{MessageQueue, Topic, system_topic};
use quorate_client::request;
use quorate_protocol::remoting::ResponseCode;
use quorate_protocol::remoting::body::TopicRouteData;
use quorate_protocol::remoting::header::SendMessageHeaderV2;
use quorate_protocol::remoting::header::idempotence::{SEND_ID, SEND_ID_BYTES_MAX};
use serde_json::{Value, json};

use super::queue::describe;
use crate::client::Session;

/// One generator for the process, so that messages sent in the same millisecond get different IDs.
static UNIQUE_IDS: LazyLock<UniqueIds> = LazyLock::new(|| {
    UniqueIds::new(quorate_config::local_address().into(), std::process::id(), Clock::system())
});

/// A message to send.
#[derive(Debug, Clone)]
pub(crate) struct Outgoing {
    /// The producer group.
    pub(crate) group: String,
    pub(crate) flag: i32,
    /// Without UNIQ_KEY, each send gets a new unique ID.
    pub(crate) properties: BTreeMap<String, String>,
    pub(crate) body: Vec<u8>,
}

/// The result of a send.
#[derive(Debug)]
pub(crate) struct Sent {
    /// The name of Java's `SendStatus`.
    pub(crate) status: &'static str,
    pub(crate) msg_id: String,
    pub(crate) offset_msg_id: String,
    pub(crate) queue: MessageQueue,
    pub(crate) queue_offset: i64,
    pub(crate) address: String,
    pub(crate) region: String,
    pub(crate) born_timestamp: i64,
    pub(crate) latency: Duration,
}

impl Outgoing {
    pub(crate) fn new(body: Vec<u8>) -> Self {
        Self { group: Clock::system().now_ms().to_string(), flag: 0, properties: BTreeMap::new(), body }
    }

    /// Gives the message a new unique ID, which all its sends then share.
    pub(crate) fn assign_id(&mut self) {
        self.properties.insert(key::UNIQ_KEY.to_owned(), UNIQUE_IDS.next());
    }

    /// Sends the message once, to the broker at `address`.
    pub(crate) async fn send(&self, session: &Session, queue: &MessageQueue, address: &str) -> Result<Sent> {
        Ok(Self::send_together(std::slice::from_ref(self), session, (queue, address), false).await?.remove(0))
    }

    /// Sends one message, or several as a batch. With `is_repeatable`, a broker that has stored them returns its first result.
    pub(crate) async fn send_together(
        messages: &[Self],
        session: &Session,
        (queue, address): (&MessageQueue, &str),
        is_repeatable: bool,
    ) -> Result<Vec<Sent>> {
        let id_of = |message: &Self| {
            message.properties.get(key::UNIQ_KEY).cloned().unwrap_or_else(|| UNIQUE_IDS.next())
        };
        let ids = Vec::from_iter(messages.iter().map(id_of));
        let properties =
            Vec::from_iter(messages.iter().zip(&ids).map(|(message, id)| message.properties_with(id)));
        let (clock, first) = (Clock::system(), &messages[0]);
        let (born_timestamp, start) = (clock.now_ms(), clock.instant());
        let header = SendMessageHeaderV2 {
            flag: first.flag,
            ..SendMessageHeaderV2::new(&first.group, queue, properties[0].as_str(), born_timestamp)
        };
        let mut request = if messages.len() == 1 {
            request::send_message(&header, first.body.clone())
        } else {
            let batch = messages.iter().zip(&properties).map(|(Self { flag, body, .. }, properties)| {
                BatchMessage { flag: *flag, body, properties: properties.as_str() }
            });
            request::send_batch_message(
                &SendMessageHeaderV2 { batch: Some(true), ..header },
                encode_batch(&Vec::from_iter(batch)),
            )
        };
        if is_repeatable {
            request = request.with_field(SEND_ID, &ids[0][ids[0].len().saturating_sub(SEND_ID_BYTES_MAX)..]);
        }
        let sent = session.ask(address, request.physical()).await?;
        let status = match sent.code {
            ResponseCode::FlushDiskTimeout => "FLUSH_DISK_TIMEOUT",
            ResponseCode::FlushSlaveTimeout => "FLUSH_SLAVE_TIMEOUT",
            ResponseCode::SlaveNotAvailable => "SLAVE_NOT_AVAILABLE",
            _ => "SEND_OK",
        };
        let (stored, latency) = (sent.header, clock.elapsed(start));
        // A topic with Apache RocketMQ's batch queues has one ID for a batch.
        let offset_ids = stored.msg_id.split(',').cycle();
        let results = ids.into_iter().zip(offset_ids).zip(stored.queue_offset..);
        Ok(Vec::from_iter(results.map(|((msg_id, offset_msg_id), queue_offset)| Sent {
            status,
            msg_id,
            offset_msg_id: offset_msg_id.to_owned(),
            queue: MessageQueue { queue_id: stored.queue_id, ..queue.clone() },
            queue_offset,
            address: address.to_owned(),
            region: sent.region.as_deref().unwrap_or("DefaultRegion").to_owned(),
            born_timestamp,
            latency,
        })))
    }

    fn properties_with(&self, id: &str) -> Properties<'static> {
        let mut properties = Properties::new("");
        properties.set(key::UNIQ_KEY, id);
        self.properties
            .iter()
            .filter(|(name, _)| *name != key::UNIQ_KEY)
            .for_each(|(name, value)| properties.set(name, value));
        properties.set(key::WAIT, "true");
        properties
    }
}

impl Sent {
    pub(crate) fn to_json(&self) -> Value {
        json!({
            "brokerName": self.queue.broker_name, "queueId": self.queue.queue_id, "queueOffset": self.queue_offset,
            "sendStatus": self.status, "msgId": self.msg_id, "offsetMsgId": self.offset_msg_id,
        })
    }
}

/// Formats the result like Java's `SendResult.toString`.
impl fmt::Display for Sent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { status, msg_id, offset_msg_id, queue, queue_offset, .. } = self;
        write!(
            f,
            "SendResult [sendStatus={status}, msgId={msg_id}, offsetMsgId={offset_msg_id}, messageQueue={}, \
             queueOffset={queue_offset}, recallHandle=null]",
            describe(queue)
        )
    }
}

/// Chooses one of the queues of a topic at random.
pub(crate) fn choose(queues: Vec<(MessageQueue, String)>, topic: &Topic) -> Result<(MessageQueue, String)> {
    let chosen = Random::from_machine().below(u32::try_from(queues.len())?.max(1));
    let queue = queues.into_iter().nth(usize::try_from(chosen)?);
    queue.ok_or_else(|| anyhow!("topic {topic} has no writable queue; check mqadmin topicRoute"))
}

/// Returns the writable queues of a route, each with the address of its master.
pub(crate) fn queues_of_route(route: &TopicRouteData, topic: &Topic) -> Vec<(MessageQueue, String)> {
    writable(route, topic, u32::MAX)
}

/// Returns the queues that a producer may choose from, each with the address of its master.
pub async fn writable_queues(session: &Session, topic: &Topic) -> Result<Vec<(MessageQueue, String)>> {
    match session.route(topic).await {
        Ok(route) => Ok(queues_of_route(&route, topic)),
        Err(error) => {
            // As producers do: a topic that does not exist yet goes where TBW102 is.
            let template = session.route(&Topic::new(system_topic::AUTO_CREATE)).await;
            Ok(writable(&template.map_err(|_| error)?, topic, SendMessageHeaderV2::QUEUES_OF_NEW_TOPIC))
        }
    }
}

fn writable(route: &TopicRouteData, topic: &Topic, queues_max: u32) -> Vec<(MessageQueue, String)> {
    let mut queues = Vec::new();
    for data in route.queue_datas.iter().filter(|data| data.perm.writable()) {
        let broker = route.broker_datas.iter().find(|broker| broker.broker_name == data.broker_name);
        let Some(master) = broker.and_then(|broker| broker.broker_addrs.get(&0)) else { continue };
        for queue_id in 0..data.write_queue_nums.min(queues_max) {
            let queue_id = i32::try_from(queue_id).unwrap_or(0);
            let queue =
                MessageQueue { broker_name: data.broker_name.clone(), queue_id, topic: topic.clone() };
            queues.push((queue, master.clone()));
        }
    }
    queues
}
