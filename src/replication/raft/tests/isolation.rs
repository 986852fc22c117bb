//! Which replica leads while clients block the workers of a broker, or while a replica loads its pending messages.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};

use super::cluster::{Cluster, Shape, eventually};

const WORKERS: usize = 2;

/// A group whose replicas have a runtime each for their requests.
struct Processes {
    cluster: Arc<Cluster>,
    requests: Vec<Runtime>,
    test: Runtime,
}

impl Processes {
    fn start(shape: Shape) -> Self {
        let runtime = || Builder::new_multi_thread().worker_threads(WORKERS).enable_all().build().unwrap();
        let (cluster, requests, test) =
            (Cluster::new(shape), Vec::from_iter((0..3).map(|_| runtime())), runtime());
        for (id, runtime) in requests.iter().enumerate() {
            runtime.block_on(cluster.start_node(id));
        }
        test.block_on(async {
            cluster.send_surely("T", "first").await;
            cluster.settled().await;
        });
        Self { cluster: Arc::new(cluster), requests, test }
    }

    /// Occupies every worker of a replica until the result is dropped.
    fn block(&self, id: usize) -> Vec<mpsc::Sender<()>> {
        let block_one = |_| {
            let ((release, released), (begun, has_begun)) = (mpsc::channel::<()>(), mpsc::channel());
            self.requests[id].spawn(async move { begun.send(()).map(|()| released.recv()) });
            has_begun.recv().unwrap();
            release
        };
        (0..WORKERS).map(block_one).collect()
    }

    fn stop(self) {
        self.test.block_on(Arc::into_inner(self.cluster).unwrap().stop());
    }
}

#[test]
fn blocked_workers_cause_no_election_and_no_loss_of_the_lease() {
    let group = Processes::start(Shape { election_ms: (1000, 2000), ..Shape::default() });
    let cluster = &group.cluster;
    let (leader, term) = group.test.block_on(cluster.leader());
    // No replica is fitter than another, however long this lasts.
    let blocked = [0, 1, 2].map(|id| group.block(id));
    group.test.block_on(async {
        tokio::time::sleep(Duration::from_millis(2 * cluster.shape.election_ms.1)).await;
        cluster.node(leader).send("T", "meanwhile").await.unwrap();
        eventually("the lease", || cluster.node(leader).replication.holds_lease().then_some(())).await;
        assert_eq!(cluster.leader().await, (leader, term));
    });
    drop(blocked);
    group.stop();
}

#[test]
fn a_leader_whose_workers_stay_blocked_is_replaced() {
    let group = Processes::start(Shape::default());
    let (leader, _) = group.test.block_on(group.cluster.leader());
    let blocked = group.block(leader);
    group.test.block_on(group.cluster.leader_but(leader));
    let stuck = group.cluster.node(leader);
    let is_named =
        || stuck.replication.unfit().filter(|unfit| unfit.reason.contains("all threads that serve clients"));
    group.test.block_on(eventually("the cause", is_named));
    drop((blocked, stuck));
    group.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_is_loading_ranks_last_after_a_crash_and_at_a_shutdown() {
    for is_crash in [true, false] {
        let cluster = Cluster::start_with(Shape { election_ms: (1000, 2000), ..Shape::default() }).await;
        cluster.send_surely("T", "first").await;
        cluster.settled().await;
        let (leader, _) = cluster.leader().await;
        let [low, high] = [[1, 2], [0, 2], [0, 1]][leader];
        // An election prefers the lower ID, and a transfer the higher one.
        let (loading, ready) = if is_crash { (low, high) } else { (high, low) };
        cluster.node(loading).replication.set_loading(1_000_000);
        let has_report =
            || cluster.node(loading).group().fitness.defers_to_fitter(leader as u64).then_some(());
        eventually("the other follower's report", has_report).await;
        if is_crash {
            cluster.crash(leader).await
        } else {
            cluster.stop_node(leader).await
        }
        assert_eq!(cluster.leader_but(leader).await.0, ready, "{is_crash}");
        cluster.stop().await;
    }
}
