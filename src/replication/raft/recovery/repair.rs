//! Repair of corrupt or lost entries from another replica, and the scrub, which finds those that no read has met.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::model::LogIndex;
use quorate_base::{error, info, warn};
use tokio::time::Instant;

use crate::raft::context::Context;

/// Time between two attempts to repair.
const REPAIR_INTERVAL: Duration = Duration::from_millis(500);
/// Bytes that the scrub verifies in one step, and the time from one step's start to the next: 16 MiB/s.
const SCRUB_BYTES: usize = 2 << 20;
const SCRUB_STEP: Duration = Duration::from_millis(125);
/// Time from the start of one pass to the start of the next. A longer pass is followed by the next one at once.
const SCRUB_INTERVAL: Duration = Duration::from_secs(3600);
/// Time between two removals of expired checksum files.
const TRIM_INTERVAL: Duration = Duration::from_secs(5);
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// Attempts to fetch lost entries before the replica joins without them, behind its barrier.
const FETCH_ATTEMPTS: usize = 20;

/// Scrubs and repairs until the replica stops.
pub(crate) async fn scrub_and_repair(context: &Context) {
    tokio::join!(scrub(context), repair(context));
}

/// Waits until `deadline`. Returns false if the replica stops, even if the deadline has passed.
async fn wait_until(context: &Context, deadline: Instant) -> bool {
    let mut stop = context.stopping();
    tokio::select! {
        biased;
        _ = stop.wait_for(|stop| *stop) => false,
        () = tokio::time::sleep_until(deadline) => true,
    }
}

async fn scrub(context: &Context) {
    let mut start = Instant::now() + REPAIR_INTERVAL;
    while wait_until(context, start).await {
        start = Instant::now() + SCRUB_INTERVAL;
        if let Err(error) = scrub_once(context).await {
            error!(%error, "the scrub did not complete; the next pass starts within an hour");
        }
    }
}

/// Verifies the entries that the log has now, and then the hash chains of the index.
async fn scrub_once(context: &Context) -> io::Result<()> {
    // Without a fixed end, a pass would never finish while the log grows faster than the scrub reads.
    let Some(last) = context.shared.entries.last() else { return Ok(()) };
    let started = Instant::now();
    let mut next = Some(LogIndex(0));
    loop {
        let deadline = Instant::now() + SCRUB_STEP;
        let step = context.blocking(move |shared| {
            let result = match next.filter(|from| *from <= last.index) {
                Some(from) => shared.entries.scrub(from, SCRUB_BYTES).map(|next| (next, true)),
                None => shared.store.scrub_index(SCRUB_BYTES).map(|more| (None, more)),
            };
            match result {
                // A lack of file descriptors or disk space is transient.
                Err(error) if error.is_shortage() => Ok((next, true)),
                result => result.map_err(io::Error::other),
            }
        });
        let more;
        (next, more) = step.await?;
        if !more {
            let elapsed_ms = started.elapsed().as_millis();
            info!(log_index = %last.index, elapsed_ms, "the scrub completed a pass");
            return Ok(());
        }
        if !wait_until(context, deadline).await {
            return Ok(());
        }
    }
}

async fn repair(context: &Context) {
    let mut logged = BTreeMap::new();
    let mut trimmed = Instant::now();
    while context.tick(REPAIR_INTERVAL).await {
        if trimmed.elapsed() >= TRIM_INTERVAL {
            trimmed = Instant::now();
            let trim = context.blocking(|shared| {
                shared.store.trim_checksums();
                Ok(())
            });
            let _ = trim.await;
        }
        for position in context.shared.store.damages() {
            let Ok(Some(index)) = context.shared.entries.index_at(position) else { continue };
            match repair_entry(context, index).await {
                Ok(()) => drop(logged.remove(&index)),
                Err(reason) if logged.get(&index) == Some(&reason) => {}
                Err(reason) => {
                    warn!(%index, reason, "cannot repair a corrupt entry yet");
                    logged.insert(index, reason);
                }
            }
        }
    }
}

async fn repair_entry(context: &Context, index: LogIndex) -> Result<(), String> {
    let bytes = fetch(context, index, index).await?.into_iter().next().ok_or("the response is empty")?;
    let repaired = context.blocking(move |shared| shared.entries.mend(&bytes).map_err(io::Error::other));
    repaired.await.map_err(|error| error.to_string())
}

/// Fetches committed entries from the first replica that has them.
async fn fetch(context: &Context, first: LogIndex, last: LogIndex) -> Result<Vec<Bytes>, String> {
    let mut reasons = Vec::new();
    for id in context.others() {
        let Some(address) = context.raft_address(id) else { continue };
        match context.connections.fetch(id, &address, first.0..=last.0, FETCH_TIMEOUT).await {
            Ok(entries) if !entries.is_empty() => return Ok(entries),
            Ok(_) => reasons.push(format!("n{id}: no entries")),
            Err(reason) => reasons.push(format!("n{id}: {reason}")),
        }
    }
    Err(reasons.join("; "))
}

/// Restores the entries up to the barrier, as far as other replicas know them to be committed. Runs before openraft starts.
pub(crate) async fn fetch_lost(context: &Context, barrier: LogIndex) {
    let entries = &context.shared.entries;
    for _ in 0..FETCH_ATTEMPTS {
        let next = LogIndex(entries.last().map_or(0, |last| last.index.0 + 1));
        if next > barrier {
            return;
        }
        match fetch(context, next, barrier).await {
            Ok(fetched) => {
                let count = fetched.len();
                if let Err(error) = fetched.into_iter().try_for_each(|bytes| entries.append_stored(bytes)) {
                    warn!(%error, "cannot append an entry fetched from another replica");
                    return;
                }
                if context.log.flushed().await.is_err() {
                    return;
                }
                info!(from = %next, count, "restored lost entries");
            }
            Err(reason) => {
                warn!(%next, %barrier, reason, "cannot fetch lost entries yet");
                tokio::time::sleep(REPAIR_INTERVAL).await;
            }
        }
    }
}
