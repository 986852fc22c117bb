//! Registration at the name servers: REGISTER_BROKER (103) and UNREGISTER_BROKER (104).
//!
//! Source: RocketMQ `BrokerController.registerBrokerAll`, `BrokerOuterAPI`. A registration carries all topics, so that a
//! name server that restarted knows everything after one. In between, `register/increment.rs` sends single topics.
//!
//! A replica of a Raft group registers as what it is, and anew at once when that changes: as broker 0 while it leads,
//! else under a number that is always its own. The term travels as `stateVersion`, by which name servers keep a leader
//! of the past from coming back. Each name server is called for itself, so that none waits for another one.
//!
//! A name server keeps routes in memory only. When the connection that carried a registration ends, it may have been started
//! anew and know nobody: the broker registers again at once, not after `registerNameServerPeriod` as Apache's does.
//!
//! Answers carry the order configuration, which operators set at the name servers.

mod increment;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;

use self::increment::{Baseline, Increment, Origin};
use super::name_servers;
use super::name_servers::BehindNames;
use super::slave::Master;
use crate::broker::context::Context;
use crate::broker::context::announcer::Rounds;
use crate::broker::context::role::changed;
use crate::config::{BrokerConfig, Environment};
use crate::metadata::MetadataCommand;
use crate::model::{DataVersion, Perm, Term, Topic, TopicConfig};
use crate::remoting::body::{KvTable, RegisterBrokerBody, TopicConfigAndMappingSerializeWrapper};
use crate::remoting::header::{
    GROUP_INCARNATION, REGISTRATION_IGNORED, RegisterBrokerRequestHeader, RegisterBrokerResponseHeader,
    UnregisterBrokerRequestHeader,
};
use crate::remoting::{Client, Command, Connection, RequestCode, ResponseCode, json};
use crate::replication::Role;

/// How soon registration is tried again at a name server that did not take it.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How soon while a change of the role is young: clients cannot find the new leader before.
const URGENT_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How long a change of the role is young.
const URGENT: Duration = Duration::from_secs(10);
/// How long the first call after a change of the role may take, if that is less than `registerBrokerTimeoutMills`: the
/// name server's host may have vanished without a word.
const URGENT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a replica that knows of no leader stays registered as what it was. An election takes less; the broker 0 of
/// the past is better than none, without which Go clients stop sending until their next look at the route.
const LEADERLESS: Duration = Duration::from_secs(10);
/// Most bytes of a registration that is not compressed. Name servers take frames of 16 MiB, which 75,000 topics have.
const PLAIN_BYTES_MAX: usize = 8 << 20;
/// How long a broker waits at its stop for the name servers to forget it.
const UNREGISTER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a replica that led lets the new leader register first.
const HANDED_OVER: Duration = Duration::from_millis(500);
/// After a call that carried all topics, changes of topics wait so many times as long as it took, so that many new ones do
/// not keep brokers and name servers busy.
const REST: u32 = 4;
/// But no longer than this.
const REST_MAX: Duration = Duration::from_millis(500);

/// What name servers shall know this broker as.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Identity {
    broker_id: i64,
    term: Term,
}

