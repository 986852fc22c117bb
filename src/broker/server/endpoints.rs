//! Opens the HTTP ports of a broker process.
//!
//! `metricsExporterType=PROM` opens `metricsPromExporterPort`, as in Apache RocketMQ, and `healthPort` opens another port with the same
//! paths. Brokers of one process share a port if they name the same one. The ports open before the stores do, so that liveness
//! probes pass during a long recovery or a DNS outage.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};

use futures_util::future::try_join_all;
use quorate_base::env::{Disk, spawn, spawn_blocking};
use quorate_config::{BrokerConfig, TlsConfig, is_any_host};
use quorate_protocol::http;
use quorate_protocol::net::{self, Listener};
use quorate_protocol::tls::Acceptor;
use quorate_store::RecoveryProgress;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tracing::{info, warn};

use super::error::{StartError, tls_failed};
use super::listen::own_address;
use super::running::Running;
use crate::api::http::{Member, Site, State};
use crate::cluster::saved_addresses;
use crate::manage::metrics;

/// The HTTP ports of a process.
#[derive(Debug)]
pub struct Endpoints {
    members: Vec<Arc<Member>>,
    addresses: Vec<SocketAddr>,
    servers: Vec<JoinHandle<()>>,
    stop: watch::Sender<bool>,
}

/// A configured port and the brokers that share it.
#[derive(Debug, PartialEq, Eq)]
struct Wanted {
    host: String,
    port: u16,
    members: Vec<usize>,
}

impl Endpoints {
    /// Opens the configured ports. By default there are none.
    pub async fn open(configs: &[&BrokerConfig]) -> Result<Self, StartError> {
        Self::open_with_tls(configs, &vec![&TlsConfig::default(); configs.len()]).await
    }

    /// Like [`Endpoints::open`], with the TLS settings of each broker.
    pub(super) async fn open_with_tls(
        configs: &[&BrokerConfig],
        tls: &[&TlsConfig],
    ) -> Result<Self, StartError> {
        let members: Vec<_> = configs
            .iter()
            .map(|config| {
                Arc::new(Member {
                    name: config.broker_name.clone(),
                    exports: exports(config),
                    samples_max: config.metrics_otel_cardinality_limit,
                    labels: metrics::labels(config),
                    recovery: Arc::default(),
                    state: Mutex::new(State::Starting),
                })
            })
            .collect();
        for config in
            configs.iter().filter(|config| !["DISABLE", "PROM"].contains(&&*config.metrics_exporter_type))
        {
            warn!(
                broker_name = config.broker_name,
                "metricsExporterType={} is not supported, so no metrics are exported; use PROM",
                config.metrics_exporter_type
            );
        }
        let (stop, stopping) = watch::channel(false);
        // Each port serves as soon as it is bound, so the lookup of one host delays no other port.
        let (all, stopping) = (&members, &stopping);
        let open = |wanted: Wanted| async move {
            let acceptor = acceptor(&wanted, tls)?;
            let listener = bind(&wanted, configs[wanted.members[0]]).await;
            let listener = listener.map_err(|source| StartError::Listen {
                address: net::join(&wanted.host, wanted.port),
                source,
            })?;
            let local = listener.local_addr();
            let members = wanted.members.iter().map(|member| Arc::clone(&all[*member]));
            let site = Arc::new(Site { members: members.collect(), scraping: Arc::default() });
            info!(address = %local, "HTTP: /metrics /livez /readyz /leaderz");
            let page = move |path| Arc::clone(&site).page(path);
            Ok::<_, StartError>((local, spawn(http::serve(listener, acceptor, page, stopping.clone()))))
        };
        let (addresses, servers) =
            try_join_all(wanted(configs).into_iter().map(open)).await?.into_iter().unzip();
        Ok(Self { members, addresses, servers, stop })
    }

    /// Loads the certificates of the configured ports, without binding them.
    pub(super) fn check(configs: &[&BrokerConfig], tls: &[&TlsConfig]) -> Result<(), StartError> {
        wanted(configs).iter().try_for_each(|wanted| acceptor(wanted, tls).map(drop))
    }

    /// Returns the bound addresses.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Returns where the broker at `index` reports the progress of its recovery.
    pub(super) fn recovery(&self, index: usize) -> Arc<RecoveryProgress> {
        Arc::clone(&self.members[index].recovery)
    }

    /// Records that the broker at `index` has started.
    pub fn started(&self, index: usize, broker: &Running) {
        if self.members[index].exports {
            broker.broker.stats.requests.enable();
        }
        self.members[index].set(State::Running(Arc::clone(&broker.broker)));
    }

    /// Records why the broker at `index` did not start.
    pub fn refused(&self, index: usize, reason: String) {
        self.members[index].set(State::Refused(reason));
    }

    /// Records that its group has removed the replica at `index`.
    pub(super) fn removed(&self, index: usize) {
        self.members[index].set(State::Removed);
    }

    /// Records that the brokers are stopping, so that readiness probes fail.
    pub fn stopping(&self) {
        for member in &self.members {
            member.set(State::Stopping);
        }
    }

