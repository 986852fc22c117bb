//! Resets the offsets of a consumer group. Returns typed results and prints nothing.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use futures_util::future::try_join_all;
use quorate_base::model::{Group, MessageQueue, Topic};
use quorate_client::{Request, request};
use quorate_protocol::remoting::ResponseCode;
use quorate_protocol::remoting::body::{BrokerData, MessageModel, ResetOffsetBody, TopicRouteData};
use quorate_protocol::remoting::header::{
    QueryConsumerOffsetRequestHeader, ResetOffsetRequestHeader, UpdateConsumerOffsetRequestHeader,
};
use serde::Serialize;

use super::broker::settings;
use super::consumers::{connections, connections_in, consume_stats_in};
use super::queue::Queue;
use crate::client::{Session, is_refused, master, only, require_up};

/// Where a group continues after a reset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Position {
    /// At the first message stored at or after this time, in Unix milliseconds.
    Time(i64),
    /// After the last message.
    End,
}

/// A reset of one group in one topic.
#[derive(Debug, Clone)]
pub(crate) struct Reset {
    pub(crate) group: Group,
    pub(crate) topic: Topic,
    pub(crate) position: Position,
    /// Whether offsets may move forward, which skips messages.
    pub(crate) may_skip: bool,
}

/// The result of a reset. Broker groups are independent, so some may have failed.
#[derive(Debug, Default)]
pub(crate) struct ResetOffsets {
    /// The new offset of each queue.
    pub(crate) offsets: BTreeMap<MessageQueue, i64>,
    /// One error per broker group that was not reset completely.
    pub(crate) failures: Vec<anyhow::Error>,
    /// The connected consumers broadcast, so each has offsets of its own.
    pub(crate) broadcasts: bool,
}

/// What a reset would do in one queue.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Move {
    #[serde(flatten)]
    pub(crate) queue: MessageQueue,
    /// The first retained message that the group has not consumed.
    pub(crate) from: i64,
    pub(crate) to: i64,
}

impl Move {
    /// Returns how many messages the group skips, and how many it receives again.
    pub(crate) fn totals(moves: &[Self]) -> (i64, i64) {
        let sum = |sign: i64| moves.iter().map(|one| ((one.to - one.from) * sign).max(0)).sum();
        (sum(1), sum(-1))
    }
}

/// Returns what copying the offsets of `source` to `destination` would do, and changes nothing.
pub(crate) async fn preview_clone(
    session: &Session,
    topic: &Topic,
    source: &Group,
    destination: &Group,
) -> Result<Vec<Move>> {
    let mut moves = Vec::new();
    for brokers in &session.whole_route(topic).await?.broker_datas {
        let before = offsets(session, brokers, destination, topic).await?;
        for (id, to) in offsets(session, brokers, source, topic).await? {
            let queue = Queue::new(brokers, topic, id);
            let first = queue.bounds(session, None, None).await?.0;
            let from = before.get(&id).map_or(first, |committed| first.max(*committed));
            moves.push(Move { queue: queue.name, from, to: to.max(first) });
        }
    }
    Ok(moves)
}

/// Returns the queues that a reset of the whole topic covers.
async fn queues(session: &Session, topic: &Topic, route_of: &Topic) -> Result<Vec<Queue>> {
    let (route, mut queues) = (session.whole_route(route_of).await?, Vec::new());
    for brokers in &route.broker_datas {
        require_up(brokers)?;
        let count = queue_count(session, topic, (route_of, &route), brokers).await?;
        queues.extend((0..count.cast_signed()).map(|id| Queue::new(brokers, topic, id)));
    }
    Ok(queues)
}

/// Returns the read queues of a topic in one broker group. The route of a cluster has the counts of another topic.
async fn queue_count(
    session: &Session,
    topic: &Topic,
    (route_of, route): (&Topic, &TopicRouteData),
    brokers: &BrokerData,
) -> Result<u32> {
    if topic.is_light() {
        return Ok(1);
    }
    if route_of != topic {
        return Ok(super::topic::config(session, brokers, topic).await?.read_queue_nums);
    }
    let data = route.queue_datas.iter().find(|data| data.broker_name == brokers.broker_name);
    Ok(data.map_or(0, |data| data.read_queue_nums))
}

