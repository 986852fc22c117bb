//! Finds the records of a message: in its topic, in the system topics where it waits, and among the retries of each group.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::message::{OffsetMessageId, Record, key};
use quorate_base::model::system_topic::{SCHEDULE, TIMER, TRANS_CHECK_MAX, TRANS_HALF};
use quorate_base::model::{Group, PhysicalOffset, Topic};
use quorate_protocol::remoting::header::{GetMessageHistoryRequestHeader, QueryMessageRequestHeader};
use quorate_store::IndexQuery;
use tokio::time::timeout;

use crate::consume::pop::{normal_topic, retry_topics};
use crate::context::requester::topic_of;
use crate::context::{Context, blocking};
use crate::error::Error;
use crate::manage::admin::Admin;
use crate::manage::query;

/// A key reports its newest messages.
const MESSAGES_MAX: usize = 16;
/// The most records that one lookup in the index returns. The delayed retries of all groups share a key.
pub(super) const LOOKUP_MAX: usize = 4096;
const RENAMED_MAX: usize = 64;
/// How long the history of a tiered message searches for its copies. `mqadmin` waits for 5 s.
const COPIES_WAIT: Duration = Duration::from_secs(2);
pub(super) const WAITING_IN: [&str; 4] = [TRANS_HALF, TRANS_CHECK_MAX, SCHEDULE, TIMER];

/// A message's ID, and the records that the index may lack.
#[derive(Debug, Clone, Default)]
pub(super) struct Found {
    id: String,
    record: Option<Bytes>,
    tiered_copies: Vec<Bytes>,
    lacks_copies: bool,
}

