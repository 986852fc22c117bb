//! `mqadmin apply` and `export`.

use quorate_base::env::Disk;
use serde_json::json;

use super::groups::{await_perm, command, succeeds, two_groups};
use crate::harness::*;
use crate::security::access::cluster::{ADMIN, CREDENTIALS, ENFORCING, ok};

const GATEWAY: &str = r#"initGatewayUser={"username":"gateway","password":"hunter2-gateway"}"#;
const SHOP: &str = "
topics:
  - name: T
    type: FIFO
    queues: 4
    order: true
    attributes: {retention.ms: 3600000}
  - name: Audit
consumerGroups:
  - name: billing
    consumeMessageOrderly: true
    groupRetryPolicy: {type: CUSTOMIZED, customizedRetryPolicy: {next: [1000, 5000]}}
users:
  - name: shop
    passwordEnv: SHOP_PASSWORD
    acl:
      - {resource: 'Topic:T', actions: [sub, Pub]}
      - {resource: 'Group:billing', actions: [Sub], sourceIps: [127.0.0.0/8]}
  - name: report
    passwordFile: report.txt
    status: disable
quotas:
  - {user: shop, sendRate: 1000, consumeRate: unlimited}
";

struct Site {
    a: InProcessCluster,
    b: InProcessCluster,
    directory: tempfile::TempDir,
}

impl Site {
    async fn start() -> Self {
        let (a, b) = two_groups(&[&CREDENTIALS[..], &ENFORCING, &[GATEWAY]].concat()).await;
        let directory = tempfile::tempdir().unwrap();
        Disk::real().replace(&directory.path().join("report.txt"), b"hunter2-report\r\n").unwrap();
        Self { a, b, directory }
    }

    fn apply(&self, text: &str, options: &str) -> Mqadmin {
        let path = self.directory.path().join("cluster.yaml");
        Disk::real().replace(&path, text.as_bytes()).unwrap();
        let line = format!("apply -f {} {options}", path.display());
        command(&self.a, line.trim()).env("SHOP_PASSWORD", "hunter2-shop")
    }

    async fn assert_matches(&self, text: &str, options: &str) {
        let ran = self.apply(text, &format!("--dry-run {options}")).await;
        assert_eq!(
            (ran.code, ran.out.as_str()),
            (Some(0), "The cluster matches the file.\n"),
            "{text}{}",
            ran.err
        );
    }

    async fn export(&self) -> String {
        command(&self.a, "export").await.succeeded().out
    }

