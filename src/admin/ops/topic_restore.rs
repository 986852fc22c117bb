//! Appends archived messages to a topic of a running broker group, unless it has them.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use quorate_base::model::{Topic, TopicConfig};
use quorate_client::response::WithBody;
use quorate_client::{Rejection, Request, request};
use quorate_protocol::remoting::ResponseCode;
use quorate_protocol::remoting::body::{BrokerData, TopicQueueMappingDetail};
use quorate_protocol::remoting::header::{
    GetTopicConfigRequestHeader, RestoreMessagesRequestHeader, RestoreMessagesResponseHeader,
};
use quorate_remote::archive::ArchivedMessage;
use quorate_store::Digest;
use tokio::time::Instant;

use super::static_topic;
use super::topic::put_request;
use crate::client::{LEADER_PAUSE, Session, accept, is_refused};

/// A larger message is sent alone.
const BATCH_BYTES: usize = 256 << 10;
/// The queues are sent concurrently when they have this much together.
const ROUND_BYTES: usize = 8 << 20;
const QUEUES_IN_FLIGHT: usize = 32;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a request is repeated while the group is unavailable.
const RETRY_TIME: Duration = Duration::from_secs(30);
/// An unconfirmed append is a system error.
const TRANSIENT: [ResponseCode; 3] =
    [ResponseCode::SystemError, ResponseCode::SystemBusy, ResponseCode::ServiceNotAvailable];

/// The topic that receives the messages.
pub(crate) struct Destination<'a> {
    session: &'a Session,
    brokers: BrokerData,
    topic: Topic,
    is_dry_run: bool,
    /// The topic to create, if it does not exist.
    pub(crate) missing: Option<TopicConfig>,
    queues: BTreeMap<u32, Queue>,
    pending_bytes: usize,
}

#[derive(Default)]
struct Queue {
    /// The queue is known below this offset.
    offset: u64,
    /// How often it has each message, less those that an archived message has matched. A producer can send equal messages.
    unmatched: HashMap<Digest, u32>,
    /// Set once `unmatched` has all that the queue had.
    is_read: bool,
    pending: Vec<ArchivedMessage>,
    copied: u64,
    present: u64,
}

impl<'a> Destination<'a> {
    /// Checks that the group can take the messages of the first `queues` queues. Changes nothing.
    pub(crate) async fn check(
        session: &'a Session,
        brokers: BrokerData,
        config: TopicConfig,
        queues: u32,
        is_dry_run: bool,
    ) -> Result<Self> {
        let topic = config.topic_name.clone();
        let mut to = Self {
            session,
            brokers,
            topic,
            is_dry_run,
            missing: None,
            queues: BTreeMap::new(),
            pending_bytes: 0,
        };
        match to.ask(&to.request(0, 0, Vec::new()).ignoring_value()).await {
            Err(error) if is_refused(&error, ResponseCode::TopicNotExist) => {
                let attributes =
                    config.attributes.iter().map(|(key, value)| (format!("+{key}"), value.clone())).collect();
                to.missing = Some(TopicConfig {
                    attributes,
                    read_queue_nums: config.read_queue_nums.max(queues),
                    ..config
                });
                return Ok(to);
            }
            Err(error) if is_refused(&error, ResponseCode::RequestCodeNotSupported) => {
                return Err(error.context("the broker does not support restoreTopic; upgrade it"));
            }
            response => response?,
        }
        let request = request::get_topic_config(&GetTopicConfigRequestHeader { topic: to.topic.clone() });
        let found = to.ask(&request).await?.read_queue_nums;
        ensure!(
            found >= queues,
            "{} has {found} read queues, but its archived messages need {queues}; add queues with updateTopic, or use --toTopic",
            to.topic
        );
        Ok(to)
    }

    pub(crate) async fn create_topic(&self, mapping: Option<TopicQueueMappingDetail>) -> Result<()> {
        if let Some(config) = self.missing.as_ref().filter(|_| !self.is_dry_run) {
            let request = match mapping {
                Some(mapping) => static_topic::put_request(config, &mapping)?,
                None => put_request(config)?,
            };
            self.ask(&request).await.with_context(|| format!("cannot create {}", self.topic))?;
        }
        Ok(())
    }