impl Found {
    /// `copies` is `None` if the search has failed.
    fn keep_tiered(&mut self, copies: Option<&[(String, Bytes)]>, is_tiered: impl Fn(&Bytes) -> bool) {
        let own = copies.unwrap_or_default().iter().filter(|(id, bytes)| *id == self.id && is_tiered(bytes));
        self.tiered_copies = own.map(|(_, bytes)| bytes.clone()).collect();
        self.lacks_copies = copies.is_none() && self.record.as_ref().is_some_and(is_tiered);
    }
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

pub(super) fn require_index(context: &Context) -> Result<(), Error> {
    let reason = "the broker has messageIndexEnable=false, so it cannot search by a key or a unique ID; use an offset message ID";
    context.store().config().index.then_some(()).ok_or_else(|| Error::IllegalOperation(reason.into()))
}

/// Returns the messages that a request names, and whether there are older ones. Without any, its key may still be the ID of retries or dead letters.
pub(super) async fn find(
    admin: &Arc<Admin>,
    header: &GetMessageHistoryRequestHeader,
    groups: &[Group],
) -> Result<(Vec<Found>, bool), Error> {
    if header.position.is_none() {
        require_index(&admin.context)?;
    }
    let (context, GetMessageHistoryRequestHeader { topic, key, position }) =
        (Arc::clone(&admin.context), header.clone());
    let all = match position {
        Some(position) => Vec::from_iter(context.message_at(PhysicalOffset(position)).await?),
        None => blocking(move || Ok(in_all_forms(&context, &topic, &key, 4 * MESSAGES_MAX)?.0)).await?,
    };
    let is_own = |bytes: &Bytes| decode(bytes).is_ok_and(|record| topic_of(&record) == header.topic.as_str());
    let (mut records, delayed): (Vec<Bytes>, Vec<Bytes>) = all.into_iter().partition(is_own);
    if records.is_empty() && position.is_none() {
        records = by_key(admin, &header.topic, &header.key).await?;
    }
    let mut found: Vec<Found> = Vec::new();
    for bytes in records.iter().rev() {
        let id = id_of(&decode(bytes)?);
        if found.iter().all(|known| known.id != id) {
            found.push(Found { id, record: Some(bytes.clone()), ..Found::default() });
        }
    }
    let log_min = admin.context.store().log().min();
    let is_tiered = |bytes: &Bytes| decode(bytes).is_ok_and(|record| record.physical_offset < log_min);
    if found.is_empty() && position.is_none() {
        // Retries and dead letters outlast a purge and the topic's retention.
        let mut copies = copies_by_key(admin, &header.topic, &header.key, groups).await?;
        for bytes in &delayed {
            let (topic, record) = (&header.topic, decode(bytes)?);
            if groups.iter().any(|group| is_copy(&record, (topic, group), &copy_topics(topic, group))) {
                copies.push((id_of(&record), bytes.clone()));
            }
        }
        for id in copies.iter().rev().map(|(id, _)| id) {
            if found.iter().all(|known| known.id != *id) {
                found.push(Found { id: id.clone(), ..Found::default() });
            }
        }
        found.iter_mut().for_each(|known| known.keep_tiered(Some(&copies), is_tiered));
    } else if let Some(first) = found.first().filter(|_| records.iter().any(is_tiered)) {
        let key = if position.is_some() { &first.id } else { &header.key };
        let search = timeout(COPIES_WAIT, copies_by_key(admin, &header.topic, key, groups));
        let copies = search.await.ok().and_then(Result::ok);
        found.iter_mut().for_each(|known| known.keep_tiered(copies.as_deref(), is_tiered));
    }
    let has_more = found.len() > MESSAGES_MAX;
    found.truncate(MESSAGES_MAX);
    found.reverse();
    Ok((
        if found.is_empty() { vec![Found { id: header.key.clone(), ..Found::default() }] } else { found },
        has_more,
    ))
}

/// Returns the retries and dead letters with a key, from the log and the tier, with their IDs. Oldest first.
async fn copies_by_key(
    admin: &Arc<Admin>,
    topic: &Topic,
    key: &str,
    groups: &[Group],
) -> Result<Vec<(String, Bytes)>, Error> {
    let mut copies = BTreeMap::new();
    for group in groups {
        let places = copy_topics(topic, group);
        for place in places.iter().filter(|place| admin.context.metadata.topics().get(place).is_some()) {
            for bytes in by_key(admin, place, key).await? {
                let record = decode(&bytes)?;
                if is_copy(&record, (topic, group), &places) {
                    copies.insert(record.physical_offset, (id_of(&record), bytes.clone()));
                }
            }
        }
    }
    Ok(copies.into_values().collect())
}

/// Returns the topics that can hold a group's retries and dead letters of a topic's messages.
pub(super) fn copy_topics(topic: &Topic, group: &Group) -> [Topic; 4] {
    let [v1, v2] = retry_topics::names(topic, group);
    [Topic::retry_of(group), Topic::dlq_of(group), v1, v2]
}

/// Returns whether a record is a group's retry or dead letter of a topic's message. `places` are their [`copy_topics`].
fn is_copy(record: &Record<'_>, (topic, group): (&Topic, &Group), places: &[Topic; 4]) -> bool {
    let place = Topic::new(topic_of(record));
    // In a POP retry topic, the property can describe the failure of an earlier consumer.
    let named = record.properties().get(key::RETRY_TOPIC).filter(|_| places[..2].contains(&place));
    places.contains(&place) && named.is_none_or(|named| normal_topic(&Topic::new(named), group) == *topic)
}

/// Searches the log and the tier.
async fn by_key(admin: &Arc<Admin>, topic: &Topic, key: &str) -> Result<Vec<Bytes>, Error> {
    let query = QueryMessageRequestHeader {
        topic: topic.clone(),
        key: key.into(),
        max_num: i32::try_from(MESSAGES_MAX + 1).unwrap_or(i32::MAX),
        begin_timestamp: 0,
        end_timestamp: i64::MAX,
        index_type: None,
        last_key: None,
    };
    Ok(query::by_key(Arc::clone(admin), query, false, false, None).await?.1)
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
pub(super) fn indexed(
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
    tiered_copies: Vec<Bytes>,
    /// The tier may have copies that were not found.
    pub(super) lacks_copies: bool,
    /// The index has all later copies of the message, so a missing one was never stored.
    pub(super) is_complete: bool,
}

impl Records {
    /// Blocks on the disk.
    pub(super) fn of(context: &Context, topic: Topic, found: Found) -> Result<Self, Error> {
        let Found { id, record, tiered_copies, lacks_copies } = found;
        let (all, is_complete) = in_all_forms(context, &topic, &id, LOOKUP_MAX)?;
        let is_complete = is_complete && context.store().config().index && tiered_copies.is_empty();
        let mut records = Self {
            id,
            topic,
            own: Vec::new(),
            delayed_retries: Vec::new(),
            tiered_copies,
            lacks_copies,
            is_complete,
        };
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
        let topics = copy_topics(&self.topic, group);
        let others = topics.iter().filter(|topic| **topic != self.topic).cloned();
        let (stored, _) = indexed(context, others, &self.id, LOOKUP_MAX)?;
        let mut copies = Vec::new();
        for bytes in stored.iter().chain(&self.delayed_retries).chain(&self.tiered_copies) {
            let record = decode(bytes)?;
            if is_copy(&record, (&self.topic, group), &topics) && id_of(&record) == self.id {
                copies.push((record.physical_offset, bytes.clone()));
            }
        }
        copies.sort_by_key(|(position, _)| *position);
        Ok(copies.into_iter().map(|(_, bytes)| bytes).collect())
    }
}
