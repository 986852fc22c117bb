//! `quorate gateway`: options, startup and signals.

use std::ffi::OsString;
use std::io::{self, Write as _, stdout};
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use futures_util::future::{BoxFuture, join_all};
use quorate_base::env::{
    LogOptions, ServerSignals, announce_boot, notify_ready, raise_file_limit, report_error, spawn,
};
use quorate_config::{PROXY_BOOT_LINE, is_host, is_host_and_port, is_own_address, split_list};
use quorate_grpc::Listener;
use quorate_protocol::net;
use quorate_protocol::net::descriptors::warn_of_low_limit;
use quorate_protocol::remoting::{Server, ServerConfig};
use tokio::runtime::Builder;
use tokio::time::timeout;
use tracing::{info, warn};

use super::advertised::Advertised;
use super::budget::REQUEST_BYTES_MAX;
use super::context::{Context, Limits};
use super::directory::Directory;
use super::grpc::Relay;
use super::handover::Successor;
use super::handover::listeners::{Listeners, OpenPort};
use super::intercept::Interceptor;
use super::metrics::Probes;
use super::ports::{BLOCK_PORTS, Ports};
use super::restart::Restart;
use super::routes::Routes;
use super::security::{self, Security};
use super::session::DRAIN_TIMEOUT;

/// The size of the default port range, which has room for 32 groups.
const DEFAULT_PORTS: u16 = 512;
/// The concurrent calls of one gRPC connection. A push consumer keeps one open for each queue.
const GRPC_CALLS_MAX: usize = 1024;
/// How long the start waits for host names that the gateway can do without. The resolver warns of them before that.
const LOOKUP_WAIT: Duration = Duration::from_secs(2);

/// Run a gateway beside an application, so that its clients follow a new leader within about a second
///
/// Set the application's name server address to the gateway's --listen address, or its gRPC endpoint to
/// --grpc-port on the same host.
#[derive(Debug, Parser)]
#[command(name = "quorate gateway", bin_name = "quorate gateway")]
struct Options {
    /// Name servers of the cluster, separated by semicolons
    #[arg(
        short = 'n',
        long = "namesrvAddr",
        value_name = "HOST:PORT",
        required = true,
        value_delimiter = ';'
    )]
    name_servers: Vec<String>,
    /// Address that clients use as their name server; port 0 selects a free port
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:9876")]
    listen: String,
    /// Port for gRPC clients, on the --listen host; 0 selects a free port [default: the --listen port + 1]
    #[arg(long, value_name = "PORT")]
    grpc_port: Option<u16>,
    /// Ports for broker connections; each group uses 8 of them [default: 512 ports from the --listen port + 2]
    #[arg(long, value_name = "FIRST-LAST", value_parser = parse_range)]
    ports: Option<RangeInclusive<u16>>,
    /// Give a group the 8 ports from PORT, outside --ports; may be repeated
    #[arg(long, value_name = "GROUP=PORT", value_parser = parse_pin)]
    pin: Vec<(String, u16)>,
    /// Address at which clients reach --listen behind Docker or NAT; a different PORT shifts all ports by the
    /// same amount [default: the address to which each client connected]
    #[arg(long, value_name = "HOST[:PORT]")]
    advertise: Option<String>,
    /// How long a request waits for a leader and its response; keep it below the clients' send timeout
    #[arg(long, value_name = "MS", default_value_t = 2700, value_parser = clap::value_parser!(u64).range(100..=30_000))]
    leader_wait_ms: u64,
    /// Memory for buffered frames, beyond 512 KiB per connection; when it is full, the gateway stops reading
    #[arg(long, value_name = "MIB", default_value_t = 32, value_parser = clap::value_parser!(u16).range(1..))]
    buffer_mib: u16,
    /// Maximum number of client connections to brokers, for remoting and for gRPC each
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = clap::value_parser!(u16).range(1..))]
    connections_max: u16,
    /// Save the last routes in this file, and start with them if no name server responds
    #[arg(long, value_name = "FILE")]
    routes_file: Option<PathBuf>,
    /// Replace the gateway that runs at --listen, if any, without interrupting its clients
    #[arg(long)]
    takeover: bool,
    /// Serve /metrics, /livez and /readyz on this address
    #[arg(long, value_name = "HOST:PORT")]
    http: Option<String>,
    /// Worker threads
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..))]
    threads: u8,
    /// Also print the boot line of Apache RocketMQ's proxy
    #[arg(long, hide = true)]
    as_proxy: bool,
    #[command(flatten)]
    log: LogOptions,
    #[command(flatten)]
    security: security::Options,
}

