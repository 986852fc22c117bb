//! What a connection has registered at its broker, kept as the requests that register it again.
//!
//! Requests may be signed, so they are never merged or edited. A heartbeat is followed by the unregistrations that came after it.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;
use std::time::Duration;

use quorate_base::model::Group;
use tokio::time::Instant;

use super::body::HeartbeatData;
use super::code::RequestCode;
use super::command::Command;
use super::header::UnregisterClientRequestHeader;

/// In a heartbeat response of Apache RocketMQ: lets the client omit its subscriptions, which a new leader would then lack.
pub const SUPPORTS_V2: &str = "IS_SUPPORT_HEART_BEAT_V2";
/// Brokers forget a client after this long without a heartbeat.
const EXPIRY: Duration = Duration::from_secs(120);
/// Stock clients need one heartbeat per connection.
const HEARTBEATS_MAX: usize = 16;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Membership {
    Producer(Group),
    Consumer(Group),
}

#[derive(Debug)]
struct Heartbeat {
    client_id: String,
    /// The memberships that have not been unregistered.
    memberships: BTreeSet<Membership>,
    /// The heartbeat, then its unregistrations.
    requests: Vec<Command>,
    renewed: Instant,
}

#[derive(Debug, Default)]
pub struct Heartbeats(Vec<Heartbeat>);

impl Heartbeats {
    /// Records a HEART_BEAT or an UNREGISTER_CLIENT, and ignores other requests.
    pub fn record(&mut self, request: &Command) {
        match request.request_code() {
            Some(RequestCode::HeartBeat) => self.register(request),
            Some(RequestCode::UnregisterClient) => self.unregister(request),
            _ => {}
        }
    }

    fn register(&mut self, request: &Command) {
        let Ok(data) = request.json::<HeartbeatData>() else { return };
        let (client_id, renewed) = (data.client_id, Instant::now());
        if data.without_sub {
            self.0.iter_mut().filter(|old| old.client_id == client_id).for_each(|old| old.renewed = renewed);
            return;
        }
        let producers = data.producer_data_set.into_iter().map(|data| Membership::Producer(data.group_name));
        let consumers = data.consumer_data_set.into_iter().map(|data| Membership::Consumer(data.group_name));
        let memberships: BTreeSet<_> = producers.chain(consumers).collect();
        self.0.retain(|old| old.client_id != client_id || !old.memberships.is_subset(&memberships));
        if self.0.len() == HEARTBEATS_MAX {
            self.0.remove(0);
        }
        self.0.push(Heartbeat { client_id, memberships, requests: vec![request.clone()], renewed });
    }

    fn unregister(&mut self, request: &Command) {
        let Ok(header) = request.header::<UnregisterClientRequestHeader>() else { return };
        let left = [
            header.producer_group.map(Membership::Producer),
            header.consumer_group.map(Membership::Consumer),
        ];
        self.0.retain_mut(|heartbeat| {
            if left.iter().flatten().filter(|left| heartbeat.memberships.remove(left)).count() > 0 {
                heartbeat.requests.push(request.clone());
            }
            !heartbeat.memberships.is_empty()
        });
    }

    pub fn expire(&mut self, now: Instant) {
        self.0.retain(|heartbeat| now < heartbeat.renewed + EXPIRY);
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Identifies a consumer's process across its connections. Client IDs can collide, but subscription versions are timestamps.
    pub fn fingerprint(&self, host: IpAddr) -> Option<u64> {
        let data: HeartbeatData = self.0.last()?.requests.first()?.json().ok()?;
        let subscriptions =
            data.consumer_data_set.iter().flat_map(|consumer| &consumer.subscription_data_set);
        let newest = subscriptions
            .map(|subscription| subscription.sub_version)
            .max()
            .filter(|version| *version > 0)?;
        let mut hasher = DefaultHasher::new();
        (host, &data.client_id, newest).hash(&mut hasher);
        Some(hasher.finish())
    }

    /// Returns the requests to replay, in order.
    pub fn requests(&self) -> Vec<Command> {
        self.0.iter().flat_map(|heartbeat| heartbeat.requests.iter().cloned()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn heartbeat(groups: &[&str], without_sub: bool) -> Command {
        let groups: Vec<_> = groups.iter().map(|group| format!(r#"{{"groupName":"{group}"}}"#)).collect();
        let groups = groups.join(",");
        Command::request(RequestCode::HeartBeat).with_body(format!(
            r#"{{"clientID":"c","consumerDataSet":[{groups}],"withoutSub":{without_sub}}}"#
        ))
    }

    fn unregister(group: &str) -> Command {
        Command::request(RequestCode::UnregisterClient).with_field("consumerGroup", group)
    }

    #[test]
    fn a_replay_restores_exactly_the_current_memberships() {
        let mut heartbeats = Heartbeats::default();
        let both = heartbeat(&["a", "b"], false);
        for request in [heartbeat(&["a"], false), both.clone(), unregister("b"), unregister("unknown")] {
            heartbeats.record(&request);
        }
        assert_eq!(heartbeats.requests(), [both, unregister("b")]);
        heartbeats.record(&heartbeat(&["a"], false));
        assert_eq!(heartbeats.requests(), [heartbeat(&["a"], false)]);
        heartbeats.record(&unregister("a"));
        assert!(heartbeats.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_heartbeat_without_subscriptions_renews_the_full_one() {
        let mut heartbeats = Heartbeats::default();
        heartbeats.record(&heartbeat(&["a"], false));
        tokio::time::advance(EXPIRY / 2).await;
        heartbeats.record(&heartbeat(&["a"], true));
        heartbeats.expire(Instant::now() + EXPIRY / 2);
        assert_eq!(heartbeats.requests(), [heartbeat(&["a"], false)]);
        heartbeats.expire(Instant::now() + EXPIRY);
        assert!(heartbeats.is_empty());
    }
}
