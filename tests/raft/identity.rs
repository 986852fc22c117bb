//! Groups that share a name, and the feature level as an operator sees it.

use super::beside_others;
use crate::harness::{GROUP, RaftGroup, Servers, wait};

#[tokio::test(flavor = "multi_thread")]
async fn a_recreated_group_is_routed_without_a_restart_of_the_name_server() {
    let _beside = beside_others().await;
    let mut old = RaftGroup::start(&[]).await;
    for _ in 0..4 {
        old.transfer((old.healthy().await + 1) % 3).await.unwrap();
    }
    let leader = old.healthy().await;
    let address = old.addresses().remove(leader);
    old.name_server().await_master(GROUP, &address).await;
    // A former leader registers as a follower only after a pause.
    wait("all old replicas in the route", async || {
        (old.name_server().listed(GROUP).await.len() == 3).then_some(())
    })
    .await;
    // Their connections stay open, as after a power loss.
    (0..3).for_each(|replica| old.pause(replica));

    let mut new = RaftGroup::prepare(None, &["brokerClusterName=staging"]).await;
    new.register_at(old.namesrv_addr);
    new.start_all().await;
    // The name server or the replica's own survey notices the owner first.
    let warnings = ["member of another Raft group named broker-a", "the group stays out of the routes"];
    let is_reported = |replica| warnings.iter().any(|warning| new.printed(replica).contains(warning));
    wait("a warning of each ignored replica", async || (0..3).all(is_reported).then_some(())).await;
    assert_eq!(old.master().await, Some(address));
    // One old follower is enough to keep the new group out.
    let last = (leader + 1) % 3;
    (0..3).filter(|replica| *replica != last).for_each(|replica| old.kill(replica));
    wait("a route without a master", async || old.master().await.is_none().then_some(())).await;
    assert_eq!(
        Vec::from_iter(old.name_server().listed(GROUP).await.into_values()),
        [old.addresses().remove(last)]
    );
    old.kill(last);
    old.await_printed(&format!("claimName -b {}", new.address(0)), "owns the name").await;
    wait("the new leader in the route", async || {
        new.addresses().contains(&old.master().await?).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_group_has_nothing_to_finalize() {
    let _beside = beside_others().await;
    let group = RaftGroup::start(&[]).await;
    let leader = group.healthy().await;
    let status = group.status(leader).await.unwrap();
    assert_eq!((status.feature_level, status.supported_feature_level), (Some(6), Some(6)));
    let output =
        group.mqadmin("finalizeUpgrade").option("-b", &group.addresses()[(leader + 1) % 3]).run().out;
    assert_eq!(output, "broker-a is at feature level 6, the highest that its leader supports.\n");
}
