//! Starting and stopping a broker.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::conflicts;
use super::error::StartError;
use super::leadership;
use super::raft_settings::{dledger_log, flush_mode, group_settings};
use crate::broker::api::remoting::commits;
use crate::broker::api::remoting::service::{BrokerService, Port};
use crate::broker::clients::heartbeat;
use crate::broker::clients::registry::Clients;
use crate::broker::clients::relay::Relay;
use crate::broker::cluster::forward::Forward;
use crate::broker::cluster::{registration, slave};
use crate::broker::consume::assignment::Assignments;
use crate::broker::consume::locks::Locks;
use crate::broker::consume::offsets::consumer::ConsumerOffsets;
use crate::broker::consume::offsets::resets::Resets;
use crate::broker::consume::pop;
use crate::broker::consume::pop::{Pop, PopHolds};
use crate::broker::consume::pull::long_polling::Holds;
use crate::broker::consume::pull::state::Pulls;
use crate::broker::context::announcer;
use crate::broker::context::ha;
use crate::broker::context::ha::Ha;
use crate::broker::context::store_config::{store_config, store_config_in_group};
use crate::broker::context::{Context, advertised};
use crate::broker::deferred::pending;
use crate::broker::deferred::state::Deferred;
use crate::broker::deferred::transaction::Transactions;
use crate::broker::deferred::{delay, timer, transaction};
use crate::broker::manage::cold_data::ColdThresholds;
use crate::broker::manage::settings::Settings;
use crate::broker::manage::{settings, system_topics, topics};
use crate::broker::state::Broker;
use crate::broker::stats;
use crate::broker::stats::Stats;
use crate::config::{BrokerConfig, BrokerRole, Loaded};
use crate::env::{Clock, Disk};
use crate::metadata::Metadata;
use crate::model::PhysicalOffset;
use crate::remoting::{Client, ClientConfig, Server, ServerConfig};
use crate::replication::{self, GroupSettings, QueueLimits, Replication, Role, Slaves};
use crate::store::{Event, Listener, Opened, Store};

/// How often clients that were not heard of are looked for, as Java's `ClientHousekeepingService`.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(10);

/// How long clients may wait for a store that opens. After that they had better try another master, and what they have
/// given up must not be carried out later.
const OPENS_SOON: Duration = Duration::from_secs(1);
/// How long a port that was closed meanwhile is waited for, if somebody else has it.
const PORT_WAIT: Duration = Duration::from_secs(5);
const PORT_LOOK: Duration = Duration::from_millis(50);

/// How long the new leader has to register before the old one takes its registration back.
const HAND_OVER_SETTLES: Duration = Duration::from_millis(300);
/// How long nobody may have sent by an old route before a replica stops.
const OLD_ROUTES_QUIET: Duration = Duration::from_secs(2);
/// Time between two looks whether anybody does.
const OLD_ROUTES_LOOK: Duration = Duration::from_millis(50);
/// How long consumers take to pull again behind an answer. Those who must hear of the stop do so then.
const PULLS_AGAIN: Duration = Duration::from_millis(100);
/// How long another replica may take to become leader before this one stops all the same.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(2);

/// A broker that serves.
#[derive(Debug)]
pub struct Running {
    broker: Arc<Broker>,
    address: SocketAddr,
    stop: watch::Sender<bool>,
    /// Servers and background tasks.
    tasks: Vec<JoinHandle<()>>,
    registration: JoinHandle<()>,
    failed: watch::Receiver<Option<String>>,
}

