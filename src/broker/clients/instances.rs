//! Tells apart the processes that use one client ID in a consumer group, as containers with one address and `instanceName` do.
//!
//! No request names its process, and one process has connections to several replicas. Two facts separate processes:
//!
//! - A process sends its lock requests to an address on one connection at a time. A replica can hold several floating addresses.
//! - It sends the same subscription versions on all connections. They are timestamps, so their hash is its *fingerprint*.

use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Mutex;

use quorate_base::env::lock;
use quorate_base::message::crc32;
use quorate_base::model::Group;
use quorate_base::model::limits::Limit;
use quorate_base::model::shares::{Holder, Share, Shares};
use quorate_metadata::ClientInstance;
use quorate_protocol::remoting::body::{ConsumerData, DuplicateClientId, MessageModel};
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::channel::Channel;
use super::memberships::Memberships;

/// Each rebalance changes a fingerprint, and a lock has that of its last renewal.
const OWN_FINGERPRINTS_MAX: usize = 16;
/// Bounds the connections and the fingerprints of other processes in a claim.
const RIVALS_MAX: usize = 64;
/// The estimated memory of a connection's entry without its texts.
const ENTRY_BYTES: usize = 512;

/// The sender of a lock request, as the replica that it has reached describes it to the leader.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Claimant {
    pub(crate) instance: ClientInstance,
    rival_connections: Vec<u32>,
    rival_fingerprints: Vec<u32>,
}

impl Claimant {
    /// Returns whether a lock holder with the same client ID is another process.
    pub(crate) fn is_rival_of(&self, holder: ClientInstance) -> bool {
        holder.connection != self.instance.connection
            && (self.rival_connections.contains(&holder.connection)
                || self.rival_fingerprints.contains(&holder.fingerprint))
    }
}

#[derive(Debug)]
pub(crate) struct Instances {
    table: Mutex<Table>,
    usage: Shares,
}

#[derive(Debug, Default)]
struct Table {
    /// By connection ID.
    groups: HashMap<Group, HashMap<u64, Entry>>,
    memberships: Memberships,
    heartbeats: u64,
}

/// What one connection has done in one group.
#[derive(Debug)]
struct Entry {
    client_id: String,
    channel: Channel,
    /// Newest first.
    fingerprints: VecDeque<u32>,
    /// They outlast their connections, because a disconnected holder continues to consume.
    rival_fingerprints: VecDeque<u32>,
    /// The number of its last heartbeat, or 0.
    heartbeat: u64,
    /// Whether its client can have no other connection to this replica that carries heartbeats.
    is_direct: bool,
    requests_locks: bool,
    /// The connection of another process with the same ID.
    twin: Option<u64>,
    _charge: Share,
}

/// Who sends a request, and the limit for its entry.
pub(crate) struct Sender<'a> {
    pub(crate) client_id: &'a str,
    pub(crate) channel: &'a Channel,
    pub(crate) holder: Holder,
    pub(crate) limit: Limit,
}

impl Instances {
    pub(super) fn new(usage: Shares) -> Self {
        Self { table: Mutex::default(), usage }
    }

    /// Records a heartbeat, and warns if another process uses the ID. A client that has reconnected never returns to its old
    /// connection, so the evidence is a heartbeat between two of this connection.
    pub(super) fn heartbeat(&self, sender: &Sender<'_>, data: &ConsumerData, is_direct: bool) {
        if data.message_model == MessageModel::Broadcasting {
            return;
        }
        let (fingerprint, mut table) = (fingerprint(data), lock(&self.table));
        let Some(mut own) = self.take(&mut table, sender, &data.group_name) else { return };
        table.heartbeats += 1;
        let previous = std::mem::replace(&mut own.heartbeat, table.heartbeats);
        let others = table.groups.entry(data.group_name.clone()).or_default();
        let has_fingerprint = |entry: &Entry| entry.fingerprints.front() == Some(&fingerprint);
        let twin = namesakes(others, sender.client_id).find(|other| {
            (1..other.heartbeat).contains(&previous)
                && ((is_direct && other.is_direct && other.channel.shares_address_with(sender.channel))
                    || (has_fingerprint(&own) && !has_fingerprint(other)))
        });
        if let Some(twin) = twin.filter(|_| own.twin.is_none_or(|known| !others.contains_key(&known))) {
            own.twin = Some(twin.channel.id());
            warn!(
                group = %data.group_name,
                client_id = sender.client_id,
                peer = %sender.channel.peer(),
                other_peer = %twin.channel.peer(),
                "two consumers use the same client ID, so they choose the same queues; give each its own instanceName"
            );
        }
        own.is_direct = is_direct;
        remember(&mut own.fingerprints, fingerprint, OWN_FINGERPRINTS_MAX);
        others.insert(sender.channel.id(), own);
    }

