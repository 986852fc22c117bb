//! Creates, configures and deletes consumer groups.

use quorate_base::model::{Group, SubscriptionGroupConfig};
use quorate_protocol::remoting::body::BrokerData;
use serde::Deserialize;
use serde_json::{Value, json};

use super::call::{Call, groups_of_cluster, masters, query_groups};
use super::error::{Error, Result};
use super::groups::Named;
use crate::client::Problems;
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
    cluster: Option<String>,
}

impl Update {
    fn applied_to(&self, old: SubscriptionGroupConfig) -> SubscriptionGroupConfig {
        let retries = self.retry_max_times.map(|times| i32::try_from(times).unwrap_or(i32::MAX));
        SubscriptionGroupConfig {
            // The attributes of a request are changes.
            attributes: Default::default(),
            consume_enable: self.consume_enable.unwrap_or(old.consume_enable),
            consume_message_orderly: self.consume_message_orderly.unwrap_or(old.consume_message_orderly),
            consume_broadcast_enable: self.consume_broadcast_enable.unwrap_or(old.consume_broadcast_enable),
            retry_max_times: retries.unwrap_or(old.retry_max_times),
            retry_queue_nums: self.retry_queue_nums.map_or(old.retry_queue_nums, i32::from),
            ..old
        }
    }
}

/// Creates a consumer group on each broker group of a cluster that lacks it.
pub(super) async fn create(call: &mut Call, update: Update) -> Result<Value> {
    put(call, &update, false).await
}

/// Changes a consumer group on each broker group of a cluster that has it.
pub(super) async fn update(call: &mut Call, update: Update) -> Result<Value> {
    put(call, &update, true).await
}

async fn put(call: &mut Call, update: &Update, exists: bool) -> Result<Value> {
    let (session, name) = (call.session(), &update.name);
    name.check()?;
    let groups = groups_of_cluster(&session, update.cluster.as_deref()).await?;
    let mut changes = Vec::new();
    for (brokers, address) in groups.iter().zip(masters(&groups)?) {
        let old = group::configs(&session, brokers).await?.remove(name);
        if old.is_some() == exists {
            let old = old.unwrap_or_else(|| SubscriptionGroupConfig::new(name.clone()));
            changes.push((address, update.applied_to(old)));
        }
    }
    if changes.is_empty() {
        let taken = Error::conflict(format!("consumer group {name} already exists; configure it instead"))
            .of_kind("exists");
        return Err(if exists { absent(name) } else { taken });
    }
    let (mut done, mut problems) = (Vec::new(), Problems::default());
    for (address, config) in changes {
        done.extend(group::update(&session, &[address], &config, &mut problems).await);
    }
    call.conclude(&done, problems)
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Deletion {
    name: Group,
    cluster: Option<String>,
}

/// Deletes a consumer group with its offsets, retries and dead letters.
pub(super) async fn delete(call: &mut Call, Deletion { name, cluster }: Deletion) -> Result<Value> {
    name.check()?;
    let session = call.session();
    let groups = groups_of_cluster(&session, cluster.as_deref()).await?;
    let cluster = groups.first().map(|group| group.cluster.as_str());
    let mut problems = Problems::default();
    let done = group::delete(&session, cluster, &masters(&groups)?, &name, true, &mut problems).await?;
    call.conclude(&done, problems)
}

fn absent(name: &Group) -> Error {
    Error::not_found(format!("consumer group {name} does not exist"))
}
