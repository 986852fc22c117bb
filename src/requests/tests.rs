use std::time::Duration;

use quorate_protocol::remoting::{Command, Language, RequestCode, version};

use super::*;

/// A follower has always repeated these requests. A gateway now does too.
const NEWLY_REPLAYED: [RequestCode; 11] = [
    RequestCode::GetBrokerConsumeStats,
    RequestCode::GetDrainReport,
    RequestCode::GetGroupState,
    RequestCode::GetPendingMessages,
    RequestCode::GetRedelivered,
    RequestCode::PreviewPurge,
    RequestCode::QueryConsumeTimeSpan,
    RequestCode::QueryCorrectionOffset,
    RequestCode::QueryTopicConsumeByWho,
    RequestCode::QueryTopicsByConsumer,
    RequestCode::RestoreMessages,
];

#[test]
fn released_requests_keep_their_properties() {
    for released in include_str!("released.txt").lines().skip(1) {
        let name = released.split(' ').next().unwrap();
        let code = *RequestCode::ALL.iter().find(|code| code.name() == name).unwrap();
        let row = lookup(code).unwrap().row;
        let served_by = match row.served_by {
            ServedBy::AnyReplica | ServedBy::Addressee => "Here".to_owned(),
            other => format!("{other:?}"),
        };
        let properties = [
            (" replayed", row.is_replayed() != NEWLY_REPLAYED.contains(&code)),
            (" ordered", row.is_ordered()),
            (" long-poll", row.is_long_poll()),
            (" patient", row.kind == Kind::Tool),
            (" owner-only", row.is_owner_only),
            (" settings", row.has_settings),
        ];
        let properties = String::from_iter(properties.iter().filter(|it| it.1).map(|it| it.0));
        assert_eq!(format!("{name} {served_by} {:?}{properties}", row.relay(code)), released);
    }
}

#[test]
fn only_a_client_that_would_misread_an_error_waits_for_it() {
    let (v4, v5) = (version::V5_0_0 - 1, version::V5_0_0);
    let by_client = |code, misread: fn(&Row, &Command) -> Option<Misread>| {
        [(Language::Java, v4), (Language::Java, v5), (Language::Cpp, v4), (Language::Go, v4)].map(
            |(language, version)| {
                let request = Command { language, version, ..Command::request(code) };
                misread(lookup(code).unwrap().row, &request).is_some()
            },
        )
    };
    for misread in [Row::misread, Row::misread_at_broker] {
        assert_eq!(by_client(RequestCode::ConsumerSendMsgBack, misread), [false, false, false, true]);
        assert_eq!(by_client(RequestCode::QueryConsumerOffset, misread), [true, false, true, false]);
        assert_eq!(by_client(RequestCode::SendMessageV2, misread), [false; 4]);
    }
    assert_eq!(by_client(RequestCode::GetConsumerListByGroup, Row::misread), [false, false, false, true]);
    assert_eq!(by_client(RequestCode::GetConsumerListByGroup, Row::misread_at_broker), [false; 4]);
}

#[test]
fn a_resumed_pull_commits_nothing_and_ends_in_time() {
    let resumed = |waited_ms| {
        let pull = Command::request(RequestCode::PullMessage).with_field("sysFlag", "3");
        let mut pull = pull.with_field("suspendTimeoutMillis", "15000");
        resume_pull(&mut pull, Duration::from_millis(waited_ms));
        ["sysFlag", "suspendTimeoutMillis"].map(|name| pull.ext_fields.get(name).unwrap().to_owned())
    };
    assert_eq!(resumed(4_000), ["2", "11000"]);
    assert_eq!(resumed(20_000), ["2", "0"]);
}

#[test]
fn old_releases_ignore_the_requests_of_later_ones() {
    let until = |code| ignored_until(code).map(|last| version::name(last + 1));
    assert_eq!(until(RequestCode::SendMessageV2), None);
    assert_eq!(until(RequestCode::ResumeCheckHalfMessage).as_deref(), Some("V4_5_2"));
    assert_eq!(until(RequestCode::SendReplyMessageV2).as_deref(), Some("V4_6_0"));
    assert_eq!(until(RequestCode::AckMessage).as_deref(), Some("V4_9_1_SNAPSHOT"));
}
