"""Times features through their interfaces on drawn inputs, each beside a yardstick of the same run."""

import json
import os
import subprocess
import time
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import batched
from pathlib import Path
from random import Random

from harness import remoting
from harness.servers import free_ports, wait_for
from throughput.cluster import BACKLOG, Options, Target, bench_result, cpu_seconds, new_servers, output, up
from throughput.paced import drive_rocketmq

from .codes import NUMBERS
from .installation import PREFIX, connect, get

IN_FLIGHT = 256
GROUP = "Features"


@dataclass(frozen=True)
class Input:
    name: str
    groups: int
    queues: int
    messages: int
    size: int
    keys: int
    # One message in this many has the wanted tag.
    tags: int
    topics: int
    rate: int


@dataclass(frozen=True)
class Gap:
    """`cost` and `expected` are seconds in all, or µs of the servers' CPU time per message."""

    feature: str
    cost: float
    yardstick: str
    expected: float
    unit: str = "s"

    @property
    def factor(self) -> float:
        return self.cost / self.expected


def draw(random: Random) -> list[Input]:
    between = random.randint
    return [Input("small", 1, between(1, 8), between(200, 2000), between(50, 300), between(1, 20), between(2, 4), between(5, 50), between(200, 500)),
            Input("large", random.choice([1, 3]), between(16, 128), between(50_000, 150_000), between(100, 2000), between(1000, 100_000),
                  between(10, 100), between(1000, 2000), between(2000, 5000))]


