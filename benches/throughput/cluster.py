"""The setups of both systems, and the loads that run against them."""

import ctypes
import json
import os
import re
import signal
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from harness import remoting
from harness.servers import PEER, PeerKit, Servers, kill, wait_for
from gaps import Row

TOPIC, BACKLOG, QUEUES = "Orders", "Backlog", 4
# A peer or a second build listens this far above the base port.
PEER_PORT_OFFSET = 1000
# CPU time is sampled this far inside the measured period, so that it excludes opening and closing connections.
MARGIN_S = 0.2


@dataclass(frozen=True)
class Options:
    quorate: Path
    baseline: Path | None
    scratch: Path
    base_port: int
    seconds: int
    warmup: int
    jvm_warmup: int
    log_mib: int
    loads: list[str]


def terminate(process: subprocess.Popen[bytes]) -> None:
    """Stops a process, with SIGTERM so that it can stop its children."""
    process.terminate()
    try:
        process.wait(30)
    except subprocess.TimeoutExpired:
        kill(process)


@contextmanager
def running(process: subprocess.Popen[bytes]) -> Iterator[subprocess.Popen[bytes]]:
    try:
        yield process
    finally:
        terminate(process)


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


def children_cpu_seconds() -> float:
    """Returns the CPU time of the child processes that have exited."""
    times = os.times()
    return times.children_user + times.children_system


def proc_value(pid: int, file: str, key: str) -> int:
    return int(Path(f"/proc/{pid}/{file}").read_text().split(f"\n{key}:")[1].split()[0])


def context_switches(pids: list[int]) -> Counter[int]:
    """Returns the count of each thread."""
    counts: Counter[int] = Counter()
    for thread in (int(name) for pid in pids for name in os.listdir(f"/proc/{pid}/task")):
        with suppress(FileNotFoundError, ProcessLookupError):
            counts[thread] = sum(proc_value(thread, "status", f"{kind}_ctxt_switches") for kind in ("voluntary", "nonvoluntary"))
    return counts


def block_device(directory: Path) -> Path:
    device = directory.stat().st_dev
    return Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}").resolve()


def device_bytes_written(directory: Path) -> int:
    """Returns 0 if the file system has no single block device."""
    counters = block_device(directory) / "stat"
    return 512 * int(counters.read_text().split()[6]) if counters.exists() else 0


def bench_result(process: subprocess.Popen[bytes]) -> Row:
    """Waits for `quorate bench`. Failed requests are part of the result."""
    text = process.communicate()[0]
    if not text:
        raise RuntimeError(f"quorate bench exited with status {process.returncode}")
    result = json.loads(text)
    return {"messages": result["messages"], "seconds": result["seconds"], "msgs_per_s": result["messagesPerSecond"],
            "mib_per_s": result["mibPerSecond"], "p50_ms": result["p50Us"] / 1000, "p99_ms": result["p99Us"] / 1000,
            "p999_ms": result["p999Us"] / 1000, "failed": result["failed"]}