/// Registers as soon as the role is known, every `registerNameServerPeriod`, and whenever role or topics change, until
/// told to stop; then takes the registration back.
pub(crate) async fn run(
    context: Arc<Context>,
    client: Client,
    mut rounds: Rounds,
    master: watch::Sender<Option<Master>>,
    mut stop: watch::Receiver<bool>,
) {
    let mut role = context.role();
    let mut role_since = Instant::now();
    let mut known_leader = leader_of(&role.borrow());
    // The newest term that had a leader, as far as this replica knows.
    let mut term = Term::default();
    let mut registered = None;
    let mut servers: BTreeMap<String, Server> = BTreeMap::new();
    let mut calls = JoinSet::new();
    let mut losses = JoinSet::new();
    let mut behind_names = BehindNames::new();
    let mut looking = pin!(name_servers::look_up(&context, BehindNames::new()));
    loop {
        let now = Instant::now();
        let config = context.config();
        // Not marked as seen: what came just now still has to wake the servers that were told before.
        let topics = *rounds.wanted.borrow();
        let ids = Ids { alone: config.broker_id, follower: context.follower_id() };
        let led = registered.is_some_and(|known: Identity| known.broker_id == 0);
        let identity = {
            let role = role.borrow_and_update();
            // Elections without a winner change the term alone.
            let leader = leader_of(&role);
            if leader != known_leader {
                role_since = now;
                known_leader = leader;
            }
            if known_leader.is_some() {
                term = role.term();
            }
            identity(&role, term, ids, led, now - role_since)
        };
        if let Some(identity) = identity {
            if registered != Some(identity) {
                servers.values_mut().for_each(|server| server.role_changed(now));
                registered = Some(identity);
            }
            let addresses = match config.fetch_name_srv_addr_by_dns_lookup {
                true => behind_names.values().flatten().cloned().collect(),
                false => name_servers::addresses(&config),
            };
            keep(&mut servers, addresses, now);
            let mut request = None;
            // Read before the topics are: a change in between is sent twice.
            let revision = context.metadata.topics().revision();
            let origin = Origin { identity, config: Arc::clone(&config), revision };
            for (address, server) in servers.iter_mut().filter(|(_, server)| server.is_due(now)) {
                let timeout = Duration::from_millis(config.register_broker_timeout_mills);
                let timeout = if server.urgent { timeout.min(URGENT_TIMEOUT) } else { timeout };
                let number = server.number + 1;
                if let Some(increment) = server.increment(&context, &origin, now) {
                    let until_full = increment.full_due() - now;
                    let abort = calls.spawn(increment.run(address.clone(), number, timeout));
                    server.called(now, topics, until_full, abort);
                    server.incremental = true;
                    continue;
                }
                let request = request.get_or_insert_with(|| self::request(&context, &config, identity));
                let call = Call {
                    client: client.clone(),
                    address: address.clone(),
                    request: request.clone(),
                    origin: origin.clone(),
                    next_due: now + period(&config),
                };
                let abort = calls.spawn(call.run(number, timeout));
                server.called(now, topics, period(&config), abort);
            }
            // One that does not answer holds nobody up.
            let reached = servers.values().filter(|server| !server.failing);
            rounds.done.send_replace(reached.map(|server| server.told).min().unwrap_or(topics));
        }
        let next = servers.values().filter(|server| server.call.is_none()).map(|server| server.due).min();
        let next = match identity {
            Some(_) => next.unwrap_or(now + period(&config)),
            None if now < role_since + HANDED_OVER => role_since + HANDED_OVER,
            None => role_since + LEADERLESS,
        };
        tokio::select! {
            _ = stop.wait_for(|stop| *stop) => break,
            wanted = rounds.wanted.changed() => match wanted {
                Ok(()) => servers.values_mut().for_each(|server| server.topics_changed(Instant::now())),
                Err(_) => break,
            },
            () = changed(&mut role) => {}
            Some(called) = calls.join_next() => if let Ok(called) = called {
                let Called { address, number, taken } = called;
                if let Some(server) = servers.get_mut(&address).filter(|server| server.number == number) {
                    let refused = match taken {
                        Ok(Taken { connection, master: known, ordered, baseline }) => {
                            server.baseline = baseline;
                            // One that does not know a master, or not yet, does not make another one's answer wrong.
                            master.send_if_modified(|master| known.is_some() && replace_if_other(master, known));
                            mark_ordered(&context, ordered);
                            let address = address.clone();
                            server.watch(losses.spawn(async move {
                                connection.closed().await;
                                (address, number)
                            }));
                            None
                        }
                        Err(reason) => Some(reason),
                    };
                    server.answered(&address, refused, Instant::now(), role_since);
                }
            },
            Some(lost) = losses.join_next() => if let Ok((address, number)) = lost
                && let Some(server) = servers.get_mut(&address).filter(|server| server.number == number)
            {
                tracing::info!(peer = address, "the connection to a name server closed; registering again");
                server.lost(Instant::now());
            },
            found = &mut looking => {
                looking.set(name_servers::look_up(&context, found.clone()));
                behind_names = found;
            }
            () = tokio::time::sleep_until(next) => {}
        }
    }
    calls.shutdown().await;
    losses.shutdown().await;
    if let Some(Identity { broker_id, .. }) = registered {
        // Name servers of RocketMQ 4 take out whoever has the number, and the leader's is another one's by now.
        let broker_id = context.follower_id().filter(|_| !context.leads()).unwrap_or(broker_id);
        unregister(&context, &client, broker_id, servers.into_keys()).await;
    }
}

/// The numbers that a broker may register under.
#[derive(Debug, Clone, Copy)]
struct Ids {
    /// Without a Raft group.
    alone: i64,
    /// In a group, while it does not lead; `None` without one.
    follower: Option<i64>,
}

