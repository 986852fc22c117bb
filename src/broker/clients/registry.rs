//! The connected producers and consumers, as their heartbeats describe them.
//!
//! Source: RocketMQ `ConsumerManager`, `ConsumerGroupInfo`, `ProducerManager`.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use quorate_base::env::{Clock, lock};
use quorate_base::filter;
use quorate_base::model::limits::{Exceeded, Limit};
use quorate_base::model::memory::Pool;
use quorate_base::model::shares::{Holder, Share, Shares};
use quorate_base::model::{Group, Topic};
use quorate_config::BrokerConfig;
use quorate_metadata::trail::TrailFilter;
use quorate_protocol::remoting::Language;
use quorate_protocol::remoting::body::{
    ConsumeFromWhere, ConsumeType, ConsumerData, MessageModel, SubscriptionData,
};
use quorate_protocol::remoting::signature::Signer;
use tokio::sync::watch;
use tracing::warn;

use super::channel::Channel;
use super::direct_producers::DirectProducers;
use super::instances::Instances;
use super::memberships::Memberships;
use super::profile::{Declaration, ENTRY_BYTES, Profile, Subscriptions, bytes_of, terms_of};
use super::reply_address::{ReplyAddress, hash_of};
use super::selectors::{PeerSelectors, Selectors};
use super::sessions::Sessions;
use crate::error::Error;

/// The producer group that every Java client registers, also one that only consumes.
pub(crate) const INNER_PRODUCER: &str = "CLIENT_INNER_PRODUCER";

/// One client of a group.
#[derive(Debug, Clone)]
pub(crate) struct Client {
    pub(crate) client_id: String,
    pub(crate) channel: Channel,
    /// Who signed the request that registered it.
    pub(super) signer: Arc<Signer>,
    pub(crate) language: Language,
    pub(crate) version: i32,
    /// The time of the last heartbeat, in milliseconds since 1970.
    pub(crate) seen_ms: i64,
    /// The same time on the monotonic clock.
    pub(crate) seen: Instant,
    /// Equal for consumers with equivalent subscriptions. `None` if they need not match.
    pub(crate) subscription_hash: Option<u64>,
    /// Its share of `clientStateBytesMax`, set when it is registered.
    pub(crate) _charge: Option<Arc<Share>>,
}

impl Client {
    /// Returns the client whose request the broker is handling on `channel`.
    pub(crate) fn new(
        client_id: String,
        channel: Channel,
        (language, version): (Language, i32),
        clock: &Clock,
    ) -> Self {
        let (seen_ms, seen) = (clock.now_ms(), clock.instant());
        Self {
            client_id,
            signer: channel.0.signer(),
            channel,
            language,
            version,
            seen_ms,
            seen,
            subscription_hash: None,
            _charge: None,
        }
    }

    pub(super) fn holder(&self) -> Holder {
        self.signer.name.as_deref().map_or(Holder::connection(self.channel.id()), Holder::user)
    }
}

/// A consumer group with at least one member. Its own values derive from the profiles of its present members.
#[derive(Debug, Clone)]
pub(crate) struct ConsumerGroup {
    /// This and the next two are those of the newest connection.
    pub(crate) consume_type: ConsumeType,
    pub(crate) message_model: MessageModel,
    pub(crate) consume_from_where: ConsumeFromWhere,
    /// The newest subscription of each topic, for reports. Pulls use `profiles`.
    pub(crate) subscriptions: Subscriptions,
    /// By connection ID. A client has one connection.
    pub(crate) members: HashMap<u64, Client>,
    /// Has the keys of `members`.
    pub(crate) profiles: BTreeMap<u64, Arc<Profile>>,
    /// The topics for which members have different filters.
    differing: BTreeSet<Topic>,
    /// Replaced only when it changes.
    pub(super) selectors: Arc<Selectors>,
    /// All members are clustering push consumers, which commit only what they have received or filtered.
    are_push: bool,
}

impl ConsumerGroup {
    /// Returns the members that share the group's queues. Broadcasting consumers do not.
    pub(super) fn rebalancing(&self) -> Vec<Channel> {
        let sharing =
            self.profiles.iter().filter(|(_, profile)| profile.message_model != MessageModel::Broadcasting);
        sharing.filter_map(|(id, _)| Some(self.members.get(id)?.channel.clone())).collect()
    }

