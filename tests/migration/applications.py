"""Producers and consumers that follow the Java client's rules, over single requests. They are cheap enough for many seeds."""

import socket
import struct
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass

from harness import remoting
from harness.servers import wait_for

QUERY_OFFSET, UPDATE_OFFSET, HEART_BEAT, SEND_BACK, END_TRANSACTION, CHECK_TRANSACTION, DELETE_TOPIC, POP = 14, 15, 34, 36, 37, 39, 215, 200050
TOPIC_NOT_EXIST, PULL_RETRY, OFFSET_MOVED, QUERY_NOT_FOUND = 17, 20, 21, 22
PREPARED, UNKNOWN, COMMIT, ROLLBACK = 4, 0, 8, 12
ONE_WAY = 2
PRODUCERS = "driver"
# The third delay level, and the other pending messages, outlast a cutover that is not disturbed.
PENDING_LEVEL, PENDING_MS = 3, 10_000


@dataclass(frozen=True)
class Message:
    name: str
    offset: int
    position: int


def decode(data: bytes) -> Iterator[Message]:
    """RocketMQ 4 returns the start of another segment for the expired record at position 0."""
    while len(data) > 88:
        size, offset, position, body_size = struct.unpack_from(">I16xQQ48xI", data)
        if size > len(data):
            return
        yield Message(data[88 : 88 + body_size].decode().strip(), offset, position)
        data = data[size:]


def server(address: str) -> tuple[str, int]:
    host, _, port = address.partition(":")
    return host, int(port)


def send(address: str, topic: str, queue: int, name: str, size: int = 0, flag: int = 0, **properties: object) -> dict[str, str]:
    """The body is the message's name."""
    text = "".join(f"{key}\x01{value}\x02" for key, value in {"UNIQ_KEY": name, **properties}.items())
    fields = remoting.send_fields(topic, queue) | {"sysFlag": flag, "properties": text, "reconsumeTimes": 0}
    return remoting.call(server(address), remoting.SEND_MESSAGE, name.ljust(size).encode(), **fields).fields


