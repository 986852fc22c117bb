//! Commands that change and export topics, consumer groups and broker settings.

use quorate_base::env::Disk;
use serde_json::{Value, json};

use super::{Admin, assert_row};
use crate::harness::request;

pub(super) async fn run(admin: &Admin) {
    json_files(admin).await;
    tokio::join!(exports(admin), settings(admin));
}

async fn json_files(admin: &Admin) {
    let write = |name: &str, bytes: &[u8]| Disk::real().replace(&admin.directory.join(name), bytes).unwrap();
    write(
        "topics.json",
        "\u{feff}[{\"topicName\":\"Listed\",\n\"readQueueNums\":5,\"writeQueueNum\":5}]".as_bytes(),
    );
    let error = "topics.json, line 2, field \"writeQueueNum\": unknown field";
    admin.run("updateTopicList -c DefaultCluster -f topics.json").await.complained(1, error);
    write("topics.json", br#"[{"topicName":"Listed","readQueueNums":5}]"#);
    admin.prints("updateTopicList -c DefaultCluster -f topics.json").await;
    admin.route("Listed").await;

    let groups = r#"[{"groupName":"Listed","retryMaxTimes":3}]"#;
    let utf16: Vec<u8> = format!("\u{feff}{groups}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    write("groups.json", &utf16);
    admin.prints("updateSubGroupList -c DefaultCluster -f groups.json").await;
    assert_row(&admin.prints("getConsumerConfig -g Listed").await, "retryMaxTimes = 3");
    admin.run("getConsumerConfig -g Unlisted").await.complained(1, "Unlisted does not exist");

    for (text, error) in [
        (
            "[\n{\"retryMaxTimes\":\n\"x\"}]",
            "wrong.json, line 3, field \"retryMaxTimes\": x is not an integer",
        ),
        ("\n{}", "wrong.json, line 2: expected an array"),
        ("[{\"groupName\":\"G\"},\n{\n", "wrong.json, line 2: unexpected end of input"),
        ("[{\"groupName\":\"G\"},{}]", "wrong.json: entry 2 has no groupName"),
    ] {
        write("wrong.json", text.as_bytes());
        let ran = admin.run("updateSubGroupList -c DefaultCluster -f wrong.json").await;
        assert_eq!((ran.code, ran.err), (Some(1), format!("mqadmin: {error}\n")));
    }
}

async fn exports(admin: &Admin) {
    let export = async |line: &str, name: &str| -> Value {
        assert_eq!(
            admin.prints(&format!("{line} -f export")).await,
            format!("export export/{name} success\n")
        );
        serde_json::from_slice(&Disk::real().read(&admin.directory.join("export").join(name)).unwrap())
            .unwrap()
    };
    let metadata = export("exportMetadata -c DefaultCluster", "metadata.json").await;
    let (topics, groups) = (&metadata["topicConfigTable"], &metadata["subscriptionGroupTable"]);
    assert_eq!(
        (&topics["Listed"]["readQueueNums"], &groups["Listed"]["retryMaxTimes"]),
        (&json!(5), &json!(3))
    );
    for built_in in [&topics["TBW102"], &topics["broker-a"], &groups["TOOLS_CONSUMER"]] {
        assert_eq!(built_in, &Value::Null);
    }
    assert_eq!(groups["Unlisted"], Value::Null, "getConsumerConfig creates no group");
    let line = format!("exportMetadata -b {} -t", admin.broker);
    let only = export(&line, "topic.json").await;
    assert_eq!(
        (&only["topicConfigTable"]["Listed"], &only["subscriptionGroupTable"]),
        (&topics["Listed"], &Value::Null)
    );

    // An export, whose attributes have no signs, is valid input.
    admin.prints("updateTopic -c DefaultCluster -t Fifo -a +message.type=FIFO -o FALSE").await;
    let mut topic = export(&line, "topic.json").await["topicConfigTable"]["Fifo"].take();
    topic["topicName"] = json!("Imported");
    Disk::real()
        .replace(&admin.directory.join("import.json"), json!([topic]).to_string().as_bytes())
        .unwrap();
    admin.prints("updateTopicList -c DefaultCluster -f import.json").await;
    assert_eq!(export(&line, "topic.json").await["topicConfigTable"]["Imported"], topic);

    let configs = export("exportConfigs -c DefaultCluster", "configs.json").await;
    assert_eq!(
        configs["clusterScale"],
        json!({ "namesrvSize": 1, "masterBrokerSize": 1, "slaveBrokerSize": 2 })
    );
    assert_eq!(configs["brokerConfigs"]["broker-a"]["traceTopicEnable"], "true");

    let metrics = export("exportMetrics -c DefaultCluster", "metrics.json").await;
    let quota = &metrics["evaluateReport"]["broker-a"]["runtimeQuota"];
    assert!(
        quota["topicSize"].as_u64() >= Some(1) && quota["diskRatio"]["commitLogDiskRatio"].is_string(),
        "{quota}"
    );
    assert_eq!(metrics["totalData"]["totalTps"]["totalNormalInTps"], quota["tps"]["normalInTps"]);
}

async fn settings(admin: &Admin) {
    admin.prints("setConsumeMode -c DefaultCluster -t Listed -g Listed -m pop -q 2").await;
    let modes: Value = admin.peer.ok(request::get_all_message_request_mode()).await.json().unwrap();
    let mode = &modes["messageRequestModeMap"]["Listed"]["Listed"];
    assert_eq!((&mode["mode"], &mode["popShareQueueNum"]), (&json!("POP"), &json!(2)), "{modes}");

    let allocation = admin.json("allocateMQ -t Listed -i b,a").await;
    let ids = |id: &str| -> Value {
        allocation["result"][id].as_array().unwrap().iter().map(|q| q["queueId"].clone()).collect()
    };
    assert_eq!([ids("a"), ids("b")], [json!([0, 1, 2]), json!([3, 4])]);

    admin.prints("updateOrderConf -t Ordered -m put -v broker-a:2").await;
    assert_eq!(admin.json("updateOrderConf -t Ordered -m get").await["orderConf"], "broker-a:2");
    admin.run("updateOrderConf -t Ordered -m put -v broker-a=2").await.complained(2, "BROKER_NAME:QUEUES");
    admin.prints("updateOrderConf -t Ordered -m delete").await;
    admin.run("updateOrderConf -t Ordered -m get").await.complained(1, "no order configuration");

    let thresholds = async || -> Value {
        let all = admin.json("getColdDataFlowCtrInfo -c DefaultCluster").await;
        all.as_object().unwrap().values().map(|info| info["configTable"]["Listed"].clone()).collect()
    };
    let update = "updateColdDataFlowCtrGroupConfig -c DefaultCluster -g Listed -v 1024";
    admin.run(update).await.complained(0, "will be lost at the next restart");
    assert_eq!(thresholds().await, json!([1024, 1024, 1024]));
    admin.prints("removeColdDataFlowCtrGroupConfig -c DefaultCluster -g Listed").await;
    assert_eq!(thresholds().await, json!([null, null, null]));
}
