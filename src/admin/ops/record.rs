//! Stored messages, decoded from responses.

use std::collections::BTreeMap;

use anyhow::{Result, anyhow};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use quorate_base::message::{OffsetMessageId, Record, key};
use serde::Serialize;

/// A stored message.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Stored {
    pub(crate) topic: String,
    pub(crate) queue_id: u32,
    pub(crate) queue_offset: u64,
    pub(crate) commit_log_offset: u64,
    pub(crate) offset_msg_id: String,
    pub(crate) msg_id: String,
    pub(crate) store_size: usize,
    pub(crate) flag: i32,
    pub(crate) sys_flag: i32,
    pub(crate) born_timestamp: i64,
    pub(crate) born_host: String,
    pub(crate) store_timestamp: i64,
    pub(crate) store_host: String,
    #[serde(rename = "bodyCRC")]
    pub(crate) body_crc: u32,
    pub(crate) reconsume_times: i32,
    pub(crate) prepared_transaction_offset: i64,
    pub(crate) properties: BTreeMap<String, String>,
    /// The body if it is text, else `bodyBase64` has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) body: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) body_base64: Option<String>,
    #[serde(skip)]
    pub(crate) bytes: Vec<u8>,
}

impl Stored {
    /// Decodes records that follow each other, as answers carry them.
    pub(crate) fn decode_all(bytes: &[u8]) -> Result<Vec<Self>> {
        let mut messages = Vec::new();
        let mut rest = bytes;
        while !rest.is_empty() {
            let record = Record::decode(rest).map_err(|error| anyhow!("decode a message: {error}"))?;
            messages.push(Self::of(&record));
            rest = rest.get(record.total_size.max(1)..).unwrap_or_default();
        }
        Ok(messages)
    }

    pub(crate) fn of(record: &Record<'_>) -> Self {
        let properties: BTreeMap<String, String> =
            record.properties().iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let id = OffsetMessageId { host: record.store_host, offset: record.physical_offset }.to_string();
        // A body that cannot be decompressed is shown as it is stored.
        let bytes = record.decompressed_body().ok().flatten().unwrap_or_else(|| record.body.to_vec());
        let text = std::str::from_utf8(&bytes).ok();
        Self {
            topic: record.topic.to_owned(),
            queue_id: record.queue_id,
            queue_offset: record.queue_offset.0,
            commit_log_offset: record.physical_offset.0,
            msg_id: properties.get(key::UNIQ_KEY).cloned().unwrap_or_else(|| id.clone()),
            offset_msg_id: id,
            store_size: record.total_size,
            flag: record.flag,
            sys_flag: record.sys_flag.0,
            born_timestamp: record.born_timestamp,
            born_host: record.born_host.to_string(),
            store_timestamp: record.store_timestamp,
            store_host: record.store_host.to_string(),
            body_crc: record.body_crc,
            reconsume_times: record.reconsume_times,
            prepared_transaction_offset: record.prepared_transaction_offset,
            properties,
            body: text.map(str::to_owned),
            body_base64: text.is_none().then(|| BASE64.encode(&bytes)),
            bytes,
        }
    }

    pub(crate) fn property(&self, name: &str) -> Option<&str> {
        self.properties.get(name).map(String::as_str)
    }
}
