//! Keeps the source fenced after the cut. A source whose configuration file is read-only, or is deployed again, restarts without
//! its fence. Every replica runs the guard, because the source can take the route only while the group has no leader.

use std::sync::Arc;
use std::time::Duration;

use quorate_base::env::{LogOnce, tick};
use quorate_base::model::migration::{Migration, Phase};
use quorate_protocol::remoting::Client;
use quorate_protocol::remoting::header::MigrationAction;
use tracing::warn;

use super::calls::members::{Members, security};
use super::calls::routes::Routes;
use super::requests::act;
use super::source_settings::{self, is_fenced};
use crate::context::Context;
use crate::error::Error;

const INTERVAL: Duration = Duration::from_millis(500);
/// After a week, the addresses of a stopped source may belong to other servers.
const GUARD_MS: i64 = 7 * 24 * 3600 * 1000;

pub(crate) async fn run(context: Arc<Context>) {
    let context = &*context;
    let is_guarded = |migration: &Migration| {
        migration.phase == Phase::Done && !migration.members.is_empty() && context.owns(migration)
    };
    let mut failures = LogOnce::default();
    loop {
        let migration = context.await_migration(is_guarded).await;
        let client = security(context, &migration).map(|security| security.client());
        let name_servers = context.outgoing.client();
        context.migration_progress().trouble = None;
        if !context.leads() {
            // Leaves the first update to the leader.
            tick(INTERVAL).await;
        }
        while context.migration() == migration && context.owns(&migration) {
            let result = match &client {
                Ok(client) => round(context, client, &name_servers, &migration).await,
                Err(reason) => Err(reason.clone()),
            };
            failures.ok_or_log(result, |reason| warn!(%reason, "cannot fence the former source; stop it"));
            tick(INTERVAL).await;
        }
        context.migration_progress().running_sources = None;
    }
}

async fn round(
    context: &Context,
    client: &Client,
    name_servers: &Client,
    migration: &Migration,
) -> Result<(), String> {
    let members = Members::read(context, client, migration.members.keys().cloned().collect()).await;
    let ignores_terms =
        !members.running.is_empty() && Routes::read(context, name_servers).await.ignores_terms;
    let updated = source_settings::apply(context, client, &members, ignores_terms).await;
    for member in members.running.iter().filter(|member| member.is_master() && !is_fenced(migration, member))
    {
        warn!(
            source = member.address,
            "the former source ran without its fence; stop it, and keep it from starting"
        );
    }
    let running = members.addresses();
    let before = context.migration_progress().running_sources.replace(running.clone());
    if updated? || before.as_ref() != Some(&running) {
        context.register_again();
    }
    if running.is_empty()
        && context.clock.now_ms() > migration.cut_ms.saturating_add(GUARD_MS)
        && let Ok(permit) = context.replication.permit()
    {
        let release = |migration: &mut Migration| {
            act(migration, MigrationAction::Release).map_err(|reason| Error::System(reason.into()))
        };
        // The next round repeats it.
        let _ = context.change_migration(permit, release).await;
    }
    Ok(())
}
