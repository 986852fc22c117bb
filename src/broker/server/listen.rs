//! Binds the broker's ports.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Once;
use std::time::Duration;

use quorate_auth::audit::warn_if_exposed;
use quorate_config::BrokerConfig;
use quorate_protocol::net::{self, Listener};
use quorate_protocol::remoting::admission::Admission;
use quorate_protocol::remoting::anonymous::AnonymousBudget;
use quorate_protocol::remoting::{Server, ServerConfig};
use tokio::time::Instant;
use tracing::warn;

use super::error::StartError;

/// How long clients may wait for the store to open. After that they should try another master, and the requests that they have
/// abandoned must not be executed later.
pub(super) const OPENS_SOON: Duration = Duration::from_secs(1);
/// How long to wait for a port that another process took while it was closed.
const PORT_WAIT: Duration = Duration::from_secs(5);
const PORT_POLL: Duration = Duration::from_millis(50);

/// The two remoting ports and the gRPC port.
type Servers = ([Server; 2], Option<Server>);

/// Resolves `brokerIP1` or another name of this broker.
pub(super) async fn look_up(name: &str, port: u16) -> Result<SocketAddr, StartError> {
    let found = own_address(name, port).await;
    found.map_err(|error| StartError::Address { name: name.to_owned(), reason: error.to_string() })
}

/// Resolves a host name, preferring IPv4 as Java does.
pub(super) async fn own_address(name: &str, port: u16) -> io::Result<SocketAddr> {
    // Java puts IPv6 addresses in brackets.
    let address = net::join(name.trim_start_matches('[').trim_end_matches(']'), port);
    let first = |all: Vec<SocketAddr>| all.into_iter().min_by_key(SocketAddr::is_ipv6);
    // A saved address that this machine no longer has must not be advertised.
    if let Some(own) = first(net::resolve(&address).await?).filter(|own| net::is_own(own.ip())) {
        return Ok(own);
    }
    first(net::resolve_now(&address).await?)
        .ok_or_else(|| io::Error::other("the lookup returned no addresses"))
}

/// Resolves `advertisedAddress`. A name that only clients can resolve does not prevent the start.
pub(super) async fn look_up_advertised(config: &BrokerConfig) -> Option<SocketAddr> {
    let (host, port) = config.advertised_address.rsplit_once(':')?;
    let found = look_up(host, port.parse().ok()?).await;
    found
        .inspect_err(|error| {
            warn!(%error, "cannot resolve advertisedAddress; offset message IDs will contain brokerIP1");
        })
        .ok()
}

pub(super) async fn listen(config: &BrokerConfig, port: u16) -> Result<Server, StartError> {
    let address = net::join(&config.bind_address, port);
    // JSON escapes can make the header of a message six times as long.
    let message_frame = config.max_message_size as usize + (1 << 20);
    let limits = ServerConfig {
        frame_bytes_max: ServerConfig::default().frame_bytes_max.max(message_frame),
        input_bytes_max: config.input_bytes_max.max(message_frame),
        connections_max: config.connections_max,
        inflight_max: config.requests_in_flight_max,
        idle: ServerConfig::idle_of(config.server_channel_max_idle_time_seconds),
        ..ServerConfig::default()
    };
    let budget =
        AnonymousBudget::new(message_frame, limits.input_bytes_max).with_share_of(config.connections_max);
    let admission = config.authenticates().then(|| Admission {
        proxies: config.trusted_proxy_networks(),
        budget: (!config.auth_audit_only).then_some(budget),
    });
    let server = Server::listen(address.as_str(), limits)
        .await
        .map_err(|source| StartError::Listen { address, source })?;
    if admission.is_none() {
        static WARNED: Once = Once::new();
        warn_if_exposed(
            &WARNED,
            server.local_addr(),
            "anyone who reaches this broker can send and consume messages",
        );
    }
    Ok(server.with_admission(admission))
}

/// Binds `grpcServerPort`, if it is set.
pub(super) async fn listen_for_grpc(config: &BrokerConfig) -> Result<Option<Server>, StartError> {
    if config.grpc_server_port == 0 {
        return Ok(None);
    }
    match listen(config, config.grpc_server_port).await {
        Err(StartError::Listen { address, source }) => {
            Err(StartError::Listen { address: format!("{address} (grpcServerPort)"), source })
        }
        server => server.map(Some),
    }
}

/// Binds `remotingListenPort`, if it is set. Many programs use its default, so a conflict does not prevent the start.
pub(super) async fn listen_as_proxy(config: &BrokerConfig) -> Option<Server> {
    let port = Some(config.remoting_listen_port).filter(|port| *port != 0)?;
    let log = |error: &StartError| {
        warn!(%error, "not serving remotingListenPort; set it to a free port, or to 0 if no client uses it");
    };
    listen(config, port).await.inspect_err(log).ok()
}

/// Binds `haListenPort`.
pub(super) async fn listen_for_slaves(config: &BrokerConfig) -> Result<Listener, StartError> {
    let address = net::join(&config.bind_address, config.ha_listen_port);
    let listener = Listener::bind(&address).await;
    listener.map_err(|source| StartError::Listen { address: format!("{address} (haListenPort)"), source })
}

/// Waits for the store to open, and closes the ports meanwhile if that takes long. They are bound first so that a conflict is
/// reported at once. A Raft replica keeps them open.
pub(super) async fn open_behind<T>(
    servers: Servers,
    config: &BrokerConfig,
    opening: impl Future<Output = Result<T, StartError>>,
) -> Result<(T, Servers), StartError> {
    let mut opening = pin!(opening);
    if config.enable_dleger_commit_log {
        return Ok((opening.await?, servers));
    }
    if let Ok(opened) = tokio::time::timeout(OPENS_SOON, &mut opening).await {
        return Ok((opened?, servers));
    }
    // Dropping the servers closes their pending connections.
    let ports = servers.0.map(|server| server.local_addr().port());
    drop(servers.1);
    let opened = opening.await?;
    Ok((opened, listen_again(config, ports).await?))
}

/// Like [`listen`], but waits for ports that are in use, so that a brief conflict does not waste a long recovery. Binds all or
/// none, because connections to the first would not be served meanwhile.
async fn listen_again(config: &BrokerConfig, [port, fast_port]: [u16; 2]) -> Result<Servers, StartError> {
    let until = Instant::now() + PORT_WAIT;
    loop {
        let all = async {
            let remoting = [listen(config, port).await?, listen(config, fast_port).await?];
            Ok((remoting, listen_for_grpc(config).await?))
        };
        match all.await {
            Err(StartError::Listen { source, .. })
                if source.kind() == io::ErrorKind::AddrInUse && Instant::now() < until =>
            {
                tokio::time::sleep(PORT_POLL).await;
            }
            listening => return listening,
        }
    }
}
