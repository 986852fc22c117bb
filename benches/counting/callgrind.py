"""Runs callgrind, and reads its profiles."""

import re
import subprocess
from pathlib import Path
from statistics import fmean

Counts = dict[str, float]

RISE_MAX = 0.03
# Clock readings are only reported. They depend on how many requests one socket read returns, and vary by more than RISE_MAX.
CHECKED = ("instructions", "allocations", "system calls")
# Background tasks and the timing of socket reads move a count of a few calls per message by this much.
NOISE = 0.1
ALLOCATIONS = re.compile(r"_rjem_(malloc|calloc|realloc|mallocx|rallocx)")
# glibc's function, and the fallback of rustix. Without a vDSO, as under valgrind, each is a system call.
CLOCK_READINGS = re.compile(r"_*clock_gettime(@.*)?|rustix::.*rustix_clock_gettime_via_syscall")


def command(output: Path) -> list[str]:
    return ["valgrind", "--tool=callgrind", "--quiet", "--fair-sched=yes", "--collect-systime=yes", "--compress-strings=no",
            "--separate-recs=1", f"--callgrind-out-file={output}"]


def control(option: str, pid: int) -> None:
    subprocess.run(["callgrind_control", option, str(pid)], check=True, capture_output=True)


def counts_of(profile: str, messages: int) -> Counts:
    """Returns the counts per message."""
    # The line "totals" includes the system calls from before the counters were zeroed.
    events, totals = (re.findall(rf"^{key}: (.*)", profile, re.MULTILINE)[0].split() for key in ("events", "summary"))
    total = dict(zip(events, map(int, totals), strict=False))
    calls = re.findall(r"^cfn=(.*)\ncalls=(\d+)", profile, re.MULTILINE)
    allocations, clock = (sum(int(count) for name, count in calls if kind.fullmatch(name)) for kind in (ALLOCATIONS, CLOCK_READINGS))
    others = {"allocations": allocations, "system calls": total["sysCount"] - clock, "clock readings": clock}
    return {"instructions": round(total["Ir"] / messages)} | {kind: round(count / messages, 2) for kind, count in others.items()}


def mean(runs: list[Counts]) -> Counts:
    return {kind: round(fmean(counts[kind] for counts in runs), 2) for kind in runs[0]}


def exceeded(counts: Counts, baseline: Counts) -> list[str]:
    return [f"{count:,g} {kind}, but the baseline has {baseline[kind]:,g}" for kind, count in counts.items()
            if kind in CHECKED and count > baseline[kind] * (1 + RISE_MAX) + NOISE]