/// Returns the parser, for completions and manual pages.
pub fn command() -> clap::Command {
    <Options as clap::CommandFactory>::command()
}

/// Runs `quorate gateway` with its arguments, the program's name first.
pub fn run_main(args: Vec<OsString>) -> ExitCode {
    let options: Options = match quorate_base::env::parse_options(args) {
        Ok(options) => options,
        Err(code) => return code,
    };
    raise_file_limit();
    options.log.start();
    warn_of_low_limit(options.connections_max.into(), "--connections-max");
    let runtime = match options.threads {
        1 => Builder::new_current_thread().enable_all().build(),
        threads => Builder::new_multi_thread().worker_threads(threads.into()).enable_all().build(),
    };
    let runtime = runtime.map_err(|error| format!("cannot start the runtime: {error}"));
    match runtime.and_then(|runtime| runtime.block_on(run(options))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            report_error(format_args!("quorate gateway: {error}"));
            ExitCode::FAILURE
        }
    }
}

/// A gateway inside another program.
pub struct Embedding {
    /// The arguments of `quorate gateway`, the program's name first.
    pub args: Vec<OsString>,
    /// Replaces the environment as the source of credentials.
    pub variables: Vec<(&'static str, String)>,
    pub interceptor: Arc<dyn Interceptor>,
    pub stop: BoxFuture<'static, ()>,
}

/// Runs a gateway on this thread until its `stop` resolves. It handles no signal and prints nothing.
pub fn embed(Embedding { args, variables, interceptor, stop }: Embedding) -> Result<(), String> {
    let options = Options::try_parse_from(args).map_err(|error| error.to_string())?;
    let variable = |name: &str| Some(variables.iter().find(|(key, _)| *key == name)?.1.clone());
    raise_file_limit();
    let runtime = Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| format!("cannot start the runtime: {error}"))?.block_on(async {
        let security = Security::load_with(&options.security, &variable)?;
        serve(options, security, Some(interceptor), stop).await
    })
}

async fn run(options: Options) -> Result<(), String> {
    let mut signals = ServerSignals::install()?;
    let security = Security::load(&options.security)?;
    let stop = async move {
        signals.stop().await;
    };
    serve(options, security, None, Box::pin(stop)).await
}

