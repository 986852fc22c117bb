//! The gateway's TLS settings, and the credentials for its own requests.
//!
//! Client requests keep their own signatures. The gateway never signs one, so it lends its permissions to nobody.

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Mutex;

use ipnet::IpNet;
use quorate_auth::credentials_file::CredentialsFile;
use quorate_base::env::{Disk, LogOnce, lock};
use quorate_client::{Error, Request, Response};
use quorate_config::{JvmOptions, Networks, Origin, TlsConfig, parse_network};
use quorate_protocol::remoting::admission::Admission;
use quorate_protocol::remoting::anonymous::AnonymousBudget;
use quorate_protocol::remoting::body::RaftStatus;
use quorate_protocol::remoting::connection_check::is_denial;
use quorate_protocol::remoting::signature::Credentials;
use quorate_protocol::remoting::{CallError, Client, ClientSecurity, ServerConfig};
use quorate_protocol::tls::{Acceptor, Connector, Stream};
use tokio::net::TcpStream;
use tracing::warn;

#[derive(Debug, Default, clap::Args)]
#[group(skip)]
pub(super) struct Options {
    /// YAML file with the accessKey and secretKey for the gateway's own probes, and optional tls.* keys
    /// [default: $ROCKETMQ_ACCESS_KEY and $ROCKETMQ_SECRET_KEY, or $QUORATE_CREDENTIALS_FILE]
    #[arg(long, alias = "credentialsFile", value_name = "FILE")]
    credentials_file: Option<PathBuf>,
    /// Accept a PROXY header only from this address or CIDR block; may be repeated [default: from loopback, or
    /// from no one if the gateway has credentials]
    #[arg(long, value_name = "CIDR", value_parser = parse_proxy)]
    trusted_proxy: Vec<IpNet>,
    /// TLS settings, such as tls.server.mode=enforcing or tls.config.file=FILE
    #[arg(value_name = "tls.KEY=VALUE")]
    tls: Vec<String>,
}

#[derive(Debug)]
pub(super) struct Security {
    pub(super) acceptor: Acceptor,
    pub(super) grpc_acceptor: Acceptor,
    pub(super) http_acceptor: Acceptor,
    /// `None` with `tls.enable=false`.
    connector: Option<Connector>,
    /// Whether the connections for plaintext clients use TLS too.
    encrypts_all: bool,
    credentials: Option<Credentials>,
    /// The peers whose PROXY header is believed.
    proxies: Networks,
    handshake_failures: Mutex<LogOnce>,
}

impl Security {
    pub(super) fn load(options: &Options) -> Result<Self, String> {
        Self::load_with(options, &|name| std::env::var(name).ok().filter(|value| !value.is_empty()))
    }

