//! The permission of every request that a broker serves, with a request to try it. The reference page is generated from these.

use quorate_protocol::remoting::{Command, RequestCode};
use serde_json::json;

use super::cluster::{allow, create_acl, create_user};
use crate::harness::*;
use On::{AllGroups, AllTopics, Cluster, Group, Record, Topic};
use Rule::{Grants, Peer, Super};

/// The requests that a name server with authentication rejects unless they are signed.
pub(crate) const NAMESRV_WRITES: [i32; 15] =
    [100, 102, 103, 104, 205, 216, 217, 318, 322, 327, 904, 30070, 30073, 30074, 30079];

#[derive(Debug, Clone, Copy)]
pub(super) enum On {
    Cluster,
    Topic,
    Group,
    /// The topic of the record at a position.
    Record,
    AllTopics,
    AllGroups,
}

impl On {
    pub(super) fn resource(self) -> &'static str {
        match self {
            Cluster => "Cluster:DefaultCluster",
            Topic => "Topic:T",
            Group => "Group:G",
            Record => "Topic:R",
            AllTopics => "Topic:*",
            AllGroups => "Group:*",
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Rule {
    /// One of the actions, which spaces separate, on each resource.
    Grants(&'static [(On, &'static str)]),
    Peer,
    Super,
}

/// Records of the topic `R`, by offset message ID and position.
pub(super) struct Records {
    pub(super) normal: (String, String),
    pub(super) half: (String, String),
}

pub(super) struct Case {
    pub(super) codes: &'static [i32],
    pub(super) rule: Rule,
    /// Its code is replaced.
    pub(super) request: fn(&Records) -> Command,
}

const fn case(codes: &'static [i32], rule: Rule, request: fn(&Records) -> Command) -> Case {
    Case { codes, rule, request }
}

/// The client ID of a consumer of the group `G` that is always connected.
pub(super) const CONSUMER: &str = "consumer";

/// Returns a request with these `key=value` fields, and with the fields that name no resource.
fn fields(text: &str) -> Command {
    const COMMON: &str = "queueId=0 offset=0 timestamp=0 commitOffset=0 maxMsgNums=1 invisibleTime=1000 pollTime=0 bornTime=0 \
        initMode=0 extraInfo=x key=k maxNum=1 beginTimestamp=0 endTimestamp=0 index=0 count=1 isOrder=false isForce=false \
        clientId=consumer producerGroup=P recallHandle=x statsName=x statsKey=x peerId=99 peerAddress= dryRun=true delayLevel=0 \
        unitMode=false tranStateTableOffset=0";
    let pairs = COMMON.split(' ').chain(text.split_whitespace()).map(|pair| pair.split_once('=').unwrap());
    request(RequestCode::SendMessage, &pairs.collect::<Vec<_>>())
}

fn body(value: serde_json::Value) -> Command {
    fields("").with_body(value.to_string())
}

const CONSUMING: Rule = Grants(&[(Topic, "Sub"), (Group, "Sub")]);
const GET_BOTH: Rule = Grants(&[(Topic, "Get"), (Group, "Get")]);
const GET_CLUSTER: Rule = Grants(&[(Cluster, "Get")]);
const UPDATE_CLUSTER: Rule = Grants(&[(Cluster, "Update")]);

