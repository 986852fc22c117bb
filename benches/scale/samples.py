"""One sample of each request. It concerns a single topic, group or message, unless the request covers a whole table."""

import itertools
import socket
import time
from collections.abc import Callable
from dataclasses import dataclass

from harness import remoting

from .codes import NUMBERS
from .installation import BROKER_NAME, PREFIX

# The first topic and group have clients and popped messages. The walk changes only its own.
TOPIC, GROUP, OWN = f"{PREFIX}-0", f"{PREFIX}-group-0", "Walk"
Fields = dict[str, object]


def now_ms() -> int:
    return time.time_ns() // 1_000_000


class Prepare:
    """Creates what a request needs, outside its measurement."""

    def __init__(self, connection: socket.socket) -> None:
        self.connection, self.numbers = connection, itertools.count(now_ms())
        self.topic(OWN)
        self.call("UpdateAndCreateSubscriptiongroup", {"groupName": OWN})
        self.message = self.send(OWN)

    def call(self, name: str, body: object = b"", **fields: object) -> remoting.Frame:
        return remoting.exchange(self.connection, NUMBERS[name], body, **fields)

    def name(self) -> str:
        return f"{OWN}-{next(self.numbers)}"

    def send(self, topic: str, flag: int = 0, **properties: object) -> dict[str, str]:
        text = "".join(f"{name}\x01{value}\x02" for name, value in {"UNIQ_KEY": self.name(), "KEYS": "key", **properties}.items())
        return self.call("SendMessage", b"body", **remoting.send_fields(topic, 0) | {"sysFlag": flag, "properties": text}).fields

    def topic(self, name: str = "") -> str:
        """Creates a topic with a message."""
        name = name or self.name()
        self.call("UpdateAndCreateTopic", topic=name, readQueueNums=8, writeQueueNums=8, perm=6)
        self.send(name)
        return name

    def group(self) -> str:
        """Creates a group with an offset."""
        name = self.name()
        self.call("UpdateAndCreateSubscriptiongroup", {"groupName": name})
        self.call("UpdateConsumerOffset", consumerGroup=name, topic=OWN, queueId=0, commitOffset=1)
        return name

    def position(self) -> int:
        return int(self.message["msgId"][16:], 16)

    def half(self) -> Fields:
        sent = self.send(OWN, 4, TRAN_MSG="true", PGROUP=OWN)
        return {"producerGroup": OWN, "tranStateTableOffset": sent["queueOffset"], "commitLogOffset": int(sent["msgId"][16:], 16),
                "commitOrRollback": 8, "msgId": sent["msgId"], "topic": None}

    def poll(self) -> Fields:
        self.send(OWN)
        return {"topic": OWN, "consumerGroup": OWN, "invisibleTime": 86_400_000, "bornTime": now_ms(), "pollTime": 0, "maxMsgNums": 1,
                "initMode": 0, "queueId": 0}

    def popped(self) -> Fields:
        fields = self.call("PopMessage", **self.poll()).fields
        offset = fields["startOffsetInfo"].split()[2]
        handle = f"{offset} {fields['popTime']} {fields['invisibleTime']} {fields['reviveQid']} 0 {BROKER_NAME} 0 {offset}"
        return {"topic": OWN, "consumerGroup": OWN, "queueId": 0, "offset": offset, "extraInfo": handle}

    def acks(self) -> object:
        offset, popped_ms, invisible_ms, revive_queue = map(int, str(self.popped()["extraInfo"]).split()[:4])
        return {"acks": [{"c": OWN, "t": OWN, "r": "0", "so": offset, "q": 0, "rq": revive_queue, "pt": popped_ms, "it": invisible_ms, "b": "AQ=="}]}


@dataclass(frozen=True)
class Sample:
    """`fields` add to COMMON; None removes one. `fields` and `body` can be functions of a `Prepare`."""

    fields: Fields | Callable[[Prepare], Fields] | None = None
    body: object = b""
    rejected: str = ""
    """Why only the rejection of the request is measured."""
    grows: str = ""
    """Why its cost has to grow faster than its response."""

    def build(self, prepare: Prepare) -> tuple[Fields, object]:
        fields = COMMON | (self.fields(prepare) if callable(self.fields) else self.fields or {})
        return {name: value for name, value in fields.items() if value is not None}, self.body(prepare) if callable(self.body) else self.body


