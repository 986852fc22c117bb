"""Fills an Apache RocketMQ broker, and migrates it into a Raft group."""

import json
import os
import shutil
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from harness import remoting
from harness.servers import REPLICAS, PeerKit, Servers, raft_leader
from gaps import Row

from .cluster import BACKLOG, PEER_PORT_OFFSET, QUEUES, Options, Target, cpu_seconds, new_servers, output

MIB = 1 << 20
# About what a message of 1 KiB takes in the log.
RECORD_BYTES = 1200
# The source and three replicas, each with its queues and its index.
DISK_FACTOR = 4.3
# Neither side may delete messages when the disk fills.
KEEP_MESSAGES = "cleanFileForciblyEnable=false"


def backlog_messages(broker: int) -> int:
    return sum(int(remoting.call(broker, remoting.GET_MAX_OFFSET, topic=BACKLOG, queueId=queue).fields["offset"]) for queue in range(QUEUES))


def start_group(quorate: Path, namesrv: str, base_port: int, servers: Servers, *settings: str) -> tuple[int, list[int]]:
    """Starts three empty replicas, and returns the leader's port and all pids."""
    ports, pids = [base_port + 11 + 10 * replica for replica in REPLICAS], []
    peers = ";".join(f"n{replica}-127.0.0.1:{port + 2}" for replica, port in enumerate(ports))
    for replica, port in enumerate(ports):
        pids.append(servers.boot(
            f"n{replica}", quorate, "broker", "-n", namesrv, "bindAddress=127.0.0.1", "brokerIP1=127.0.0.1",
            f"listenPort={port}", "brokerName=broker-a", "enableDLegerCommitLog=true", "dLegerGroup=broker-a", f"dLegerPeers={peers}",
            f"dLegerSelfId=n{replica}", f"storePathRootDir={servers.directory}/n{replica}", KEEP_MESSAGES, *settings).pid)
    return ports[raft_leader(ports)], pids


@contextmanager
def migrated_group(options: Options) -> Iterator[tuple[Target, Row]]:
    """Yields the group after its cutover, and the figures of its copy."""
    needed, free = round(DISK_FACTOR * options.log_mib), shutil.disk_usage(options.scratch).free // MIB
    if free < needed:
        raise RuntimeError(f"{options.scratch} has {free} MiB free, and the part needs {needed}; lower --log-mib")
    with new_servers(options) as servers:
        store = servers.directory / "source"
        kit = PeerKit("single-async", options.base_port + PEER_PORT_OFFSET, servers.directory, servers.cleanup, PEER_TUNED="1",
                      PEER_BROKER_CONF=f"{KEEP_MESSAGES}\nstorePathRootDir={store}\nstorePathCommitLog={store}/commitlog")
        cluster = Target(options, kit.namesrv, [])
        cluster.create_topics(1)
        source = cluster.masters()[0]
        cluster.fill(options.log_mib * MIB // RECORD_BYTES)
        leader, pids = start_group(options.quorate, cluster.address, options.base_port, servers)
        cluster.pids += pids
        command = [options.quorate, "mqadmin", "migrate", "-b", f"127.0.0.1:{leader}", "--from", f"127.0.0.1:{source}", "--output", "json"]

        os.sync()
        started, cpu_before = time.monotonic(), sum(map(cpu_seconds, cluster.pids))
        copied_mib = json.loads(output(*command))["copiedBytes"] / MIB
        seconds, cpu = time.monotonic() - started, sum(map(cpu_seconds, cluster.pids)) - cpu_before
        messages = backlog_messages(source)

        pause_ms = json.loads(output(*command, "--cutover", "--routeWait", 0, "--pauseMax", 60_000))["pauseMs"]
        if (copied := backlog_messages(leader)) != messages:
            raise RuntimeError(f"the group has {copied} of the source's {messages} messages")
        kit.peer("kill-one", "broker-a")
        shutil.rmtree(store, ignore_errors=True)
        yield cluster, {"log_mib": options.log_mib, "copied_mib": copied_mib, "seconds": seconds, "msgs_per_s": messages / seconds,
                        "cpu_us": cpu * 1e6 / messages, "pause_ms": pause_ms}
