"""Measures the CPU time of each request, background task and tool at one size, and compares two sizes."""

import resource
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial

from harness import remoting
from harness.servers import kill
from throughput.cluster import cpu_seconds, running

from .codes import NUMBERS
from .installation import CLIENTS, Installation, connect, get
from .samples import BROKER, EVERY_TOPIC, GROUP, NAME_SERVER, OWN, TOPIC, Prepare, Sample

REPEATS = 12
# A request can start background work, which must not cover all repetitions of the next one.
PAUSE_S = 0.03
# A slow request is repeated less often.
REPEATS_FOR_S = 1.5
# Background work only adds to a cost, so a suspect one gets further series of repetitions. Real growth stays.
SERIES_MAX = 5
IDLE_S, DISCONNECT_S = 60, 2
# Below these, a difference is noise.
NOISE_MS, NOISE_FACTOR = 0.5, 2.5

COMMANDS = {
    "health": "", "doctor": "it examines every topic and client", "clusterList": "", "raftStatus": "", "topicList": "", "consumerProgress": "",
    f"consumerProgress -g {GROUP}": "", f"topicStatus -t {TOPIC}": "", f"statsAll -t {TOPIC}": "", f"consumerConnection -g {GROUP}": "",
    f"updateTopic -c DefaultCluster -t {OWN}": "", f"sendMessage -t {OWN} -p body": "", f"explainLag -g {GROUP}": ""}
SORTS = "it sorts all rows for one page"
PAGES = {
    "/api/cluster": "", "/api/topics": SORTS, f"/api/topic?name={TOPIC}": "", "/api/groups": SORTS, f"/api/group?name={GROUP}": "",
    "/api/dead-letters": EVERY_TOPIC, "/api/maintenance": "", "/api/quotas": ""}
# The console reuses its lists for this long.
CONSOLE_CACHE_S = 2.1
# Each of these visits a table periodically. The share of a core that they take together has a goal of its own.
PERIODIC = {"client_expiry", "registration", "retry_relocation", "statistics", "topic_retention", "transaction_checks", "history_expiry",
            "metadata_flush", "subscriber_adoption"}


@dataclass(frozen=True)
class Cost:
    cpu_ms: float
    result_bytes: int = 0
    note: str = ""
    """Why it may grow, or why it measures only a rejection."""
    may_grow: bool = False


Suspicion = Callable[[str, Cost], bool]


def cheapest(cpu: Callable[[], float], prepare: Callable[[], Callable[[], int]], repeats: int = REPEATS) -> tuple[float, int]:
    """Returns the lowest CPU time in milliseconds, which includes the least background work, and the size of the result."""
    costs: list[tuple[float, int]] = []
    started = time.monotonic()
    while len(costs) < repeats and time.monotonic() < started + REPEATS_FOR_S:
        run = prepare()
        time.sleep(PAUSE_S)
        before = cpu()
        size = run()
        costs.append((1000 * (cpu() - before), size))
    return min(costs)


def lowest(name: str, is_suspect: Suspicion, cpu: Callable[[], float], prepare: Callable[[], Callable[[], int]], note: str = "",
           may_grow: bool = False) -> tuple[str, Cost]:
    costs: list[Cost] = []
    while not costs or (len(costs) < SERIES_MAX and is_suspect(name, costs[-1])):
        costs.append(Cost(*cheapest(cpu, prepare), note, may_grow))
    return name, min(costs, key=lambda cost: cost.cpu_ms)


def requests(server: str, port: int, samples: dict[str, Sample], prepare: Prepare, cpu: Callable[[], float],
             is_suspect: Suspicion) -> Iterator[tuple[str, Cost]]:
    def send(connection: socket.socket, name: str, fields: dict[str, object], body: object) -> int:
        response = remoting.request(connection, NUMBERS[name], fields, body)
        if response.code != 0 and not samples[name].rejected:
            failures[name] = f"code {response.code}: {response.remark}"
        return len(response.body)

    def prepared(connection: socket.socket, name: str) -> Callable[[], int]:
        return partial(send, connection, name, *samples[name].build(prepare))

    failures: dict[str, str] = {}
    # A broker closes a connection whose announced sessions are not renewed, and forgets a producer with its connection.
    with ExitStack() as connections:
        for name, sample in samples.items():
            note = f"rejected: {sample.rejected}" if sample.rejected else sample.grows
            run = partial(prepared, connections.enter_context(connect(port)), name)
            yield lowest(f"{server} {name}", is_suspect, cpu, run, note, bool(sample.grows))
    if failures:
        raise RuntimeError(f"samples were rejected: {failures}")


def tasks(installation: Installation, change: Callable[[], object]) -> Iterator[tuple[str, Cost]]:
    """Returns the CPU time per minute on an idle leader and on a follower. The brokers' metrics name the tasks."""
    leader = installation.leader()
    replicas = {"leader": leader, "follower": (leader + 1) % 3}
    before = {role: installation.task_cpu(replica) for role, replica in replicas.items()}
    change()
    time.sleep(IDLE_S)
    for role, replica in replicas.items():
        for name, seconds in installation.task_cpu(replica).items():
            if cpu_ms := 1000 * (seconds - before[role][name]) * 60 / IDLE_S:
                yield f"{name} on the {role}", Cost(cpu_ms, 0, "it visits a table periodically" * (name in PERIODIC), name in PERIODIC)


