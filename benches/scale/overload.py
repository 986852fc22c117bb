"""Measures an empty group whose replicas have a fifth of a core each. Needs root, for the control groups."""

import json
import os
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from harness import remoting

from .events import Figure, sends_during
from .installation import Installation, call, connect
from .samples import OWN, Prepare

QUOTA_US, PERIOD_US = 20_000, 100_000
SECONDS, WARMUP_S = 12, 4
SENDERS = 1024


@contextmanager
def limited(pid: int) -> Iterator[None]:
    is_v1 = Path("/sys/fs/cgroup/cpu/cpu.cfs_quota_us").exists()
    root = Path("/sys/fs/cgroup/cpu" if is_v1 else "/sys/fs/cgroup")
    lines = [line.split(":", 2) for line in Path(f"/proc/{pid}/cgroup").read_text().splitlines()]
    home = next(path for _, controllers, path in lines if ("cpu" in controllers.split(",") if is_v1 else not controllers))
    group = root / f"quorate-growth-{os.getpid()}-{pid}"
    group.mkdir()
    try:
        (group / ("cpu.cfs_quota_us" if is_v1 else "cpu.max")).write_text(f"{QUOTA_US}" if is_v1 else f"{QUOTA_US} {PERIOD_US}")
        (group / "cgroup.procs").write_text(str(pid))
        yield
    finally:
        (root / home.lstrip("/") / "cgroup.procs").write_text(str(pid))
        group.rmdir()


def load(installation: Installation, port: int, *options: object) -> tuple[float, dict[str, float]]:
    """Returns the messages per second that the leader stores after the warm-up, and the figures of the load generator."""
    def stored() -> int:
        return sum(int(call(port, "GetMaxOffset", topic=OWN, queueId=queue).fields["offset"]) for queue in range(8))

    command = [installation.tool, "bench", "send", "-n", installation.address, "-t", OWN, "-o", "json", "--seconds", SECONDS, "--warmup", WARMUP_S]
    with subprocess.Popen(list(map(str, [*command, *options])), stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as generator:
        time.sleep(WARMUP_S)
        before, started = stored(), time.monotonic()
        time.sleep(SECONDS - 2)
        rate = (stored() - before) / (time.monotonic() - started)
        return rate, json.loads(generator.communicate()[0])


def large_sends(port: int) -> None:
    with connect(port) as connection:
        for _ in range(5):
            for _ in range(3):
                remoting.send(connection, OWN, bytes(4_000_000))
            time.sleep(1.5)


def overload(installation: Installation) -> Iterator[Figure]:
    port, term = installation.ports[installation.leader()], installation.term()
    with connect(port) as connection:
        Prepare(connection)
    with ExitStack() as limits:
        for replica in installation.replicas:
            limits.enter_context(limited(replica.pid))
        yield "Small sends beside sends of 4 MB", sends_during(port, lambda: large_sends(port))
        capacity, figures = load(installation, port, "--senders", SENDERS)
        yield "The capacity", f"{capacity:.0f} msg/s are stored; p99 {figures['p99Us'] / 1e6:.1f} s"
        for name, options in [("senders", ["--senders", 10 * SENDERS]), ("rate", ["--senders", 50_000, "--rate", round(10 * capacity)])]:
            rate, figures = load(installation, port, "--connections", 64, *options)
            yield f"Ten times the {name}", (f"{100 * rate / capacity:.0f} % of the capacity is stored; p99 {figures['p99Us'] / 1e6:.1f} s; "
                                            f"{figures['messages']} sends succeeded and {figures['failed']} failed")
    yield "Elections", str(installation.term() - term)
