//! Receives messages as a member of a consumer group. It pops, so members need no rebalance.

use anyhow::{Context, Result};
use quorate_base::env::Clock;
use quorate_base::message::key;
use quorate_base::model::{Group, Topic};
use quorate_client::request;
use quorate_client::response::WithBody;
use quorate_protocol::remoting::body::BrokerData;
use quorate_protocol::remoting::header::{
    AckMessageRequestHeader, PopMessageRequestHeader, PopMessageResponseHeader,
};

use super::target::retry;
use crate::client::Session;
use crate::ops::record::Stored;

/// After this time, the group receives a message again that a member has not acknowledged.
const INVISIBLE_MS: i64 = 30_000;
const BATCH: u64 = 16;

pub(super) struct Member<'a> {
    pub(super) session: &'a Session,
    pub(super) group: Group,
    pub(super) topic: &'a Topic,
    pub(super) tags: &'a str,
    /// Applies to the queues in which the group has no offset.
    pub(super) starts_at_end: bool,
}

impl Member<'_> {
    /// Returns at most `count` messages of a broker group, each with its acknowledgement.
    pub(super) async fn pop(
        &self,
        brokers: &BrokerData,
        count: u64,
    ) -> Result<Vec<(Stored, AckMessageRequestHeader)>> {
        let request = request::pop_message(&PopMessageRequestHeader {
            consumer_group: self.group.clone(),
            topic: self.topic.clone(),
            queue_id: -1,
            max_msg_nums: i32::try_from(count.min(BATCH))?,
            invisible_time: INVISIBLE_MS,
            poll_time: 0,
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
        let with_ack = |message: Stored| {
            let ack = self.ack_of(&message, &header, &brokers.broker_name);
            Ok((message, ack.context("the broker returned a message without a receipt")?))
        };
        Stored::decode_all(&body)?.into_iter().map(with_ack).collect()
    }

    /// A receipt is `START POP_TIME INVISIBLE REVIVE_QUEUE RETRY_FLAG BROKER QUEUE OFFSET`. Only retries come with theirs.
    fn ack_of(
        &self,
        message: &Stored,
        header: &PopMessageResponseHeader,
        broker_name: &str,
    ) -> Option<AckMessageRequestHeader> {
        let PopMessageResponseHeader { pop_time, invisible_time, revive_qid, start_offset_info, .. } = header;
        let (id, offset) = (message.queue_id, message.queue_offset);
        let receipt = message.property(key::POP_CK).map(str::to_owned).or_else(|| {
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

    pub(super) async fn ack(&self, brokers: &BrokerData, ack: &AckMessageRequestHeader) -> Result<()> {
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
