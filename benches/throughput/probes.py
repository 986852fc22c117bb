"""Plain loops, which show the machine's own pauses and limits."""

import os
import tempfile
import time
from pathlib import Path
from statistics import median, quantiles

from gaps import Row

from .cluster import Options, output

WRITE_INTERVAL_S = 0.002


def write_loop(path: Path, seconds: float, sync: bool) -> Row:
    """Appends 1 KiB at a fixed rate. Latency counts from each write's intended time, as in `quorate bench send --rate`."""
    times = []
    with path.open("wb", buffering=0) as file:
        os.posix_fallocate(file.fileno(), 0, 64 << 20)
        start = time.monotonic()
        for number in range(round(seconds / WRITE_INTERVAL_S)):
            due = start + number * WRITE_INTERVAL_S
            time.sleep(max(due - time.monotonic(), 0))
            file.write(bytes(1024))
            if sync:
                os.fdatasync(file.fileno())
            times.append(1000 * (time.monotonic() - due))
    return {"p50_ms": median(times), "p99_ms": quantiles(times, n=100)[-1]}


def floor_loop(options: Options, name: str, sync: bool) -> list[Row]:
    """Runs a loop of floor.rs."""
    program = options.scratch / "floor"
    if not program.exists():
        output("rustc", "--edition=2024", "-O", "-o", program, Path(__file__).with_name("floor.rs"))
    os.sync()
    with tempfile.TemporaryDirectory(dir=options.scratch) as directory:
        before = os.times()
        rate = float(output(program, name, options.seconds, str(sync).lower(), directory))
        after = os.times()
    cpu = after.children_user + after.children_system - before.children_user - before.children_system
    return [{"msgs_per_s": rate, "cpu_us": 1e6 * cpu / (rate * (after.elapsed - before.elapsed))}]
