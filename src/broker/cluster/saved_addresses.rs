//! The file `addresses` in the store, with which a broker starts during a DNS outage.
//!
//! Each line has a host name of this broker, its group or its name servers, and the addresses that the name last had.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_base::env::{Disk, spawn_blocking};
use quorate_config::BrokerConfig;
use quorate_protocol::net;
use tracing::warn;

use super::name_servers;
use crate::context::Context;
use crate::tasks::Shutdown;

/// The time between two rounds of lookups doubles up to the maximum, because a new replica learns its peers' names gradually.
const INTERVAL_MIN: Duration = Duration::from_millis(500);
const INTERVAL_MAX: Duration = Duration::from_secs(30);

pub(crate) type Hosts = BTreeMap<String, BTreeSet<IpAddr>>;

fn path(config: &BrokerConfig) -> PathBuf {
    config.store_path_root_dir.join("addresses")
}

/// Gives the saved addresses to the resolver, and returns them. Ignores what it cannot read.
pub(crate) fn restore(config: &BrokerConfig, disk: &Disk) -> Hosts {
    let mut hosts = Hosts::new();
    for line in String::from_utf8_lossy(&disk.read(&path(config)).unwrap_or_default()).lines() {
        if let Some((host, list)) = line.split_once(' ')
            && let Ok(addresses) = list.split(' ').map(str::parse).collect::<Result<Vec<IpAddr>, _>>()
        {
            net::restore_addresses(host, &addresses);
            hosts.insert(host.to_owned(), addresses.into_iter().collect());
        }
    }
    hosts
}

/// Keeps the file up to date until the broker stops.
pub(crate) async fn run(context: Arc<Context>, mut saved: Hosts, mut shutdown: Shutdown) {
    let mut interval = INTERVAL_MIN;
    loop {
        let round = async {
            tokio::time::sleep(interval).await;
            join_all(names(&context).into_iter().map(look_up)).await
        };
        let Some(found) = shutdown.or(round).await else { return };
        interval = INTERVAL_MAX.min(2 * interval);
        let mut hosts = saved.clone();
        hosts.extend(found.into_iter().flatten());
        if hosts == saved {
            continue;
        }
        let (path, disk, text) = (path(&context.config()), context.disk.clone(), encode(&hosts));
        match spawn_blocking(move || disk.replace_without_backup(&path, text.as_bytes())).await {
            Ok(Ok(())) => saved = hosts,
            Ok(Err(error)) => warn!(%error, "cannot save the addresses of host names; will retry"),
            Err(_) => return,
        }
    }
}

fn names(context: &Context) -> BTreeSet<String> {
    let config = context.config();
    let mut addresses = name_servers::addresses(&config);
    addresses.insert(net::join(&config.broker_ip1, 0));
    addresses.extend(context.member_addresses());
    let hosts = addresses.iter().filter_map(|address| Some(net::split(address).ok()?.0));
    hosts.filter(|host| host.parse::<IpAddr>().is_err()).map(str::to_owned).collect()
}

async fn look_up(host: String) -> Option<(String, BTreeSet<IpAddr>)> {
    let addresses = net::resolve(&net::join(&host, 0)).await.ok()?;
    Some((host, addresses.iter().map(SocketAddr::ip).collect()))
}

fn encode(hosts: &Hosts) -> String {
    let line = |(host, addresses): (&String, &BTreeSet<IpAddr>)| {
        format!("{host} {}\n", Vec::from_iter(addresses.iter().map(IpAddr::to_string)).join(" "))
    };
    Vec::from_iter(hosts.iter().map(line)).concat()
}