class Target:
    """A running cluster of either system. `pids` are its brokers."""

    def __init__(self, options: Options, namesrv: int, pids: list[int]) -> None:
        self.options, self.namesrv, self.pids = options, namesrv, pids
        self.address = f"127.0.0.1:{namesrv}"
        # The address and the process of the gateway of `quorate up`.
        self.gateway: tuple[str, list[int]] | None = None

    def masters(self) -> list[int]:
        groups = remoting.call(self.namesrv, remoting.GET_BROKER_CLUSTER_INFO).json()["brokerAddrTable"].values()
        return [int(group["brokerAddrs"]["0"].rpartition(":")[2]) for group in groups if "0" in group["brokerAddrs"]]

    def create_topics(self, groups: int, queues: int = QUEUES) -> None:
        def create(topic: str) -> bool:
            for port in self.masters():
                remoting.create_topic(port, topic, queues)
            return len(remoting.call(self.namesrv, remoting.GET_ROUTEINFO_BY_TOPIC, topic=topic).json()["queueDatas"]) == groups

        wait_for("the topics", lambda: create(TOPIC) and create(BACKLOG))

    @contextmanager
    def bench(self, what: str, topic: str, **flags: int) -> Iterator[subprocess.Popen[bytes]]:
        arguments = [f"--{name}={value}" for name, value in flags.items()]
        command = [str(self.options.quorate), "bench", what, "-n", self.address, "-t", topic, "-o", "json", *arguments]
        with running(subprocess.Popen(command, stdout=subprocess.PIPE)) as process:
            yield process

    def send(self, **flags: int) -> Row:
        """Runs `quorate bench send`, and adds what a message cost the brokers."""
        def usage() -> tuple[float, list[float], int]:
            return time.monotonic(), [cpu_seconds(pid) for pid in self.pids], device_bytes_written(self.options.scratch)

        warmup = self.options.warmup
        os.sync()
        with self.bench("send", TOPIC, warmup=warmup, seconds=self.options.seconds, **flags) as process:
            time.sleep(warmup + MARGIN_S)
            start, cpu_before, disk_before = usage()
            switches = context_switches(self.pids)
            time.sleep(self.options.seconds - 2 * MARGIN_S)
            end, cpu_after, disk_after = usage()
            switches = context_switches(self.pids) - switches
            rss_mib = sum(proc_value(pid, "status", "RssAnon") for pid in self.pids) / 1024
            row = bench_result(process)
        messages = max(row["msgs_per_s"] * (end - start), 1)
        cpu_us = [(after - before) * 1e6 / messages for before, after in zip(cpu_before, cpu_after)]
        return {**row, "cpu_us": sum(cpu_us), "busiest_cpu_us": max(cpu_us), "rss_mib": rss_mib, "switches": switches.total() / messages,
                "disk_bytes": (disk_after - disk_before) / messages / len(self.pids)}

    def idle_cpu_percent(self) -> float:
        """Returns the share of one core that all brokers use without clients."""
        time.sleep(self.options.warmup)
        before = sum(map(cpu_seconds, self.pids))
        time.sleep(self.options.seconds)
        return 100 * (sum(map(cpu_seconds, self.pids)) - before) / self.options.seconds

    def read(self, topic: str, seconds: int) -> Row:
        """Reads a topic with eight consumers, which start again at its end until `seconds` have passed."""
        passes: list[Row] = []

        def total(key: str) -> float:
            return float(sum(row[key] for row in passes))

        cpu_before, tool_before = sum(map(cpu_seconds, self.pids)), children_cpu_seconds()
        while (remaining := round(seconds - total("seconds"))) > 0:
            with self.bench("read", topic, consumers=8, connections=8, seconds=remaining) as process:
                passes.append(bench_result(process))
            if not passes[-1]["messages"]:
                raise RuntimeError(f"no message of {topic} was read")
        return {"msgs_per_s": total("messages") / total("seconds"), "failed": int(total("failed")),
                "mib_per_s": sum(row["mib_per_s"] * row["seconds"] for row in passes) / total("seconds"),
                "cpu_us": (sum(map(cpu_seconds, self.pids)) - cpu_before) * 1e6 / total("messages"),
                "tool_cpu_us": (children_cpu_seconds() - tool_before) * 1e6 / total("messages")}

    def send_with_java(self, operation: str, **keys: int) -> Row:
        """Runs the peer kit's load driver."""
        os.sync()
        result = json.loads(output(
            PEER, "load", operation, f"ns={self.address}", f"pids={','.join(map(str, self.pids))}", f"topic={TOPIC}", "size=1024",
            f"disk={block_device(self.options.scratch).name}", *(f"{key}={value}" for key, value in keys.items()),
        ).splitlines()[-1])
        if not result["msgs"]:
            raise RuntimeError(f"no send was acknowledged: {result['errors'] | result['not_ok']}")
        return {"msgs_per_s": result["msgs_per_s"], **{f"{name}_ms": result[f"{name}_us"] / 1000 for name in ("p50", "p99", "p999")},
                "cpu_us": result["broker_cpu_s_per_million"], "disk_bytes": result["device_bytes_per_msg"] / len(self.pids),
                "rss_mib": result["rss_anon_mb"], "failed": sum(result["errors"].values()) + sum(result["not_ok"].values())}

    def fill(self, messages: int) -> None:
        """Sends at least this many messages to the backlog topic."""
        while messages > 0:
            with self.bench("send", BACKLOG, senders=16, batch=32, warmup=0, seconds=1) as process:
                sent = bench_result(process)["messages"]
            if not sent:
                raise RuntimeError("no message of the backlog was acknowledged")
            messages -= sent
        os.sync()

    @contextmanager
    def suspended(self) -> Iterator[None]:
        try:
            for pid in self.pids:
                os.kill(pid, signal.SIGSTOP)
            yield
        finally:
            for pid in self.pids:
                os.kill(pid, signal.SIGCONT)


