//! Keeps retention from deleting messages that the broker has yet to deliver.
//!
//! The leader holds the log from the oldest record that a delayed, timer, half or popped message depends on. When retention wants
//! a held segment, this module publishes a position, [`Pending::carry_below`]. Each delivery service then *carries* its records
//! below that position forward: it appends copies that replace them. The hold is derived from the committed state of the services
//! only, so it rises after the copies are committed and needs no state of its own.
//!
//! | Pending message | Its copy |
//! |---|---|
//! | Delayed (`delay.rs`) | A timer record for the same time, committed together with the progress of the level. |
//! | Timer (`timer/carry.rs`) | A timer record that names the record that it replaces. |
//! | Half (`transaction/check.rs`) | A half record that names the first record. Op records follow their half records in the log. |
//! | Popped (`pop/carry.rs`) | The message in a system topic, then a check point that names it and repeats the acknowledgements. |
//!
//! `policy.rs` decides how far to carry, and when a full disk leaves no choice but to give up a segment.

mod policy;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::watch;

use super::{delay, timer, transaction};
use crate::broker::context::{Context, blocking};
use crate::broker::deferred::state::Deferred;
use crate::broker::error::Error;
use crate::env::LogOnce;
use crate::model::{PhysicalOffset, QueueId, QueueOffset, Topic};
use crate::store::Draft;
use policy::{Observed, Policy};

/// The oldest position that the pending messages of one service depend on.
pub(crate) type Needed = Result<Option<PhysicalOffset>, Error>;

/// How often the hold is updated.
const INTERVAL: Duration = Duration::from_millis(200);
/// The lower bound of the time for which a full disk waits for pending messages to be carried forward.
const GRACE_MIN: Duration = Duration::from_secs(3);

/// The type of a pending message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Delayed,
    Timer,
    Half,
    Popped,
}

impl Kind {
    pub(crate) const ALL: [Self; 4] = [Self::Delayed, Self::Timer, Self::Half, Self::Popped];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Delayed => "delayed",
            Self::Timer => "timer",
            Self::Half => "half",
            Self::Popped => "popped",
        }
    }
}

/// What the delivery services share with the task that holds the log.
#[derive(Debug, Default)]
pub(crate) struct Pending {
    carry_below: AtomicU64,
    carried_bytes: AtomicU64,
    dropped: [AtomicU64; Kind::ALL.len()],
}

impl Pending {
    /// Returns the position below which pending records must be carried forward, if there is one.
    pub(crate) fn carry_below(&self) -> Option<PhysicalOffset> {
        Some(self.carry_below.load(Ordering::Relaxed)).filter(|below| *below > 0).map(PhysicalOffset)
    }

    /// Returns whether a pending record at `position` must be carried forward.
    pub(crate) fn must_carry(&self, position: PhysicalOffset) -> bool {
        self.carry_below().is_some_and(|below| position < below)
    }

    /// Marks a draft that carries records forward. It may use the disk space that sends may not, because it frees a segment.
    pub(crate) fn carrying(&self, draft: Draft) -> Draft {
        self.carried_bytes.fetch_add(draft.len() as u64, Ordering::Relaxed);
        draft.using_reserve()
    }

    /// Logs and counts accepted messages that will never be delivered.
    pub(crate) fn report_dropped(&self, kind: Kind, count: u64, reason: &dyn std::fmt::Display) {
        if count > 0 {
            self.dropped[kind as usize].fetch_add(count, Ordering::Relaxed);
            tracing::error!(kind = kind.name(), count, %reason, "dropping pending messages");
        }
    }

    /// Returns how many messages of a type this process has dropped.
    pub(crate) fn dropped(&self, kind: Kind) -> u64 {
        self.dropped[kind as usize].load(Ordering::Relaxed)
    }
}

/// The reason to report for a record that cannot be read any more.
pub(crate) const GONE: &str = "the records were deleted from a full disk, or are corrupt";

/// Returns the position of the first retained record of a queue at or after `from`. Blocks on the disk.
pub(crate) fn position_from(
    context: &Context,
    topic: &Topic,
    queue_id: QueueId,
    from: QueueOffset,
) -> Result<Option<PhysicalOffset>, Error> {
    let Some(queue) = context.store().queues().get(topic, queue_id) else { return Ok(None) };
    let from = from.max(queue.min_offset());
    if from >= queue.max_offset() {
        return Ok(None);
    }
    // If this message has just expired, the following ones can be anywhere in the log.
    let position = context.store().record_start(&queue, queue_id, from)?;
    Ok(Some(position.unwrap_or_else(|| context.store().log().min())))
}

