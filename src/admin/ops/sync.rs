//! Copies the metadata of one broker group to another.
//!
//! Producers must not reach the target before its consumers can. [`Plan::prepare`] therefore copies everything, but creates
//! topics without write permission, and [`Plan::open`] grants it. An interrupted run continues when it is repeated.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use quorate_base::model::quota::QuotaChange;
use quorate_base::model::{Group, Perm, Topic, TopicConfig};
use quorate_client::{Request, request};
use quorate_config::properties;
use quorate_protocol::remoting::header::{
    PauseConsumptionRequestHeader, UpdateConsumerOffsetRequestHeader, UpdateGroupForbiddenRequestHeader,
};

use super::access::{self, Entry};
use super::catalog::{Catalog, Difference, Item, Kind, writable_queues};
use super::change::{self, Change, Danger, GroupPatch, Presence, Scope, TopicPatch};
use super::{drain, order};
use crate::client::{Problems, Session};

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
    pub(crate) async fn prepare(&self, session: &Session, loss: Option<Danger>) -> Result<()> {
        self.check()?;
        let (mut settings, mut changes, mut requests) = (String::new(), Vec::new(), Vec::new());
        for Difference { name, wanted, found, .. } in &self.changes {
            match (wanted, found) {
                (Item::Setting(value), _) => settings += &format!("{}\n", properties::escape(name, value)),
                (Item::User(user), found) => {
                    changes.push(Change::Access(
                        user.put(found.is_some()).with_context(|| format!("user {name:?}"))?,
                    ));
                }
                (Item::Acl(acl), found) => {
                    let found = if let Some(Item::Acl(found)) = found { Some(found) } else { None };
                    changes.extend(access::replace_acl(acl, found)?.into_iter().map(Change::Access));
                }
                (Item::Quota(wanted), _) => {
                    changes.push(Change::Quota(QuotaChange::replacing(wanted.clone())))
                }
                (Item::ConsumerGroup(wanted), _) => {
                    changes.push(GroupPatch::whole(wanted).put(Presence::Any))
                }
                (Item::Topic(wanted), found) => {
                    let found = if let Some(Item::Topic(found)) = found { Some(found) } else { None };
                    let perm =
                        if opens(wanted, found) { wanted.perm.without(Perm::WRITE) } else { wanted.perm };
                    changes.push(copy_of(&TopicConfig { perm, ..wanted.clone() }));
                }
                (Item::ReadBan(group, topic), _) => {
                    let (group, topic, readable) = (group.clone(), topic.clone(), Some(false));
                    let header = UpdateGroupForbiddenRequestHeader { group, topic, readable };
                    requests.push(request::update_and_get_group_forbidden(&header));
                }
                (Item::Pause(group, topic), _) => {
                    let (group, topic) = (group.clone(), topic.clone());
                    requests.push(request::pause_consumption(&PauseConsumptionRequestHeader {
                        group,
                        topic,
                        paused: true,
                    }));
                }
                (Item::ConsumeMode(mode), _) => requests.push(request::set_message_request_mode(mode)),
            }
        }
        let accepted = Vec::from_iter(
            loss.into_iter().chain((self.reorder == Reorder::Allow).then_some(Danger::Reorder)),
        );
        let plan = self.plan(session, changes).await?;
        plan.check(&accepted)?;
        let copy = async {
            if !settings.is_empty() {
                self.ask(session, request::update_broker_config(settings)).await?;
            }
            execute(session, &plan, &accepted).await?;
            for request in requests {
                self.ask(session, request).await?;
            }
            self.subscribe(session).await.context("set the first offsets")
        };
        copy.await.with_context(|| format!("copy to {}", self.target.name))
    }

    /// Lets producers use the target.
    pub(crate) async fn open(&self, session: &Session) -> Result<()> {
        for (wanted, _) in self.changes.iter().filter_map(Difference::topics) {
            if self.reordered.contains(&wanted.topic_name) {
                order::set_queues(session, &wanted.topic_name, &self.target.name, writable_queues(wanted))
                    .await?;
            }
        }
        let plan = self.plan(session, self.opened().into_iter().map(copy_of).collect()).await?;
        let opened = execute(session, &plan, &[]).await;
        opened.with_context(|| format!("make the topics of {} writable", self.target.name))
    }

    async fn plan(&self, session: &Session, changes: Vec<Change>) -> Result<change::Plan> {
        let scope = Scope::of_copy(&self.target.name, &self.target.master);
        Box::pin(change::Plan::new(session, scope, changes.into_iter().map(Into::into).collect())).await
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

fn copy_of(config: &TopicConfig) -> Change {
    TopicPatch::whole(config).put(Presence::Any, config.read_queue_nums)
}

async fn execute(session: &Session, plan: &change::Plan, accepted: &[Danger]) -> Result<()> {
    let mut problems = Problems::default();
    Box::pin(plan.apply(session, accepted, &mut problems)).await?;
    ensure!(problems.all_well(), "{}", problems.errors().join("; "));
    Ok(())
}
