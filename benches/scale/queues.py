"""Compares background work over few and many queues, for the same bytes."""

import json
import os
import time
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace

from harness import remoting
from harness.servers import PeerKit, wait_for
from throughput.cluster import BACKLOG, PEER_PORT_OFFSET, TOPIC, Options, Target, new_servers, output, up
from throughput.migration import KEEP_MESSAGES, MIB, start_group

from .events import Figure

FEW, MANY_WRITTEN, MANY_COPIED = 8, 8000, 2000
RATE = 200
# The longest time between two checkpoints.
WRITE_S = 60
COPIED_MESSAGES = 120_000


def disk_writes(options: Options, queues: int) -> float:
    """Returns the KiB that a replica writes to the device per message."""
    with up(options, "SYNC_FLUSH", queues=queues) as cluster:
        # This creates the files of all queues, and is enough for a checkpoint.
        while min(int(remoting.call(cluster.masters()[0], remoting.GET_MAX_OFFSET, topic=TOPIC, queueId=queue).fields["offset"])
                  for queue in (0, queues - 1)) < 300 * 1024 // queues:
            cluster.send(senders=64, batch=8)
        time.sleep(options.seconds)
        cluster.options = replace(options, seconds=WRITE_S, warmup=0)
        return float(cluster.send(rate=RATE)["disk_bytes"]) / 1024


def copy_rate(options: Options, queues: int) -> float:
    """Returns the MiB per second of `migrate` from an Apache RocketMQ broker, including its comparison."""
    with new_servers(options) as servers, ExitStack() as cleanup:
        store = servers.directory / "source"
        kit = PeerKit("single-async", options.base_port + PEER_PORT_OFFSET, servers.directory, cleanup, PEER_TUNED="1",
                      PEER_BROKER_CONF=f"{KEEP_MESSAGES}\nstorePathRootDir={store}\nstorePathCommitLog={store}/commitlog")
        source = Target(options, kit.namesrv, [])
        remoting.create_topic(master := source.masters()[0], BACKLOG, queues)
        wait_for("the route", lambda: remoting.call(kit.namesrv, remoting.GET_ROUTEINFO_BY_TOPIC, topic=BACKLOG))
        remaining = COPIED_MESSAGES
        while remaining > 0:
            remaining -= json.loads(output(options.quorate, "bench", "send", "-n", source.address, "-t", BACKLOG, "-o", "json",
                                           "--warmup", 0, "--seconds", 1))["messages"]
        leader, _ = start_group(options.quorate, source.address, options.base_port, servers)
        os.sync()
        started = time.monotonic()
        status = output(options.quorate, "mqadmin", "migrate", "-b", f"127.0.0.1:{leader}", "--from", f"127.0.0.1:{master}", "--output", "json")
        return float(json.loads(status)["copiedBytes"]) / MIB / (time.monotonic() - started)


def queues(options: Options) -> Iterator[Figure]:
    few, many = (copy_rate(options, count) for count in (FEW, MANY_COPIED))
    yield "migrate", f"{few:.1f} MiB/s with {FEW} queues, {many:.1f} with {MANY_COPIED:,}: {few / many:.2f} times the time"
    few, many = (disk_writes(options, count) for count in (FEW, MANY_WRITTEN))
    yield f"Disk writes at {RATE} msg/s", f"{few:.1f} KiB per message over {FEW} queues, {many:.1f} over {MANY_WRITTEN:,}: {many / few:.2f} times"