    /// Returns one member's filter for a topic, if all members are clustering push consumers.
    pub(crate) fn push_filter(&self, topic: &Topic) -> Option<TrailFilter> {
        self.subscriptions
            .get(topic)
            .filter(|_| self.are_push)
            .map(|subscription| subscription.recorded.clone())
    }

    /// Returns whether all members are clustering push consumers, which cannot seek.
    pub(crate) fn are_push(&self) -> bool {
        self.are_push
    }

    /// Returns whether all members start at the end of a queue. Java's pull consumers declare that whatever their setting is.
    pub(crate) fn start_at_end(&self) -> bool {
        use ConsumeFromWhere::{LastOffset, MaxOffset};
        self.are_push
            && self.profiles.values().all(|it| matches!(it.consume_from_where, LastOffset | MaxOffset))
    }

    pub(crate) fn differs_in(&self, topic: &Topic) -> bool {
        self.differing.contains(topic)
    }

    /// Derives the group's values again. Returns whether its set of topics has changed.
    fn summarize(&mut self, selector_changes: &watch::Sender<()>) -> bool {
        let mut selectors = Selectors::new();
        let before = std::mem::take(&mut self.subscriptions);
        (self.differing, self.are_push) = (BTreeSet::new(), true);
        for profile in self.profiles.values() {
            self.are_push &= (profile.consume_type, profile.message_model)
                == (ConsumeType::Passively, MessageModel::Clustering);
            self.consume_type = profile.consume_type;
            self.message_model = profile.message_model;
            self.consume_from_where = profile.consume_from_where;
            for (topic, subscription) in &profile.subscriptions {
                if let Some(selector) = profile.selector(topic) {
                    selectors.entry(topic.clone()).or_default().insert(selector.clone());
                }
                let known = self.subscriptions.get(topic);
                if known.is_some_and(|known| known.recorded != subscription.recorded) {
                    self.differing.insert(topic.clone());
                }
                if known.is_none_or(|known| known.data.sub_version < subscription.data.sub_version) {
                    self.subscriptions.insert(topic.clone(), Arc::clone(subscription));
                }
            }
        }
        if selectors != *self.selectors {
            self.selectors = Arc::new(selectors);
            selector_changes.send_replace(());
        }
        !before.keys().eq(self.subscriptions.keys())
    }
}

/// A group whose members must rebalance.
#[derive(Debug)]
pub(crate) struct Changed {
    pub(crate) group: Group,
}

#[derive(Debug)]
pub(crate) struct Clients {
    table: Mutex<Table>,
    /// The gRPC clients, which no other method of this type returns.
    pub(crate) sessions: Sessions,
    pub(crate) peer_selectors: PeerSelectors,
    pub(crate) direct_producers: DirectProducers,
    pub(crate) instances: Instances,
    /// The groups that are in a pause between two rebalance notices, and whether each has changed again.
    pub(super) pauses: Mutex<HashMap<Group, bool>>,
    /// The estimated memory of the table and the sessions, in bytes.
    usage: Shares,
    clock: Clock,
    started: Instant,
}

#[derive(Debug, Default)]
struct Table {
    producers: HashMap<Group, HashMap<u64, Client>>,
    producer_groups: Memberships,
    /// For request-reply. The connections of an ID are in the order of their registration.
    producers_by_id: HashMap<String, Vec<Client>>,
    /// The connections that their gateway has left.
    moved: HashSet<u64>,
    /// The connections of a restarting gateway. Their consumers outlast them, because a client's next heartbeat can take 30 s.
    reconnecting: HashSet<u64>,
    /// The client IDs that each connection has registered. A stock client registers one.
    producer_ids: HashMap<u64, HashMap<String, Arc<Share>>>,
    /// By connection: senders of requests whose heartbeat has not arrived on it.
    requesters: HashMap<u64, Client>,
    /// Shared, so that a pull can read a group without holding the lock.
    consumers: HashMap<Group, Arc<ConsumerGroup>>,
    consumer_groups: Memberships,
    selector_changes: watch::Sender<()>,
}