class Applications:
    """`master` returns the routed address."""

    def __init__(self, master: Callable[[], str]) -> None:
        self.master = master
        self.queues: dict[str, int] = {}
        self.received: dict[str, set[str]] = defaultdict(set)
        self.ids: dict[str, tuple[str, str]] = {}
        """The topic and the name of each offset message ID."""
        self.deleted: set[str] = set()
        """The messages of deleted topics. A crash or an election of Apache RocketMQ can bring them back."""
        self.last_sent = "", 0, 0
        self.outcomes: dict[str, int] = {}
        """What a producer replies to the check of each transaction."""

    def retried(self, what: str, action: Callable[[str], remoting.Frame | dict[str, str]]) -> remoting.Frame | dict[str, str]:
        results = []
        wait_for(what, lambda: (master := self.master()) and not results.append(action(master)), 90)
        return results[0]

    def call(self, code: int, body: object = b"", expected: tuple[int, ...] = (), **fields: object) -> remoting.Frame:
        def exchange(master: str) -> remoting.Frame:
            with remoting.connect(server(master)) as connection:
                response = remoting.request(connection, code, fields, body)
            if response.code not in (0, *expected):
                raise remoting.Rejected(response.code, response.remark)
            return response

        return self.retried(f"request {code} {fields}", exchange)

    def create_topic(self, topic: str, queues: int) -> None:
        self.queues[topic] = queues
        self.call(remoting.UPDATE_AND_CREATE_TOPIC, topic=topic, defaultTopic="TBW102", readQueueNums=queues, writeQueueNums=queues, perm=6,
                  topicFilterType="SINGLE_TAG", topicSysFlag=0, order="false")

    def delete_topic(self, topic: str) -> None:
        self.await_dispatch()
        del self.queues[topic]
        self.deleted |= {name for sent_to, name in self.ids.values() if sent_to == topic}
        self.last_sent = topic, 0, -1
        self.call(DELETE_TOPIC, topic=topic)

    def create_group(self, group: str) -> None:
        self.call(remoting.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, {"groupName": group})

    def send(self, topic: str, queue: int, name: str, size: int = 0, flag: int = 0, **properties: object) -> dict[str, str]:
        sent = self.retried(f"a send to {topic}", lambda master: send(master, topic, queue, name, size, flag, **properties))
        if not flag and not properties:
            self.ids[sent["msgId"]] = topic, name
        if not flag and not properties.keys() - {"INNER_MULTI_DISPATCH"}:
            self.last_sent = topic, queue, int(sent["queueOffset"])
        return sent

    def await_dispatch(self) -> None:
        """A broker acknowledges a message before its queue has it."""
        topic, queue, offset = self.last_sent
        wait_for("the dispatch", lambda: self.end_of(topic, queue) > offset)

    def end_of(self, topic: str, queue: int) -> int:
        return int(self.call(remoting.GET_MAX_OFFSET, topic=topic, queueId=queue).fields["offset"])

    def begin(self, topic: str, name: str, outcome: int) -> Callable[[int], object]:
        """Sends a half message, and returns the function that ends its transaction."""
        self.outcomes[name] = outcome
        sent = self.send(topic, 0, name, flag=PREPARED, TRAN_MSG="true", PGROUP=PRODUCERS)

        def end(outcome: int) -> None:
            self.outcomes[name] = outcome
            # An error means that a check has ended it.
            self.call(END_TRANSACTION, expected=(1, 604), producerGroup=PRODUCERS, tranStateTableOffset=sent["queueOffset"], msgId=name,
                      commitLogOffset=int(sent["msgId"][16:], 16), commitOrRollback=outcome, fromTransactionCheck="false")

        return end

    def answer_checks(self, stopped: threading.Event) -> None:
        while not stopped.wait(0.2):
            with suppress(OSError, ValueError), remoting.connect(server(master := self.master())) as connection:
                connection.settimeout(1)
                while not stopped.is_set() and self.master() == master:
                    connection.sendall(remoting.encode(HEART_BEAT, {}, {"clientID": "producer", "producerDataSet": [{"groupName": PRODUCERS}]}))
                    with suppress(TimeoutError):
                        while True:
                            self.answer(connection, remoting.read_frame(connection))

    def answer(self, connection: socket.socket, frame: remoting.Frame) -> None:
        if frame.code == CHECK_TRANSACTION and not frame.flag & remoting.RESPONSE_FLAG:
            name = next(decode(frame.body)).name
            fields = {key: frame.fields[key] for key in ("tranStateTableOffset", "commitLogOffset")}
            fields |= {"producerGroup": PRODUCERS, "commitOrRollback": self.outcomes[name], "fromTransactionCheck": "true", "msgId": name}
            connection.sendall(remoting.encode(END_TRANSACTION, fields, flag=ONE_WAY))

    def heartbeat(self, group: str) -> None:
        """Creates the group's retry topic, which a restart of Apache RocketMQ can lose while it keeps the topic's messages."""
        consumer = {"groupName": group, "consumeType": "CONSUME_PASSIVELY", "messageModel": "CLUSTERING",
                    "consumeFromWhere": "CONSUME_FROM_FIRST_OFFSET", "subscriptionDataSet": []}
        self.call(HEART_BEAT, {"clientID": "consumer", "consumerDataSet": [consumer]})

    def commit(self, group: str, topic: str, queue: int, offset: int) -> None:
        place = {"consumerGroup": group, "topic": topic, "queueId": queue, "commitOffset": offset}
        if self.call(UPDATE_OFFSET, expected=(TOPIC_NOT_EXIST,), **place).code == TOPIC_NOT_EXIST:
            # Apache RocketMQ 5.0 rejects that for a light queue. The Java client also commits with its next pull.
            self.call(remoting.PULL_MESSAGE, expected=(remoting.PULL_NOT_FOUND,), **place, queueOffset=offset, maxMsgNums=1, sysFlag=5,
                      suspendTimeoutMillis=0, subscription="*", subVersion=0, expressionType="TAG")

    def consume(self, group: str, topic: str, queue: int, limit: int = 10**9, fails: bool = False) -> None:
        """Continues at the committed offset, or else at the first. A message that `fails` is sent back."""
        place = {"consumerGroup": group, "topic": topic, "queueId": queue}
        offset = start = int(self.call(QUERY_OFFSET, expected=(QUERY_NOT_FOUND, TOPIC_NOT_EXIST), **place).fields.get("offset", 0))
        while limit > 0:
            pulled = self.call(remoting.PULL_MESSAGE, expected=(remoting.PULL_NOT_FOUND, PULL_RETRY, OFFSET_MOVED, TOPIC_NOT_EXIST), **place,
                               queueOffset=offset, maxMsgNums=min(limit, 32), sysFlag=4, commitOffset=0, suspendTimeoutMillis=0,
                               subscription="*", subVersion=0, expressionType="TAG")
            for message in decode(pulled.body):
                limit -= 1
                if fails:
                    self.call(SEND_BACK, offset=message.position, group=group, delayLevel=PENDING_LEVEL, originMsgId=message.name,
                              originTopic=topic, unitMode="false", maxReconsumeTimes=16)
                else:
                    self.received[group].add(message.name)
            offset, before = int(pulled.fields.get("nextBeginOffset", offset)), offset
            if offset == before:
                break
        if offset != start:
            self.commit(group, topic, queue, offset)

    def pop(self, group: str, topic: str) -> list[str]:
        """Acknowledges nothing."""
        popped = self.call(POP, expected=(remoting.PULL_NOT_FOUND, 209, 210), consumerGroup=group, topic=topic, queueId=-1, maxMsgNums=32,
                           invisibleTime=PENDING_MS, pollTime=0, bornTime=time.time_ns() // 1_000_000, initMode=0, expType="TAG", exp="*",
                           order="false")
        return [message.name for message in decode(popped.body)]
