//! Finds the records of a message: in its topic, in the system topics where it waits, and among the retries of each group.

use std::sync::Arc;

use bytes::Bytes;
use quorate_base::message::{OffsetMessageId, Record, key};
use quorate_base::model::system_topic::{SCHEDULE, TIMER, TRANS_CHECK_MAX, TRANS_HALF};
use quorate_base::model::{Group, PhysicalOffset, Topic};
use quorate_protocol::remoting::header::{GetMessageHistoryRequestHeader, QueryMessageRequestHeader};
use quorate_store::IndexQuery;

use crate::consume::pop::{normal_topic, retry_topics};
use crate::context::requester::topic_of;
use crate::context::{Context, blocking};
use crate::error::Error;
use crate::manage::admin::Admin;
use crate::manage::query;

/// A key reports its newest messages.
const MESSAGES_MAX: usize = 16;
/// The most records that one lookup in the index returns. The delayed retries of all groups share a key.
const LOOKUP_MAX: usize = 4096;
const RENAMED_MAX: usize = 64;
const WAITING_IN: [&str; 4] = [TRANS_HALF, TRANS_CHECK_MAX, SCHEDULE, TIMER];

/// A message's ID, and its record if the index may lack that.
#[derive(Debug, Clone)]
pub(super) struct Found {
    id: String,
    record: Option<Bytes>,
}

pub(in crate::manage) fn decode(bytes: &[u8]) -> Result<Record<'_>, Error> {
    Record::decode(bytes).map_err(|error| Error::System(error.to_string()))
}

/// Returns the unique key of a record, or else its offset message ID.
pub(in crate::manage) fn id_of(record: &Record<'_>) -> String {
    let by_position =
        || OffsetMessageId { host: record.store_host, offset: record.physical_offset }.to_string();
    record.properties().get(key::UNIQ_KEY).map_or_else(by_position, str::to_owned)
}

/// Returns the messages that a request names. Without any, its key may still be the ID of retries or dead letters.
pub(super) async fn find(
    admin: &Arc<Admin>,
    header: &GetMessageHistoryRequestHeader,
) -> Result<Vec<Found>, Error> {
    let (context, GetMessageHistoryRequestHeader { topic, key, position }) =
        (Arc::clone(&admin.context), header.clone());
    let mut records = match position {
        Some(position) => Vec::from_iter(context.message_at(PhysicalOffset(position)).await?),
        None => blocking(move || Ok(in_all_forms(&context, &topic, &key, 4 * MESSAGES_MAX)?.0)).await?,
    };
    if records.is_empty() && position.is_none() {
        records = in_tier(admin, header).await?;
    }
    let mut found: Vec<Found> = Vec::new();
    for bytes in records.iter().rev() {
        let record = decode(bytes)?;
        let id = id_of(&record);
        if topic_of(&record) == header.topic.as_str() && found.iter().all(|known| known.id != id) {
            found.push(Found { id, record: Some(bytes.clone()) });
        }
    }
    found.truncate(MESSAGES_MAX);
    found.reverse();
    Ok(if found.is_empty() { vec![Found { id: header.key.clone(), record: None }] } else { found })
}

async fn in_tier(admin: &Arc<Admin>, header: &GetMessageHistoryRequestHeader) -> Result<Vec<Bytes>, Error> {
    let query = QueryMessageRequestHeader {
        topic: header.topic.clone(),
        key: header.key.clone(),
        max_num: i32::try_from(MESSAGES_MAX).unwrap_or(i32::MAX),
        begin_timestamp: 0,
        end_timestamp: i64::MAX,
        index_type: None,
        last_key: None,
    };
    Ok(query::by_key(Arc::clone(admin), query, false, false).await?.1)
}

/// Returns the records of a topic and of the system topics that have a key, oldest first, and whether those are all.
fn in_all_forms(
    context: &Context,
    topic: &Topic,
    key: &str,
    count_max: usize,
) -> Result<(Vec<Bytes>, bool), Error> {
    let topics =
        WAITING_IN.map(Topic::new).into_iter().filter(|system| system != topic).chain([topic.clone()]);
    indexed(context, topics, key, count_max)
}

/// Blocks on the disk.
fn indexed(
    context: &Context,
    topics: impl Iterator<Item = Topic>,
    key: &str,
    count_max: usize,
) -> Result<(Vec<Bytes>, bool), Error> {
    let (store, mut found, mut is_complete) = (context.store(), Vec::new(), true);
    for topic in topics {
        let query = IndexQuery { topic: &topic, key, count_max, begin_timestamp: 0, end_timestamp: i64::MAX };
        let positions = store.index().query(&query)?;
        is_complete &= positions.len() < count_max;
        for position in positions {
            let Some(bytes) = store.record_at(position)? else { continue };
            let record = decode(&bytes)?;
            if record.topic == topic.as_str() && query::has_key(&record, key) {
                found.push((position, bytes));
            }
        }
    }
    found.sort_by_key(|(position, _)| *position);
    found.dedup_by_key(|(position, _)| *position);
    Ok((found.into_iter().map(|(_, bytes)| bytes).collect(), is_complete))
}

