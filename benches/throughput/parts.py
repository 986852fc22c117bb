"""The measurements. Each part yields one list of rows per run, in which a `baseline` row and a `subject` row share a `load`."""

import json
import os
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import count

from clusters import PEER, ROOT
from gaps import Row

from .cluster import BACKLOG, TOPIC, Options, bench_result, data_directory, distant_group, evict, master_and_slave, output, up
from .probes import round_trip_ms, slow_network, write_loop

OTHERS = ROOT / "benches/peers/others/run"
FLUSH = {"page cache": "ASYNC_FLUSH", "fsync": "SYNC_FLUSH"}
# The names are those that benches/peers/others/run prints.
SENDS = {"sync64": {"senders": 64, "connections": 64}, "window1024": {"senders": 1024, "connections": 4}}
ONE_SENDER = {"sync1": {"senders": 1, "connections": 1}}
# Kafka's producer keeps up to five batches in flight for each of the four partitions.
BATCH_THREADS = 20
# Only the client of Quorate has a JVM. Kafka's warm-up would also write tens of GiB at Quorate's rate.
CLIENT_WARMUP_S = 30
COLD_SEND_RATE, STEADY_RATE, DISTANT_RATE = 5000, 20_000, 5000
DISTANT_ROUND_TRIP_MS = 40
# Backlog messages per measured second: enough that the readers do not reach the end much earlier.
CACHED_MESSAGES, COLD_MESSAGES = 150_000, 400_000

Runs = Generator[list[Row], None, None]
Side = Callable[[], Sequence[Row]]


def alternate(run: int, baseline: Side, subject: Side) -> list[Row]:
    """Measures both sides, and swaps their order in every other run."""
    sides = [("baseline", baseline), ("subject", subject)]
    return [{"side": side, "load": "", **row} for side, measure in (sides[::-1] if run % 2 else sides) for row in measure()]


def other_peer(options: Options, system: str, durability: str, warmup: int) -> list[Row]:
    text = output(OTHERS, system, options.seconds, warmup, PEER_BASE_PORT=str(options.base_port + 1000), TMPDIR=str(options.scratch))
    return [{"load": f"{durability}, {load}", "msgs_per_s": float(rate)} for _, load, rate in map(str.split, text.splitlines())]


def nats(options: Options) -> Runs:
    def quorate(durability: str) -> list[Row]:
        with up(options, FLUSH[durability]) as cluster:
            return [{"load": f"{durability}, {load}", **cluster.send(**flags)} for load, flags in (ONE_SENDER | SENDS).items()]

    for run in count():
        yield [row for durability, system in [("page cache", "nats"), ("fsync", "nats-sync")]
               for row in alternate(run, partial(other_peer, options, system, durability, options.warmup), partial(quorate, durability))]


def kafka(options: Options) -> Runs:
    def quorate() -> list[Row]:
        with up(options, "ASYNC_FLUSH") as cluster:
            return [{"load": "page cache, batch32", **cluster.send_with_java(BATCH_THREADS, 32, min(options.jvm_warmup, CLIENT_WARMUP_S))}]

    for run in count():
        yield alternate(run, partial(other_peer, options, "kafka", "page cache", options.jvm_warmup), quorate)


def groups(options: Options) -> Runs:
    def measure(number: int) -> list[Row]:
        with up(options, "SYNC_FLUSH", groups=number) as cluster:
            return [{"idle_cpu_percent": cluster.idle_cpu_percent(), **cluster.send(**SENDS["window1024"])}]

    for run in count():
        yield alternate(run, partial(measure, 1), partial(measure, 9))


def backlog(options: Options) -> Runs:
    def copy() -> list[Row]:
        return [{"mib_per_s": json.loads(output(PEER, "limits", 1, options.seconds, "stream"))["mib_per_s"]}]

    def read(seconds: int) -> list[Row]:
        with cluster.bench("read", BACKLOG, consumers=8, connections=8, seconds=seconds) as reader:
            return [bench_result(reader)]

    with up(options, "SYNC_FLUSH") as cluster:
        cluster.fill(CACHED_MESSAGES * options.seconds)
        read(max(options.warmup, 1))
        for run in count():
            yield alternate(run, copy, partial(read, options.seconds))