    async fn stop(self) {
        self.b.stop().await;
        self.a.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_follows_its_file() {
    let site = Site::start().await;
    let empty = site.export().await;
    let planned = site.apply(SHOP, "--dry-run").await;
    assert_eq!(planned.code, Some(3), "{}", planned.err);
    assert!(
        planned.out.contains("create user shop on broker-a, broker-b: password ******\n"),
        "{}",
        planned.out
    );
    assert!(!planned.printed().contains("hunter2") && site.export().await == empty);

    site.apply(SHOP, "").await.succeeded();
    site.assert_matches(SHOP, "--prune").await;
    ok(&site.b.peer(0), "shop", Outgoing::default().v2()).await;

    // A list or a map is one value.
    let changed = SHOP.replace("{retention.ms: 3600000}", "{}").replace("sendRate: 1000, ", "");
    let changed = changed.replace("      - {resource: 'Topic:T', actions: [sub, Pub]}\n", "");
    let changes =
        site.apply(&changed, "").env("SHOP_PASSWORD", "another-secret").in_json().await.succeeded().json();
    let fields = changes["changes"].as_array().unwrap().iter().map(|change| &change["fields"][0]["name"]);
    assert_eq!(json!(Vec::from_iter(fields)), json!(["Topic:T", "password", "sendRate", "retention.ms"]));
    site.apply(SHOP, "").await.succeeded();

    for (wrong, error) in [
        (SHOP.replace("queues: 4", "queues: 8"), "--allowReorder"),
        (SHOP.replace("Orderly: true", "Orderly: false"), "--allowReorder"),
        (SHOP.replace("queues: 4", "queue: 4"), "line 5"),
        (SHOP.replace("retention.ms", "retention"), "unsupported key: retention"),
        (SHOP.replace("[Sub]", "[Subscribe]"), "unknown action"),
        (SHOP.replace("name: Audit", "name: T"), "topic T appears twice"),
        (SHOP.replace("name: Audit", "name: Au dit"), "Au dit"),
        (SHOP.replace("passwordFile: report.txt", "password: hunter2"), "use passwordEnv or passwordFile"),
        (SHOP.replace("SHOP_PASSWORD", "UNSET_PASSWORD"), "UNSET_PASSWORD is not set"),
        (SHOP.replace("users:", "users:\n  - name: new"), "needs passwordEnv"),
        (
            SHOP.replace("users:", &format!("users:\n  - {{name: {ADMIN}, status: disable}}")),
            "as another user",
        ),
        (SHOP.replace("name: Audit", "{name: Audit, brokerNames: [broker-x]}"), "unknown broker group"),
    ] {
        let wrong = wrong.replace("sendRate: 1000", "sendRate: 7");
        for options in ["--dry-run", ""] {
            site.apply(&wrong, options).await.complained(1, error);
        }
    }
    site.assert_matches(SHOP, "").await;

    let fewer = "topics: [{name: Audit}]\nusers: []\n";
    site.assert_matches(fewer, "").await;
    site.apply(fewer, "--prune").await.complained(1, "deletes 1 unread messages of topic T");
    site.apply(fewer, "--prune --allowLoss").await.succeeded();
    let left = command(&site.a, "export").in_json().await.json();
    let names = ["topics", "users", "consumerGroups"]
        .map(|section| json!(Vec::from_iter(left[section].as_array().unwrap().iter().map(|it| &it["name"]))));
    assert_eq!(json!(names), json!([["Audit"], [ADMIN, "gateway"], ["billing"]]));
    site.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_applies_without_a_change_although_the_groups_differ() {
    let site = Site::start().await;
    site.apply(SHOP, "").await.succeeded();
    let second = site.b.address(0);
    for line in [
        "updateTopic -t Audit -r 12 -w 3 -p 4",
        "updateTopic -t 007 -o true",
        "updateSubGroup -g null -r 1 --attributes +priority.factor=7",
        "createUser -u local -p hunter2-local -t Super",
        "createAcl -s User:shop -r Topic:Secret* -a All -d Deny",
        "updateQuota -t * --sendByteRate 5",
    ] {
        succeeds(&site.a, &format!("{line} -b {second}")).await;
    }
    succeeds(&site.a, "updateOrderConf -m put -t T -v broker-b:2;broker-a:1").await;
    let exported = site.export().await;
    assert!(!exported.contains("hunter2") && exported.contains("brokerNames"), "{exported}");
    site.assert_matches(&exported, "--prune").await;

    // It also recreates what it describes.
    site.apply("{topics: [], consumerGroups: [], quotas: []}", "--prune").await.succeeded();
    assert_ne!(site.export().await, exported);
    site.apply(&exported, "").await.succeeded();
    assert_eq!(site.export().await, exported);
    site.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_run_resumes() {
    let mut site = Site::start().await;
    let topics = (0..300).map(|number| format!("  - {{name: Many{number}, type: FIFO, queues: 1}}\n"));
    let file = SHOP.replace("topics:\n", &format!("topics:\n{}", String::from_iter(topics)));
    // What a run leaves that reached one group only.
    let partial = file.replace("queues: 1}", "queues: 1, brokerNames: [broker-a]}");
    site.apply(&partial, "").await.succeeded();
    await_perm(&site.a, "Many299", "broker-a", 6).await;

    site.b.stop_replicas(&|_| true).await;
    site.apply(&file, "").await.failed();
    site.b.start_stopped().await;
    let leader = site.a.leader().await;
    site.a.stop_replicas(&|index| index == leader).await;
    site.a.start_stopped().await;
    succeeds(&site.a, "health --wait 90").await;
    site.apply(&file, "").await.succeeded();
    site.assert_matches(&file, "--prune").await;
    site.stop().await;
}
