//! A member returns on an earlier copy of its own store.

use std::path::PathBuf;

use quorate_base::env::Disk;

use super::cluster::{Cluster, Content, eventually};
use super::damage::TIME_TO_ELECT;

/// Copies the store of a replica that writes nothing meanwhile.
fn take_image(cluster: &Cluster, id: usize) -> PathBuf {
    let (root, image) = (cluster.root(id), cluster.root(id).with_extension("image"));
    assert!(std::process::Command::new("cp").arg("-a").args([&root, &image]).status().unwrap().success());
    image
}

async fn return_on(cluster: &Cluster, id: usize, image: PathBuf) {
    Disk::real().remove_folder(&cluster.root(id)).unwrap();
    Disk::real().rename(&image, &cluster.root(id)).unwrap();
    cluster.start_node(id).await;
}

/// Waits until `witness` has saved the present state of `id`.
async fn seen_by(cluster: &Cluster, id: usize, witness: usize) {
    let (node, witness) = (cluster.node(id), cluster.node(witness));
    eventually("its sighting", || {
        let mark = node.group().restrictions.reversion.mark(&node.group().context)?;
        witness.group().context.shared.files.sightings().contains(&(id as u64, mark)).then_some(())
    })
    .await;
}

async fn waits_for(cluster: &Cluster, id: usize, text: &str) {
    let is_it = |reason: &String| reason.contains("gone back in time") && reason.contains(text);
    eventually(text, || cluster.node(id).replication.voting_restriction().filter(is_it)).await;
}

/// Returns the stopped leader with 100 messages, a running replica on an old image, and a running one that lacks them too.
async fn without_the_messages(cluster: &Cluster, is_live_image: bool) -> [usize; 3] {
    cluster.send_surely("T", "first").await;
    cluster.settled().await;
    let leader = cluster.leader().await.0;
    let (reverted, lagging) = ((leader + 1) % 3, (leader + 2) % 3);
    let image = if is_live_image {
        seen_by(cluster, reverted, lagging).await;
        take_image(cluster, reverted)
    } else {
        cluster.stop_node(reverted).await;
        let image = take_image(cluster, reverted);
        cluster.start_node(reverted).await;
        image
    };
    cluster.send_surely("T", "second").await;
    cluster.settled().await;
    seen_by(cluster, reverted, lagging).await;
    cluster.crash(lagging).await;
    for number in 0..100 {
        cluster.send_surely("T", &format!("m{number}")).await;
    }
    cluster.crash(leader).await;
    cluster.crash(reverted).await;
    return_on(cluster, reverted, image).await;
    cluster.start_node(lagging).await;
    waits_for(cluster, reverted, &format!("n{leader} is unreachable")).await;
    [leader, reverted, lagging]
}

fn numbered(content: &Content) -> usize {
    let bodies = content.messages.values().map(|message| &message.body).filter(|body| body.starts_with('m'));
    std::collections::BTreeSet::from_iter(bodies).len()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_image_elects_no_replica_that_lacks_acknowledged_messages() {
    for is_live_image in [false, true] {
        let cluster = Cluster::start().await;
        let [leader, reverted, _] = without_the_messages(&cluster, is_live_image).await;
        tokio::time::sleep(TIME_TO_ELECT).await;
        assert!(cluster.leader_now().is_none());
        cluster.start_node(leader).await;
        cluster.send_surely("T", "last").await;
        assert_eq!(numbered(&cluster.assert_equal().await), 100);
        eventually("it votes normally", || {
            cluster.node(reverted).group().restrictions.is_empty().then_some(())
        })
        .await;
        cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reverted_replica_remembers_that_without_its_witness_until_an_operator_accepts_the_loss() {
    let cluster = Cluster::start().await;
    let [leader, reverted, lagging] = without_the_messages(&cluster, false).await;
    cluster.stop_node(lagging).await;
    cluster.stop_node(reverted).await;
    cluster.start_node(reverted).await;
    waits_for(&cluster, reverted, &format!("n{lagging} is unreachable")).await;

    Disk::real().remove_folder(&cluster.root(leader)).unwrap();
    for id in [leader, lagging] {
        cluster.start_node(id).await;
    }
    waits_for(&cluster, reverted, "--acceptLoss").await;
    cluster.node(reverted).replication.accept_loss(leader as u64).await.unwrap();
    cluster.send_surely("T", "last").await;
    cluster.stop().await;
}