#[rustfmt::skip]
pub(super) const CASES: &[Case] = &[
    case(&[10, 324], Grants(&[(Topic, "Pub")]), |_| Outgoing::default().v1()),
    case(&[310, 320, 325], Grants(&[(Topic, "Pub")]), |_| Outgoing::default().v2()),
    case(&[370], Grants(&[(Topic, "Pub")]), |_| fields("topic=T")),

    case(&[33], Grants(&[(Record, "Sub Get")]), |records| fields(&format!("topic=T offset={}", records.normal.1))),
    case(&[36], Grants(&[(Group, "Sub"), (Record, "Sub")]), |records| fields(&format!("group=G offset={}", records.normal.1))),
    case(&[37], Grants(&[(Record, "Pub")]), |records| {
        fields(&format!("commitLogOffset={} commitOrRollback=8 msgId=x", records.half.1))
    }),
    case(&[323], Grants(&[(Record, "Update")]), |records| fields(&format!("msgId={}", records.half.0))),
    case(&[30160], GET_CLUSTER, |_| fields("")),
    case(&[30161], Grants(&[(Record, "Update")]), |records| {
        fields(&format!("offsetMsgIds={} decision=rollback", records.half.0))
    }),
    case(&[309], Grants(&[(Group, "Sub"), (Record, "Sub")]), |records| {
        fields(&format!("consumerGroup=G msgId={}", records.normal.0))
    }),

    case(&[39, 326], Peer, |_| fields("")),
    case(&[30095], Peer, |_| body(json!({}))),
    case(&[30008], Peer, |_| body(json!({ "home": "127.0.0.1:1", "updated": [], "removed": [] }))),
    case(&[30009], Peer, |_| fields("clientId=c command=307")),
    case(&[34], CONSUMING, |_| Consumer::default().heartbeat()),
    case(&[35], Grants(&[(Group, "Sub")]), |_| Consumer::default().goodbye()),
    case(&[38], Grants(&[(Group, "Sub Get")]), |_| fields("consumerGroup=G")),
    case(&[46], CONSUMING, |_| body(json!({ "group": "G", "subscriptionData": { "topic": "T", "subString": "*" } }))),

    case(&[11, 361], CONSUMING, |_| Pull { topic: "T", group: "G", ..Pull::default() }.request()),
    case(&[400], CONSUMING, |_| {
        body(json!({ "clientId": "c", "consumerGroup": "G", "topic": "T", "messageModel": "BROADCASTING" }))
    }),
    case(&[401, 30090], Grants(&[(Topic, "Create Update"), (Group, "Create Update")]), |_| {
        body(json!({ "consumerGroup": "G", "topic": "T", "mode": "PULL" }))
    }),
    case(&[14], Grants(&[(Topic, "Sub Get"), (Group, "Sub Get")]), |_| fields("topic=T consumerGroup=G")),
    case(&[15], Grants(&[(Topic, "Sub Update"), (Group, "Sub Update")]), |_| fields("topic=T consumerGroup=G")),
    case(&[12, 29, 30, 31, 32], Grants(&[(Topic, "Sub Get")]), |_| fields("topic=T")),
    case(&[41, 42], CONSUMING, |_| {
        body(json!({ "clientId": "c", "consumerGroup": "G", "mqSet": [message_queue("T", 0)] }))
    }),
    case(&[200050, 200051, 200052, 200053, 200054], CONSUMING, |_| fields("topic=T consumerGroup=G")),
    case(&[200151], CONSUMING, |_| body(json!({ "acks": [{ "c": "G", "t": "T", "pt": 1, "q": 0, "rq": 0, "so": 0 }] }))),

    case(&[202, 300, 351], Grants(&[(Topic, "Get")]), |_| fields("topic=T")),
    case(&[203, 307], Grants(&[(Group, "Get")]), |_| fields("consumerGroup=G")),
    case(&[343, 352], Grants(&[(Group, "Get")]), |_| fields("group=G")),
    case(&[208, 321, 200055], GET_BOTH, |_| fields("topic=T consumerGroup=G")),
    case(&[223, 303, 345], GET_BOTH, |_| fields("topic=T group=G")),
    case(&[308], GET_BOTH, |_| fields("topic=T compareGroup=G")),
    case(&[21], Grants(&[(AllTopics, "List")]), |_| fields("")),
    case(&[201], Grants(&[(AllGroups, "List")]), |_| fields("")),

    // A reset of an existing queue would wait for the consumer to pull.
    case(&[222, 353], Grants(&[(Topic, "Update"), (Group, "Update")]), |_| fields("topic=T group=G queueId=9999")),
    case(&[314], Grants(&[(Topic, "Update"), (Group, "Update")]), |_| fields("topic=T srcGroup=G destGroup=G")),
    case(&[30080, 30081, 30082], Super, |_| fields("holder=test hours=1 name=absent")),
    case(&[30063], Grants(&[(Topic, "Sub Get")]), |_| fields("topic=T offset=0")),
    case(&[30125], Grants(&[(Topic, "Sub Get")]), |_| fields("key=k")),
    case(&[30120], Grants(&[(Topic, "Sub Get")]), |_| fields("topic=T")),
    case(&[30130], Grants(&[(Topic, "Sub"), (Group, "Sub")]), |_| fields("topic=T consumerGroup=G").with_body(r#"{"clientId":"c","action":"add","names":[]}"#)),
    case(&[200074], GET_CLUSTER, |_| fields("")),
    case(&[200075], Grants(&[(Topic, "Get")]), |_| fields("topic=T")),
    case(&[200076], Grants(&[(Topic, "Get")]), |_| fields("parentTopic=T liteTopic=a")),
    case(&[200077], GET_BOTH, |_| fields("parentTopic=T group=G")),
    case(&[200078], Grants(&[(Group, "Get")]), |_| fields("group=G")),
    case(&[200079], Grants(&[(Group, "Update")]), |_| fields("group=G")),
    case(&[30121], Grants(&[(Group, "Get")]), |_| fields("group=G afterMs=0")),
    case(&[30122], GET_CLUSTER, |_| fields("afterMs=0")),
    case(&[30123, 30124], Grants(&[(Topic, "Update"), (Group, "Update")]), |_| {
        fields("topic=T group=G offset=9999 deadLetter=false paused=false")
    }),
    case(&[30060], Grants(&[(Topic, "Delete")]), |_| fields("topic=T")),
    case(&[215], Grants(&[(Topic, "Delete")]), |_| fields("topic=T")),
    case(&[207], Grants(&[(Group, "Delete")]), |_| fields("groupName=G")),
    case(&[5002], Grants(&[(Topic, "Delete")]), |_| body(json!({ "topicList": ["T"] }))),
    case(&[5003], Grants(&[(Group, "Delete")]), |_| body(json!({ "groupNameList": ["G"] }))),
    case(&[17], Grants(&[(Topic, "Create")]), |_| update_topic("T", 1, "")),
    case(&[513], Grants(&[(Topic, "Create")]), |_| update_topic("T", 1, "").with_json(&json!({ "topic": "T" }))),
    case(&[18], Grants(&[(Topic, "Create")]), |_| body(json!({ "topicConfigList": [{ "topicName": "T" }] }))),
    case(&[200], Grants(&[(Group, "Create Update")]), |_| body(json!({ "groupName": "G" }))),
    case(&[225], Grants(&[(Group, "Create Update")]), |_| body(json!({ "groupConfigList": [{ "groupName": "G" }] }))),

    case(&[26, 28, 43, 45, 60, 61, 204, 305, 315, 317, 328, 402, 907, 2003, 30001, 30007, 30011, 30012], GET_CLUSTER, |_| fields("")),
    case(&[25, 306, 316, 329, 2001, 2002, 30002, 30003, 30004, 30005, 30006], UPDATE_CLUSTER, |_| fields("")),
    case(&[30077], Grants(&[(Topic, "Get")]), |_| fields("topic=T")),
    case(&[30075, 30078, 30089, 30140], GET_CLUSTER, |_| fields("")),
    case(&[30141], Grants(&[(Group, "Update")]), |_| fields("group=G dryRun=true")),
    case(&[30076, 30088], UPDATE_CLUSTER, |_| fields("")),
    case(&[30050, 30051, 30053], UPDATE_CLUSTER, |_| fields("peerIds=99 enabled=false")),
    // Both fail after the check: the address is empty, and the group has a leader.
    case(&[30052, 30054], UPDATE_CLUSTER, |_| fields("")),
    case(&[30070], UPDATE_CLUSTER, |_| body(json!({ "brokerName": "other" }))),
    case(&[30072], UPDATE_CLUSTER, |_| fields("dryRun=true")),
    case(&[30100], Super, |_| fields("action=abort")),
    case(&[30085], Super, |_| fields("topic=T queueId=0 offset=0")),
    case(&[30110], Super, |_| fields("offset=0")),
case(&[30055, 30056], Super, |_| fields("firstIndex=1 lastIndex=1 skip=0")),
    case(&[30010], UPDATE_CLUSTER, |_| body(json!({ "kind": "topic", "name": "T", "rates": { "sendRate": "default" } }))),
    case(&[30040], UPDATE_CLUSTER, |_| fields("draining=false")),
    case(&[30041, 30042, 30043, 30061, 30062], GET_CLUSTER, |_| fields("")),

    case(&[3001, 3002], UPDATE_CLUSTER, |_| create_user("someone")),
    case(&[3006, 3007], UPDATE_CLUSTER, |_| create_acl("someone", &[allow("Topic:other", "Pub")])),
    case(&[3004, 3005, 3009, 3010], GET_CLUSTER, |_| fields("username=someone subject=User:someone")),
    case(&[3008, 3003], UPDATE_CLUSTER, |_| fields("username=someone subject=User:someone")),
];

/// Describes the permission that a request needs, for the reference page.
pub(crate) fn permission(code: i32) -> Option<String> {
    // Brokers serve 30070 too, and the table shows their rule.
    if NAMESRV_WRITES.contains(&code) && code != 30070 {
        return Some("name server credentials".into());
    }
    let grant = |(on, actions): &(On, &str)| {
        let resource = match on {
            Cluster => "cluster",
            Topic => "topic",
            Group => "group",
            Record => "the record's topic",
            AllTopics => "`Topic:*`",
            AllGroups => "`Group:*`",
        };
        format!("{} on {resource}", actions.replace(' ', " or "))
    };
    Some(match CASES.iter().find(|case| case.codes.contains(&code))?.rule {
        Grants(grants) => grants.iter().map(grant).collect::<Vec<_>>().join("; "),
        Peer => "another replica".into(),
        Super => "a Super user".into(),
    })
}
