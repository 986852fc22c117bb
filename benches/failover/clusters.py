"""The clusters of the benchmarks. A `Cluster` is a group of three whose replicas can be restarted."""

import os
import re
import signal
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from harness import remoting
from harness.servers import REPLICAS, ROOT, SMALL_JVM, TIMER_FLUSHES, PeerKit, Servers, free_ports, kill, raft_leader, wait_for

SETUPS = {"gateway": "Gateway", "haproxy": "HAProxy", "direct": "Direct", "dledger": "Apache DLedger", "controller": "Apache controller"}
FAULTS = {"kill": signal.SIGKILL, "stop": signal.SIGSTOP}
# A commit that a failover interrupts is resolved by the next check. This setting shortens the final wait for it.
TRANSACTION_CHECKS = "transactionCheckInterval=3000"


class Cluster[AddressT: remoting.Address](ABC):
    """Its processes are killed when `cleanup` closes."""

    namesrv: AddressT
    brokers: list[AddressT]
    client_prefix: Sequence[str] = ()
    """Precedes the command of each client."""

    @abstractmethod
    def leader(self) -> int:
        """Returns the index of the replica that leads, waiting until the group is complete."""

    @abstractmethod
    def pid(self, replica: int) -> int: ...

    @abstractmethod
    def restart(self, replica: int) -> None:
        """Kills a replica, unless it is dead, and starts it on its store."""

    def fail(self, leader: int, fault: str) -> float:
        """Injects a fault, and returns its time."""
        os.kill(self.pid(leader), FAULTS[fault])
        return time.time()

    def reachable(self) -> list[AddressT]:
        """Returns the brokers whose hosts are running."""
        return self.brokers

    @contextmanager
    def client_host(self) -> Iterator[str]:
        """Processes that start in this context run on the clients' host. Yields their name server address."""
        yield f"127.0.0.1:{self.namesrv}"

    def create(self, topics: Sequence[str], groups: Sequence[str], queues: int = 1) -> None:
        """Creates topics and consumer groups. A retry topic always has one queue."""
        leader = self.brokers[self.leader()]
        for group in groups:
            remoting.call(leader, remoting.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, {"groupName": group})
        for topic in [*topics, *(f"%RETRY%{group}" for group in groups)]:
            remoting.create_topic(leader, topic, queues if topic in topics else 1)
        wait_for("the routes", lambda: all(remoting.call(self.namesrv, remoting.GET_ROUTEINFO_BY_TOPIC, topic=topic) for topic in topics))
        # Apache RocketMQ's followers copy topics periodically.
        wait_for("every replica to have the topics", lambda: all(
            remoting.call(port, remoting.GET_TOPIC_CONFIG, topic=topic) for port in self.brokers for topic in topics))

    def enable_pop(self, topic: str, group: str) -> None:
        mode = {"topic": topic, "consumerGroup": group, "mode": "POP", "popShareQueueNum": 0}
        for port in self.brokers:
            remoting.call(port, remoting.SET_MESSAGE_REQUEST_MODE, mode)


