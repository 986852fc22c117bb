//! Starts a broker and wires its features together.

use std::sync::Arc;

use quorate_base::env::{Clock, Disk, spawn};
use quorate_base::model::memory;
use quorate_config::{BrokerConfig, Environment, Loaded};
use quorate_grpc as grpc;
use quorate_protocol::net::Trust;
use quorate_protocol::remoting::{Observer, Server};
use quorate_store::{Event, Listener, RecoveryProgress};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tracing::{info, warn};

use super::error::{StartError, log_failed};
use super::listen::{
    OPENS_SOON, listen, listen_as_proxy, listen_for_grpc, look_up, look_up_advertised, open_behind,
};
use super::open::{Ports, check_volumes, open, protect_store};
use super::prepare::{Prepared, warn_of_unsupported_features};
use super::raft_settings::flush_mode;
use super::running::Running;
use crate::api::grpc::adapter::Adapter;
use crate::api::remoting::proxy_port::ProxyService;
use crate::api::remoting::service::{BrokerService, Port};
use crate::clients::idempotence::Idempotence;
use crate::clients::registry::Clients;
use crate::clients::relay::Relay;
use crate::cluster::forward::Forward;
use crate::cluster::remote_groups::RemoteGroups;
use crate::cluster::route_cache::RouteCache;
use crate::cluster::saved_addresses;
use crate::consume::assignment::Assignments;
use crate::consume::locks::Locks;
use crate::consume::offsets::consumer::ConsumerOffsets;
use crate::consume::offsets::resets::Resets;
use crate::consume::offsets::trails::Trails;
use crate::consume::pop::{Pop, PopHolds};
use crate::consume::pull::long_polling::Holds;
use crate::consume::pull::state::Pulls;
use crate::context::floating::Floating;
use crate::context::ha::{self, Ha};
use crate::context::{Context, announcer, peer_address};
use crate::deferred::state::Deferred;
use crate::deferred::transaction::Transactions;
use crate::floating::child::{Child, scope_of};
use crate::lite::{Lite, LiteReady};
use crate::manage::new_connections::ConnectionCheck;
use crate::manage::settings::{self, Settings};
use crate::manage::system_topics;
use crate::manage::users::UserAdmin;
use crate::ownership::{self, conflicts};
use crate::produce::sends::Sends;
use crate::slave::KnownMaster;
use crate::state::Broker;
use crate::stats::Stats;
use crate::tasks::{Shutdown, Tasks};
use crate::{floating, registration, slave};

/// Opens the store, binds the ports and starts registering. Returns when the broker accepts requests.
pub async fn start(config: Loaded<BrokerConfig>, disk: Disk, clock: Clock) -> Result<Running, StartError> {
    start_reporting(config, disk, clock, Arc::default(), None).await
}

