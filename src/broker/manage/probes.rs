//! Every member of a Raft group probes its tier and its archive, and reports the result to the others with its settings.

use std::sync::Arc;
use std::time::Duration;

use quorate_base::env::{LogOnce, lock, tick};
use quorate_base::model::TierLevel;
use quorate_base::warn;
use quorate_protocol::remoting::body::LocationAccess;
use quorate_remote::probe::Needs;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::context::Context;

const INTERVAL: Duration = Duration::from_secs(30);
/// The interval after a failure, and the delay until a newly enabled tier is probed.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Runs until shutdown.
pub(crate) async fn run(context: Arc<Context>, mut stop: watch::Receiver<bool>) {
    tokio::select! {
        _ = stop.wait_for(|stop| *stop) => {}
        () = probe_periodically(&context) => {}
    }
}

async fn probe_periodically(context: &Context) {
    let (mut tier_failures, mut archive_failures) = (LogOnce::default(), LogOnce::default());
    publish(context);
    loop {
        let needs = tier_needs(context);
        let (tier, archive) = tokio::join!(probe_tier(context, needs.as_ref()), probe_archive(context));
        tier_failures.ok_or_log(tier.as_ref(), |error| warn!(%error, "this replica cannot use the tier"));
        archive_failures
            .ok_or_log(archive.as_ref(), |error| warn!(%error, "this replica cannot use the archive"));
        let next =
            Instant::now() + if tier.is_ok() && archive.is_ok() { INTERVAL } else { RETRY_INTERVAL / 2 };
        *lock(&context.locations.access) =
            Some(LocationAccess { tier_error: tier.err(), archive_error: archive.err() });
        publish(context);
        while Instant::now() < next && tier_needs(context) == needs {
            tick(RETRY_INTERVAL).await;
        }
    }
}

fn publish(context: &Context) {
    let text = serde_json::to_string(&context.own_report()).expect("strings can be serialized");
    context.replication.publish_report(text);
}

/// Returns `None` if the tier is not in use.
fn tier_needs(context: &Context) -> Option<Needs> {
    let (config, table) = (context.config(), context.metadata.history().view());
    let (newest, uploads) = (table.runs().last(), config.tier_level() == TierLevel::Enabled);
    (uploads || newest.is_some()).then(|| Needs {
        folder: newest.map_or(&config.broker_cluster_name, |run| &run.folder).clone(),
        has_objects: newest.is_some(),
        test_object: test_object(context, "tier").filter(|_| uploads),
    })
}

async fn probe_tier(context: &Context, needs: Option<&Needs>) -> Result<(), String> {
    let Some(needs) = needs else { return Ok(()) };
    let probe = context
        .locations
        .tier
        .as_ref()
        .ok_or("it has neither tieredStoreFilePath nor objectStoreBucket with credentials")?;
    probe.check(needs).await.map_err(|error| format!("{error:#}"))
}

async fn probe_archive(context: &Context) -> Result<(), String> {
    let Some(probe) = &context.locations.archive else { return Ok(()) };
    let folder = context.config().broker_name.clone();
    let needs = Needs { folder, has_objects: false, test_object: test_object(context, "archive") };
    probe.check(&needs).await.map_err(|error| format!("{error:#}"))
}

/// Groups, and a tier and an archive, can share a location. A restored copy writes nothing there.
fn test_object(context: &Context, purpose: &str) -> Option<String> {
    let config = context.config();
    let name = format!(".probe-{purpose}-{}-n{}", config.broker_name, config.raft_self_id().unwrap_or(0));
    (!context.metadata.settings().lineage().is_copy()).then_some(name)
}
