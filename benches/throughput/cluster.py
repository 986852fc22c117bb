"""A Quorate cluster on the loopback interface, and the loads that run against it."""

import ctypes
import json
import os
import shutil
import subprocess
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import remoting
from clusters import PEER, wait_for
from gaps import Row

from .probes import DISTANT_HOST

TOPIC, BACKLOG, QUEUES = "Orders", "Backlog", 4
GET_BROKER_HA_STATUS = 907
# CPU time is sampled this far inside the measured period, so that it excludes opening and closing connections.
MARGIN_S = 0.2


@dataclass(frozen=True)
class Options:
    quorate: Path
    scratch: Path
    base_port: int
    seconds: int
    warmup: int
    jvm_warmup: int
    rates: Sequence[int]


@contextmanager
def running(process: subprocess.Popen[bytes]) -> Iterator[subprocess.Popen[bytes]]:
    """Stops a process on exit, with SIGTERM so that it can stop its children."""
    try:
        yield process
    finally:
        process.terminate()
        try:
            process.wait(30)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


def output(*command: object, **environment: str) -> str:
    """Runs a command and returns its standard output."""
    process = subprocess.Popen(list(map(str, command)), stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, env=os.environ | environment)
    with running(process):
        text = process.communicate()[0].decode()
    if process.returncode:
        raise RuntimeError(f"{command[0]} exited with status {process.returncode}")
    return text


def cpu_seconds(pid: int) -> float:
    """Reads the CPU clock of a process. /proc counts in ticks of 10 ms, which is too coarse for an idle broker."""
    clock = ctypes.c_int()
    if error := ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise OSError(error, os.strerror(error))
    return time.clock_gettime(clock.value)


def proc_value(pid: int, file: str, key: str) -> int:
    return int(Path(f"/proc/{pid}/{file}").read_text().split(f"\n{key}:")[1].split()[0])


def device_bytes_written(directory: Path) -> int:
    """Returns 0 if the file system has no single block device."""
    device = directory.stat().st_dev
    counters = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    return 512 * int(counters.read_text().split()[6]) if counters.exists() else 0


def bench_result(process: subprocess.Popen[bytes]) -> Row:
    """Waits for `quorate bench`. Failed requests are part of the result."""
    text = process.communicate()[0]
    if not text:
        raise RuntimeError(f"quorate bench exited with status {process.returncode}")
    result = json.loads(text)
    return {"messages": result["messages"], "seconds": result["seconds"], "msgs_per_s": result["messagesPerSecond"],
            "mib_per_s": result["mibPerSecond"], "p50_ms": result["p50Us"] / 1000, "p99_ms": result["p99Us"] / 1000,
            "failed": result["failed"]}


