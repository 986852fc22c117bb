//! Reads the offsets and messages of a queue without joining a consumer group.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Result, bail};
use quorate_base::model::{MessageQueue, Topic};
use quorate_client::{Request, request, response};
use quorate_protocol::remoting::ResponseCode;
use quorate_protocol::remoting::body::{BrokerData, TopicRouteData};
use quorate_protocol::remoting::header::{
    GetMaxOffsetRequestHeader, GetMinOffsetRequestHeader, OffsetResponseHeader, PullMessageRequestHeader,
    SearchOffsetRequestHeader,
};

use super::record::Stored;
use crate::client::{Problems, require_up};
use crate::client::{Session, list_or_none};

/// The consumer group of Apache RocketMQ's tools.
const GROUP: &str = "TOOLS_CONSUMER";
/// The number of messages that one pull requests.
const BATCH: i32 = 32;

/// A queue and the broker group that stores it.
#[derive(Debug, Clone)]
pub(crate) struct Queue {
    pub(crate) name: MessageQueue,
    pub(crate) brokers: BrokerData,
}

/// The response to one pull.
#[derive(Debug)]
pub(crate) struct Pulled {
    /// The replica that responded.
    pub(crate) address: String,
    /// SUCCESS, PULL_RETRY_IMMEDIATELY (nothing matched), PULL_NOT_FOUND or PULL_OFFSET_MOVED.
    pub(crate) code: ResponseCode,
    /// The offset at which to continue.
    pub(crate) next: i64,
    pub(crate) messages: Vec<Stored>,
    /// The first offset of the queue, and its end.
    bounds: (i64, i64),
}

impl Pulled {
    /// Adds the properties that Apache RocketMQ's client adds to pulled messages. They are for display, not for a copy.
    pub(crate) fn with_bounds(mut self) -> Self {
        let bounds = [("MIN_OFFSET", self.bounds.0), ("MAX_OFFSET", self.bounds.1)];
        for message in &mut self.messages {
            message.properties.extend(bounds.map(|(name, offset)| (name.to_owned(), offset.to_string())));
        }
        self
    }
}

impl Queue {
    /// Like [`Self::readable`], in the route of `route_of`. A group that is down is a problem.
    pub(crate) async fn all_readable(
        session: &Session,
        route_of: &Topic,
        topic: &Topic,
        problems: &mut Problems,
    ) -> Result<Vec<Self>> {
        let route = session.whole_route(route_of).await?;
        route
            .broker_datas
            .iter()
            .filter_map(|group| require_up(group).err())
            .for_each(|down| problems.problem(&down));
        Ok(Self::readable(&route, topic))
    }

    /// Returns the readable queues of `topic` on the brokers of a route.
    pub(crate) fn readable(route: &TopicRouteData, topic: &Topic) -> Vec<Self> {
        let mut queues = Vec::new();
        for data in route.queue_datas.iter().filter(|data| data.perm.readable()) {
            let brokers = route.broker_datas.iter().find(|group| group.broker_name == data.broker_name);
            let Some(brokers) = brokers.filter(|group| !group.broker_addrs.is_empty()) else { continue };
            queues.extend((0..data.read_queue_nums).map(|id| Self::new(brokers, topic, id.cast_signed())));
        }
        queues
    }

    /// Returns one queue of the broker group with this name.
    pub(crate) fn find(route: &TopicRouteData, topic: &Topic, broker_name: &str, id: i32) -> Result<Self> {
        let Some(brokers) = route.broker_datas.iter().find(|group| group.broker_name == broker_name) else {
            let known: Vec<_> = route.broker_datas.iter().map(|group| group.broker_name.as_str()).collect();
            bail!("topic {topic} is not on group \"{broker_name}\" (it is on: {})", list_or_none(&known));
        };
        Ok(Self::new(brokers, topic, id))
    }

    pub(crate) fn new(brokers: &BrokerData, topic: &Topic, queue_id: i32) -> Self {
        let name = MessageQueue { broker_name: brokers.broker_name.clone(), queue_id, topic: topic.clone() };
        Self { name, brokers: brokers.clone() }
    }

