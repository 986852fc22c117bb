//! The route: who leads, as each name server tells it.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use quorate_protocol::remoting::body::TopicRouteData;
use quorate_protocol::remoting::{Command, RequestCode, json};

use super::{Context, Servers};
use crate::client::{Answer, Caller};
use crate::cluster::{Cluster, poll};
use crate::model::contract::TOPIC;
use crate::model::history::{Kind, Value, Workload};
use crate::model::text::or_none;

const PATIENCE: Duration = Duration::from_millis(1000);
const PACE: Duration = Duration::from_millis(50);

/// Returns the address of a group's broker 0 in the route that a name server or a gateway serves.
pub(crate) async fn master_address(caller: &Caller, namesrv: &str, group: &str) -> Option<String> {
    let request = Command::request(RequestCode::GetRouteinfoByTopic).with_field("topic", TOPIC);
    let Answer::Done(answer) = caller.call(namesrv, request, PATIENCE, &[]).await else { return None };
    let route: TopicRouteData = json::from_slice(&answer.body.to_bytes()).ok()?;
    let addresses = &route.broker_datas.iter().find(|data| data.broker_name == group)?.broker_addrs;
    // A follower that stands in during an election also has its own ID, and is no claim that it leads.
    addresses.get(&0).filter(|master| addresses.values().filter(|it| it == master).count() == 1).cloned()
}

/// Asks a name server for the host of broker 0; an error if it names none. `None` is an address of no node.
async fn ask(caller: &Caller, servers: &Servers, namesrv: usize) -> Result<Option<usize>, ()> {
    let master = master_address(caller, &servers.namesrvs[namesrv], servers.group).await.ok_or(())?;
    let fixed = servers.brokers.iter().chain(&servers.spares).position(|node| *node == master);
    Ok(fixed.or_else(|| servers.advertised.iter().position(|node| *node == master)))
}

/// Returns the master, if one of the name servers knows it; `first` is asked first.
pub(crate) async fn master(caller: &Caller, servers: &Servers, first: usize) -> Option<usize> {
    for step in 0..servers.namesrvs.len() {
        if let Ok(Some(master)) = ask(caller, servers, (first + step) % servers.namesrvs.len()).await {
            return Some(master);
        }
    }
    None
}

/// Waits until each name server names the leader: one that names nobody, or the same one for ever, has no changes to be judged by.
pub(crate) async fn all_name_the_leader(
    cluster: &Cluster,
    servers: &Servers,
    within: Duration,
) -> Result<()> {
    let caller = Caller::new();
    let mut seen = None;
    let known = poll("all name servers to route to the leader", within, async || {
        let leader = cluster.group.leader_now().await?;
        let mut named = Vec::new();
        for namesrv in 0..servers.namesrvs.len() {
            let host = ask(&caller, servers, namesrv).await.ok().flatten();
            named.push(host.map(|host| servers.placement.node(host)));
        }
        let is_known = named.iter().all(|named| *named == Some(leader));
        seen = Some((leader, named));
        is_known.then_some(())
    });
    let known = known.await;
    known.with_context(|| match seen {
        Some((leader, named)) => {
            let routes: Vec<_> =
                named.iter().map(|node| or_none(node.map(|node| format!("n{node}")))).collect();
            format!("the leader is n{leader}, but the name servers route to {}", routes.join(", "))
        }
        None => "no leader with a route was observed".to_owned(),
    })
}

/// Asks one name server again and again; notes each change.
pub(crate) async fn watch(mut context: Context, namesrv: usize) {
    let histories = context.histories.clone();
    let mut process = histories.process(Workload::Routes);
    let caller = Caller::new();
    let node = u32::try_from(namesrv).ok();
    let servers = Arc::clone(&context.servers);
    let mut last = None;
    while !context.is_over() {
        if let Ok(at) = ask(&caller, &servers, namesrv).await
            && at != last
        {
            last = at;
            process.invoke("route", Value::None, node);
            let leader = at.map_or(u64::MAX, |host| servers.placement.node(host) as u64);
            process.end(Kind::Ok, "route", Value::Element(leader), node);
        }
        context.pause(PACE).await;
    }
}
