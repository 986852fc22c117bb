//! Serves the committed log to `mqadmin backup`, and to a Raft group that migrates this broker.

use std::time::Duration;

use bytes::Bytes;
use quorate_base::model::{LogExtent, PhysicalOffset};
use quorate_protocol::remoting::header::RaftReadLogRequestHeader;
use quorate_replication::Replication;

use crate::context::blocking;
use crate::error::Error;

/// Half of the default frame limit.
const PAGE_BYTES: usize = 8 << 20;
const RAW_BYTES_MIN: usize = 256 << 10;
/// The longest entry of a Raft group.
const RAW_BYTES_MAX: usize = 63 << 20;
const BARRIER_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the committed part of the log. If the group has a leader, that includes everything acknowledged before the call.
pub(crate) async fn extent(log: Replication) -> Result<LogExtent, Error> {
    // Without a leader, a backup of what this replica has is all the more useful.
    let _ = tokio::time::timeout(BARRIER_TIMEOUT, log.read_barrier()).await;
    Ok(log.log_extent()?)
}

/// Returns a page of entries or of a snapshot, and the bytes of all pages.
pub(crate) async fn read(
    log: Replication,
    header: RaftReadLogRequestHeader,
) -> Result<(Bytes, usize), Error> {
    let whole = match header.snapshot {
        Some(position) => log.read_snapshot(position).await?,
        None => log.read_entries(header.first_index, header.last_index).await?,
    };
    let start = header.skip.min(whole.len());
    Ok((whole.slice(start..whole.len().min(start + PAGE_BYTES)), whole.len()))
}

/// Returns unverified bytes of one segment from a position on. If a record starts there, they include all of it.
pub(crate) async fn read_raw(log: Replication, position: i64) -> Result<Bytes, Error> {
    blocking(move || {
        let (store, from) = (log.store(), position.cast_unsigned());
        let Some(rest) = store.log().chunk(PhysicalOffset(from), RAW_BYTES_MAX) else {
            return Ok(Bytes::new());
        };
        let first_len = rest.first_chunk().map_or(0, |len| u32::from_be_bytes(*len) as usize);
        let len = first_len.max(RAW_BYTES_MIN).min(rest.len());
        store.preload(from..from + len as u64);
        Ok(rest.slice(..len))
    })
    .await
}
