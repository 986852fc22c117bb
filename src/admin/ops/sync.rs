//! Copies the metadata of one broker group to another.
//!
//! Producers must not reach the target before its consumers can. [`Plan::prepare`] therefore copies everything, but creates
//! topics without write permission, and [`Plan::open`] grants it. An interrupted run continues when it is repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use quorate_base::model::quota::QuotaChange;
use quorate_base::model::{Group, Perm, SubscriptionGroupConfig, Topic, TopicConfig};
use quorate_client::{Request, request};
use quorate_config::properties;
use quorate_protocol::remoting::body::{AclInfo, CreateTopicListRequestBody, SubscriptionGroupList};
use quorate_protocol::remoting::header::{
    DeleteAclRequestHeader, PauseConsumptionRequestHeader, UpdateConsumerOffsetRequestHeader,
    UpdateGroupForbiddenRequestHeader,
};

use super::access::{self, Entry};
use super::catalog::{Catalog, Difference, Item, Kind, writable_queues};
use super::{drain, order, quota};
use crate::client::Session;

/// The topics or consumer groups in one request.
const BATCH: usize = 128;
/// For new topics, the broker queries the other groups and waits for the name servers.
const TIMEOUT: Duration = Duration::from_secs(30);

/// What to do with the ordered topics whose keys would move to other queues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reorder {
    Refuse,
    Allow,
    /// Leaves these topics as they are.
    Skip,
}

/// The changes that give the target all that the source has. It deletes nothing but entries of an ACL.
#[derive(Debug)]
pub(crate) struct Plan {
    source: Catalog,
    target: Catalog,
    reorder: Reorder,
    pub(crate) changes: Vec<Difference>,
    pub(crate) reordered: Vec<Topic>,
}

impl Plan {
    /// With `only_missing`, items that the target has keep their values.
    pub(crate) async fn new(
        session: &Session,
        (from, to): (&str, &str),
        reorder: Reorder,
        only_missing: bool,
    ) -> Result<Self> {
        if from == to {
            bail!("cannot copy {from} to itself; name two different groups");
        }
        let source = read_catalog(session, from).await?;
        let target = read_catalog(session, to).await?;
        if target.state.drain.is_some() {
            bail!("{to} is draining; to use it again, first run: mqadmin drainGroup -g {to} --cancel");
        }
        let mut changes = source.differences(&target);
        changes.retain(|change| change.missing || !only_missing);
        let reordered = source.reordered(&target, &changes);
        if reorder == Reorder::Skip {
            changes.retain(|change| change.topic().is_none_or(|topic| !reordered.contains(topic)));
        }
        Ok(Self { source, target, reorder, changes, reordered })
    }

    /// Fails if the plan reorders messages without the operator's consent.
    pub(crate) fn check(&self) -> Result<()> {
        if self.reorder == Reorder::Refuse && !self.reordered.is_empty() {
            let options = "pass --allowReorder; or pass --skipOrdered to leave them as they are";
            return Err(order::reordering(&self.reordered, options));
        }
        Ok(())
    }

    /// Returns the topics that become writable in the target.
    pub(crate) fn opened(&self) -> Vec<&TopicConfig> {
        let topics = self.changes.iter().filter_map(Difference::topics);
        topics.filter(|(wanted, found)| opens(wanted, *found)).map(|(wanted, _)| wanted).collect()
    }

    /// Copies everything but the write permission of [`Self::opened`]. Stops at the first error.
    pub(crate) async fn prepare(&self, session: &Session) -> Result<()> {
        self.check()?;
        for changes in self.changes.chunk_by(|one, next| one.kind == next.kind) {
            for batch in changes.chunks(BATCH) {
                let kind = batch[0].kind.name();
                self.copy(session, batch)
                    .await
                    .with_context(|| format!("copy the {kind}s to {}", self.target.name))?;
            }
        }
        self.subscribe(session)
            .await
            .with_context(|| format!("set the first offsets in {}", self.target.name))
    }

    /// Lets producers use the target.
    pub(crate) async fn open(&self, session: &Session) -> Result<()> {
        for (wanted, _) in self.changes.iter().filter_map(Difference::topics) {
            if self.reordered.contains(&wanted.topic_name) {
                order::set_queues(session, &wanted.topic_name, &self.target.name, writable_queues(wanted))
                    .await?;
            }
        }
        for batch in self.opened().chunks(BATCH) {
            let unchanged =
                |config: &&TopicConfig| TopicConfig { attributes: BTreeMap::new(), ..(*config).clone() };
            let put = self.put_topics(session, batch.iter().map(unchanged).collect()).await;
            put.with_context(|| format!("make the topics of {} writable", self.target.name))?;
        }
        Ok(())
    }

