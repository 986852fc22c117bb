//! The queues over which producers hash ordered keys, through an election and a restart of the name server.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_protocol::remoting::body::TopicRouteData;

use super::beside_others;
use crate::harness::{GROUP, Peer, RaftGroup, Servers, route_lookup, spawn, update_topic, wait};

/// Returns the groups that a remoting producer sends to, or `None` if it keeps its last route.
async fn writable(namesrv: &Peer) -> Option<BTreeSet<String>> {
    let response = namesrv.try_call(route_lookup("T")).await.ok()?;
    let groups = response.json::<TopicRouteData>().ok()?.broker_datas.into_iter();
    Some(groups.filter(|group| group.broker_addrs.contains_key(&0)).map(|group| group.broker_name).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_route_shrinks_only_when_a_group_is_down() {
    static IS_DONE: AtomicBool = AtomicBool::new(false);
    let _others = beside_others().await;
    let mut group = RaftGroup::start(&[]).await;
    let (_other, other) = group.launch("other", &["brokerName=broker-b"]);
    for peer in [&other, &group.peer(0)] {
        peer.ok(update_topic("T", 4, "")).await;
    }
    let (namesrv, both) = (group.name_server(), BTreeSet::from([GROUP, "broker-b"].map(str::to_owned)));
    let all_are_listed = async |group: &RaftGroup| {
        wait("all replicas", async || {
            (group.members().await.len() == 3 && group.master().await.is_some()).then_some(())
        })
        .await;
        wait("both groups", async || writable(&namesrv).await.filter(|groups| *groups == both)).await;
    };
    all_are_listed(&group).await;
    let polled = group.name_server();
    let seen = spawn(async move {
        let mut seen = BTreeSet::new();
        while !IS_DONE.load(Ordering::Relaxed) {
            seen.extend(writable(&polled).await);
            tokio::time::sleep(std::time::Duration::from_millis(2)).await;
        }
        seen
    });
    group.restart_namesrv();
    all_are_listed(&group).await;
    let leader = group.leader().await;
    group.kill(leader);
    let successor = group.healthy().await;
    group.routes_to(successor).await;
    IS_DONE.store(true, Ordering::Relaxed);
    assert_eq!(seen.await.unwrap(), BTreeSet::from([both]));

    group.kill(successor);
    wait("the closed connection", async || group.master().await.is_none().then_some(())).await;
    assert_eq!(writable(&namesrv).await, Some(BTreeSet::from(["broker-b".to_owned()])));
}
