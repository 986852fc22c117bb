//! Destructive commands show their effect, and a dry run has none.

use quorate_base::env::Disk;
use quorate_base::model::Topic;
use quorate_config::BrokerConfig;
use quorate_protocol::remoting::header::PurgeTopicRequestHeader;

use super::Admin;
use crate::harness::{Outgoing, Servers, TestCluster, request};

#[tokio::test(flavor = "multi_thread")]
async fn destructive_commands_show_their_effect_and_reject_implausible_times() {
    let configure = |config: &mut BrokerConfig| {
        config.mapped_file_size_commit_log = 64 << 10;
        (config.delete_when, config.clean_resource_interval) = (String::new(), 3_600_000);
    };
    let (cluster, directory) =
        (TestCluster::start_with(configure, Disk::real()).await, tempfile::tempdir().unwrap());
    let admin = Admin {
        namesrv: cluster.namesrv_addr(),
        directory: directory.path().to_owned(),
        broker: cluster.broker_addr(),
        peer: cluster.peer(),
    };
    let peer = &admin.peer;
    admin.route("TBW102").await;
    admin.topic("T", 1).await;
    admin.topic("%DLQ%G", 1).await;
    peer.send_texts("%DLQ%G", &["dead"]).await;
    for _ in 0..5 {
        peer.send(&Outgoing { body: &[b'x'; 16 << 10], ..Outgoing::default() }).await;
    }
    for (group, offset) in [("G", 2), ("Ahead", 4)] {
        assert_eq!(peer.commit(group, "T", 0, offset).await.code, 0);
    }
    super::after(peer.queue("T", 0).await[4].store_timestamp + 1000).await;

    for command in
        ["purgeTopic -t T --before", "resetOffsetByTime -g G -t T -s", "restore --from a --to b --until"]
    {
        admin.run(&format!("{command} 22621228170501")).await.complained(2, "is in the future");
        admin.run(&format!("{command} 1798476289000000")).await.complained(2, "not a plausible time");
    }
    let purged =
        admin.run("purgeTopic -t T --before 20201228170501").await.complained(0, "2020-12-28T17:05:01");
    assert_eq!(purged.out, "purged 0 messages of topic T from broker-a\n");
    let header =
        PurgeTopicRequestHeader { topic: Topic::new("T"), before_timestamp: Some(20_201_228_170_501) };
    assert!(peer.call(request::purge_topic(&header)).await.remark.unwrap().contains("future"));

    let retain = "updateTopic -c DefaultCluster -t T -r 1 -w 1 -a +retention.ms";
    admin.run(&format!("{retain}=604800000")).await.complained(0, "expire after 72 hours (fileReservedTime)");
    admin.run(&format!("updateBrokerConfig -b {} -k fileReservedTime -v 0", admin.broker)).await;
    for (line, effect) in [
        ("purgeTopic -t T --before now", "purges 5 messages"),
        (&format!("{retain}=1000"), "lets 5 messages"),
        ("deleteTopic -c DefaultCluster -t T", "with 5 messages"),
        ("deleteTopic -c DefaultCluster -t Absent", "deletes no message"),
        ("deleteSubGroup -c DefaultCluster -g G -r true", "%DLQ%G with 1 messages"),
        ("resetOffsetByTime -g G -t T -s 20201228170501", "skips 0 messages, and repeats 2"),
        ("resetOffsetByTime -g G -t T -s 0", "skips 0 messages, and repeats 2"),
        ("resetOffsetByTime -g G -t T -s -1", "to the end: it skips 3"),
        ("resetOffsetByTime -g G -t T -s now -f false", "skips 0 messages, and repeats 0"),
        (&format!("resetOffsetByTime -g G -t T -b {} -q 0 -o 3", admin.broker), "skips 1"),
        ("skipAccumulatedMessage -g G -t T", "skips 3"),
        ("cloneGroupOffset -s Ahead -d G -t T", "skips 2"),
        ("deleteExpiredCommitLog", "up to 1 segments"),
        ("cleanUnusedTopic", "0 unused topics"),
        ("cleanExpiredCQ", "below position 0"),
    ] {
        let printed = admin.prints(&format!("{line} --dry-run")).await;
        assert!(printed.contains(effect), "{line}: {printed}");
        assert_eq!((peer.queue("T", 0).await.len(), peer.committed("G", "T", 0).await), (5, Ok(2)), "{line}");
    }
    assert!(admin.run("doctor").await.out.contains("retention.ms=604800000 cannot extend"));
    let skip = admin.json("skipAccumulatedMessage -g G -t T --dry-run").await;
    assert!(skip["dryRun"] == true && skip["skipped"] == 3, "{skip}");
    admin.run("skipAccumulatedMessage -g G -t T").await.complained(0, "skips 3");
    admin.run("deleteTopic -c DefaultCluster -t T --allowLoss").await.complained(0, "with 5 messages");
    cluster.stop().await;
}