impl Clients {
    pub(crate) fn new(clock: Clock) -> Self {
        let usage = Shares::in_pool(Pool::ClientState);
        let sessions = Sessions::new(usage.clone(), clock.clone());
        Self {
            table: Mutex::default(),
            sessions,
            peer_selectors: PeerSelectors::new(usage.clone()),
            direct_producers: DirectProducers::default(),
            instances: Instances::new(usage.clone()),
            pauses: Mutex::default(),
            usage,
            started: clock.instant(),
            clock,
        }
    }

    /// Returns for how long this broker has accepted heartbeats.
    pub(crate) fn uptime(&self) -> Duration {
        self.clock.elapsed(self.started)
    }

    /// Returns the users of a group's members, over both protocols.
    pub(crate) fn users(&self, group: &Group) -> BTreeSet<String> {
        let mut users = BTreeSet::from_iter(
            self.sessions.members(group).iter().filter_map(|it| it.data.key.user.clone()),
        );
        if let Some(group) = self.consumers(group) {
            users.extend(
                group.members.values().filter_map(|member| Some(member.signer.name.as_deref()?.to_owned())),
            );
        }
        users
    }

    /// Returns the memory that counts towards `clientStateBytesMax`.
    pub(crate) fn state_bytes(&self) -> usize {
        self.usage.total()
    }

    /// Returns whether a connected producer finds the leader only through its route.
    pub(crate) fn has_direct_producer(&self) -> bool {
        let table = self.lock();
        let groups = table.producers.iter().filter(|(group, _)| group.as_str() != INNER_PRODUCER);
        let registered = groups.flat_map(|(_, clients)| clients.keys().copied()).collect();
        drop(table);
        self.direct_producers.any(registered)
    }

    /// Checks that registering a producer fits `limit`. A renewal always does.
    pub(crate) fn check_producer(
        &self,
        group: &Group,
        client: &Client,
        limit: Limit,
    ) -> Result<(), Exceeded> {
        let (table, id) = (self.lock(), client.channel.id());
        let is_known = table.producers.get(group).is_some_and(|clients| clients.contains_key(&id))
            && table.producer_ids.get(&id).is_some_and(|ids| ids.contains_key(&client.client_id));
        self.usage.check(client.holder(), if is_known { 0 } else { member_bytes(group, client) }, limit)
    }

    /// Checks that registering a consumer fits `limit`. A renewal always does.
    pub(crate) fn check_consumer(
        &self,
        data: &ConsumerData,
        client: &Client,
        limit: Limit,
    ) -> Result<(), Exceeded> {
        let (name, group) = (&data.group_name, self.consumers(&data.group_name));
        let id = client.channel.id();
        let replaced = group.and_then(|group| {
            Some(
                member_bytes(name, group.members.get(&id)?)
                    + bytes_of(group.profiles.get(&id)?.subscription_data()),
            )
        });
        let bytes = member_bytes(name, client) + bytes_of(&data.subscription_data_set);
        let added = bytes.saturating_sub(replaced.unwrap_or(0));
        self.usage.check(client.holder(), added, limit)
    }

    pub(crate) fn register_producer(&self, group: &Group, mut client: Client) {
        let charge = Arc::new(self.usage.charge(client.holder(), member_bytes(group, &client)));
        client._charge = Some(Arc::clone(&charge));
        let mut table = self.lock();
        table.producer_ids.entry(client.channel.id()).or_default().insert(client.client_id.clone(), charge);
        table.requesters.remove(&client.channel.id());
        table.moved.remove(&client.channel.id());
        let namesakes = table.producers_by_id.entry(client.client_id.clone()).or_default();
        match namesakes.iter_mut().find(|known| known.channel == client.channel) {
            Some(known) => known.clone_from(&client),
            None => namesakes.push(client.clone()),
        }
        table.producer_groups.add(client.channel.id(), group);
        table.producers.entry(group.clone()).or_default().insert(client.channel.id(), client);
    }

    /// Registers the sender of a request, so that the reply finds it before its first heartbeat. A connection has at most one.
    pub(crate) fn register_requester(
        &self,
        client_id: &str,
        channel: Channel,
        (language, version): (Language, i32),
    ) {
        let client = Client::new(client_id.to_owned(), channel, (language, version), &self.clock);
        let (mut table, id) = (self.lock(), client.channel.id());
        if !table.producer_ids.contains_key(&id) {
            table.requesters.entry(id).or_insert(client);
        }
    }