/// Like [`start`], and reports the progress of the store's recovery. A floating address needs `child`.
pub(super) async fn start_reporting(
    mut config: Loaded<BrokerConfig>,
    disk: Disk,
    clock: Clock,
    recovery: Arc<RecoveryProgress>,
    child: Option<&Child>,
) -> Result<Running, StartError> {
    memory::expect_brokers(1);
    check_volumes(&config, &disk)?;
    let Prepared { access, acceptor, grpc_acceptor, outgoing, peer_auth, archive, tier } =
        Prepared::load(&config, &disk)?;
    protect_store(&config, &disk)?;
    let disk = disk.with_spares(Some(config.store_path_root_dir.join("spare")));
    let hosts = saved_addresses::restore(&config, &disk);
    let (own, advertised) =
        tokio::join!(look_up(&config.broker_ip1, config.listen_port), look_up_advertised(&config));
    conflicts::check(&outgoing, &config, own?).await?;
    if let Some(advertised) = advertised {
        conflicts::check_address(&outgoing, advertised).await?;
    }
    let line = floating::startup::check(child, &config, &outgoing).await.map_err(StartError::Unsupported)?;
    let checked = Instant::now();
    let listener = listen(&config, config.listen_port).await?;
    let fast_listener = listen(&config, config.fast_listen_port()).await?;
    let grpc_listener = listen_for_grpc(&config).await?;
    let address = look_up(&config.broker_ip1, listener.local_addr().port()).await?;

    let holds = Arc::new(Holds::new(config.held_pulls_max));
    let (failed_sender, failed) = watch::channel(None);
    let pop_holds = (Arc::new(PopHolds::one_for_a_message()), Arc::new(PopHolds::all_for_a_message()));
    let lite = Arc::new(LiteReady::new(Arc::clone(&pop_holds.0)));
    let store_listener = {
        let (holds, pop_holds, lite) = (Arc::clone(&holds), pop_holds.clone(), Arc::clone(&lite));
        Listener::new(move |event| match event {
            Event::Arrival(arrival) => {
                holds.arrived(arrival);
                pop_holds.0.arrived(arrival);
                pop_holds.1.arrived(arrival);
                lite.arrived(arrival.topic);
            }
            Event::Failed(failure) => {
                failed_sender.send_replace(Some(failure.clone()));
            }
        })
    };
    let (trust, started) = (Arc::new(Trust::new(&config.trusted_addresses)), Arc::default());
    let slave_gate = super::peer_auth::slave_gate(Arc::clone(&started));
    let opening = open(
        &config,
        &disk,
        &clock,
        store_listener.holding_log().reporting_to(recovery),
        address,
        Ports { auth: peer_auth.clone(), trust: Arc::clone(&trust), slave_gate, client: outgoing.client() },
    );
    let ((log, metadata), ([listener, fast_listener], grpc_listener)) =
        open_behind(([listener, fast_listener], grpc_listener), &config, opening).await?;
    if checked.elapsed() > OPENS_SOON {
        // Another broker may have become the master meanwhile.
        if let Err(error) = conflicts::check_master(&outgoing, &config, address).await {
            if let Ha::Master(slaves) = &log.1 {
                slaves.stop().await;
            }
            log.0.stop().await.map_err(log_failed)?;
            return Err(error.into());
        }
    }

    // The store is locked now, so no other broker uses the file.
    if let Err(error) = config.discard_superseded_updates(&disk) {
        warn!(%error, "cannot remove superseded run-time updates; they stay without effect");
    }

    let (announcer, rounds) = announcer::announcer();
    let store_key = ownership::store_key(&config, &disk).await;
    let outside = (clock.clone(), disk);
    let own_peer_address = peer_address(&config, address);
    let floating = config.raft_self_id().zip(scope_of(&config));
    let floating =
        floating.map(|(id, scope)| Floating::new(id, scope, address.port(), own_peer_address.clone()));
    let floating_address = floating.as_ref().map(|floating| floating.address);
    let for_clients =
        floating_address.map_or(config.advertised_address.clone(), |address| address.to_string());
    log.0.advertise(&for_clients, &Environment::of_process().zone.unwrap_or_default());
    let store_host = floating_address.or(advertised).unwrap_or(address);
    let context = Arc::new(
        Context::new(config, (metadata, access), log, store_host, announcer, outside)
            .with_outgoing(outgoing)
            .with_trust(trust)
            .with_store_key(store_key)
            .with_archive(archive)
            .with_tier(tier)
            .with_floating(floating),
    );
    let configured = Arc::downgrade(&context);
    let _ = started.set(configured.clone());
    context.replication.limit_catch_up(Box::new(move || {
        configured.upgrade().map_or(0, |context| context.config().raft_catch_up_bytes_per_second)
    }));
    let held = Arc::clone(&holds);
    context.replication.watch_readers(Box::new(move || held.count() > 0));
    if context.leads() {
        // In a Raft group, the first leader creates them.
        system_topics::make(&context).await.map_err(log_failed)?;
    }
    warn_of_unsupported_features(&context.config(), &context.metadata);
    crate::tombstones::load(&context).await;
    let clients = Arc::new(Clients::new(clock.clone()));
    let resets = Arc::<Resets>::default();
    let settings = Arc::new(Settings::new(clock.now_ms()));
    if context.is_in_group() {
        settings::start_with_group(&context, &settings).await;
    }
    let stats = Arc::new(Stats::new(clock.clone(), &context.config().broker_cluster_name));
    let trails = Arc::new(Trails { context: Arc::clone(&context), clients: Arc::clone(&clients) });
    let offsets = Arc::new(ConsumerOffsets::new(Arc::clone(&trails), Arc::clone(&resets)));
    let pulls = Pulls::new(
        Arc::clone(&context),
        Arc::clone(&clients),
        Arc::clone(&offsets),
        Arc::clone(&stats),
        holds,
    );
    let deferred = Arc::new(Deferred::new(Arc::clone(&context), Arc::clone(&stats)));
    let relay = Arc::new(Relay::new(Arc::clone(&context), Arc::clone(&clients)));
    lite.follow_rewinds(&context.metadata);
    let pop =
        Pop::new(Arc::clone(&deferred), Arc::clone(&resets), trails, pop_holds, Some(Arc::clone(&lite) as _));
    let assignments = Assignments::new(Arc::clone(&context), Arc::clone(&clients));
    let (idempotence, locks) =
        (Arc::new(Idempotence::new(Arc::clone(&context))), Arc::new(Locks::new(clock)));
    let transactions = Arc::new(Transactions::new(Arc::clone(&deferred), Arc::clone(&relay)));
    let sends = Sends::new(
        Arc::clone(&deferred),
        Arc::clone(&transactions),
        Arc::clone(&locks),
        Arc::clone(&idempotence),
    );
    let (master, known_master) = watch::channel(None);
    let known_master = KnownMaster(known_master);
    let pop = Arc::new(pop);
    let broker = Arc::new(Broker {
        watches: Arc::default(),
        lite: Arc::new(Lite::new(Arc::clone(&pop), lite)),
        idempotence,
        sends: Arc::new(sends),
        users: UserAdmin::new(Arc::clone(&context), known_master.clone()),
        connection_check: ConnectionCheck {
            context: Arc::clone(&context),
            master: known_master.clone(),
            peer_auth: peer_auth.clone(),
        },
        pop,
        assignments: Arc::new(assignments),
        context: Arc::clone(&context),
        transactions,
        relay,
        clients,
        locks,
        resets,
        restores: Arc::default(),
        links: Arc::default(),
        connections: Arc::default(),
        settings,
        stats,
        pulls: Arc::new(pulls),
        offsets,
        forward: Forward::new(context.role(), own_peer_address, &context.outgoing)
            .with_frame_limit(&context.config()),
        remote_groups: RemoteGroups::new(Arc::clone(&context)),
        routes: Arc::new(RouteCache::new(Arc::clone(&context))),
        deferred,
    });

    // Before the first send is accepted.
    let name = ownership::MasterName::take(&context).await;
    let (stop, stopping) = watch::channel(false);
    let mut servers = vec![
        serve(listener.with_tls(acceptor.clone()), &broker, Port::Main, stopping.clone()),
        serve(fast_listener.with_tls(acceptor.clone()), &broker, Port::Fast, stopping.clone()),
    ];
    if let Some(server) = listen_as_proxy(&context.config()).await {
        servers.push(serve_as_proxy(server.with_tls(acceptor), &broker, stopping.clone()));
    }
    if let Some(server) = grpc_listener {
        servers.push(serve_grpc(
            grpc::Listener::new(server.with_observer(floating_observer(&broker)), grpc_acceptor),
            &broker,
            stopping.clone(),
        ));
    }
    let mut tasks = Tasks::new(&context, &broker.stats.tasks, Shutdown(stopping));
    super::tasks::start(&mut tasks, &broker);
    if let Some(name) = name {
        tasks.always("name_ownership", name.keep());
    }
    if context.config().grpc_port().is_some() {
        tasks.always("route_fallbacks", Arc::clone(&broker.routes).keep_fallbacks());
    }
    tasks.always_gracefully("saved_addresses", |shutdown| {
        saved_addresses::run(Arc::clone(&context), hosts, shutdown)
    });
    let client = context.outgoing.client();
    if let Ha::Slave(slave) = &context.ha {
        let config = context.config();
        let find = slave::find(Arc::clone(&context), known_master.clone(), client.clone());
        slave
            .follow_with(flush_mode(&config), ha::settings(&config), Box::new(find), peer_auth)
            .map_err(log_failed)?;
        let (consumed, user_changes) =
            (Arc::clone(&broker.offsets.on_slave), Arc::clone(&broker.users.changes));
        tasks.always_gracefully("slave_metadata", |shutdown| {
            slave::run(
                Arc::clone(&context),
                consumed,
                client.clone(),
                known_master.clone(),
                user_changes,
                shutdown,
            )
        });
        tasks.always_gracefully("slave_retention", |shutdown| {
            slave::hold::run(Arc::clone(&context), known_master, client.clone(), shutdown)
        });
    }
    let floating = floating::task::start(&context, &broker.connections, line).await;
    tasks.always_gracefully("registration", |shutdown| {
        registration::run(context, client, rounds, master, shutdown)
    });
    Ok(Running { broker, address, stop, servers, tasks, floating, failed })
}