class Run:
    """One input on one cluster."""

    def __init__(self, cluster: Target, given: Input, random: Random, directory: Path) -> None:
        self.cluster, self.given, self.directory = cluster, given, directory
        self.lines, self.printed = directory / "lines", directory / "printed"
        self.lines.write_text("".join(f"k{random.randrange(given.keys)}:{random.randbytes(given.size // 2).hex()}\n" for _ in range(given.messages)))
        self.startup = min(self.admin("topicRoute", "-t", BACKLOG) for _ in range(3))

    def tool(self, *arguments: object, lines: Path = Path(os.devnull), codes: tuple[int, ...] = (0,)) -> float:
        """Returns the elapsed time. The output goes to `printed`."""
        with lines.open() as stdin, self.printed.open("w") as stdout:
            started = time.monotonic()
            done = subprocess.run([self.cluster.options.quorate, *map(str, arguments), "-n", self.cluster.address],
                                  stdin=stdin, stdout=stdout, stderr=subprocess.PIPE, text=True, check=False)
            seconds = time.monotonic() - started
        if done.returncode not in codes:
            raise RuntimeError(f"{arguments} exited with status {done.returncode}: {done.stderr}")
        return seconds

    def admin(self, *arguments: object) -> float:
        return self.tool("mqadmin", *arguments)

    def counted(self, expected: int, seconds: float) -> float:
        with self.printed.open("rb") as file:
            if (count := sum(1 for _ in file)) != expected:
                raise RuntimeError(f"expected {expected} lines, found {count}")
        return seconds

    def first_lines(self, count: int) -> Path:
        path = self.directory / "first"
        path.write_text("".join(self.lines.read_text().splitlines(keepends=True)[:count]))
        return path

    def new_topic(self, name: str) -> str:
        for master in self.cluster.masters():
            remoting.create_topic(master, name, self.given.queues)
        wait_for("the route", lambda: len(remoting.call(self.cluster.namesrv, remoting.GET_ROUTEINFO_BY_TOPIC, topic=name).json()["queueDatas"])
                 == self.given.groups)
        return name

    def measure(self) -> Iterator[Gap]:
        count = self.given.messages
        keyed = self.counted(count, self.tool("produce", BACKLOG, "--key-separator", ":", lines=self.lines))
        # The backup must have this topic only, so it precedes the yardsticks of the sends.
        yield from self.backups()
        pipelined = self.startup + count / self.cluster.send(senders=1024, size=self.given.size)["msgs_per_s"]
        yield Gap("produce --key-separator", keyed, "pipelined sends", pipelined)
        yield Gap("produce", self.counted(count, self.tool("produce", self.new_topic("Plain"), lines=self.lines)), "pipelined sends", pipelined)
        yield from self.reads(pipelined)
        yield from self.timers(pipelined)
        yield from self.dead_letters()
        yield from self.listings()

    def backups(self) -> Iterator[Gap]:
        backup, copy = self.directory / "backup", self.directory / "copy"
        os.sync()
        seconds, started = self.admin("backup", "--to", backup), time.monotonic()
        output("cp", "-r", backup, copy)
        output("sync", "--file-system", copy)
        yield Gap("backup", seconds, "cp and sync", self.startup + time.monotonic() - started)
        names = remoting.call(self.cluster.namesrv, remoting.GET_BROKER_CLUSTER_INFO).json()["brokerAddrTable"]
        restored = sum(self.admin("restore", "--from", backup, "-g", name, "--to", self.directory / name, "--copy") for name in names)
        yield Gap("restoreTopic", self.admin("restoreTopic", "--from", backup, "-t", BACKLOG, "--toTopic", "Restored"), "restore", restored)

    def reads(self, pipelined: float) -> Iterator[Gap]:
        count, wanted = self.given.messages, self.given.messages // self.given.tags
        started = time.monotonic()
        with self.cluster.bench("read", BACKLOG, consumers=1) as process:
            if bench_result(process)["messages"] != count:
                raise RuntimeError("the yardstick has not read every message")
        pulled = time.monotonic() - started
        for options in ([], ["--json"]):
            yield Gap(" ".join(["consume", *options]), self.counted(count, self.tool("consume", BACKLOG, "--no-follow", *options)), "backlog pull", pulled)
        yield Gap("printMsg", self.admin("printMsg", "-t", BACKLOG), "backlog pull", pulled)
        in_group = self.counted(count, self.tool("consume", BACKLOG, "--no-follow", "--group", GROUP))
        yield Gap("consume --group", in_group, "backlog pull and pipelined sends", pulled + pipelined - self.startup)
        self.tool("produce", BACKLOG, "--key-separator", ":", "--tag", "wanted", lines=self.first_lines(wanted))
        yield Gap("consume --tag", self.counted(wanted, self.tool("consume", BACKLOG, "--no-follow", "--tag", "wanted")), "backlog pull", pulled)

    def timers(self, pipelined: float) -> Iterator[Gap]:
        topic, count, due = self.new_topic("Timers"), self.given.messages, round(time.time() + 3 + 4 * pipelined)
        sent = self.counted(count, self.tool("produce", topic, "-p", f"TIMER_DELIVER_MS={1000 * due}", lines=self.lines))
        yield Gap("produce with a timer", sent, "pipelined sends", pipelined)
        if self.given.name == "small":
            # The idle CPU time of the brokers would exceed that of the timers.
            return
        if time.time() > due - 1:
            raise RuntimeError("the timers were due before all were sent")
        result = self.printed.read_text().partition("\n")[0].split()
        groups = remoting.call(self.cluster.namesrv, remoting.GET_BROKER_CLUSTER_INFO).json()["brokerAddrTable"]
        master = int(groups[result[2]]["brokerAddrs"]["0"].rpartition(":")[2])

        def delivered() -> int:
            queues = remoting.call(master, NUMBERS["GetTopicStatsInfo"], topic=topic).body
            return sum(int(part.split(b",")[0].rstrip(b"}")) for part in queues.split(b'"maxOffset":')[1:])

        time.sleep(due - 1 - time.time())
        before = sum(map(cpu_seconds, self.cluster.pids))
        wait_for("the timers", lambda: delivered() == count)
        cpu_us = (sum(map(cpu_seconds, self.cluster.pids)) - before) * 1e6 / count
        yield Gap("Firing a timer", cpu_us, "batched send", self.cluster.send(senders=16, batch=32, size=self.given.size)["cpu_us"], "µs")

    def dead_letters(self) -> Iterator[Gap]:
        count = self.given.messages // 10
        self.tool("produce", BACKLOG, "--json", lines=self.first_lines(count))
        ids = [json.loads(line)["offsetMsgId"] for line in self.printed.read_text().splitlines()]
        requests = [remoting.encode(NUMBERS["ConsumerSendMsgBack"], {"offset": int(id[16:], 16), "group": GROUP, "delayLevel": -1}) for id in ids]
        started = time.monotonic()
        with connect(int(ids[0][8:16], 16)) as connection:
            for together in batched(requests, IN_FLIGHT, strict=False):
                connection.sendall(b"".join(together))
                if any(remoting.read_frame(connection).code for _ in together):
                    raise RuntimeError("a message did not become a dead letter")
        sent_back = self.startup + time.monotonic() - started
        wait_for("the route", lambda: remoting.call(self.cluster.namesrv, remoting.GET_ROUTEINFO_BY_TOPIC, topic=f"%DLQ%{GROUP}"))
        seconds = self.admin("redeliverDeadLetters", "-g", GROUP, "--all", "-o", "json")
        if json.loads(self.printed.read_text())["redelivered"] != count:
            raise RuntimeError(f"not all dead letters were redelivered: {self.printed.read_text()}")
        yield Gap("redeliverDeadLetters", seconds, "concurrent send-backs", sent_back)

    def listings(self) -> Iterator[Gap]:
        topics, manifest = self.given.topics, self.directory / "manifest.yaml"
        self.tool("bench", "populate", "-t", PREFIX, "--topics", topics, "--groups", topics, "--offsets", 16 * topics,
                  "--timers", 0, "--transactions", 0, "--popped", 0)
        lag = min(self.admin("consumerProgress") for _ in range(3))
        yield Gap("export", self.admin("export"), "consumerProgress", lag)
        self.printed.rename(manifest)
        for name, *options in (["apply", "-f", str(manifest), "--dry-run"], ["statsAll"], ["topicList"], ["topicSize"], ["health"],
                               ["explainLag", "-g", f"{PREFIX}-group-0"], ["listDeadLetters", "-g", GROUP], ["listLosses"],
                               ["queryMsgByKey", "-t", BACKLOG, "-k", key := self.first_lines(1).read_text().partition(":")[0]],
                               ["messageHistory", "-k", key]):
            yield Gap(name, self.admin(name, *options), "consumerProgress", lag)
        yield Gap("doctor", self.tool("mqadmin", "doctor", codes=(0, 1)), "consumerProgress", lag)
        with new_servers(self.cluster.options) as servers:
            port = free_ports()
            servers.boot("console", self.cluster.options.quorate, "console", "-n", self.cluster.address, "--listen", f"127.0.0.1:{port}", ready=b"is at")
            for page in ("cluster", "topics", "groups", "dead-letters", "doctor"):
                started = time.monotonic()
                get(port, f"/api/{page}")
                yield Gap(f"Console: {page}", time.monotonic() - started, "consumerProgress", lag)


