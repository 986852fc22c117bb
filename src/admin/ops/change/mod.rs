//! The path that every change of topics, consumer groups, users, ACLs and quotas takes.
//!
//! [`Plan::new`] reads the current state and changes nothing. The plan lists the differences and the risks. [`Plan::apply`] executes
//! it if the operator has accepted each risk.

mod access;
mod execute;
mod groups;
mod guard;
mod hosts;
mod layout;
mod part;
mod scope;
mod step;
mod topics;
mod unread;

use anyhow::Result;
use futures_util::{StreamExt, TryStreamExt, stream};
use quorate_base::model::quota::QuotaChange;
use quorate_base::model::{Group, Perm, SubscriptionGroupConfig, Topic, TopicConfig};

pub(crate) use self::groups::GroupPatch;
pub(crate) use self::guard::{Danger, Invalid, Risk};
use self::part::Part;
pub(crate) use self::part::{Presence, Put};
pub(crate) use self::scope::{Scope, Target, identity};
pub(crate) use self::step::{Action, Operation, Step};
pub(crate) use self::topics::{DEFAULT_QUEUES, TopicPatch};
use super::access::Change as AccessChange;
use crate::client::Session;

/// How many changes are planned at a time.
const CONCURRENCY: usize = 32;

#[derive(Debug, Clone)]
pub(crate) enum Change {
    Topic(Box<Put<TopicPatch, TopicConfig>>),
    ConsumerGroup(Box<Put<GroupPatch, SubscriptionGroupConfig>>),
    /// Sets or deletes the queue layout of an ordered topic.
    Layout(Topic, Option<String>),
    DeleteTopic(Topic),
    /// In a whole cluster, also deletes the group's retry and dead-letter topics.
    DeleteConsumerGroup {
        group: Group,
        clean_offsets: bool,
    },
    Access(AccessChange),
    Quota(QuotaChange),
}

impl TopicPatch {
    /// A new topic has `queues` queues, unless the patch or another broker group says otherwise.
    pub(crate) fn put(self, presence: Presence, queues: u32) -> Change {
        // With one count named, the other is chosen so that every written queue is read.
        let reads = queues.max(self.write_queue_nums.unwrap_or(0));
        let writes = queues.min(self.read_queue_nums.unwrap_or(queues));
        let topic = TopicConfig::new(Topic::new(&self.name), reads, Perm::READ_WRITE);
        let defaults = TopicConfig { write_queue_nums: writes, ..topic };
        Change::Topic(Box::new(Put { patch: self, defaults, presence }))
    }
}

impl GroupPatch {
    /// A new group has the brokers' defaults, unless the patch or another broker group says otherwise.
    pub(crate) fn put(self, presence: Presence) -> Change {
        let defaults = SubscriptionGroupConfig::new(Group::new(&self.name));
        Change::ConsumerGroup(Box::new(Put { patch: self, defaults, presence }))
    }
}

/// A change, and the names of the broker groups that it is limited to. Without names, it covers the scope.
#[derive(Debug, Clone)]
pub(crate) struct Placed {
    pub(crate) change: Change,
    pub(crate) broker_names: Vec<String>,
}

impl From<Change> for Placed {
    fn from(change: Change) -> Self {
        Self { change, broker_names: Vec::new() }
    }
}

#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) scope: Scope,
    /// In the order of the changes.
    pub(crate) steps: Vec<Step>,
    pub(crate) risks: Vec<Risk>,
    notices: Vec<String>,
}

impl Plan {
    pub(crate) async fn of(session: &Session, scope: Scope, change: Change) -> Result<Self> {
        Self::new(session, scope, vec![change.into()]).await
    }

    /// Fails with [`Invalid`] if a change is wrong, whatever the operator accepts.
    pub(crate) async fn new(session: &Session, scope: Scope, changes: Vec<Placed>) -> Result<Self> {
        let parts = stream::iter(0..changes.len()).map(|at| Box::pin(plan(session, &scope, &changes[at])));
        let parts: Vec<Part> = parts.buffered(CONCURRENCY).try_collect().await?;
        let mut plan = Self { scope, steps: Vec::new(), risks: Vec::new(), notices: Vec::new() };
        for mut part in parts {
            plan.steps.append(&mut part.steps);
            plan.risks.append(&mut part.risks);
            plan.notices.append(&mut part.notices);
        }
        topics::check_new_types(&plan.steps)?;
        Ok(plan)
    }

    /// Omits the requests that are known to change nothing.
    pub(crate) fn without_unchanged(mut self) -> Self {
        self.steps.retain(|step| step.action != Action::Keep);
        self
    }

    /// Returns the masters that are among `done`, or that had nothing to do.
    pub(crate) fn settled(&self, done: &[String]) -> Vec<String> {
        let has_step =
            |master: &String| self.steps.iter().flat_map(|step| &step.targets).any(|it| it.master == *master);
        self.scope.masters().into_iter().filter(|master| done.contains(master) || !has_step(master)).collect()
    }

    /// Fails with the risks that the operator has not accepted.
    pub(crate) fn check(&self, accepted: &[Danger]) -> Result<()> {
        guard::check(&self.risks, accepted)
    }
}

async fn plan(session: &Session, scope: &Scope, placed: &Placed) -> Result<Part> {
    let targets = scope.select(&placed.broker_names)?;
    if !matches!(placed.change, Change::Topic(_) | Change::ConsumerGroup(_)) {
        // A group that misses a deletion or a revocation would undo it when it returns.
        scope.require_all()?;
    }
    match &placed.change {
        Change::Topic(put) => topics::put(session, scope, &targets, put).await,
        Change::ConsumerGroup(put) => groups::put(session, &targets, put).await,
        Change::Layout(topic, wanted) => layout::put(session, scope, topic, wanted.as_deref()).await,
        Change::DeleteTopic(topic) => Ok(topics::delete(session, &targets, topic).await),
        Change::DeleteConsumerGroup { group, clean_offsets } => {
            Ok(groups::delete(session, scope, &targets, group, *clean_offsets).await)
        }
        Change::Access(change) => access::user_or_acl(session, &targets, change).await,
        Change::Quota(change) => access::quota(session, &targets, change).await,
    }
}
