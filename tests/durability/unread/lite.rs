//! The groups of lite topics hold the log too.

use serde_json::json;

use super::{SEGMENT, Site};
use crate::grpc::lite::{bound_group, consume, send, subscribe};
use crate::harness::grpc::Headers;
use crate::harness::{Servers, update_topic, wait};

#[tokio::test(flavor = "multi_thread")]
async fn a_name_is_held_for_its_subscriber_and_for_a_wildcard_group() {
    for replicas in [1, 3] {
        let settings =
            ["enableLmq=true", "enableMultiDispatch=true", "grpcClientConsumerMinLongPollingTimeoutMillis=0"];
        let mut site = Site::start(replicas, &settings).await;
        let peer = site.master().await;
        site.mqadmin("deleteTopic -c DefaultCluster -t T --allowLoss").await.succeeded();
        let parent = update_topic("T", 1, "+message.type=LITE");
        wait("the lite topic", async || (peer.call(parent.clone()).await.code == 0).then_some(())).await;
        peer.ok(bound_group("G", &[])).await;
        peer.ok(bound_group("All", &["lite.sub.wildcard=true"])).await;
        let client = Headers::of("one").connect(&site.grpc_address(0));
        send(&client, "a1").await;
        subscribe(&client, "G", &["a"]).await;
        assert_eq!(consume(&client, "G", 1).await, "a1");
        send(&client, "a2 b1").await;
        site.grow().await;
        site.expire();

        let release = site.held_by(&["All@T", "G@T"]).await;
        site.mqadmin(&release).await.succeeded();
        site.held_by(&["G@T"]).await;
        let client = Headers::of("one").connect(&site.grpc_address(0));
        subscribe(&client, "G", &["a"]).await;
        assert_eq!(consume(&client, "G", 1).await, "a2");
        site.await_log_start(3 * SEGMENT).await;
        let expected =
            json!([["All", "%LMQ%$T$a", "released", [[0, 2]]], ["All", "%LMQ%$T$b", "released", [[0, 1]]]]);
        assert_eq!(site.losses().await, expected);
        site.cluster.stop().await;
    }
}
