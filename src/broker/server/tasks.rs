//! The broker's background tasks.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_auth::changes;
use quorate_base::env::{Reload, reload_on_hangup, spawn_blocking};
use quorate_config::BrokerConfig;
use tokio::time::Instant;
use tracing::{error, info};

use super::{leadership, readiness};
use crate::api::remoting::commits;
use crate::clients::{rebalance, selector_sync, session_sync};
use crate::cluster::subscribers;
use crate::consume::pop;
use crate::context::Context;
use crate::deferred::{delay, timer, transaction};
use crate::history::{checks, expiry, holds, starts, uploads};
use crate::lite;
use crate::locations::probes;
use crate::manage::users::UserAdmin;
use crate::manage::{settings, system_topics};
use crate::ownership;
use crate::retention::task::Sources;
use crate::retention::{self, agreement, readers};
use crate::state::Broker;
use crate::tasks::While::{Leading, Serving};
use crate::tasks::{Shutdown, Tasks};
use crate::{migration, stats};

/// How often silent clients are expired. Source: RocketMQ `ClientHousekeepingService`.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(10);

const SLOW_SAVE: Duration = Duration::from_millis(250);
/// How long a Raft replica waits after a save of the metadata files that took longer than [`SLOW_SAVE`].
const SLOW_SAVE_INTERVAL: Duration = Duration::from_secs(60);

/// How often the ACL 1.0 files are read. A change applies at the second read.
const ACL_POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) fn start(tasks: &mut Tasks, broker: &Arc<Broker>) {
    let (context, shared) = (|| Arc::clone(&broker.context), || Arc::clone(broker));
    tasks.always("client_expiry", expire_clients(shared()));
    tasks.always_gracefully("session_sync", |shutdown| {
        session_sync::run(context(), Arc::clone(&broker.clients), shutdown)
    });
    if broker.context.is_in_group() {
        tasks.always("selector_sync", selector_sync::run(context(), Arc::clone(&broker.clients)));
    }
    tasks.always("certificate_check", broker.connection_check.clone().watch_reloads());
    tasks.always_gracefully("metadata_flush", |shutdown| save_offsets(context(), shutdown));
    tasks.always("statistics", sample_stats(shared()));
    if !broker.context.is_slave() {
        // Its blocking read must end before the store closes.
        tasks.always_gracefully("deduplication_window", |_| load_send_window(shared()));
    }
    let it = context();
    tasks.leader_gracefully("subscriber_adoption", Serving, move |_, shutdown| {
        subscribers::run(Arc::clone(&it), shutdown)
    });
    start_delivery(tasks, broker);
    start_history(tasks, broker);
    start_security(tasks, &broker.context, &broker.users);
    if broker.context.is_in_group() {
        start_raft(tasks, broker);
    } else {
        let store = Arc::clone(broker.context.store());
        tasks.always_gracefully("scrub", |shutdown| quorate_replication::scrub(store, shutdown.0));
    }
}

/// Starts the tasks that deliver pending messages.
fn start_delivery(tasks: &mut Tasks, broker: &Arc<Broker>) {
    tasks.always_gracefully("timers", |shutdown| timer::run(Arc::clone(&broker.deferred), shutdown));
    let it = Arc::clone(&broker.deferred);
    tasks.leader_gracefully("delay_levels", Serving, move |permit, shutdown| {
        delay::run(Arc::clone(&it), permit, shutdown)
    });
    let it = Arc::clone(&broker.transactions);
    tasks.leader_gracefully("transaction_checks", Serving, move |permit, shutdown| {
        transaction::run(Arc::clone(&it), permit, shutdown)
    });
    let it = Arc::clone(&broker.pop);
    tasks.leader_gracefully("pop_revive", Serving, move |permit, shutdown| {
        pop::run(Arc::clone(&it), permit, shutdown)
    });
    let it = Arc::clone(broker);
    tasks.leader_gracefully("retry_relocation", Serving, move |permit, shutdown| {
        pop::relocate::run(Arc::clone(&it.pop), Arc::clone(&it.clients), permit, shutdown)
    });
}

fn start_history(tasks: &mut Tasks, broker: &Arc<Broker>) {
    let it = Arc::clone(broker);
    tasks.leader_gracefully("retention_holds", Serving, move |permit, shutdown| {
        let (deferred, clients, pop) =
            (Arc::clone(&it.deferred), Arc::clone(&it.clients), Arc::clone(&it.pop));
        let popped = move || pop.first_needed();
        retention::task::run(
            Sources { deferred, clients, popped, hold_others: holds::update },
            permit,
            shutdown,
        )
    });
    let mut serving = |name, task: fn(&Broker, u64) -> BoxFuture<'_, ()>| {
        let it = Arc::clone(broker);
        tasks.leader(name, Serving, move |permit| {
            let broker = Arc::clone(&it);
            async move { task(&broker, permit.term().0).await }
        });
    };
    serving("retention_readers", |it, _| Box::pin(readers::run(&it.context, &it.clients)));
    serving("topic_retention", |it, _| Box::pin(starts::retain(&it.context)));
    serving("lite_expiry", |it, _| Box::pin(lite::expiry::run(&it.lite)));
    serving("lite_orphans", |it, _| Box::pin(lite::orphans::run(&it.lite)));
    serving("tier_uploads", |it, term| Box::pin(uploads::run(&it.context, term)));
    serving("tier_checks", |it, term| Box::pin(checks::run(&it.context, term)));
    serving("history_expiry", |it, _| Box::pin(expiry::run(&it.context, &it.pop)));
}

