"""Measures what lite topics cost as their number grows, in a Raft group and in an Apache RocketMQ broker."""

import itertools
import os
import random
import re
import resource
import socket
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from harness import remoting
from harness.servers import REPLICAS, PeerKit, becomes_true, free_ports, kill, wait_for
from throughput.cluster import cpu_seconds, proc_value

from .codes import NUMBERS
from .events import IDLE_S, Figure, restart
from .installation import BROKER_NAME, Installation, call, connect
from .samples import now_ms

PARENT, GROUP, OTHER = "Chat", "Sessions", "Other"
FEW, MANY, SUBSCRIBED, CLIENTS = 1000, 1_000_000, 10_000, 10
# Apache RocketMQ needs a descriptor for each file queue, and one of the 65,530 memory mappings that Linux allows.
FILES_MAX = min(50_000, resource.getrlimit(resource.RLIMIT_NOFILE)[1] - 2000)
WINDOW, ROUND, MEASURED = 250, 1000, 50_000
BODY = bytes(200)
# The idle time includes one scan for expired names, although none expires.
SETTINGS = ["enableLmq=true", "enableMultiDispatch=true", "minLiteTTl=1000", f"liteTtlCheckInterval={IDLE_S * 1000}",
            "liteSubscriptionCheckTimeoutMills=86400000"]
PEER_SETTINGS = {"files": [], "RocksDB": ["storeType=defaultRocksDB"]}
Request = tuple[str, dict[str, object], object]


def name_of(number: int) -> str:
    """Scatters the names like session IDs, so that new ones do not sort last."""
    return f"session-{number * 0x9E3779B97F4A7C15 % 2**64:016x}"


def pipeline(connection: socket.socket, requests: Iterable[Request]) -> None:
    """Keeps up to a window of requests in flight."""
    rest = iter(requests)
    while window := list(itertools.islice(rest, WINDOW)):
        connection.sendall(b"".join(remoting.encode(NUMBERS[name], fields, body) for name, fields, body in window))
        responses = 0
        while responses < len(window):
            if (frame := remoting.read_frame(connection)).flag & remoting.RESPONSE_FLAG:
                if frame.code != 0:
                    raise remoting.Rejected(frame.code, frame.remark)
                responses += 1


