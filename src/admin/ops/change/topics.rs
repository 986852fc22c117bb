//! Plans the changes of topics.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::Result;
use quorate_base::env::Clock;
use quorate_base::model::attributes::{Attributes, MESSAGE_TYPE, OF_TOPICS, RETENTION_MS};
use quorate_base::model::{Perm, TOPIC_QUEUES_MAX, Topic, TopicConfig};
use serde::{Deserialize, Serialize};

use super::hosts::{Hosts, Local, has_order, hosts, is_unused, moved_keys};
use super::part::{Part, Put};
use super::scope::Extent;
use super::step::{attribute_changes, check_removals, config_differences, patched};
use super::{Action, Danger, Invalid, Operation, Risk, Scope, Step, Target, layout, unread};
use crate::client::Session;
use crate::ops::catalog::{Kind, writable_queues};
use crate::ops::topic::message_type;

/// The queue count of a new topic, as with Apache RocketMQ's `updateTopic`.
pub(crate) const DEFAULT_QUEUES: u32 = 8;

/// The settings of a topic that a change names. The others keep their values in each broker group.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(crate) struct TopicPatch {
    #[serde(alias = "topicName")]
    pub(crate) name: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) broker_names: Vec<String>,
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    pub(crate) message_type: Option<String>,
    /// Both queue counts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) queues: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) read_queue_nums: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) write_queue_nums: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) perm: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) order: Option<bool>,
    /// The queue layout on the name servers, if it is not to follow the write queues. An empty one is left as it is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) order_conf: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) topic_filter_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) topic_sys_flag: Option<i32>,
    /// `-key` removes an attribute, and `+key` or `key` sets one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) attributes: Option<Attributes>,
    /// With this, `attributes` replaces all attributes but these.
    #[serde(skip)]
    pub(crate) kept_attributes: Option<&'static [&'static str]>,
    /// The bits of `topicSysFlag` and of `perm` that keep their values although the patch has that field.
    #[serde(skip)]
    pub(crate) kept_flags: i32,
    #[serde(skip)]
    pub(crate) kept_perm: i32,
}

impl TopicPatch {
    /// Returns the patch that turns any topic into `config`.
    pub(crate) fn whole(config: &TopicConfig) -> Self {
        Self {
            name: config.topic_name.to_string(),
            read_queue_nums: Some(config.read_queue_nums),
            write_queue_nums: Some(config.write_queue_nums),
            perm: Some(config.perm.0),
            order: Some(config.order),
            topic_filter_type: Some(config.topic_filter_type.clone()),
            topic_sys_flag: Some(config.topic_sys_flag),
            attributes: Some(config.attributes.clone()),
            kept_attributes: Some(&[]),
            ..Self::default()
        }
    }

    fn check(&self) -> Result<()> {
        let invalid = |reason: String| Err(Invalid::Value(format!("topic {}: {reason}", self.name)).into());
        let counts = [
            ("queues", self.queues),
            ("readQueueNums", self.read_queue_nums),
            ("writeQueueNums", self.write_queue_nums),
        ];
        for (field, count) in counts {
            if let Some(count) = count.filter(|count| !(1..=TOPIC_QUEUES_MAX).contains(count)) {
                return invalid(format!("{field} is {count}; use 1 to {TOPIC_QUEUES_MAX}"));
            }
        }
        if self.queues.and(self.read_queue_nums.or(self.write_queue_nums)).is_some() {
            return invalid("queues sets both counts; omit it, or readQueueNums and writeQueueNums".into());
        }
        match self.perm.filter(|perm| !(0..=Perm::ALL.0).contains(perm)) {
            Some(perm) => invalid(format!("perm is {perm}; use 0, 2 (write), 4 (read) or 6")),
            None => Ok(()),
        }
    }