/// Sets the first hold of a broker outside a Raft group, and repeats the retention check that the store made without it.
pub(crate) async fn start(deferred: Arc<Deferred>, popped: impl Fn() -> Needed + Clone + Send + 'static) {
    let started = blocking(move || {
        let store = deferred.context.store();
        store.hold_from(Some(first_needed(&deferred, &popped)?));
        Ok(store.clean()?)
    });
    if let Err(error) = started.await {
        tracing::warn!(%error, "cannot apply retention at startup; will retry");
    }
}

/// Updates the hold while this broker leads, until told to stop.
pub(crate) async fn run(
    deferred: Arc<Deferred>,
    popped: impl Fn() -> Needed + Clone + Send + 'static,
    mut stop: watch::Receiver<bool>,
) {
    let context = &deferred;
    let (mut policy, mut failures) = (Policy::default(), LogOnce::default());
    let mut held = PhysicalOffset(0);
    loop {
        let (reader, popped, held_before) = (Arc::clone(&deferred), popped.clone(), held);
        let first = failures.ok_or_log(
            blocking(move || durably_needed(&reader, &popped, held_before)).await,
            |error| {
                tracing::warn!(%error, "cannot find the oldest pending message; retention is paused");
            },
        );
        held = first.unwrap_or_default();
        let reader = Arc::clone(context);
        if let Ok(observed) = blocking(move || Ok(observe(&reader, held))).await {
            let plan = policy.plan(&observed, context.clock.instant());
            context.pending.carry_below.store(plan.carry_below.map_or(0, |below| below.0), Ordering::Relaxed);
            context.store().hold_from(Some(plan.hold));
        }
        tokio::select! {
            _ = stop.wait_for(|stop| *stop) => return,
            () = tokio::time::sleep(INTERVAL) => {}
        }
    }
}

/// Like [`first_needed`]. Before it releases a segment that was `held`, it syncs the copies that replace its records.
fn durably_needed(
    deferred: &Deferred,
    popped: &impl Fn() -> Needed,
    held: PhysicalOffset,
) -> Result<PhysicalOffset, Error> {
    let first = first_needed(deferred, popped)?;
    let (context, store) = (deferred, deferred.context.store());
    let segment = |position: PhysicalOffset| position.0 / store.config().segment_bytes;
    if !context.is_in_group() && context.pending.must_carry(held) && segment(first) > segment(held) {
        store.flush_log()?;
    }
    Ok(first)
}

/// Returns the oldest position that a pending message depends on. Blocks on the disk.
fn first_needed(deferred: &Deferred, popped: &impl Fn() -> Needed) -> Result<PhysicalOffset, Error> {
    let context = &deferred;
    // Read first: a message that moves from one service to another during the search ends up after this position.
    let end = context.store().dispatched();
    let needed = [
        delay::first_needed(context)?,
        timer::first_needed(context)?,
        transaction::first_needed(context)?,
        popped()?,
    ];
    Ok(needed.into_iter().flatten().fold(end, PhysicalOffset::min))
}

fn observe(context: &Deferred, first_needed: PhysicalOffset) -> Observed {
    let (store, config) = (context.store(), context.config());
    let (start, end, segment_bytes) = (store.log().min(), store.dispatched(), store.config().segment_bytes);
    let is_filling = || {
        let limit = config.disk_max_used_space_ratio.min(config.disk_space_clean_forcibly_ratio);
        config.clean_file_forcibly_enable && store.used_ratio().is_ok_and(|used| used * 100.0 > limit.into())
    };
    Observed {
        start,
        end,
        segment_bytes,
        first_needed,
        wanted: store.wanted_start().position,
        is_filling: first_needed < start.plus(segment_bytes)
            && end >= start.plus(segment_bytes)
            && is_filling(),
        is_full: store.refuses_messages(),
        carried_bytes: context.pending.carried_bytes.load(Ordering::Relaxed),
        grace: Duration::from_millis(config.clean_resource_interval.saturating_mul(3)).max(GRACE_MIN),
    }
}
