"""Loads at fixed rates, from one Java driver for all systems."""

import json
import os
import subprocess
from collections.abc import Callable, Sequence
from itertools import count

from gaps import Row
from harness import remoting
from harness.servers import wait_for

from .cluster import TOPIC, Options, Target, context_switches, cpu_seconds, running
from .others import CLASS_PATH, Peer, build_jars

QUEUES = 8
WARMUP_RATE = 4000
# The driver's clients that use RocketMQ's gRPC API.
GRPC = ("grpc", "fifo")

topic_numbers = count()


def new_topic() -> str:
    """A consumer group of the same name reads it, and so starts without a backlog."""
    return f"Paced{next(topic_numbers)}"


def drive(options: Options, servers: Peer, client: str, topic: str, rates: Sequence[int | str], warmup: int,
          entries: Callable[[], int] | None = None) -> list[Row]:
    """Returns one row per rate, with what a message cost the servers. `entries` returns the length of their Raft log."""
    build_jars()
    os.sync()
    command = ["java", "-Xms512m", "-Xmx1g", "--enable-native-access=ALL-UNNAMED", "--sun-misc-unsafe-memory-access=allow",
               f"-Duser.home={options.scratch}", "-cp", CLASS_PATH, "Paced", f"client={client}", f"address={servers.address}", f"topic={topic}",
               f"rates={','.join(map(str, rates))}", f"seconds={options.seconds}", f"warmup={warmup}", f"warmup-rate={WARMUP_RATE}"]
    rows, log = [], options.scratch / "driver.log"
    with log.open("wb") as errors, running(subprocess.Popen(command, stdout=subprocess.PIPE, stderr=errors)) as process:
        for line in process.stdout or ():
            if line == b"begin\n":
                cpu, switches, first = sum(map(cpu_seconds, servers.pids)), context_switches(servers.pids), entries() if entries else 0
            elif line.startswith(b"{"):
                row = json.loads(line)
                messages = max(row["messages"], 1)
                rows.append({**row, "cpu_us": (sum(map(cpu_seconds, servers.pids)) - cpu) * 1e6 / messages,
                             "switches": (context_switches(servers.pids) - switches).total() / messages,
                             **({"entries": (entries() - first) / messages} if entries else {})})
    if len(rows) != len(rates):
        raise RuntimeError(f"the {client} driver failed: {log.read_text()[-2000:]}")
    return [{**row, "load": f"{rate:,} msg/s" if isinstance(rate, int) else rate} for rate, row in zip(rates, rows, strict=True)]


def drive_nats(options: Options, peer: Peer, client: str, rates: Sequence[int], warmup: int) -> list[Row]:
    return drive(options, peer, client, TOPIC, rates, warmup)


def drive_rocketmq(target: Target, client: str, rates: Sequence[int | str], warmup: int, through_gateway: bool = False) -> list[Row]:
    """Drives Quorate or Apache RocketMQ, on a new topic."""
    topic, (master,) = new_topic(), target.masters()
    remoting.create_topic(master, topic, QUEUES, **({"attributes": "+message.type=FIFO"} if client == "fifo" else {}))
    remoting.call(master, remoting.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, {"groupName": topic, "consumeMessageOrderly": client == "fifo"})
    if client == "pop":
        remoting.call(master, remoting.SET_MESSAGE_REQUEST_MODE, {"topic": topic, "consumerGroup": topic, "mode": "POP", "popShareQueueNum": 0})
    wait_for("the route", lambda: remoting.call(target.namesrv, remoting.GET_ROUTEINFO_BY_TOPIC, topic=topic))
    # `quorate up` serves gRPC one port below each broker.
    port = master if client == "remoting-wire" else master - 1 if client in GRPC else target.namesrv
    servers = target.gateway if through_gateway and target.gateway else (f"127.0.0.1:{port}", [])

    def entries() -> int:
        return int(remoting.call(master, remoting.GET_RAFT_STATUS).json()["lastIndex"])

    return drive(target.options, Peer(servers[0], target.pids + servers[1]), client, topic, rates, warmup, entries if target.gateway else None)