    /// `changes` are of one kind.
    async fn copy(&self, session: &Session, changes: &[Difference]) -> Result<()> {
        let (mut settings, mut groups, mut topics) = (String::new(), Vec::new(), Vec::new());
        for Difference { name, wanted, found, .. } in changes {
            match (wanted, found) {
                (Item::Setting(value), _) => settings += &format!("{}\n", properties::escape(name, value)),
                (Item::User(user), _) => {
                    let copied = access::copy(session, &self.target.master, user).await;
                    copied.with_context(|| format!("user {name:?}"))?;
                }
                (Item::Acl(acl), Some(Item::Acl(found))) => self.replace_acl(session, acl, found).await?,
                (Item::Acl(acl), _) => access::copy(session, &self.target.master, acl).await?,
                (Item::Quota(wanted), _) => {
                    let change = QuotaChange::replacing(wanted.clone());
                    quota::change(session, &self.target.master, &change).await?;
                }
                (Item::ConsumerGroup(wanted), found) => {
                    let found = if let Some(Item::ConsumerGroup(found)) = found { Some(found) } else { None };
                    let attributes =
                        attribute_changes(&wanted.attributes, found.map(|found| &found.attributes));
                    groups.push(SubscriptionGroupConfig { attributes, ..(**wanted).clone() });
                }
                (Item::Topic(wanted), found) => {
                    let found = if let Some(Item::Topic(found)) = found { Some(found) } else { None };
                    let attributes =
                        attribute_changes(&wanted.attributes, found.map(|found| &found.attributes));
                    let perm =
                        if opens(wanted, found) { wanted.perm.without(Perm::WRITE) } else { wanted.perm };
                    topics.push(TopicConfig { attributes, perm, ..wanted.clone() });
                }
                (Item::ReadBan(group, topic), _) => {
                    let (group, topic, readable) = (group.clone(), topic.clone(), Some(false));
                    let header = UpdateGroupForbiddenRequestHeader { group, topic, readable };
                    self.ask(session, request::update_and_get_group_forbidden(&header)).await?;
                }
                (Item::Pause(group, topic), _) => {
                    let (group, topic) = (group.clone(), topic.clone());
                    let header = PauseConsumptionRequestHeader { group, topic, paused: true };
                    self.ask(session, request::pause_consumption(&header)).await?;
                }
                (Item::ConsumeMode(mode), _) => {
                    self.ask(session, request::set_message_request_mode(mode)).await?;
                }
            }
        }
        match changes[0].kind {
            Kind::Setting => self.ask(session, request::update_broker_config(settings)).await,
            Kind::ConsumerGroup => {
                let request = request::update_and_create_subscriptiongroup_list(&SubscriptionGroupList {
                    group_config_list: groups,
                });
                self.ask(session, request).await
            }
            Kind::Topic => self.put_topics(session, topics).await,
            _ => Ok(()),
        }
    }

    /// An update keeps the entries of other resources, so those are deleted afterwards.
    async fn replace_acl(&self, session: &Session, wanted: &AclInfo, found: &AclInfo) -> Result<()> {
        access::copy(session, &self.target.master, wanted).await?;
        let extra: Vec<_> = resources(found).difference(&resources(wanted)).copied().collect();
        for (policy_type, resource) in extra {
            let header = DeleteAclRequestHeader {
                subject: Some(wanted.name().to_owned()),
                policy_type: Some(policy_type.to_owned()),
                resource: Some(resource.to_owned()),
            };
            self.ask(session, request::auth_delete_acl(&header)).await?;
        }
        Ok(())
    }

    /// Commits offset 0 for the source's subscribers, so that they start at the first message of every queue. The broker does
    /// that too when it creates a topic, but gives up if the source responds late.
    async fn subscribe(&self, session: &Session) -> Result<()> {
        let opened: BTreeSet<&str> =
            self.opened().into_iter().map(|config| config.topic_name.as_str()).collect();
        if opened.is_empty() {
            return Ok(());
        }
        let request = request::get_all_consumer_offset();
        let wanted = session.ask(&self.source.master, request.clone()).await?;
        let found = session.ask(&self.target.master, request).await?;
        for key in wanted.offset_table.keys() {
            if let Some((topic, group)) = key.split_once('@')
                && opened.contains(topic)
                && self.source.has(Kind::ConsumerGroup, group)
                && !found.offset_table.contains_key(key)
            {
                let (consumer_group, topic) = (Group::new(group), Topic::new(topic));
                let header = UpdateConsumerOffsetRequestHeader {
                    consumer_group,
                    topic,
                    queue_id: 0,
                    commit_offset: 0,
                };
                self.ask(session, request::update_consumer_offset(&header)).await?;
            }
        }
        Ok(())
    }

    async fn put_topics(&self, session: &Session, topic_config_list: Vec<TopicConfig>) -> Result<()> {
        let request =
            request::update_and_create_topic_list(&CreateTopicListRequestBody { topic_config_list });
        self.ask(session, request).await
    }

    async fn ask(&self, session: &Session, request: Request) -> Result<()> {
        session.ask_within(&self.target.master, request, TIMEOUT).await
    }
}

async fn read_catalog(session: &Session, group: &str) -> Result<Catalog> {
    let brokers = session.group_named(group).await?;
    let mut catalog = Catalog::read(session, &brokers).await?;
    catalog.state = drain::state(session, &brokers).await?;
    Ok(catalog)
}

fn opens(wanted: &TopicConfig, found: Option<&TopicConfig>) -> bool {
    wanted.perm.writable() && found.is_none_or(|found| !found.perm.writable())
}

/// Returns the policy type and the resource of each entry.
fn resources(acl: &AclInfo) -> BTreeSet<(&str, &str)> {
    let mut all = BTreeSet::new();
    for policy in &acl.policies {
        let kind = policy.policy_type.as_deref().unwrap_or("Custom");
        all.extend(policy.entries.iter().filter_map(|entry| Some((kind, entry.resource.as_deref()?))));
    }
    all
}

/// Returns the `+key` and `-key` changes that turn `found` into `wanted`.
fn attribute_changes(
    wanted: &BTreeMap<String, String>,
    found: Option<&BTreeMap<String, String>>,
) -> BTreeMap<String, String> {
    let set = wanted.iter().filter(|(key, value)| found.and_then(|found| found.get(*key)) != Some(*value));
    let removed = found.into_iter().flat_map(BTreeMap::keys).filter(|key| !wanted.contains_key(*key));
    let set = set.map(|(key, value)| (format!("+{key}"), value.clone()));
    set.chain(removed.map(|key| (format!("-{key}"), String::new()))).collect()
}