/// Records a server's connections if another replica may have to reset them.
fn floating_observer(broker: &Broker) -> Option<Arc<dyn Observer>> {
    let connections: Arc<dyn Observer> = broker.connections.clone();
    broker.context.addresses.floating.is_some().then_some(connections)
}

fn serve_grpc(
    listener: grpc::Listener,
    broker: &Arc<Broker>,
    mut stop: watch::Receiver<bool>,
) -> JoinHandle<()> {
    info!(address = %listener.local_addr(), "serving gRPC clients");
    let adapter = Adapter::new(broker, &stop);
    spawn(listener.serve(adapter, async move {
        let _ = stop.wait_for(|stop| *stop).await;
    }))
}

fn serve_as_proxy(server: Server, broker: &Arc<Broker>, mut stop: watch::Receiver<bool>) -> JoinHandle<()> {
    info!(address = %server.local_addr(), "serving remoting clients as their name server and broker");
    spawn(server.serve(Arc::new(ProxyService::new(Arc::clone(broker))), async move {
        let _ = stop.wait_for(|stop| *stop).await;
    }))
}

fn serve(
    server: Server,
    broker: &Arc<Broker>,
    port: Port,
    mut stop: watch::Receiver<bool>,
) -> JoinHandle<()> {
    let (replication, next) = (broker.context.replication.clone(), floating_observer(broker));
    let server = server.with_observer(match port {
        Port::Main => Some(Arc::new(registration::reachability::ProbedPort { replication, next })),
        Port::Fast => next,
    });
    let service = Arc::new(BrokerService { broker: Arc::clone(broker), port });
    spawn(async move {
        server
            .serve(service, async move {
                let _ = stop.wait_for(|stop| *stop).await;
            })
            .await;
    })
}
