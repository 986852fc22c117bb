//! The ID and the bundle of a host that has no replica yet.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use quorate_config::RaftPeer;

use super::cluster::{Cluster, Led, host_of};
use crate::ops::bundle::{self, host_address, security::known_hosts, write_new};
use crate::ops::raft::peer_id;
use crate::ops::secrets::{make_private, read};

const SHARED_FILE: &str = "broker.conf";

/// A host that is to get replicas.
#[derive(Debug, Clone)]
pub(crate) struct NewHost {
    pub(crate) address: String,
    pub(crate) id: u64,
    pub(crate) has_replicas: bool,
}

/// The directories that `quorate init` has written.
#[derive(Debug)]
pub(crate) struct Bundles {
    secrets: PathBuf,
    hosts: PathBuf,
    /// By host.
    ids: BTreeMap<String, u64>,
}

impl Bundles {
    /// Fails unless the directory has issued certificates, because a new CA would be useless.
    pub(crate) fn open(secrets: &Path) -> Result<Self> {
        let known = known_hosts(secrets)?;
        ensure!(!known.is_empty(), "{} is not the directory secrets of a cluster", secrets.display());
        let hosts = secrets.canonicalize()?.with_file_name("hosts");
        let mut ids = BTreeMap::new();
        for host in known {
            let text = read(&hosts.join(&host).join(SHARED_FILE))?.unwrap_or_default();
            let mut values = text.lines().filter_map(assignment).filter(|(key, _)| *key == "dLegerSelfId");
            ids.extend(values.next_back().and_then(|(_, value)| peer_id(value).ok()).map(|id| (host, id)));
        }
        Ok(Self { secrets: secrets.to_owned(), hosts, ids })
    }

    /// Writes the missing files of a host, and returns their directory. It gets a file for every group, so that any replica can
    /// move there later. The settings are those in the bundle of a present host, which its owner may have edited.
    pub(crate) fn write(&self, cluster: &Cluster, host: &NewHost) -> Result<PathBuf> {
        let first = cluster.groups().next().context("found no Raft group")?;
        let groups = cluster.groups().map(|led| group_on(led, host)).collect::<Result<Vec<_>>>()?;
        let name_servers: String = first.leader.setting("namesrvAddr").unwrap_or_default();
        let directory = self.hosts.join(&host.address);
        if let Some(model) = cluster.hosts().into_iter().find(|known| self.ids.contains_key(known)) {
            make_private(&directory)?;
            make_private(&directory.join("broker.conf.groups"))?;
            let shared = [
                ("dLegerSelfId", Some(format!("n{}", host.id))),
                ("brokerIP1", Some(host.address.clone())),
                ("namesrvAddr", Some(name_servers.clone())),
                // They can name a replica that dLegerPeers no longer lists. The command sets the group's own list.
                ("preferredLeaderId", None),
                ("preferredLeaderIds", None),
            ];
            let copy = |file: &str, peers: Option<String>| -> Result<()> {
                let Some(text) = read(&self.hosts.join(&model).join(file))? else { return Ok(()) };
                let keys = [&shared[..], &[("dLegerPeers", peers)]].concat();
                write_new(&directory.join(file), adapt(&text, (&model, &host.address), &keys))
            };
            for group in &groups {
                let peers =
                    Vec::from_iter(group.peers.iter().map(|peer| format!("n{}-{}", peer.id, peer.address)));
                copy(&format!("broker.conf.groups/{}.conf", group.name), Some(peers.join(";")))?;
            }
            copy("namesrv.conf", None)?;
            copy(SHARED_FILE, None)?;
        }
        let (cluster, address) = (first.group.cluster.clone(), host.address.clone());
        bundle::write_host(
            &self.secrets,
            &bundle::Host { cluster, address, id: host.id, name_servers, groups },
        )
    }

    pub(crate) fn has(&self, host: &str) -> bool {
        self.ids.contains_key(host)
    }
}

fn group_on(led: Led<'_>, host: &NewHost) -> Result<bundle::Group> {
    let name = led.group.name.clone();
    // A broker chooses its name, which becomes that of a file.
    ensure!(!name.contains('/') && !name.starts_with('.'), "\"{name}\" cannot be the name of a file");
    if led.leader.setting::<String>("floatingAddress").is_some_and(|address| !address.is_empty()) {
        bail!(
            "{name} uses floating addresses, which differ between hosts; prepare the host's files, and omit --secrets"
        );
    }
    let others = led.status.members.iter().filter(|member| member.id != host.id && !member.standby);
    let others = others.map(|member| RaftPeer { id: member.id, address: member.raft_address.clone() });
    let own = RaftPeer { id: host.id, address: led.raft_address_on(&host.address)? };
    let port =
        |key| led.leader.setting(key).with_context(|| format!("the leader of {name} does not report {key}"));
    let (listen_port, grpc_port) = (port("listenPort")?, port("grpcServerPort")?);
    Ok(bundle::Group {
        name,
        listen_port,
        grpc_port,
        peers: others.chain([own]).collect(),
        preferred_leader: None,
    })
}