COMMON: Fields = {
    "topic": TOPIC, "consumerGroup": GROUP, "group": GROUP, "producerGroup": OWN, "queueId": 0, "offset": 0, "timestamp": 0, "dryRun": "true",
    "maxNum": 8, "maxMsgNums": 1, "brokerName": BROKER_NAME, "clusterName": "DefaultCluster", "cluster": "DefaultCluster"}
MINE: Fields = {"topic": OWN, "consumerGroup": OWN, "group": OWN}
SEND = remoting.send_fields(OWN, 0)
SEND_V2: Fields = dict(zip("abcdefgh", SEND.values(), strict=True))
PULL: Fields = {"queueOffset": 0, "sysFlag": 4, "commitOffset": 0, "suspendTimeoutMillis": 0, "subscription": "*", "subVersion": 0}
NEW_TOPIC: Fields = {"readQueueNums": 8, "writeQueueNums": 8, "perm": 6}
SUBSCRIPTION = {"topic": OWN, "subString": "*", "expressionType": "TAG", "subVersion": 1}
CONSUMER = {"groupName": OWN, "consumeType": "CONSUME_PASSIVELY", "messageModel": "CLUSTERING", "consumeFromWhere": "CONSUME_FROM_LAST_OFFSET",
            "subscriptionDataSet": [SUBSCRIPTION]}
LOCKS = {"clientId": OWN, "consumerGroup": OWN, "mqSet": [{"topic": OWN, "brokerName": BROKER_NAME, "queueId": 0}]}
MODE = {"consumerGroup": OWN, "topic": OWN, "mode": "PULL"}
BATCH = (26).to_bytes(4, "big") + bytes(12) + (4).to_bytes(4, "big") + b"body" + bytes(2)
KV: Fields = {"namespace": OWN, "key": OWN, "value": OWN}
OTHER_BROKER: Fields = {"brokerName": OWN, "brokerAddr": "127.0.0.1:1", "clusterName": OWN, "brokerId": 0}

PLAIN = Sample()
NO_CLIENT = Sample({"clientId": "absent", "consumerGroup": OWN, "group": OWN}, rejected="it waits for a client, and finds it by its group")
MEMBERSHIP = Sample({"peerId": 99, "peerAddress": "", "peerIds": 99, "enabled": "true", "preferredLeaders": "n99"},
                    rejected="it changes the members, and reads no table")
NO_TIER = Sample({"holder": OWN, "hours": 1, "name": OWN}, rejected="it needs a tier")
NO_USERS = Sample({"username": OWN, "subject": f"User:{OWN}"}, rejected="it reads only the users, which have a limit of their own")
EVERY_TOPIC = "it examines every topic"

