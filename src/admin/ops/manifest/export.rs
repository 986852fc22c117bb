//! Describes a running cluster as a manifest. It omits passwords, and the values that a new item has anyway.

use std::collections::BTreeMap;

use anyhow::Result;
use futures_util::future::try_join_all;
use quorate_base::model::TopicConfig;
use quorate_base::model::attributes::MESSAGE_TYPE;
use quorate_base::model::quota::{self, Measure};
use quorate_protocol::remoting::body::{BrokerData, UserInfo};

use super::{Grant, Manifest, Quota, User};
use crate::client::Session;
use crate::ops::catalog::{Catalog, Item, Kind};
use crate::ops::change::{GroupPatch, TopicPatch};
use crate::ops::order::{order_conf, with_queues};

impl Manifest {
    pub(crate) async fn export(session: &Session, groups: &[BrokerData]) -> Result<Self> {
        let catalogs = try_join_all(groups.iter().map(|group| Catalog::read(session, group))).await?;
        let mut topics = section(
            &catalogs,
            |_, item| if let Item::Topic(config) = item { Some(topic(config)) } else { None },
            |entry| &mut entry.broker_names,
        );
        for entries in topics.chunk_by_mut(|one, next| one.name == next.name) {
            add_layout(session, &catalogs, entries).await?;
        }
        let consumer_groups = section(
            &catalogs,
            |_, item| {
                if let Item::ConsumerGroup(config) = item {
                    Some(GroupPatch::whole(config).without_defaults())
                } else {
                    None
                }
            },
            |entry| &mut entry.broker_names,
        );
        let users = section(
            &catalogs,
            |catalog, item| if let Item::User(info) = item { Some(user(catalog, info)) } else { None },
            |entry| &mut entry.broker_names,
        );
        let quotas = section(
            &catalogs,
            |_, item| if let Item::Quota(found) = item { Some(quota(found)) } else { None },
            |entry| &mut entry.broker_names,
        );
        Ok(Self {
            topics: Some(topics),
            consumer_groups: Some(consumer_groups),
            users: Some(users),
            quotas: Some(quotas),
        })
    }
}

/// Returns one entry for each variant of an item, by name. One that not all broker groups share names its groups.
fn section<T: PartialEq>(
    catalogs: &[Catalog],
    entry: impl Fn(&Catalog, &Item) -> Option<T>,
    broker_names: impl Fn(&mut T) -> &mut Vec<String>,
) -> Vec<T> {
    let mut variants: BTreeMap<&str, Vec<(T, Vec<String>)>> = BTreeMap::new();
    for catalog in catalogs {
        for (name, entry) in catalog.items().filter_map(|(_, name, item)| Some((name, entry(catalog, item)?)))
        {
            let variants = variants.entry(name).or_default();
            match variants.iter_mut().find(|(known, _)| *known == entry) {
                Some((_, names)) => names.push(catalog.name.clone()),
                None => variants.push((entry, vec![catalog.name.clone()])),
            }
        }
    }
    let placed = |(mut entry, names): (T, Vec<String>)| {
        if names.len() < catalogs.len() {
            *broker_names(&mut entry) = names;
        }
        entry
    };
    variants.into_values().flatten().map(placed).collect()
}

fn topic(config: &TopicConfig) -> TopicPatch {
    let (usual, mut attributes) = (TopicConfig::default(), config.attributes.clone());
    let (reads, writes) = (config.read_queue_nums, config.write_queue_nums);
    TopicPatch {
        name: config.topic_name.to_string(),
        message_type: attributes.remove(MESSAGE_TYPE),
        queues: (reads == writes).then_some(reads),
        read_queue_nums: (reads != writes).then_some(reads),
        write_queue_nums: (reads != writes).then_some(writes),
        perm: (config.perm != usual.perm).then_some(config.perm.0),
        order: config.order.then_some(true),
        topic_filter_type: Some(config.topic_filter_type.clone())
            .filter(|kind| *kind != usual.topic_filter_type),
        topic_sys_flag: (config.topic_sys_flag != 0).then_some(config.topic_sys_flag),
        attributes: (!attributes.is_empty()).then_some(attributes),
        ..TopicPatch::default()
    }
}

/// States the queue layout of an ordered topic, unless it follows from its only entry.
async fn add_layout(session: &Session, catalogs: &[Catalog], entries: &mut [TopicPatch]) -> Result<()> {
    let Some(name) = entries.iter().find(|entry| entry.order.is_some()).map(|entry| entry.name.clone())
    else {
        return Ok(());
    };
    let found = order_conf(session, &name).await?.unwrap_or_default();
    let derived =
        catalogs.iter().fold(found.clone(), |layout, catalog| match catalog.get(Kind::Topic, &name) {
            Some(Item::Topic(config)) if catalog.state.drain.is_none() => {
                with_queues(&layout, &catalog.name, config.write_queue_nums)
            }
            Some(_) => with_queues(&layout, &catalog.name, 0),
            None => layout,
        });
    if entries.len() > 1 || derived != found {
        entries.iter_mut().for_each(|entry| entry.order_conf = Some(found.clone()));
    }
    Ok(())
}

fn user(catalog: &Catalog, info: &UserInfo) -> User {
    let unless = |value: &Option<String>, usual: &str| {
        value.clone().filter(|value| !value.eq_ignore_ascii_case(usual))
    };
    let (name, mut acl) = (info.username.clone().unwrap_or_default(), Vec::new());
    if let Some(Item::Acl(found)) = catalog.get(Kind::Acl, &format!("User:{name}")) {
        for policy in &found.policies {
            acl.extend(policy.entries.iter().map(|entry| Grant {
                resource: entry.resource.clone().unwrap_or_default(),
                actions: entry.actions.clone(),
                decision: unless(&entry.decision, "Allow"),
                source_ips: entry.source_ips.clone(),
                policy_type: unless(&policy.policy_type, "Custom"),
            }));
        }
    }
    User {
        name,
        kind: info.user_type.clone(),
        status: unless(&info.user_status, "enable"),
        acl: Some(acl),
        ..User::default()
    }
}

fn quota(found: &quota::Quota) -> Quota {
    let name = |kind| (found.kind == kind).then(|| found.name.clone());
    let [send_rate, send_byte_rate, consume_rate, consume_byte_rate] =
        Measure::ALL.map(|measure| found.rates.get(&measure).copied());
    Quota {
        user: name(quota::Kind::User),
        topic: name(quota::Kind::Topic),
        consumer_group: name(quota::Kind::Group),
        broker_names: Vec::new(),
        send_rate,
        send_byte_rate,
        consume_rate,
        consume_byte_rate,
    }
}