class Cluster:
    def __init__(self, options: Options, cleanup: ExitStack) -> None:
        self.options, self.cleanup = options, cleanup
        self.namesrv, self.first_broker = options.base_port, options.base_port + 11
        self.address = f"127.0.0.1:{self.namesrv}"
        self.pids: list[int] = []

    def boot(self, name: str, ready: bytes, *arguments: object) -> int:
        log = self.options.scratch / f"{name}.log"
        with log.open("wb") as file:
            process = subprocess.Popen([self.options.quorate, *map(str, arguments)], stdin=subprocess.DEVNULL, stdout=file, stderr=file,
                                       env=os.environ | {"HOME": str(self.options.scratch)})
        self.cleanup.enter_context(running(process))
        wait_for(f"{name} to start", lambda: ready in log.read_bytes() or process.poll() is not None)
        if process.poll() is not None:
            raise RuntimeError(f"{name} exited during startup:\n{log.read_text()[-2000:]}")
        return process.pid

    def masters(self) -> list[int]:
        groups = remoting.call(self.namesrv, remoting.GET_BROKER_CLUSTER_INFO).json()["brokerAddrTable"].values()
        return [int(group["brokerAddrs"]["0"].rpartition(":")[2]) for group in groups if "0" in group["brokerAddrs"]]

    def create_topics(self, groups: int) -> None:
        def create(topic: str) -> bool:
            for port in self.masters():
                remoting.call(port, remoting.UPDATE_AND_CREATE_TOPIC, topic=topic, defaultTopic="TBW102", readQueueNums=QUEUES,
                              writeQueueNums=QUEUES, perm=6, topicFilterType="SINGLE_TAG", topicSysFlag=0, order="false")
            return len(remoting.call(self.namesrv, remoting.GET_ROUTEINFO_BY_TOPIC, topic=topic).json()["queueDatas"]) == groups

        wait_for("the topics", lambda: create(TOPIC) and create(BACKLOG))

    @contextmanager
    def bench(self, what: str, topic: str, **flags: int) -> Iterator[subprocess.Popen[bytes]]:
        arguments = [f"--{name}={value}" for name, value in flags.items()]
        command = [str(self.options.quorate), "bench", what, "-n", self.address, "-t", topic, "-o", "json", *arguments]
        with running(subprocess.Popen(command, stdout=subprocess.PIPE)) as process:
            yield process

    def send(self, warmup: int | None = None, **flags: int) -> Row:
        """Runs `quorate bench send`, and adds what a message cost the brokers."""
        def usage() -> tuple[float, list[float], int]:
            return time.monotonic(), [cpu_seconds(pid) for pid in self.pids], device_bytes_written(self.options.scratch)

        warmup = self.options.warmup if warmup is None else warmup
        os.sync()
        with self.bench("send", TOPIC, warmup=warmup, seconds=self.options.seconds, **flags) as process:
            time.sleep(warmup + MARGIN_S)
            start, cpu_before, disk_before = usage()
            time.sleep(self.options.seconds - 2 * MARGIN_S)
            end, cpu_after, disk_after = usage()
            rss_mib = sum(proc_value(pid, "status", "RssAnon") for pid in self.pids) / 1024
            row = bench_result(process)
        messages = max(row["msgs_per_s"] * (end - start), 1)
        cpu_us = [(after - before) * 1e6 / messages for before, after in zip(cpu_before, cpu_after)]
        return {**row, "cpu_us": sum(cpu_us), "busiest_cpu_us": max(cpu_us), "rss_mib": rss_mib,
                "disk_bytes": (disk_after - disk_before) / messages / len(self.pids)}

    def idle_cpu_percent(self) -> float:
        """Returns the share of one core that all brokers use without clients."""
        time.sleep(self.options.warmup)
        before = sum(map(cpu_seconds, self.pids))
        time.sleep(self.options.seconds)
        return 100 * (sum(map(cpu_seconds, self.pids)) - before) / self.options.seconds

    def send_with_java(self, threads: int, batch: int, warmup: int) -> Row:
        os.sync()
        result = json.loads(output(
            PEER, "load", "batch", f"ns={self.address}", f"pids={','.join(map(str, self.pids))}", f"topic={TOPIC}", "size=1024",
            f"threads={threads}", f"batch={batch}", f"warmup={warmup}", f"seconds={self.options.seconds}",
        ).splitlines()[-1])
        return {"msgs_per_s": result["msgs_per_s"], "cpu_us": result.get("broker_cpu_s_per_million"),
                "failed": sum(result["errors"].values()) + sum(result["not_ok"].values())}

    def fill(self, messages: int) -> None:
        """Sends at least this many messages to the backlog topic."""
        while messages > 0:
            with self.bench("send", BACKLOG, senders=16, batch=32, warmup=0, seconds=1) as process:
                sent = bench_result(process)["messages"]
            if not sent:
                raise RuntimeError("no message of the backlog was acknowledged")
            messages -= sent
        os.sync()

    def disk_bytes_read(self) -> int:
        return sum(proc_value(pid, "io", "read_bytes") for pid in self.pids)


@contextmanager
def data_directory(options: Options) -> Iterator[Path]:
    data = options.scratch / "data"
    # Writeback of earlier stores would delay the new cluster's syncs.
    os.sync()
    try:
        yield data
    finally:
        shutil.rmtree(data, ignore_errors=True)