/// Opens the store, listens, and registers. Returns when the broker serves.
pub async fn start(config: Loaded<BrokerConfig>, disk: Disk, clock: Clock) -> Result<Running, StartError> {
    if let Some(reason) = config.unsupported() {
        return Err(StartError::Unsupported(reason));
    }
    if let Some(log) = dledger_log(&config, &disk) {
        return Err(StartError::DledgerLog(log));
    }
    conflicts::check(&config, look_up(&config.broker_ip1, config.listen_port).await?).await?;
    let checked = Instant::now();
    let listener = listen(&config, config.listen_port).await?;
    let fast_listener = listen(&config, config.fast_listen_port()).await?;
    let address = look_up(&config.broker_ip1, listener.local_addr().port()).await?;

    let holds = Arc::new(Holds::new(config.held_pulls_max));
    let (failed_sender, failed) = watch::channel(None);
    let pop_holds = (Arc::new(PopHolds::one_for_a_message()), Arc::new(PopHolds::all_for_a_message()));
    let store_listener = {
        let (holds, pop_holds) = (Arc::clone(&holds), pop_holds.clone());
        Listener::new(move |event| match event {
            Event::Arrival(arrival) => {
                holds.arrived(arrival);
                pop_holds.0.arrived(arrival);
                pop_holds.1.arrived(arrival);
            }
            Event::Failed(reason) => {
                failed_sender.send_replace(Some(reason.to_owned()));
            }
        })
    };
    // A slave delivers nothing. It receives the copies that its master makes of pending messages.
    let is_slave = !config.enable_dleger_commit_log && config.broker_role == BrokerRole::Slave;
    let store_listener = if is_slave { store_listener } else { store_listener.holding_log() };
    let opening = open(&config, &disk, &clock, store_listener, address);
    let ((log, metadata), [listener, fast_listener]) =
        open_behind([listener, fast_listener], &config, opening).await?;
    if checked.elapsed() > OPENS_SOON {
        // Somebody may have been made the master meanwhile.
        if let Err(error) = conflicts::check_master(&config, address).await {
            if let Ha::Master(slaves) = &log.1 {
                slaves.stop().await;
            }
            log.0.stop().await.map_err(log_failed)?;
            return Err(error);
        }
    }

    let (announcer, rounds) = announcer::announcer();
    let outside = (clock.clone(), disk);
    let context = Arc::new(Context::new(config, metadata, log, address, announcer, outside));
    if context.leads() {
        // So that they are there when this returns. In a group the leader makes them when there is one.
        system_topics::make(&context).await.map_err(log_failed)?;
    }
    topics::warn_of_not_built(&context);
    crate::broker::context::tombstones::load(&context).await;
    let clients = Arc::new(Clients::new(clock.clone()));
    let resets = Arc::<Resets>::default();
    let settings = Arc::new(Settings::new(clock.now_ms()));
    if context.is_in_group() {
        settings::start_with_group(&context, &settings).await;
    }
    let stats = Arc::new(Stats::new(clock.clone(), &context.config().broker_cluster_name));
    let offsets = Arc::new(ConsumerOffsets::new(Arc::clone(&context), Arc::clone(&resets)));
    let pulls = Pulls::new(
        Arc::clone(&context),
        Arc::clone(&clients),
        Arc::clone(&offsets),
        Arc::clone(&stats),
        holds,
    );
    let deferred = Arc::new(Deferred::new(Arc::clone(&context), Arc::clone(&stats)));
    let relay = Arc::new(Relay::new(Arc::clone(&context), Arc::clone(&clients)));
    let pop = Pop::new(Arc::clone(&deferred), Arc::clone(&resets), pop_holds);
    let assignments = Assignments::new(Arc::clone(&context), Arc::clone(&clients));
    let broker = Arc::new(Broker {
        pop: Arc::new(pop),
        assignments: Arc::new(assignments),
        context: Arc::clone(&context),
        transactions: Arc::new(Transactions::new(Arc::clone(&deferred), Arc::clone(&relay))),
        relay,
        clients,
        locks: Arc::new(Locks::new(clock)),
        resets,
        settings,
        stats,
        pulls: Arc::new(pulls),
        offsets,
        forward: Forward::new(context.role(), context.advertised.clone()),
        deferred,
        cold: ColdThresholds::default(),
    });

    if !context.is_in_group() && context.leads() {
        pending::hold::start(Arc::clone(&broker.deferred), popped(&broker)).await;
    }

    let (stop, stopping) = watch::channel(false);
    let mut tasks = vec![
        serve(listener, &broker, Port::Main, stopping.clone()),
        serve(fast_listener, &broker, Port::Fast, stopping.clone()),
    ];
    tasks.extend(spawn_tasks(&broker, &stopping));
    let client = Client::new(ClientConfig::default());
    let (master, known_master) = watch::channel(None);
    if let Ha::Slave(slave) = &context.ha {
        let config = context.config();
        let find = slave::find(Arc::clone(&context), known_master.clone(), client.clone());
        slave.follow(flush_mode(&config), ha::settings(&config), Box::new(find)).map_err(log_failed)?;
        let consumed = Arc::clone(&broker.offsets.on_slave);
        let follow =
            slave::run(Arc::clone(&context), consumed, client.clone(), known_master, stopping.clone());
        tasks.push(tokio::spawn(follow));
    }
    let registration = tokio::spawn(registration::run(context, client, rounds, master, stopping));
    Ok(Running { broker, address, stop, tasks, registration, failed })
}