async fn serve(
    options: Options,
    security: Security,
    interceptor: Option<Arc<dyn Interceptor>>,
    stop: BoxFuture<'static, ()>,
) -> Result<(), String> {
    let buffer_bytes = usize::from(options.buffer_mib) << 20;
    let config = ServerConfig {
        connections_max: options.connections_max.into(),
        input_bytes_max: buffer_bytes,
        input_key: "--buffer-mib",
        inflight_max: 64,
        ..ServerConfig::default()
    };
    // Lookups need no credentials, so only brokers authenticate on this port, and the others get three times the usual share.
    let admission = security.admission(&config, 3 * config.connections_max);
    let own_address = async || {
        resolve(&options.listen).await.map_err(|error| cannot_listen(&options, &options.listen, &error))
    };
    let takeover = if options.takeover { Some(own_address().await?) } else { None };
    let (mut restart, listeners) = Restart::begin(takeover).await?;
    // Without a successor, probes are served until the exit, so that a load balancer does not reset the draining connections.
    let (probes, mut open_ports) = (Probes::default(), Vec::new());
    let mut serve_http = None;
    if let Some(http) = &options.http {
        let listener = resolve(http).await.and_then(|address| listeners.listen(address));
        let (listener, port) = listener.map_err(|error| cannot_listen(&options, http, &error))?;
        open_ports.push(port);
        serve_http = Some(probes.serve(listener, security.http_acceptor.clone()));
    }
    // A predecessor shares the port, and responds for as long as it serves the clients.
    if let Some(serving) = serve_http.take_if(|_| !restart.has_predecessor()) {
        spawn(serving);
    }
    let mut address = match takeover {
        Some(address) => address,
        None => own_address().await?,
    };
    let listener = listeners.listen(address);
    let (listener, port) = listener.map_err(|error| cannot_listen(&options, &options.listen, &error))?;
    open_ports.push(port);
    address.set_port(listener.local_addr().port());
    let server = Server::from_listener(listener, config)
        .with_tls(security.acceptor.clone())
        .with_admission(Some(admission));
    let first = address.port().saturating_add(2);
    let range = options.ports.clone().unwrap_or(first..=first.saturating_add(DEFAULT_PORTS - 1));
    let (advertised, name_servers) =
        tokio::try_join!(advertised(&options, address.port(), &range), name_servers(&options, address))?;
    let (grpc, grpc_port) = listen_for_grpc(&options, address, &range, &security, &listeners)?.unzip();
    open_ports.extend(grpc_port);
    let ports = Ports::new(range, options.pin.iter().cloned().collect())?;
    let limits = Limits {
        leader_wait: Duration::from_millis(options.leader_wait_ms),
        buffer_bytes,
        connections_max: options.connections_max.into(),
    };
    let context = Context::new(name_servers, advertised, security, &limits);
    let context = Arc::new(Context { interceptor, ..context });
    let directory = Arc::new(Directory::new(Arc::clone(&context), address.ip(), ports, listeners));
    // Clients may hold routes from before a restart, so the ports open first. A failure is retried and logged below.
    let _ = directory.refresh().await;
    let routes = Routes::new(Arc::clone(&context), Arc::clone(&directory));
    let saving = options.routes_file.clone().and_then(|path| routes.persist(path));
    restart.commit(address, &directory).await?;
    probes.started(Arc::clone(&context), Arc::clone(&directory));
    if let Some(serving) = serve_http {
        spawn(serving);
    }
    if let Some(listener) = &grpc {
        info!(address = %listener.local_addr(), "serving gRPC clients");
    }
    if context.interceptor.is_none() {
        // Scripts wait for this line.
        let _ = writeln!(stdout(), "The gateway boot success. address {address}");
        if options.as_proxy {
            announce_boot(PROXY_BOOT_LINE);
        }
        notify_ready();
    }
    let shutdown = async {
        tokio::select! {
            successor = restart.until_stop(&directory, stop) => {
                if let Some(successor) = successor {
                    context.successor.get_or_init(|| successor);
                    probes.stop();
                }
            }
            () = directory.keep_refreshing() => {}
        }
        drop(open_ports);
        context.stopping.send_replace(true);
    };
    let serve_grpc = async {
        if let Some(listener) = grpc {
            let relay = Arc::new(Relay::new(Arc::clone(&context), Arc::clone(&directory)));
            // systemd starts the successor only after this process has exited.
            let must_exit = async {
                relay.drained().await;
                matches!(context.successor.get(), Some(Successor::Systemd))
            };
            tokio::select! {
                () = listener.serve(Arc::clone(&relay), context.stopped()) => {}
                true = must_exit => {}
            }
        }
    };
    tokio::join!(server.serve(Arc::new(routes), shutdown), serve_grpc);
    let _ = timeout(2 * DRAIN_TIMEOUT, context.sessions.acquire_many(options.connections_max.into())).await;
    if let Some(saving) = saving {
        let _ = timeout(DRAIN_TIMEOUT, saving).await;
    }
    Ok(())
}

/// Of a name's addresses, IPv4 takes precedence.
async fn resolve(address: &str) -> io::Result<SocketAddr> {
    let found = match address.parse() {
        Ok(address) => Some(address),
        Err(_) => net::resolve_now(address).await?.into_iter().min_by_key(SocketAddr::is_ipv6),
    };
    found.ok_or_else(|| io::ErrorKind::AddrNotAvailable.into())
}

fn cannot_listen(options: &Options, address: &str, error: &io::Error) -> String {
    let remedy = match (error.kind(), options.takeover) {
        (io::ErrorKind::AddrInUse, false) => {
            "; choose another port, or add --takeover to replace a running gateway"
        }
        (io::ErrorKind::AddrInUse, true) => {
            "; no gateway with this --listen address offers a takeover; if systemd runs it, use systemctl restart"
        }
        _ => "",
    };
    format!("cannot listen on {address}: {error}{remedy}")
}

