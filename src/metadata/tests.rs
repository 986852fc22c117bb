//! Tests of all tables together, and the commands that the tests of this module share.

use std::collections::BTreeMap;
use std::path::Path;

use quorate_auth::{Change, User, UserUpdate};
use quorate_base::env::Disk;
use quorate_base::model::{
    ExponentialRetryPolicy, Group, GroupRetryPolicy, MessageQueue, Perm, QueueId, QueueOffset,
    SubscriptionGroupConfig, Topic, TopicConfig,
};
use quorate_protocol::remoting::body::{
    ConsumerOffsetSerializeWrapper, MessageRequestMode, SetMessageRequestModeRequestBody, UserInfo,
};
use quorate_protocol::remoting::json;

use super::files::{LMQ_OFFSETS, OFFSETS, TOPICS};
use super::{Error, Metadata, MetadataCommand, OrderInfo, TimerClaim};

pub(super) fn user(name: &str, password: &str) -> User {
    let info =
        UserInfo { username: Some(name.into()), password: Some(password.into()), ..UserInfo::default() };
    UserUpdate::try_from(info).unwrap().into_user().unwrap()
}

pub(super) fn create(name: &str) -> MetadataCommand {
    Change::Create(user(name, "hunter2")).into()
}

pub(super) fn commands() -> Vec<MetadataCommand> {
    let (group, topic) = (Group::new("G"), Topic::new("T"));
    vec![
        MetadataCommand::PutTopic(TopicConfig::new(topic.clone(), 4, Perm::READ_WRITE)),
        MetadataCommand::MakeTopic(TopicConfig::new(topic.clone(), 8, Perm::READ_WRITE)),
        MetadataCommand::PutGroup(Box::new(SubscriptionGroupConfig {
            group_retry_policy: Some(GroupRetryPolicy {
                exponential_retry_policy: Some(ExponentialRetryPolicy::default()),
                ..GroupRetryPolicy::default()
            }),
            ..SubscriptionGroupConfig::new(group.clone())
        })),
        MetadataCommand::MakeGroup(Box::new(SubscriptionGroupConfig::new(group.clone()))),
        MetadataCommand::SetReadable { group: group.clone(), topic: topic.clone(), readable: false },
        MetadataCommand::CommitOffset {
            group: group.clone(),
            topic: topic.clone(),
            queue_id: QueueId(3),
            offset: QueueOffset(9),
        },
        MetadataCommand::CommitDelay { level: 3, offset: QueueOffset(4) },
        MetadataCommand::CommitTimers {
            claim: TimerClaim { due_ms: -5, offset: QueueOffset(u64::MAX), scanned: QueueOffset(7) },
            first_pending: QueueOffset(6),
        },
        MetadataCommand::DeleteGroup { group: Group::new("H"), clean_offsets: true },
        MetadataCommand::DeleteTopic(Topic::new("U")),
        MetadataCommand::PutSettings(BTreeMap::from([("brokerPermission".into(), "4".into())])),
        MetadataCommand::PutOrder {
            group: Group::new("H"),
            topic: Topic::new("T"),
            queue_id: QueueId(1),
            info: Some(Box::new(OrderInfo {
                attempt_id: Some("a".into()),
                offsets: vec![7, 1],
                consumed_count: BTreeMap::from([(7, 2)]),
                ..OrderInfo::default()
            })),
            offset: Some(QueueOffset(7)),
        },
        MetadataCommand::PutRequestMode(SetMessageRequestModeRequestBody {
            consumer_group: Group::new("H"),
            mode: MessageRequestMode::Pop,
            pop_share_queue_num: 2,
            topic: Topic::new("T"),
        }),
        MetadataCommand::PutLocks {
            group: Group::new("G"),
            client_id: "127.0.0.1@1".into(),
            queues: vec![MessageQueue { broker_name: "b".into(), queue_id: 1, topic: Topic::new("T") }],
            held: true,
        },
        MetadataCommand::SetFeatureLevel { level: 2, incarnation: "0a".into() },
        create("alice"),
        MetadataCommand::ChangeQuota(
            json::from_str(r#"{"kind":"topic","name":"T","rates":{"sendRate":5,"consumeRate":"unlimited"}}"#)
                .unwrap(),
        ),
        MetadataCommand::Refound { incarnation: "0b".into() },
    ]
}

fn open(folder: &Path) -> Metadata {
    Metadata::open(folder, Disk::real()).unwrap()
}

#[test]
fn tables_in_rocksdb_are_named_and_not_passed_over() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("consumerOffsets");
    Disk::real().make_folder(&path).unwrap();
    open(folder.path());
    Disk::real().replace(&path.join("CURRENT"), b"MANIFEST-000004\n").unwrap();
    let refused = Metadata::open(folder.path(), Disk::real()).unwrap_err().to_string();
    assert!(refused.contains("consumerOffsets: this metadata is stored in RocksDB"), "{refused}");
}