    /// Records a request to lock or unlock queues.
    pub(crate) fn claim(&self, sender: &Sender<'_>, group: &Group) -> Claimant {
        let instance = ClientInstance { connection: hash_of(sender.channel.announced()), fingerprint: 0 };
        let (mut claimant, mut table) = (Claimant { instance, ..Claimant::default() }, lock(&self.table));
        let Some(mut own) = self.take(&mut table, sender, group) else { return claimant };
        let others = table.groups.entry(group.clone()).or_default();
        for other in namesakes(others, sender.client_id).take(RIVALS_MAX) {
            let differs = !own.fingerprints.is_empty()
                && !other.fingerprints.is_empty()
                && !other.fingerprints.iter().any(|fingerprint| own.fingerprints.contains(fingerprint));
            // A gateway that loses power leaves its connections open, while its clients continue through another.
            let competes = other.requests_locks
                && other.channel.shares_address_with(sender.channel)
                && !other.channel.is_other_path_of(sender.channel);
            if differs || competes {
                claimant.rival_connections.push(hash_of(other.channel.announced()));
            }
            for fingerprint in other.fingerprints.iter().rev().filter(|_| differs) {
                remember(&mut own.rival_fingerprints, *fingerprint, RIVALS_MAX);
            }
        }
        own.rival_fingerprints.retain(|fingerprint| !own.fingerprints.contains(fingerprint));
        claimant.rival_fingerprints = own.rival_fingerprints.iter().copied().collect();
        claimant.instance.fingerprint = own.fingerprints.front().copied().unwrap_or(0);
        own.requests_locks = true;
        others.insert(sender.channel.id(), own);
        claimant
    }

    /// Returns one duplicate of each group that has any.
    pub(crate) fn duplicates(&self, count_max: usize) -> Vec<DuplicateClientId> {
        let table = lock(&self.table);
        let duplicates = table.groups.iter().filter_map(|(group, entries)| {
            let (one, other) =
                entries.values().find_map(|entry| Some((entry, entries.get(&entry.twin?)?)))?;
            Some(DuplicateClientId {
                group: group.to_string(),
                client_id: one.client_id.clone(),
                address: one.channel.peer().to_string(),
                other_address: other.channel.peer().to_string(),
            })
        });
        duplicates.take(count_max).collect()
    }

    /// Removes a connection from one group, or from all.
    pub(super) fn remove(&self, connection_id: u64, only: Option<&Group>) {
        let Table { groups, memberships, .. } = &mut *lock(&self.table);
        let left = match only {
            Some(group) => {
                memberships.remove(connection_id, group);
                [group.clone()].into()
            }
            None => memberships.take(connection_id),
        };
        for group in &left {
            let Some(entries) = groups.get_mut(group) else { continue };
            entries.remove(&connection_id);
            if entries.is_empty() {
                groups.remove(group);
            }
        }
    }

    /// Takes the sender's entry out of the table, or creates one if it fits the limit.
    fn take(&self, table: &mut Table, sender: &Sender<'_>, group: &Group) -> Option<Entry> {
        let known = table.groups.get_mut(group).and_then(|entries| entries.remove(&sender.channel.id()));
        known.filter(|known| known.client_id == sender.client_id).or_else(|| {
            let bytes = ENTRY_BYTES + group.as_str().len() + sender.client_id.len();
            let _charge = self.usage.take(sender.holder, bytes, sender.limit).ok()?;
            table.memberships.add(sender.channel.id(), group);
            Some(Entry {
                _charge,
                client_id: sender.client_id.to_owned(),
                channel: sender.channel.clone(),
                fingerprints: VecDeque::new(),
                rival_fingerprints: VecDeque::new(),
                heartbeat: 0,
                is_direct: false,
                requests_locks: false,
                twin: None,
            })
        })
    }
}

fn namesakes<'a>(entries: &'a HashMap<u64, Entry>, client_id: &'a str) -> impl Iterator<Item = &'a Entry> {
    entries.values().filter(move |entry| entry.client_id == client_id && !entry.channel.is_closed())
}

fn remember(fingerprints: &mut VecDeque<u32>, newest: u32, count_max: usize) {
    fingerprints.retain(|known| *known != newest);
    fingerprints.truncate(count_max - 1);
    fingerprints.push_front(newest);
}

/// Ignores the order of the subscriptions. Never 0, which stands for an unknown value.
fn fingerprint(data: &ConsumerData) -> u32 {
    let versions =
        data.subscription_data_set.iter().map(|subscription| crc32(&subscription.sub_version.to_be_bytes()));
    versions.fold(0, u32::wrapping_add).max(1)
}

/// A gateway presents its client's address to every replica.
fn hash_of(address: SocketAddr) -> u32 {
    crc32(address.to_string().as_bytes()).max(1)
}