BROKER: dict[str, Sample] = {
    "SendMessage": Sample(SEND, b"body"),
    "SendMessageV2": Sample(SEND_V2, b"body"),
    "SendBatchMessage": Sample(SEND_V2 | {"m": "true"}, BATCH),
    "SendReplyMessage": Sample(SEND | {"properties": "REPLY_TO_CLIENT\x01absent\x02"}, b"body", rejected="its requester is not connected"),
    "SendReplyMessageV2": Sample(SEND_V2 | {"i": "REPLY_TO_CLIENT\x01absent\x02"}, b"body", rejected="its requester is not connected"),
    "EndTransaction": Sample(Prepare.half),
    "ResumeCheckHalfMessage": Sample(Prepare.half),
    "ConsumerSendMsgBack": Sample(lambda it: MINE | {"offset": it.position(), "delayLevel": 18}),
    "RecallMessage": Sample(lambda it: MINE | {"recallHandle": it.send(OWN, TIMER_DELAY_SEC=3600)["recallHandle"]}),
    "GetTimerCheckPoint": PLAIN,
    "GetTimerMetrics": PLAIN,
    "CheckTransactionState": Sample(rejected="only replicas send it"),
    "PushReplyMessageToClient": Sample(rejected="only replicas send it"),
    "AnnounceSessions": Sample(body={"home": "127.0.0.1:1", "updated": [], "removed": []}),
    "RelayToSession": Sample({"clientId": "absent", "command": 307}, rejected=NO_CLIENT.rejected),
    "HeartBeat": Sample(body={"clientID": OWN, "consumerDataSet": [CONSUMER], "producerDataSet": [{"groupName": OWN}]}),
    "UnregisterClient": Sample({"clientID": OWN, "consumerGroup": OWN, "producerGroup": None}),
    "GetConsumerListByGroup": PLAIN,
    "CheckClientConfig": Sample(body={"clientId": OWN, "group": OWN, "subscriptionData": SUBSCRIPTION}),
    "GetConsumerRunningInfo": NO_CLIENT,
    "ConsumeMessageDirectly": Sample(lambda it: MINE | {"clientId": "absent", "msgId": it.message["msgId"]}, rejected=NO_CLIENT.rejected),
    "InvokeBrokerToGetConsumerStatus": Sample({"group": "absent"}, rejected="it waits for the clients of a group"),
    "PullMessage": Sample(PULL),
    "LitePullMessage": Sample(PULL),
    "QueryAssignment": Sample(body={"clientId": OWN, "consumerGroup": GROUP, "topic": TOPIC, "messageModel": "CLUSTERING", "strategyName": "AVG"}),
    "SetMessageRequestMode": Sample(body=MODE),
    "DeleteMessageRequestMode": Sample(body=MODE),
    "GetAllMessageRequestMode": PLAIN,
    "QueryConsumerOffset": PLAIN,
    "UpdateConsumerOffset": Sample(MINE | {"queueId": 1, "commitOffset": 0}),
    "SearchOffsetByTimestamp": PLAIN,
    "GetMaxOffset": PLAIN,
    "GetMinOffset": PLAIN,
    "GetEarliestMsgStoretime": PLAIN,
    "LockBatchMq": Sample(body=LOCKS),
    "UnlockBatchMq": Sample(body=LOCKS),
    "PopMessage": Sample(Prepare.poll),
    "AckMessage": Sample(Prepare.popped),
    "BatchAckMessage": Sample(body=Prepare.acks),
    "ChangeMessageInvisibletime": Sample(lambda it: it.popped() | {"invisibleTime": 86_400_000}),
    "PeekMessage": Sample(Prepare.poll),
    "Notification": Sample(Prepare.poll),
    "PollingInfo": PLAIN,
    "QueryMessage": Sample(MINE | {"key": "key", "beginTimestamp": 0, "endTimestamp": 2**62}),
    "ViewMessageById": Sample(lambda it: MINE | {"offset": it.position()}),
    "UpdateAndCreateTopic": Sample(lambda it: NEW_TOPIC | {"topic": it.name()}),
    "UpdateAndCreateTopicList": Sample(body=lambda it: {"topicConfigList": [NEW_TOPIC | {"topicName": it.name()}]}),
    "UpdateAndCreateStaticTopic": Sample(NEW_TOPIC | MINE, {"topic": "other"}, rejected="it takes a mapping for the whole cluster"),
    "DeleteTopicInBroker": Sample(lambda it: {"topic": it.topic()}),
    "DeleteTopicInBrokerList": Sample(body=lambda it: {"topicList": [it.topic()]}),
    "GetTopicConfig": PLAIN,
    "GetAllTopicConfig": Sample({"topicSeq": 0, "maxTopicNum": 2000}),
    "GetSystemTopicListFromBroker": Sample(grows="it examines the name of every topic"),
    "PurgeTopic": Sample(lambda it: {"topic": it.topic()}),
    "GetTopicSizes": PLAIN,
    "ReadCommitLog": Sample(lambda it: {"offset": it.position()}),
    "GetTopicStarts": PLAIN,
    "GetRedelivered": PLAIN,
    "PinTier": NO_TIER,
    "GetTierPins": NO_TIER,
    "DeleteTierPin": NO_TIER,
    "RestoreMessages": Sample(MINE, b"x", rejected="it takes the records of a backup, and appends them like a batch"),
    "GetTopicSummaries": PLAIN,
    "QueryTopicsByConsumer": PLAIN,
    "GetRetentionStatus": Sample(grows=EVERY_TOPIC),
    "AcceptRetention": PLAIN,
    "DiscardPending": Sample(rejected="it needs a full disk"),
    "ReleaseLog": PLAIN,
    "PreviewPurge": PLAIN,
    "PreviewCleanup": Sample(grows=EVERY_TOPIC),
    "CleanExpiredConsumequeue": Sample(grows="it examines every queue"),
    "CleanUnusedTopic": Sample(grows=EVERY_TOPIC),
    "DeleteExpiredCommitlog": PLAIN,
    "UpdateAndCreateSubscriptiongroup": Sample(body=lambda it: {"groupName": it.name()}),
    "UpdateAndCreateSubscriptiongroupList": Sample(body=lambda it: {"groupConfigList": [{"groupName": it.name()}]}),
    "DeleteSubscriptiongroup": Sample(lambda it: {"groupName": it.group(), "cleanOffset": "true"}),
    "DeleteSubscriptionGroupList": Sample(body=lambda it: {"groupNameList": [it.group()], "cleanOffset": True}),
    "GetSubscriptiongroupConfig": PLAIN,
    "GetAllSubscriptiongroupConfig": Sample({"groupSeq": 0, "maxGroupNum": 1000}),
    "UpdateAndGetGroupForbidden": Sample(MINE | {"readable": "true"}),
    "GetTopicStatsInfo": PLAIN,
    "GetConsumeStats": Sample({"topic": None}),
    "GetBrokerConsumeStats": Sample({"isOrder": "true"}),
    "GetGroupTotals": PLAIN,
    "GetMessageHistory": Sample(lambda it: {"topic": it.topic(), "key": "key"}),
    "FindKey": Sample({"key": "key"}, grows="it searches the index once for each topic"),
    "ExplainLag": Sample(lambda it: {"group": it.group(), "afterMs": 0}),
    "ExplainAllLag": Sample({"afterMs": 30_000}, grows="it examines every online group"),
    "SkipMessage": Sample(lambda it: {"group": it.group(), "topic": it.topic(), "queueId": 0, "offset": 0, "deadLetter": "false"}),
    **dict.fromkeys(["SyncLiteSubscription", "GetParentTopicInfo", "GetLiteTopicInfo", "GetLiteClientInfo", "GetLiteGroupInfo", "TriggerLiteDispatch"],
                    Sample({"topic": OWN, "parentTopic": OWN}, rejected="the installation has no lite topics")),
    "GetBrokerLiteInfo": Sample(grows="it examines every topic and consumer group"),
    "PauseConsumption": Sample(lambda it: {"group": it.group(), "topic": OWN, "paused": "true"}),
    "QueryTopicConsumeByWho": Sample(grows="it examines every online group"),
    "QueryConsumeTimeSpan": PLAIN,
    "QueryConsumeQueue": Sample({"index": 0, "count": 1}),
    "QuerySubscriptionByConsumer": PLAIN,
    "GetAllConsumerOffset": PLAIN,
    "GetAllDelayOffset": PLAIN,
    "GetConsumerConnectionList": PLAIN,
    "GetProducerConnectionList": PLAIN,
    "GetAllProducerInfo": PLAIN,
    "InvokeBrokerToResetOffset": Sample(lambda it: {"topic": OWN, "group": it.group(), "isForce": "true"}),
    "CloneGroupOffset": Sample(lambda it: {"srcGroup": GROUP, "destGroup": it.group(), "offline": "true"}),
    "QueryCorrectionOffset": Sample({"compareGroup": GROUP}),
    "UpdateBrokerConfig": Sample(body=b"deleteWhen=04"),
    "GetBrokerConfig": PLAIN,
    "GetBrokerRuntimeInfo": PLAIN,
    "ViewBrokerStatsData": Sample({"statsName": "TOPIC_PUT_NUMS", "statsKey": OWN}),
    "GetBrokerHaStatus": PLAIN,
    "UpdateColdDataFlowCtrConfig": Sample(body=f"{OWN}=1000000".encode()),
    "RemoveColdDataFlowCtrConfig": Sample(body=OWN.encode()),
    "GetColdDataFlowCtrInfo": PLAIN,
    "UpdateQuota": Sample(body={"kind": "topic", "name": OWN, "rates": {"sendRate": "default"}}),
    "GetQuotas": PLAIN,
    "UpdateDrain": Sample({"draining": "false"}, grows="it registers the route of every topic"),
    "GetGroupState": Sample(grows="it examines every consumer group"),
    "GetDrainReport": Sample(grows="it examines every offset and pending message"),
    "GetPendingMessages": PLAIN,
    "GetLosses": PLAIN,
    "ReleaseGroup": Sample(lambda it: {"group": it.group(), "dryRun": "true"}),
    "ListTransactions": PLAIN,
    "DecideTransactions": Sample(lambda it: {"offsetMsgIds": it.half()["msgId"], "decision": "rollback"}),
    **dict.fromkeys(["AuthCreateUser", "AuthUpdateUser", "AuthDeleteUser", "AuthGetUser", "AuthListUser", "AuthCreateAcl", "AuthUpdateAcl",
                     "AuthDeleteAcl", "AuthGetAcl", "AuthListAcl"], NO_USERS),
    "GetRaftStatus": PLAIN,
    "GetFloatingAddresses": Sample(rejected="it needs floating addresses"),
    **dict.fromkeys(["RaftAddPeer", "RaftRemovePeer", "RaftTransferLeader", "RaftRejoin", "RaftSetMaintenance", "RaftSetPreferredLeaders",
                     "RaftAddStandby", "RaftSetStandbys"], MEMBERSHIP),
    "RaftFinalizeUpgrade": PLAIN,
    "RaftPromoteByForce": Sample({"skipArchive": "true"}, rejected="the group has a leader"),
    "RaftClaimName": PLAIN,
    "UpdateMigration": Sample({"action": "abort"}, rejected="it needs an empty group"),
    "AnnounceClaim": Sample(body={"brokerName": OWN}),
    "RaftGetLogExtent": PLAIN,
    "RaftReadLog": Sample({"firstIndex": 1, "lastIndex": 1, "skip": 0}),
}

