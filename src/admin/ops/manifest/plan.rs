//! Turns a manifest into changes.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, bail, ensure};
use futures_util::future::try_join_all;
use quorate_base::model::attributes::MESSAGE_TYPE;
use quorate_base::model::quota::{self, Measure, QuotaChange};
use quorate_protocol::remoting::body::{AclInfo, BrokerData, PolicyEntryInfo, PolicyInfo, UserInfo};

use super::{Manifest, Quota, User};
use crate::client::Session;
use crate::ops::access;
use crate::ops::catalog::{Catalog, Item, Kind};
use crate::ops::change::{Change, DEFAULT_QUEUES, GroupPatch, Placed, Plan, Presence, Scope, TopicPatch};

impl Manifest {
    /// Plans what the cluster lacks. `prunes` adds the deletion of what the manifest's sections do not name.
    pub(crate) async fn plan(&self, session: &Session, groups: &[BrokerData], prunes: bool) -> Result<Plan> {
        let scope = Scope::of_leaders(session, groups).await;
        scope.require_all()?;
        let names = self.names(&scope)?;
        // A user who manages only topics and consumer groups need not read the rest.
        let read = groups.iter().filter(|_| prunes || self.users.is_some());
        let catalogs = try_join_all(read.map(|group| Catalog::read(session, group))).await?;
        let own = session.security().credentials.as_ref().map(|own| own.access_key.as_str());
        let (mut changes, mut last) = (Vec::new(), Vec::new());
        for user in self.users.iter().flatten() {
            let placed = user.changes(&catalogs).with_context(|| format!("user {}", user.name))?;
            // A new password ends the session.
            if own == Some(&user.name) { &mut last } else { &mut changes }.extend(placed);
        }
        for quota in self.quotas.iter().flatten() {
            let change = Change::Quota(QuotaChange::replacing(quota.parsed()?));
            changes.push(Placed { change, broker_names: quota.broker_names.clone() });
        }
        // A consumer group that precedes its topic receives the topic's first message.
        for group in self.consumer_groups.iter().flatten() {
            let change = GroupPatch { replaces_attributes: true, ..group.clone() }.put(Presence::Any);
            changes.push(Placed { change, broker_names: group.broker_names.clone() });
        }
        for topic in self.topics.iter().flatten() {
            let patch = TopicPatch { kept_attributes: Some(&[MESSAGE_TYPE]), ..topic.clone() };
            let change = patch.put(Presence::Any, DEFAULT_QUEUES);
            changes.push(Placed { change, broker_names: topic.broker_names.clone() });
        }
        if prunes {
            changes.extend(deletions(&catalogs, &names, own));
        }
        changes.append(&mut last);
        Ok(Plan::new(session, scope, changes).await?.without_unchanged())
    }

    /// Returns the names in each section. Fails if two entries cover the same item in one broker group.
    fn names(&self, scope: &Scope) -> Result<BTreeMap<Kind, BTreeSet<String>>> {
        fn entries<T>(
            section: Option<&[T]>,
            entry: impl Fn(&T) -> (String, &[String]),
        ) -> Option<Vec<(String, &[String])>> {
            section.map(|section| section.iter().map(entry).collect())
        }
        let quota_name = |quota: &Quota| quota.parsed().map(|it| format!("{} {}", it.kind.name(), it.name));
        self.quotas.iter().flatten().try_for_each(|quota| quota_name(quota).map(drop))?;
        let sections = [
            (Kind::Topic, entries(self.topics.as_deref(), |it| (it.name.clone(), &it.broker_names))),
            (
                Kind::ConsumerGroup,
                entries(self.consumer_groups.as_deref(), |it| (it.name.clone(), &it.broker_names)),
            ),
            (Kind::User, entries(self.users.as_deref(), |it| (it.name.clone(), &it.broker_names))),
            (
                Kind::Quota,
                entries(self.quotas.as_deref(), |it| (quota_name(it).unwrap_or_default(), &it.broker_names)),
            ),
        ];
        let mut names = BTreeMap::new();
        for (kind, section) in sections.into_iter().filter_map(|(kind, section)| Some((kind, section?))) {
            let (noun, mut seen) = (kind.name(), BTreeSet::new());
            for (at, (name, broker_names)) in section.iter().enumerate() {
                ensure!(!name.trim().is_empty(), "{noun} number {} has no name", at + 1);
                for target in scope.select(broker_names).with_context(|| format!("{noun} {name}"))? {
                    ensure!(
                        seen.insert((name, target.name.clone())),
                        "{noun} {name} appears twice; merge the entries"
                    );
                }
            }
            names.insert(kind, section.iter().map(|(name, _)| name.clone()).collect());
        }
        Ok(names)
    }
}

