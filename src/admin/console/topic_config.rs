//! Creates, configures and deletes topics.

use futures_util::future::join_all;
use quorate_base::model::attributes::MESSAGE_TYPE;
use quorate_base::model::{MESSAGE_TYPES, Perm, TOPIC_QUEUES_MAX, Topic};
use quorate_client::request;
use quorate_protocol::remoting::body::BrokerData;
use serde::Deserialize;
use serde_json::{Value, json};

use super::call::{Call, NoParameters, query_groups};
use super::change::Consent;
use super::error::{Error, Result};
use super::topics::Named;
use crate::ops::change::{Change, DEFAULT_QUEUES, Presence, TopicPatch};
use crate::ops::topic;

/// Returns what the forms for a topic offer. A type that a broker's settings reject is omitted, if the user may read those.
pub(super) async fn choices(call: &mut Call, _: NoParameters) -> Result<Value> {
    let (session, request) = (call.session(), request::get_broker_config());
    let groups = session.broker_groups(None).await?;
    let all = join_all(groups.iter().map(|group| session.read_group(group, &request))).await;
    let is_on = |key| all.iter().flatten().all(|settings| settings.get(key) != Some("false"));
    let is_offered = |name: &&&str| match **name {
        "UNSPECIFIED" => false,
        "LITE" => is_on("enableLmq") && is_on("enableMultiDispatch"),
        "MIXED" => is_on("enableMixedMessageType"),
        _ => true,
    };
    Ok(
        json!({ "messageTypes": Vec::from_iter(MESSAGE_TYPES.iter().filter(is_offered)), "queuesMax": TOPIC_QUEUES_MAX }),
    )
}

/// Returns the configuration of a topic in each of its broker groups.
pub(super) async fn get(call: &mut Call, Named { name }: Named) -> Result<Value> {
    let session = call.session();
    let brokers = session.whole_route(&name).await?.broker_datas;
    let mut responses =
        query_groups(&brokers, async |group: &BrokerData| topic::config(&session, group, &name).await)
            .await?;
    call.warnings.append(&mut responses.warnings);
    let configs = brokers.iter().filter_map(|group| {
        let config = responses.by_group.get(&group.broker_name)?;
        Some(json!({
            "brokerName": group.broker_name, "cluster": group.cluster, "readQueues": config.read_queue_nums,
            "writeQueues": config.write_queue_nums, "perm": config.perm, "order": config.order,
            "messageType": config.attributes.get(MESSAGE_TYPE), "attributes": config.attributes,
        }))
    });
    Ok(json!({ "name": name, "configs": Vec::from_iter(configs) }))
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct NewTopic {
    name: Topic,
    /// Per broker group.
    queues: u32,
    message_type: Option<String>,
    #[serde(default)]
    reorder: bool,
    cluster: Option<String>,
}

/// Creates a topic on each group of a cluster that lacks it, and never changes an existing one.
pub(super) async fn create(call: &mut Call, new: NewTopic) -> Result<Value> {
    let NewTopic { name, queues, message_type, reorder, cluster } = new;
    name.check()?;
    let patch =
        TopicPatch { name: name.to_string(), queues: Some(queues), message_type, ..TopicPatch::default() };
    let plan = call.plan(cluster.as_deref(), patch.put(Presence::Absent, queues)).await?;
    if plan.steps.is_empty() {
        return Err(
            Error::conflict(format!("topic {name} already exists; configure it instead")).of_kind("exists")
        );
    }
    let done = call.apply(&plan, Consent { reorder, ..Consent::default() }).await?;
    let is_done =
        |master: &str| done["brokers"].as_array().is_some_and(|all| all.iter().any(|it| it == master));
    let created = plan.scope.targets.iter().filter(|target| is_done(&target.master));
    Ok(json!({ "name": name, "brokerNames": Vec::from_iter(created.map(|target| &target.name)) }))
}

/// Absent fields keep their value in each broker group.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(super) struct Update {
    name: String,
    read_queues: Option<u32>,
    write_queues: Option<u32>,
    perm: Option<i32>,
    message_type: Option<String>,
    reorder: bool,
    loss: bool,
    dry_run: bool,
    cluster: Option<String>,
}

/// Changes a topic in the groups of a cluster that have it.
pub(super) async fn update(call: &mut Call, update: Update) -> Result<Value> {
    let Update { name, read_queues, write_queues, perm, message_type, reorder, loss, dry_run, cluster } =
        update;
    if let Some(perm) = perm.filter(|perm| ![0, 2, 4, 6].contains(perm)) {
        return Err(Error::bad_request(format!("perm is {perm}; use 0, 2, 4 or 6")));
    }
    let patch = TopicPatch {
        name: name.clone(),
        read_queue_nums: read_queues,
        write_queue_nums: write_queues,
        perm,
        kept_perm: Perm::INHERIT.0,
        message_type,
        ..TopicPatch::default()
    };
    let plan = call.plan(cluster.as_deref(), patch.put(Presence::Present, DEFAULT_QUEUES)).await?;
    if plan.steps.is_empty() {
        return Err(Error::not_found(format!("topic {name} does not exist in this cluster")));
    }
    call.apply(&plan, Consent { reorder, loss, dry_run }).await
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Deletion {
    name: Topic,
    #[serde(default)]
    loss: bool,
    cluster: Option<String>,
}

/// Succeeds for an absent topic, so that a deletion that failed in part can be repeated.
pub(super) async fn delete(call: &mut Call, Deletion { name, loss, cluster }: Deletion) -> Result<Value> {
    call.change(cluster.as_deref(), Change::DeleteTopic(name), Consent { loss, ..Consent::default() }).await
}