/// Returns what a replica is to name servers, or `None` while that is not known: it just started, or its group elects.
///
/// One that `led` leaves its place to the new leader: if it took another number at once, there would be a moment without
/// a master. Meanwhile it hands on what it gets.
fn identity(role: &Role, term: Term, ids: Ids, led: bool, since: Duration) -> Option<Identity> {
    match (ids.follower, role) {
        (None, _) => Some(Identity { broker_id: ids.alone, term }),
        (Some(_), Role::Leader(_)) => Some(Identity { broker_id: 0, term }),
        (Some(_), Role::Follower { leader: Some(_), .. }) if led && since < HANDED_OVER => None,
        (Some(broker_id), Role::Follower { leader: Some(_), .. }) => Some(Identity { broker_id, term }),
        (Some(broker_id), Role::Follower { leader: None, .. }) => {
            (since >= LEADERLESS).then_some(Identity { broker_id, term })
        }
    }
}

/// Returns who leads as far as a replica knows; for itself, an empty address.
fn leader_of(role: &Role) -> Option<String> {
    match role {
        Role::Leader(_) => Some(String::new()),
        Role::Follower { leader, .. } => leader.clone(),
    }
}

fn period(config: &BrokerConfig) -> Duration {
    Duration::from_millis(config.register_name_server_period)
}

/// Leaves the name servers that the settings name, and puts new ones in.
fn keep(servers: &mut BTreeMap<String, Server>, addresses: BTreeSet<String>, now: Instant) {
    servers.retain(|address, _| addresses.contains(address));
    for address in addresses {
        servers.entry(address).or_insert_with(|| Server::new(now));
    }
}

/// A name server, as registration sees it.
#[derive(Debug)]
struct Server {
    /// When to call it next.
    due: Instant,
    /// The role changed since the last call.
    urgent: bool,
    /// Number of the newest call; answers to older ones do not count.
    number: u64,
    /// The call that waits for an answer.
    call: Option<AbortHandle>,
    /// When the newest call was made.
    called: Instant,
    /// Until then changes of topics have to wait.
    rests_until: Instant,
    /// Number of the newest change of topics that the call carries.
    carries: u64,
    /// Number of the newest change of topics that it was told, or could not be told.
    told: u64,
    /// An older call was left behind, and may be carried out after a newer one.
    overtaken: bool,
    /// It did not take the last call.
    failing: bool,
    /// Waits for the end of the connection that carried the last call that it took.
    watcher: Option<AbortHandle>,
    /// What it is known to have. Without it, the next call carries all topics.
    baseline: Option<Baseline>,
    /// The newest call carries only changed topics.
    incremental: bool,
}

impl Server {
    fn new(now: Instant) -> Self {
        Self {
            due: now,
            urgent: true,
            number: 0,
            call: None,
            called: now,
            rests_until: now,
            carries: 0,
            told: 0,
            overtaken: false,
            failing: false,
            watcher: None,
            baseline: None,
            incremental: false,
        }
    }

    /// Returns the changed topics, if the next call need not be a full registration.
    fn increment(&mut self, context: &Context, origin: &Origin, now: Instant) -> Option<Increment> {
        self.baseline.take().filter(|_| !self.urgent)?.increment(context.metadata.topics(), origin, now)
    }

    fn watch(&mut self, watcher: AbortHandle) {
        if let Some(older) = self.watcher.replace(watcher) {
            older.abort();
        }
    }

    /// It may have forgotten this broker.
    fn lost(&mut self, now: Instant) {
        self.due = self.due.min(now + URGENT_RETRY_INTERVAL);
    }

    fn topics_changed(&mut self, now: Instant) {
        self.due = self.due.min(now.max(self.rests_until));
    }

    fn role_changed(&mut self, now: Instant) {
        self.due = now;
        self.urgent = true;
    }

    /// A call that is under way is waited for, unless the role has changed since.
    fn is_due(&self, now: Instant) -> bool {
        self.due <= now && (self.call.is_none() || self.urgent)
    }

    fn called(&mut self, now: Instant, topics: u64, period: Duration, call: AbortHandle) {
        if let Some(older) = self.call.replace(call) {
            older.abort();
            self.overtaken = true;
        }
        self.number += 1;
        self.called = now;
        self.carries = topics;
        self.due = now + period;
        self.urgent = false;
        self.incremental = false;
    }