    /// `variable` reads the environment.
    pub(super) fn load_with(
        options: &Options,
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Self, String> {
        let disk = Disk::real();
        let file = CredentialsFile::load(options.credentials_file.as_deref(), None, variable, &disk);
        let CredentialsFile { credentials, tls: mut keys } = file.map_err(|error| format!("{error:#}"))?;
        for text in &options.tls {
            let (key, value) =
                text.split_once('=').ok_or_else(|| format!("{text:?}: expected tls.KEY=VALUE"))?;
            keys.push((key.to_owned(), value.to_owned(), Origin::CommandLine));
        }
        let config =
            TlsConfig::load(&JvmOptions::of_process(), keys, &disk).map_err(|error| error.to_string())?;
        for warning in &config.warnings {
            warn!("{warning}");
        }
        let failed = |error| format!("TLS: {error}");
        let connector = (config.enable != Some(false)).then(|| Connector::new(&config, &disk));
        let proxies = match options.trusted_proxy.is_empty() && credentials.is_none() {
            true => Networks::parse("127.0.0.0/8,::1")?,
            false => Networks(options.trusted_proxy.clone()),
        };
        Ok(Self {
            acceptor: Acceptor::new(&config, &disk).map_err(failed)?,
            grpc_acceptor: Acceptor::for_grpc(&config, &disk).map_err(failed)?,
            http_acceptor: Acceptor::for_http(&config, &disk).map_err(failed)?,
            connector: connector.transpose().map_err(failed)?,
            encrypts_all: config.is_client_enabled(),
            credentials,
            proxies,
            handshake_failures: Mutex::default(),
        })
    }

    /// Returns the connector for a client's traffic. What arrives encrypted leaves encrypted, unless `tls.enable=false`.
    fn connector(&self, is_client_tls: bool) -> Option<&Connector> {
        self.connector.as_ref().filter(|_| is_client_tls || self.encrypts_all)
    }

    /// Starts TLS on a client's connection to a broker, if that needs it.
    pub(super) async fn connect(
        &self,
        address: &str,
        socket: TcpStream,
        is_client_tls: bool,
    ) -> io::Result<Stream> {
        let Some(connector) = self.connector(is_client_tls) else { return Ok(Stream::Plain(socket)) };
        let stream = connector.connect(address, socket).await;
        // Probes may be plaintext, and would then not notice this.
        lock(&self.handshake_failures).ok_or_log(stream.as_ref(), |error| {
            warn!(?address, %error, "cannot relay to a broker over TLS");
        });
        stream
    }

    /// Returns a client that signs nothing.
    pub(super) fn relay_client(&self, is_client_tls: bool) -> Client {
        ClientSecurity { credentials: None, tls: self.connector(is_client_tls).cloned() }.client()
    }

    /// Signs a request of the gateway itself.
    pub(super) fn signed<R>(&self, request: Request<R>) -> Request<R> {
        request.signed(self.credentials.as_ref())
    }

    /// Brokers apply protected mode and source address rules to the address that the gateway passes on, so a client must not choose it.
    pub(super) fn trusts_proxy(&self, peer: IpAddr) -> bool {
        self.proxies.contains(peer)
    }

    /// A gateway needs credentials for brokers that require authentication.
    pub(super) fn has_credentials(&self) -> bool {
        self.credentials.is_some()
    }

    /// Returns the rule of [`Security::trusts_proxy`] and the limits of unauthenticated connections, for a server. Their number is a
    /// share of `connections`.
    pub(super) fn admission(&self, server: &ServerConfig, connections: usize) -> Admission {
        let budget = AnonymousBudget::new(server.frame_bytes_max, server.input_bytes_max)
            .raised_by(server.input_key)
            .with_share_of(connections);
        Admission { proxies: self.proxies.clone(), budget: self.has_credentials().then_some(budget) }
    }

    /// Returns the cause and the remedy if a probe failed because of the gateway's credentials or TLS settings.
    pub(super) fn rejection(
        &self,
        address: &str,
        probe: &Result<Response<RaftStatus>, Error>,
    ) -> Option<String> {
        match probe {
            Err(Error::NotSent(CallError::Connect { source, .. }))
                if source.kind() == io::ErrorKind::InvalidData =>
            {
                Some(format!("cannot connect to broker {address:?}: {source}"))
            }
            Ok(Response { frame: response, .. }) if is_denial(response) => {
                let remedy = match &self.credentials {
                    None => "it has no credentials; set --credentials-file, or ROCKETMQ_ACCESS_KEY and ROCKETMQ_SECRET_KEY".into(),
                    Some(Credentials { access_key, .. }) => format!(
                        "check the secret of user {access_key:?}, and grant it Get on the cluster ({:?})",
                        response.remark.as_deref().unwrap_or_default()
                    ),
                };
                Some(format!(
                    "broker {address:?} requires authentication and rejects the gateway's probes, so the gateway \
                     cannot follow a failover: {remedy}"
                ))
            }
            _ => None,
        }
    }
}

fn parse_proxy(text: &str) -> Result<IpNet, &'static str> {
    parse_network(text).ok_or("expected an IP address or a CIDR block, such as 10.0.0.0/8")
}