def cold(options: Options) -> Runs:
    def send() -> list[Row]:
        return [cluster.send(warmup=0, rate=COLD_SEND_RATE, senders=1024)]

    def send_beside_reader() -> list[Row]:
        os.sync()
        before = cluster.disk_bytes_read()
        with cluster.bench("read", BACKLOG, seconds=options.seconds) as reader:
            [sent], read = send(), bench_result(reader)
        return [{**sent, "failed": sent["failed"] + read["failed"], "reader_seconds": min(read["seconds"], options.seconds),
                 "reader_mib_per_s": read["mib_per_s"], "disk_mib_per_s": (cluster.disk_bytes_read() - before) / 2**20 / read["seconds"]}]

    with data_directory(options) as data:
        with up(options, "SYNC_FLUSH", data=data) as cluster:
            cluster.fill(COLD_MESSAGES * options.seconds)
        for run in count():
            evict(data)
            with up(options, "SYNC_FLUSH", data=data) as cluster:
                with cluster.bench("send", TOPIC, rate=COLD_SEND_RATE, warmup=0, seconds=max(options.warmup, 1)) as warmup:
                    bench_result(warmup)
                rows = alternate(run, send, send_beside_reader)
            yield rows


def connections(options: Options) -> Runs:
    def measure(number: int) -> list[Row]:
        with up(options, "ASYNC_FLUSH", replicas=1) as cluster:
            # The connections are opened during the warm-up.
            return [cluster.send(warmup=options.warmup + 2, senders=256, connections=number)]

    for run in count():
        yield alternate(run, partial(measure, 100), partial(measure, 10_000))


def slave(options: Options) -> Runs:
    def measure(role: str) -> list[Row]:
        with master_and_slave(options, role) as cluster:
            return [{"load": load, **cluster.send(**flags)} for load, flags in SENDS.items()]

    for run in count():
        yield alternate(run, partial(measure, "ASYNC_MASTER"), partial(measure, "SYNC_MASTER"))


def latency(options: Options) -> Runs:
    def ladder(durability: str) -> Iterator[Row]:
        with up(options, FLUSH[durability]) as cluster:
            for rate in sorted(options.rates):
                row = cluster.send(warmup=min(options.warmup, 1), rate=rate, senders=1024)
                sustained = not row["failed"] and row["msgs_per_s"] >= 0.95 * rate
                # The ladder ends with an overload on purpose, so its failures do not count against the run.
                yield {**row, "side": "subject", "load": durability, "rate": rate, "sustained": sustained, "failed": 0}
                if row["failed"] or row["msgs_per_s"] < 0.7 * rate:
                    break

    while True:
        yield [row for durability in FLUSH for row in ladder(durability)]


def steady(options: Options) -> Runs:
    def probe(durability: str) -> Row:
        time.sleep(options.warmup)
        return write_loop(options.scratch / "probe", options.seconds, durability == "fsync")

    def measure(durability: str) -> list[Row]:
        with up(options, FLUSH[durability]) as cluster, ThreadPoolExecutor(1) as thread:
            probed = thread.submit(probe, durability)
            sent = cluster.send(rate=STEADY_RATE, senders=1024)
            return [{"side": side, "load": durability, **row} for side, row in [("baseline", probed.result()), ("subject", sent)]]

    while True:
        yield [row for durability in FLUSH for row in measure(durability)]


def distance(options: Options) -> Runs:
    probe_port, *raft_ports = range(options.base_port + 500, options.base_port + 504)

    def network() -> list[Row]:
        return [dict.fromkeys(["p50_ms", "p99_ms"], round_trip_ms(probe_port))]

    def group() -> list[Row]:
        with distant_group(options, raft_ports) as cluster:
            return [cluster.send(rate=DISTANT_RATE, senders=1024)]

    with slow_network([probe_port, *raft_ports], DISTANT_ROUND_TRIP_MS / 1000):
        for run in count():
            yield alternate(run, network, group)


PARTS = {part.__name__: part for part in (nats, kafka, groups, backlog, cold, connections, slave, latency, steady, distance)}
