//! Serves the committed Raft log to `mqadmin backup`.

use std::time::Duration;

use bytes::Bytes;
use quorate_base::model::LogExtent;
use quorate_protocol::remoting::header::RaftReadLogRequestHeader;
use quorate_replication::Replication;

use crate::error::Error;

/// Half of the default frame limit.
const PAGE_BYTES: usize = 8 << 20;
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