NAME_SERVER: dict[str, Sample] = {
    **dict.fromkeys(["PutKvConfig", "GetKvConfig", "GetKvlistByNamespace", "DeleteKvConfig"], Sample(KV)),
    **dict.fromkeys(["RegisterBroker", "BrokerHeartbeat"], Sample(OTHER_BROKER)),
    "QueryDataVersion": Sample(OTHER_BROKER, {"counter": 0, "timestamp": 0}),
    "RegisterTopicInNamesrv": Sample(MINE, {"queueDatas": [NEW_TOPIC | {"brokerName": OWN, "topicSysFlag": 0}]}),
    "WipeWritePermOfBroker": Sample(OTHER_BROKER, grows=EVERY_TOPIC),
    "AddWritePermOfBroker": Sample(OTHER_BROKER, grows=EVERY_TOPIC),
    "UnregisterBroker": Sample(OTHER_BROKER),
    "AnnounceClaim": Sample(body={"brokerName": OWN}, rejected="only a Raft leader sends it"),
    "AssignName": Sample(body={"brokerName": "absent"}),
    "SyncKvConfig": Sample({"digest": "0"}, body=b"{}"),
    "ForgetName": Sample({"brokerName": "absent"}),
    "DeleteTopicInNamesrv": Sample({"topic": "absent"}),
    "UpdateNamesrvConfig": Sample(body=b"orderMessageEnable=false"),
    **dict.fromkeys(["GetClaims", "GetBrokerClusterInfo", "GetBrokerMemberGroup", "GetRouteinfoByTopic", "GetAllTopicListFromNameserver",
                     "GetTopicsByCluster", "GetSystemTopicListFromNs", "GetNamesrvConfig"], PLAIN),
    **dict.fromkeys(["GetUnitTopicList", "GetHasUnitSubTopicList", "GetHasUnitSubUnunitTopicList"], Sample(grows=EVERY_TOPIC)),
}
