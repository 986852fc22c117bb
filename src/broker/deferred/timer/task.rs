//! The state of the timer service between rounds, and its progress in the log.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_base::env::spawn_blocking;
use quorate_base::model::{QueueOffset, Term};
use quorate_metadata::{MetadataCommand, TimerClaim};
use quorate_replication::LeaderPermit;
use tracing::{info, warn};

use super::export;
use crate::deferred::state::Deferred;
use crate::error::Error;

/// The most messages in one batch, which is one log entry.
pub(super) const BATCH_COUNT: usize = 1024;
/// The size at which a batch ends.
const BATCH_BYTES: usize = 1 << 20;

pub(super) struct Task {
    pub(super) deferred: Arc<Deferred>,
    /// The wheel was reset to the committed progress.
    pub(super) is_started: bool,
    /// The progress of an Apache RocketMQ broker, until it is committed.
    pub(super) imported: Option<TimerClaim>,
    /// Messages due by this time may have been delivered before the broker started.
    pub(super) uncertain_until_ms: i64,
    /// The term in which no earlier batch is in flight, so that the committed progress is final.
    pub(super) settled: Option<Term>,
    /// The size limit of the next batch.
    pub(super) count_max: usize,
    /// When the last search for messages that may overtake ended, and the pause before the next one.
    pub(super) searched: Option<(Instant, Duration)>,
    pub(super) rolled: Option<Rolled>,
    /// In this term, all waiting records before this offset were carried forward.
    pub(super) carried: Option<(Term, QueueOffset)>,
    /// The wheel has no messages below this offset, because their records are deleted.
    pub(super) retained_from: QueueOffset,
}

/// The progress of the search for messages to roll.
#[derive(Debug, Clone, Copy)]
pub(super) struct Rolled {
    pub(super) term: Term,
    /// Earlier messages are delivered, or are due before retention deletes them.
    pub(super) to: QueueOffset,
    /// When the search reached records that are too young; `None` while it continues.
    pub(super) checked_ms: Option<i64>,
}

impl Task {
    /// Commits a barrier. Afterwards every earlier batch is committed or lost for good.
    pub(super) async fn settle(&mut self, permit: LeaderPermit) -> Result<(), Error> {
        let deferred = &self.deferred;
        let (mut claim, first_pending) = deferred.timers.wheel().nothing_new();
        if let Some(imported) = self.imported {
            info!(
                due_ms = imported.due_ms,
                queue_offset = %imported.scanned,
                "resuming timer messages from Apache RocketMQ's timercheck file"
            );
            claim = imported;
        }
        let command = MetadataCommand::CommitTimers { claim, first_pending };
        deferred.context.replication.change(permit, command)?.committed().await?;
        deferred.timers.wheel().set_progress(deferred.context.metadata.timers().progress());
        self.settled = Some(permit.term());
        if self.imported.take().is_some() {
            // After a crash before the metadata is saved, the index still shows these deliveries (`was_delivered`).
            let (deferred, config) = (Arc::clone(deferred), deferred.context.config());
            let remove = move || {
                export::remove(&config.store_path_root_dir, &config.config_folder(), &deferred.context.disk)
            };
            if let Ok(Err(error)) = spawn_blocking(remove).await {
                warn!(%error, "cannot remove Apache RocketMQ's timer files");
            }
        }
        Ok(())
    }
}

/// Returns the size at which a batch ends. It is small beside a segment, because it must fit the disk reserve, and cannot span two segments.
pub(super) fn batch_bytes(deferred: &Deferred) -> usize {
    BATCH_BYTES
        .min(usize::try_from(deferred.context.store().config().segment_bytes / 16).unwrap_or(usize::MAX))
}
