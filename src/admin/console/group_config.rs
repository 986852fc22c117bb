//! Creates, configures and deletes consumer groups.

use quorate_base::model::Group;
use quorate_protocol::remoting::body::BrokerData;
use serde::Deserialize;
use serde_json::{Value, json};

use super::call::{Call, query_groups};
use super::change::Consent;
use super::error::{Error, Result};
use super::groups::Named;
use crate::ops::change::{Change, GroupPatch, Presence};
use crate::ops::group;

/// Returns the configuration of a consumer group in each broker group that has it.
pub(super) async fn get(call: &mut Call, Named { name }: Named) -> Result<Value> {
    let session = call.session();
    let responses = query_groups(&session.broker_groups(None).await?, async |brokers: &BrokerData| {
        Ok(group::configs(&session, brokers).await?.remove(&name).map(|config| {
            json!({
                "brokerName": brokers.broker_name, "cluster": brokers.cluster,
                "consumeEnable": config.consume_enable, "consumeMessageOrderly": config.consume_message_orderly,
                "consumeBroadcastEnable": config.consume_broadcast_enable, "retryMaxTimes": config.retry_max_times,
                "retryQueueNums": config.retry_queue_nums,
            })
        }))
    })
    .await?;
    let configs: Vec<Value> = responses.by_group.into_values().flatten().collect();
    if configs.is_empty() && responses.warnings.is_empty() {
        return Err(absent(&name));
    }
    call.warnings.extend(responses.warnings);
    Ok(json!({ "name": name, "configs": configs }))
}

/// Absent fields keep their value in each broker group, or have their default in a new consumer group.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Update {
    name: Group,
    consume_enable: Option<bool>,
    consume_message_orderly: Option<bool>,
    consume_broadcast_enable: Option<bool>,
    retry_max_times: Option<u32>,
    retry_queue_nums: Option<u16>,
    #[serde(default)]
    reorder: bool,
    #[serde(default)]
    dry_run: bool,
    cluster: Option<String>,
}

/// Creates a consumer group on each broker group of a cluster that lacks it.
pub(super) async fn create(call: &mut Call, update: Update) -> Result<Value> {
    put(call, &update, Presence::Absent).await
}

/// Changes a consumer group on each broker group of a cluster that has it.
pub(super) async fn update(call: &mut Call, update: Update) -> Result<Value> {
    put(call, &update, Presence::Present).await
}

async fn put(call: &mut Call, update: &Update, presence: Presence) -> Result<Value> {
    let name = &update.name;
    let patch = GroupPatch {
        name: name.to_string(),
        consume_enable: update.consume_enable,
        consume_message_orderly: update.consume_message_orderly,
        consume_broadcast_enable: update.consume_broadcast_enable,
        retry_max_times: update.retry_max_times.map(|times| i32::try_from(times).unwrap_or(i32::MAX)),
        retry_queue_nums: update.retry_queue_nums.map(i32::from),
        ..GroupPatch::default()
    };
    let plan = call.plan(update.cluster.as_deref(), patch.put(presence)).await?;
    if plan.steps.is_empty() {
        let taken = Error::conflict(format!("consumer group {name} already exists; configure it instead"))
            .of_kind("exists");
        return Err(if presence == Presence::Present { absent(name) } else { taken });
    }
    call.apply(&plan, Consent { reorder: update.reorder, loss: false, dry_run: update.dry_run }).await
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Deletion {
    name: Group,
    #[serde(default)]
    loss: bool,
    cluster: Option<String>,
}

/// Deletes a consumer group with its offsets, retries and dead letters.
pub(super) async fn delete(call: &mut Call, Deletion { name, loss, cluster }: Deletion) -> Result<Value> {
    name.check()?;
    let change = Change::DeleteConsumerGroup { group: name, clean_offsets: true };
    call.change(cluster.as_deref(), change, Consent { loss, ..Consent::default() }).await
}

fn absent(name: &Group) -> Error {
    Error::not_found(format!("consumer group {name} does not exist"))
}