/// The records of one message ID.
#[derive(Debug)]
pub(super) struct Records {
    pub(super) id: String,
    pub(super) topic: Topic,
    /// Those in the topic, and those that wait for it. Oldest first.
    pub(super) own: Vec<Bytes>,
    /// The retries of all groups that wait for their delay.
    delayed_retries: Vec<Bytes>,
    /// The index has all later copies of the message, so a missing one was never stored.
    pub(super) is_complete: bool,
}

impl Records {
    /// Blocks on the disk.
    pub(super) fn of(context: &Context, topic: Topic, Found { id, record }: Found) -> Result<Self, Error> {
        let (all, is_complete) = in_all_forms(context, &topic, &id, LOOKUP_MAX)?;
        let is_complete = is_complete && context.store().config().index;
        let mut records = Self { id, topic, own: Vec::new(), delayed_retries: Vec::new(), is_complete };
        for bytes in all {
            match decode(&bytes)? {
                record if id_of(&record) != records.id => {}
                record if topic_of(&record) == records.topic.as_str() => records.own.push(bytes),
                _ => records.delayed_retries.push(bytes),
            }
        }
        if let Some(bytes) = record {
            let record = decode(&bytes)?;
            let is_it = |known: &Bytes| {
                decode(known).is_ok_and(|known| known.physical_offset == record.physical_offset)
            };
            records.is_complete &= record.properties().get(key::UNIQ_KEY).is_some();
            if !records.own.iter().any(is_it) {
                records.is_complete = false;
                records.own.insert(0, bytes);
            }
        }
        Ok(records)
    }

    pub(super) fn own(&self) -> Result<Vec<Record<'_>>, Error> {
        self.own.iter().map(|bytes| decode(bytes)).collect()
    }

    pub(super) fn last_half(&self) -> Result<Option<Record<'_>>, Error> {
        Ok(self.own()?.into_iter().rfind(|record| record.topic == TRANS_HALF))
    }

    /// Returns the topics that can hold a group's retries and dead letters of the message.
    pub(super) fn copy_topics(&self, group: &Group) -> [Topic; 4] {
        let [v1, v2] = retry_topics::names(&self.topic, group);
        [Topic::retry_of(group), Topic::dlq_of(group), v1, v2]
    }

    /// Returns whether a client may have retried a message under a new ID: a copy has its key and its body. Blocks on the disk.
    pub(super) fn has_renamed_copy(
        &self,
        context: &Context,
        group: &Group,
        of: &Record<'_>,
    ) -> Result<bool, Error> {
        let keys = of.properties().get(key::KEYS).unwrap_or_default();
        let Some(key) = keys.split(' ').find(|key| !key.is_empty()) else { return Ok(false) };
        let topics = [Topic::retry_of(group), Topic::dlq_of(group)];
        let searched = topics.iter().cloned().chain([Topic::new(SCHEDULE), Topic::new(TIMER)]);
        let (found, _) = indexed(context, searched, key, RENAMED_MAX)?;
        Ok(found.iter().filter_map(|bytes| decode(bytes).ok()).any(|copy| {
            copy.physical_offset > of.physical_offset
                && copy.body_crc == of.body_crc
                && topics.contains(&Topic::new(topic_of(&copy)))
                && id_of(&copy) != self.id
        }))
    }

    /// Returns a group's retries and dead letters, oldest first. Blocks on the disk.
    pub(super) fn copies(&self, context: &Context, group: &Group) -> Result<Vec<Bytes>, Error> {
        let topics = self.copy_topics(group);
        let others = topics.iter().filter(|topic| **topic != self.topic).cloned();
        let (stored, _) = indexed(context, others, &self.id, LOOKUP_MAX)?;
        let mut copies = Vec::new();
        for bytes in stored.iter().chain(&self.delayed_retries) {
            let record = decode(bytes)?;
            let place = Topic::new(topic_of(&record));
            // In a POP retry topic, the property can describe the failure of an earlier consumer.
            let named = record.properties().get(key::RETRY_TOPIC).filter(|_| topics[..2].contains(&place));
            let is_ours = named.is_none_or(|named| normal_topic(&Topic::new(named), group) == self.topic);
            if topics.contains(&place) && is_ours && id_of(&record) == self.id {
                copies.push((record.physical_offset, bytes.clone()));
            }
        }
        copies.sort_by_key(|(position, _)| *position);
        Ok(copies.into_iter().map(|(_, bytes)| bytes).collect())
    }
}