@dataclass
class Workload:
    """Sends over remoting. The consumers use the requests that a gRPC front end makes of their calls, which differ between the brokers."""

    port: int
    count: int
    is_apache: bool
    stalls: int = 0

    def __post_init__(self) -> None:
        self.subscribed = [name_of(number) for number in range(min(self.count, SUBSCRIBED))]
        self.clients = {f"client-{client}": self.subscribed[client::CLIENTS] for client in range(CLIENTS)}
        self.random, self.connection = random.Random(1), connect(self.port)

    def move_to(self, port: int) -> None:
        self.connection.close()
        self.connection = connect(port)

    def populate(self) -> None:
        queues: dict[str, object] = {"defaultTopic": "TBW102", "readQueueNums": 1, "writeQueueNums": 1, "perm": 6, "topicFilterType": "SINGLE_TAG"}
        pipeline(self.connection, [
            ("UpdateAndCreateTopic", queues | {"topic": PARENT, "attributes": "+message.type=LITE,+lite.topic.expiration=1440"}, b""),
            ("UpdateAndCreateTopic", queues | {"topic": OTHER}, b"")])
        attributes = {"+lite.bind.topic": PARENT, "+lite.sub.client.max.event.cnt": "2000"}
        pipeline(self.connection, [("UpdateAndCreateSubscriptiongroup", {}, {"groupName": GROUP, "attributes": attributes})])
        self.send(map(name_of, range(self.count)))
        self.subscribe()
        self.consume(len(self.subscribed))

    def subscribe(self) -> None:
        for client, names in self.clients.items():
            own: Request = ("SyncLiteSubscription", {"topic": PARENT, "consumerGroup": GROUP}, {"clientId": client, "action": "replace", "names": names})
            change = {"action": "COMPLETE_ADD", "clientId": client, "group": GROUP, "topic": PARENT, "liteTopicSet": names}
            pipeline(self.connection, [("LiteSubscriptionCtl", {}, {"subscriptionSet": [change]}) if self.is_apache else own])

    def send(self, names: Iterable[str]) -> None:
        fields = remoting.send_fields(PARENT, 0)
        pipeline(self.connection, (("SendMessage", fields | {"properties": f"__LITE_TOPIC\x01{name}\x02"}, BODY) for name in names))

    def pop(self, client: str) -> list[Request]:
        """Returns the acknowledgements of one pop."""
        fields: dict[str, object] = {"consumerGroup": GROUP, "topic": PARENT, "invisibleTime": 600_000, "pollTime": 0, "bornTime": now_ms()}
        own = fields | {"quorateLiteClient": client, "queueId": -1, "maxMsgNums": 32, "initMode": 0, "order": "true"}
        code, fields = ("PopLiteMessage", fields | {"clientId": client, "maxMsgNum": 32}) if self.is_apache else ("PopMessage", own)
        popped = remoting.request(self.connection, NUMBERS[code], fields)
        names, offsets = (re.findall(key + rb"\x01([-\w]+)", popped.body) for key in (b"__LITE_TOPIC", b"INNER_MULTI_QUEUE_OFFSET"))
        return [("AckMessage", {"consumerGroup": GROUP, "topic": PARENT, "queueId": 0, "offset": int(offset), "liteTopic": name.decode(),
                                "extraInfo": f"0 {popped.fields['popTime']} 600000 999 0 {BROKER_NAME} 0 {int(offset)}"}, b"")
                for name, offset in zip(names, offsets, strict=True)]

    def consume(self, count: int) -> None:
        deadline, empty = time.monotonic() + 600, 0
        while count > 0:
            acks = [ack for client in self.clients for ack in self.pop(client)]
            pipeline(self.connection, acks)
            count, empty = count - len(acks), 0 if acks else empty + 1
            if time.monotonic() > deadline:
                raise TimeoutError(f"{count} lite messages were not delivered")
            if empty:
                time.sleep(0.05)
            if empty > 4:
                # A broker that has lost a wake-up would otherwise be charged for a long series of empty pops.
                pipeline(self.connection, [("TriggerLiteDispatch", {"group": GROUP}, b"")])
                empty, self.stalls = 0, self.stalls + 1

    def exchange(self, count: int) -> None:
        """Each round has one message for each of some names, whatever their number is."""
        for _ in range(count // ROUND):
            self.send(self.random.sample(self.subscribed, ROUND))
            self.consume(ROUND)

    def send_anywhere(self, count: int) -> None:
        self.send(name_of(self.random.randrange(self.count)) for _ in range(count))

    def send_unrelated(self, count: int) -> None:
        pipeline(self.connection, itertools.repeat(("SendMessage", remoting.send_fields(OTHER, 0), BODY), count))


def steady(workload: Workload, pids: list[int], store: Path, measured: int) -> Iterator[Figure]:
    """The first of `pids` is the leader."""
    def cpu() -> float:
        return sum(map(cpu_seconds, pids)) / len(pids)

    def cost(load: Callable[[int], None]) -> str:
        load(measured // 5)
        before = cpu()
        load(measured)
        return f"{1e6 * (cpu() - before) / measured:.1f} µs of CPU per broker"

    workload.populate()
    yield "A message with its delivery and acknowledgement", cost(workload.exchange)
    yield "Stalls of the delivery", str(workload.stalls)
    yield "An unrelated send", cost(workload.send_unrelated)
    yield "A send to any name", cost(workload.send_anywhere)
    # The last checkpoint is written, and the allocator returns memory.
    time.sleep(15)
    before = cpu()
    time.sleep(IDLE_S)
    yield "Idle", f"{100 * (cpu() - before) / IDLE_S:.2f} % of a core"
    yield "Memory", f"{max(proc_value(pid, 'status', 'RssAnon') for pid in pids) >> 10} MiB"
    yield "Files and directories", str(sum(1 + len(files) for _, _, files in os.walk(store)))


def resume(workload: Workload) -> None:
    """Returns when a new message has been delivered, which may follow older ones."""
    workload.send(workload.subscribed[:1])
    wait_for("a lite message", lambda: workload.pop("client-0"), 600)


def quorate(installation: Installation, count: int, measured: int) -> Iterator[Figure]:
    wait_for("the feature level", lambda: call(installation.ports[installation.leader()], "GetRaftStatus").json()["featureLevel"] >= 5)
    old = installation.leader()
    workload, others = Workload(installation.ports[old], count, False), [replica for replica in REPLICAS if replica != old]
    yield from steady(workload, [installation.replicas[replica].pid for replica in [old, *others]], installation.servers.directory / f"n{old}", measured)

    def leaders() -> list[int]:
        return [replica for replica in others if call(installation.ports[replica], "GetRaftStatus").json()["state"] == "LEADER"]

    # The restart has to read these again.
    workload.send_anywhere(measured)
    before, started = installation.cpu(), time.monotonic()
    kill(installation.replicas[old])
    becomes_true(leaders, 60, 0.02)
    workload.move_to(installation.ports[new := leaders()[0]])
    resume(workload)
    yield "Failover", f"{time.monotonic() - started:.2f} s until a delivery; {cpu_seconds(installation.replicas[new].pid) - before[new]:.2f} s of CPU"
    yield "Restart after kill -9", f"{restart(installation, old)[1]:.2f} s of CPU"


def apache(queues: str, count: int, measured: int, directory: Path, cleanup: ExitStack) -> Iterator[Figure]:
    store = directory / "store"
    settings = [*SETTINGS, *PEER_SETTINGS[queues], f"storePathRootDir={store}", f"storePathCommitLog={store}/commitlog", "waitTimeMillsInSendQueue=60000",
                "osPageCacheBusyTimeOutMills=60000", "waitTimeMillsInAckQueue=60000"]
    peer = PeerKit("single-async", free_ports(), directory, cleanup, PEER_RELEASE="5.5.1", PEER_TUNED="1", PEER_BROKER_HEAP="-Xms256m -Xmx4g",
                   PEER_BROKER_CONF="\n".join(settings))
    port = int((peer.directory / "broker-a.port").read_text())
    workload = Workload(port, count, True)
    yield from steady(workload, [int(peer.peer("pids"))], store, measured)
    workload.send_anywhere(measured)
    peer.peer("kill-one", "broker-a")
    wait_for("the broker to exit", lambda: "dead" in peer.peer("status"))
    peer.peer("restart", "broker-a")
    pid = int(peer.peer("pids"))
    wait_for("the broker", lambda: "boot success" in (peer.directory / "broker-a.out").read_text(), 1800)
    yield "Restart after kill -9", f"{cpu_seconds(pid):.2f} s of CPU"
