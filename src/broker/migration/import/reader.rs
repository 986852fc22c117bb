//! Reads the source's log record by record. Each starts where the previous one ends, which proves that none is missing.

use std::sync::Arc;

use bytes::Bytes;
use quorate_base::message::{BLANK_MAGIC, Record, crc32};
use quorate_metadata::import::CopiedLog;

use super::error::{ImportError, Result, START_OVER};
use super::prefetch::{Prefetch, Taken};
use crate::migration::calls::source::{Extent, Source};

/// What DLedger stores before each record; see `store/migration/dledger.rs`.
const LEDGER_HEAD_BYTES: u64 = 48;
/// A filler is shorter than the batch that did not fit. Its records can be this many times larger than the request.
const BATCH_GROWTH_MAX: u64 = 8;

#[derive(Debug)]
pub(super) struct Reader {
    source: Arc<Source>,
    pub(super) prefetch: Prefetch,
    /// Everything below has been returned.
    position: u64,
    /// The bytes before each record. A DLedger log can start with ordinary segments.
    head_bytes: u64,
}

impl Reader {
    pub(super) fn new(source: Arc<Source>, position: u64) -> Self {
        Self { prefetch: Prefetch::new(Arc::clone(&source)), source, position, head_bytes: 0 }
    }

    pub(super) fn position(&self) -> u64 {
        self.position
    }

    /// Returns the next record below `end`, which the log has reached.
    pub(super) async fn next(&mut self, end: u64) -> Result<Option<Taken>> {
        while self.position < end {
            let at = self.position + self.head_bytes;
            let taken = match self.prefetch.take(at, end).await? {
                None => self.request(at, end).await?.map(|bytes| Taken { bytes, served_at: None }),
                cached => cached,
            };
            if let Some(taken) = taken {
                self.position = at + taken.bytes.len() as u64;
                return Ok(Some(taken));
            }
        }
        Ok(None)
    }

    /// Requests the record at a position, or advances over what is there instead.
    async fn request(&mut self, at: u64, end: u64) -> Result<Option<Bytes>> {
        let segment_bytes = self.source.size("mappedFileSizeCommitLog")?;
        let segment_end = (self.position / segment_bytes + 1) * segment_bytes;
        if at >= segment_end.min(end) {
            // A short filler, or an empty DLedger entry.
            self.position = segment_end.min(end);
            return Ok(None);
        }
        match self.source.view(at).await? {
            Some(bytes) if is_ledger_head(&bytes) && self.source.has("enableDLegerCommitLog") => {
                (self.position, self.head_bytes) = (at, LEDGER_HEAD_BYTES);
            }
            Some(bytes) if bytes.get(4..8) == Some(&BLANK_MAGIC.to_be_bytes()[..]) => {
                self.position = segment_end
            }
            Some(bytes) => {
                let record = Record::decode(&bytes).and_then(|record| record.check_body().map(|()| record));
                let record = record.map_err(|error| self.unreadable(&error.to_string()))?;
                if record.physical_offset.0 != at {
                    return Err(self.unreadable("the record has another position"));
                }
                self.prefetch.missed(&record);
                self.prefetch.offer(&bytes.slice(record.total_size..));
                return Ok(Some(bytes.slice(..record.total_size)));
            }
            None => {
                self.check_filler(segment_end, end).await?;
                self.position = segment_end;
            }
        }
        Ok(None)
    }

    /// Excludes the other reasons why the source returns nothing. DLedger and Quorate up to 0.3.0 do not return fillers.
    async fn check_filler(&mut self, segment_end: u64, end: u64) -> Result<()> {
        let source = Arc::clone(&self.source);
        let extent = source.extent().await?;
        check_extent(&source, extent, self.position)?;
        if source.topic_starts().await?.is_some_and(|table| !table.starts.is_empty()) {
            return Err(ImportError::Fatal(format!(
                "{} has purged topics, and its release cannot export their part of the log; upgrade it first",
                source.address
            )));
        }
        let filler_max = source.size("maxMessageSize")?.saturating_mul(BATCH_GROWTH_MAX);
        if segment_end > end || segment_end - self.position > filler_max {
            return Err(self.unreadable("no record starts there"));
        }
        Ok(())
    }

    fn unreadable(&self, reason: &str) -> ImportError {
        ImportError::Fatal(format!(
            "the log of {} is corrupt at position {}: {reason}; make a replica with an intact log the master, or \
             migrate when that segment has expired",
            self.source.address, self.position
        ))
    }
}

/// Returns the end of the DLedger entries behind `reported`, which only covers the committed ones.
pub(super) async fn written_end(source: &Source, reported: u64) -> Result<u64> {
    let (is_ledger, mut end) = (source.has("enableDLegerCommitLog"), reported);
    while is_ledger && source.view(end).await?.as_deref().is_some_and(is_ledger_head) {
        end += LEDGER_HEAD_BYTES;
        // An entry can be empty.
        end += source
            .view(end)
            .await?
            .filter(|bytes| !is_ledger_head(bytes))
            .map_or(0, |record| record.len() as u64);
    }
    Ok(end)
}

/// The magic number of a DLedger entry is 1, which the source takes for the length of a record.
fn is_ledger_head(viewed: &[u8]) -> bool {
    viewed.len() == 1
}

/// Identifies a record. It is part of the stored format.
pub(super) fn fingerprint(record: &Record<'_>) -> u32 {
    let Record {
        topic, queue_id, queue_offset, born_timestamp, store_timestamp, body_crc, total_size, ..
    } = record;
    let text = format!(
        "{topic} {queue_id} {queue_offset} {born_timestamp} {store_timestamp} {body_crc} {total_size}"
    );
    crc32(text.as_bytes())
}

/// Fails unless the log continues at `position`.
pub(super) fn check_extent(source: &Source, Extent { start, end, .. }: Extent, position: u64) -> Result<()> {
    let address = &source.address;
    if position < start {
        return Err(ImportError::Fatal(format!(
            "retention has overtaken the copy: the log of {address} starts at {start}, but the copy ends at \
             {position}; raise fileReservedTime there or the rate limit, then {START_OVER}"
        )));
    }
    if position <= end {
        return Ok(());
    }
    let reason = format!("the log of {address} ends at {end}, but the copy ends at {position}");
    // After a restart, DLedger reports less until it has committed an entry.
    Err(match source.has("enableDLegerCommitLog") {
        true => ImportError::Transient(format!("{reason}; if it stays so after a send, {START_OVER}")),
        false => ImportError::Fatal(format!("{reason}, so it was truncated or replaced; {START_OVER}")),
    })
}

/// Fails unless the source still has the last copied record.
pub(super) async fn check_last(source: &Source, copied: CopiedLog) -> Result<()> {
    let found = source.view(copied.last).await?;
    let is_same = match &found {
        Some(bytes) => Record::decode(bytes).is_ok_and(|record| fingerprint(&record) == copied.fingerprint),
        None => copied.last < source.extent().await?.start,
    };
    if is_same {
        return Ok(());
    }
    Err(ImportError::Fatal(format!(
        "{} no longer has the message that was copied from position {}, so its log was truncated or replaced; \
         {START_OVER}",
        source.address, copied.last
    )))
}
