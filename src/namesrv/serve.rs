//! Starts and stops a name server.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;

use quorate_auth::inner_credentials;
use quorate_base::env::{Clock, Disk, check_mounted, spawn};
use quorate_config::{Loaded, NamesrvConfig};
use quorate_protocol::net::{self, Listener};
use quorate_protocol::remoting::header::NotifyMinBrokerIdChangeRequestHeader;
use quorate_protocol::remoting::request_metrics::RequestMetrics;
use quorate_protocol::remoting::{Client, ClientSecurity, Command, RequestCode, Server, ServerConfig};
use quorate_protocol::tls::{self, Acceptor, Connector};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinHandle;
use tracing::{debug, info, warn};

use super::Namesrv;
use super::access::{self, Access};
use super::kv::KvStore;
use super::owners_file::OwnersFile;
use super::routes::{MinIdChange, RouteTable};
use super::settings::Settings;

/// Changes that wait to be told; each is soon followed by others that say more.
const CHANGES_MAX: usize = 1000;
/// How long telling one broker may take; Java's value.
const TELL_TIMEOUT: Duration = Duration::from_millis(300);

/// Why a name server did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The settings ask for something that is not there.
    #[error("{0}")]
    Unsupported(String),
    /// The port is taken, or the address is not one of this machine.
    #[error("cannot bind {address}: {source}")]
    Bind {
        /// The address as the settings have it.
        address: String,
        /// What the system said.
        source: io::Error,
    },
    /// `kvConfig.json` cannot be read.
    #[error("{0}")]
    Kv(String),
}

/// A name server at work. Dropping it without [`Running::stop`] stops it too, but nobody waits for it.
#[derive(Debug)]
pub struct Running {
    address: SocketAddr,
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
}

impl Running {
    /// Returns the address that it listens on.
    pub fn addr(&self) -> SocketAddr {
        self.address
    }

    /// Waits until the server ends by itself, and returns why. Nobody is served any more, and nothing is left to stop.
    pub async fn failed(&mut self) -> String {
        match (&mut self.task).await {
            Ok(()) => "its main task exited unexpectedly".into(),
            Err(error) => error.to_string(),
        }
    }

    /// Answers what is under way, closes all connections and returns when nothing is left running.
    pub async fn stop(self) {
        let _ = self.stop.send(true);
        let _ = self.task.await;
    }
}

/// The files that a name server loads. A start and `mqnamesrv -p` both use this code.
pub(super) struct Prepared {
    acceptor: Acceptor,
    http_acceptor: Option<Acceptor>,
    outgoing: ClientSecurity,
    access: Access,
    kv: KvStore,
}

impl Prepared {
    /// Blocks on the disk.
    pub(super) fn load(
        config: &Loaded<NamesrvConfig>,
        disk: &Disk,
        clock: &Clock,
    ) -> Result<Self, StartError> {
        if let Some(reason) = config.unsupported() {
            return Err(StartError::Unsupported(reason));
        }
        let tls_failed = |error: tls::Error| StartError::Unsupported(format!("TLS: {error}"));
        let http_acceptor = (config.http_port != 0).then(|| Acceptor::for_http(config.tls(), disk));
        let credentials = inner_credentials(&config.inner_client_authentication_credentials);
        Ok(Self {
            acceptor: Acceptor::new(config.tls(), disk).map_err(tls_failed)?,
            http_acceptor: http_acceptor.transpose().map_err(tls_failed)?,
            outgoing: ClientSecurity {
                tls: Connector::if_enabled(config.tls(), disk).map_err(tls_failed)?,
                credentials: credentials.map_err(StartError::Unsupported)?,
            },
            access: Access::open(config, disk, clock).map_err(StartError::Unsupported)?,
            kv: KvStore::open(disk.clone(), &config.kv_config_path)
                .map_err(|error| StartError::Kv(error.to_string()))?,
        })
    }
}

