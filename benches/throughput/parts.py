"""The measurements. Each part yields one list of rows per run, in which a `baseline` row and a `subject` row share a `load`."""

import time
from collections.abc import Callable, Generator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from itertools import count
from pathlib import Path
from tempfile import mkdtemp

from harness import remoting
from harness.servers import PEER, TIMER_FLUSHES, PeerKit, wait_for
from gaps import Row

from .cluster import BACKLOG, PEER_PORT_OFFSET, Options, Target, apache, master_and_slave, output, up
from .links import private_network
from .migration import migrated_group
from .others import jetstream, kafka, nats_bench
from .paced import drive, drive_nats, drive_rocketmq, new_topic
from .peaks import peak
from .pops import drain
from .probes import floor_loop, write_loop

FLUSH = {"page cache": "ASYNC_FLUSH", "fsync": "SYNC_FLUSH"}
SENDS = {"sync64": {"senders": 64, "connections": 64}, "window1024": {"senders": 1024, "connections": 4}}
ONE_SENDER = {"sync1": {"senders": 1, "connections": 1}}
# The same loads, as arguments of `nats bench js pub`.
NATS_SENDS = {"sync1": "sync --clients 1", "sync64": "sync --clients 64", "window1024": "async --clients 4 --batch 256"}
LONE_RATE = 300
RATES = (200, 2000, 20_000)
SIZING_RATES = (200, 600, 2000, 6000, 20_000)
# The acknowledgements in flight of an ordered consumer. The unordered one always has 32.
ORDERED_ACKS = {"32 acknowledgements in flight": 32, "one acknowledgement in flight": 1}
# The driver's JVM compiles its hot paths in this time.
DRIVER_WARMUP_S = 15
# The operation, the warm-up in seconds and the keys of the Java driver. Each load starts a JVM, which needs its own warm-up.
JAVA_SENDS = {"64 threads": ("sync", 15, {"threads": 64}), "512 in flight": ("async", 10, {"threads": 2, "window": 512})}
# The default of `mqadmin updateTopic`.
JAVA_QUEUES = 8
# The offered load, as multiples of the capacity.
OVERLOAD_FACTORS = (0.5, 1, 2, 5, 10)
STEADY_RATE = 20_000
# The readers start again at the end of this backlog.
CACHED_MESSAGES = 750_000
# The flush mode, the number of groups and the flags of the sends. Without flags, a load reads a backlog.
BUILD_LOADS = {
    "one": ("SYNC_FLUSH", 1, ONE_SENDER["sync1"]), "one-async": ("ASYNC_FLUSH", 1, ONE_SENDER["sync1"]),
    "connections": ("SYNC_FLUSH", 1, SENDS["sync64"]), "connections-async": ("ASYNC_FLUSH", 1, SENDS["sync64"]),
    "window": ("SYNC_FLUSH", 1, SENDS["window1024"]), "window-async": ("ASYNC_FLUSH", 1, SENDS["window1024"]),
    "groups": ("SYNC_FLUSH", 9, SENDS["window1024"]), "read": ("SYNC_FLUSH", 1, {}),
}

Runs = Generator[list[Row]]
Side = Callable[[], Sequence[Row]]


def alternate(run: int, baseline: Side, subject: Side) -> list[Row]:
    """Measures both sides, and swaps their order in every other run."""
    sides = [("baseline", baseline), ("subject", subject)]
    return [{"side": side, "load": "", **row} for side, measure in (sides[::-1] if run % 2 else sides) for row in measure()]


def send_with_java(cluster: Target, load: str) -> Row:
    operation, warmup, keys = JAVA_SENDS[load]
    return cluster.send_with_java(operation, warmup=min(warmup, cluster.options.jvm_warmup), seconds=cluster.options.seconds, **keys)


def controller(options: Options) -> Runs:
    def rocketmq() -> list[Row]:
        # One measurement is the baseline of both flush modes, so its failures count only once.
        measured = {load: send_with_java(peer, load) for load in JAVA_SENDS}
        return [{**row, "load": f"Three replicas, {flush}, {load}", "failed": 0 if repeated else row["failed"]}
                for load, row in measured.items() for repeated, flush in enumerate(FLUSH.values())]

    def quorate() -> list[Row]:
        rows = []
        for flush in FLUSH.values():
            with up(options, flush, queues=JAVA_QUEUES) as cluster:
                rows += [{"load": f"Three replicas, {flush}, {load}", **send_with_java(cluster, load)} for load in JAVA_SENDS]
        return rows

    # The peer stays up, idle, during Quorate's runs: a restart would lose its warm-up, and a suspension would cause an election.
    with apache(options, "controller3", JAVA_QUEUES) as peer:
        for run in count():
            yield alternate(run, rocketmq, quorate)


