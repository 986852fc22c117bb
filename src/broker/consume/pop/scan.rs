//! One scan of the queues of a pop: their order, and the messages that they contribute to the response.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::read::offsets_of;
use super::receipt::{Handle, Infos, Retry};
use super::state::Pop;
use super::take::{Scan, Step, Taken};
use super::validation::PopRequest;
use crate::broker::consume::numbers::signed;
use crate::broker::error::Error;
use crate::broker::stats::Got;
use crate::message::{EncodeError, Message, Properties, Record, encode_record, key, patch_record};
use crate::model::{QueueId, Topic, TopicConfig};

/// The result of one scan of the queues.
#[derive(Debug, Default)]
pub(super) struct Popped {
    pub(super) infos: Infos,
    pub(super) bodies: Vec<Bytes>,
    /// The number of remaining messages.
    pub(super) rest: i64,
    /// Which held pops to wake for them: those of one queue, or any.
    pub(super) left_for: BTreeSet<Option<QueueId>>,
    /// When the first blocked queue becomes available.
    pub(super) open_ms: Option<i64>,
    /// More messages follow those that the filter skipped.
    pub(super) has_more: bool,
}

impl Pop {
    /// Scans the queues and delivers what they have.
    pub(super) async fn scan(&self, request: &PopRequest) -> Result<(Scan, Popped), Error> {
        let permit = self.context.replication.permit()?;
        let revive = if request.order {
            None
        } else {
            let topic = self.revive_topic().await?;
            let id = self.pops.fetch_add(1, Ordering::Relaxed) % topic.read_queue_nums.max(1);
            Some((topic.topic_name.clone(), QueueId(id)))
        };
        // Ordered queues correct for clock steps themselves (`order.rs`).
        let pop_time =
            if request.order { self.context.clock.now_ms() } else { self.context.delivery_now_ms() };
        let scan = Scan { permit, pop_time, revive };
        let mut popped = Popped::default();
        let mut taken: Vec<Taken> = Vec::new();
        let mut failed = None;
        for (topic, queue_id) in self.queues(request) {
            let room = request.count_max - taken.iter().map(|taken| taken.read.records.len()).sum::<usize>();
            let left_for = request.queue_id.filter(|_| topic == request.topic.topic_name);
            let rest = match self.take(request, &scan, topic, queue_id, room).await {
                Ok(Step::Taken(one)) => {
                    let rest = signed(one.read.max.0.saturating_sub(one.read.next.0));
                    taken.push(*one);
                    rest
                }
                Ok(Step::Nothing { rest }) => rest,
                Ok(Step::Skipped { rest }) => {
                    popped.has_more = true;
                    rest
                }
                Ok(Step::Blocked { until_ms }) => {
                    popped.open_ms = Some(popped.open_ms.map_or(until_ms, |open_ms| open_ms.min(until_ms)));
                    0
                }
                Err(error) => {
                    failed = Some(error);
                    break;
                }
            };
            popped.rest += rest;
            if rest > 0 {
                popped.left_for.insert(left_for);
            }
        }
        for taken in taken {
            if let Err(error) = self.deliver(request, &scan, taken, &mut popped).await {
                // A request that may have had an effect must not be forwarded.
                failed = failed.filter(|before| !before.is_not_leader()).or(Some(error));
            }
        }
        match failed {
            Some(error) if popped.bodies.is_empty() => Err(error),
            _ => Ok((scan, popped)),
        }
    }