class Quorate(Servers, Cluster[int]):
    # The ports are those of conf/raft and conf/haproxy, shifted into a free block.
    FIRST_PORT = 10890

    def __init__(self, setup: str, programs: Path, directory: Path, cleanup: ExitStack, settings: Sequence[str] = ()) -> None:
        super().__init__(directory, cleanup)
        self.programs = programs
        self.shift = free_ports() - self.FIRST_PORT
        self.brokers = [10911 + 10 * replica + self.shift for replica in REPLICAS]
        self.namesrv = self.real_namesrv = 10890 + self.shift
        self.haproxy = 10901 + self.shift
        self.has_gateway = setup == "gateway"
        self.settings = [*settings, *([f"advertisedLeaderAddress=127.0.0.1:{self.haproxy}"] if setup == "haproxy" else [])]
        self.boot("namesrv", programs / "mqnamesrv", "bindAddress=127.0.0.1", f"listenPort={self.namesrv}")
        self.replicas = [self.start(replica) for replica in REPLICAS]
        self.leader()
        if setup == "haproxy":
            config = (ROOT / "conf/haproxy/haproxy.cfg").read_text()
            (directory / "haproxy.cfg").write_text(re.sub(r"\b10[89]\d\d\b", lambda port: str(int(port[0]) + self.shift), config))
            self.spawn("haproxy", "haproxy", "-db", "-f", directory / "haproxy.cfg")
            wait_for("HAProxy to route to the leader", lambda: all(
                remoting.call(self.haproxy, remoting.GET_RAFT_STATUS).json()["state"] == "LEADER" for _ in REPLICAS))
            wait_for("the route to name HAProxy", lambda: remoting.members(self.namesrv).get(0) == self.haproxy, 30)
        if self.has_gateway:
            self.namesrv = 10950 + self.shift
            self.gateway = self.boot("gateway", programs / "quorate", "gateway", "-n", f"127.0.0.1:{self.real_namesrv}",
                                     "--listen", f"127.0.0.1:{self.namesrv}", "--ports", f"{self.namesrv + 2}-{self.namesrv + 65}")

    def start(self, replica: int) -> subprocess.Popen[bytes]:
        port = self.brokers[replica]
        peers = ";".join(f"n{peer}-127.0.0.1:{self.brokers[peer] + 2}" for peer in REPLICAS)
        return self.boot(f"n{replica}", self.programs / "mqbroker", "-n", f"127.0.0.1:{self.real_namesrv}", "brokerName=broker-a",
                         "bindAddress=127.0.0.1", "brokerIP1=127.0.0.1", f"listenPort={port}", f"healthPort={port + 3}",
                         f"storePathRootDir={self.directory}/n{replica}", "enableDLegerCommitLog=true", "dLegerGroup=broker-a",
                         f"dLegerPeers={peers}", f"dLegerSelfId=n{replica}", TRANSACTION_CHECKS, *self.settings,
                         "metricsPromExporterHost=127.0.0.1", f"metricsPromExporterPort={port + 5}",
                         *([f"grpcServerPort={port + 4}"] if self.has_gateway else []))

    def leader(self) -> int:
        return raft_leader(self.brokers)

    def pid(self, replica: int) -> int:
        return self.replicas[replica].pid

    def restart(self, replica: int) -> None:
        kill(self.replicas[replica])
        self.replicas[replica] = self.start(replica)


class Apache(PeerKit, Cluster[int]):
    def __init__(self, setup: str, logs: Path, cleanup: ExitStack) -> None:
        super().__init__(f"{setup}3", free_ports(), logs, cleanup, PEER_JAVA_OPTS=" ".join(SMALL_JVM),
                         PEER_LOAD_HEAP="-Xmx256m -XX:TieredStopAtLevel=1", PEER_BROKER_CONF=f"{TRANSACTION_CHECKS}\n{TIMER_FLUSHES}")
        self.brokers = [self.namesrv + 100 + 20 * replica for replica in REPLICAS]
        self.has_controller = setup == "controller"
        self.topics: Sequence[str] = []

    def create(self, topics: Sequence[str], groups: Sequence[str], queues: int = 1) -> None:
        super().create(topics, groups, queues)
        self.topics = topics

    def leader(self) -> int:
        members: dict[int, int] = {}

        def end(port: int) -> int:
            return sum(int(remoting.call(port, remoting.GET_MAX_OFFSET, topic=topic, queueId=0).fields["offset"]) for topic in self.topics)

        def is_complete() -> bool:
            members.clear()
            members.update(remoting.members(self.namesrv))
            if 0 not in members or sorted(members.values()) != self.brokers:
                return False
            if self.has_controller:
                state = remoting.call(self.namesrv + 1, remoting.CONTROLLER_GET_SYNC_STATE_DATA, ["broker-a"]).json()
                if len(state["replicasInfoTable"]["broker-a"]["inSyncReplicas"]) < len(REPLICAS):
                    return False
            return end(members[0]) - min(map(end, self.brokers)) < 50

        wait_for("all replicas to follow one master", is_complete, 180)
        return self.brokers.index(members[0])

    def pid(self, replica: int) -> int:
        return int((self.directory / f"broker-n{replica}.pid").read_text())

    def restart(self, replica: int) -> None:
        self.peer("kill-one", f"broker-n{replica}", check=False)
        # The command fails until the process has exited.
        command_line = Path(f"/proc/{self.pid(replica)}/cmdline")
        wait_for("the broker to exit", lambda: not command_line.exists() or not command_line.read_bytes())
        self.peer("restart", f"broker-n{replica}")
        wait_for("the broker to start", lambda: "boot success" in (self.directory / f"broker-n{replica}.out").read_text(), 180)


def start(setup: str, programs: Path, directory: Path, cleanup: ExitStack) -> Cluster[int]:
    return Apache(setup, directory, cleanup) if setup in ("dledger", "controller") else Quorate(setup, programs, directory, cleanup)