/// Starts a name server. It serves when this returns.
pub async fn start(
    mut config: Loaded<NamesrvConfig>,
    disk: Disk,
    clock: Clock,
) -> Result<Running, StartError> {
    let Prepared { acceptor, http_acceptor, outgoing, access, kv } = Prepared::load(&config, &disk, &clock)?;
    let client = outgoing.client();
    let address = net::join(&config.bind_address, config.listen_port);
    let server_config = ServerConfig {
        connections_max: config.connections_max,
        idle: ServerConfig::idle_of(config.server_channel_max_idle_time_seconds),
        // A broker registers all its topics at once.
        frame_bytes_max: 64 << 20,
        input_bytes_max: config.input_bytes_max,
        ..ServerConfig::default()
    };
    let admission = access::admission(&config, server_config.frame_bytes_max);
    let bound = Server::listen(&address, server_config).await;
    let server = bound
        .map_err(|source| StartError::Bind { address, source })?
        .with_tls(acceptor)
        .with_admission(admission);
    let address = server.local_addr();
    access::warn_if_open(&config, address);

    let http = listen_for_http(&config).await?.zip(http_acceptor);
    if let Err(error) = config.discard_superseded_updates(&disk) {
        warn!(%error, "cannot remove superseded run-time updates; they stay without effect");
    }
    let requests = RequestMetrics::default();
    if http.is_some() {
        requests.enable();
    }

    let certificates = super::certificates::watch(config.tls().clone(), disk.clone(), address);
    let (changes, to_tell) = mpsc::channel(CHANGES_MAX);
    // Routes need no file, so the name server starts anyway.
    if !config.kv_config_path.exists()
        && let Err(error) = check_mounted(&config.kv_config_path)
    {
        warn!(%error, "starting without the key-value configuration and the owners of names");
    }
    let owners = OwnersFile::beside(&config.kv_config_path, disk.clone());
    let routes = RouteTable::with_owners(owners.load(), clock.now_ms());
    let wait = if routes.has_all_masters() { Duration::ZERO } else { super::REGISTRATION_WAIT };
    let (stop, stopped) = watch::channel(false);
    let namesrv = Arc::new(Namesrv {
        routes: Arc::new(RwLock::new(routes)),
        waits_until: tokio::time::Instant::now() + wait,
        is_stopping: stopped.clone(),
        owners,
        kv,
        access,
        turns: Semaphore::new(config.requests_in_flight_max.min(Semaphore::MAX_PERMITS)),
        settings: Settings::new(config, disk),
        brokers: Mutex::new(HashMap::new()),
        changes,
        requests,
        started: clock.instant(),
        started_ms: clock.now_ms(),
        clock,
    });
    let task = spawn(async move {
        tokio::select! {
            () = run(server, http, namesrv, client, to_tell, stopped) => {}
            () = certificates => {}
        }
    });
    info!(%address, "name server started");
    Ok(Running { address, stop, task })
}

/// Binds `httpPort` if it is set.
async fn listen_for_http(config: &NamesrvConfig) -> Result<Option<Listener>, StartError> {
    if config.http_port == 0 {
        return Ok(None);
    }
    let address = net::join(&config.bind_address, config.http_port);
    let listener = Listener::bind(&address).await;
    let listener =
        listener.map_err(|source| StartError::Bind { address: format!("{address} (httpPort)"), source })?;
    info!(address, "HTTP: /metrics /livez /readyz");
    Ok(Some(listener))
}

async fn run(
    server: Server,
    http: Option<(Listener, Acceptor)>,
    namesrv: Arc<Namesrv>,
    client: Client,
    to_tell: mpsc::Receiver<MinIdChange>,
    mut stopped: watch::Receiver<bool>,
) {
    let http = http.map(|(listener, tls)| {
        let namesrv = Arc::clone(&namesrv);
        let page = move |path: String| std::future::ready(super::http::page(&namesrv, &path));
        spawn(quorate_protocol::http::serve(listener, tls, page, stopped.clone()))
    });
    // Also ends when the handle is dropped.
    let shutdown = async move {
        let _ = stopped.wait_for(|stopped| *stopped).await;
    };
    let serving = server.serve(Arc::clone(&namesrv), shutdown);
    tokio::select! {
        () = serving => {}
        () = look_for_silent_brokers(&namesrv) => {}
        () = tell(client, to_tell) => {}
    }
    if let Some(http) = http {
        let _ = http.await;
    }
    info!("name server stopped");
}

/// Runs for ever.
async fn look_for_silent_brokers(namesrv: &Namesrv) {
    loop {
        let interval = namesrv.settings.current().scan_not_active_broker_interval;
        tokio::time::sleep(Duration::from_millis(interval)).await;
        namesrv.expire();
    }
}

/// Sends NOTIFY_MIN_BROKER_ID_CHANGE (905) to those whom it concerns. Whoever cannot be reached is left out: brokers ask
/// for their group from time to time anyway.
async fn tell(client: Client, mut changes: mpsc::Receiver<MinIdChange>) {
    while let Some(change) = changes.recv().await {
        info!(
            broker_name = change.broker_name,
            broker_id = change.broker_id,
            peer = change.address,
            "notifying brokers of their group's minimum broker ID"
        );
        let request = Command::request(RequestCode::NotifyMinBrokerIdChange).with_header(
            &NotifyMinBrokerIdChangeRequestHeader {
                min_broker_id: Some(change.broker_id),
                broker_name: Some(change.broker_name),
                min_broker_addr: Some(change.address),
                offline_broker_addr: change.offline_address,
                ha_broker_addr: change.ha_address,
            },
        );
        for address in &change.tell {
            if let Err(error) = client.oneway(address, request.clone(), TELL_TIMEOUT).await {
                debug!(peer = address, %error, "cannot notify a broker");
            }
        }
    }
    client.close().await;
}
