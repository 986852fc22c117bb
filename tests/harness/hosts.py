"""Hosts that can lose power: network namespaces on a bridge, with no route to the outside. Needs root and iproute2.

A network namespace belongs to a thread, and to the threads and processes that it starts. The namespaces have no names, so several
networks can use the same addresses, and none outlives its processes.
"""

import ctypes
import fcntl
import os
import socket
import struct
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from .servers import Servers, kill

CLONE_NEWNET = 0x40000000
SIOCSIFFLAGS = 0x8914
OWN_NAMESPACE = Path("/proc/thread-self/ns/net")
LIBC = ctypes.CDLL(None, use_errno=True)


def address(number: int) -> str:
    return f"192.0.2.{number}"


def ip(*commands: str) -> str:
    return subprocess.check_output(["ip", "-batch", "-"], input="\n".join(commands), text=True)


def check(result: int) -> None:
    if result != 0:
        raise RuntimeError(f"cannot change the network namespace: {os.strerror(ctypes.get_errno())}; run this part as root")


@contextmanager
def namespace(descriptor: int | None = None) -> Iterator[None]:
    """Moves this thread to a network namespace, by default a new one."""
    with OWN_NAMESPACE.open() as original:
        check(LIBC.unshare(CLONE_NEWNET) if descriptor is None else LIBC.setns(descriptor, CLONE_NEWNET))
        try:
            yield
        finally:
            check(LIBC.setns(original.fileno(), CLONE_NEWNET))


@contextmanager
def network() -> Iterator[None]:
    """Moves this thread to a new network, in which it can create hosts."""
    with namespace():
        ip("link set lo up", "link add name switch address 02:00:00:00:00:01 up type bridge", f"address add {address(1)}/24 dev switch")
        yield


class Host(Servers):
    def __init__(self, name: str, number: int, directory: Path, cleanup: ExitStack) -> None:
        super().__init__(directory / name, cleanup)
        self.directory.mkdir()
        self.name, self.number, self.address = name, number, address(number)
        self.processes: list[subprocess.Popen[bytes]] = []
        self.connect()

    def connect(self) -> None:
        with namespace():
            self.descriptor = self.cleanup.enter_context(OWN_NAMESPACE.open()).fileno()
        ip(f"link add name {self.name} type veth peer name eth0 netns /proc/{os.getpid()}/fd/{self.descriptor}",
           f"link set dev {self.name} master switch up")
        with namespace(self.descriptor):
            ip("link set lo up", f"link set eth0 address 02:00:00:00:00:{self.number:02x} up", f"address add {self.address}/24 dev eth0")
        self.has_power = True

    def spawn(self, name: str, *command: object) -> subprocess.Popen[bytes]:
        with namespace(self.descriptor):
            self.processes.append(super().spawn(name, *command))
        return self.processes[-1]

    def run(self, *command: str) -> str:
        with namespace(self.descriptor):
            return subprocess.check_output(command, text=True)

    def cut_off(self) -> float:
        """Cuts the link, and returns the time of that. The processes continue."""
        # Starting `ip` would delay the fault on a busy machine.
        with socket.socket() as control:
            fcntl.ioctl(control, SIOCSIFFLAGS, struct.pack("16sH22x", self.name.encode(), 0))
        return time.time()

    def reconnect(self) -> None:
        ip(f"link set dev {self.name} up")

    def power_off(self) -> float:
        """Cuts the link first, so that no peer sees a connection close. Returns the time of the cut."""
        cut, self.has_power = self.cut_off(), False
        for process in self.processes:
            process.kill()
        return cut

    def power_on(self) -> None:
        """Replaces the namespace, because a reboot keeps no socket and no added address."""
        while self.processes:
            kill(self.processes.pop())
        ip(f"link delete dev {self.name}")
        self.connect()