    /// Returns the queues in scan order. The retry topic comes first with a configured probability.
    fn queues(&self, request: &PopRequest) -> Vec<(Topic, QueueId)> {
        let config = self.context.config();
        let random = self.context.random.below(100);
        let by_priority = random < request.by_priority;
        let retry_first = random
            < if by_priority {
                config.pop_from_retry_probability_for_priority
            } else {
                config.pop_from_retry_probability
            };
        let written = Retry::written(config.enable_retry_topic_v2);
        let from_v1 = written == Retry::V2 && config.retrieve_message_from_pop_retry_topic_v1;
        // A response draws from only one retry topic, because its offset fields cannot tell the two apart.
        let retry = if from_v1 && random.is_multiple_of(2) { Retry::V1 } else { written };
        let retry = retry.topic(&request.topic.topic_name, &request.group);
        let retry = self.context.metadata.topics().get(&retry).filter(|_| !request.order);
        let all = |topic: &TopicConfig| {
            let (name, queues) = (topic.topic_name.clone(), topic.read_queue_nums);
            let ascending = config.priority_order_asc;
            let queue = move |number: u32| match (by_priority, ascending) {
                (false, _) => (number + random) % queues,
                (true, true) => queues - 1 - number,
                (true, false) => number,
            };
            (0..queues).map(move |number| (name.clone(), QueueId(queue(number)))).collect::<Vec<_>>()
        };
        let own = match request.queue_id {
            Some(id) => vec![(request.topic.topic_name.clone(), id)],
            None => all(&request.topic),
        };
        let retry = retry.map(|topic| all(&topic)).unwrap_or_default();
        if retry_first { [retry, own].concat() } else { [own, retry].concat() }
    }

    /// Waits until the delivery is committed, and adds its messages to the response.
    async fn deliver(
        &self,
        request: &PopRequest,
        scan: &Scan,
        taken: Taken,
        popped: &mut Popped,
    ) -> Result<(), Error> {
        let Taken { locked, start, read, counts } = taken;
        let locked = locked.committed().await?;
        let key = locked.key().clone();
        popped.infos.add(&key.topic, key.queue_id.0, start, &offsets_of(&read)?);
        if !counts.is_empty() {
            let separator = if popped.infos.counts.is_empty() { "" } else { ";" };
            popped.infos.counts.extend([separator, counts.as_str()]);
        }
        let got =
            Got { queue_id: key.queue_id, count: read.records.len(), bytes: read.bytes, next: read.next };
        self.stats.got(&key.group, &key.topic, got);
        let as_stored = self.context.config().pop_response_return_actual_retry_topic;
        if as_stored || Retry::of(&key.topic) == Retry::No || key.topic == request.topic.topic_name {
            popped.bodies.extend(read.records);
            return Ok(());
        }
        for bytes in &read.records {
            let handle = Handle {
                start: signed(start),
                pop_time: scan.pop_time,
                invisible_time: request.invisible_time,
                revive_qid: scan.revive_qid(),
                retry: Retry::of(&key.topic),
                broker_name: self.context.config().broker_name.clone(),
                queue_id: i32::try_from(key.queue_id.0).unwrap_or(i32::MAX),
                offset: 0,
            };
            popped.bodies.push(with_origin_topic(bytes, &request.topic.topic_name, handle)?);
        }
        Ok(())
    }
}

/// Rewrites a retry message to the topic that the client knows, and adds its receipt handle.
///
/// If the handle does not fit the properties, the message is unchanged and the client builds the handle, as with
/// `popResponseReturnActualRetryTopic`.
fn with_origin_topic(bytes: &Bytes, topic: &Topic, handle: Handle) -> Result<Bytes, Error> {
    let record = Record::decode(bytes).map_err(|error| Error::System(error.to_string()))?;
    let mut properties = Properties::new(record.properties);
    if properties.get(key::POP_CK).is_none() {
        let handle = Handle { offset: signed(record.queue_offset.0), ..handle };
        properties.set(key::POP_CK, &handle.to_string());
    }
    let message = Message {
        topic: topic.as_str(),
        prepared_transaction_offset: record.prepared_transaction_offset,
        properties: properties.as_str(),
        ..record.to_message()
    };
    let mut out = Vec::new();
    match encode_record(&message, &mut out) {
        Err(EncodeError::Properties(_)) => return Ok(bytes.clone()),
        done => done.map_err(|error| Error::System(error.to_string()))?,
    };
    patch_record(&mut out, record.queue_offset, record.physical_offset, record.store_timestamp);
    Ok(out.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_without_room_for_its_handle_stays_as_it_is() {
        let properties = format!("k\u{1}{}\u{2}", "v".repeat(32_750));
        let mut stored = Vec::new();
        encode_record(&Message::plain("%RETRY%G_T", 0, "m", &properties), &mut stored).unwrap();
        let stored = Bytes::from(stored);
        let handle = Handle::parse("0 1700000000000 60000 0 1 broker-a 0 0").unwrap();
        assert_eq!(with_origin_topic(&stored, &Topic::new("T"), handle).unwrap(), stored);
    }
}