/// Returns the function that finds the oldest position that popped messages depend on.
fn popped(broker: &Broker) -> impl Fn() -> pending::hold::Needed + Clone + use<> {
    let pop = Arc::clone(&broker.pop);
    move || pop.first_needed()
}

/// Starts what a broker does by itself.
fn spawn_tasks(broker: &Arc<Broker>, stopping: &watch::Receiver<bool>) -> Vec<JoinHandle<()>> {
    let context = &broker.context;
    let mut tasks = vec![
        tokio::spawn(expire_clients(Arc::clone(broker), stopping.clone())),
        tokio::spawn(save_offsets(Arc::clone(context), stopping.clone())),
        tokio::spawn(leadership::while_leading(Arc::clone(context), stopping.clone(), {
            let deferred = Arc::clone(&broker.deferred);
            move |_, permit, stop| delay::run(Arc::clone(&deferred), permit, stop)
        })),
        tokio::spawn(leadership::while_leading(Arc::clone(context), stopping.clone(), {
            let transactions = Arc::clone(&broker.transactions);
            move |_, permit, stop| transaction::run(Arc::clone(&transactions), permit, stop)
        })),
        tokio::spawn(timer::run(Arc::clone(&broker.deferred), stopping.clone())),
        tokio::spawn(leadership::while_leading(Arc::clone(context), stopping.clone(), {
            let pop = Arc::clone(&broker.pop);
            move |_, permit, stop| pop::run(Arc::clone(&pop), permit, stop)
        })),
        tokio::spawn(leadership::while_leading(Arc::clone(context), stopping.clone(), {
            let broker = Arc::clone(broker);
            move |_, _, stop| pending::hold::run(Arc::clone(&broker.deferred), popped(&broker), stop)
        })),
        tokio::spawn(sample_stats(Arc::clone(broker), stopping.clone())),
    ];
    if context.is_in_group() {
        tasks.extend([
            tokio::spawn(leadership::watch(Arc::clone(broker), stopping.clone())),
            tokio::spawn(commits::run(Arc::clone(broker), stopping.clone())),
            tokio::spawn(settings::run(Arc::clone(context), Arc::clone(&broker.settings), stopping.clone())),
            tokio::spawn(leadership::while_leading(
                Arc::clone(context),
                stopping.clone(),
                system_topics::keep,
            )),
        ]);
    }
    tasks
}