def single(options: Options) -> Runs:
    def measure(target: Target) -> list[Row]:
        # A long suspension expires the broker's registration.
        wait_for("the broker to register", target.masters)
        return [{"load": "Single broker, ASYNC_FLUSH, 64 threads", **send_with_java(target, "64 threads")}]

    def quorate() -> list[Row]:
        # After a load, an idle Apache RocketMQ broker takes up to a seventh of two cores.
        with peer.suspended():
            return measure(cluster)

    with apache(options, "single-async", JAVA_QUEUES) as peer, up(options, "ASYNC_FLUSH", replicas=1, queues=JAVA_QUEUES) as cluster:
        for run in count():
            yield alternate(run, partial(measure, peer), quorate)


def nats(options: Options) -> Runs:
    def peer(durability: str) -> list[Row]:
        with jetstream(options, durability == "fsync") as servers:
            return [{"load": f"{durability}, {load}", "msgs_per_s": nats_bench(options, servers, flags)} for load, flags in NATS_SENDS.items()]

    def quorate(durability: str) -> list[Row]:
        with up(options, FLUSH[durability]) as cluster:
            return [{"load": f"{durability}, {load}", **cluster.send(**flags)} for load, flags in (ONE_SENDER | SENDS).items()]

    for run in count():
        yield [row for durability in FLUSH for row in alternate(run, partial(peer, durability), partial(quorate, durability))]


def driver_warmup(options: Options) -> int:
    return min(DRIVER_WARMUP_S, options.jvm_warmup)


def paced(options: Options, flush: str, client: str, rates: Sequence[int | str], through_gateway: bool = False) -> list[Row]:
    with up(options, flush) as cluster:
        return drive_rocketmq(cluster, client, rates, driver_warmup(options), through_gateway)


def prefixed(prefix: str, rows: Sequence[Row]) -> list[Row]:
    return [{**row, "load": f"{prefix}, {row['load']}"} for row in rows]


def against_nats(options: Options, clients: tuple[str, str], rates: Sequence[int]) -> Runs:
    def peer(durability: str) -> list[Row]:
        with jetstream(options, durability == "fsync") as servers:
            return drive_nats(options, servers, clients[0], rates, driver_warmup(options))

    for run in count():
        yield [row for durability, flush in FLUSH.items()
               for row in prefixed(durability, alternate(run, partial(peer, durability), partial(paced, options, flush, clients[1], rates)))]


def lone(options: Options) -> Runs:
    return against_nats(options, ("nats-wire", "remoting-wire"), [LONE_RATE])


def paced_nats(options: Options) -> Runs:
    return against_nats(options, ("nats", "push"), RATES)


def paced_controller(options: Options) -> Runs:
    def quorate() -> list[Row]:
        return [row for durability, flush in FLUSH.items() for row in prefixed(durability, paced(options, flush, "push", RATES))]

    def rocketmq() -> list[Row]:
        # One measurement, without fsync, is the baseline of both flush modes.
        rows = drive_rocketmq(peer, "push", RATES, driver_warmup(options))
        return prefixed("page cache", rows) + prefixed("fsync", [{**row, "failed": 0} for row in rows])

    with apache(options, "controller3", JAVA_QUEUES) as peer:
        drive_rocketmq(peer, "push", [], options.jvm_warmup)
        for run in count():
            yield alternate(run, rocketmq, quorate)


def against_kafka(options: Options, rates: Sequence[int | str]) -> Runs:
    with kafka(options) as peer:
        drive(options, peer, "kafka", new_topic(), rates[:1], 3 * options.jvm_warmup)
        for run in count():
            yield alternate(run, lambda: drive(options, peer, "kafka", new_topic(), rates, driver_warmup(options)),
                            partial(paced, options, "ASYNC_FLUSH", "push", rates))


def paced_kafka(options: Options) -> Runs:
    return against_kafka(options, RATES)


def batches(options: Options) -> Runs:
    return against_kafka(options, ["batches"])


def consumers(options: Options) -> Runs:
    setups = {"Push": ("push", False), "Push, gateway": ("push", True), "POP": ("pop", False), "gRPC": ("grpc", False), "gRPC, FIFO": ("fifo", False)}
    while True:
        yield [{"side": "subject", **row} for name, (client, through_gateway) in setups.items()
               for row in prefixed(name, paced(options, "SYNC_FLUSH", client, RATES, through_gateway))]


def modest(options: Options) -> Runs:
    while True:
        yield [{"side": "subject", **row} for row in paced(options, "SYNC_FLUSH", "push", SIZING_RATES)]


