//! Listing and redelivery of dead letters.

use quorate_protocol::remoting::RequestCode;
use serde_json::Value;

use super::{Admin, after, assert_row};
use crate::harness::{Received, request, texts, wait};

/// More than one batch of a redelivery.
const COUNT: usize = 40;

pub(super) async fn run(admin: &Admin) {
    let peer = &admin.peer;
    admin.topic("Poison", 1).await;
    let bodies: Vec<String> = (0..COUNT).map(|number| format!("m{number:02}")).collect();
    peer.send_texts("Poison", &bodies.iter().map(String::as_str).collect::<Vec<_>>()).await;
    let sent = peer.queue("Poison", 0).await;
    let fail = async |group: &str, message: &Received| {
        let offset = message.position.to_string();
        let fields = [("group", group), ("offset", &offset), ("delayLevel", "0"), ("maxReconsumeTimes", "0")];
        peer.ok(request(RequestCode::ConsumerSendMsgBack, &fields)).await;
    };
    fail("Bystander", &sent[0]).await;
    let mut between = 0;
    for (number, message) in sent.iter().enumerate() {
        if number == 3 {
            between = peer.queue("%DLQ%Failing", 0).await[2].store_timestamp + 1;
            after(between).await;
        }
        fail("Failing", message).await;
    }
    admin.route("%DLQ%Failing").await;
    admin.route("%DLQ%Bystander").await;
    let redeliver = async |selection: &str| {
        let result = admin.json(&format!("redeliverDeadLetters -g Failing {selection}")).await;
        ["redelivered", "alreadyRedelivered"].map(|key| result[key].as_u64().unwrap())
    };

    let first = sent[0].property("UNIQ_KEY").unwrap();
    let printed = admin.prints("listDeadLetters -g Failing -m 2").await;
    assert_row(&printed, &format!("{first} Poison broker-a"));
    assert_row(&printed, "Listed 2 of 40 dead letters.");
    admin.run("redeliverDeadLetters -g Failing").await.complained(2, "--all");
    admin
        .run("redeliverDeadLetters -g Fialing --all")
        .await
        .complained(1, "Fialing has no retry or dead-letter topic");
    admin.run("redeliverDeadLetters -g Failing -i 0A0B").await.complained(1, "no dead letter with ID 0A0B");

    assert_eq!(redeliver(&format!("-i {first}")).await, [1, 0]);
    assert_eq!(redeliver(&format!("-i {first}")).await, [0, 1], "while the copy is still delayed");
    let listed = admin.json("listDeadLetters -g Failing -m 2").await;
    let letters = &listed["deadLetters"];
    assert_eq!(
        [&letters[0]["redelivered"], &letters[1]["redelivered"]],
        [&Value::Bool(true), &Value::Bool(false)]
    );
    assert_eq!(
        redeliver(&format!("-i {}", letters[1]["message"]["offsetMsgId"].as_str().unwrap())).await,
        [1, 0]
    );
    assert_eq!(redeliver(&format!("-e {between}")).await, [1, 2]);
    // Two operators at the same time, after a run that ended early.
    tokio::join!(redeliver("--all"), redeliver("--all"));

    // Delayed copies are delivered in order, so this one arrives after any duplicate.
    admin.prints("redeliverDeadLetters -g Bystander --all").await;
    wait("the last copy arrives", async || (peer.max_offset("%RETRY%Bystander", 0).await > 0).then_some(()))
        .await;
    let copies = peer.queue("%RETRY%Failing", 0).await;
    let mut received = texts(&copies);
    received.sort();
    assert_eq!(received, bodies);
    assert_eq!(
        (copies[0].property("RETRY_TOPIC"), copies[0].property("UNIQ_KEY")),
        (Some("Poison"), Some(first))
    );
    assert_eq!(peer.max_offset("%RETRY%Bystander", 0).await, 1);
    assert_eq!(peer.queue("Poison", 0).await.len(), COUNT, "other groups receive nothing");
    assert_eq!(redeliver("--all").await, [0, 40]);

    let order = Vec::from_iter((0..COUNT).map(|number| &sent[number * 7 % COUNT]));
    for message in &order {
        fail("Ordered", message).await;
    }
    admin.route("%DLQ%Ordered").await;
    admin.prints("redeliverDeadLetters -g Ordered --all").await;
    let ids = |messages: Vec<&Received>| {
        Vec::from_iter(messages.iter().map(|it| it.property("UNIQ_KEY").unwrap().to_owned()))
    };
    assert_eq!(
        ids(peer.queue("%RETRY%Ordered", 0).await.iter().collect()),
        ids(order),
        "pipelined copies keep their order"
    );

    // A message that fails again is a new dead letter.
    fail("Failing", &copies[0]).await;
    assert_eq!(redeliver(&format!("-i {first}")).await, [1, 1]);
}

/// A repeated run recognizes its own copies, although users' keys are not indexed.
pub(super) async fn without_index(admin: &Admin) {
    let offset = admin.peer.queue("T", 0).await[0].position.to_string();
    let fields = [("group", "G"), ("offset", &offset), ("delayLevel", "-1")];
    admin.peer.ok(request(RequestCode::ConsumerSendMsgBack, &fields)).await;
    admin.route("%DLQ%G").await;
    for counted in ["redelivered", "alreadyRedelivered"] {
        assert_eq!(admin.json("redeliverDeadLetters -g G --all").await[counted], 1);
    }
}
