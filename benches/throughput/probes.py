"""A plain write loop, which runs beside a cluster and shows the machine's own pauses."""

import os
import time
from pathlib import Path
from statistics import median, quantiles

from gaps import Row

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