    fn applied_to(&self, base: &TopicConfig, is_new: bool) -> TopicConfig {
        let mut attributes = base.attributes.clone();
        if let Some(changes) = &self.attributes {
            attributes.retain(|key, _| self.kept_attributes.is_none_or(|kept| kept.contains(&key.as_str())));
            attributes = patched(&attributes, changes);
        }
        let bits =
            |named: Option<i32>, old: i32, kept: i32| named.map_or(old, |new| new & !kept | old & kept);
        let mut config = TopicConfig {
            attributes,
            order: self.order.unwrap_or(base.order),
            perm: Perm(bits(self.perm, base.perm.0, self.kept_perm)),
            read_queue_nums: self.read_queue_nums.or(self.queues).unwrap_or(base.read_queue_nums),
            topic_filter_type: self.topic_filter_type.as_ref().unwrap_or(&base.topic_filter_type).clone(),
            topic_name: base.topic_name.clone(),
            topic_sys_flag: bits(self.topic_sys_flag, base.topic_sys_flag, self.kept_flags),
            write_queue_nums: self.write_queue_nums.or(self.queues).unwrap_or(base.write_queue_nums),
        };
        if let Some(named) =
            self.message_type.as_ref().filter(|named| is_new || *named != message_type(&config))
        {
            config.attributes.insert(MESSAGE_TYPE.to_owned(), named.clone());
        }
        config
    }
}

pub(super) async fn put(
    session: &Session,
    scope: &Scope,
    targets: &[Arc<Target>],
    Put { patch, defaults, presence }: &Put<TopicPatch, TopicConfig>,
) -> Result<Part> {
    patch.check()?;
    let name = &defaults.topic_name;
    let before = hosts(session, scope, name).await?;
    let named = patch.attributes.clone().unwrap_or_default();
    check_removals(&named, before.values().map(|config| &config.attributes))?;
    let (mut part, mut locals, mut draining) = (Part::default(), Vec::new(), Vec::new());
    for target in targets.iter().filter(|target| presence.admits(before.contains_key(&target.name))) {
        let found = before.get(&target.name).cloned();
        if found.is_none() {
            name.check()?;
        }
        let wanted =
            patch.applied_to(found.as_ref().or(before.values().next()).unwrap_or(defaults), found.is_none());
        let is_draining = found.is_none() && target.state(session).await?.drain.is_some();
        if is_draining { &mut draining } else { &mut locals }.push(Local { target, found, wanted });
    }
    // If nothing else remains, the broker explains why it creates no topic.
    if locals.is_empty() {
        locals.append(&mut draining);
    }
    part.notices.extend(
        draining
            .iter()
            .map(|local| format!("skipped {}, because its group is draining", local.target.master)),
    );

    let mut after = before.clone();
    after.extend(locals.iter().map(|local| (local.target.name.clone(), local.wanted.clone())));
    if scope.extent != Extent::Copy {
        check_one_type(scope, &locals, &after)?;
        part.risks.extend(reordering(session, scope, name, &before, &after).await?);
    }
    part.risks.extend(losses(session, name, &locals).await);
    let usual = TopicConfig::new(name.clone(), 0, Perm::READ_WRITE);
    for Local { target, found, wanted } in &locals {
        let (fields, stored) = (config_differences(found.as_ref(), wanted, &usual)?, found.as_ref());
        let stored = stored.map(|found| &found.attributes);
        let attributes = attribute_changes(&OF_TOPICS, stored, &wanted.attributes, &format!("topic {name}"))?;
        part.add(Step {
            action: Action::of_put(found.is_some(), &fields),
            kind: Kind::Topic,
            name: name.to_string(),
            targets: vec![Arc::clone(target)],
            fields,
            operation: Operation::PutTopic(TopicConfig { attributes, ..wanted.clone() }),
        });
    }
    if scope.extent != Extent::Copy && session.name_servers().is_ok() {
        layout::follow(session, (patch.order, patch.order_conf.as_deref()), &locals, &mut part).await?;
    }
    Ok(part)
}

