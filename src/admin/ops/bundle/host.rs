//! The bundle of one host: its `/etc/quorate`.

use std::path::{Path, PathBuf};

use anyhow::Result;
use quorate_config::RaftPeer;

use super::security::Issuer;
use super::{lacks, link_directory, root_of, write_new};
use crate::ops::secrets::make_private;

pub(crate) const NAMESRV_PORT: u16 = 9876;

/// A host with a name server and one replica of each of its groups.
pub(crate) struct Host {
    pub(crate) cluster: String,
    /// As [`super::host_address`] returns it.
    pub(crate) address: String,
    /// The ID of its replicas: 1 for `n1`.
    pub(crate) id: u64,
    /// The value of `namesrvAddr`.
    pub(crate) name_servers: String,
    pub(crate) groups: Vec<Group>,
}

/// A Raft group. It has the same ports on every host.
pub(crate) struct Group {
    pub(crate) name: String,
    pub(crate) listen_port: u16,
    pub(crate) grpc_port: u16,
    /// The value of `dLegerPeers`, which includes this host.
    pub(crate) peers: Vec<RaftPeer>,
    pub(crate) preferred_leader: Option<u64>,
}

/// Writes the missing files of `hosts/ADDRESS` beside the administrator's bundle `secrets`, and returns that directory.
pub(crate) fn write_host(secrets: &Path, host: &Host) -> Result<PathBuf> {
    let issuer = Issuer::open(secrets)?;
    let relative = Path::new("hosts").join(&host.address);
    let bundle = root_of(secrets)?.join(&relative);
    make_private(&bundle)?;
    link_directory(&secrets.join(&relative), &Path::new("../..").join(&relative).join("security.d"))?;
    if lacks(
        &bundle.join("security.d"),
        &["ca.pem", "server.pem", "server.key", "namesrv.conf", "broker.conf"],
    ) {
        issuer.write_host(&host.address, false)?;
    }
    write_new(&bundle.join("namesrv.conf"), name_server_settings(host))?;
    write_new(&bundle.join("broker.conf"), shared_settings(host))?;
    let groups = bundle.join("broker.conf.groups");
    make_private(&groups)?;
    for group in &host.groups {
        write_new(&groups.join(format!("{}.conf", group.name)), group_settings(group))?;
    }
    Ok(bundle)
}

fn name_server_settings(Host { address, .. }: &Host) -> String {
    format!(
        "\
# The name server on {address}. security.d/namesrv.conf adds its security settings.
# `mqnamesrv -c /etc/quorate/namesrv.conf -p` validates this file and prints the effective values.

listenPort={NAMESRV_PORT}
kvConfigPath=/var/lib/quorate/kvConfig.json
"
    )
}

fn shared_settings(Host { cluster, address, id, name_servers, .. }: &Host) -> String {
    format!(
        "\
# The settings that all groups on {address} share. Each file in broker.conf.groups/ is one replica, and
# security.d/broker.conf adds the security settings.
# `mqbroker -c /etc/quorate/broker.conf -p` validates the files and prints the effective values.

brokerClusterName={cluster}

# All name servers of the cluster.
namesrvAddr={name_servers}

# This host: the address at which clients and the other replicas reach it, and the ID of its replicas.
brokerIP1={address}
dLegerSelfId=n{id}

# Replicate with Raft. The keys are those of Apache RocketMQ's DLedger mode, including their spelling.
enableDLegerCommitLog=true

# Serve metrics and health probes on port 5557.
metricsExporterType=PROM

# Keep messages for this many hours.
#fileReservedTime=72

# Let only administrators create topics and consumer groups.
#autoCreateTopicEnable=false
#autoCreateSubscriptionGroup=false

# An election starts 450 to 600 ms after the last heartbeat. Raise both timeouts if a disk or the network can stall for
# longer than the maximum. A failover then takes longer.
#raftElectionTimeoutMinMs=150
#raftElectionTimeoutMaxMs=300
"
    )
}

fn group_settings(Group { name, listen_port, grpc_port, peers, preferred_leader }: &Group) -> String {
    let peers = Vec::from_iter(peers.iter().map(|peer| format!("n{}-{}", peer.id, peer.address))).join(";");
    let preference = preferred_leader.map(|id| {
        format!("\n# The replica that leads while it is healthy. This spreads the leaders over the hosts.\npreferredLeaderIds=n{id}\n")
    });
    format!(
        "\
# This host's replica of the Raft group {name}. It also has the settings of ../broker.conf.

brokerName={name}
dLegerGroup={name}

# The members at the first start, with their Raft ports.
dLegerPeers={peers}

# Remoting clients use listenPort and listenPort - 2, and gRPC clients use grpcServerPort.
listenPort={listen_port}
grpcServerPort={grpc_port}

# The systemd unit allows writes only below /var/lib/quorate.
storePathRootDir=/var/lib/quorate/{name}
{}",
        preference.unwrap_or_default()
    )
}
