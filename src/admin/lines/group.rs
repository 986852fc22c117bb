//! Receives messages as a member of a consumer group. It pops, so members need no rebalance.

use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use futures_util::future::try_join_all;
use quorate_base::env::Clock;
use quorate_base::message::{Record, key, records};
use quorate_base::model::{Group, Topic};
use quorate_client::request;
use quorate_client::response::WithBody;
use quorate_protocol::remoting::body::BrokerData;
use quorate_protocol::remoting::header::{
    AckMessageRequestHeader, PopMessageRequestHeader, PopMessageResponseHeader,
};

use super::target::retry;
use crate::client::Session;
use crate::ops::window::pipelined;

/// After this time, the group receives a message again that a member has not acknowledged.
const INVISIBLE_MS: i64 = 30_000;
/// The most that brokers return for one request.
const BATCH: u64 = 32;

/// A record and its acknowledgement.
type Popped = (Bytes, AckMessageRequestHeader);

pub(super) struct Member<'a> {
    pub(super) session: &'a Session,
    pub(super) group: Group,
    pub(super) topic: &'a Topic,
    pub(super) tags: &'a str,
    /// Applies to the queues in which the group has no offset.
    pub(super) starts_at_end: bool,
}

impl Member<'_> {
    /// Returns at most `count` messages of a broker group. The broker waits for the first one for up to `hold`.
    pub(super) async fn pop(&self, brokers: &BrokerData, count: u64, hold: Duration) -> Result<Vec<Popped>> {
        if !hold.is_zero() {
            return self.pop_batch(brokers, count, hold).await;
        }
        let rests = (1..=count).rev().step_by(BATCH as usize);
        let (mut popped, mut failure) = (Vec::new(), None);
        for result in pipelined(rests.map(|rest| self.pop_batch(brokers, rest, hold))).await {
            match result {
                Ok(mut batch) => popped.append(&mut batch),
                Err(error) => failure = Some(error),
            }
        }
        // Concurrent requests reach a queue in any order.
        popped.sort_by_key(|(_, ack)| (ack.queue_id, ack.offset));
        // The messages of the other requests would stay invisible.
        failure.filter(|_| popped.is_empty()).map_or(Ok(popped), Err)
    }

    async fn pop_batch(&self, brokers: &BrokerData, count: u64, hold: Duration) -> Result<Vec<Popped>> {
        let request = request::pop_message(&PopMessageRequestHeader {
            consumer_group: self.group.clone(),
            topic: self.topic.clone(),
            queue_id: -1,
            max_msg_nums: i32::try_from(count.min(BATCH))?,
            invisible_time: INVISIBLE_MS,
            poll_time: hold.as_millis().try_into()?,
            born_time: Clock::system().now_ms(),
            init_mode: self.starts_at_end.into(),
            exp_type: Some("TAG".into()),
            exp: Some(self.tags.into()),
            order: false,
            attempt_id: None,
        });
        let Some(WithBody { header, body }) = self.session.ask_group(brokers, &request).await?.1 else {
            return Ok(Vec::new());
        };
        let mut rest = body.clone();
        let with_ack = |record: Record<'_>| {
            let ack = self.ack_of(&record, &header, &brokers.broker_name);
            Ok((
                rest.split_to(record.total_size),
                ack.context("the broker returned a message without a receipt")?,
            ))
        };
        records(&body)
            .collect::<Result<Vec<_>, _>>()
            .context("decode a message")?
            .into_iter()
            .map(with_ack)
            .collect()
    }

    /// A receipt is `START POP_TIME INVISIBLE REVIVE_QUEUE RETRY_FLAG BROKER QUEUE OFFSET`. Only retries come with theirs.
    fn ack_of(
        &self,
        message: &Record<'_>,
        header: &PopMessageResponseHeader,
        broker_name: &str,
    ) -> Option<AckMessageRequestHeader> {
        let PopMessageResponseHeader { pop_time, invisible_time, revive_qid, start_offset_info, .. } = header;
        let (id, offset) = (message.queue_id, message.queue_offset);
        let receipt = message.properties().get(key::POP_CK).map(str::to_owned).or_else(|| {
            let start = start_offset_info
                .as_ref()?
                .split(';')
                .find_map(|part| part.strip_prefix(&format!("0 {id} ")))?;
            Some(format!("{start} {pop_time} {invisible_time} {revive_qid} 0 {broker_name} {id} {offset}"))
        })?;
        let [_, _, _, _, retry, _, id, offset] = Vec::from_iter(receipt.split(' '))[..] else { return None };
        let topic = match retry {
            "0" => self.topic.clone(),
            "1" => format!("%RETRY%{}_{}", self.group, self.topic).into(),
            _ => format!("%RETRY%{}+{}", self.group, self.topic).into(),
        };
        let (queue_id, offset) = (id.parse().ok()?, offset.parse().ok()?);
        Some(AckMessageRequestHeader {
            consumer_group: self.group.clone(),
            topic,
            queue_id,
            extra_info: receipt,
            offset,
            lite_topic: None,
        })
    }

    /// Brokers commit the acknowledgements that arrive together in one record.
    pub(super) async fn ack(
        &self,
        brokers: &BrokerData,
        acks: impl Iterator<Item = &AckMessageRequestHeader>,
    ) -> Result<()> {
        try_join_all(acks.map(|ack| self.ack_one(brokers, ack))).await.map(drop)
    }

    async fn ack_one(&self, brokers: &BrokerData, ack: &AckMessageRequestHeader) -> Result<()> {
        let request = request::ack_message(ack);
        retry(async |is_repeat| match is_repeat {
            true => {
                self.session.ask_group(&self.session.group_named(&brokers.broker_name).await?, &request).await
            }
            false => self.session.ask_group(brokers, &request).await,
        })
        .await
        .map(drop)
    }
}
