//! Maintenance mode for a host, the drain of a broker group, and the pending messages that a drain waits for.

use quorate_protocol::remoting::body::BrokerData;
use serde::Deserialize;
use serde_json::{Value, json};

use super::call::{Call, NoParameters, query_groups, require_cluster_access};
use super::error::{Error, Result};
use crate::client::Session;
use crate::ops::broker::group_state;
use crate::ops::drain::{self, Excluded, Start};
use crate::ops::{maintenance, pending};

const PENDING_DEFAULT: u32 = 50;
const PENDING_MAX: u32 = 200;

/// Returns the replicas that are in maintenance, and whether each broker group is draining.
pub(super) async fn overview(call: &mut Call, _: NoParameters) -> Result<Value> {
    let session = call.session();
    let responses = query_groups(&session.broker_groups(None).await?, async |group: &BrokerData| {
        let drain = group_state(&session, group).await?.drain;
        Ok(json!({ "brokerName": group.broker_name, "cluster": group.cluster, "drain": drain }))
    })
    .await?;
    call.warnings.extend(responses.warnings);
    let replicas = maintenance::list(&session).await?;
    Ok(json!({ "groups": Vec::from_iter(responses.by_group.into_values()), "replicas": replicas }))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Host {
    host: String,
}

async fn permitted_session(call: &Call) -> Result<Session> {
    let session = call.session();
    require_cluster_access(&session).await?;
    Ok(session)
}

pub(super) async fn may_stop(call: &mut Call, Host { host }: Host) -> Result<Value> {
    let status = maintenance::may_stop(&permitted_session(call).await?, &host).await?;
    Ok(json!(status))
}

pub(super) async fn start(call: &mut Call, Host { host }: Host) -> Result<Value> {
    let status = maintenance::start(&permitted_session(call).await?, &host).await?;
    Ok(json!(status))
}

pub(super) async fn end(call: &mut Call, Host { host }: Host) -> Result<Value> {
    let status = maintenance::end(&permitted_session(call).await?, &host).await?;
    Ok(json!(status))
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct DrainQuery {
    broker_name: String,
    /// Names, separated by commas.
    #[serde(default)]
    exclude_groups: String,
    #[serde(default)]
    exclude_topics: String,
}

pub(super) async fn drain_status(call: &mut Call, query: DrainQuery) -> Result<Value> {
    let names = |list: &str| -> Vec<String> {
        list.split(',').map(str::trim).filter(|name| !name.is_empty()).map(str::to_owned).collect()
    };
    let excluded = Excluded { groups: names(&query.exclude_groups), topics: names(&query.exclude_topics) };
    let status = drain::status(&call.session(), &query.broker_name, &excluded).await?;
    Ok(json!(status))
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct DrainStart {
    broker_name: String,
    grace_seconds: Option<u32>,
    #[serde(default)]
    allow_reorder: bool,
    #[serde(default)]
    force: bool,
}

pub(super) async fn start_drain(call: &mut Call, request: DrainStart) -> Result<Value> {
    let DrainStart { broker_name, grace_seconds, allow_reorder, force } = request;
    drain::start(&call.session(), &broker_name, Start { grace_seconds, allow_reorder, force }).await?;
    Ok(json!({}))
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct DrainCancellation {
    broker_name: String,
    #[serde(default)]
    allow_reorder: bool,
}

pub(super) async fn cancel_drain(call: &mut Call, request: DrainCancellation) -> Result<Value> {
    let was_draining = drain::cancel(&call.session(), &request.broker_name, request.allow_reorder).await?;
    Ok(json!({ "wasDraining": was_draining }))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PendingQuery {
    /// Per kind and broker group.
    limit: Option<u32>,
}

pub(super) async fn pending_messages(call: &mut Call, PendingQuery { limit }: PendingQuery) -> Result<Value> {
    let limit = limit.unwrap_or(PENDING_DEFAULT);
    if limit > PENDING_MAX {
        return Err(Error::bad_request(format!("limit is {limit}; use 0 to {PENDING_MAX}")));
    }
    let session = call.session();
    let responses = query_groups(&session.broker_groups(None).await?, async |group: &BrokerData| {
        let found = pending::of_group(&session, group, limit).await?;
        Ok(json!({ "brokerName": group.broker_name, "counts": found.counts, "messages": found.messages }))
    })
    .await?;
    call.warnings.extend(responses.warnings);
    Ok(json!({ "groups": Vec::from_iter(responses.by_group.into_values()) }))
}