    fn answered(&mut self, address: &str, refused: Option<String>, now: Instant, role_since: Instant) {
        self.call = None;
        self.told = self.carries;
        let rest = if self.incremental { Duration::ZERO } else { (REST * (now - self.called)).min(REST_MAX) };
        self.rests_until = now + rest;
        self.due = self.due.max(self.rests_until);
        let retry = if now - role_since < URGENT { URGENT_RETRY_INTERVAL } else { RETRY_INTERVAL };
        match refused {
            None => {
                if std::mem::take(&mut self.failing) {
                    tracing::info!(peer = address, "registered");
                }
                if std::mem::take(&mut self.overtaken) {
                    self.baseline = None;
                    self.due = self.due.min(now + retry);
                }
            }
            Some(reason) => {
                self.due = self.due.min(now + retry);
                if !std::mem::replace(&mut self.failing, true) {
                    tracing::warn!(peer = address, reason, "registration failed; retrying every second");
                }
            }
        }
    }
}

/// A registration on its way.
struct Call {
    client: Client,
    address: String,
    request: Command,
    origin: Origin,
    /// When the next full registration is due.
    next_due: Instant,
}

/// How it ended.
struct Called {
    address: String,
    number: u64,
    /// What the name server answered, or why it did not take it.
    taken: Result<Taken, String>,
}

/// A registration that a name server took.
struct Taken {
    /// What carried it.
    connection: Connection,
    /// Whom the name server knows as the master.
    master: Option<Master>,
    /// The topics in its order configuration.
    ordered: Vec<Topic>,
    /// What it has now, if it accepts single topics.
    baseline: Option<Baseline>,
}

fn replace_if_other<T: PartialEq>(value: &mut T, other: T) -> bool {
    let differs = *value != other;
    *value = other;
    differs
}

impl Call {
    async fn run(self, number: u64, timeout: Duration) -> Called {
        let Self { client, address, request, origin, next_due } = self;
        let taken = match client.call_over(&address, request, timeout).await {
            Ok((_, ref answer)) if let Some(reason) = answer.ext_fields.get(REGISTRATION_IGNORED) => {
                Err(format!("ignored: {reason}"))
            }
            Ok((connection, answer)) if answer.code == ResponseCode::Success.number() => {
                let ordered = ordered_in(&answer);
                let baseline = Baseline::new(origin, &connection, answer.version, &ordered, next_due);
                Ok(Taken { connection, master: master_in(&answer), ordered, baseline })
            }
            Ok((_, answer)) => Err(format!("code {}: {}", answer.code, answer.remark.unwrap_or_default())),
            Err(error) => Err(error.to_string()),
        };
        Called { address, number, taken }
    }
}

/// Returns the master that a name server names in its answer to a slave.
fn master_in(answer: &Command) -> Option<Master> {
    let header: RegisterBrokerResponseHeader = answer.header().ok()?;
    let known = |address: Option<String>| address.filter(|address| !address.is_empty());
    Some(Master { address: known(header.master_addr)?, ha_address: known(header.ha_server_addr)? })
}

/// Returns the topics in the order configuration, which a name server sends along if it has one.
fn ordered_in(answer: &Command) -> Vec<Topic> {
    let KvTable { table } = answer.json().unwrap_or_default();
    table.into_keys().map(Topic::from).collect()
}

/// Marks the topics of the order configuration: a tool that changes something else of a topic takes the mark away. Source: RocketMQ
/// `TopicConfigManager.updateOrderTopicConfig`.
fn mark_ordered(context: &Context, topics: Vec<Topic>) {
    // Followers and slaves get it from who leads.
    let Ok(permit) = context.replication.permit() else { return };
    for topic in topics {
        let known = context.metadata.topics().get(&topic);
        let Some(known) = known.filter(|known| !known.order) else { continue };
        tracing::info!(%topic, "marking the topic as ordered to match the name servers");
        let ordered = TopicConfig { order: true, ..TopicConfig::clone(&known) };
        // Nobody waits for it: what does not come about is done after the next registration.
        let _ = context.replication.change(permit, MetadataCommand::PutTopic(ordered));
    }
}

fn broker_perm(config: &BrokerConfig) -> i32 {
    i32::try_from(config.broker_permission).unwrap_or(Perm::READ_WRITE.0)
}

