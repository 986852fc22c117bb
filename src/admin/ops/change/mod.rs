//! The path that every change of topics, consumer groups, users, ACLs and quotas takes.
//!
//! [`Plan::new`] reads the current state and changes nothing. The plan lists the differences and the risks. [`Plan::apply`] executes
//! it if the operator has accepted each risk.

mod access;
mod execute;
mod groups;
mod guard;
mod scope;
mod step;
mod topics;
mod unread;

use anyhow::Result;
use futures_util::{StreamExt, TryStreamExt, stream};
use quorate_base::model::quota::QuotaChange;
use quorate_base::model::{Group, SubscriptionGroupConfig, Topic, TopicConfig};

pub(crate) use self::groups::GroupPatch;
pub(crate) use self::guard::{Danger, Invalid, Risk};
pub(crate) use self::scope::{Scope, Target, identity};
pub(crate) use self::step::{Action, Operation, Step};
pub(crate) use self::topics::{DEFAULT_QUEUES, TopicPatch};
use super::access::Change as AccessChange;
use crate::client::Session;

/// How many changes are planned at a time.
const CONCURRENCY: usize = 32;

/// The broker groups that a patch applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Presence {
    /// Creates the item where it is absent, and updates it elsewhere.
    Any,
    Absent,
    Present,
}

impl Presence {
    fn admits(self, exists: bool) -> bool {
        self == Self::Any || exists == (self == Self::Present)
    }
}

/// A patch, and the values that it starts from if no broker group has the item.
#[derive(Debug, Clone)]
pub(crate) struct Put<P, C> {
    pub(crate) patch: P,
    pub(crate) defaults: C,
    pub(crate) presence: Presence,
}

#[derive(Debug, Clone)]
pub(crate) enum Change {
    Topic(Box<Put<TopicPatch, TopicConfig>>),
    ConsumerGroup(Box<Put<GroupPatch, SubscriptionGroupConfig>>),
    DeleteTopic(Topic),
    /// In a whole cluster, also deletes the group's retry and dead-letter topics.
    DeleteConsumerGroup {
        group: Group,
        clean_offsets: bool,
    },
    Access(AccessChange),
    Quota(QuotaChange),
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

/// The part of a plan that one change causes.
#[derive(Debug, Default)]
struct Part {
    steps: Vec<Step>,
    risks: Vec<Risk>,
    notices: Vec<String>,
}

impl Part {
    /// Broker groups with the same difference share a step.
    fn add(&mut self, mut step: Step) {
        match self.steps.iter_mut().find(|known| known.is_like(&step)) {
            Some(known) => known.targets.append(&mut step.targets),
            None => self.steps.push(step),
        }
    }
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
        Change::DeleteTopic(topic) => Ok(topics::delete(session, &targets, topic).await),
        Change::DeleteConsumerGroup { group, clean_offsets } => {
            Ok(groups::delete(session, scope, &targets, group, *clean_offsets).await)
        }
        Change::Access(change) => access::user_or_acl(session, &targets, change).await,
        Change::Quota(change) => access::quota(session, &targets, change).await,
    }
}
