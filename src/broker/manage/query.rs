//! Finds messages by key or by physical offset. Source: RocketMQ `QueryMessageProcessor`.

use std::sync::Arc;

use bytes::Bytes;
use quorate_base::message::{Record, key};
use quorate_base::model::PhysicalOffset;
use quorate_protocol::remoting::header::{QueryMessageRequestHeader, QueryMessageResponseHeader};
use quorate_store::IndexQuery;

use super::admin::Admin;
use crate::context::blocking;
use crate::context::requester::RecordPermission;
use crate::error::Error;

/// The maximum total size of the records in one response.
const RESPONSE_BYTES_MAX: usize = 8 << 20;

/// Returns the position of the index and the newest records with a key, which may be none. The records are ordered oldest
/// first, because clients take the first one for a unique key.
pub(crate) async fn by_key(
    admin: Arc<Admin>,
    header: QueryMessageRequestHeader,
    unique: bool,
) -> Result<(QueryMessageResponseHeader, Vec<Bytes>), Error> {
    let config = admin.context.config();
    // A query by unique key ignores the client's limit.
    let wanted =
        if unique { config.default_query_max_num } else { u32::try_from(header.max_num).unwrap_or(0) };
    let count_max = wanted.min(config.default_query_max_num.max(64)) as usize;
    blocking(move || {
        let store = admin.context.store();
        let by_tag = header.index_type.as_deref() == Some("T");
        let index_key = if by_tag { format!("T#{}", header.key) } else { header.key.clone() };
        let positions = store.index().query(&IndexQuery {
            topic: &header.topic,
            key: &index_key,
            count_max,
            begin_timestamp: header.begin_timestamp,
            end_timestamp: header.end_timestamp,
        })?;
        let mut records: Vec<Bytes> = Vec::new();
        let mut bytes = 0;
        for position in positions {
            let Some(found) = store.record_at(position)? else { continue };
            let matches = Record::decode(&found).is_ok_and(|record| has_key(&record, &header, by_tag))
                && !admin.context.is_purged(&found);
            if matches && (records.is_empty() || bytes + found.len() <= RESPONSE_BYTES_MAX) {
                bytes += found.len();
                records.push(found);
            }
        }
        // The index returns the newest first, so the size limit drops the oldest.
        records.reverse();
        let (timestamp, position) = store.index().newest();
        let indexed = QueryMessageResponseHeader {
            index_last_update_timestamp: timestamp,
            index_last_update_phyoffset: i64::try_from(position.0).unwrap_or(i64::MAX),
        };
        Ok((indexed, records))
    })
    .await
}

/// The index stores only hashes, so a match must be confirmed against the record.
fn has_key(record: &Record<'_>, header: &QueryMessageRequestHeader, by_tag: bool) -> bool {
    let properties = record.properties();
    let key = header.key.as_str();
    record.topic == header.topic.as_str()
        && if by_tag {
            properties.get(key::TAGS) == Some(key)
        } else {
            properties.get(key::UNIQ_KEY) == Some(key)
                || properties.get(key::KEYS).is_some_and(|keys| keys.split(' ').any(|word| word == key))
        }
}

/// Returns the record at a physical offset.
pub(crate) async fn by_offset(
    admin: Arc<Admin>,
    permission: RecordPermission,
    offset: i64,
) -> Result<Bytes, Error> {
    let missing = || Error::System(format!("can not find message by the offset, {offset}"));
    let position = PhysicalOffset(u64::try_from(offset).map_err(|_| missing())?);
    let record = admin.context.message_at(position).await?.ok_or_else(missing)?;
    permission.check_encoded(&admin.context, &record)?;
    Ok(record)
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
            assert_eq!(has_key(&record, &header, false), is_there, "{key:?}");
        }
    }
}
