"""Runs a cluster on loopback with `quorate up`."""

import contextlib
import random
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path


def free_ports(count: int) -> int:
    """Returns the first of `count` consecutive free ports."""
    while True:
        first = random.randrange(12000, 30000)
        with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
            for port in range(first, first + count):
                stack.enter_context(socket.socket()).bind(("127.0.0.1", port))
            return first


@contextlib.contextmanager
def cluster(quorate: Path, data: Path, options: list[str]) -> Iterator[str]:
    """Runs `quorate up`, and yields the address of its name server."""
    port = free_ports(100)
    ports = ["--namesrv-port", str(port), "--broker-port", str(port + 5)]
    command = [str(quorate), "up", "--data", str(data), *ports, *options]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as up:
        try:
            if not any("is up" in line for line in up.stdout or []):
                sys.exit("quorate up exited during startup")
            yield f"127.0.0.1:{port}"
        finally:
            up.terminate()
            up.communicate()
