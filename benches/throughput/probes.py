"""What runs beside a cluster: a slow network between its replicas, and a plain write loop that shows the machine's own pauses."""

import asyncio
import os
import socket
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from statistics import median, quantiles

from gaps import Row

# Connections to a port at this address reach the same port at 127.0.0.1, with a delay.
DISTANT_HOST = "127.0.0.2"
WRITE_INTERVAL_S = 0.002


async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, delay: float) -> None:
    def deliver(data: bytes) -> None:
        if not writer.is_closing():
            writer.write(data)

    loop = asyncio.get_running_loop()
    try:
        while data := await reader.read(1 << 20):
            loop.call_later(delay, deliver, data)
    except OSError:
        pass
    loop.call_later(delay, writer.close)


@contextmanager
def slow_network(ports: Sequence[int], round_trip: float) -> Iterator[None]:
    """Forwards these ports of DISTANT_HOST, and delays each direction by half of the round trip."""
    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            far_reader, far_writer = await asyncio.open_connection("127.0.0.1", writer.get_extra_info("sockname")[1])
            await asyncio.gather(forward(reader, far_writer, round_trip / 2), forward(far_reader, writer, round_trip / 2))
        except (OSError, asyncio.CancelledError):
            writer.close()

    async def serve() -> None:
        servers = [await asyncio.start_server(relay, DISTANT_HOST, port, limit=1 << 20) for port in ports]
        listening.set()
        await asyncio.to_thread(stop.wait)
        for server in servers:
            server.close()

    listening, stop = threading.Event(), threading.Event()
    with ThreadPoolExecutor(1) as thread:
        served = thread.submit(asyncio.run, serve())
        while not listening.wait(0.05) and not served.done():
            pass
        try:
            if served.done():
                served.result()
            yield
        finally:
            stop.set()


def round_trip_ms(port: int, count: int = 25) -> float:
    """Measures the slow network, whose timers add to the configured delay. It must forward `port`, on which nothing may listen."""
    times = []
    with socket.create_server(("127.0.0.1", port)) as server, socket.create_connection((DISTANT_HOST, port)) as near, server.accept()[0] as far:
        for _ in range(count):
            started = time.monotonic()
            near.sendall(b"x")
            far.sendall(far.recv(1))
            near.recv(1)
            times.append(1000 * (time.monotonic() - started))
    return median(times)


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