    /// Records that a gateway has moved its client's connection from `port` to another replica. The connection to this one may be
    /// cut off, so it is the last choice until its next heartbeat.
    pub(crate) fn producer_moved(&self, client_id: &str, port: u16) {
        let Table { producers_by_id, moved, .. } = &mut *self.lock();
        let channels = producers_by_id.get(client_id).into_iter().flatten().map(|client| &client.channel);
        moved.extend(channels.filter(|channel| channel.announced().port() == port).map(Channel::id));
    }

    /// Keeps the consumers of a gateway's connection until they register on another, or until [`Self::end_reconnect`].
    pub(crate) fn begin_reconnect(&self, connection_id: u64) {
        if self.direct_producers.is_gateway(connection_id) {
            // The next connection is no rival for this one's queue locks.
            self.instances.remove(connection_id, None);
            self.lock().reconnecting.insert(connection_id);
        }
    }

    pub(crate) fn is_reconnecting(&self, connection_id: u64) -> bool {
        self.lock().reconnecting.contains(&connection_id)
    }

    /// Removes the consumers of a closed connection that have not returned.
    pub(crate) fn end_reconnect(&self, connection_id: u64) -> Vec<Changed> {
        self.lock().reconnecting.remove(&connection_id);
        self.closed(connection_id)
    }

    /// Removes the membership that was kept for a client, which has now reached the broker on `connection_id`.
    pub(super) fn reconnected(&self, group: &Group, client_id: &str, connection_id: u64) -> Option<Changed> {
        let mut table = self.lock();
        if table.reconnecting.is_empty() || table.reconnecting.contains(&connection_id) {
            return None;
        }
        let mut members = table.consumers.get(group)?.members.iter();
        let (&kept, _) =
            members.find(|(id, member)| member.client_id == client_id && table.reconnecting.contains(*id))?;
        remove_consumer(&mut table, group, kept)
    }

    pub(super) fn has_moved(&self, client: &Client) -> bool {
        self.lock().moved.contains(&client.channel.id())
    }

    /// Describes the members of a group for another replica.
    pub(crate) fn declarations(&self, name: &Group) -> Option<Vec<Declaration>> {
        let declare =
            |profile: &Arc<Profile>| Declaration { host: profile.host, consumer: profile.data(name) };
        Some(self.consumers(name)?.profiles.values().map(declare).collect())
    }

    /// Returns the profiles of members that another replica has described.
    pub(crate) fn profiles_of(&self, declarations: &[Declaration]) -> Vec<Arc<Profile>> {
        let mut profiles: Vec<Arc<Profile>> = Vec::new();
        for Declaration { host, consumer } in declarations {
            let charge = self.usage.charge(Holder::SERVER, bytes_of(&consumer.subscription_data_set));
            let profile =
                Profile::new(consumer, *host, profiles.last().map(|last| &last.subscriptions), charge);
            profiles.push(Arc::new(profile));
        }
        profiles
    }

    /// Registers a member of a consumer group, or replaces its profile. Returns the group if the member is new or the group's
    /// set of topics has changed.
    pub(crate) fn register_consumer(&self, data: &ConsumerData, mut client: Client) -> Option<Changed> {
        let (holder, id) = (client.holder(), client.channel.id());
        client._charge = Some(Arc::new(self.usage.charge(holder, member_bytes(&data.group_name, &client))));
        client.subscription_hash = subscription_hash(data);
        // Compiling can take long, and every pull needs the lock.
        let known = self.consumers(&data.group_name);
        let profile = match known.as_ref().and_then(|group| group.profiles.get(&id)) {
            Some(own) if own.is_declared_by(data) => Arc::clone(own),
            own => {
                let compiled =
                    own.map(|own| &own.subscriptions).or(known.as_ref().map(|group| &group.subscriptions));
                let charge = self.usage.charge(holder, bytes_of(&data.subscription_data_set));
                Arc::new(Profile::new(data, client.channel.peer().ip(), compiled, charge))
            }
        };
        drop(known);
        let table = &mut *self.lock();
        table.consumer_groups.add(id, &data.group_name);
        let entry = table.consumers.entry(data.group_name.clone()).or_insert_with(|| {
            Arc::new(ConsumerGroup {
                consume_type: data.consume_type,
                message_model: data.message_model,
                consume_from_where: data.consume_from_where,
                subscriptions: BTreeMap::new(),
                members: HashMap::new(),
                profiles: BTreeMap::new(),
                differing: BTreeSet::new(),
                selectors: Arc::default(),
                are_push: false,
            })
        });
        let group = Arc::make_mut(entry);
        let joined = group.members.insert(id, client).is_none();
        let replaced = group.profiles.insert(id, Arc::clone(&profile));
        let topics_changed = replaced.is_none_or(|replaced| !Arc::ptr_eq(&replaced, &profile))
            && group.summarize(&table.selector_changes);
        (joined || topics_changed).then(|| Changed { group: data.group_name.clone() })
    }