/// Returns the hosts with their IDs. A host keeps the ID that it has or had, and any other gets `id` or the next unused one.
pub(crate) async fn identify(
    cluster: &Cluster,
    names: &[String],
    id: Option<u64>,
    bundles: Option<&Bundles>,
) -> Result<Vec<NewHost>> {
    ensure!(id.is_none() || names.len() == 1, "-i is the ID of one host; add the hosts one at a time");
    let bundled = bundles.iter().flat_map(|bundles| bundles.ids.clone());
    let configured = cluster.known_peers().into_iter().map(|peer| (host_of(&peer.address), peer.id));
    let mut known = Vec::from_iter(bundled.chain(configured));
    let mut hosts: Vec<NewHost> = Vec::new();
    for name in names {
        let address = match cluster.find(name).await? {
            Some(address) => address,
            None => address_of(cluster, name)?,
        };
        ensure!(hosts.iter().all(|host| host.address != address), "{address} is listed twice");
        let present = cluster.id_of(&address)?;
        let fixed = present.or_else(|| bundles?.ids.get(&address).copied());
        if let Some((fixed, id)) = fixed.zip(id) {
            ensure!(fixed == id, "{address} has the ID n{fixed}, not n{id}; omit -i");
        }
        let former = known.iter().find(|(host, _)| *host == address).map(|(_, id)| *id);
        let unused = known.iter().map(|(_, id)| id + 1).max().unwrap_or(0);
        let id = fixed.or(id).or(former).unwrap_or(unused);
        if let Some(other) = cluster.host_with(id).filter(|_| present.is_none()) {
            bail!("{address} would have the ID n{id}, which {other} uses; give it another dLegerSelfId");
        }
        known.push((address.clone(), id));
        hosts.push(NewHost { address, id, has_replicas: present.is_some() });
    }
    Ok(hosts)
}

/// Only a cluster on loopback addresses can reach another one.
fn address_of(cluster: &Cluster, name: &str) -> Result<String> {
    let is_loopback = |host: &str| host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
    if is_loopback(name.trim()) && cluster.hosts().iter().all(|host| is_loopback(host)) {
        return Ok(name.trim().to_owned());
    }
    host_address(name).map_err(|reason| anyhow!("invalid host \"{name}\": {reason}"))
}

fn assignment(line: &str) -> Option<(&str, &str)> {
    line.split_once('=').map(|(key, value)| (key.trim(), value.trim()))
}

/// Returns the file of one host for another. It replaces or drops the values of `keys`, and elsewhere the address.
pub(super) fn adapt(text: &str, (from, to): (&str, &str), keys: &[(&str, Option<String>)]) -> String {
    let (mut adapted, mut lines) = (String::new(), text.lines());
    while let Some(mut line) = lines.next() {
        let Some((key, value)) =
            assignment(line).and_then(|(key, _)| keys.iter().find(|(known, _)| *known == key))
        else {
            adapted += &(with_address(line, from, to) + "\n");
            continue;
        };
        adapted.extend(value.iter().map(|value| format!("{key}={value}\n")));
        while line.ends_with('\\') {
            line = lines.next().unwrap_or_default();
        }
    }
    adapted
}

/// Replaces `from` where it is not part of a longer name or address. Lists of trusted addresses keep it.
fn with_address(line: &str, from: &str, to: &str) -> String {
    if assignment(line).is_some_and(|(key, _)| key.starts_with("trusted") || key == "haAllowedSlaves") {
        return line.to_owned();
    }
    let (mut result, mut end) = (String::new(), 0);
    for (at, _) in line.match_indices(from) {
        let (before, after) = (&line[..at], &line[at + from.len()..]);
        let is_part = |c: char| c.is_alphanumeric() || "-_".contains(c);
        if !before.ends_with(|c| is_part(c) || c == '.')
            && !after.strip_prefix('.').unwrap_or(after).starts_with(is_part)
        {
            result += &line[end..at];
            result += to;
            end = at + from.len();
        }
    }
    result + &line[end..]
}
