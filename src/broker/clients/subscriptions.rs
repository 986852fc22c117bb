//! The subscriptions of online consumer groups over both protocols, for tools and metrics.

use std::collections::BTreeSet;

use quorate_base::model::{Group, Topic};
use quorate_protocol::remoting::body::SubscriptionData;

use super::registry::Clients;

/// Returns each online group with each of its topics.
pub(crate) fn all(clients: &Clients) -> BTreeSet<(Group, Topic)> {
    let mut all = BTreeSet::new();
    for (name, group) in clients.all_consumers() {
        all.extend(group.subscriptions.keys().map(|topic| (name.clone(), topic.clone())));
    }
    for session in clients.sessions.find(|data| data.consumer.is_some()) {
        let Some(consumer) = &session.data.consumer else { continue };
        all.extend(session.data.subscribed().map(|topic| (consumer.group_name.clone(), topic.clone())));
    }
    all
}

/// Returns the online groups that subscribe to a topic.
pub(crate) fn groups_of(clients: &Clients, topic: &Topic) -> BTreeSet<Group> {
    let sessions = clients.sessions.find(|data| data.subscribed().any(|subscribed| subscribed == topic));
    let consumers = sessions.iter().filter_map(|session| session.data.consumer.as_ref());
    consumers.map(|consumer| consumer.group_name.clone()).chain(clients.groups_of(topic)).collect()
}

/// Returns a group's subscription to a topic. That of its remoting members takes precedence.
pub(crate) fn find(clients: &Clients, group: &Group, topic: &Topic) -> Option<SubscriptionData> {
    if let Some(subscription) =
        clients.consumers(group).as_ref().and_then(|group| group.subscriptions.get(topic))
    {
        return Some(subscription.data.clone());
    }
    let sessions = clients.sessions.find(|data| data.is_member_of(group));
    sessions
        .iter()
        .flat_map(|session| session.data.subscriptions())
        .find(|data| data.topic == *topic)
        .cloned()
}
