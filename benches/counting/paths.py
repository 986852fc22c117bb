"""The measured paths. Each is a generator that prepares its state, yields, and then handles one window of messages per step."""

import os
import signal
import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from harness import remoting
from harness.servers import REPLICAS, Servers, becomes_true, free_ports, port_blocks, raft_leader, wait_for

from . import callgrind, http2, java
from .java import GROUP, QUEUES, TOPIC, exchange, request

WINDOW, WARM_WINDOWS, WINDOWS = 1024, 2, 16
PULLED = 32
RAFT_TRANSFER_LEADER = 30004
# A broker under valgrind is some 50 times slower, which must not count as overload or as a failure.
PATIENT = ["waitTimeMillsInSendQueue=60000", "syncFlushTimeout=60000", "transactionTimeOut=600000"]
PATIENT_RAFT = ["raftHeartbeatIntervalMs=1000", "raftElectionTimeoutMinMs=5000", "raftElectionTimeoutMaxMs=10000", "raftLeaderWaitMs=20000"]

Steps = Iterator[None]


def connect(port: int) -> socket.socket:
    connection = remoting.connect(port)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.settimeout(120)
    return connection


def sends(port: int, variant: str = "", has_keys: bool = False, in_flight: int = WINDOW) -> Steps:
    with connect(port) as connection:
        while True:
            yield
            for first in range(0, WINDOW, in_flight):
                exchange(connection, [java.send(first + number, variant, has_keys) for number in range(in_flight)])


