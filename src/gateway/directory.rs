//! The known broker groups and the listeners of their ids.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::net::{TcpListener, TcpSocket};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::context::Context;
use super::group::Group;
use super::ports::{self, Ports};
use super::replicas::LEADER_ID;
use super::session::{self, Endpoint};
use crate::env::LogOnce;
use crate::env::lock;
use crate::remoting::body::{BrokerData, ClusterInfo};
use crate::remoting::{RequestCode, ResponseCode, ServerConfig};

/// How often the name servers are asked for all brokers. Route lookups of clients also update the addresses.
const REFRESH_INTERVAL: Duration = Duration::from_secs(3);
/// The same while a leader is suspect or no name server responds.
const URGENT_INTERVAL: Duration = Duration::from_millis(200);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct Directory {
    context: Arc<Context>,
    ip: IpAddr,
    ports: Ports,
    groups: Mutex<BTreeMap<String, Entry>>,
    /// Whether a name server has listed the brokers since the start.
    is_loaded: AtomicBool,
}

#[derive(Debug)]
struct Entry {
    group: Arc<Group>,
    /// The first port of each block.
    blocks: BTreeMap<i64, u16>,
    has_rival: bool,
    failures: LogOnce,
}

impl Directory {
    pub(super) fn new(context: Arc<Context>, ip: IpAddr, ports: Ports) -> Self {
        Self { context, ip, ports, groups: Mutex::default(), is_loaded: AtomicBool::new(false) }
    }

    pub(super) fn is_loaded(&self) -> bool {
        self.is_loaded.load(Ordering::Relaxed)
    }

    pub(super) fn group(&self, name: &str) -> Option<Arc<Group>> {
        lock(&self.groups).get(name).map(|entry| Arc::clone(&entry.group))
    }

    pub(super) fn groups(&self) -> Vec<Arc<Group>> {
        lock(&self.groups).values().map(|entry| Arc::clone(&entry.group)).collect()
    }

    /// Returns the gateway's port for a broker id; `None` if no port was free.
    pub(super) fn port(&self, name: &str, id: i64) -> Option<u16> {
        let first = *lock(&self.groups).get(name)?.blocks.get(&ports::block_of(id))?;
        Some(ports::port_of(first, id))
    }

    /// Loads all brokers from a name server.
    pub(super) async fn refresh(&self) -> Result<(), String> {
        let Context { name_servers, security, .. } = &*self.context;
        let request = security.own_request(RequestCode::GetBrokerClusterInfo);
        let response = name_servers.read(&request, name_servers.client(false)).await;
        let response = response.map_err(|error| error.to_string())?;
        if response.response_code() != Some(ResponseCode::Success) {
            return Err(format!("code {}: {:?}", response.code, response.remark.unwrap_or_default()));
        }
        let info: ClusterInfo = response.json().map_err(|error| error.to_string())?;
        self.record(info.broker_addr_table.values());
        self.is_loaded.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Never returns.
    pub(super) async fn keep_refreshing(&self) {
        let mut failures = LogOnce::default();
        loop {
            let log = |error: &String| warn!(%error, "cannot list the brokers; check the name servers in -n, and set tls.enable=true if they enforce TLS");
            failures.ok_or_log(self.refresh().await, log);
            sleep(URGENT_INTERVAL).await;
            if self.is_loaded() {
                let _ = timeout(REFRESH_INTERVAL, self.context.name_servers.refresh_requested()).await;
            }
        }
    }

    /// Records the addresses of groups, and opens the ports that they lack.
    pub(super) fn record<'a>(&self, listed: impl Iterator<Item = &'a BrokerData> + Clone) {
        let mut groups = lock(&self.groups);
        let known = groups.len();
        for data in listed.clone() {
            let entry = groups.entry(data.broker_name.clone()).or_insert_with(|| Entry {
                group: Group::start(&self.context, &data.broker_name),
                blocks: BTreeMap::new(),
                has_rival: false,
                failures: LogOnce::default(),
            });
            entry.group.list(&data.broker_addrs);
        }
        if groups.len() > known {
            self.separate_rivals(&mut groups);
        }
        for data in listed {
            if let Some(entry) = groups.get_mut(&data.broker_name) {
                self.open_blocks(entry);
            }
        }
    }

    /// Moves groups to the ports that they would have after a restart. Their old ports stay open for clients with old routes.
    fn separate_rivals(&self, groups: &mut BTreeMap<String, Entry>) {
        let names: Vec<String> = groups.keys().cloned().collect();
        for (name, entry) in groups.iter_mut().filter(|(_, entry)| !entry.has_rival) {
            if let Some(rival) = self.ports.rival(name, names.iter().map(String::as_str)) {
                warn!(group = ?name, ?rival, "two groups map to the same ports; using others; set --pin for one of them");
                entry.has_rival = true;
                entry.blocks.remove(&0);
                self.open_blocks(entry);
            }
        }
    }

    fn open_blocks(&self, entry: &mut Entry) {
        let name = &entry.group.name;
        let mut result = Ok(());
        for block in std::iter::once(0).chain(entry.group.ids().into_iter().map(ports::block_of)) {
            if entry.blocks.contains_key(&block) {
                continue;
            }
            let mut opened = Err(io::ErrorKind::AddrInUse.into());
            for first in self.ports.candidates(name, block, entry.has_rival) {
                opened = self.open_block(&entry.group, block, first);
                if opened.is_ok() {
                    info!(group = ?name, first, last = first + (ports::BLOCK_PORTS - 1), "opened the ports of a group");
                    entry.blocks.insert(block, first);
                    break;
                }
            }
            result = result.and(opened);
        }
        entry.failures.ok_or_log(result, |error| {
            warn!(group = ?name, %error, "cannot open the ports of a group; widen --ports or set --pin");
        });
    }

    fn open_block(&self, group: &Arc<Group>, block: i64, first: u16) -> io::Result<()> {
        let listeners = ports::listeners(first, block).map(|(port, id)| Ok((self.listen(port)?, id)));
        for (listener, id) in listeners.collect::<io::Result<Vec<_>>>()? {
            let endpoint =
                Endpoint { group: Arc::clone(group), id, lookup_port: ports::port_of(first, LEADER_ID) };
            tokio::spawn(accept(Arc::clone(&self.context), endpoint, listener));
        }
        Ok(())
    }

    fn listen(&self, port: u16) -> io::Result<TcpListener> {
        let socket = if self.ip.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        socket.set_reuseaddr(true)?;
        socket.bind(SocketAddr::new(self.ip, port))?;
        socket.listen(ServerConfig::default().backlog)
    }
}

async fn accept(context: Arc<Context>, endpoint: Endpoint, listener: TcpListener) {
    let mut failures = LogOnce::default();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = context.stopped() => return,
        };
        let admitted = accepted.and_then(|(stream, peer)| {
            let permit = Arc::clone(&context.sessions).try_acquire_owned();
            Ok((stream, peer, permit.map_err(|_| io::Error::other("--connections-max is reached"))?))
        });
        let log = |error: &io::Error| warn!(%error, "cannot accept a client connection");
        let Some((stream, peer, permit)) = failures.ok_or_log(admitted, log) else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let session = session::run(Arc::clone(&context), endpoint.clone(), stream, peer);
        tokio::spawn(async move {
            session.await;
            drop(permit);
        });
    }
}
