//! `messageHistory`, `explainLag`, and the commands that act on their findings. `tests/incidents` has the stock clients.

mod actions;
mod history;
mod lag;

use quorate_protocol::remoting::RequestCode;
use serde_json::Value;

use crate::harness::{
    Consumer, InProcessCluster, Outgoing, Peer, Pull, Received, Servers, records, request, update_topic, wait,
};

struct Site {
    cluster: InProcessCluster,
    peer: Peer,
}

impl Site {
    /// Starts a single broker or a Raft group, with the topic `T` of one queue.
    async fn start(replicas: usize) -> Self {
        let mut cluster =
            InProcessCluster::prepare(replicas, &["enablePropertyFilter=true", "recallMessageEnable=true"])
                .await;
        cluster.start_stopped().await;
        let peer = cluster.peer(if replicas > 1 { cluster.leader().await } else { 0 });
        wait("feature level 6", async || {
            let status = peer.call(request::get_raft_status()).await;
            (replicas == 1 || status.json::<Value>().ok()?["featureLevel"] == 6).then_some(())
        })
        .await;
        peer.ok(update_topic("T", 1, "")).await;
        let site = Self { cluster, peer };
        site.routed().await;
        site
    }

    async fn routed(&self) {
        wait("the route", async || self.cluster.mqadmin("topicStatus -t T").await.is_success().then_some(()))
            .await;
    }

    async fn json(&self, line: &str) -> Value {
        self.cluster.mqadmin(line).in_json().await.succeeded().json()
    }

    /// Sends a message whose ID and body are `id`, and returns its offset message ID.
    async fn send(&self, id: &str, more: &[(&str, &str)]) -> String {
        let properties = [&[("UNIQ_KEY", id)], more].concat();
        self.peer
            .send(&Outgoing { body: id.as_bytes(), properties: &properties, ..Outgoing::default() })
            .await
            .msg_id
    }

    async fn send_all(&self, ids: &str) {
        for id in ids.split(' ') {
            self.send(id, &[]).await;
        }
    }

    async fn explained(&self, group: &str, after: u32) -> Value {
        self.json(&format!("explainLag -g {group} -t T --after {after}")).await["queues"][0].take()
    }

    /// Connects a push consumer, which starts at `offset` unless its group has one.
    async fn join(&self, group: &'static str, client_id: &str, expression: &str, offset: i64) -> Member {
        let (peer, retry) = (Peer::new(&self.peer.address), format!("%RETRY%{group}"));
        let subscriptions = [("T", expression, 1), (&retry, "*", 1)];
        peer.ok(
            Consumer { client_id, group, subscriptions: &subscriptions, ..Consumer::default() }.heartbeat()
        )
        .await;
        peer.call(request::query_offset(group, "T", 0)).await;
        let member = Member { peer, group };
        member.peer.call(request::query_offset(group, &retry, 0)).await;
        member.pull(&retry, 0).await;
        member.pull("T", offset).await;
        wait("the group's start", async || member.peer.committed(group, "T", 0).await.ok()).await;
        member
    }
}

struct Member {
    peer: Peer,
    group: &'static str,
}

impl Member {
    async fn pull(&self, topic: &str, offset: i64) -> Vec<Received> {
        let pull = Pull {
            group: self.group,
            topic,
            offset,
            sys_flag: 0,
            subscription: None,
            sub_version: 1,
            ..Pull::default()
        };
        records(&self.peer.pull(&pull).await)
    }

    async fn commit(&self, topic: &str, offset: i64) {
        assert_eq!(self.peer.commit(self.group, topic, 0, offset).await.code, 0);
    }

    async fn send_back(&self, message: &Received, level: &str) {
        let offset = message.position.to_string();
        let fields =
            [("group", self.group), ("offset", &offset), ("delayLevel", level), ("maxReconsumeTimes", "16")];
        self.peer.ok(request(RequestCode::ConsumerSendMsgBack, &fields)).await;
    }
}