/// What the broker forbids, its topics forbid too.
fn registered_perm(topic: Perm, broker_perm: i32) -> Perm {
    if broker_perm & Perm::READ_WRITE.0 == Perm::READ_WRITE.0 { topic } else { Perm(topic.0 & broker_perm) }
}

fn request(context: &Context, config: &BrokerConfig, identity: Identity) -> Command {
    let Identity { broker_id, term } = identity;
    let topics = context.metadata.topics().snapshot();
    let broker_perm = broker_perm(config);
    let topic_config_table = topics
        .topic_config_table
        .into_iter()
        .map(|(name, topic)| (name, TopicConfig { perm: registered_perm(topic.perm, broker_perm), ..topic }))
        .collect();
    // Name servers take topics over when the version is another one, which a change of what the broker forbids does not make.
    let forbidden = Perm::READ_WRITE.without(Perm(broker_perm));
    let data_version = DataVersion {
        state_version: i64::try_from(term.0).unwrap_or(i64::MAX),
        timestamp: topics.data_version.timestamp + i64::from(forbidden.0),
        ..topics.data_version
    };
    let body = RegisterBrokerBody {
        filter_server_list: Vec::new(),
        topic_config_serialize_wrapper: TopicConfigAndMappingSerializeWrapper {
            data_version,
            topic_config_table,
            ..TopicConfigAndMappingSerializeWrapper::default()
        },
    };
    let (body, compressed) = encode(&body);
    let crc = crate::message::crc32(&body);
    let request = Command::request(RequestCode::RegisterBroker).with_body(body).with_header(
        &RegisterBrokerRequestHeader {
            broker_name: config.broker_name.clone(),
            broker_addr: context.advertised.clone(),
            cluster_name: config.broker_cluster_name.clone(),
            ha_server_addr: Some(format!("{}:{}", config.broker_ip2, config.ha_listen_port)),
            broker_id,
            heartbeat_timeout_millis: None,
            enable_acting_master: Some(false),
            compressed,
            body_crc32: Some(i32::try_from(crc).unwrap_or(0)),
            zone_name: Environment::of_process().zone,
        },
    );
    match context.metadata.group_incarnation() {
        Some(incarnation) => request.with_field(GROUP_INCARNATION, incarnation),
        None => request,
    }
}

/// Writes a registration, and says whether it is compressed: only one that name servers would not take otherwise, as older ones do not
/// understand all of it then.
fn encode(body: &RegisterBrokerBody) -> (Vec<u8>, bool) {
    let plain = json::to_vec(body);
    if plain.len() > PLAIN_BYTES_MAX { (body.compress(), true) } else { (plain, false) }
}