/// Clients learn the type from any one group, and the others would reject their messages.
fn check_one_type(scope: &Scope, locals: &[Local<'_>], after: &Hosts) -> Result<()> {
    for Local { found, wanted, .. } in locals {
        let (topic, named) = (&wanted.topic_name, message_type(wanted));
        match found.as_ref().map(message_type) {
            Some(old) if old == named => continue,
            Some(_) => scope.require_all()?,
            None => {}
        }
        if let Some((group, other)) = after.iter().find(|(_, other)| message_type(other) != named) {
            let known = message_type(other);
            let conflict = format!(
                "topic {topic} has the type {known} in {group}, so it cannot be {named} in another group"
            );
            return Err(Invalid::Conflict(conflict).into());
        }
    }
    Ok(())
}

/// Like [`check_one_type`], for a new topic that several changes create.
pub(super) fn check_new_types(steps: &[Step]) -> Result<()> {
    let (key, mut types) = (format!("+{MESSAGE_TYPE}"), BTreeMap::new());
    for step in steps.iter().filter(|step| step.action == Action::Create) {
        let Operation::PutTopic(config) = &step.operation else { continue };
        let named = config.attributes.get(&key).map_or("NORMAL", String::as_str);
        if let Some(other) = types.insert(&step.name, named).filter(|other| *other != named) {
            return Err(
                Invalid::Conflict(format!("topic {} cannot be both {other} and {named}", step.name)).into()
            );
        }
    }
    Ok(())
}

/// Producers map a key to one of all writable queues. Closing or opening all of them moves no key.
async fn reordering(
    session: &Session,
    scope: &Scope,
    topic: &Topic,
    before: &Hosts,
    after: &Hosts,
) -> Result<Option<Risk>> {
    let moves = |count: fn(&TopicConfig) -> u32| {
        let [old, new] = [before, after].map(|hosts| {
            Vec::from_iter(
                hosts.iter().map(|(name, config)| (name, count(config))).filter(|(_, count)| *count > 0),
            )
        });
        old != new && !old.is_empty() && !new.is_empty()
    };
    if !moves(writable_queues) && !moves(|config| config.write_queue_nums) {
        return Ok(None);
    }
    // A topic that has never had a message is still being created, for example by a run that was interrupted.
    if before.iter().all(|(name, config)| after.get(name) == Some(config)) && is_unused(session, topic).await
    {
        return Ok(None);
    }
    Ok(has_order(session, scope, before).await?.then(|| moved_keys(topic)))
}

async fn losses(session: &Session, topic: &Topic, locals: &[Local<'_>]) -> Vec<Risk> {
    let (mut risks, now_ms) = (Vec::new(), Clock::system().now_ms());
    let mut add = |risk: Option<Risk>| risks.extend(risk.filter(|risk| !risks.contains(risk)));
    let loss = |effect: String| Some(Risk::new(Danger::Loss, effect));
    let unread_queues = |config: &TopicConfig| config.write_queue_nums.saturating_sub(config.read_queue_nums);
    let age = |config: &TopicConfig| config.attributes.get(RETENTION_MS)?.parse::<i64>().ok();
    for Local { target, found, wanted } in locals {
        let (reads, writes, group) = (wanted.read_queue_nums, wanted.write_queue_nums, &target.name);
        if unread_queues(wanted) > found.as_ref().map_or(0, unread_queues) {
            add(loss(format!(
                "gives topic {topic} {writes} write queues but {reads} read queues, so that consumers miss messages"
            )));
        }
        let Some(found) = found else { continue };
        if reads < found.read_queue_nums {
            let effect = |count: &str| {
                format!("hides {count} unread messages in the removed queues of topic {topic} on {group}")
            };
            add(unread::risk([*target], |target| unread::in_queues(session, target, topic, reads), effect)
                .await);
        }
        if let Some(new) = age(wanted).filter(|new| age(found).is_none_or(|old| *new < old)) {
            let effect =
                |count: &str| format!("lets {count} unread messages of topic {topic} expire on {group}");
            let before_ms = now_ms.saturating_sub(new).max(0);
            add(unread::risk([*target], |target| unread::before(session, target, topic, before_ms), effect)
                .await);
        }
        if message_type(found) == "LITE" && message_type(wanted) != "LITE" {
            add(loss(format!("hides the lite topics of topic {topic} from their consumers")));
        }
    }
    risks
}

/// Also plans the deletion of an absent topic, so that one that failed in part can be repeated.
pub(super) async fn delete(session: &Session, targets: &[Arc<Target>], topic: &Topic) -> Part {
    let effect = |count: &str| format!("deletes {count} unread messages of topic {topic}");
    let risk = unread::risk(targets, |target| unread::of_topic(session, target, topic), effect).await;
    let step = Step {
        action: Action::Delete,
        kind: Kind::Topic,
        name: topic.to_string(),
        targets: targets.to_vec(),
        fields: Vec::new(),
        operation: Operation::DeleteTopic(topic.clone()),
    };
    Part { steps: vec![step], risks: Vec::from_iter(risk), notices: Vec::new() }
}
