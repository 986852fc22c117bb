//! Keeps a copy of the name servers' KV config in the group's log, and gives it to the name servers that lack it.
//!
//! The queue layouts of ordered topics are there. With the copy, they are part of each backup, and reach a new or replaced name server.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::env::LogOnce;
use quorate_base::model::FeatureLevel;
use quorate_base::model::kv::KvItems;
use quorate_client::{Peer, request};
use quorate_metadata::MetadataCommand;
use quorate_metadata::group_state::GroupState;
use quorate_protocol::remoting::Client;
use quorate_protocol::remoting::header::KV_DIGEST;
use tokio::sync::watch;
use tracing::warn;

use crate::context::Context;
use crate::context::role::changed;
use crate::error::Error;

const INTERVAL: Duration = Duration::from_secs(3);

/// `servers` are those at which the broker registers.
pub(super) async fn run(context: &Context, client: &Client, mut servers: watch::Receiver<BTreeSet<String>>) {
    let (mut role, mut failures) = (context.role(), LogOnce::default());
    loop {
        role.mark_unchanged();
        let addresses = servers.borrow_and_update().clone();
        for address in addresses {
            let may_write = context.replication.permit().is_ok() && context.may_write(FeatureLevel::V6);
            if may_write && !context.is_migrating() {
                let result = exchange(context, client, &address).await.map_err(|error| error.to_string());
                failures
                    .ok_or_log(result, |reason| warn!(%reason, "cannot store the name servers' KV config"));
            }
        }
        tokio::select! {
            () = tokio::time::sleep(INTERVAL) => {}
            () = changed(&mut role) => {}
            Ok(()) = servers.changed() => {}
        }
    }
}

/// Ignores a name server that fails, which the registration reports, or that is Apache RocketMQ's.
async fn exchange(context: &Context, client: &Client, address: &str) -> Result<(), Error> {
    let (own, server) = (context.metadata.settings().kv_config(), Peer::new(client, address, INTERVAL));
    let query = request::sync_kv_config(&KvItems::default()).with_field(KV_DIGEST, &own.digest().to_string());
    let Ok(Some(other)) = server.ask(query).await else { return Ok(()) };
    let (missing, new) = (own.newer_than(&other), other.newer_than(&own));
    if !missing.0.is_empty() {
        let _ = server.ask(request::sync_kv_config(&missing)).await;
    }
    if new.0.is_empty() {
        return Ok(());
    }
    let mut merged = Arc::unwrap_or_clone(own);
    new.iter().for_each(|(namespace, key, item)| merged.insert(namespace, key, item.clone()));
    context.change(MetadataCommand::PutState(GroupState::KvConfig(Arc::new(merged)))).await
}