#[test]
fn offsets_stay_when_the_settings_of_their_topic_were_lost() {
    let folder = tempfile::tempdir().unwrap();
    let metadata = open(folder.path());
    let (topic, group, queue_id) = (Topic::new("T"), Group::new("G"), QueueId(0));
    let put = MetadataCommand::PutTopic(TopicConfig::new(topic.clone(), 4, Perm::READ_WRITE));
    let offset = QueueOffset(99);
    let commit =
        MetadataCommand::CommitOffset { group: group.clone(), topic: topic.clone(), queue_id, offset };
    metadata.apply(&put, 0);
    metadata.apply(&commit, 0);
    metadata.save(|| Ok::<_, Error>(())).unwrap();
    for name in ["topics.json", "topics.json.bak"] {
        let _ = Disk::real().remove(&folder.path().join(name));
    }
    let metadata = open(folder.path());
    metadata.apply(&put, 0);
    assert_eq!(metadata.offsets().get(&group, &topic, queue_id), Some(offset));
    // Those of a topic that was deleted do not.
    metadata.apply(&MetadataCommand::DeleteTopic(topic.clone()), 0);
    metadata.apply(&commit, 0);
    metadata.apply(&put, 0);
    assert_eq!(metadata.offsets().get(&group, &topic, queue_id), None);
}

#[test]
fn tables_are_kept_over_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    let metadata = open(folder.path());
    let (topic, group) = (Topic::new("T"), Group::new("G"));
    for command in [
        MetadataCommand::PutTopic(TopicConfig::new(topic.clone(), 4, Perm::READ_WRITE)),
        MetadataCommand::PutGroup(Box::new(SubscriptionGroupConfig::new(group.clone()))),
        MetadataCommand::CommitOffset {
            group: group.clone(),
            topic: topic.clone(),
            queue_id: QueueId(3),
            offset: QueueOffset(99),
        },
        MetadataCommand::CommitDelay { level: 2, offset: QueueOffset(5) },
        MetadataCommand::CommitTimers {
            claim: TimerClaim { due_ms: 7000, offset: QueueOffset(3), scanned: QueueOffset(9) },
            first_pending: QueueOffset(2),
        },
        MetadataCommand::SetReadable { group: group.clone(), topic: topic.clone(), readable: false },
        MetadataCommand::PutSettings(BTreeMap::from([("a".into(), "1".into()), ("b".into(), "1".into())])),
        MetadataCommand::PutSettings(BTreeMap::from([("b".into(), "2".into())])),
    ] {
        metadata.apply(&command, 7);
    }
    metadata.save(|| Ok::<_, Error>(())).unwrap();
    let metadata = open(folder.path());
    assert_eq!(metadata.topics().get(&topic).unwrap().read_queue_nums, 4);
    assert_eq!(metadata.offsets().get(&group, &topic, QueueId(3)), Some(QueueOffset(99)));
    assert_eq!(metadata.delay().get(2), QueueOffset(5));
    let timers = metadata.timers().progress();
    assert!(timers.is_done(7000, QueueOffset(3)) && !timers.is_done(7000, QueueOffset(4)));
    assert!(!metadata.groups().is_readable(&group, &topic));
    let settings = BTreeMap::from([("a".into(), "1".into()), ("b".into(), "2".into())]);
    assert_eq!(metadata.settings().all(), settings);

    metadata.apply(&MetadataCommand::DeleteTopic(topic.clone()), 7);
    metadata.save(|| Ok::<_, Error>(())).unwrap();
    let metadata = open(folder.path());
    assert!(metadata.topics().get(&topic).is_none());
    assert_eq!(metadata.offsets().get(&group, &topic, QueueId(3)), None);
}

fn offset(metadata: &Metadata, topic: &str, group: &str) -> Option<u64> {
    metadata.offsets().get(&Group::new(group), &Topic::new(topic), QueueId(0)).map(|offset| offset.0)
}

