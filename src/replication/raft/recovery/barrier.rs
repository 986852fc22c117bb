//! The vote barrier of a replica that lost committed entries: it votes only for candidates that have them.

use std::io;
use std::sync::Mutex;

use quorate_base::env::lock;
use quorate_base::model::LogIndex;
use quorate_store::DamagedStore;
use tracing::{error, info, warn};

use crate::raft::context::Context;
use crate::raft::storage::Files;
use crate::raft::types::{LogId, log_id, term_of};

/// The last entry that this replica has lost, until it has applied that entry again.
pub(crate) struct Barrier {
    lost: Mutex<Option<LogId>>,
    saving: tokio::sync::Mutex<()>,
}

impl Barrier {
    /// Combines the saved barrier with what recovery has just found to be `lost`, and saves the result.
    pub(crate) fn open(files: &Files, lost: Option<LogId>) -> io::Result<Self> {
        let barrier = match (files.barrier()?, lost) {
            (Some(a), Some(b)) => Some(log_id(term_of(&a).max(term_of(&b)), a.index().max(b.index()))),
            (saved, lost) => saved.or(lost),
        };
        if let Some(id) = barrier {
            error!(
                index = id.index(),
                "the log is corrupt: until it is restored up to this index, this replica cannot become \
                 leader and votes only for candidates that have these entries"
            );
            files.save_barrier(id)?;
        }
        Ok(Self { lost: Mutex::new(barrier), saving: tokio::sync::Mutex::default() })
    }

    pub(crate) fn get(&self) -> Option<LogId> {
        *lock(&self.lost)
    }

    pub(crate) fn index(&self) -> Option<LogIndex> {
        self.get().map(|id| LogIndex(id.index()))
    }

    /// Saves a barrier of at least `lost`.
    pub(super) async fn raise(&self, context: &Context, lost: LogId) -> io::Result<()> {
        let _saving = self.saving.lock().await;
        let lost = self.get().map_or(lost, |earlier| earlier.max(lost));
        context.blocking(move |shared| shared.files.save_barrier(lost)).await?;
        *lock(&self.lost) = Some(lost);
        Ok(())
    }

    /// Prunes a log that was set aside, and removes the barrier if the lost entries are applied again.
    pub(super) async fn maintain(&self, context: &Context, is_restored: impl FnOnce() -> bool) {
        let _saving = self.saving.lock().await;
        let Some(lost) = self.get() else { return };
        if let Err(error) = context.blocking(|shared| DamagedStore::prune(&shared.store)).await {
            warn!(%error, "cannot delete the copied segments of the log that was set aside");
        }
        if !is_restored() {
            return;
        }
        let removal = context.blocking(|shared| {
            // A follower can apply an entry before it has synced it.
            shared.store.flush_log().map_err(io::Error::other)?;
            shared.files.remove_barrier()
        });
        if let Err(error) = removal.await {
            error!(%error, "cannot remove this replica's voting restriction; will retry");
            return;
        }
        *lock(&self.lost) = None;
        info!(index = lost.index(), "the log is restored; this replica votes normally again");
    }
}