/// Returns a group's offsets by queue ID, with 0 if it has none.
async fn offsets(
    session: &Session,
    brokers: &BrokerData,
    group: &Group,
    topic: &Topic,
) -> Result<BTreeMap<i32, i64>> {
    let queues = consume_stats_in(session, brokers, group, Some(topic)).await?.offset_table.into_iter();
    let of_topic = queues.filter(|(queue, _)| queue.topic == *topic);
    Ok(of_topic.map(|(queue, offsets)| (queue.queue_id, offsets.consumer_offset)).collect())
}

impl Reset {
    /// Returns what [`Self::apply`] would do now, and changes nothing. Fails unless every queue can be read.
    pub(crate) async fn preview(&self, session: &Session, route_of: Option<&Topic>) -> Result<Vec<Move>> {
        const CONCURRENT_QUEUES_MAX: usize = 16;
        let queues = queues(session, &self.topic, route_of.unwrap_or(&self.topic)).await?;
        let mut moves = Vec::new();
        for of_group in queues.chunk_by(|one, next| one.name.broker_name == next.name.broker_name) {
            let offsets = offsets(session, &of_group[0].brokers, &self.group, &self.topic).await?;
            for batch in of_group.chunks(CONCURRENT_QUEUES_MAX) {
                moves.extend(
                    try_join_all(batch.iter().map(|queue| self.plan(session, queue, &offsets, None))).await?,
                );
            }
        }
        Ok(moves)
    }

    /// Like [`Self::preview`], for [`Self::apply_to_queue`].
    pub(crate) async fn preview_queue(
        &self,
        session: &Session,
        address: &str,
        queue_id: i32,
        offset: Option<i64>,
    ) -> Result<Move> {
        let brokers = BrokerData { broker_name: address.to_owned(), ..only(address) };
        let offsets = offsets(session, &brokers, &self.group, &self.topic).await?;
        self.plan(session, &Queue::new(&brokers, &self.topic, queue_id), &offsets, offset).await
    }

    async fn plan(
        &self,
        session: &Session,
        queue: &Queue,
        offsets: &BTreeMap<i32, i64>,
        offset: Option<i64>,
    ) -> Result<Move> {
        let (first, end) = queue.bounds(session, None, None).await?;
        let from = offsets.get(&queue.name.queue_id).map_or(first, |committed| first.max(*committed));
        let target = match offset {
            Some(offset) => offset,
            None => self.target(session, queue).await?,
        };
        let to = if self.may_skip { target } else { target.min(from) };
        if offset.is_some() && !(first..=end + 1).contains(&to) {
            bail!("offset {to} is not in the queue's range, {first} to {end}");
        }
        Ok(Move { queue: queue.name.clone(), from, to })
    }

    /// Resets all queues of the topic, whether the group is online or not. `route_of` is the topic itself, or the
    /// parent topic or cluster of a light message queue.
    pub(crate) async fn apply(&self, session: &Session, route_of: &Topic) -> Result<ResetOffsets> {
        let route = session.whole_route(route_of).await?;
        let mut result = ResetOffsets::default();
        for brokers in &route.broker_datas {
            let queues = queue_count(session, &self.topic, (route_of, &route), brokers);
            match self.apply_on(session, brokers, queues).await {
                Ok(offsets) => {
                    result.offsets.extend(offsets);
                    let consumers = connections_in(session, brokers, &self.group).await;
                    result.broadcasts |= consumers
                        .is_ok_and(|(_, consumers)| consumers.message_model == MessageModel::Broadcasting);
                }
                Err(error) => result.failures.push(error),
            }
        }
        Ok(result)
    }