    /// Replaces one subscription of a member with a newer one, unless a heartbeat or its departure intervenes.
    pub(super) fn update_subscription(
        &self,
        name: &Group,
        member: &Client,
        new: SubscriptionData,
        limit: Limit,
    ) {
        let id = member.channel.id();
        let Some(old) = self.consumers(name).and_then(|group| group.profiles.get(&id).cloned()) else {
            return;
        };
        if old.subscriptions.get(&new.topic).is_some_and(|known| known.data.sub_version >= new.sub_version) {
            return;
        }
        let mut data = old.data(name);
        data.subscription_data_set.retain(|known| known.topic != new.topic);
        data.subscription_data_set.push(new);
        if self.check_consumer(&data, member, limit).is_err() {
            return;
        }
        let charge = self.usage.charge(member.holder(), bytes_of(&data.subscription_data_set));
        let profile = Arc::new(Profile::new(&data, old.host, Some(&old.subscriptions), charge));
        let table = &mut *self.lock();
        let Some(group) = table.consumers.get_mut(name).map(Arc::make_mut) else { return };
        if let Some(current) = group.profiles.get_mut(&id).filter(|current| Arc::ptr_eq(current, &old)) {
            *current = profile;
            group.summarize(&table.selector_changes);
        }
    }

    pub(crate) fn unregister(
        &self,
        connection_id: u64,
        producer_group: Option<&Group>,
        consumer_group: Option<&Group>,
    ) -> Option<Changed> {
        if consumer_group.is_some() {
            self.instances.remove(connection_id, consumer_group);
        }
        let mut table = self.lock();
        if let Some(group) = producer_group {
            remove_producer(&mut table, group, connection_id);
        }
        consumer_group.and_then(|group| remove_consumer(&mut table, group, connection_id))
    }

    /// Removes the clients of a closed connection.
    pub(crate) fn closed(&self, id: u64) -> Vec<Changed> {
        self.sessions.closed(id);
        self.peer_selectors.closed(id);
        self.direct_producers.closed(id);
        self.instances.remove(id, None);
        let mut table = self.lock();
        for group in table.producer_groups.take(id) {
            remove_producer(&mut table, &group, id);
        }
        remove_producer_ids(&mut table, id);
        table.requesters.remove(&id);
        if table.reconnecting.contains(&id) {
            return Vec::new();
        }
        let joined = table.consumer_groups.take(id);
        joined.iter().filter_map(|group| remove_consumer(&mut table, group, id)).collect()
    }

    /// Removes the clients whose last heartbeat is older than `limit`, and closes their connections.
    pub(crate) fn expire(&self, limit: Duration) -> Vec<Changed> {
        self.sessions.expire(limit);
        self.remove_where(|client, _| {
            let expired = self.clock.elapsed(client.seen) > limit;
            if expired {
                warn!(client_id = client.client_id, "client heartbeat timed out; closing the connection");
                client.channel.close();
            }
            expired
        })
    }

    /// Returns a consumer group that has members.
    pub(crate) fn consumers(&self, group: &Group) -> Option<Arc<ConsumerGroup>> {
        self.lock().consumers.get(group).cloned()
    }

    pub(super) fn has_consumers(&self) -> bool {
        !self.lock().consumers.is_empty()
    }

    /// Returns the selectors of each consumer group that has members.
    pub(super) fn selectors(&self) -> HashMap<Group, Arc<Selectors>> {
        self.lock()
            .consumers
            .iter()
            .map(|(name, group)| (name.clone(), Arc::clone(&group.selectors)))
            .collect()
    }