@contextmanager
def new_servers(options: Options) -> Iterator[Servers]:
    # Writeback of earlier stores would delay the new cluster's syncs.
    os.sync()
    with tempfile.TemporaryDirectory(dir=options.scratch) as directory, ExitStack() as cleanup:
        yield Servers(Path(directory), cleanup, terminate)


@contextmanager
def up(options: Options, flush: str, replicas: int = 3, groups: int = 1, queues: int = QUEUES, baseline: bool = False) -> Iterator[Target]:
    """Runs `quorate up` on new stores. `baseline` selects the other build for the servers, but not for the load generator."""
    program, namesrv = (options.baseline, options.base_port + PEER_PORT_OFFSET) if baseline else (options.quorate, options.base_port)
    with new_servers(options) as servers:
        parent = servers.boot("up", program, "up", "--data", servers.directory / "data", "--replicas", replicas, "--groups", groups,
                              "--namesrv-port", namesrv, "--broker-port", namesrv + 11, f"flushDiskType={flush}", ready=b"Ctrl-C")
        children = [int(pid) for file in Path(f"/proc/{parent.pid}/task").glob("*/children") for pid in file.read_text().split()]
        pids, gateways = ([pid for pid in children if Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")[1] == name]
                          for name in (b"broker", b"gateway"))
        if len(pids) != replicas:
            raise RuntimeError(f"expected {replicas} broker processes, found {len(pids)}")
        cluster = Target(options, namesrv, pids)
        cluster.gateway = re.findall(r"(?m)^  gateway +([\d.:]+) ", (servers.directory / "up.log").read_text())[0], gateways

        def leaders_are_spread() -> bool:
            # The ports of one process differ by multiples of 100.
            leaders = Counter(port % 100 for port in cluster.masters())
            return leaders.total() == groups and max(leaders.values()) <= -(-groups // replicas)

        wait_for("the leaders to spread over the processes", leaders_are_spread)
        cluster.create_topics(groups, queues)
        yield cluster


@contextmanager
def master_and_slave(options: Options, role: str) -> Iterator[Target]:
    cluster, master = Target(options, options.base_port, []), options.base_port + 11
    with new_servers(options) as servers:
        servers.boot("namesrv", options.quorate, "namesrv", "bindAddress=127.0.0.1", f"listenPort={cluster.namesrv}")
        for number, broker_role in enumerate([role, "SLAVE"]):
            cluster.pids.append(servers.boot(
                broker_role, options.quorate, "broker", "-n", cluster.address, "bindAddress=127.0.0.1", "brokerIP1=127.0.0.1",
                "brokerIP2=127.0.0.1", f"listenPort={master + 10 * number}", "brokerName=broker-a", f"brokerId={number}",
                f"brokerRole={broker_role}", "flushDiskType=ASYNC_FLUSH", f"storePathRootDir={servers.directory / broker_role}").pid)
        cluster.create_topics(1)
        wait_for("the slave to connect", lambda: remoting.call(master, remoting.GET_BROKER_HA_STATUS).json()["haConnectionInfo"])
        yield cluster


@contextmanager
def apache(options: Options, mode: str, queues: int) -> Iterator[Target]:
    """Runs Apache RocketMQ with its settings for comparisons, and sends to it until its JVMs have compiled the send path."""
    with ExitStack() as cleanup:
        kit = PeerKit(mode, options.base_port + PEER_PORT_OFFSET, options.scratch, cleanup, PEER_TUNED="1")
        cluster = Target(options, kit.namesrv, [int(pid) for pid in kit.peer("pids").split(",")])
        cluster.create_topics(1, queues)
        cluster.send_with_java("sync", threads=64, warmup=0, seconds=options.jvm_warmup * (len(cluster.pids) + 1))
        yield cluster
