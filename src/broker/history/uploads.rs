//! The leader's uploads to the tier, and the hold that keeps each segment until its upload is committed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use quorate_base::env::tick;
use quorate_base::model::{FeatureLevel, PhysicalOffset, TierLevel};
use quorate_protocol::remoting::Client;
use quorate_protocol::remoting::body::TierStatus;
use quorate_remote::tier::{Operation, Uploader, reserve_time};

use super::clock::agreed_now_ms;
use super::starts::has_history;
use crate::context::Context;
use crate::context::history_change::Guarded;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Returns the position from which the log must stay, because the tier lacks it.
///
/// It depends only on committed state and the configuration, so it holds from the first moment of a leadership.
fn hold(context: &Context) -> Option<PhysicalOffset> {
    context.metadata.tiered_below().filter(|_| context.is_in_group()).map(PhysicalOffset)
}

/// Like [`hold`], but it also keeps what the archive lacks while the disks have room. A tier can release a segment within seconds,
/// so any delay of the archive would otherwise leave a gap in it.
pub(crate) fn hold_with_archive(context: &Context) -> Option<PhysicalOffset> {
    let tiered = hold(context)?;
    let archiver = context.archiver.as_ref().filter(|_| !context.store().is_under_disk_pressure());
    Some(archiver.map_or(tiered, |archiver| tiered.min(archiver.archived_below())))
}

/// Returns whether this broker uploads while it leads.
fn is_enabled(context: &Context) -> bool {
    context.tier.is_some() && context.config().has_tier() && context.may_write(FeatureLevel::V3)
}

/// Returns the state of the tier as this replica sees it, or `None` if it has nothing to do with one.
pub(crate) fn status(context: &Context) -> Option<TierStatus> {
    let (table, is_held, tier) =
        (context.metadata.history().view(), hold(context).is_some(), context.tier.as_ref());
    if !is_held && table.runs().is_empty() && !context.config().has_tier() {
        return None;
    }
    let pending = Uploader::pending(context.store(), &table);
    let error =
        |operation| tier.filter(|_| operation == Operation::Read || context.leads())?.error(operation);
    let upload_error = if is_enabled(context) {
        error(Operation::Upload)
    } else if is_held {
        Some("the group has a tier, but this replica lacks tieredStorageLevel or a usable location".into())
    } else if context.config().tier_level() == TierLevel::Enabled {
        context.require_level(FeatureLevel::V3, "uploads to the tier").err().map(|error| error.to_string())
    } else {
        None
    };
    Some(TierStatus {
        bytes: table.topics.values().map(|history| history.tiered_bytes()).sum(),
        pending_bytes: if is_held { pending.end - pending.start } else { 0 },
        gaps: tier.map_or(0, |tier| tier.gaps()),
        upload_error,
        read_error: error(Operation::Read),
        expire_error: error(Operation::Expire),
    })
}

/// Returns the folder of this group's objects.
pub(super) fn folder(context: &Context) -> Option<String> {
    let (config, incarnation) =
        (context.config(), context.metadata.group_incarnation().filter(|_| context.may_upload())?);
    Some(format!("{}/{}/{incarnation}", config.broker_cluster_name, config.broker_name))
}

/// Uploads segments until the future is dropped, which must happen when the leadership ends.
pub(crate) async fn run(context: &Context, replicas: &Client, term: u64) {
    let Some(tier) = &context.tier else { return };
    let mut uploader = Uploader::new(tier, Arc::clone(context.store()), term);
    loop {
        let is_pending =
            || !Uploader::pending(context.store(), &context.metadata.history().view()).is_empty();
        let Some(folder) = (is_enabled(context) && is_pending()).then(|| folder(context)).flatten() else {
            tier.recovered(Operation::Upload);
            tick(POLL_INTERVAL).await;
            continue;
        };
        match upload(context, replicas, &mut uploader, folder).await {
            Ok(()) => tier.recovered(Operation::Upload),
            Err(error) => {
                tier.failed(Operation::Upload, &error);
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

async fn upload(
    context: &Context,
    replicas: &Client,
    uploader: &mut Uploader<'_>,
    folder: String,
) -> Result<()> {
    // The time only limits timestamps from the future, so an upload does not wait for the followers' clocks.
    let now_ms = agreed_now_ms(context, replicas).await.unwrap_or_else(|| context.delivery_now_ms());
    let (config, mut guarded, mut classes) = (context.config(), Guarded::default(), BTreeMap::new());
    for topic in context.metadata.topics().all().iter().filter(|topic| has_history(&topic.topic_name)) {
        guarded.watch(context, &topic.topic_name);
        // Times within a factor of two share a class, which bounds the number of packs.
        classes.insert(
            topic.topic_name.clone(),
            reserve_time(topic, &config).as_secs().checked_ilog2().map_or(0, u64::from),
        );
    }
    guarded.change.upload =
        Some(uploader.upload(folder, context.metadata.history().view(), classes, now_ms).await?);
    Ok(guarded.commit(context).await?)
}