def grpc_sends(port: int) -> Steps:
    with connect(port + 1) as connection:
        producer = http2.Producer(connection)
        while True:
            yield
            for _ in range(WINDOW // 256):
                producer.send(256)


def fill(port: int) -> None:
    for _ in zip(range(1 + WARM_WINDOWS + WINDOWS), sends(port), strict=False):
        pass


def pulls(port: int) -> Steps:
    fill(port)
    offset = 0
    with connect(port) as connection:
        while True:
            yield
            for _ in range(WINDOW // PULLED // QUEUES):
                found = exchange(connection, [request("0011-PULL_MESSAGE-request-found-subscription", topic=TOPIC, consumerGroup=GROUP,
                                                      queueId=queue, queueOffset=offset) for queue in range(QUEUES)])
                offset += PULLED
                if any(int(response.fields["nextBeginOffset"]) != offset for response in found):
                    raise RuntimeError(f"a pull returned fewer than {PULLED} messages")


def pops(port: int, in_flight: int = PULLED * QUEUES) -> Steps:
    fill(port)
    with connect(port) as connection:
        while True:
            yield
            for _ in range(WINDOW // PULLED // QUEUES):
                acks = []
                for popped in exchange(connection, [request("200050-POP_MESSAGE-request", topic=TOPIC, consumerGroup=GROUP, queueId=queue,
                                                            maxMsgNums=PULLED, bornTime=java.now_ms(), invisibleTime=600_000, pollTime=15000)
                                                    for queue in range(QUEUES)]):
                    fields, places = popped.fields, list(java.offsets(popped.body))
                    delivery = f"{places[0][1]} {fields['popTime']} {fields['invisibleTime']} {fields['reviveQid']} 0 broker-a"
                    acks += [request("200051-ACK_MESSAGE-request", topic=TOPIC, consumerGroup=GROUP, queueId=queue, offset=offset,
                                     extraInfo=f"{delivery} {queue} {offset}") for queue, offset in places]
                if len(acks) != PULLED * QUEUES:
                    raise RuntimeError(f"a POP returned fewer than {PULLED} messages")
                for first in range(0, len(acks), in_flight):
                    exchange(connection, acks[first : first + in_flight])


def transactions(port: int) -> Steps:
    committed = 0
    with connect(port) as connection:
        while True:
            yield
            halves = [sent.fields for sent in exchange(connection, [java.send(number, "-half") for number in range(WINDOW)])]
            connection.sendall(b"".join(
                request("0037-END_TRANSACTION-request-commit", topic=TOPIC, commitLogOffset=int(half["msgId"][16:], 16), msgId=half["transactionId"],
                        transactionId=half["transactionId"], tranStateTableOffset=half["queueOffset"]) for half in halves))
            committed += WINDOW
            await_messages(connection, committed)


def await_messages(connection: socket.socket, count: int) -> None:
    def stored() -> int:
        return sum(int(remoting.exchange(connection, remoting.GET_MAX_OFFSET, topic=TOPIC, queueId=queue).fields["offset"]) for queue in range(QUEUES))

    if not becomes_true(lambda: stored() == count, 120, 0.3):
        raise TimeoutError(f"{stored()} of {count} transactions were committed")


@dataclass(frozen=True)
class Load:
    steps: Callable[[int], Steps]
    replica: int | None = None
    """The measured replica of a Raft group that replica 0 leads. Otherwise the broker is a single one."""
    runs: int = 3
    """The runs of each build. A path whose counts vary by more than 2 % needs more than three."""


PATHS = {
    "send": Load(sends, runs=15),
    "send-with-keys": Load(lambda port: sends(port, has_keys=True), runs=6),
    "send-alone": Load(lambda port: sends(port, in_flight=1)),
    "send-grpc": Load(grpc_sends, runs=6),
    "send-leader": Load(sends, 0),
    "send-follower": Load(sends, 1, runs=5),
    "send-alone-leader": Load(lambda port: sends(port, in_flight=1), 0),
    "send-alone-follower": Load(lambda port: sends(port, in_flight=1), 1),
    "pull": Load(pulls, runs=5),
    "pop": Load(pops, runs=5),
    "pop-alone": Load(lambda port: pops(port, in_flight=1)),
    "transaction": Load(transactions),
}


def start(load: Load, program: Path, servers: Servers, counted: list[str]) -> tuple[int, int]:
    """Returns the port that gets the load, and the pid of the measured broker."""
    base = free_ports()
    servers.cleanup.callback(port_blocks.insert, 0, base)
    ports = [base + 10 * (replica + 1) for replica in REPLICAS]
    servers.boot("namesrv", program, "namesrv", "bindAddress=127.0.0.1", f"listenPort={base}")

    def boot(replica: int, *settings: str) -> int:
        return servers.boot(f"n{replica}", *(counted if replica == (load.replica or 0) else []), program, "broker", "-n", f"127.0.0.1:{base}",
                            "brokerName=broker-a", "bindAddress=127.0.0.1", "brokerIP1=127.0.0.1", f"listenPort={ports[replica]}",
                            f"storePathRootDir={servers.directory}/n{replica}", "flushDiskType=ASYNC_FLUSH", *PATIENT, *settings).pid

    if load.replica is None:
        return ports[0], boot(0, f"grpcServerPort={ports[0] + 1}", f"haListenPort={ports[0] + 2}")
    peers = ";".join(f"n{replica}-127.0.0.1:{ports[replica] + 2}" for replica in REPLICAS)
    pids = [boot(replica, "enableDLegerCommitLog=true", "dLegerGroup=broker-a", f"dLegerPeers={peers}", f"dLegerSelfId=n{replica}", *PATIENT_RAFT)
            for replica in REPLICAS]
    wait_for("replica 0 to lead", lambda: raft_leader(ports) == 0 or not remoting.call(ports[0], RAFT_TRANSFER_LEADER, peerId=0))
    if load.replica:
        # The commits must wait for the measured follower, or it would fall behind and handle only a part of the messages.
        os.kill(pids[3 - load.replica], signal.SIGKILL)
    return ports[0], pids[load.replica]


def measure(load: Load, program: Path, directory: Path, cleanup: ExitStack) -> tuple[callgrind.Counts, str]:
    """Returns the counts per message, and the profile."""
    port, pid = start(load, program, Servers(directory, cleanup), callgrind.command(directory / "profile"))
    with connect(port) as connection:
        wait_for("the consumer group", lambda: remoting.exchange(connection, remoting.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, {"groupName": GROUP}))
    remoting.create_topic(port, TOPIC, QUEUES)
    steps = load.steps(port)
    for _ in range(1 + WARM_WINDOWS):
        next(steps)
    callgrind.control("--zero", pid)
    for _ in range(WINDOWS):
        next(steps)
    callgrind.control("--dump", pid)
    profile = (directory / "profile.1").read_text()
    return callgrind.counts_of(profile, WINDOW * WINDOWS), profile