    /// Subscribes to changes of [`Self::selectors`].
    pub(super) fn selector_changes(&self) -> watch::Receiver<()> {
        self.lock().selector_changes.subscribe()
    }

    /// Returns all consumer groups that have members.
    pub(crate) fn all_consumers(&self) -> BTreeMap<Group, Arc<ConsumerGroup>> {
        let table = self.lock();
        table.consumers.iter().map(|(name, group)| (name.clone(), Arc::clone(group))).collect()
    }

    /// Returns the producer that receives the replies for an address. An address without a user belongs to the user who
    /// registered its ID first.
    pub(super) fn producer(&self, ReplyAddress { client_id, user_hash }: ReplyAddress<'_>) -> Option<Client> {
        let table = self.lock();
        let registered = table.producers_by_id.get(client_id).map_or(&[][..], Vec::as_slice);
        let is_owner = |client: &&Client| match user_hash {
            Some(hash) => client.signer.name.as_deref().is_some_and(|user| hash_of(user) == hash),
            None => registered.first().is_none_or(|first| first.signer.name == client.signer.name),
        };
        // The first sender is the requester; a later one may have copied its message.
        let requesters = table.requesters.values().filter(|client| client.client_id == client_id);
        let newest = registered.iter().filter(is_owner).max_by_key(|client| client.seen);
        newest.or_else(|| requesters.filter(is_owner).min_by_key(|client| client.seen)).cloned()
    }

    pub(crate) fn producers(&self, group: &Group) -> Vec<Client> {
        self.lock()
            .producers
            .get(group)
            .map(|clients| clients.values().cloned().collect())
            .unwrap_or_default()
    }

    pub(crate) fn all_producers(&self) -> BTreeMap<Group, Vec<Client>> {
        let table = self.lock();
        table.producers.iter().map(|(g, clients)| (g.clone(), clients.values().cloned().collect())).collect()
    }

    /// Returns the sorted names of the online groups that subscribe to a topic.
    pub(crate) fn groups_of(&self, topic: &Topic) -> Vec<Group> {
        let table = self.lock();
        let subscribes = |group: &ConsumerGroup| group.subscriptions.contains_key(topic);
        let mut groups: Vec<_> =
            table.consumers.iter().filter(|(_, g)| subscribes(g)).map(|(name, _)| name.clone()).collect();
        groups.sort();
        groups
    }

    pub(crate) fn member(&self, group: &Group, client_id: &str) -> Option<Client> {
        self.consumers(group)?.members.values().find(|member| member.client_id == client_id).cloned()
    }

    /// Removes the clients that have lost their rights. For a consumer, `is_revoked` also gets its group.
    pub(super) fn revoke(&self, is_revoked: impl Fn(&Client, Option<&Group>) -> bool) -> Vec<Changed> {
        self.lock().requesters.retain(|_, client| !is_revoked(client, None));
        self.remove_where(is_revoked)
    }

    fn remove_where(&self, gone: impl Fn(&Client, Option<&Group>) -> bool) -> Vec<Changed> {
        let mut table = self.lock();
        let Table { producers, producer_groups, .. } = &mut *table;
        producers.retain(|group, clients| {
            clients
                .extract_if(|_, client| gone(client, None))
                .for_each(|(id, _)| producer_groups.remove(id, group));
            !clients.is_empty()
        });
        table.producers_by_id.retain(|_, clients| {
            clients.retain(|client| !gone(client, None));
            !clients.is_empty()
        });
        let leaving: Vec<_> = table
            .consumers
            .iter()
            .flat_map(|(name, group)| {
                let ids: Vec<_> =
                    group.members.iter().filter(|(_, c)| gone(c, Some(name))).map(|(id, _)| *id).collect();
                ids.into_iter().map(|id| (name.clone(), id))
            })
            .collect();
        leaving.into_iter().filter_map(|(group, id)| remove_consumer(&mut table, &group, id)).collect()
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        lock(&self.table)
    }
}

/// Rejects SQL92 expressions unless `enablePropertyFilter` is set.
pub(crate) fn check_expression_type(config: &BrokerConfig, kind: Option<&str>) -> Result<(), Error> {
    match kind {
        Some(other) if !filter::is_by_tags(kind) && !config.enable_property_filter => {
            Err(Error::System(format!(
                "The broker does not support consumer to filter message by {other}; set enablePropertyFilter=true"
            )))
        }
        _ => Ok(()),
    }
}

