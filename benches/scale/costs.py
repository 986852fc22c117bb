"""Measures what each kind of state costs alone: memory, and the CPU time of a failover and of a restart."""

import time
from collections.abc import Iterator
from contextlib import ExitStack

from throughput.cluster import proc_value

from .events import Figure, fail_over, restart
from .installation import Installation

NONE = {"topics": 1, "groups": 1, "offsets": 0, "timers": 0, "transactions": 0, "popped": 0}
# The options of `bench populate` that keep their defaults.
STATES = {"Nothing": [], "Topics": ["topics"], "Topics, groups and offsets": ["topics", "groups", "offsets"],
          "Topics, groups, offsets and clients": ["topics", "groups", "offsets"], "Timers": ["timers"], "Transactions": ["transactions"],
          "Topics and popped messages": ["topics", "popped"]}
# The store writes its queues, and the allocator returns memory.
SETTLE_S = 12


def options(state: str) -> list[str]:
    return [f"--{name}={count}" for name, count in NONE.items() if name not in STATES[state]]


def costs(installation: Installation, state: str) -> Iterator[Figure]:
    with ExitStack() as clients:
        if "clients" in state:
            clients.enter_context(installation.clients())
        time.sleep(SETTLE_S)
        memory = proc_value(installation.replicas[installation.leader()].pid, "status", "RssAnon") / 1024
        old, failover, _ = fail_over(installation)
        yield state, f"leader {memory:.0f} MiB; failover {failover:.2f} s of CPU; restart {restart(installation, old)[1]:.2f} s of CPU"
