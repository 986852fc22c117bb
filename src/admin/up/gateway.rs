//! The gateway of `quorate up`. It starts last and on a free port, so it takes no port from the cluster.

use std::io::{self, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use tokio::time::sleep;

use super::child::Child;
use super::embedded::Embedded;
use super::options::{DEFAULT_NAMESRV_PORT, Options};
use super::plan::Plan;
use crate::chaos::Journal;

/// The gateway's port beside a name server on the default port. It is far from the ports of any further cluster.
const DEFAULT_PORT: u16 = 6876;
const POLL: Duration = Duration::from_millis(50);
const RESTART_AFTER: Duration = Duration::from_secs(2);
const STOP_WITHIN: Duration = Duration::from_secs(10);
/// Another process may take a free port before the gateway binds it.
const START_ATTEMPTS: u32 = 3;

pub(super) struct Gateway {
    server: Server,
    ports: Ports,
    /// The host in its addresses.
    host: String,
}

enum Server {
    Child(Box<Child>),
    Embedded(Embedded),
}

impl Server {
    async fn ended(&mut self) -> String {
        match self {
            Self::Child(child) => child.ended().await.report(),
            Self::Embedded(embedded) => embedded.ended().await,
        }
    }

    fn pid(&self) -> u32 {
        match self {
            Self::Child(child) => child.pid(),
            Self::Embedded(_) => std::process::id(),
        }
    }
}

#[derive(Clone, Copy)]
struct Ports {
    listen: u16,
    grpc: u16,
}

impl Gateway {
    /// Starts a gateway for a running cluster, and waits until it responds.
    pub(super) async fn start(
        options: &Options,
        plan: &Plan,
        journal: Option<&Arc<Journal>>,
    ) -> Result<Self> {
        let mut attempt = 1;
        loop {
            match Self::start_on(choose_ports(options)?, options, plan, journal).await {
                Err(_) if attempt < START_ATTEMPTS => attempt += 1,
                started => return started,
            }
        }
    }

    async fn start_on(
        ports: Ports,
        options: &Options,
        plan: &Plan,
        journal: Option<&Arc<Journal>>,
    ) -> Result<Self> {
        let listen = format!("{}:{}", options.host, ports.listen);
        let mut program = plan.gateway_program(&listen);
        program.args.push(format!("--grpc-port={}", ports.grpc).into());
        let mut server = match journal {
            Some(journal) => Server::Embedded(Embedded::start(program, Arc::clone(journal))?),
            None => Server::Child(Box::new(Child::start(program)?)),
        };
        let host = options.local_host().to_string();
        let session = plan.session(&format!("{host}:{}", ports.listen));
        let responds = async {
            while session.cluster_info().await.is_err() {
                sleep(POLL).await;
            }
        };
        tokio::select! {
            () = responds => Ok(Self { server, ports, host }),
            end = server.ended() => bail!("the {end}"),
        }
    }

    /// Returns its addresses for remoting and gRPC clients.
    pub(super) fn addresses(&self) -> [String; 2] {
        [self.ports.listen, self.ports.grpc].map(|port| format!("{}:{port}", self.host))
    }

    /// Returns its lines of the startup report.
    pub(super) fn report(&self) -> String {
        let [address, grpc] = self.addresses();
        format!(
            "  gateway      {address:<22} pid {pid}  (set NAMESRV_ADDR to this for fast failover)\n\
             \x20 gateway gRPC {grpc:<22} (use this endpoint for fast failover)\n",
            pid = self.server.pid()
        )
    }

    /// Restarts its process whenever that exits. Returns only an error.
    pub(super) async fn keep(&mut self, options: &Options, plan: &Plan) -> Result<()> {
        let complain =
            |text: &str| writeln!(io::stderr(), "quorate up: {text}").context("write to the terminal");
        loop {
            let Server::Child(child) = &mut self.server else { bail!("the {}", self.server.ended().await) };
            let end = child.ended().await;
            complain(&format!("the {}; restarting in {} s", end.how, RESTART_AFTER.as_secs()))?;
            sleep(RESTART_AFTER).await;
            match Self::start_on(self.ports, options, plan, None).await {
                Ok(gateway) => *self = gateway,
                Err(error) => {
                    complain(&format!("continuing without a gateway: {error:#}"))?;
                    return std::future::pending().await;
                }
            }
            plan.say(&format!("gateway restarted, pid {}", self.server.pid()))?;
        }
    }

    pub(super) async fn stop(self) -> Result<()> {
        match self.server {
            Server::Child(child) => child.stop(STOP_WITHIN).await,
            Server::Embedded(_) => Ok(()),
        }
    }
}

/// Only the cluster with the default name server port gets a fixed port. Any other fixed port could belong to the next `quorate up`.
fn choose_ports(options: &Options) -> Result<Ports> {
    let bind = |port| TcpListener::bind((options.host.as_str(), port))?.local_addr();
    let free = |preferred| {
        let address = bind(preferred).or_else(|_| bind(0)).context("find a free port for the gateway");
        address.map(|address| address.port())
    };
    let is_default = options.namesrv_port() == DEFAULT_NAMESRV_PORT && options.gateway_port.is_none();
    let listen = match options.gateway_port {
        Some(port @ 1..) => port,
        _ => free(if is_default { DEFAULT_PORT } else { 0 })?,
    };
    Ok(Ports { listen, grpc: free(listen.wrapping_add(1))? })
}