    /// Takes the next message of its queue.
    pub(crate) async fn add(&mut self, message: ArchivedMessage) -> Result<()> {
        self.pending_bytes += message.record.len();
        self.queues.entry(message.queue_id).or_default().pending.push(message);
        if self.pending_bytes >= ROUND_BYTES { self.flush().await } else { Ok(()) }
    }

    /// Returns how many messages were copied, and how many the topic already had.
    pub(crate) fn counts(&self) -> (u64, u64) {
        self.queues
            .values()
            .fold((0, 0), |(copied, present), queue| (copied + queue.copied, present + queue.present))
    }

    pub(crate) async fn flush(&mut self) -> Result<()> {
        let mut queues = std::mem::take(&mut self.queues);
        let flushed = stream::iter(&mut queues).map(Ok);
        let flushed = flushed
            .try_for_each_concurrent(QUEUES_IN_FLIGHT, |(id, queue)| self.flush_queue(*id, queue))
            .await;
        (self.queues, self.pending_bytes) = (queues, 0);
        flushed
    }

    async fn flush_queue(&self, id: u32, queue: &mut Queue) -> Result<()> {
        // The first, empty batch reads what the queue has.
        if !std::mem::replace(&mut queue.is_read, true) {
            self.append(id, queue, Vec::new()).await?;
        }
        let mut pending = std::mem::take(&mut queue.pending).into_iter().peekable();
        while let Some(first) = pending.next() {
            let mut bytes = first.record.len();
            let mut fits = |message: &ArchivedMessage| {
                bytes += message.record.len();
                bytes <= BATCH_BYTES
            };
            let others = std::iter::from_fn(|| pending.next_if(&mut fits));
            let batch = std::iter::once(first).chain(others).collect();
            self.append(id, queue, batch).await?;
        }
        Ok(())
    }

    async fn append(&self, id: u32, queue: &mut Queue, mut batch: Vec<ArchivedMessage>) -> Result<()> {
        let (mut is_complete, mut was_repeated) = (self.is_dry_run && self.missing.is_some(), false);
        while !is_complete {
            let before = batch.len();
            batch.retain(|message| {
                let count = queue.unmatched.get_mut(&message.digest).filter(|count| **count > 0);
                count.map(|count| *count -= 1).is_none()
            });
            // An attempt whose response was lost may have stored them.
            let count = if was_repeated { &mut queue.copied } else { &mut queue.present };
            *count += (before - batch.len()) as u64;
            let sent = batch.iter().filter(|_| !self.is_dry_run);
            let body = Vec::from_iter(sent.map(|message| message.record.as_slice())).concat();
            let response = self.ask_noting(&self.request(id, queue.offset, body), &mut was_repeated).await?;
            RestoreMessagesResponseHeader { next_offset: queue.offset, complete: is_complete } =
                response.header;
            for digest in response.body.as_chunks().0 {
                *queue.unmatched.entry(*digest).or_default() += 1;
            }
        }
        queue.copied += batch.len() as u64;
        Ok(())
    }

    fn request(
        &self,
        queue_id: u32,
        offset: u64,
        records: Vec<u8>,
    ) -> Request<WithBody<RestoreMessagesResponseHeader>> {
        let header = RestoreMessagesRequestHeader { topic: self.topic.clone(), queue_id, offset };
        request::restore_messages(&header, records)
    }

    /// Sends a repeatable request to any replica, which forwards it to the leader.
    async fn ask<R>(&self, request: &Request<R>) -> Result<R> {
        self.ask_noting(request, &mut false).await
    }

    async fn ask_noting<R>(&self, request: &Request<R>, was_repeated: &mut bool) -> Result<R> {
        let deadline = Instant::now() + RETRY_TIME;
        let is_transient = |refused: &Rejection| TRANSIENT.into_iter().any(|code| refused.is(code));
        loop {
            let response = self.session.call_group(&self.brokers, request, REQUEST_TIMEOUT).await;
            match response.and_then(|response| accept(&response)) {
                Err(error) if error.downcast_ref().is_none_or(is_transient) && Instant::now() < deadline => {
                    *was_repeated = true;
                    tokio::time::sleep(LEADER_PAUSE).await;
                }
                result => return result,
            }
        }
    }
}