def ordered(options: Options) -> Runs:
    with up(options, "SYNC_FLUSH") as cluster:
        cluster.fill(CACHED_MESSAGES * -(-options.seconds // 5))
        for run in count():
            yield [{**row, "load": load} for load, in_flight in ORDERED_ACKS.items()
                   for row in alternate(run, partial(drain, cluster, f"any-{run}-{in_flight}", False, 32),
                                        partial(drain, cluster, f"fifo-{run}-{in_flight}", True, in_flight))]


def groups(options: Options) -> Runs:
    def measure(number: int) -> list[Row]:
        with up(options, "SYNC_FLUSH", groups=number) as cluster:
            return [{"idle_cpu_percent": cluster.idle_cpu_percent(), **cluster.send(**SENDS["window1024"])}]

    for run in count():
        yield alternate(run, partial(measure, 1), partial(measure, 9))


def backlog(options: Options) -> Runs:
    def copy() -> list[Row]:
        return [{"mib_per_s": float(output(PEER, "limits", options.seconds))}]

    def read(seconds: int) -> list[Row]:
        return [cluster.read(BACKLOG, seconds)]

    with up(options, "SYNC_FLUSH") as cluster:
        cluster.fill(CACHED_MESSAGES)
        read(max(options.warmup, 1))
        for run in count():
            yield alternate(run, copy, partial(read, options.seconds))


def slave(options: Options) -> Runs:
    def measure(role: str) -> list[Row]:
        with master_and_slave(options, role) as cluster:
            return [{"load": load, **cluster.send(**flags)} for load, flags in SENDS.items()]

    for run in count():
        yield alternate(run, partial(measure, "ASYNC_MASTER"), partial(measure, "SYNC_MASTER"))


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


def overload(options: Options) -> Runs:
    def curve(target: Target, links: list[str]) -> list[Row]:
        return [peak(target.masters()[0], links, factor, 2 * options.seconds) for factor in OVERLOAD_FACTORS]

    def rocketmq() -> list[Row]:
        with ExitStack() as cleanup:
            # PEER_TUNED would relax the broker's protection against overload.
            kit = PeerKit("2m-2s-sync2", options.base_port + PEER_PORT_OFFSET, Path(mkdtemp(dir=options.scratch)), cleanup,
                          PEER_GROUPS="1", PEER_BROKER_CONF=TIMER_FLUSHES)
            peer = Target(options, kit.namesrv, [])
            peer.create_topics(1)
            return curve(peer, [f"sport {peer.masters()[0] + 1}"])

    def quorate() -> list[Row]:
        with up(options, "ASYNC_FLUSH") as cluster:
            members = remoting.call(cluster.masters()[0], remoting.GET_RAFT_STATUS).json()["members"]
            return curve(cluster, [f"dport {member['raftAddress'].rpartition(':')[2]}" for member in members])

    output(PEER, "fetch")
    with private_network():
        for run in count():
            yield alternate(run, rocketmq, quorate)


def migration(options: Options) -> Runs:
    # The sides cannot alternate, because only an empty group can copy.
    while True:
        with migrated_group(options) as (cluster, copied):
            rows = alternate(0, lambda: [cluster.send(**SENDS["window1024"])], lambda: [copied])
        yield rows


def builds(options: Options) -> Runs:
    def measure(load: str, baseline: bool) -> list[Row]:
        flush, number, flags = BUILD_LOADS[load]
        with up(options, flush, groups=number, baseline=baseline) as cluster:
            if flags:
                return [{"load": load, **cluster.send(**flags)}]
            cluster.fill(CACHED_MESSAGES)
            cluster.read(BACKLOG, 1)
            return [{"load": load, **cluster.read(BACKLOG, options.seconds)}]

    for run in count():
        yield [row for load in options.loads for row in alternate(run, partial(measure, load, True), partial(measure, load, False))]


def floor(options: Options) -> Runs:
    def quorate(flush: str) -> list[Row]:
        with up(options, flush) as cluster:
            return [cluster.send(**ONE_SENDER["sync1"])]

    for run in count():
        yield [{**row, "load": durability} for durability, flush in FLUSH.items()
               for row in alternate(run, partial(floor_loop, options, "relay", durability == "fsync"), partial(quorate, flush))]


def pages(options: Options) -> Runs:
    for run in count():
        yield [{**row, "load": name} for name in ("reused", "evicted", "direct")
               for row in alternate(run, partial(floor_loop, options, "fresh", True), partial(floor_loop, options, name, True))]


def delivery(options: Options) -> Runs:
    def measure(number: int) -> list[Row]:
        with up(options, "SYNC_FLUSH", groups=number, queues=JAVA_QUEUES) as cluster:
            return [cluster.send_with_java("sync", threads=16, consume=1, warmup=min(15, options.jvm_warmup), seconds=options.seconds)]

    for run in count():
        yield alternate(run, partial(measure, 1), partial(measure, 3))


PUBLISHED = {part.__name__: part for part in (controller, single, nats, groups, backlog, overload, modest)}
PARTS = PUBLISHED | {part.__name__.replace("_", "-"): part for part in (
    lone, paced_nats, paced_controller, paced_kafka, batches, consumers, ordered, slave, steady, migration, builds, floor, pages, delivery)}
