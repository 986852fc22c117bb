//! Commits and reports the retention settings of a Raft group. `metadata/retention_settings.rs` has the rules.

use std::sync::Arc;
use std::time::Duration;

use quorate_base::env::{lock, tick};
use quorate_base::model::TopicConfig;
use quorate_base::model::attributes::RETENTION_MS;
use quorate_metadata::MetadataCommand;
use quorate_protocol::remoting::body::{MemberRetention, RetentionStatus};
use quorate_remote::tier::reserve_time;
use tracing::{debug, info, warn};

use super::{holders, readers};
use crate::clients::registry::Clients;
use crate::context::{Context, blocking};
use crate::deferred::pending::requests::awaits_pending;
use crate::error::Error;
use quorate_metadata::retention_settings::{Record, differences};

/// Bounds the size of the status.
const TOPIC_WARNINGS_MAX: usize = 20;
/// For how long the status reports a loss.
const RECENT_MS: i64 = 24 * 3_600_000;
const INTERVAL: Duration = Duration::from_secs(1);
/// The interval until a majority has reported. A backup from before the first record has no settings.
const FIRST_INTERVAL: Duration = Duration::from_millis(100);

/// Keeps the record up to date while this replica leads.
pub(crate) async fn run(context: Arc<Context>) {
    *lock(&context.locations.leading_since) = Some(context.clock.instant());
    record_periodically(&context).await;
}

async fn record_periodically(context: &Context) {
    let (mut logged, mut retry) = (None, FIRST_INTERVAL);
    // Otherwise every start would log a pause.
    let _ = context.await_verdict().await;
    context.replication.refresh_reports().await;
    loop {
        match context.compare_retention() {
            Ok(found) if found.stored.as_ref() != Some(&found.current) => {
                if let Err(error) = commit(context, found.stored.as_ref(), &found.current).await {
                    debug!(%error, "cannot commit the retention settings; will retry");
                }
            }
            Err(_) if retry < INTERVAL => {
                tokio::time::sleep(retry).await;
                retry += FIRST_INTERVAL;
                context.replication.refresh_reports().await;
                continue;
            }
            _ => {}
        }
        let block = context.deletion_block();
        match &block {
            _ if block == logged => {}
            Some(reason) => warn!(%reason, "retention is paused, so the disks can fill; see mqadmin health"),
            None => info!("retention has resumed"),
        }
        logged = block;
        tick(INTERVAL).await;
    }
}

async fn commit(context: &Context, stored: Option<&Record>, next: &Record) -> Result<(), Error> {
    context.change(MetadataCommand::put_retention(next)).await?;
    if let Some(changes) = stored.and_then(|stored| differences(&next.agreed, &stored.agreed)) {
        warn!(changes, "the members' retention settings have replaced those of the group");
    }
    Ok(())
}

/// Makes the settings that all members have the group's.
pub(crate) async fn accept(context: Arc<Context>) -> Result<(), Error> {
    context.replication.status().ok_or(quorate_replication::Error::NoGroup)?;
    context.replication.permit()?;
    context.replication.refresh_reports().await;
    let found = context.compare_retention().map_err(Error::IllegalOperation)?;
    match &found.acceptable {
        Some(next) => commit(&context, found.stored.as_ref(), next).await,
        None if found.current.differing.is_empty() => Ok(()),
        None => Err(Error::IllegalOperation(
            "the members' retention settings differ from each other; see mqadmin health".into(),
        )),
    }
}

pub(crate) async fn status(context: Arc<Context>, clients: Arc<Clients>) -> Result<RetentionStatus, Error> {
    context.replication.refresh_reports().await;
    let owner = Arc::clone(&context);
    let (rejects_sends, is_filling, absent_groups) = blocking(move || {
        let absent = if owner.leads() { readers::absent_groups(&owner, &clients) } else { Vec::new() };
        Ok((owner.store().send_rejection(), holders::is_filling(&owner), absent))
    })
    .await?;
    let (losses, since_ms) = (context.metadata.retention().view().losses, context.clock.now_ms() - RECENT_MS);
    let recent = losses.iter().filter(|loss| loss.cause.is_automatic() && loss.time_ms >= since_ms);
    let found = context.compare_retention().ok();
    let members = context.replication.status().into_iter().flat_map(|status| status.members);
    let members = members.map(|member| MemberRetention {
        id: member.id,
        differences: found.as_ref().and_then(|found| found.current.differences_of(member.id)),
        access: context
            .report_of(member.id)
            .and_then(|(report, responds)| report.access.filter(|_| responds)),
    });
    let topics = context.metadata.topics().all();
    let warnings = topics.iter().filter_map(|topic| topic_warning(&context, topic));
    Ok(RetentionStatus {
        topic_warnings: warnings.take(TOPIC_WARNINGS_MAX).collect(),
        members: members.collect(),
        rejects_sends,
        awaits_pending: context.leads() && awaits_pending(&context),
        holders: context.retention.holders(),
        is_filling,
        recent_losses: recent.map(|loss| loss.messages).sum(),
        absent_groups,
        paused: context.deletion_block(),
        awaits_acceptance: found.is_some_and(|found| found.acceptable.is_some()),
        has_tiered_messages: !context.metadata.history().view().runs().is_empty(),
    })
}

/// Returns a warning if the `retention.ms` of a topic is longer than the broker keeps its messages.
pub(crate) fn topic_warning(context: &Context, topic: &TopicConfig) -> Option<String> {
    let (retention_ms, config): (u64, _) =
        (topic.attributes.get(RETENTION_MS)?.parse().ok()?, context.config());
    let (hours, key) = match reserve_time(topic, &config).as_secs() / 3600 {
        hours if config.has_tier() && hours > config.file_reserved_time => {
            (hours, "reserve.time or tieredStoreFileReservedTime")
        }
        _ => (config.file_reserved_time, "fileReservedTime"),
    };
    (retention_ms > hours.saturating_mul(3_600_000)).then(|| {
        format!(
            "retention.ms={retention_ms} cannot extend the retention of topic {}: its consumed messages expire after {hours} hours ({key})",
            topic.topic_name
        )
    })
}
