"""Three replicas of NATS JetStream or of Kafka. benches/peers/others/README.md explains their settings."""

import json
import os
import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache, partial

from harness import remoting
from harness.servers import REPLICAS, ROOT, wait_for

from .cluster import PEER_PORT_OFFSET, TOPIC, Options, new_servers, output

KIT = ROOT / "target/peer-others"
CLASS_PATH = f"{KIT}/classes:{KIT}/dependency/*"
NATS_PROGRAMS = {"nats-server": "github.com/nats-io/nats-server/v2@v2.15.3", "nats": "github.com/nats-io/natscli/nats@v0.5.0"}
KAFKA_CLUSTER = "cXVvcmF0ZS1iZW5jaG1hcg"
# The options of bin/kafka-server-start.sh.
KAFKA_JVM = ["-Xms1g", "-Xmx1g", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:InitiatingHeapOccupancyPercent=35",
             "-XX:+ExplicitGCInvokesConcurrent", "-XX:MaxInlineLevel=15"]


@dataclass(frozen=True)
class Peer:
    address: str
    pids: list[int]


@cache
def build_jars() -> None:
    output("mvn", "-q", "-B", "-f", ROOT / "benches/peers/others/pom.xml", "compile", "dependency:copy-dependencies")


def nats_tool(address: str, *arguments: object) -> str:
    done = subprocess.run([KIT / "nats", "-s", f"nats://{address}", *map(str, arguments)], capture_output=True, text=True, check=False)
    if done.returncode:
        raise OSError(f"nats {arguments[0]} failed: {done.stderr.strip()}")
    return done.stdout + done.stderr


@contextmanager
def jetstream(options: Options, syncs: bool) -> Iterator[Peer]:
    """The address is that of the stream's leader."""
    for name, module in NATS_PROGRAMS.items():
        if not (KIT / name).exists():
            output("go", "install", module, GOBIN=str(KIT))
    base = options.base_port + PEER_PORT_OFFSET
    with new_servers(options) as servers:
        pids = []
        for replica in REPLICAS:
            file = servers.directory / f"n{replica}.conf"
            file.write_text(json.dumps({
                "server_name": f"n{replica}", "listen": f"127.0.0.1:{base + replica}",
                "jetstream": {"store_dir": str(servers.directory / f"n{replica}"), "sync_interval": "always" if syncs else "2m"},
                "cluster": {"name": "c", "listen": f"127.0.0.1:{base + 10 + replica}",
                            "routes": [f"nats://127.0.0.1:{base + 10 + other}" for other in REPLICAS]}}))
            pids.append(servers.spawn(f"n{replica}", KIT / "nats-server", "-c", file).pid)
        first = f"127.0.0.1:{base}"
        wait_for("the stream", lambda: nats_tool(first, "--timeout", "1s", "stream", "add", TOPIC, "--subjects", TOPIC, "--replicas", 3,
                                                 "--storage", "file", "--defaults"))
        leader = json.loads(nats_tool(first, "stream", "info", TOPIC, "--json"))["cluster"]["leader"]
        yield Peer(f"127.0.0.1:{base + int(leader[1:])}", pids)


def nats_bench(options: Options, peer: Peer, arguments: str) -> float:
    """Returns messages per second. `nats bench` takes a number of messages, so the rate of each step sets the length of the next."""
    rate = 4000
    for seconds in (1, options.warmup, options.seconds):
        os.sync()
        text = nats_tool(peer.address, "bench", "js", "pub", *arguments.split(), TOPIC, "--stream", TOPIC, "--size", 1024,
                         "--msgs", seconds * rate + 1024, "--no-progress")
        rate = int(re.findall(r"(?i)(?:aggregated|publisher) stats.*?([\d,]+) msgs/sec", text)[0].replace(",", ""))
    return rate


@contextmanager
def kafka(options: Options) -> Iterator[Peer]:
    build_jars()
    base = options.base_port + PEER_PORT_OFFSET
    voters = ",".join(f"{replica}@127.0.0.1:{base + 10 + replica}" for replica in REPLICAS)
    with new_servers(options) as servers:
        pids = []
        for replica in REPLICAS:
            file = servers.directory / f"n{replica}.properties"
            file.write_text(f"""process.roles=broker,controller
                node.id={replica}
                controller.quorum.voters={voters}
                controller.listener.names=CONTROLLER
                listeners=PLAINTEXT://127.0.0.1:{base + replica},CONTROLLER://127.0.0.1:{base + 10 + replica}
                log.dirs={servers.directory}/n{replica}
                log.retention.bytes={256 << 20}
                log.segment.bytes={128 << 20}
                log.retention.check.interval.ms=5000
                log.segment.delete.delay.ms=0
                min.insync.replicas=2
                offsets.topic.num.partitions=1
                group.initial.rebalance.delay.ms=0""")
            if servers.spawn("format", "java", "-cp", CLASS_PATH, "kafka.tools.StorageTool", "format", "-t", KAFKA_CLUSTER, "-c", file).wait():
                raise RuntimeError(f"cannot format Kafka's store: {(servers.directory / 'format.log').read_text()}")
            pids.append(servers.spawn(f"n{replica}", "java", *KAFKA_JVM, "-cp", CLASS_PATH, "kafka.Kafka", file).pid)
        for replica in REPLICAS:
            wait_for("Kafka to listen", partial(listens, base + replica), 120)
        yield Peer(f"127.0.0.1:{base}", pids)


def listens(port: int) -> bool:
    remoting.connect(port).close()
    return True