@contextmanager
def up(options: Options, flush: str, replicas: int = 3, groups: int = 1, data: Path | None = None) -> Iterator[Cluster]:
    """Runs `quorate up`, on new stores unless `data` is given."""
    with ExitStack() as cleanup:
        data = data or cleanup.enter_context(data_directory(options))
        cluster = Cluster(options, cleanup)
        parent = cluster.boot("up", b"is up", "up", "--data", data, "--replicas", replicas, "--groups", groups, "--namesrv-port",
                              cluster.namesrv, "--broker-port", cluster.first_broker, f"flushDiskType={flush}")
        children = [int(pid) for file in Path(f"/proc/{parent}/task").glob("*/children") for pid in file.read_text().split()]
        cluster.pids = [pid for pid in children if Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")[1] == b"broker"]
        if len(cluster.pids) != replicas:
            raise RuntimeError(f"expected {replicas} broker processes, found {len(cluster.pids)}")

        def leaders_are_spread() -> bool:
            # The ports of one process differ by multiples of 100.
            leaders = Counter(port % 100 for port in cluster.masters())
            return leaders.total() == groups and max(leaders.values()) <= -(-groups // replicas)

        wait_for("the leaders to spread over the processes", leaders_are_spread)
        cluster.create_topics(groups)
        yield cluster


@contextmanager
def master_and_slave(options: Options, role: str) -> Iterator[Cluster]:
    with data_directory(options) as data, ExitStack() as cleanup:
        cluster = Cluster(options, cleanup)
        cluster.boot("namesrv", b"boot success", "namesrv", "bindAddress=127.0.0.1", f"listenPort={cluster.namesrv}")
        for number, broker_role in enumerate([role, "SLAVE"]):
            cluster.pids.append(cluster.boot(
                broker_role, b"boot success", "broker", "-n", cluster.address, "bindAddress=127.0.0.1", "brokerIP1=127.0.0.1",
                "brokerIP2=127.0.0.1", f"listenPort={cluster.first_broker + 10 * number}", "brokerName=broker-a", f"brokerId={number}",
                f"brokerRole={broker_role}", "flushDiskType=ASYNC_FLUSH", f"storePathRootDir={data / broker_role}"))
        cluster.create_topics(1)
        wait_for("the slave to connect", lambda: remoting.call(cluster.first_broker, GET_BROKER_HA_STATUS).json()["haConnectionInfo"])
        yield cluster


@contextmanager
def distant_group(options: Options, raft_ports: Sequence[int]) -> Iterator[Cluster]:
    """Runs a Raft group with SYNC_FLUSH whose replicas reach each other at DISTANT_HOST."""
    peers = ";".join(f"n{number}-{DISTANT_HOST}:{port}" for number, port in enumerate(raft_ports))
    with data_directory(options) as data, ExitStack() as cleanup:
        cluster = Cluster(options, cleanup)
        cluster.boot("namesrv", b"boot success", "namesrv", "bindAddress=127.0.0.1", f"listenPort={cluster.namesrv}")
        for number in range(len(raft_ports)):
            cluster.pids.append(cluster.boot(
                f"n{number}", b"boot success", "broker", "-n", cluster.address, "bindAddress=127.0.0.1", "brokerIP1=127.0.0.1",
                f"listenPort={cluster.first_broker + 10 * number}", "brokerName=broker-a", "enableDLegerCommitLog=true", "dLegerGroup=broker-a",
                f"dLegerPeers={peers}", f"dLegerSelfId=n{number}", "flushDiskType=SYNC_FLUSH", f"storePathRootDir={data / f'n{number}'}"))
        wait_for("a leader", cluster.masters)
        cluster.create_topics(1)
        yield cluster


def evict(directory: Path) -> None:
    """Drops a directory's files from the page cache. The kernel keeps pages that a process has mapped."""
    os.sync()
    for path in directory.rglob("*"):
        if path.is_file():
            with path.open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