async fn unregister(
    context: &Context,
    client: &Client,
    broker_id: i64,
    name_servers: impl Iterator<Item = String>,
) {
    let config = context.config();
    let header = UnregisterBrokerRequestHeader {
        broker_name: config.broker_name.clone(),
        broker_addr: context.advertised.clone(),
        cluster_name: config.broker_cluster_name.clone(),
        broker_id,
    };
    let calls: Vec<_> = name_servers
        .map(|address| {
            let client = client.clone();
            let request = Command::request(RequestCode::UnregisterBroker).with_header(&header);
            tokio::spawn(async move { client.call(&address, request, UNREGISTER_TIMEOUT).await })
        })
        .collect();
    for call in calls {
        if let Ok(Err(error)) = call.await {
            tracing::warn!(%error, "cannot unregister from a name server; the registration will expire");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;
    use crate::remoting::version;

    const PERIOD: Duration = Duration::from_secs(30);

    #[test]
    fn very_many_topics_fit_into_a_registration() {
        for (count, is_compressed) in [(10, false), (100_000, true)] {
            let names = (0..count)
                .map(|number| Topic::new(&format!("a-topic-with-a-name-of-common-length-{number:06}")));
            let topics = names.map(|name| (name.clone(), TopicConfig::new(name, 8, Perm::READ_WRITE)));
            let topic_config_serialize_wrapper = TopicConfigAndMappingSerializeWrapper {
                topic_config_table: topics.collect(),
                ..TopicConfigAndMappingSerializeWrapper::default()
            };
            let body = RegisterBrokerBody { filter_server_list: Vec::new(), topic_config_serialize_wrapper };
            let (bytes, compressed) = encode(&body);
            assert_eq!(compressed, is_compressed);
            assert!(bytes.len() < PLAIN_BYTES_MAX, "{} bytes", bytes.len());
            if compressed {
                assert_eq!(RegisterBrokerBody::decompress(&bytes, version::CURRENT).unwrap(), body);
            }
        }
    }

    #[test]
    fn a_replica_registers_as_what_it_is() {
        let in_group = Ids { alone: -1, follower: Some(3) };
        let follower =
            |leader: Option<&str>| Role::Follower { term: Term(7), leader: leader.map(str::to_owned) };
        let moment = Duration::from_millis(1);
        for (role, ids, led, since, expected) in [
            (Role::Leader(Term(0)), Ids { alone: 0, follower: None }, false, moment, Some((0, 0))),
            (Role::Leader(Term(7)), in_group, false, moment, Some((0, 7))),
            (follower(Some("leader")), in_group, false, moment, Some((3, 7))),
            (follower(Some("leader")), in_group, true, moment, None),
            (follower(Some("leader")), in_group, true, HANDED_OVER, Some((3, 7))),
            (follower(None), in_group, false, moment, None),
            (follower(None), in_group, true, LEADERLESS, Some((3, 7))),
        ] {
            let expected = expected.map(|(broker_id, term)| Identity { broker_id, term: Term(term) });
            assert_eq!(identity(&role, role.term(), ids, led, since), expected, "{role:?}");
        }
    }

    /// Says what has to happen to a name server, and when it is called next, in milliseconds from the start.
    struct Story {
        server: Server,
        start: Instant,
    }

    impl Story {
        fn at(&self, ms: u64) -> Instant {
            self.start + Duration::from_millis(ms)
        }

        fn call(&mut self, ms: u64) {
            assert!(self.server.is_due(self.at(ms)), "due after {ms} ms");
            let abort = tokio::spawn(pending::<()>()).abort_handle();
            self.server.called(self.at(ms), 0, PERIOD, abort);
            assert!(!self.server.is_due(self.at(ms)));
        }

        fn answer(&mut self, ms: u64, refused: bool, role_since: u64) {
            let refused = refused.then(|| "refused".to_owned());
            self.server.answered("address", refused, self.at(ms), self.at(role_since));
        }

        fn due_ms(&self) -> u128 {
            (self.server.due - self.start).as_millis()
        }
    }

    fn story() -> Story {
        let start = Instant::now();
        Story { server: Server::new(start), start }
    }

    #[tokio::test]
    async fn a_name_server_is_called_every_period_and_sooner_when_it_refuses() {
        let mut story = story();
        story.call(0);
        story.answer(5, false, 0);
        assert_eq!(story.due_ms(), 30_000);
        story.call(30_000);
        story.answer(30_100, true, 0);
        assert_eq!(story.due_ms(), 31_100);
        story.server.role_changed(story.at(31_000));
        story.call(31_000);
        story.answer(31_010, true, 31_000);
        assert_eq!(story.due_ms(), 31_210, "soon, as the change is young");
    }

    #[tokio::test]
    async fn a_name_server_whose_connection_ends_is_called_soon() {
        let mut story = story();
        story.call(0);
        story.answer(5, false, 0);
        story.server.lost(story.at(1000));
        assert_eq!(story.due_ms(), 1200);
        story.call(1200);
        story.answer(1201, true, 0);
        assert_eq!(story.due_ms(), 1401, "it is away, and the broker's role is young");
    }

    #[tokio::test]
    async fn a_change_of_topics_waits_for_the_call_under_way_and_a_change_of_the_role_does_not() {
        let mut story = story();
        story.call(0);
        story.server.topics_changed(story.at(10));
        assert!(!story.server.is_due(story.at(10)));
        story.answer(20, false, 0);
        assert_eq!(story.due_ms(), 100, "five times what the call took, counted from its begin");
        story.call(100);

        let first = story.server.number;
        story.server.role_changed(story.at(200));
        story.call(200);
        assert_eq!(story.server.number, first + 1);
        // The one that was left behind may be carried out last: say it again.
        story.answer(250, false, 200);
        assert_eq!(story.due_ms(), 450);
        story.call(450);
        story.answer(460, false, 200);
        assert_eq!(story.due_ms(), 30_450);

        story.server.topics_changed(story.at(470));
        assert_eq!(story.due_ms(), 500, "the name server rests");
        story.server.role_changed(story.at(480));
        assert_eq!(story.due_ms(), 480);
        story.call(480);
        story.answer(2000, false, 200);
        story.server.topics_changed(story.at(2001));
        assert_eq!(story.due_ms(), 2500, "a slow one does not rest for long");
    }
}