impl Running {
    /// Returns the address that clients know.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub(crate) fn broker(&self) -> &Arc<Broker> {
        &self.broker
    }

    /// Returns the settings as they are at this moment.
    pub fn config(&self) -> Arc<Loaded<BrokerConfig>> {
        self.broker.context.config()
    }

    /// Waits until the store fails, and returns why. The broker must then end at once.
    pub async fn failed(&self) -> String {
        let mut failed = self.failed.clone();
        match failed.wait_for(Option::is_some).await {
            Ok(reason) => reason.clone().unwrap_or_default(),
            Err(_) => std::future::pending().await,
        }
    }

    /// Stops without waiting for clients to know of it.
    pub async fn stop(self) -> Result<(), replication::Error> {
        self.leave(watch::channel(true).1).await
    }

    /// Hands leadership over if this is the leader of a group, serves old routes until `hurry` is true, takes the
    /// registration back, answers what is under way, writes what is queued, and closes the store.
    pub async fn leave(self, mut hurry: watch::Receiver<bool>) -> Result<(), replication::Error> {
        self.broker.context.replication.leave();
        let has_led = self.hand_leadership_over().await || self.broker.pulls.leaving.is_known_as_leader();
        let pulls = &self.broker.pulls;
        pulls.leaving.begin();
        pulls.holds.wake_all();
        let _ = tokio::time::timeout(PULLS_AGAIN, hurry.wait_for(|hurry| *hurry)).await;
        self.serve_old_routes(has_led, hurry.clone()).await;
        pulls.leaving.close();
        let _ = tokio::time::timeout(PULLS_AGAIN, hurry.wait_for(|hurry| *hurry)).await;
        self.stop.send_replace(true);
        self.broker.pulls.holds.wake_all();
        self.broker.pop.close();
        let _ = self.registration.await;
        for task in self.tasks {
            let _ = task.await;
        }
        self.broker.forward.close().await;
        self.broker.relay.close().await;
        self.broker.assignments.close().await;
        if let Ha::Master(slaves) = &self.broker.context.ha {
            slaves.stop().await;
        }
        self.broker.context.replication.stop().await
    }

    /// Has another replica lead before this one goes, so that clients wait for a moment and not for an election. Sends
    /// that come meanwhile are handed on. Returns whether this replica led.
    async fn hand_leadership_over(&self) -> bool {
        let context = &self.broker.context;
        if !context.is_in_group() || !context.leads() {
            return false;
        }
        match tokio::time::timeout(HAND_OVER_TIMEOUT, context.replication.transfer_leader(None)).await {
            Ok(Ok(())) => {
                tracing::info!("leadership transferred");
                // The name servers shall know the new leader before they forget this one.
                tokio::time::sleep(HAND_OVER_SETTLES).await;
            }
            Ok(Err(error)) => {
                tracing::warn!(
                    %error,
                    "leadership transfer skipped or failed; the remaining replicas must elect a leader"
                );
            }
            Err(_) => {
                tracing::warn!("leadership transfer timed out; the remaining replicas must elect a leader");
            }
        }
        true
    }

    /// Goes on serving the clients that do not know the new leader yet: they look at their routes every 30 s, and know no other address of
    /// the group as the leader's.
    ///
    /// Consumers count only if this replica `has_led`: others know the leader, and may be sent here by it.
    async fn serve_old_routes(&self, has_led: bool, mut hurry: watch::Receiver<bool>) {
        let context = &self.broker.context;
        let begun = Instant::now();
        let until = begun + Duration::from_millis(context.config().raft_leave_wait_ms);
        let is_needed = || {
            let role = context.role();
            let has_leader = matches!(&*role.borrow(), Role::Follower { leader: Some(_), .. });
            let (forward, pulls) = (&self.broker.forward, &self.broker.pulls.leaving);
            let is_pulled = has_led && pulls.is_used_within(OLD_ROUTES_QUIET);
            // Who sends now and then has not come since.
            let is_early = has_led && begun.elapsed() < OLD_ROUTES_QUIET;
            has_leader && (is_early || is_pulled || forward.is_used_within(OLD_ROUTES_QUIET))
        };
        if is_needed() {
            tracing::info!(
                "clients still send requests for the leader to this replica; delaying shutdown until they \
                 refresh their routes"
            );
        }
        while Instant::now() < until && is_needed() {
            tokio::select! {
                _ = hurry.wait_for(|hurry| *hurry) => return,
                () = tokio::time::sleep(OLD_ROUTES_LOOK) => {}
            }
        }
    }
}

