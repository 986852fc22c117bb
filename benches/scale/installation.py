"""One Raft group with the state of `quorate bench populate`, its name server, and its clients."""

import re
import socket
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import ProxyHandler, build_opener

from harness import remoting
from harness.servers import REPLICAS, Servers, free_ports, kill, raft_leader, wait_for
from throughput.cluster import cpu_seconds, output, terminate

from .codes import NUMBERS

PREFIX, BROKER_NAME = "Scale", "broker-a"
CLIENTS = 5000
TIMEOUT_S = 120


def get(port: int, path: str) -> bytes:
    with build_opener(ProxyHandler({})).open(f"http://127.0.0.1:{port}{path}", timeout=TIMEOUT_S) as response:
        return bytes(response.read())


def connect(port: int) -> socket.socket:
    connection = remoting.connect(port)
    connection.settimeout(TIMEOUT_S)
    return connection


def call(port: int, name: str, body: object = b"", **fields: object) -> remoting.Frame:
    with connect(port) as connection:
        return remoting.exchange(connection, NUMBERS[name], body, **fields)


class Installation:
    """`server` runs the brokers and the name server, and `tool` everything else. The stores in `directory` are reused.

    `state` has further options of `bench populate`, and `settings` further ones of the brokers.
    """

    def __init__(self, server: Path, tool: Path, directory: Path, scale: float, cleanup: ExitStack, state: Sequence[str] = (),
                 settings: Sequence[str] = ()) -> None:
        self.server, self.tool, self.scale, self.settings = server, tool, scale, settings
        directory.mkdir(parents=True, exist_ok=True)
        # A store remembers the addresses of its group.
        saved = directory / "port"
        if not saved.exists():
            saved.write_text(str(free_ports()))
        self.namesrv = int(saved.read_text())
        self.address = f"127.0.0.1:{self.namesrv}"
        self.ports = [self.namesrv + 10 * (replica + 1) for replica in REPLICAS]
        self.servers = Servers(directory, cleanup, terminate)
        self.name_server = self.servers.boot("namesrv", server, "namesrv", "bindAddress=127.0.0.1", f"listenPort={self.namesrv}")
        self.replicas = [self.start(replica) for replica in REPLICAS]
        self.wait_until_ready()
        if scale and not (directory / "populated").exists():
            output(tool, "bench", "populate", *self.bench_options(), *state)
            (directory / "populated").touch()
            self.wait_until_ready()

    def start(self, replica: int) -> subprocess.Popen[bytes]:
        port, peers = self.ports[replica], ";".join(f"n{peer}-127.0.0.1:{self.ports[peer] + 2}" for peer in REPLICAS)
        return self.servers.boot(
            f"n{replica}", self.server, "broker", "-n", self.address, f"brokerName={BROKER_NAME}", "bindAddress=127.0.0.1",
            "brokerIP1=127.0.0.1", f"listenPort={port}", f"healthPort={port + 3}", f"storePathRootDir={self.servers.directory}/n{replica}",
            "enableDLegerCommitLog=true", f"dLegerGroup={BROKER_NAME}", f"dLegerPeers={peers}", f"dLegerSelfId=n{replica}",
            "metricsExporterType=PROM", "metricsPromExporterHost=127.0.0.1", f"metricsPromExporterPort={port + 5}",
            "recallMessageEnable=true", "diskMaxUsedSpaceRatio=93", "diskSpaceCleanForciblyRatio=94", "diskSpaceWarningLevelRatio=95",
            *self.settings)

    def bench_options(self) -> list[str]:
        return ["-n", self.address, "-t", PREFIX, "--scale", str(self.scale)]

    def is_ready(self, replica: int) -> bool:
        try:
            return bool(get(self.ports[replica] + 3, "/readyz"))
        except HTTPError:
            return False

    def wait_until_ready(self) -> None:
        wait_for("all replicas to be ready", lambda: all(map(self.is_ready, REPLICAS)), 300)
        wait_for("the route", lambda: remoting.members(self.namesrv).get(0) == self.ports[self.leader()])

    def leader(self) -> int:
        return raft_leader(self.ports)

    def term(self) -> int:
        return max(int(call(port, "GetRaftStatus").json()["term"]) for port in self.ports)

    def cpu(self) -> list[float]:
        return [cpu_seconds(replica.pid) for replica in self.replicas]

    def task_cpu(self, replica: int) -> dict[str, float]:
        page = get(self.ports[replica] + 5, "/metrics").decode()
        return {name: float(seconds) for name, seconds in re.findall(r'^rocketmq_background_task_cpu\w+{.*task="(\w+)".*} (\S+)', page, re.MULTILINE)}

    @contextmanager
    def clients(self) -> Iterator[subprocess.Popen[bytes]]:
        """Keeps the idle consumers connected. Their pulls are held when this yields."""
        process = self.servers.boot("clients", self.tool, "bench", "clients", *self.bench_options(), "--seconds", 7200, ready=b"are connected")
        try:
            time.sleep(5)
            yield process
        finally:
            kill(process)