    /// Closes the ports.
    pub async fn close(self) {
        self.stop.send_replace(true);
        for server in self.servers {
            let _ = server.await;
        }
    }
}

/// During a DNS outage, a host name has the address that the store has saved.
async fn bind(wanted: &Wanted, config: &BrokerConfig) -> io::Result<Listener> {
    if wanted.host.parse::<IpAddr>().is_err() {
        let config = config.clone();
        spawn_blocking(move || saved_addresses::restore(&config, &Disk::real())).await?;
    }
    Listener::bind(&own_address(&wanted.host, wanted.port).await?.to_string()).await
}

/// A shared port presents the certificate of its first broker.
fn acceptor(wanted: &Wanted, tls: &[&TlsConfig]) -> Result<Acceptor, StartError> {
    let first = tls[wanted.members[0]];
    let policy = |config: &TlsConfig| (config.http_mode, config.http_client_auth);
    if wanted.members.iter().any(|member| policy(tls[*member]) != policy(first)) {
        return Err(StartError::Unsupported(format!(
            "the brokers that share HTTP port {} have different tls.http settings; use the same settings or \
             separate ports",
            wanted.port
        )));
    }
    Acceptor::for_http(first, &Disk::real()).map_err(tls_failed)
}

fn exports(config: &BrokerConfig) -> bool {
    config.metrics_exporter_type == "PROM"
}

/// Returns each port once. A wildcard host replaces the other hosts of its port, because both cannot be bound.
fn wanted(configs: &[&BrokerConfig]) -> Vec<Wanted> {
    let asked: Vec<(&str, u16, usize)> = configs
        .iter()
        .enumerate()
        .flat_map(|(member, config)| ports_of(config).map(move |(host, port)| (host, port, member)))
        .collect();
    let mut all: Vec<Wanted> = Vec::new();
    for (host, port, member) in &asked {
        let any = asked.iter().find(|(host, other, _)| other == port && is_any_host(host));
        let host = any.map_or(*host, |(any, ..)| *any);
        match all.iter_mut().find(|known| known.port == *port && known.host == host) {
            Some(known) if known.members.contains(member) => {}
            Some(known) => known.members.push(*member),
            None => all.push(Wanted { host: host.to_owned(), port: *port, members: vec![*member] }),
        }
    }
    all
}

/// Returns a broker's configured hosts and ports.
fn ports_of(config: &BrokerConfig) -> impl Iterator<Item = (&str, u16)> {
    let exporter = exports(config).then(|| {
        let host = config.metrics_prom_exporter_host.trim();
        // Apache RocketMQ also uses brokerIP1 if the host is blank.
        (if host.is_empty() { config.broker_ip1.as_str() } else { host }, config.metrics_prom_exporter_port)
    });
    let health = (config.health_port != 0).then_some((config.bind_address.as_str(), config.health_port));
    exporter.into_iter().chain(health)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(port: u16, host: &str, health_port: u16) -> BrokerConfig {
        BrokerConfig {
            metrics_exporter_type: if port == 0 { "DISABLE" } else { "PROM" }.into(),
            metrics_prom_exporter_port: port,
            metrics_prom_exporter_host: host.into(),
            broker_ip1: "10.0.0.1".into(),
            health_port,
            ..BrokerConfig::default()
        }
    }

    fn ports(configs: &[BrokerConfig]) -> Vec<(String, Vec<usize>)> {
        let configs: Vec<_> = configs.iter().collect();
        let ports = wanted(&configs).into_iter();
        ports.map(|port| (format!("{}:{}", port.host, port.port), port.members)).collect()
    }

    #[test]
    fn nothing_is_opened_by_default() {
        assert_eq!(ports(&[BrokerConfig::default()]), []);
        assert!(!exports(&BrokerConfig { metrics_exporter_type: "LOG".into(), ..BrokerConfig::default() }));
    }

    #[test]
    fn the_address_of_the_metrics_is_javas() {
        assert_eq!(ports(&[config(5557, "", 0)]), [("10.0.0.1:5557".into(), vec![0])]);
        assert_eq!(ports(&[config(5557, "127.0.0.1", 0)]), [("127.0.0.1:5557".into(), vec![0])]);
    }

    #[test]
    fn brokers_of_a_process_share_a_port() {
        assert_eq!(
            ports(&[config(5557, "", 0), config(5557, "", 8080), config(5558, "", 8080)]),
            [
                ("10.0.0.1:5557".into(), vec![0, 1]),
                ("0.0.0.0:8080".into(), vec![1, 2]),
                ("10.0.0.1:5558".into(), vec![2])
            ]
        );
    }

    #[test]
    fn one_port_can_serve_both() {
        assert_eq!(ports(&[config(5557, "", 5557)]), [("0.0.0.0:5557".into(), vec![0])]);
        assert_eq!(ports(&[config(0, "", 5557), config(5557, "", 0)]), [("0.0.0.0:5557".into(), vec![0, 1])]);
        assert_eq!(
            ports(&[config(5557, "", 0), config(5557, "127.0.0.1", 0), config(0, "", 5557)]),
            [("0.0.0.0:5557".into(), vec![0, 1, 2])]
        );
    }
}