/// Ignores versions, retry topics, and the order of topics and tags. Pull consumers choose their own queues, so their
/// subscriptions may differ.
fn subscription_hash(data: &ConsumerData) -> Option<u64> {
    if data.consume_type == ConsumeType::Actively {
        return None;
    }
    let subscriptions =
        data.subscription_data_set.iter().filter(|subscription| !subscription.topic.is_retry());
    let filters = subscriptions.map(|subscription| (&subscription.topic, terms_of(subscription)));
    let mut hasher = DefaultHasher::new();
    (data.message_model, filters.collect::<BTreeMap<_, _>>()).hash(&mut hasher);
    Some(hasher.finish())
}

fn member_bytes(group: &Group, client: &Client) -> usize {
    // A producer's ID is in several tables.
    ENTRY_BYTES + group.as_str().len() + 4 * client.client_id.len()
}

fn remove_producer(table: &mut Table, group: &Group, connection_id: u64) {
    let Some(clients) = table.producers.get_mut(group) else { return };
    clients.remove(&connection_id);
    if clients.is_empty() {
        table.producers.remove(group);
    }
    // The connection may have producers in other groups.
    table.producer_groups.remove(connection_id, group);
    if !table.producer_groups.has_any(connection_id) {
        remove_producer_ids(table, connection_id);
    }
}

fn remove_producer_ids(table: &mut Table, connection_id: u64) {
    table.moved.remove(&connection_id);
    for id in table.producer_ids.remove(&connection_id).unwrap_or_default().into_keys() {
        // The client may have another connection already.
        let Some(clients) = table.producers_by_id.get_mut(&id) else { continue };
        clients.retain(|client| client.channel.id() != connection_id);
        if clients.is_empty() {
            table.producers_by_id.remove(&id);
        }
    }
}

