//! Creates, configures and deletes topics.

use futures_util::future::join_all;
use quorate_base::model::{MESSAGE_TYPES, Perm, TOPIC_QUEUES_MAX, Topic, TopicConfig};
use quorate_client::request;
use quorate_protocol::remoting::ResponseCode;
use quorate_protocol::remoting::body::{BrokerData, GroupState};
use serde::Deserialize;
use serde_json::{Value, json};

use super::call::{Call, NoParameters, groups_of_cluster, masters, query_groups};
use super::error::{Error, Result};
use super::topics::Named;
use crate::client::{Problems, is_refused, master};
use crate::ops::broker::group_state_with_order;
use crate::ops::order::is_ordered;
use crate::ops::topic::{self, MESSAGE_TYPE, message_type};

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
    cluster: Option<String>,
}

/// Creates a topic on each group of a cluster that lacks it. An existing topic is never changed, because fewer queues
/// would hide messages.
pub(super) async fn create(call: &mut Call, new: NewTopic) -> Result<Value> {
    let NewTopic { name, queues, message_type, cluster } = new;
    name.check()?;
    check_queues("queues", queues)?;
    let mut config = TopicConfig::new(name.clone(), queues, Perm::READ_WRITE);
    set_message_type(&mut config, message_type.as_deref())?;
    let session = call.session();
    let mut groups = groups_of_cluster(&session, cluster.as_deref()).await?;
    let existing = match session.route(&name).await {
        Ok(route) => route.queue_datas,
        Err(error) if is_refused(&error, ResponseCode::TopicNotExist) => Vec::new(),
        Err(error) => return Err(error.into()),
    };
    groups.retain(|group| existing.iter().all(|queues| queues.broker_name != group.broker_name));
    if groups.is_empty() {
        return Err(
            Error::conflict(format!("topic {name} already exists; configure it instead")).of_kind("exists")
        );
    }
    let mut problems = Problems::default();
    let addresses: Vec<_> =
        groups.iter().filter_map(|group| problems.or_problem(master(group)).map(str::to_owned)).collect();
    let done = topic::update(&session, &addresses, &config, &mut problems).await?;
    call.conclude(&done, problems)?;
    groups.retain(|group| group.broker_addrs.get(&0).is_some_and(|address| done.contains(address)));
    let broker_names: Vec<_> = groups.iter().map(|group| &group.broker_name).collect();
    Ok(json!({ "name": name, "brokerNames": broker_names }))
}

/// Absent fields keep their value in each broker group.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Update {
    name: Topic,
    read_queues: Option<u32>,
    write_queues: Option<u32>,
    perm: Option<i32>,
    message_type: Option<String>,
    /// Allows a change that moves the keys of an ordered topic to other queues.
    #[serde(default)]
    reorder: bool,
    cluster: Option<String>,
}

impl Update {
    /// Returns the request that applies the update to the configuration in one broker group.
    fn applied_to(&self, current: &TopicConfig, state: &GroupState) -> Result<TopicConfig> {
        let name = &self.name;
        // The attributes of a request are changes.
        let mut config = TopicConfig { attributes: Default::default(), ..current.clone() };
        set_message_type(&mut config, self.message_type.as_deref())?;
        match self.perm {
            Some(perm @ (0 | 2 | 4 | 6)) => {
                config.perm = Perm(current.perm.without(Perm::READ_WRITE).0 | perm)
            }
            Some(perm) => return Err(Error::bad_request(format!("perm is {perm}; use 0, 2, 4 or 6"))),
            None => {}
        }
        if let Some(queues) = self.read_queues {
            config.read_queue_nums = check_queues("readQueues", queues)?;
        }
        if let Some(queues) = self.write_queues {
            config.write_queue_nums = check_queues("writeQueues", queues)?;
        }
        let (reads, writes) = (config.read_queue_nums, config.write_queue_nums);
        if writes > reads && self.read_queues.or(self.write_queues).is_some() {
            return Err(Error::bad_request(format!(
                "{writes} write queues exceed {reads} read queues, so consumers would miss messages"
            ))
            .of_kind("readQueues"));
        }
        if writes != current.write_queue_nums && current.order {
            return Err(Error::conflict(format!(
                "the name servers store the queue order of topic {name}; use mqadmin updateTopic -o true"
            )));
        }
        let is_parent = message_type(current) == "LITE";
        if is_parent && self.message_type.as_deref().is_some_and(|wanted| wanted != "LITE") {
            return Err(Error::conflict(format!(
                "topic {name} has lite topics, whose consumers would receive nothing with another type"
            )));
        }
        if writes != current.write_queue_nums && (is_parent || is_ordered(current, state)) && !self.reorder {
            return Err(Error::conflict(format!(
                "a new number of write queues can reorder the messages of ordered topic {name}; pause its producers \
                 until the lag is 0, and then allow the reordering"
            )).of_kind("reorder"));
        }
        Ok(config)
    }
}

/// Changes a topic in the groups of a cluster that have it. Validates the change for all of them first.
pub(super) async fn update(call: &mut Call, update: Update) -> Result<Value> {
    let (session, name) = (call.session(), &update.name);
    let mut groups = groups_of_cluster(&session, update.cluster.as_deref()).await?;
    let hosts = session.route(name).await?.broker_datas;
    groups.retain(|group| hosts.iter().any(|host| host.broker_name == group.broker_name));
    if groups.is_empty() {
        return Err(Error::not_found(format!("topic {name} does not exist in this cluster")));
    }
    let mut changes = Vec::new();
    for (group, address) in groups.iter().zip(masters(&groups)?) {
        let current = topic::config(&session, group, name).await?;
        // Without `Get` on the cluster, only the topic's own attributes show that it is ordered.
        let state = match update.write_queues {
            Some(_) => group_state_with_order(&session, group).await.unwrap_or_default(),
            None => GroupState::default(),
        };
        changes.push((address, update.applied_to(&current, &state)?));
    }
    let (mut done, mut problems) = (Vec::new(), Problems::default());
    for (address, config) in changes {
        done.extend(topic::update(&session, &[address], &config, &mut problems).await?);
    }
    call.conclude(&done, problems)
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Deletion {
    name: Topic,
    cluster: Option<String>,
}

/// Succeeds for an absent topic, so that a deletion that failed in part can be repeated.
pub(super) async fn delete(call: &mut Call, Deletion { name, cluster }: Deletion) -> Result<Value> {
    let session = call.session();
    let groups = groups_of_cluster(&session, cluster.as_deref()).await?;
    let cluster = groups.first().map_or("", |group| group.cluster.as_str());
    let (masters, mut problems) = (masters(&groups)?, Problems::default());
    let is_deleted = topic::delete(&session, cluster, &masters, &name, &mut problems).await?;
    let done = if is_deleted { masters } else { Vec::new() };
    call.conclude(&done, problems)
}

fn check_queues(field: &str, queues: u32) -> Result<u32> {
    match queues {
        1..=TOPIC_QUEUES_MAX => Ok(queues),
        _ => Err(Error::bad_request(format!("{field} is {queues}; use 1 to {TOPIC_QUEUES_MAX}"))),
    }
}

fn set_message_type(config: &mut TopicConfig, message_type: Option<&str>) -> Result<()> {
    let Some(name) = message_type else { return Ok(()) };
    if !MESSAGE_TYPES.contains(&name) {
        let known = MESSAGE_TYPES.join(", ");
        return Err(Error::bad_request(format!("unknown messageType \"{name}\" (known: {known})")));
    }
    config.attributes.insert(format!("+{MESSAGE_TYPE}"), name.to_owned());
    Ok(())
}
