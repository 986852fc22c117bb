//! A client behind `quorate gateway` keeps one connection while leaders are killed, paused and replaced.

use std::collections::BTreeMap;

use quorate::remoting::RequestCode;
use quorate::remoting::body::GetConsumerListByGroupResponseBody;

use crate::gateway::Gateway;
use crate::harness::{Consumer, Outgoing, Peer, Pull, SUSPEND, Socket, records, request, texts, wait};
use crate::raft::alone;
use crate::raft::group::{GROUP, RaftGroup};

/// Sends per fault, all in flight at once.
const BURST: i32 = 200;

#[tokio::test(flavor = "multi_thread")]
async fn sends_are_stored_once_replays_keep_their_order_and_a_long_poll_survives() {
    let _alone = alone().await;
    let mut group = RaftGroup::start(&[]).await;
    let leader = Peer::new(&group.addresses()[group.healthy().await]);
    leader.send_texts("T", &["0"]).await;
    let gateway = Gateway::start(&group.namesrv_addr.to_string(), &["--leader-wait-ms", "25000"]);
    let address = gateway.route("TBW102", GROUP).await[&0].clone();
    let (mut producer, mut consumer) = (Socket::open(&address).await, Socket::open(&address).await);
    assert_eq!(consumer.ask(0, Consumer::default().heartbeat()).await.0.code, 0);

    let (mut sent, mut acknowledged) = (0, BTreeMap::from([(0, "0".to_owned())]));
    for (round, fault) in (0..).zip(["kill", "pause", "transfer"]) {
        let old = group.healthy().await;
        // Without a subscription in the request, only a broker that has the heartbeat serves it.
        let pull =
            Pull { queue_id: 1, offset: round, sys_flag: SUSPEND, suspend_ms: 60_000, ..Pull::default() };
        consumer.send(1, pull.request()).await;
        let burst = sent + 1..=sent + BURST;
        for number in burst.clone() {
            producer
                .send(number, Outgoing { body: number.to_string().as_bytes(), ..Outgoing::default() }.v2())
                .await;
            if number == sent + BURST / 2 {
                match fault {
                    "kill" => group.kill(old),
                    "pause" => group.pause(old),
                    _ => group.transfer((old + 1) % 3).await.unwrap(),
                }
            }
        }
        for _ in burst {
            let response = producer.receive().await.expect("the connection stays open");
            assert_eq!(response.code, 0, "{fault}: {:?}", response.remark);
            let offset: i32 = response.ext_fields.get("queueOffset").unwrap().parse().unwrap();
            assert_eq!(acknowledged.insert(offset, response.opaque.to_string()), None, "{fault}");
            // After a transfer the former leader forwards sends, and it does not keep the order of concurrent ones.
            assert!(
                offset == response.opaque || fault == "transfer",
                "{fault}: {} is at {offset}",
                response.opaque
            );
        }
        sent += BURST;

        let wake = Outgoing { queue_id: 1, body: fault.as_bytes(), ..Outgoing::default() };
        assert_eq!(producer.ask(0, wake.v2()).await.0.code, 0);
        let pulled = wait("the pull's response", async || {
            consumer.receive().await.filter(|frame| frame.is_response())
        })
        .await;
        assert_eq!(texts(&records(&pulled)), [fault], "{:?}", pulled.remark);
        let (list, _) =
            consumer.ask(2, request(RequestCode::GetConsumerListByGroup, &[("consumerGroup", "G")])).await;
        let list: GetConsumerListByGroupResponseBody = list.json().unwrap();
        assert_eq!(list.consumer_id_list, [Consumer::default().client_id]);
        match fault {
            "kill" => group.restart(old).await,
            // It still has the first attempts in its socket buffer.
            "pause" => group.resume(old),
            _ => {}
        }
    }
    group.settled().await;
    let expected: Vec<_> = acknowledged.into_values().collect();
    assert_eq!(texts(&Peer::new(&address).queue("T", 0).await), expected);
}
