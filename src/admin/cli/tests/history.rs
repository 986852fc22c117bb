//! `purgeTopic` and `topicSize`.

use super::*;
use crate::program::{FAILED, USAGE};

#[tokio::test]
async fn an_invalid_time_or_cluster_purges_nothing() {
    for (options, code, error) in [
        ("--before yesterday", USAGE, "expected Unix milliseconds"),
        ("--before 2026-02-30#00:00:00:000", USAGE, "expected Unix milliseconds"),
        ("-c Other", FAILED, "no broker group of cluster \"Other\" hosts topic T"),
    ] {
        let ran = mqadmin(cluster(), &format!("purgeTopic -n ADDRESS -t T {options}")).await;
        assert_eq!((ran.code, ran.out.as_str()), (code, ""), "{options}");
        assert!(ran.err.contains(error), "{}", ran.err);
        assert!(ran.seen.iter().all(|request| request.request_code() != Some(RequestCode::PurgeTopic)));
    }
}

#[tokio::test]
async fn a_group_without_a_master_does_not_stop_the_purge_of_the_others() {
    const TWO_GROUPS: &str = r#"{"brokerDatas":[
        {"brokerAddrs":{"0":"ADDRESS"},"brokerName":"broker-b","cluster":"DefaultCluster"},
        {"brokerAddrs":{"1":"ADDRESS"},"brokerName":"broker-a","cluster":"DefaultCluster"}],"queueDatas":[]}"#;
    let answers = Answers::from([
        (RequestCode::GetRouteinfoByTopic, text(TWO_GROUPS)),
        (RequestCode::GetBrokerClusterInfo, text(CLUSTER)),
        (RequestCode::PurgeTopic, text(r#"{"messages":7}"#)),
    ]);
    let ran = mqadmin(answers, "purgeTopic -n ADDRESS -t T").await;
    assert_eq!((ran.code, ran.out.as_str()), (FAILED, "purged 7 messages of topic T from broker-b\n"));
    assert!(ran.err.contains("group broker-a has no master"), "{}", ran.err);
}

#[tokio::test]
async fn a_broker_without_the_requests_is_named() {
    for line in ["purgeTopic -n ADDRESS -t T", "topicSize -n ADDRESS", "topicSize -b ADDRESS -t T"] {
        let ran = mqadmin(cluster(), line).await;
        assert_eq!(ran.code, FAILED, "{line}");
        assert!(ran.err.contains("Apache RocketMQ or an older Quorate release"), "{}", ran.err);
        assert!(ran.err.contains("ADDRESS returned CODE: 3"), "{}", ran.err);
    }
}

#[tokio::test]
async fn a_dry_run_sends_no_change_to_an_older_broker() {
    for (line, code) in [
        ("purgeTopic -t T", RequestCode::PurgeTopic),
        ("updateTopic -c DefaultCluster -t T -a +retention.ms=1000", RequestCode::UpdateAndCreateTopic),
        ("deleteExpiredCommitLog", RequestCode::DeleteExpiredCommitlog),
        ("cleanUnusedTopic", RequestCode::CleanUnusedTopic),
        ("cleanExpiredCQ", RequestCode::CleanExpiredConsumequeue),
    ] {
        let answers = || empty_cluster().into_iter().chain([(code, text(r#"{"messages":7}"#))]).collect();
        let ran = mqadmin(answers(), &format!("{line} -n ADDRESS --dry-run")).await;
        assert!(ran.code == FAILED && ran.err.contains("cannot preview"), "{line}: {}", ran.err);
        assert!(ran.seen.iter().all(|request| request.request_code() != Some(code)), "{line}");
        assert_eq!(mqadmin(answers(), &format!("{line} -n ADDRESS")).await.code, 0, "{line}");
    }
}

#[tokio::test]
async fn a_paused_retention_fails_the_deletion_of_expired_segments() {
    let answers = [
        (RequestCode::DeleteExpiredCommitlog, done()),
        (RequestCode::GetBrokerConfig, text("mappedFileSizeCommitLog=1024\n")),
        (RequestCode::PreviewCleanup, text(r#"{"expiredSegments":3,"paused":"the members disagree"}"#)),
    ];
    let ran = mqadmin(answers.into(), "deleteExpiredCommitLog -b ADDRESS").await;
    assert_eq!((ran.code, ran.out.as_str()), (FAILED, "false\n"));
    assert_eq!(ran.err, "mqadmin: ADDRESS has kept 3 expired segments, because the members disagree\n");
}
