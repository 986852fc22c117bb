//! The metadata that the broker groups of a cluster should share, and its differences. `syncGroup` removes them, and `doctor`
//! reports them.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use quorate_base::model::quota::Quota;
use quorate_base::model::{Group, SubscriptionGroupConfig, Topic, TopicConfig};
use quorate_client::request;
use quorate_config::{BrokerConfig, is_shared, source};
use quorate_metadata::{is_paused, is_readable};
use quorate_protocol::remoting::ResponseCode;
use quorate_protocol::remoting::body::{
    AclInfo, BrokerData, GroupState, RequestModes, SetMessageRequestModeRequestBody,
    SubscriptionGroupWrapper, UserInfo,
};
use serde::Serialize;

use super::access::{self, Entry, Filter};
use super::broker::{group_state_with_order, settings};
use super::order::is_ordered;
use super::{quota, topic};
use crate::client::{Session, is_refused, master, only};

/// Replicated keys that describe one group, and not the cluster.
const KEYS_OF_GROUP: [&str; 5] = [
    "brokerPermission",
    "preferredLeaderId",
    "preferredLeaderIds",
    "regionId",
    "startAcceptSendRequestTimeStamp",
];

/// In the order in which they are copied: each needs only the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Kind {
    Setting,
    User,
    Acl,
    Quota,
    ConsumerGroup,
    Topic,
    ReadBan,
    Pause,
    ConsumeMode,
}

impl Kind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Setting => "setting",
            Self::User => "user",
            Self::Acl => "ACL",
            Self::Quota => "quota",
            Self::ConsumerGroup => "consumer group",
            Self::Topic => "topic",
            Self::ReadBan => "read ban",
            Self::Pause => "pause",
            Self::ConsumeMode => "consume mode",
        }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Item {
    /// The value.
    Setting(String),
    User(UserInfo),
    Acl(AclInfo),
    Quota(Quota),
    ConsumerGroup(Box<SubscriptionGroupConfig>),
    Topic(TopicConfig),
    /// The group may not read the topic.
    ReadBan(Group, Topic),
    Pause(Group, Topic),
    ConsumeMode(SetMessageRequestModeRequestBody),
}

/// The metadata of one broker group, without what every broker creates itself.
#[derive(Debug)]
pub(crate) struct Catalog {
    pub(crate) name: String,
    pub(crate) master: String,
    pub(crate) state: GroupState,
    items: BTreeMap<(Kind, String), Item>,
    /// All keys, including those that come from the config file.
    config: BTreeMap<String, String>,
}

/// An item that one group has, and another lacks or has with other values.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Difference {
    pub(crate) kind: Kind,
    pub(crate) name: String,
    pub(crate) missing: bool,
    #[serde(skip)]
    pub(crate) wanted: Item,
    #[serde(skip)]
    pub(crate) found: Option<Item>,
}

impl Catalog {
    pub(crate) async fn read(session: &Session, brokers: &BrokerData) -> Result<Self> {
        let name = &brokers.broker_name;
        let read = Box::pin(Self::read_master(session, name, master(brokers)?)).await;
        read.with_context(|| format!("read the metadata of {name}"))
    }

    async fn read_master(session: &Session, name: &str, address: &str) -> Result<Self> {
        let master = only(address);
        let mut catalog = Self {
            name: name.to_owned(),
            master: address.to_owned(),
            // First, because a follower forwards it: the group has a leader.
            state: group_state_with_order(session, &master).await?,
            items: BTreeMap::new(),
            config: settings(session, address).await?,
        };
        for key in catalog.state.shared_keys.clone() {
            let is_copied = is_shared::<BrokerConfig>(&key) && !KEYS_OF_GROUP.contains(&key.as_str());
            if let Some(value) = catalog.config.get(&key).filter(|_| is_copied).cloned() {
                catalog.add(Kind::Setting, key, Item::Setting(value));
            }
        }
        for user in catalog.entries::<UserInfo>(session).await? {
            if !catalog.is_inner(user.name()) {
                catalog.add(Kind::User, user.name().to_owned(), Item::User(user));
            }
        }
        for acl in catalog.entries::<AclInfo>(session).await? {
            catalog.add(Kind::Acl, acl.name().to_owned(), Item::Acl(acl));
        }
        for quota in or_default(quota::of_group(session, &master).await.map(|all| all.quotas))? {
            catalog.add(Kind::Quota, format!("{} {}", quota.kind.name(), quota.name), Item::Quota(quota));
        }
        for (name, config) in topic::user_topics(session, &master).await? {
            catalog.add(Kind::Topic, name.to_string(), Item::Topic(config));
        }
        let groups = request::get_all_subscriptiongroup_config();
        let modes = request::get_all_message_request_mode();
        let groups = session.ask(address, groups).await?;
        catalog.add_groups(groups, or_default(session.ask(address, modes).await)?);
        Ok(catalog)
    }

    /// Lists users or ACLs. Without a metadata provider, Apache RocketMQ has none and returns a generic error. Its settings do not
    /// show the provider, but one that is in use and fails would have failed the earlier requests too.
    async fn entries<T: Entry>(&self, session: &Session) -> Result<Vec<T>> {
        match access::list(session, &only(&self.master), Filter::default()).await {
            Err(error)
                if source::is_apache(&self.config) && is_refused(&error, ResponseCode::SystemError) =>
            {
                Ok(Vec::new())
            }
            listed => or_default(listed),
        }
    }