    /// Resets one queue on the broker at `address` to `offset`, or else to the position. Returns the new offset.
    pub(crate) async fn apply_to_queue(
        &self,
        session: &Session,
        address: &str,
        queue_id: i32,
        offset: Option<i64>,
    ) -> Result<i64> {
        let queue = Queue::new(&only(address), &self.topic, queue_id);
        let mut offset = match offset {
            Some(offset) => offset,
            None => self.target(session, &queue).await?,
        };
        if !self.may_skip {
            offset = offset.min(self.committed(session, address, queue_id).await?);
        }
        // Without server-side resets, a broker ignores the queue ID and would reset every queue.
        let config = settings(session, address).await?;
        if config.get("useServerSideResetOffset").is_some_and(|value| value == "true") {
            session.ask(address, self.request(Some((queue_id, offset))).ignoring_value()).await?;
            return Ok(offset);
        }
        match connections(session, &self.group, Some(address)).await {
            Err(error) if is_refused(&error, ResponseCode::ConsumerNotOnline) => {}
            Err(error) => return Err(error),
            Ok(_) => bail!(
                "cannot reset single queues while group {} is online, because {address} has \
                 useServerSideResetOffset=false; stop the consumers first",
                self.group
            ),
        }
        // After a restore, a broker rejects the commit of a connection that has not queried the offset.
        self.committed(session, address, queue_id).await?;
        self.commit(session, address, queue_id, offset).await?;
        Ok(offset)
    }

    async fn apply_on(
        &self,
        session: &Session,
        brokers: &BrokerData,
        queues: impl Future<Output = Result<u32>>,
    ) -> Result<Vec<(MessageQueue, i64)>> {
        let address = master(brokers)?;
        // A server-side reset of a whole topic always may skip.
        if self.may_skip {
            match session.ask(address, self.request(None)).await {
                Ok(body) => return Ok(body.offset_table.into_iter().collect()),
                Err(error) if is_refused(&error, ResponseCode::ConsumerNotOnline) => {}
                Err(error) => return Err(error),
            }
        }
        try_join_all((0..queues.await?.cast_signed()).map(|id| async move {
            let offset = self.apply_to_queue(session, address, id, None).await?;
            Ok((Queue::new(brokers, &self.topic, id).name, offset))
        }))
        .await
    }

    async fn target(&self, session: &Session, queue: &Queue) -> Result<i64> {
        match self.position {
            Position::Time(time) => queue.offset_at(session, time).await,
            Position::End => queue.max_offset(session).await,
        }
    }

    /// Returns the committed offset, or the first offset of the queue if there is none.
    async fn committed(&self, session: &Session, address: &str, queue_id: i32) -> Result<i64> {
        let header = QueryConsumerOffsetRequestHeader {
            consumer_group: self.group.clone(),
            topic: self.topic.clone(),
            queue_id,
            set_zero_if_not_found: None,
        };
        match session.ask(address, request::query_consumer_offset(&header).physical()).await {
            Ok(committed) => Ok(committed.offset),
            Err(error) if is_refused(&error, ResponseCode::QueryNotFound) => {
                let queue = Queue::new(&only(address), &self.topic, queue_id);
                Ok(queue.bounds(session, None, None).await?.0)
            }
            Err(error) => Err(error),
        }
    }

    async fn commit(&self, session: &Session, address: &str, queue_id: i32, offset: i64) -> Result<()> {
        let header = UpdateConsumerOffsetRequestHeader {
            consumer_group: self.group.clone(),
            topic: self.topic.clone(),
            queue_id,
            commit_offset: offset,
        };
        session.ask(address, request::update_consumer_offset(&header).physical()).await
    }

    fn request(&self, queue: Option<(i32, i64)>) -> Request<ResetOffsetBody> {
        let header = ResetOffsetRequestHeader {
            topic: self.topic.clone(),
            group: self.group.clone(),
            queue_id: Some(queue.map_or(-1, |(id, _)| id)),
            offset: queue.map(|(_, offset)| offset),
            timestamp: match self.position {
                // Brokers take a negative time for the end of the queue.
                Position::Time(time) => time.max(0),
                Position::End => -1,
            },
            is_force: self.may_skip,
        };
        request::invoke_broker_to_reset_offset(&header)
    }
}
