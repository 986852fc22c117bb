//! Plans the changes of consumer groups.

use std::sync::Arc;

use anyhow::{Context as _, Result};
use quorate_base::model::attributes::{Attributes, OF_GROUPS};
use quorate_base::model::{Group, GroupRetryPolicy, SimpleSubscriptionData, SubscriptionGroupConfig};
use quorate_client::request;
use quorate_protocol::remoting::header::{GetSubscriptionGroupConfigRequestHeader, IF_EXISTS};
use quorate_protocol::remoting::{ResponseCode, json};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize};

use super::part::{Part, Put};
use super::step::{attribute_changes, check_removals, config_differences, patched};
use super::{Action, Danger, Operation, Risk, Scope, Step, Target, unread};
use crate::client::{Session, is_refused};
use crate::ops::catalog::Kind;

/// Declares the patch with one optional value for each of these fields of `SubscriptionGroupConfig`.
macro_rules! group_patch {
    ($($(#[$attribute:meta])* $field:ident: $kind:ty,)+) => {
        /// The settings of a consumer group that a change names. The others keep their values in each broker group.
        #[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
        #[serde(rename_all = "camelCase", deny_unknown_fields, default)]
        pub(crate) struct GroupPatch {
            #[serde(alias = "groupName")]
            pub(crate) name: String,
            #[serde(skip_serializing_if = "Vec::is_empty")]
            pub(crate) broker_names: Vec<String>,
            $($(#[$attribute])* #[serde(skip_serializing_if = "Option::is_none")] pub(crate) $field: Option<$kind>,)+
            /// `-key` removes an attribute, and `+key` or `key` sets one.
            #[serde(skip_serializing_if = "Option::is_none")]
            pub(crate) attributes: Option<Attributes>,
            /// Removes the other attributes, if `attributes` is present.
            #[serde(skip)]
            pub(crate) replaces_attributes: bool,
        }

        impl GroupPatch {
            /// Returns the patch that turns any group into `config`.
            pub(crate) fn whole(config: &SubscriptionGroupConfig) -> Self {
                Self {
                    name: config.group_name.to_string(),
                    broker_names: Vec::new(),
                    $($field: Clone::clone(&config.$field).into(),)+
                    attributes: Some(config.attributes.clone()),
                    replaces_attributes: true,
                }
            }

            /// Omits the values that a new group has anyway.
            pub(crate) fn without_defaults(mut self) -> Self {
                let usual = Self::whole(&SubscriptionGroupConfig::default());
                $(self.$field.take_if(|value| usual.$field.as_ref() == Some(value));)+
                self.attributes.take_if(|attributes| attributes.is_empty());
                self
            }

            fn applied_to(&self, base: &SubscriptionGroupConfig) -> SubscriptionGroupConfig {
                let mut config = base.clone();
                $(if let Some(value) = Clone::clone(&self.$field) {
                    config.$field = value.into();
                })+
                if let Some(changes) = &self.attributes {
                    config.attributes.retain(|_, _| !self.replaces_attributes);
                    config.attributes = patched(&config.attributes, changes);
                }
                config
            }
        }
    };
}

group_patch! {
    consume_enable: bool,
    consume_message_orderly: bool,
    consume_broadcast_enable: bool,
    consume_from_min_enable: bool,
    retry_max_times: i32,
    retry_queue_nums: i32,
    #[serde(deserialize_with = "strictly")]
    group_retry_policy: GroupRetryPolicy,
    consume_timeout_minute: i32,
    broker_id: i64,
    which_broker_when_consume_slowly: i64,
    notify_consumer_ids_changed_enable: bool,
    group_sys_flag: i32,
    #[serde(deserialize_with = "strictly")]
    subscription_data_set: Vec<SimpleSubscriptionData>,
}

/// Rejects unknown fields in a type that has to accept them on the wire.
fn strictly<'de, D: Deserializer<'de>, T: DeserializeOwned>(deserializer: D) -> Result<Option<T>, D::Error> {
    let text = serde_json::Value::deserialize(deserializer)?.to_string();
    let (value, skipped) = json::from_str_located(&text).map_err(|(_, problem)| D::Error::custom(problem))?;
    match skipped.into_iter().next() {
        Some((place, _)) => {
            Err(D::Error::custom(format!("unknown field {:?}", place.field.unwrap_or_default())))
        }
        None => Ok(value),
    }
}

pub(super) async fn put(
    session: &Session,
    targets: &[Arc<Target>],
    Put { patch, defaults, presence }: &Put<GroupPatch, SubscriptionGroupConfig>,
) -> Result<Part> {
    let (name, mut all, mut part) = (&defaults.group_name, Vec::new(), Part::default());
    name.check()?;
    for target in targets {
        all.push(read(session, target, name).await?);
    }
    let known = all.iter().flatten();
    check_removals(
        &patch.attributes.clone().unwrap_or_default(),
        known.clone().map(|config| &config.attributes),
    )?;
    let usual = SubscriptionGroupConfig::new(name.clone());
    for (target, found) in targets.iter().zip(&all).filter(|(_, found)| presence.admits(found.is_some())) {
        let found = found.as_ref();
        let wanted = patch.applied_to(found.or(known.clone().next()).unwrap_or(defaults));
        if found.is_some_and(|found| found.consume_message_orderly) && !wanted.consume_message_orderly {
            let effect = format!("lets consumer group {name} receive the messages of a key in any order");
            part.risks = vec![Risk::new(Danger::Reorder, effect)];
        }
        let (fields, stored) =
            (config_differences(found, &wanted, &usual)?, found.map(|found| &found.attributes));
        let attributes =
            attribute_changes(&OF_GROUPS, stored, &wanted.attributes, &format!("consumer group {name}"))?;
        part.add(Step {
            action: Action::of_put(found.is_some(), &fields),
            kind: Kind::ConsumerGroup,
            name: name.to_string(),
            targets: vec![Arc::clone(target)],
            fields,
            operation: Operation::PutConsumerGroup(Box::new(SubscriptionGroupConfig {
                attributes,
                ..wanted
            })),
        });
    }
    Ok(part)
}

/// Prefers the list, because Apache RocketMQ creates a group that it is asked for.
async fn read(session: &Session, target: &Target, group: &Group) -> Result<Option<SubscriptionGroupConfig>> {
    if let Some(all) = target.consumer_groups(session).await? {
        return Ok(all.get(group).cloned());
    }
    let header = GetSubscriptionGroupConfigRequestHeader { group: group.clone() };
    let request = request::get_subscriptiongroup_config(&header).with_field(IF_EXISTS, "true");
    match session.ask(&target.master, request).await {
        Err(error) if is_refused(&error, ResponseCode::SubscriptionGroupNotExist) => Ok(None),
        config => config.map(Some).context("a change needs Get on the group, to keep its other settings"),
    }
}

pub(super) async fn delete(
    session: &Session,
    scope: &Scope,
    targets: &[Arc<Target>],
    group: &Group,
    clean_offsets: bool,
) -> Part {
    let with_topics = scope.cluster().is_some();
    let effect =
        |count: &str| format!("gives up {count} messages that consumer group {group} has not consumed");
    let backlog =
        unread::risk(targets, |target| unread::of_group(session, target, group, with_topics), effect).await;
    let effect = |count: &str| format!("deletes {count} dead letters of consumer group {group}");
    let holders = if with_topics { targets } else { &[] };
    let dead_letters =
        unread::risk(holders, |target| unread::dead_letters(session, target, group), effect).await;
    let step = Step {
        action: Action::Delete,
        kind: Kind::ConsumerGroup,
        name: group.to_string(),
        targets: targets.to_vec(),
        fields: Vec::new(),
        operation: Operation::DeleteConsumerGroup { group: group.clone(), clean_offsets },
    };
    Part { steps: vec![step], risks: backlog.into_iter().chain(dead_letters).collect(), notices: Vec::new() }
}