def tools(installation: Installation, is_suspect: Suspicion) -> Iterator[tuple[str, Cost]]:
    """Includes what the servers spend on a tool's requests."""
    port, tool, servers = installation.namesrv + 100, installation.tool, installation.servers

    def cpu(*pids: int) -> float:
        return sum(installation.cpu()) + sum(map(cpu_seconds, [installation.name_server.pid, *pids])) + sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])

    def run(line: str) -> int:
        return len(subprocess.run([tool, "mqadmin", *line.split(), "-n", installation.address], capture_output=True, timeout=300,
                                  check=line not in ("health", "doctor")).stdout)

    def page(path: str) -> Callable[[], int]:
        time.sleep(CONSOLE_CACHE_S * (PAGES[path] == SORTS))
        return lambda: len(get(port, path))

    for line, grows in COMMANDS.items():
        yield lowest(f"mqadmin {line}", is_suspect, cpu, partial(partial, run, line), grows, bool(grows))
    metrics = installation.ports[installation.leader()] + 5
    yield lowest("/metrics", is_suspect, cpu, lambda: lambda: len(get(metrics, "/metrics")))
    with running(servers.boot("console", tool, "console", "-n", installation.address, "--listen", f"127.0.0.1:{port}", ready=b"is at")) as console:
        for path, grows in PAGES.items():
            yield lowest(f"console {path}", is_suspect, partial(cpu, console.pid), partial(page, path), grows, bool(grows))
    options = ["-n", installation.address, "--listen", f"127.0.0.1:{port + 1}", "--ports", f"{port + 2}-{port + 65}"]
    with running(servers.boot("gateway", tool, "gateway", *options)) as gateway, connect(port + 1) as lookups:
        def route() -> remoting.Frame:
            return remoting.exchange(lookups, remoting.GET_ROUTEINFO_BY_TOPIC, topic=OWN)

        yield lowest("gateway: a route", is_suspect, partial(cpu_seconds, gateway.pid), lambda: lambda: len(route().body))
        with connect(int(route().json()["brokerDatas"][0]["brokerAddrs"]["0"].rpartition(":")[2])) as sends:
            def send() -> int:
                return len(remoting.exchange(sends, remoting.SEND_MESSAGE, b"body", **remoting.send_fields(OWN, 0)).body)

            yield lowest("gateway: a send", is_suspect, partial(cpu_seconds, gateway.pid), lambda: send)


def disconnect(installation: Installation, clients: subprocess.Popen[bytes]) -> Cost:
    before = sum(installation.cpu())
    kill(clients)
    time.sleep(DISCONNECT_S)
    return Cost(1e6 * (sum(installation.cpu()) - before) / (CLIENTS * installation.scale))


def walk(installation: Installation, clients: subprocess.Popen[bytes], small: dict[str, Cost], factor: float) -> dict[str, Cost]:
    """`small` is empty, or has the costs of an installation that is `factor` times smaller."""
    def is_suspect(name: str, cost: Cost) -> bool:
        return name in small and is_unexplained(small[name], cost, factor)

    port = installation.ports[installation.leader()]
    with connect(port) as connection:
        prepare = Prepare(connection)
        # Both sizes then write their offsets once while the tasks are measured.
        costs = {f"task {name}": cost for name, cost in tasks(installation, prepare.group)}
        costs |= requests("broker", port, BROKER, prepare, lambda: sum(installation.cpu()), is_suspect)
        name_server = partial(cpu_seconds, installation.name_server.pid)
        costs |= requests("name server", installation.namesrv, NAME_SERVER, prepare, name_server, is_suspect)
    return costs | dict(tools(installation, is_suspect)) | {"the disconnect of 1,000 clients": disconnect(installation, clients)}


def is_unexplained(small: Cost, large: Cost, factor: float) -> bool:
    """Returns whether a cost grows faster than its result or, if it has a reason to grow, faster than the installation."""
    allowed = factor if large.may_grow else max(1, large.result_bytes / max(1, small.result_bytes))
    return large.cpu_ms > NOISE_FACTOR * allowed * small.cpu_ms + NOISE_MS


def compare(small: dict[str, Cost], large: dict[str, Cost], factor: float) -> tuple[list[str], list[str]]:
    """Returns the lines of a table, and the names of the costs whose growth is unexplained."""
    lines, unexplained = [f"{'':<58} {'CPU, ms':>19} {'Result, bytes':>21}"], []
    for name, cost in large.items():
        before = small.get(name, Cost(0))
        if is_unexplained(before, cost, factor):
            unexplained.append(name)
        note = "UNEXPLAINED" if name in unexplained else cost.note
        lines.append(f"{name:<58} {before.cpu_ms:>9.2f} {cost.cpu_ms:>9.2f} {before.result_bytes:>10} {cost.result_bytes:>10}  {note}".rstrip())
    return lines, unexplained