/// Returns the address behind a name; one for IPv4 if there is any, as Java prefers it.
async fn look_up(name: &str, port: u16) -> Result<SocketAddr, StartError> {
    let failed = |reason: String| StartError::Address { name: name.to_owned(), reason };
    // Java writes addresses of IPv6 so.
    let name = name.trim_start_matches('[').trim_end_matches(']');
    let found = tokio::net::lookup_host((name, port)).await.map_err(|error| failed(error.to_string()))?;
    let first = found.min_by_key(|address| !address.is_ipv4());
    first.ok_or_else(|| failed("the lookup returned no addresses".into()))
}

async fn listen(config: &BrokerConfig, port: u16) -> Result<Server, StartError> {
    let address = format!("{}:{port}", config.bind_address);
    // A message comes with a header, whose texts may be six times as long in JSON.
    let message_frame = config.max_message_size as usize + (1 << 20);
    let limits = ServerConfig {
        frame_bytes_max: ServerConfig::default().frame_bytes_max.max(message_frame),
        input_bytes_max: config.input_bytes_max.max(message_frame),
        connections_max: config.connections_max,
        inflight_max: config.requests_in_flight_max,
        idle: Duration::from_secs(config.server_channel_max_idle_time_seconds),
        ..ServerConfig::default()
    };
    Server::bind(address.as_str(), limits).await.map_err(|source| StartError::Listen { address, source })
}

/// Listens where slaves connect.
async fn listen_for_slaves(config: &BrokerConfig) -> Result<TcpListener, StartError> {
    let address = format!("{}:{}", config.bind_address, config.ha_listen_port);
    let listener = TcpListener::bind(&address).await;
    listener.map_err(|source| StartError::Listen { address: format!("{address} (haListenPort)"), source })
}

/// Waits for a store that opens, with the ports closed if that takes long. They are bound before, so that one that is
/// taken shows at once. Those of a group's replica stay open.
async fn open_behind<T>(
    servers: [Server; 2],
    config: &BrokerConfig,
    opening: impl Future<Output = Result<T, StartError>>,
) -> Result<(T, [Server; 2]), StartError> {
    let mut opening = pin!(opening);
    if config.enable_dleger_commit_log {
        return Ok((opening.await?, servers));
    }
    if let Ok(opened) = tokio::time::timeout(OPENS_SOON, &mut opening).await {
        return Ok((opened?, servers));
    }
    // This drops them, and with them whoever has connected.
    let ports = servers.map(|server| server.local_addr().port());
    let opened = opening.await?;
    Ok((opened, listen_again(config, ports).await?))
}

/// Like [`listen`], but ports that are taken are waited for: who has one may have it for a moment only, and a long recovery would be for
/// nothing. Both or none, as nobody serves who connects to the first one meanwhile.
async fn listen_again(config: &BrokerConfig, [port, fast_port]: [u16; 2]) -> Result<[Server; 2], StartError> {
    let until = Instant::now() + PORT_WAIT;
    loop {
        let both = async { Ok([listen(config, port).await?, listen(config, fast_port).await?]) };
        match both.await {
            Err(StartError::Listen { source, .. })
                if source.kind() == io::ErrorKind::AddrInUse && Instant::now() < until =>
            {
                tokio::time::sleep(PORT_LOOK).await;
            }
            listening => return listening,
        }
    }
}