fn start_security(tasks: &mut Tasks, context: &Arc<Context>, users: &UserAdmin) {
    if !context.access.pending_imports().is_empty() {
        let it = users.clone();
        tasks.leader("user_import", Leading, move |_| it.clone().import_configured());
    }
    tasks.always("user_check", users.clone().check_configured());
    if context.access.acl_files().is_some() {
        let files = Arc::new(AclReload(Arc::clone(context)));
        reload_on_hangup(&files);
        tasks.always_gracefully("acl_reload", |shutdown| reload_acl_files(files, shutdown));
    }
}

fn start_raft(tasks: &mut Tasks, broker: &Arc<Broker>) {
    let (context, shared) = (|| Arc::clone(&broker.context), || Arc::clone(broker));
    tasks.always("role_changes", leadership::watch(shared()));
    tasks.always("migration_changes", leadership::watch_migration(shared()));
    tasks.always_gracefully("readiness", |shutdown| readiness::run(shared(), shutdown));
    tasks.always("name_ownership", ownership::run(context()));
    tasks.always("migration_guard", migration::guard(context()));
    tasks.always("location_probes", probes::run(context()));
    tasks.always_gracefully("buffered_commits", |shutdown| commits::run(shared(), shutdown));
    tasks.always_gracefully("shared_settings", |shutdown| {
        settings::run(context(), Arc::clone(&broker.settings), shutdown)
    });
    let it = shared();
    tasks.leader("migration", Leading, move |permit| {
        migration::drive(Arc::clone(&it.context), Arc::clone(&it.clients), permit)
    });
    let it = context();
    tasks.leader("retention_settings", Leading, move |_| agreement::run(Arc::clone(&it)));
    let it = context();
    tasks.leader_gracefully("system_topics", Leading, move |_, shutdown| {
        system_topics::keep(Arc::clone(&it), shutdown)
    });
    let it = context();
    tasks.leader("archive", Leading, move |_| archive(Arc::clone(&it)));
}

async fn archive(context: Arc<Context>) {
    let Some(archiver) = &context.locations.archiver else { return };
    ownership::while_uploading(&context, || archiver.run(&context.replication, &*context)).await;
}

/// Runs beside the startup, so that other requests do not wait for it. After a failure, the first idempotent send retries.
async fn load_send_window(broker: Arc<Broker>) {
    if broker.idempotence.load_window().await.is_ok() {
        info!("loaded the deduplication window");
    }
}

/// Removes silent clients, and those that have lost their rights.
async fn expire_clients(broker: Arc<Broker>) {
    let mut seen = changes::count();
    loop {
        tokio::select! {
            () = tokio::time::sleep(EXPIRY_INTERVAL) => {}
            () = changes::after(seen), if broker.context.access.is_enforced() => {}
        }
        seen = changes::count();
        let limit = Duration::from_millis(broker.context.config().channel_expired_timeout);
        for changed in broker.clients.expire(limit).into_iter().chain(broker.relay.remove_revoked()) {
            rebalance::notify(&broker.context, &broker.clients, &changed);
        }
        broker.locks.expire(&broker.context);
        broker.context.throttle.drop_idle_buckets();
    }
}

struct AclReload(Arc<Context>);

impl AclReload {
    fn poll(&self) {
        for error in self.0.access.acl_files().map(|files| files.poll()).unwrap_or_default() {
            error!("cannot reload an ACL file; keeping its last good rules: {error}");
        }
    }
}

impl Reload for AclReload {
    /// A change applies at the second read.
    fn reload(&self) {
        self.poll();
        self.poll();
    }
}

async fn reload_acl_files(files: Arc<AclReload>, mut shutdown: Shutdown) {
    while shutdown.pause(ACL_POLL_INTERVAL).await {
        let files = Arc::clone(&files);
        let _ = spawn_blocking(move || files.poll()).await;
    }
}

async fn sample_stats(broker: Arc<Broker>) {
    loop {
        broker.stats.set_entries_max(broker.context.config().stats_entries_max);
        tokio::time::sleep(stats::SAMPLE_INTERVAL).await;
        broker.stats.sample();
    }
}

async fn save_offsets(context: Arc<Context>, mut shutdown: Shutdown) {
    let mut took = Duration::ZERO;
    while shutdown.pause(save_interval(&context.config(), took)).await {
        let (replication, started) = (context.replication.clone(), Instant::now());
        match spawn_blocking(move || replication.save_tables()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => error!(%error, "cannot save metadata; will retry"),
            Err(error) => error!(%error, "cannot save metadata; will retry"),
        }
        took = started.elapsed();
    }
}

/// One changed offset rewrites the file of all. A Raft replica recovers from its log, so it can write a large file less often.
fn save_interval(config: &BrokerConfig, last_save: Duration) -> Duration {
    let configured = Duration::from_millis(config.flush_consumer_offset_interval.max(100));
    let is_slow = config.enable_dleger_commit_log && last_save > SLOW_SAVE;
    if is_slow { configured.max(SLOW_SAVE_INTERVAL) } else { configured }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_raft_replica_saves_large_metadata_less_often() {
        let mut config = BrokerConfig { flush_consumer_offset_interval: 5000, ..BrokerConfig::default() };
        assert_eq!(save_interval(&config, SLOW_SAVE * 2), Duration::from_secs(5));
        config.enable_dleger_commit_log = true;
        assert_eq!(save_interval(&config, SLOW_SAVE / 2), Duration::from_secs(5));
        assert_eq!(save_interval(&config, SLOW_SAVE * 2), SLOW_SAVE_INTERVAL);
    }
}
