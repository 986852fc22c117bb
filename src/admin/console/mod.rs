//! `quorate console`: a web console and a JSON API. It is an ordinary client of the name servers and brokers.
//!
//! A request passes `guard` (Host and Origin), then `api` (the session cookie), which finds the caller in
//! `identity` and runs one operation of `routes`. `web/` holds the pages, which use only the API.

mod api;
mod assets;
mod cache;
mod call;
mod change;
mod cluster;
mod dead_letters;
mod doctor;
mod error;
mod explain;
mod group_config;
mod groups;
mod guard;
mod identity;
mod listing;
mod lite;
mod maintenance;
mod messages;
mod quotas;
mod routes;
mod sign_in_queue;
mod tables;
mod topic_config;
mod topics;
mod users;

use std::ffi::OsString;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context, Result};
use clap::Parser;
use hyper_util::service::TowerToHyperService;
use quorate_base::env::{Clock, Disk, spawn, start_logging};
use quorate_config::{KeyFiles, TlsConfig, TlsMode};
use quorate_protocol::remoting::ClientSecurity;
use quorate_protocol::tls::Acceptor;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tracing::warn;

use self::guard::Guard;
use self::identity::Identities;
use super::chaos::Journal;
use super::client::Session;
use super::program::{AccessOptions, run_program, say};

/// Next to the gateway's default port, and outside the ranges of brokers and gateways.
pub(super) const DEFAULT_PORT: u16 = 6875;
/// A browser opens up to six connections.
const CONNECTIONS_MAX: usize = 512;
const CREDENTIALS_FILE_HELP: &str = "YAML file with tls.* keys for connections to the cluster. Its credentials are ignored: each user signs in";

/// Run a web console and a JSON API for a cluster
#[derive(Debug, Parser)]
#[command(name = "quorate console", bin_name = "quorate console")]
#[command(mut_arg("credentials_file", |arg| arg.help(CREDENTIALS_FILE_HELP)))]
struct Options {
    /// Name server addresses [default: $NAMESRV_ADDR]
    #[arg(short = 'n', long = "namesrvAddr", value_name = "HOST:PORT;HOST:PORT")]
    namesrv: Option<String>,
    /// Address to listen on [default: 127.0.0.1:6875, or a free port if that one is taken]
    #[arg(short = 'l', long, value_name = "IP:PORT")]
    listen: Option<SocketAddr>,
    /// Host name under which browsers reach the console; repeatable. IP addresses and localhost are always allowed
    #[arg(long = "allow-host", value_name = "NAME", value_parser = host_name)]
    host_names: Vec<String>,
    /// Serve HTTPS with this PEM certificate chain, which is reloaded when it changes
    #[arg(long, value_name = "FILE", requires = "https_key")]
    https_cert: Option<PathBuf>,
    /// PEM private key of --https-cert
    #[arg(long, value_name = "FILE", requires = "https_cert")]
    https_key: Option<PathBuf>,
    /// Reject every action, so that visitors can only view the cluster and its messages
    #[arg(long)]
    read_only: bool,
    #[command(flatten)]
    access: AccessOptions,
}

fn host_name(text: &str) -> Result<String, &'static str> {
    let is_name = !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c));
    is_name.then(|| text.to_owned()).ok_or("expected a host name without a scheme, port or wildcard")
}

/// Returns the parser, for completions and manual pages.
pub fn command() -> clap::Command {
    <Options as clap::CommandFactory>::command()
}

/// Runs `quorate console` with its arguments, the program's name first.
pub fn main(args: Vec<OsString>) -> ExitCode {
    run_program(args, async |options| run(options).await.map(|()| true))
}

async fn run(options: Options) -> Result<()> {
    start_logging();
    let namesrv = options.namesrv.or_else(|| std::env::var("NAMESRV_ADDR").ok()).unwrap_or_default();
    let session = Session::new(&namesrv).with_security(options.access.load()?);
    let mut signals = quorate_base::env::ServerSignals::install().map_err(anyhow::Error::msg)?;
    let listener = match options.listen {
        Some(address) => TcpListener::bind(address).await.with_context(|| format!("listen on {address}"))?,
        None => listen_locally(DEFAULT_PORT).await?,
    };
    let https = options.https_cert.zip(options.https_key);
    let https = https.map(|(certificate, key)| KeyFiles { certificate, key, password: None });
    if https.is_none() && !listener.local_addr()?.ip().is_loopback() {
        warn!(
            "the console accepts remote connections without TLS, so passwords and messages are not encrypted; \
             use --https-cert and --https-key"
        );
    }
    let settings =
        Settings { host_names: options.host_names, https, is_read_only: options.read_only, journal: None };
    let console = Console::start(listener, &session, settings)?;
    say(&format!("Quorate console is at {}", console.url()))?;
    quorate_base::env::notify_ready();
    signals.stop().await;
    console.stop().await;
    Ok(())
}

/// Listens on a loopback port: the preferred one, or any if that is taken.
pub(super) async fn listen_locally(preferred_port: u16) -> Result<TcpListener> {
    let addresses = [preferred_port, 0].map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    TcpListener::bind(&addresses[..]).await.context("listen on a loopback port for the console")
}

#[derive(Default)]
pub(super) struct Settings {
    host_names: Vec<String>,
    https: Option<KeyFiles>,
    is_read_only: bool,
    journal: Option<Arc<Journal>>,
}

impl Settings {
    /// The cluster page shows the journal's faults.
    pub(super) fn with_journal(journal: Option<Arc<Journal>>) -> Self {
        Self { journal, ..Self::default() }
    }
}

/// A running console. Dropping it stops the server.
pub(super) struct Console {
    url: String,
    stop: watch::Sender<bool>,
    server: JoinHandle<()>,
}

impl Console {
    /// Serves the cluster that `session` reaches. The console does not use the credentials of `session`.
    pub(super) fn start(listener: TcpListener, session: &Session, settings: Settings) -> Result<Self> {
        let Settings { host_names, https, is_read_only, journal } = settings;
        let name_servers = session.name_servers()?.to_vec();
        let is_tls = https.is_some();
        let http_mode = if is_tls { TlsMode::Enforcing } else { TlsMode::Disabled };
        let tls = TlsConfig { http_mode, server_identity: https, ..TlsConfig::default() };
        let acceptor = Acceptor::for_http(&tls, &Disk::real())?;
        let address = listener.local_addr()?;
        let (stop, stopped) = watch::channel(false);
        let anonymous = ClientSecurity { credentials: None, ..session.security().clone() };
        let (identities, guard) = (
            Identities::new(session.with_security(anonymous), Clock::system()),
            Guard { host_names, is_tls, is_read_only },
        );
        let router = api::router(identities, name_servers, address.port(), guard, journal, stopped.clone());
        let service = TowerToHyperService::new(router);
        let server = spawn(quorate_protocol::http::serve_service(
            listener,
            acceptor,
            CONNECTIONS_MAX,
            service,
            stopped,
        ));
        let host = if address.ip().is_unspecified() {
            format!("localhost:{}", address.port())
        } else {
            address.to_string()
        };
        Ok(Self { url: format!("{}://{host}/", if is_tls { "https" } else { "http" }), stop, server })
    }

    pub(super) fn url(&self) -> &str {
        &self.url
    }

    pub(super) async fn stop(self) {
        self.stop.send_replace(true);
        let _ = self.server.await;
    }
}