    /// Returns the first offset and the offset after the last message, or those of the given store times.
    pub(crate) async fn bounds(
        &self,
        session: &Session,
        begin: Option<i64>,
        end: Option<i64>,
    ) -> Result<(i64, i64)> {
        let first = match begin {
            Some(time) => self.offset_at(session, time).await?,
            None => {
                let header = GetMinOffsetRequestHeader {
                    topic: self.name.topic.clone(),
                    queue_id: self.name.queue_id,
                };
                self.offset(session, request::get_min_offset(&header)).await?
            }
        };
        let end = match end {
            Some(time) => self.offset_at(session, time).await?,
            None => self.max_offset(session).await?,
        };
        Ok((first, end))
    }

    /// Returns the offset after the last message.
    pub(crate) async fn max_offset(&self, session: &Session) -> Result<i64> {
        let (topic, queue_id) = (self.name.topic.clone(), self.name.queue_id);
        let header = GetMaxOffsetRequestHeader { topic, queue_id, committed: None };
        self.offset(session, request::get_max_offset(&header)).await
    }

    /// Returns the offset of the first message that was stored at or after `timestamp`.
    pub(crate) async fn offset_at(&self, session: &Session, timestamp: i64) -> Result<i64> {
        let header = SearchOffsetRequestHeader {
            topic: self.name.topic.clone(),
            queue_id: self.name.queue_id,
            timestamp,
            boundary_type: None,
            lite_topic: None,
        };
        self.offset(session, request::search_offset_by_timestamp(&header)).await
    }

    async fn offset(&self, session: &Session, request: Request<OffsetResponseHeader>) -> Result<i64> {
        Ok(session.read_group(&self.brokers, &request.physical()).await?.offset)
    }

    /// Pulls one batch of the messages from offset `at` to `end`, which is exclusive, that match a tag expression.
    pub(crate) async fn pull(
        &self,
        session: &Session,
        at: i64,
        end: i64,
        expression: &str,
    ) -> Result<Pulled> {
        let (address, response::Pulled { code, header, records }) =
            self.pull_records(session, at..end, expression, Duration::ZERO).await?;
        let mut messages = Stored::decode_all(&records)?;
        messages.retain(|message| i64::try_from(message.queue_offset).is_ok_and(|offset| offset < end));
        let (next, bounds) = (header.next_begin_offset, (header.min_offset, header.max_offset));
        Ok(Pulled { address, code, next, messages, bounds })
    }

    /// Like [`Self::pull`], without decoding. The broker waits for a message for up to `hold`, and can return some beyond `offsets`.
    pub(crate) async fn pull_records(
        &self,
        session: &Session,
        Range { start: at, end }: Range<i64>,
        expression: &str,
        hold: Duration,
    ) -> Result<(String, response::Pulled)> {
        let count = BATCH.min(i32::try_from(end.saturating_sub(at)).unwrap_or(BATCH));
        let mut header =
            PullMessageRequestHeader::at(GROUP, &self.name.topic, self.name.queue_id, at, count, expression);
        if !hold.is_zero() {
            header.sys_flag |= PullMessageRequestHeader::SUSPEND;
            header.suspend_timeout_millis = hold.as_millis().try_into()?;
        }
        let (address, pulled) =
            session.ask_group(&self.brokers, &request::pull_message(&header).physical()).await?;
        let next = pulled.header.next_begin_offset;
        // Callers loop until `end`.
        if next <= at && matches!(pulled.code, ResponseCode::Success | ResponseCode::PullRetryImmediately) {
            bail!("pull made no progress: {address} returned next offset {next} for offset {at}");
        }
        Ok((address, pulled))
    }
}

/// Formats a queue like Java's `MessageQueue.toString`.
pub(crate) fn describe(queue: &MessageQueue) -> String {
    format!(
        "MessageQueue [topic={}, brokerName={}, queueId={}]",
        queue.topic, queue.broker_name, queue.queue_id
    )
}