def protocols(options: Options, inputs: list[Input]) -> Iterator[tuple[Input, Gap]]:
    """Sends and receives with the stock Java clients, at the rate of each input."""
    with up(options, "SYNC_FLUSH") as cluster:
        def cpu_us(client: str, through_gateway: bool = False) -> list[float]:
            return [row["cpu_us"] for row in drive_rocketmq(cluster, client, [given.rate for given in inputs], options.jvm_warmup, through_gateway)]

        push = cpu_us("push")
        for name, costs in (("POP", cpu_us("pop")), ("gRPC", cpu_us("grpc")), ("gRPC, FIFO", cpu_us("fifo")), ("Gateway", cpu_us("push", True))):
            yield from ((given, Gap(f"Send and receive: {name}", cost, "push consumer", expected, "µs"))
                        for given, cost, expected in zip(inputs, costs, push, strict=True))


def features(options: Options, seed: int) -> Iterator[str]:
    """Yields the inputs, and then the rows with the largest gap first."""
    random = Random(seed)
    inputs, rows = draw(random), list[tuple[Input, Gap]]()
    yield from (f"Seed {seed}: {given}" for given in inputs)
    for given in inputs:
        with up(options, "SYNC_FLUSH", groups=given.groups, queues=given.queues) as cluster, new_servers(options) as files:
            rows += [(given, gap) for gap in Run(cluster, given, random, files.directory).measure()]
    rows += protocols(options, inputs)
    for given, gap in sorted(rows, key=lambda row: -row[1].factor):
        yield f"{gap.factor:5.1f}  {gap.feature:<30} {given.name:<5} {gap.cost:8.3f} {gap.unit:<2} beside {gap.expected:8.3f} for {gap.yardstick}"
