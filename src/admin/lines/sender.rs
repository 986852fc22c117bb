//! Sends many messages at once, and keeps the order of each queue.

use std::collections::BTreeMap;

use anyhow::Result;
use futures_util::future::join_all;
use quorate_base::message::{PROPERTIES_MAX, key};
use quorate_base::model::{MessageQueue, Topic};
use quorate_protocol::remoting::ResponseCode;

use super::target::retry;
use crate::client::{Session, is_refused, master};
use crate::ops::send::{Outgoing, Sent, choose, writable_queues};
use crate::ops::window::pipelined;

/// A larger message is sent alone.
const BATCH_BYTES: usize = 512 << 10;
/// A bound on what a message needs beside its body and its properties.
const OVERHEAD_BYTES: usize = 128;
const SCHEDULED_IN_FLIGHT: usize = 512;
/// Brokers apply these properties only to a message that is sent alone.
const SCHEDULING: [&str; 5] =
    [key::DELAY, key::TIMER_DELAY_SEC, key::TIMER_DELAY_MS, key::TIMER_DELIVER_MS, key::START_DELIVER_TIME];
const ROUTING: [&str; 4] = [key::TRAN_MSG, key::LITE_TOPIC, key::PRIORITY, key::INNER_MULTI_DISPATCH];

pub(super) struct Sender {
    session: Session,
    /// Has all that the messages share.
    template: Outgoing,
    /// Sorted, each with the address of its master.
    queues: Vec<(MessageQueue, String)>,
    /// The queue of the messages without a key.
    chosen: usize,
}

/// The results of some messages, in their order. A queue stops at its first error, and the others continue.
pub(super) struct Outcome {
    pub(super) sent: Vec<Option<Sent>>,
    pub(super) error: Option<anyhow::Error>,
}

impl Sender {
    pub(super) async fn new(session: Session, topic: &Topic, template: Outgoing) -> Result<Self> {
        let (mut queues, chosen) = retry(async |_| {
            let queues = writable_queues(&session, topic).await?;
            Ok((queues.clone(), choose(queues, topic)?))
        })
        .await?;
        queues.sort();
        Ok(Self { session, template, chosen: queues.binary_search(&chosen).unwrap_or(0), queues })
    }

    /// Sends bodies, each with its key.
    pub(super) async fn send(
        &mut self,
        messages: impl Iterator<Item = (Option<String>, Vec<u8>)>,
    ) -> Outcome {
        let mut lanes: BTreeMap<usize, (Vec<usize>, Vec<Outgoing>)> = BTreeMap::new();
        let mut outcome = Outcome { sent: Vec::new(), error: None };
        for (keys, body) in messages {
            let at = keys
                .as_ref()
                .map_or(self.chosen, |keys| crc32fast::hash(keys.as_bytes()) as usize % self.queues.len());
            let mut message = Outgoing { body, ..self.template.clone() };
            message.properties.extend(keys.map(|keys| (key::KEYS.to_owned(), keys)));
            message.assign_id();
            let (numbers, messages) = lanes.entry(at).or_default();
            numbers.push(outcome.sent.len());
            messages.push(message);
            outcome.sent.push(None);
        }
        let results = join_all(lanes.iter().map(|(at, (_, messages))| self.send_to(*at, messages))).await;
        for ((at, (numbers, _)), lane) in lanes.into_iter().zip(results) {
            if let Some(last) = lane.sent.iter().flatten().next_back() {
                self.queues[at].1.clone_from(&last.address);
            }
            numbers.into_iter().zip(lane.sent).for_each(|(number, sent)| outcome.sent[number] = sent);
            outcome.error = outcome.error.or(lane.error);
        }
        outcome
    }

    async fn send_to(&self, at: usize, mut rest: &[Outgoing]) -> Outcome {
        let (queue, mut address) = self.queues[at].clone();
        let has_any = |names: &[&str]| names.iter().any(|name| self.template.properties.contains_key(*name));
        // One request in flight keeps the order, whichever fails. Scheduled messages have the order of their times.
        let (mut count_max, in_flight) = match (has_any(&ROUTING), has_any(&SCHEDULING)) {
            (true, _) => (1, 1),
            (false, true) => (1, SCHEDULED_IN_FLIGHT),
            (false, false) => (usize::MAX, 1),
        };
        let mut outcome = Outcome { sent: Vec::new(), error: None };
        while !rest.is_empty() && outcome.error.is_none() {
            let size = batch_size(rest).min(count_max);
            let requests = rest.chunks(size).take(in_flight);
            for result in
                pipelined(requests.map(|messages| self.request(messages, &queue, address.clone()))).await
            {
                match result {
                    Ok(sent) => {
                        address.clone_from(&sent[0].address);
                        outcome.sent.extend(sent.into_iter().map(Some));
                    }
                    // The batch is too large for this broker, or one of its messages is invalid.
                    Err(error) if size > 1 && is_refused(&error, ResponseCode::MessageIllegal) => {
                        count_max = size / 2;
                        continue;
                    }
                    Err(error) => {
                        outcome.sent.extend(std::iter::repeat_with(|| None).take(size));
                        outcome.error.get_or_insert(error);
                    }
                }
                rest = &rest[size..];
            }
        }
        outcome
    }

    async fn request(
        &self,
        messages: &[Outgoing],
        queue: &MessageQueue,
        mut address: String,
    ) -> Result<Vec<Sent>> {
        retry(async |is_repeat| {
            if is_repeat {
                address = master(&self.session.group_named(&queue.broker_name).await?)?.to_owned();
            }
            Outgoing::send_together(messages, &self.session, (queue, &address), true).await
        })
        .await
    }
}

/// Returns how many of the first messages fit in a batch, which is at least one.
fn batch_size(messages: &[Outgoing]) -> usize {
    let mut bytes = 0;
    let fits = |message: &&Outgoing| {
        let properties =
            message.properties.iter().map(|(name, value)| name.len() + value.len() + 2).sum::<usize>()
                + OVERHEAD_BYTES;
        bytes += message.body.len() + properties;
        bytes <= BATCH_BYTES && properties <= PROPERTIES_MAX
    };
    messages.iter().take_while(fits).count().max(1)
}
