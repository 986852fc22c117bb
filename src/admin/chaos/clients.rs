//! What each client has sent and received, and for how long it has stalled. Times are in seconds since the start of the run.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::SocketAddr;

use serde::Serialize;

/// A set that remembers at least the latest two million keys.
#[derive(Debug, Default)]
pub(super) struct Seen([HashSet<u64>; 2]);

impl Seen {
    /// Returns whether the key is new.
    pub(super) fn insert(&mut self, key: impl Hash) -> bool {
        let mut hasher = DefaultHasher::new();
        key.hash(&mut hasher);
        let [newer, older] = &mut self.0;
        if newer.len() >= 2_000_000 {
            *older = std::mem::take(newer);
        }
        newer.insert(hasher.finish()) && !older.contains(&hasher.finish())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Role {
    Producer,
    Consumer,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct Client {
    pub(super) role: Role,
    /// Empty for a gRPC producer.
    pub(super) group: String,
    pub(super) id: String,
}

#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Activity {
    /// The acknowledged sends, or the delivered messages.
    pub(super) count: u64,
    pub(super) failed_requests: u64,
    pub(super) longest_stall: f64,
    pub(super) longest_stall_at: f64,
    /// The last stall lasted until the end of the run.
    pub(super) stalled_at_end: bool,
    /// The start of the first request that has failed since the last success.
    #[serde(skip)]
    failing_since: Option<f64>,
}

impl Activity {
    pub(super) fn fail(&mut self, start: f64, now: f64) {
        self.failed_requests += 1;
        let since = *self.failing_since.get_or_insert(start);
        self.stall(since, now);
    }

    /// The client had nothing to wait for before `available`.
    pub(super) fn succeed(&mut self, count: u64, start: f64, available: f64, now: f64) {
        self.count += count;
        let since = self.failing_since.take().map_or(start, |since| since.min(start));
        self.stall(since.max(available), now);
    }

    /// A failure without a later success is a stall until the end, because the client may still have been waiting.
    pub(super) fn finish(&mut self, end: f64) {
        if let Some(since) = self.failing_since {
            self.stalled_at_end = true;
            self.stall(since, end);
        }
    }

    fn stall(&mut self, since: f64, now: f64) {
        if now - since > self.longest_stall {
            (self.longest_stall, self.longest_stall_at) = (now - since, since);
        }
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct Deliveries {
    pub(super) all: u64,
    pub(super) repeated: u64,
    pub(super) is_broadcast: bool,
    /// The client that has last sent a heartbeat. A client sends none when it reconnects.
    pub(super) last_member: Option<String>,
}

#[derive(Debug, Default)]
pub(super) struct Clients {
    pub(super) activities: BTreeMap<Client, Activity>,
    pub(super) groups: BTreeMap<String, Deliveries>,
    /// The client IDs in the heartbeats of remoting connections.
    pub(super) ids: HashMap<SocketAddr, String>,
    delivered: Seen,
}

impl Clients {
    pub(super) fn remoting_consumer(&self, connection: SocketAddr, group: &str) -> Client {
        let id = self.ids.get(&connection).or_else(|| self.groups.get(group)?.last_member.as_ref());
        let id = id.cloned().unwrap_or_else(|| connection.ip().to_string());
        Client { role: Role::Consumer, group: group.to_owned(), id }
    }

    pub(super) fn deliver(&mut self, client: &Client, message_id: &str) {
        let group = self.groups.entry(client.group.clone()).or_default();
        let member = group.is_broadcast.then_some(&client.id);
        group.all += 1;
        group.repeated += u64::from(!self.delivered.insert((&client.group, member, message_id)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_spans_failures_but_not_the_wait_for_a_message() {
        let mut activity = Activity::default();
        activity.succeed(1, 0.0, 14.5, 15.0);
        assert_eq!((activity.longest_stall, activity.longest_stall_at), (0.5, 14.5));
        activity.fail(20.0, 20.25);
        activity.fail(21.0, 21.25);
        activity.succeed(1, 23.0, 0.0, 23.5);
        activity.succeed(1, 40.0, 0.0, 41.0);
        assert_eq!(
            (activity.longest_stall, activity.longest_stall_at, activity.failed_requests),
            (3.5, 20.0, 2)
        );
    }

    #[test]
    fn each_member_of_a_broadcasting_group_has_its_own_first_delivery() {
        let mut clients = Clients::default();
        clients.groups.entry("all".into()).or_default().is_broadcast = true;
        for group in ["all", "one"] {
            for id in ["a", "b", "a"] {
                clients.deliver(&Client { role: Role::Consumer, group: group.into(), id: id.into() }, "m");
            }
        }
        assert_eq!((clients.groups["all"].repeated, clients.groups["one"].repeated), (1, 2));
    }
}