/// Opens store and tables, and the port for slaves.
async fn open(
    config: &Loaded<BrokerConfig>,
    disk: &Disk,
    clock: &Clock,
    listener: Listener,
    address: SocketAddr,
) -> Result<((Replication, Ha), Arc<Metadata>), StartError> {
    let limits = QueueLimits {
        bytes_max: config.proposal_queue_bytes,
        wait_max: Duration::from_millis(config.wait_time_mills_in_send_queue),
    };
    let group = group_settings(config);
    let metadata = open_tables(config, disk).await?;
    if group.is_none() && config.broker_role == BrokerRole::Slave {
        // It has no slaves of its own: they copy the master, too.
        let opened = open_store(config, disk, clock, listener).await?;
        let (replication, slave) =
            Replication::start_slave(opened, Arc::clone(&metadata)).map_err(log_failed)?;
        return Ok(((replication, Ha::Slave(slave)), metadata));
    }
    let port = listen_for_slaves(config).await?;
    let in_group = group.is_some();
    let replication = match group {
        None => {
            let opened = open_store(config, disk, clock, listener).await?;
            Replication::start_none(opened, Arc::clone(&metadata), flush_mode(config), limits)
                .map_err(log_failed)?
        }
        Some(settings) => {
            // The port may have been chosen by the system.
            let settings = GroupSettings { client_address: advertised(config, address), ..settings };
            let store = store_config_in_group(config, &metadata.settings().all());
            let outside = (disk.clone(), clock.clone());
            Replication::start_group(store, listener, Arc::clone(&metadata), settings, limits, outside)
                .await
                .map_err(log_failed)?
        }
    };
    let store = Arc::clone(replication.store());
    let given = if in_group { PhysicalOffset(u64::MAX) } else { store.log().committed() };
    let slaves = Slaves::serve(store, port, ha::settings(config), given).map_err(log_failed)?;
    Ok(((replication, Ha::Master(slaves)), metadata))
}

async fn open_store(
    config: &BrokerConfig,
    disk: &Disk,
    clock: &Clock,
    listener: Listener,
) -> Result<Opened, StartError> {
    let (store, disk, clock) = (store_config(config), disk.clone(), clock.clone());
    let opened = tokio::task::spawn_blocking(move || Store::open(store, disk, clock, listener)).await;
    Ok(opened.map_err(log_failed)??)
}

fn log_failed(error: impl ToString) -> StartError {
    StartError::Log(error.to_string())
}

async fn open_tables(config: &BrokerConfig, disk: &Disk) -> Result<Arc<Metadata>, StartError> {
    let (folder, disk, has_lmq) = (config.config_folder(), disk.clone(), config.enable_lmq);
    let opened = tokio::task::spawn_blocking(move || {
        Ok(Arc::new(Metadata::open(&folder, disk)?.with_lmq_file(has_lmq)))
    });
    opened.await.unwrap_or_else(|error| Err(log_failed(error)))
}

fn serve(
    server: Server,
    broker: &Arc<Broker>,
    port: Port,
    mut stop: watch::Receiver<bool>,
) -> JoinHandle<()> {
    let service = Arc::new(BrokerService { broker: Arc::clone(broker), port });
    tokio::spawn(async move {
        server
            .serve(service, async move {
                let _ = stop.wait_for(|stop| *stop).await;
            })
            .await;
    })
}

async fn expire_clients(broker: Arc<Broker>, mut stop: watch::Receiver<bool>) {
    loop {
        tokio::select! {
            _ = stop.wait_for(|stop| *stop) => return,
            () = tokio::time::sleep(EXPIRY_INTERVAL) => {}
        }
        let limit = Duration::from_millis(broker.context.config().channel_expired_timeout);
        for changed in broker.clients.expire(limit) {
            heartbeat::notify(&broker.context, &changed);
        }
        broker.locks.expire(&broker.context);
    }
}

async fn sample_stats(broker: Arc<Broker>, mut stop: watch::Receiver<bool>) {
    loop {
        tokio::select! {
            _ = stop.wait_for(|stop| *stop) => return,
            () = tokio::time::sleep(stats::SAMPLE_INTERVAL) => broker.stats.sample(),
        }
    }
}

async fn save_offsets(context: Arc<Context>, mut stop: watch::Receiver<bool>) {
    loop {
        let interval = Duration::from_millis(context.config().flush_consumer_offset_interval.max(100));
        tokio::select! {
            _ = stop.wait_for(|stop| *stop) => return,
            () = tokio::time::sleep(interval) => {}
        }
        let replication = context.replication.clone();
        match tokio::task::spawn_blocking(move || replication.save_tables()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::error!(%error, "cannot save metadata; will retry"),
            Err(error) => tracing::error!(%error, "cannot save metadata; will retry"),
        }
    }
}