/// Spares the user who runs the command, and those that the servers' files name.
fn deletions(
    catalogs: &[Catalog],
    named: &BTreeMap<Kind, BTreeSet<String>>,
    own: Option<&str>,
) -> Vec<Placed> {
    let mut all: BTreeMap<(Kind, &str), Placed> = BTreeMap::new();
    for catalog in catalogs {
        for (kind, name, item) in catalog.items() {
            if named.get(&kind).is_none_or(|names| names.contains(name)) {
                continue;
            }
            let change = match item {
                Item::Topic(config) => Change::DeleteTopic(config.topic_name.clone()),
                Item::ConsumerGroup(config) => {
                    Change::DeleteConsumerGroup { group: config.group_name.clone(), clean_offsets: true }
                }
                Item::User(_)
                    if own != Some(name)
                        && !catalog.state.configured_users.iter().any(|user| user == name) =>
                {
                    Change::Access(access::Change::DeleteUser(name.to_owned()))
                }
                Item::Quota(quota) => Change::Quota(QuotaChange::deleting(quota.kind, quota.name.clone())),
                _ => continue,
            };
            all.entry((kind, name)).or_insert_with(|| change.into()).broker_names.push(catalog.name.clone());
        }
    }
    all.into_values().collect()
}

impl User {
    fn changes(&self, catalogs: &[Catalog]) -> Result<Vec<Placed>> {
        let info = UserInfo {
            username: Some(self.name.clone()),
            password: self.read_password()?,
            user_type: self.kind.clone(),
            user_status: self.status.clone(),
        };
        access::check_user(&info)?;
        let subject = format!("User:{}", self.name);
        let acl = self.acl.as_ref().map(|grants| {
            let policy = |grant: &super::Grant| PolicyInfo {
                policy_type: grant.policy_type.clone(),
                entries: vec![PolicyEntryInfo {
                    resource: Some(grant.resource.clone()),
                    actions: grant.actions.clone(),
                    decision: Some(grant.decision.clone().unwrap_or_else(|| "Allow".into())),
                    source_ips: grant.source_ips.clone(),
                }],
            };
            AclInfo { subject: Some(subject.clone()), policies: grants.iter().map(policy).collect() }
        });
        // Broker groups that need the same changes share them.
        let mut variants: Vec<(Vec<access::Change>, Vec<String>)> = Vec::new();
        for catalog in
            catalogs.iter().filter(|it| self.broker_names.is_empty() || self.broker_names.contains(&it.name))
        {
            ensure!(
                !catalog.is_inner(&self.name),
                "brokers take this user from their configuration; remove it from the file"
            );
            let found = if let Some(Item::Acl(found)) = catalog.get(Kind::Acl, &subject) {
                Some(found)
            } else {
                None
            };
            let mut changes =
                acl.as_ref().map(|acl| access::replace_acl(acl, found)).transpose()?.unwrap_or_default();
            if catalog.has(Kind::User, &self.name) {
                changes.push(access::Change::UpdateUser(info.clone()));
            } else {
                ensure!(
                    info.password.is_some(),
                    "{} lacks the user, so it needs passwordEnv or passwordFile",
                    catalog.name
                );
                changes.insert(0, access::Change::CreateUser(info.clone()));
            }
            match variants.iter_mut().find(|(known, _)| *known == changes) {
                Some((_, names)) => names.push(catalog.name.clone()),
                None => variants.push((changes, vec![catalog.name.clone()])),
            }
        }
        let placed = |(changes, names): (Vec<_>, Vec<String>)| {
            changes
                .into_iter()
                .map(move |change| Placed { change: Change::Access(change), broker_names: names.clone() })
        };
        Ok(variants.into_iter().flat_map(placed).collect())
    }

    fn read_password(&self) -> Result<Option<String>> {
        ensure!(
            self.password.is_none(),
            "a password does not belong in the file; use passwordEnv or passwordFile"
        );
        let text = match (&self.password_env, &self.password_file) {
            (Some(_), Some(_)) => bail!("use either passwordEnv or passwordFile"),
            (Some(name), None) => std::env::var(name)
                .ok()
                .with_context(|| format!("the environment variable {name} is not set"))?,
            (None, Some(file)) => access::read_password(file)?,
            (None, None) => return Ok(None),
        };
        Ok(Some(text.trim().to_owned()))
    }
}

impl Quota {
    fn parsed(&self) -> Result<quota::Quota> {
        let (kind, name) = match (&self.user, &self.topic, &self.consumer_group) {
            (Some(name), None, None) => (quota::Kind::User, name),
            (None, Some(name), None) => (quota::Kind::Topic, name),
            (None, None, Some(name)) => (quota::Kind::Group, name),
            _ => bail!("a quota needs exactly one of user, topic and consumerGroup"),
        };
        let sends = self.send_rate.or(self.send_byte_rate).is_some();
        ensure!(
            kind != quota::Kind::Group || !sends,
            "quota of group {name}: a consumer group has no send rate"
        );
        let rates = [self.send_rate, self.send_byte_rate, self.consume_rate, self.consume_byte_rate];
        let rates = Measure::ALL.into_iter().zip(rates).filter_map(|(measure, rate)| Some((measure, rate?)));
        Ok(quota::Quota { kind, name: name.clone(), rates: rates.collect() })
    }
}