    /// Omits the entries that have outlasted their topic or group.
    fn add_groups(&mut self, groups: SubscriptionGroupWrapper, modes: RequestModes) {
        for (name, config) in groups.subscription_group_table {
            if !name.is_built_in() {
                self.add(Kind::ConsumerGroup, name.to_string(), Item::ConsumerGroup(Box::new(config)));
            }
        }
        for (group, topics) in &groups.forbidden_table {
            for topic in topics.keys() {
                if !is_readable(&groups.forbidden_table, group, topic) && self.has_both(group, topic) {
                    let ban = Item::ReadBan(group.clone(), topic.clone());
                    self.add(Kind::ReadBan, format!("{group} on {topic}"), ban);
                }
                if is_paused(&groups.forbidden_table, group, topic) && self.has_both(group, topic) {
                    let pause = Item::Pause(group.clone(), topic.clone());
                    self.add(Kind::Pause, format!("{group} on {topic}"), pause);
                }
            }
        }
        for mode in modes.message_request_mode_map.into_values().flat_map(BTreeMap::into_values) {
            if self.has_both(&mode.consumer_group, &mode.topic) {
                let name = format!("{} on {}", mode.consumer_group, mode.topic);
                self.add(Kind::ConsumeMode, name, Item::ConsumeMode(mode));
            }
        }
    }

    fn add(&mut self, kind: Kind, name: String, item: Item) {
        self.items.insert((kind, name), item);
    }

    pub(crate) fn is_inner(&self, user: &str) -> bool {
        self.state.inner_user.as_deref() == Some(user)
    }

    pub(crate) fn has(&self, kind: Kind, name: &str) -> bool {
        self.get(kind, name).is_some()
    }

    pub(crate) fn get(&self, kind: Kind, name: &str) -> Option<&Item> {
        self.items.get(&(kind, name.to_owned()))
    }

    pub(crate) fn items(&self) -> impl Iterator<Item = (Kind, &str, &Item)> {
        self.items.iter().map(|((kind, name), item)| (*kind, name.as_str(), item))
    }

    fn has_both(&self, group: &Group, topic: &Topic) -> bool {
        self.has(Kind::ConsumerGroup, group.as_str()) && self.has(Kind::Topic, topic.as_str())
    }

    pub(crate) fn size(&self) -> usize {
        self.items.len()
    }

    /// Returns the items of this group that `other` lacks or has with other values, in the order of [`Kind`].
    pub(crate) fn differences(&self, other: &Self) -> Vec<Difference> {
        let mut differences = Vec::new();
        for (key @ (kind, name), wanted) in &self.items {
            let found = match kind {
                Kind::Setting => other.config.get(name).cloned().map(Item::Setting),
                Kind::User if other.is_inner(name) => continue,
                _ => other.items.get(key).cloned(),
            };
            if found.as_ref() != Some(wanted) {
                let (kind, name, missing) = (*kind, name.clone(), found.is_none());
                differences.push(Difference { kind, name, missing, wanted: wanted.clone(), found });
            }
        }
        differences
    }

    /// Returns the ordered topics whose writable queues in `other` change if it adopts these differences.
    pub(crate) fn reordered(&self, other: &Self, differences: &[Difference]) -> Vec<Topic> {
        let reordered = |difference: &Difference| {
            let (wanted, found) = difference.topics()?;
            let is_ordered =
                is_ordered(wanted, &self.state) || found.is_some_and(|found| is_ordered(found, &other.state));
            (is_ordered && writable_queues(wanted) != found.map_or(0, writable_queues))
                .then(|| wanted.topic_name.clone())
        };
        differences.iter().filter_map(reordered).collect()
    }
}

impl Difference {
    /// Returns both configurations, if this is the difference of a topic.
    pub(crate) fn topics(&self) -> Option<(&TopicConfig, Option<&TopicConfig>)> {
        match (&self.wanted, &self.found) {
            (Item::Topic(wanted), Some(Item::Topic(found))) => Some((wanted, Some(found))),
            (Item::Topic(wanted), _) => Some((wanted, None)),
            _ => None,
        }
    }

    /// Returns the topic that this item is, or belongs to.
    pub(crate) fn topic(&self) -> Option<&Topic> {
        match &self.wanted {
            Item::Topic(config) => Some(&config.topic_name),
            Item::ReadBan(_, topic) | Item::Pause(_, topic) => Some(topic),
            Item::ConsumeMode(mode) => Some(&mode.topic),
            _ => None,
        }
    }
}

pub(crate) fn writable_queues(config: &TopicConfig) -> u32 {
    if config.perm.writable() { config.write_queue_nums } else { 0 }
}

/// Apache RocketMQ and older releases lack some tables.
fn or_default<T: Default>(result: Result<T>) -> Result<T> {
    match result {
        Err(error) if is_refused(&error, ResponseCode::RequestCodeNotSupported) => Ok(T::default()),
        other => other,
    }
}