#[test]
fn offsets_of_a_broker_with_light_queues_are_found_and_left_to_it() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    let write = |name: &str, text: &str| Disk::real().replace(&path(name), text.as_bytes()).unwrap();
    let read = |name: &str| -> ConsumerOffsetSerializeWrapper {
        json::from_slice(&Disk::real().read(&path(name)).unwrap()).unwrap()
    };
    let made_old = |name: &str| {
        let touched = std::process::Command::new("touch").args(["-d", "@1000"]).arg(path(name)).status();
        assert!(touched.unwrap().success());
    };
    // As RocketMQ writes it, beside a file from before light queues; copied without their times.
    let of_lmq = |offset: u32| {
        format!(
            r#"{{"dataVersion":{{"counter":0,"stateVersion":0,"timestamp":9}},
            "lmqOffsetTable":{{"%LMQ%a@%LMQ%G":7}},"offsetTable":{{"T@G":{{0:{offset},1:6}}}},"pullOffsetTable":{{}}}}"#
        )
    };
    write(LMQ_OFFSETS, &of_lmq(5));
    write(OFFSETS, r#"{"offsetTable":{"T@G":{0:1}}}"#);
    [LMQ_OFFSETS, OFFSETS].into_iter().for_each(made_old);
    let metadata = open(folder.path());
    assert_eq!((offset(&metadata, "T", "G"), offset(&metadata, "%LMQ%a", "%LMQ%G")), (Some(5), Some(7)));

    // Whichever broker comes next finds them, though nothing was consumed here.
    metadata.save(|| Ok::<_, Error>(())).unwrap();
    let (plain, lmq) = (read(OFFSETS), read(LMQ_OFFSETS));
    assert_eq!(plain.offset_table["%LMQ%a@%LMQ%G"], BTreeMap::from([(0, 7)]));
    assert_eq!(lmq.lmq_offset_table, BTreeMap::from([("%LMQ%a@%LMQ%G".to_owned(), 7)]));
    assert_eq!(lmq.offset_table, BTreeMap::from([("T@G".to_owned(), BTreeMap::from([(0, 5), (1, 6)]))]));
    assert_eq!(offset(&open(folder.path()), "%LMQ%a", "%LMQ%G"), Some(7));

    // The one that was the last to run counts.
    write(LMQ_OFFSETS, &of_lmq(8));
    made_old(OFFSETS);
    assert_eq!(offset(&open(folder.path()), "T", "G"), Some(8));
    write(OFFSETS, r#"{"offsetTable":{"T@G":{0:9}}}"#);
    made_old(LMQ_OFFSETS);
    assert_eq!(offset(&open(folder.path()), "T", "G"), Some(9));
}

#[test]
fn only_a_broker_with_light_queues_has_a_second_file_of_offsets() {
    let folder = tempfile::tempdir().unwrap();
    let has_file = || Disk::real().exists(&folder.path().join(LMQ_OFFSETS)).unwrap();
    for is_wanted in [false, true] {
        let metadata = open(folder.path()).with_lmq_file(is_wanted);
        metadata.save(|| Ok::<_, Error>(())).unwrap();
        assert_eq!(has_file(), is_wanted);
    }
}

#[test]
fn what_is_made_by_itself_never_replaces_what_is_there() {
    let folder = tempfile::tempdir().unwrap();
    let metadata = open(folder.path());
    let group = |retry_max_times| {
        let default = SubscriptionGroupConfig::new(Group::new("G"));
        Box::new(SubscriptionGroupConfig { retry_max_times, ..default })
    };
    metadata.apply(&MetadataCommand::PutGroup(group(3)), 7);
    metadata.apply(&MetadataCommand::MakeGroup(group(16)), 7);
    assert_eq!(metadata.groups().get(&Group::new("G")).unwrap().retry_max_times, 3);
    for queues in [8, 4] {
        let make = TopicConfig::new(Topic::new("T"), queues, Perm::READ_WRITE);
        metadata.apply(&MetadataCommand::MakeTopic(make), 7);
    }
    assert_eq!(metadata.topics().get(&Topic::new("T")).unwrap().write_queue_nums, 8);
}

/// In a Raft group a topic is there until its deletion is applied; what is handed in meanwhile is applied behind that.
#[test]
fn offsets_that_were_committed_behind_a_deletion_do_not_meet_the_new_topic() {
    let folder = tempfile::tempdir().unwrap();
    let metadata = open(folder.path());
    let (topic, group, queue_id) = (Topic::new("T"), Group::new("G"), QueueId(0));
    let put = MetadataCommand::PutTopic(TopicConfig::new(topic.clone(), 1, Perm::ALL));
    let commit = MetadataCommand::CommitOffset {
        group: group.clone(),
        topic: topic.clone(),
        queue_id,
        offset: QueueOffset(9),
    };
    let offset = || metadata.offsets().get(&group, &topic, queue_id);
    for command in [&put, &commit, &MetadataCommand::DeleteTopic(topic.clone()), &commit, &put] {
        metadata.apply(command, 7);
    }
    assert_eq!(offset(), None);
    // A change of the topic leaves them alone.
    [&commit, &put].into_iter().for_each(|command| metadata.apply(command, 7));
    assert_eq!(offset(), Some(QueueOffset(9)));
}

#[test]
fn a_broken_file_is_named_and_the_one_before_it_is_used() {
    let folder = tempfile::tempdir().unwrap();
    let metadata = open(folder.path());
    for name in ["A", "B"] {
        metadata.apply(&MetadataCommand::PutTopic(TopicConfig::new(Topic::new(name), 1, Perm::ALL)), 7);
        metadata.save(|| Ok::<_, Error>(())).unwrap();
    }
    let path = folder.path().join(TOPICS);
    let write = |path: &Path, text: &[u8]| {
        let file = Disk::real().open(path, true).unwrap();
        file.set_len(0).unwrap();
        file.write_all_at(text, 0).unwrap();
    };
    write(&path, b"{\"topicConfigTable\":{");
    let metadata = open(folder.path());
    assert!(metadata.topics().get(&Topic::new("A")).is_some());
    assert!(metadata.topics().get(&Topic::new("B")).is_none());
    write(&folder.path().join("topics.json.bak"), b"x");
    let error = Metadata::open(folder.path(), Disk::real()).unwrap_err().to_string();
    assert!(error.contains("topics.json"), "{error}");
}