/// Binds the gRPC port. Without --grpc-port, a gateway whose default port has another use serves only remoting.
fn listen_for_grpc(
    options: &Options,
    own: SocketAddr,
    range: &RangeInclusive<u16>,
    security: &Security,
    listeners: &Listeners,
) -> Result<Option<(Listener, OpenPort)>, String> {
    let port = options.grpc_port.unwrap_or(own.port().wrapping_add(1));
    let is_pinned = |(_, first): &(String, u16)| port.checked_sub(*first).is_some_and(|at| at < BLOCK_PORTS);
    let defaults = ServerConfig::default();
    let config = ServerConfig {
        connections_max: options.connections_max.into(),
        input_bytes_max: defaults.frame_bytes_max.max(usize::from(options.buffer_mib) << 20),
        input_key: "--buffer-mib",
        inflight_max: GRPC_CALLS_MAX,
        drain: DRAIN_TIMEOUT,
        ..defaults
    };
    let admission = security.admission(&config, config.connections_max);
    let bound =
        match options.grpc_port.is_none() && (range.contains(&port) || options.pin.iter().any(is_pinned)) {
            true => Err("it belongs to --ports or --pin".to_owned()),
            false => listeners.listen(SocketAddr::new(own.ip(), port)).map_err(|error| error.to_string()),
        };
    match bound {
        Ok((listener, port)) => {
            let server = Server::from_listener(listener, config).with_admission(Some(admission));
            let listener = Listener::new(server, security.grpc_acceptor.clone());
            Ok(Some((listener.queueing(REQUEST_BYTES_MAX), port)))
        }
        Err(error) if options.grpc_port.is_some() => {
            Err(format!("cannot listen on --grpc-port {port}: {error}"))
        }
        Err(error) => {
            warn!(port, %error, "not serving gRPC, because its default port is unavailable; set --grpc-port");
            Ok(None)
        }
    }
}

/// Returns the addresses in `-n`, none of which may be the gateway itself.
async fn name_servers(options: &Options, own: SocketAddr) -> Result<Vec<String>, String> {
    let addresses: Vec<_> =
        options.name_servers.iter().flat_map(|list| split_list(list)).map(str::to_owned).collect();
    if addresses.is_empty() {
        return Err("-n: expected at least one name server".into());
    }
    if let Some(address) = addresses.iter().find(|address| !is_host_and_port(address)) {
        return Err(format!("-n {address:?}: expected HOST:PORT"));
    }
    let is_own = |found: &SocketAddr| {
        let is_any_own =
            own.ip().is_unspecified() && (found.ip().is_loopback() || is_own_address(found.ip()));
        found.port() == own.port() && (found.ip() == own.ip() || is_any_own)
    };
    let lookups = join_all(addresses.iter().map(|address| timeout(LOOKUP_WAIT, net::resolve_now(address))));
    for (address, found) in addresses.iter().zip(lookups.await) {
        if matches!(found, Ok(Ok(found)) if found.iter().any(is_own)) {
            return Err(format!(
                "-n {address} is this gateway's --listen address; give the cluster's name servers"
            ));
        }
    }
    Ok(addresses)
}

async fn advertised(
    options: &Options,
    own_port: u16,
    range: &RangeInclusive<u16>,
) -> Result<Advertised, String> {
    let Some(text) = &options.advertise else { return Ok(Advertised::default()) };
    let invalid =
        || format!("--advertise {text:?}: expected HOST or HOST:PORT, with brackets around an IPv6 address");
    let (host, port) = match text.rsplit_once(':').filter(|_| !text.ends_with(']')) {
        Some((host, port)) => (host, port.parse::<u16>().map_err(|_| invalid())?),
        None => (text.as_str(), own_port),
    };
    if !is_host(host) || (host.contains(':') && !host.starts_with('[')) {
        return Err(invalid());
    }
    let port_shift = i32::from(port) - i32::from(own_port);
    let mut ports =
        [*range.start(), *range.end()].into_iter().chain(options.pin.iter().map(|(_, port)| *port));
    if ports.any(|port| !(1..=i32::from(u16::MAX)).contains(&(i32::from(port) + port_shift))) {
        return Err(format!("--advertise {text}: the shifted broker ports are not between 1 and 65535"));
    }
    let advertised = Advertised {
        host: Some(host.to_owned()),
        port_shift: port.wrapping_sub(own_port),
        ..Advertised::default()
    };
    let _ = timeout(LOOKUP_WAIT, advertised.look_up()).await;
    spawn(advertised.clone().keep_looking_up());
    Ok(advertised)
}

fn parse_range(text: &str) -> Result<RangeInclusive<u16>, &'static str> {
    let range = text.split_once('-').and_then(|(first, last)| Some(first.parse().ok()?..=last.parse().ok()?));
    range.ok_or("expected two ports, such as 10000-10511")
}

fn parse_pin(text: &str) -> Result<(String, u16), &'static str> {
    let pin = text.rsplit_once('=').and_then(|(group, port)| Some((group.to_owned(), port.parse().ok()?)));
    pin.ok_or("expected a group and a port, such as broker-a=11000")
}
