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
from .installation import Installation, connect
from .samples import OWN, Prepare

QUOTA_US, PERIOD_US = 20_000, 100_000
SECONDS = 12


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


def rate(installation: Installation, *options: object) -> float:
    command = [installation.tool, "bench", "send", "-n", installation.address, "-t", OWN, "-o", "json", "--seconds", SECONDS, "--warmup", 4, *options]
    return float(json.loads(subprocess.run(list(map(str, command)), capture_output=True, check=False).stdout)["messagesPerSecond"])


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
        capacity = rate(installation, "--senders", 1024)
        overloaded = rate(installation, "--senders", 50_000, "--connections", 64, "--rate", round(10 * capacity))
        yield "Ten times the capacity", f"{overloaded:.0f} of {capacity:.0f} msg/s, or {100 * overloaded / capacity:.0f} %"
    yield "Elections", str(installation.term() - term)
