//! Finds messages by key or by physical offset. Source: RocketMQ `QueryMessageProcessor`.

use std::sync::Arc;

use bytes::Bytes;
use quorate_base::message::{OffsetMessageId, Record, key};
use quorate_base::model::PhysicalOffset;
use quorate_protocol::remoting::header::{
    QueryMessageRequestHeader, QueryMessageResponseHeader, ViewMessageRequestHeader,
};
use quorate_remote::tier::KeyQuery;
use quorate_store::IndexQuery;

use super::admin::Admin;
use crate::context::requester::{RecordPermission, topic_of};
use crate::context::{Context, blocking};
use crate::error::Error;

/// The maximum total size of the records in one response.
const RESPONSE_BYTES_MAX: usize = 8 << 20;
/// How far a search that continues others reaches back in the index. The console stops earlier.
const PAGED_MAX: usize = 20_000;

/// Returns the position of the index and the newest records with a key, which may be none. The records are ordered oldest
/// first, because clients take the first one for a unique key. `before` continues an earlier search.
pub(crate) async fn by_key(
    admin: Arc<Admin>,
    header: QueryMessageRequestHeader,
    unique: bool,
    is_local: bool,
    before: Option<PhysicalOffset>,
) -> Result<(QueryMessageResponseHeader, Vec<Bytes>), Error> {
    let config = admin.context.config();
    // A query by unique key ignores the client's limit.
    let wanted =
        if unique { config.default_query_max_num } else { u32::try_from(header.max_num).unwrap_or(0) };
    let count_max = wanted.min(config.default_query_max_num.max(64)) as usize;
    let by_tag = header.index_type.as_deref() == Some("T");
    let (context, local_query) = (Arc::clone(&admin.context), header.clone());
    let (indexed, mut records) =
        blocking(move || in_log(&context, &local_query, by_tag, count_max, before)).await?;
    let is_complete = records.len() >= count_max || (unique && !records.is_empty());
    if config.message_index_enable && !is_local && !is_complete {
        // After the local search, so that a segment that is deleted meanwhile is neither missed nor searched twice.
        let positions = records.iter().filter_map(|bytes| Some(Record::decode(bytes).ok()?.physical_offset));
        let below = positions.chain(before).fold(admin.context.store().log().min(), PhysicalOffset::min).0;
        let query = KeyQuery {
            topic: &header.topic,
            key: &header.key,
            is_tag: by_tag,
            times: header.begin_timestamp..=header.end_timestamp,
            below,
            is_unique: unique,
            count_max,
            bytes_max: RESPONSE_BYTES_MAX,
            has_key: &|record| matches(record, &header, by_tag),
        };
        // Boxed because the future is large.
        Box::pin(admin.context.query_tier(&query, &mut records)).await?;
        if records.len() > 1 && records.iter().map(Bytes::len).sum::<usize>() > RESPONSE_BYTES_MAX {
            records.pop();
        }
    }
    records.reverse();
    Ok((indexed, records))
}

/// Returns the newest records first, so the limits drop the oldest. Blocks on the disk.
fn in_log(
    context: &Context,
    header: &QueryMessageRequestHeader,
    by_tag: bool,
    count_max: usize,
    before: Option<PhysicalOffset>,
) -> Result<(QueryMessageResponseHeader, Vec<Bytes>), Error> {
    let store = context.store();
    let index_key = if by_tag { format!("T#{}", header.key) } else { header.key.clone() };
    let positions = store.index().query(&IndexQuery {
        topic: &header.topic,
        key: &index_key,
        count_max: if before.is_some() { PAGED_MAX } else { count_max },
        begin_timestamp: header.begin_timestamp,
        end_timestamp: header.end_timestamp,
    })?;
    let mut records: Vec<Bytes> = Vec::new();
    let mut bytes = 0;
    for position in
        positions.into_iter().filter(|at| before.is_none_or(|before| *at < before)).take(count_max)
    {
        let Some(found) = store.record_at(position)? else { continue };
        let is_match = Record::decode(&found).is_ok_and(|record| matches(&record, header, by_tag))
            && !context.is_purged(&found);
        if is_match {
            if !records.is_empty() && bytes + found.len() > RESPONSE_BYTES_MAX {
                break;
            }
            bytes += found.len();
            records.push(found);
        }
    }
    let (timestamp, position) = store.index().newest();
    let indexed = QueryMessageResponseHeader {
        index_last_update_timestamp: timestamp,
        index_last_update_phyoffset: i64::try_from(position.0).unwrap_or(i64::MAX),
    };
    Ok((indexed, records))
}

/// The index stores only hashes, so a match must be confirmed against the record.
fn matches(record: &Record<'_>, header: &QueryMessageRequestHeader, by_tag: bool) -> bool {
    let key = header.key.as_str();
    record.topic == header.topic.as_str()
        && if by_tag { record.properties().get(key::TAGS) == Some(key) } else { has_key(record, key) }
}

/// Returns whether `key` is the unique key of a record, or one of its keys.
pub(super) fn has_key(record: &Record<'_>, key: &str) -> bool {
    let [unique, keys] = record.properties().get_all([key::UNIQ_KEY, key::KEYS]);
    unique == Some(key) || keys.is_some_and(|keys| keys.split(' ').any(|word| word == key))
}

/// Returns the record at a physical offset, and whether it had the ID `id` at the source of a migration.
pub(crate) async fn by_offset(
    admin: Arc<Admin>,
    permission: RecordPermission,
    ViewMessageRequestHeader { topic, offset }: ViewMessageRequestHeader,
    id: Option<OffsetMessageId>,
) -> Result<(Bytes, bool), Error> {
    let missing = || Error::System(format!("can not find message by the offset, {offset}"));
    let position = PhysicalOffset(u64::try_from(offset).map_err(|_| missing())?);
    let is_meant = |record: &Record<'_>| {
        topic.as_ref().is_none_or(|topic| [record.topic, topic_of(record)].contains(&topic.as_str()))
    };
    let id = id.filter(|id| id.offset == position);
    let position = match id {
        Some(id) => admin.context.resolve_id(id).await?,
        None => admin.context.resolve_position(position, is_meant).await?,
    };
    let record = admin.context.message_at(position).await?.ok_or_else(missing)?;
    permission.check_encoded(&admin.context, &record)?;
    Ok((record, id.is_some_and(|id| admin.context.was_source(id.host))))
}

#[cfg(test)]
mod tests {
    use quorate_base::message::{Message, encode_record, patch_record};
    use quorate_base::model::{QueueOffset, Topic};

    use super::*;

    #[test]
    fn a_key_may_contain_white_space_other_than_a_space() {
        let mut bytes = Vec::new();
        let message = Message::plain("T", 0, "x", "KEYS\u{1}a\tb c\u{3000}d\u{2}");
        encode_record(&message, &mut bytes).unwrap();
        patch_record(&mut bytes, QueueOffset(0), PhysicalOffset(0), 1_700_000_000_000);
        let record = Record::decode(&bytes).unwrap();
        for (key, is_there) in [("a\tb", true), ("c\u{3000}d", true), ("a", false), ("d", false)] {
            let header = QueryMessageRequestHeader {
                topic: Topic::new("T"),
                key: key.into(),
                max_num: 1,
                begin_timestamp: 0,
                end_timestamp: i64::MAX,
                index_type: None,
                last_key: None,
            };
            assert_eq!(matches(&record, &header, false), is_there, "{key:?}");
        }
    }
}
