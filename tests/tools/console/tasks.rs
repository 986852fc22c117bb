//! The configuration of topics, groups, users and quotas, and the views that explain a backlog.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn topics_and_groups_are_configured_and_deleted() {
    let cluster = TestCluster::start().await.registered().await;
    let console = Console::start(&cluster, &[]);
    let client = console.client();
    client.post("/api/topics", json!({ "name": "T", "queues": 2, "messageType": "FIFO" })).await.ok();
    client.wait_for_topic("T").await;
    for (change, status, text) in [
        (json!({ "name": "T", "writeQueues": 1 }), 409, "overtake"),
        (json!({ "name": "T", "writeQueues": 3, "reorder": true }), 409, "3 write queues but 2 read queues"),
        (json!({ "name": "T", "perm": 7 }), 400, "perm is 7"),
        (json!({ "name": "T", "messageType": "FIFO,+reserve.time=1" }), 400, "value is not in set"),
        (json!({ "name": "Missing", "perm": 4 }), 404, "Missing"),
    ] {
        client.post("/api/topic/update", change).await.fails(status, text);
    }
    let plan =
        client.post("/api/topic/update", json!({ "name": "T", "writeQueues": 1, "dryRun": true })).await;
    let fields = json!([{ "name": "writeQueueNums", "from": 2, "to": 1 }]);
    assert_eq!(
        (&plan.ok()["changes"][0]["fields"], &plan.ok()["risks"][0]["danger"]),
        (&fields, &json!("reorder"))
    );
    client.post("/api/topic/update", json!({ "name": "T", "writeQueues": 1, "reorder": true })).await.ok();
    client.post("/api/topic/update", json!({ "name": "T", "perm": 4 })).await.ok();
    let config = &client.get("/api/topic/config?name=T").await.ok()["configs"][0];
    let fields = ["readQueues", "writeQueues", "perm", "messageType"].map(|field| &config[field]);
    assert_eq!(json!(fields), json!([2, 1, 4, "FIFO"]));

    client.post("/api/group/update", json!({ "name": "G" })).await.fails(404, "does not exist");
    client.post("/api/groups", json!({ "name": "G", "consumeMessageOrderly": true })).await.ok();
    client.post("/api/groups", json!({ "name": "G" })).await.fails(409, "already exists");
    client.post("/api/group/update", json!({ "name": "G", "retryMaxTimes": 3 })).await.ok();
    let config = &client.get("/api/group/config?name=G").await.ok()["configs"][0];
    assert_eq!(json!([config["consumeMessageOrderly"], config["retryMaxTimes"]]), json!([true, 3]));

    client
        .post("/api/group/update", json!({ "name": "G", "consumeMessageOrderly": false }))
        .await
        .fails(409, "in any order");
    client.post("/api/group/delete", json!({ "name": "G" })).await.ok();
    client.get("/api/group/config?name=G").await.fails(404, "does not exist");
    client.post("/api/topic/delete", json!({ "name": "TBW102" })).await.fails(400, "system topic");
    client.get("/api/topic?name=TBW102").await.ok();
    client.post("/api/topic/update", json!({ "name": "T", "perm": 6 })).await.ok();
    cluster.peer().send(&Outgoing::default()).await;
    client.post("/api/topic/delete", json!({ "name": "T" })).await.fails(409, "deletes 1 unread messages");
    client.post("/api/topic/delete", json!({ "name": "T", "loss": true })).await.ok();
    client.get("/api/topic?name=T").await.fails(404, "T");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backlog_is_filtered_aged_and_previewed() {
    let cluster = TestCluster::start().await.registered().await;
    let console = Console::start(&cluster, &[]);
    let (client, peer) = (console.client(), cluster.peer());
    let long = format!("{}needle", "x".repeat(2000));
    for (body, tag) in [(long.as_str(), "a"), ("needle", "b"), ("hay", "a"), ("hay", "a"), ("hay", "b")] {
        peer.send(&Outgoing { body: body.as_bytes(), properties: &[("TAGS", tag)], ..Outgoing::default() })
            .await;
    }
    client.wait_for_topic("T").await;
    for (filter, offsets) in
        [("tag=b", json!([4, 1])), ("contains=needle", json!([1, 0])), ("tag=a&contains=needle", json!([0]))]
    {
        let page = client.get(&format!("/api/messages?topic=T&{filter}")).await;
        assert_eq!((page.column("queueOffset"), &page.ok()["scanned"]), (offsets, &json!(5)), "{filter}");
    }

    assert_eq!(peer.commit("G", "T", 0, 2).await.code, 0);
    for (to, expected) in [("earliest", [0, 2]), ("latest", [3, 0]), ("1", [0, 2])] {
        let preview = client.get(&format!("/api/group/reset-preview?group=G&topic=T&to={to}")).await.ok();
        assert_eq!(json!([preview["skipped"], preview["repeated"]]), json!(expected), "{to}");
    }
    let stored_ms = client.get("/api/messages?topic=T").await.column("storeTimestamp")[2].as_i64().unwrap();
    let age_ms = || quorate_base::env::Clock::system().now_ms() - stored_ms;
    let least = age_ms();
    let (list, group) = (client.get("/api/groups").await, client.get("/api/group?name=G").await.ok());
    assert_eq!((list.column("lag"), list.column("clients")), (json!([3]), json!([0])));
    for reported in [&list.column("lagAgeMs")[0], &group["lagAgeMs"], &group["queues"][0]["lagAgeMs"]] {
        assert!((least..=age_ms()).contains(&reported.as_i64().unwrap()), "{reported} is below {least}");
    }

    let properties = &[("KEYS", "later"), ("UNIQ_KEY", "A1"), ("TIMER_DELAY_SEC", "3600")];
    peer.send(&Outgoing { body: b"timer", properties, ..Outgoing::default() }).await;
    let listed = wait("the timer", async || {
        client.get("/api/pending").await.ok()["groups"][0]["messages"].get(0).cloned()
    })
    .await;
    let by_id = format!("/api/messages?topic=T&id={}", listed["offsetMsgId"].as_str().unwrap());
    assert_eq!(client.get(&by_id).await.column("body"), json!(["timer"]));
    for query in ["key=later", "id=A1"] {
        let path = format!("/api/messages?topic=T&{query}");
        let found = wait("the index", async || client.get(&path).await.ok()["pending"].get(0).cloned()).await;
        assert_eq!(json!([found["body"], found["dueAt"]]), json!(["timer", listed["dueMs"]]));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn users_permissions_and_quotas_are_changed() {
    let cluster = secured_cluster().await;
    let console = Console::start(&cluster, &[]);
    let admin = console.client().sign_in("admin").await;
    admin.post("/api/topics", json!({ "name": "T", "queues": 1 })).await.ok();
    admin.wait_for_topic("T").await;
    admin.post("/api/users", json!({ "name": "bob", "password": "bob-secret" })).await.ok();
    let bob = console.client().sign_in("bob").await;
    let send = async || bob.post("/api/messages", json!({ "topic": "T", "body": "x" })).await.status;
    let entry = json!({ "name": "bob", "resource": "Topic:T", "actions": ["Pub"], "decision": "Allow" });
    admin.post("/api/user/grant", entry).await.ok();
    for (path, body, status, text) in [
        ("/api/user/revoke", json!({ "name": "bob", "resource": " " }), 400, "resource is empty"),
        ("/api/users", json!({ "name": "carol" }), 400, "password is empty"),
        ("/api/user/update", json!({ "name": "bob", "status": "off" }), 400, "enable or disable"),
        ("/api/user/update", json!({ "name": "admin", "status": "disable" }), 409, "another user"),
        ("/api/user/delete", json!({ "name": "admin" }), 409, "another user"),
        ("/api/quotas", json!({ "kind": "user", "name": "bob", "sendRate": 0 }), 400, "sendRate is 0"),
    ] {
        admin.post(path, body).await.fails(status, text);
    }
    assert_eq!(send().await, 200);
    admin.post("/api/user/revoke", json!({ "name": "bob", "resource": "Topic:T" })).await.ok();
    assert_eq!(send().await, 403);

    let quota = json!({ "kind": "user", "name": "bob", "sendRate": 5, "consumeRate": "unlimited" });
    admin.post("/api/quotas", quota).await.ok();
    admin.post("/api/quotas", json!({ "kind": "user", "name": "bob", "consumeRate": "default" })).await.ok();
    assert_eq!(admin.get("/api/quotas").await.column("rates"), json!([{ "sendRate": 5 }]));
    admin.post("/api/user/delete", json!({ "name": "bob" })).await.ok();
    assert_eq!(admin.get("/api/users").await.column("name"), json!(["admin", "alice"]));
    assert!(!console.process.output().contains("-secret"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_only_console_shows_the_cluster_and_changes_nothing() {
    let cluster = TestCluster::start().await.registered().await;
    cluster.peer().send_texts("T", &["m"]).await;
    let console = Console::start(&cluster, &["--read-only"]);
    let client = console.client();
    client.wait_for_topic("T").await;
    assert_eq!(client.get("/api/session").await.ok()["readOnly"], true);
    client.post("/api/topic/delete", json!({ "name": "T" })).await.fails(403, "read-only");
    client.get("/api/topic/config?name=T").await.ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_filtered_search_by_key_reaches_beyond_the_newest_messages() {
    let cluster = TestCluster::start().await.registered().await;
    let console = Console::start(&cluster, &[]);
    for tag in ["created"].into_iter().chain(["updated"; 200]) {
        cluster
            .peer()
            .send(&Outgoing { properties: &[("KEYS", "k"), ("TAGS", tag)], ..Outgoing::default() })
            .await;
    }
    console.client().wait_for_topic("T").await;
    assert_eq!(
        console.client().get("/api/messages?topic=T&key=k&tag=created").await.column("queueOffset"),
        json!([0])
    );
    cluster.stop().await;
}
