//! Recognizes a send that is already stored, and rebuilds its first result from the records.

use std::sync::Arc;

use bytes::Bytes;
use quorate_base::message::{BatchMessage, Properties, PropertiesRef, Record, crc32, decode_batch, key};
use quorate_base::model::{QueueId, Topic, system_topic};
use quorate_config::BrokerConfig;
use quorate_protocol::remoting::header::SendFields;
use quorate_store::{Appended, SendKey, SendMark};

use super::original::{self, queue_in};
use super::request::SendRequest;
use super::result::{Receipt, SendResult, SendStatus};
use crate::clients::idempotence::{Attempt, Claimed, Idempotence};
use crate::context::{Context, ha};
use crate::deferred::state::Deferred;
use crate::deferred::timer;
use crate::deferred::transaction::Transactions;
use crate::error::Error;

/// Returns `None` if the send cannot be deduplicated.
pub(super) async fn claim(
    deferred: &Deferred,
    transactions: &Transactions,
    idempotence: &Arc<Idempotence>,
    config: &BrokerConfig,
    request: &SendRequest<'_>,
) -> Result<Option<Claimed>, Error> {
    let SendRequest { header, body, .. } = request;
    let single = [BatchMessage { flag: header.flag, body, properties: request.properties().0 }];
    // A malformed batch is rejected later.
    let batch = request.is_batch().then(|| decode_batch(body).unwrap_or_default());
    let messages = batch.as_deref().unwrap_or(&single);
    let Some(mut attempt) = messages.first().and_then(|first| attempt(config, request, first)) else {
        return Ok(None);
    };
    let is_message = |number: usize, record: &Record<'_>| stores(record, &header.topic, &messages[number]);
    loop {
        let claimed = idempotence.claim(attempt, messages.len(), is_message).await?;
        let Claimed::Stored(records) = &claimed else { return Ok(Some(claimed)) };
        let first = Record::decode(&records[0]).map_err(|error| Error::System(error.to_string()))?;
        // The same request gets the same result, whatever has happened to its message since.
        let mark = SendMark::decode(first.prepared_transaction_offset);
        let is_same_request = request.attempt.zip(mark).is_some_and(|(by_id, mark)| {
            // A replay can arrive before or after its original.
            let is_replayed = by_id.replay_age.is_some() || mark.is_replay;
            mark.key == by_id.key || (is_replayed && first.born_timestamp == header.born_timestamp)
        });
        if is_same_request || original::stands(deferred, transactions, &header.topic, &first).await? {
            return Ok(Some(claimed));
        }
        attempt.void_until = Some(first.physical_offset);
    }
}

/// Chooses the keys. The content takes precedence, because a client's own retry gets a new ID from the gateway.
fn attempt(config: &BrokerConfig, request: &SendRequest<'_>, first: &BatchMessage<'_>) -> Option<Attempt> {
    match request.attempt {
        by_id if config.enable_idempotent_send => {
            let Some(key) = content_key(request, first) else { return by_id };
            Some(Attempt {
                key,
                alias: by_id.map(|by_id| by_id.key),
                replay_age: by_id.and_then(|by_id| by_id.replay_age),
                message_id: unique_key(request, first)
                    .map(|id| SendKey::of(&[request.header.topic.as_str().as_bytes(), id.as_bytes()])),
                void_until: None,
            })
        }
        // `enableIdempotentSend` may have been set during the first attempt.
        Some(by_id) if by_id.replay_age.is_some() => {
            Some(Attempt { alias: content_key(request, first), ..by_id })
        }
        by_id => by_id,
    }
}

/// Hashes what is equal in all retries of a message. Clients change the queue, the born time and the order of properties.
/// Without a unique key, a retry is indistinguishable from a new message.
fn content_key(request: &SendRequest<'_>, first: &BatchMessage<'_>) -> Option<SendKey> {
    let SendFields { producer_group, topic, flag, sys_flag, reconsume_times, .. } = &request.header;
    unique_key(request, first)?;
    let fixed = SendKey::of(&[
        producer_group.as_bytes(),
        topic.as_str().as_bytes(),
        &flag.to_be_bytes(),
        &sys_flag.to_be_bytes(),
        &reconsume_times.unwrap_or(0).to_be_bytes(),
        &crc32(&request.body).to_be_bytes(),
    ]);
    let properties =
        request.properties().iter().map(|(name, value)| SendKey::of(&[name.as_bytes(), value.as_bytes()]));
    Some(properties.fold(fixed, SendKey::with))
}

fn unique_key<'a>(request: &'a SendRequest<'_>, first: &BatchMessage<'a>) -> Option<&'a str> {
    request.properties().get(key::UNIQ_KEY).or_else(|| PropertiesRef(first.properties).get(key::UNIQ_KEY))
}

/// Returns whether `record` stores `message`. This rules out a collision of keys.
fn stores(record: &Record<'_>, topic: &Topic, message: &BatchMessage<'_>) -> bool {
    let names = [key::UNIQ_KEY, key::TAGS, key::KEYS];
    let (sent, stored) =
        (PropertiesRef(message.properties).get_all(names), record.properties().get_all(names));
    record.body == message.body
        && record.flag == message.flag
        // The broker adds a unique key to a message that has none.
        && (sent[0].is_none() || sent[0] == stored[0])
        && sent[1..] == stored[1..]
        && queue_in(record, topic).is_some()
}

/// Returns the first result. Only the status can differ: the send waits for slaves again, which may have caught up.
pub(super) fn result(
    context: &Arc<Context>,
    request: &SendRequest<'_>,
    records: &[Bytes],
) -> Result<impl Future<Output = Result<SendResult, Error>> + use<>, Error> {
    let (config, topic) = (context.config(), &request.header.topic);
    let first = Record::decode(&records[0]).map_err(|error| Error::System(error.to_string()))?;
    let properties = if request.is_batch() { request.properties() } else { first.properties() };
    let has_handle = !request.is_batch() && first.topic != system_topic::TRANS_HALF;
    let receipt = Receipt {
        queue_id: queue_in(&first, topic).unwrap_or(QueueId(first.queue_id)),
        unique_key: properties.get(key::UNIQ_KEY).map(str::to_owned),
        recall_handle: timer::recall_handle(&config.broker_name, properties).filter(|_| has_handle),
    };
    let mut others = Vec::new();
    let mut bytes = 0;
    for record in records {
        bytes += u32::try_from(record.len()).unwrap_or(u32::MAX);
        others.push(bytes);
    }
    others.pop();
    let Record { queue_offset, physical_offset: position, store_timestamp, store_host, .. } = first;
    let appended = Appended { queue_offset, position, others, store_timestamp };
    let (context, waits) =
        (Arc::clone(context), request.waits(context, &Properties::new(request.properties().0)));
    Ok(async move {
        let end = position.plus(bytes.into());
        let status = if waits { ha::copied(&context, &config, end).await.into() } else { SendStatus::Ok };
        Ok(receipt.result(config, status, store_host, Some(&appended)))
    })
}
