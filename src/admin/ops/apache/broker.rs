//! The master of an Apache RocketMQ broker group, and its consumers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use quorate_base::model::{Group, Topic};
use quorate_client::{Request, request};
use quorate_config::source;
use quorate_protocol::remoting::ResponseCode;
use quorate_protocol::remoting::body::{BrokerData, ConsumeType, ConsumerConnection};

use crate::client::{Session, is_refused, master, only};
use crate::ops::broker::settings;
use crate::ops::consumers::connections_in;
use crate::ops::running_info;

/// How many clients of a group may fail to respond before its order counts as unknown.
const CLIENTS_MAX: usize = 3;
const SLOW_TIMEOUT: Duration = Duration::from_secs(30);

/// Committed offsets by topic, group and queue.
pub(super) type Offsets = BTreeMap<Topic, BTreeMap<Group, BTreeMap<i32, i64>>>;

#[derive(Debug)]
pub(crate) struct ApacheBroker {
    pub(super) group: BrokerData,
    pub(super) master: String,
    /// The master's settings when it was found.
    pub(super) config: BTreeMap<String, String>,
}

impl ApacheBroker {
    /// Returns `None` for a group of Quorate.
    pub(crate) async fn find(session: &Session, group: &BrokerData) -> Result<Option<Self>> {
        match session.ask_group(group, &request::get_group_state().ignoring_value()).await {
            Err(error) if is_refused(&error, ResponseCode::RequestCodeNotSupported) => {}
            other => return other.map(|_| None),
        }
        let master = master(group)?.to_owned();
        let config = settings(session, &master).await?;
        Ok(source::is_apache(&config).then(|| Self { group: group.clone(), master, config }))
    }

    /// Returns the topics that a consumer group reads in order, or may do so.
    pub(crate) async fn consumed_in_order(&self, session: &Session) -> Result<Vec<Topic>> {
        let groups = self.groups(session).await?;
        let is_orderly = |group: &Group| groups.get(group) == Some(&true);
        let mut offsets = self.offsets(session).await?;
        offsets.retain(|_, readers| readers.keys().any(is_orderly));
        let mut topics: BTreeSet<Topic> = offsets.into_keys().collect();
        for (group, is_declared) in &groups {
            if let Some(consumers) = self.consumers(session, group).await?
                && (*is_declared || self.may_be_orderly(session, group, &consumers).await)
            {
                topics.extend(consumers.subscription_table.into_keys());
            }
        }
        Ok(topics.into_iter().collect())
    }

    /// No request lists the queue locks, so only the clients know.
    async fn may_be_orderly(&self, session: &Session, group: &Group, consumers: &ConsumerConnection) -> bool {
        if consumers.consume_type == ConsumeType::Actively {
            return false;
        }
        for client in consumers.connection_set.iter().take(CLIENTS_MAX) {
            if let Ok(info) = running_info::of(session, &self.master, group, &client.client_id, false).await {
                return info.is_orderly();
            }
        }
        true
    }

    /// Returns the applications' consumer groups, and whether each is declared as orderly.
    pub(super) async fn groups(&self, session: &Session) -> Result<BTreeMap<Group, bool>> {
        let request = request::get_all_subscriptiongroup_config();
        let groups = session.ask(&self.master, request).await?;
        let groups = groups.subscription_group_table.into_iter().filter(|(name, _)| !name.is_built_in());
        Ok(groups.map(|(name, config)| (name, config.consume_message_orderly)).collect())
    }

    /// Returns `None` if the group is offline.
    pub(super) async fn consumers(
        &self,
        session: &Session,
        group: &Group,
    ) -> Result<Option<ConsumerConnection>> {
        match connections_in(session, &only(&self.master), group).await {
            Err(error) if is_refused(&error, ResponseCode::ConsumerNotOnline) => Ok(None),
            other => Ok(Some(other?.1)),
        }
    }

    pub(super) async fn offsets(&self, session: &Session) -> Result<Offsets> {
        let all = session.ask(&self.master, request::get_all_consumer_offset()).await?;
        let mut offsets = Offsets::new();
        for (key, queues) in all.offset_table {
            if let Some((topic, group)) = key.split_once('@') {
                offsets.entry(Topic::new(topic)).or_default().insert(Group::new(group), queues);
            }
        }
        Ok(offsets)
    }
}

/// For requests in which the broker scans its timer wheel, or rewrites its file and waits for the name servers.
pub(super) async fn ask_slow<R>(session: &Session, address: &str, request: Request<R>) -> Result<R> {
    session.ask_within(address, request, SLOW_TIMEOUT).await
}