fn remove_consumer(table: &mut Table, name: &Group, connection_id: u64) -> Option<Changed> {
    let group = Arc::make_mut(table.consumers.get_mut(name)?);
    group.members.remove(&connection_id)?;
    group.profiles.remove(&connection_id);
    table.consumer_groups.remove(connection_id, name);
    group.summarize(&table.selector_changes);
    if group.members.is_empty() {
        table.consumers.remove(name);
    }
    Some(Changed { group: name.clone() })
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use quorate_protocol::remoting::{Client as Remote, ClientConfig};

    use super::*;

    async fn client(listener: &TcpListener, remote: &Remote, clock: &Clock) -> Client {
        let address = listener.local_addr().unwrap().to_string();
        Client {
            client_id: "C".into(),
            signer: Arc::default(),
            channel: Channel(remote.connect(&address, Duration::from_secs(5)).await.unwrap()),
            language: Language::Java,
            version: 0,
            seen_ms: clock.now_ms(),
            seen: clock.instant(),
            subscription_hash: None,
            _charge: None,
        }
    }

    fn consumer(topics: usize) -> ConsumerData {
        let subscription = |number: usize| SubscriptionData {
            class_filter_mode: false,
            code_set: Default::default(),
            expression_type: None,
            sub_string: Some("*".into()),
            sub_version: 1,
            tags_set: Default::default(),
            topic: Topic::new(&format!("T{number}")),
        };
        ConsumerData {
            consume_from_where: ConsumeFromWhere::LastOffset,
            consume_type: ConsumeType::Passively,
            group_name: Group::new("G"),
            message_model: MessageModel::Clustering,
            subscription_data_set: (0..topics).map(subscription).collect(),
            unit_mode: false,
        }
    }

    #[tokio::test]
    async fn what_came_on_a_connection_goes_with_it() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let remotes = [(); 2].map(|()| Remote::new(ClientConfig::default()));
        let clock = Clock::system();
        let clients = Clients::new(clock.clone());
        let old = client(&listener, &remotes[0], &clock).await;
        let new = client(&listener, &remotes[1], &clock).await;
        for group in ["G", "H"] {
            clients.register_producer(&Group::new(group), old.clone());
            clients.register_producer(&Group::new(group), Client { client_id: "D".into(), ..old.clone() });
        }
        assert!(
            clients.producer(ReplyAddress::parse("C")).is_some()
                && clients.producer(ReplyAddress::parse("D")).is_some()
        );
        clients.register_consumer(&consumer(1), old.clone());
        // The client reconnects before the broker notices that its old connection has closed.
        clients.register_producer(&Group::new("G"), new.clone());
        clients.register_consumer(&consumer(1), new.clone());
        let changed = clients.closed(old.channel.id());
        assert_eq!(changed.len(), 1);
        assert_eq!(
            clients.consumers(&changed[0].group).unwrap().rebalancing(),
            std::slice::from_ref(&new.channel)
        );
        assert_eq!(
            clients.producer(ReplyAddress::parse("C")).map(|client| client.channel),
            Some(new.channel.clone())
        );
        assert!(clients.producer(ReplyAddress::parse("D")).is_none());
        assert_eq!(clients.all_producers().into_keys().collect::<Vec<_>>(), [Group::new("G")]);
        assert!(clients.closed(old.channel.id()).is_empty());
        clients.closed(new.channel.id());
        assert!(clients.producer(ReplyAddress::parse("C")).is_none());
        assert!(clients.all_producers().is_empty() && clients.all_consumers().is_empty());
        assert_eq!(clients.usage.total(), 0);
    }

    #[tokio::test]
    async fn a_connection_that_has_left_its_groups_in_any_way_keeps_no_membership() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (remote, clock) = (Remote::new(ClientConfig::default()), Clock::system());
        let client = client(&listener, &remote, &clock).await;
        let (clients, id, groups) = (Clients::new(clock), client.channel.id(), ["G", "H"].map(Group::new));
        let ways: [&dyn Fn(); 3] =
            [&|| drop(clients.closed(id)), &|| drop(clients.revoke(|_, _| true)), &|| {
                drop(clients.unregister(id, Some(&groups[1]), Some(&groups[1])))
            }];
        for leave in ways {
            for group in &groups {
                clients.register_producer(group, client.clone());
                clients.register_consumer(
                    &ConsumerData { group_name: group.clone(), ..consumer(1) },
                    client.clone(),
                );
            }
            clients.unregister(id, Some(&groups[0]), Some(&groups[0]));
            assert!(clients.producer(ReplyAddress::parse("C")).is_some(), "it is still in the other group");
            leave();
            assert!(clients.producer(ReplyAddress::parse("C")).is_none());
            assert!(clients.all_producers().is_empty() && clients.all_consumers().is_empty());
            let table = clients.lock();
            assert!(!table.producer_groups.has_any(id) && !table.consumer_groups.has_any(id));
        }
    }

    /// Registration holds the lock. A quadratic comparison of the topics would take minutes.
    #[tokio::test]
    async fn a_heartbeat_with_many_topics_takes_a_moment() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let remote = Remote::new(ClientConfig::default());
        let clock = Clock::system();
        let clients = Clients::new(clock.clone());
        let client = client(&listener, &remote, &clock).await;
        let all = consumer(100_000);
        let register = async move {
            assert!(clients.register_consumer(&all, client.clone()).is_some());
            assert!(clients.register_consumer(&all, client.clone()).is_none());
            assert!(clients.register_consumer(&consumer(1), client).is_some());
            assert_eq!(clients.consumers(&Group::new("G")).unwrap().subscriptions.len(), 1);
        };
        let cpu = quorate_base::env::CpuAccount::default();
        cpu.clone().charge(Box::pin(register)).await;
        assert!(cpu.total() < Duration::from_secs(10), "{:?} of CPU time", cpu.total());
    }

    #[tokio::test]
    async fn a_clock_that_jumps_makes_nobody_leave() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let remote = Remote::new(ClientConfig::default());
        let clock = Clock::wrong();
        let clients = Clients::new(clock.clone());
        let client = client(&listener, &remote, &clock).await;
        clients.register_producer(&Group::new("G"), client.clone());
        for by in [130_000, -260_000] {
            clock.jump_ms(by);
            clients.expire(Duration::from_secs(120));
            assert!(clients.producer(ReplyAddress::parse("C")).is_some() && !client.channel.is_closed());
        }
        clients.expire(Duration::ZERO);
        assert!(clients.producer(ReplyAddress::parse("C")).is_none() && client.channel.is_closed());
    }
}
