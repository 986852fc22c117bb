"""Containers without a container runtime.

Each gets its own network namespace, host name and volumes, a read-only root, and the user and environment of the image in
conf/deploy. The scripts that use this module must run in the private namespaces that `tests/package/run` gives them.
"""

import json
import os
import pwd
import re
import shlex
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from string import Template

DEPLOY = Path(__file__).resolve().parents[2] / "conf/deploy"
# Read at once, because the mounts below can hide the checkout.
DOCKERFILE = (DEPLOY / "Dockerfile").read_text()
# A private mount of the directory for the volumes, the logs and the copy of /etc.
WORK = Path("/mnt")
BRIDGE_IP = "192.0.2.1"
HOST_NUMBERS = count(2)
HOSTS = {"localhost": "127.0.0.1"}
HOSTS_LOCK = threading.Lock()


def sh(script: str) -> None:
    subprocess.run(["sh", "-ec", script], check=True)


def wait_until(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 180
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"timed out waiting for {what}")
        time.sleep(0.2)


def set_address(name: str, ip: str) -> None:
    """/etc/hosts stands in for DNS."""
    with HOSTS_LOCK:
        HOSTS[name] = ip
        (WORK / "etc/hosts.new").write_text("".join(f"{address} {host}\n" for host, address in HOSTS.items()))
        (WORK / "etc/hosts.new").replace(WORK / "etc/hosts")


class Image:
    """A target of the Dockerfile, by default the last one."""

    def __init__(self, target: str | None) -> None:
        stages: dict[str, str] = {}
        for stage in re.split(r"^FROM ", DOCKERFILE.replace("\\\n", ""), flags=re.MULTILINE)[1:]:
            base, _, name, text = stage.split(maxsplit=3)
            stages[name] = stages.get(base, "") + text
        self.steps: list[tuple[str, str]] = re.findall(r"^([A-Z]+) (.*)$", stages[target or name], flags=re.MULTILINE)
        last = dict(self.steps)
        self.user, self.group = last["USER"].split(":")
        self.env = dict(value.split("=", 1) for name, value in self.steps if name == "ENV")
        self.workdir = Template(last["WORKDIR"]).substitute(self.env)
        self.entrypoint: list[str] = json.loads(last.get("ENTRYPOINT", "[]"))
        self.command: list[str] = json.loads(last["CMD"])

    def build(self, executable: str) -> None:
        """Runs the COPY and RUN steps on private copies of the directories that they change. The host supplies the packages."""
        sh(f"""cp {shlex.quote(executable)} {WORK}/quorate
            cp -r {shlex.quote(str(DEPLOY.parent))} {WORK}/conf
            cp -a /etc {WORK}/etc
            mount --bind {WORK}/etc /etc
            sed -i -E '/^(quorate|rocketmq):/d' /etc/passwd /etc/shadow /etc/group /etc/gshadow
            rm -f /etc/hosts /etc/resolv.conf
            echo 'hosts: files' > /etc/nsswitch.conf
            for directory in /usr/local/bin /var/lib /var/log; do mount -t tmpfs -o mode=755 none $directory; done""")
        if self.workdir.startswith("/home/"):
            sh("mount -t tmpfs -o mode=755 none /home")
        exports = "".join(f"export {name}={value}; " for name, value in self.env.items())
        for name, value in self.steps:
            if name == "COPY" and value.endswith("/bin/quorate"):
                sh(f"install {WORK}/quorate {value.split()[-1]}")
            elif name == "COPY" and not value.startswith("--from"):
                sh(f"{exports}cd {WORK}; mkdir -p {value.split()[-1]}; cp {value}")
            elif name == "RUN" and "apt-get" not in value:
                sh(exports + value)
        self.env.setdefault("HOME", pwd.getpwuid(int(self.user)).pw_dir)


@dataclass
class Container:
    image: Image
    name: str
    command: list[str]
    env: dict[str, str]
    # The mount point of its volume.
    volume: str | None
    probes: list[Callable[["Container"], bool]] = field(default_factory=list)
    # Further volumes: the directory, the mount point, and "ro" or "rw".
    mounts: list[tuple[Path, str, str]] = field(default_factory=list)
    ip: str = ""
    namespace: str = ""
    process: subprocess.Popen[bytes] | None = None

    def connect(self) -> None:
        """Gives the container a new address, as a runtime does when it recreates one."""
        number = next(HOST_NUMBERS)
        self.ip, self.namespace = f"192.0.2.{number}", f"c{number}"
        sh(f"""ip netns add c{number}
            ip link add name v{number} type veth peer name eth0 netns c{number}
            ip link set v{number} master br0 up
            ip -n c{number} address add {self.ip}/24 dev eth0
            ip -n c{number} link set eth0 up
            ip -n c{number} link set lo up
            ip -n c{number} route add default via {BRIDGE_IP}""")
        set_address(self.name, self.ip)

    def wrap(self, command: list[str]) -> list[str]:
        image, data = self.image, f"{WORK}/volumes/{self.name}"
        setup = f"hostname {self.name.split('.')[0]}; mount -o remount,bind,ro /; mount -o remount,bind,ro /var/lib; "
        if self.volume:
            setup += f"install -d -o {image.user} -g {image.group} {data}; mount --bind {data} {self.volume}; "
        for directory, point, access in self.mounts:
            setup += f"mount --mkdir -o bind,{access} {directory} {point}; "
        env = {"PATH": "/usr/local/bin:/usr/bin:/bin", **image.env, **self.env}
        return [
            *("ip", "netns", "exec", self.namespace, "unshare", "--mount", "--uts"),
            *("sh", "-ec", f'{setup}cd {image.workdir}; exec "$@"', "sh"),
            *("setpriv", f"--reuid={image.user}", f"--regid={image.group}", "--clear-groups", "--no-new-privs"),
            *("env", "-i", *(f"{name}={value}" for name, value in env.items())),
            *command,
        ]

    def start(self) -> None:
        with (WORK / f"{self.name}.log").open("ab") as log:
            self.process = subprocess.Popen(self.wrap(self.command), stdout=log, stderr=log)

    def stop(self) -> None:
        assert self.process
        self.process.terminate()
        assert self.process.wait(60) == 0, f"{self.name} did not shut down cleanly"

    def run(self, command: str) -> str:
        result = subprocess.run(self.wrap(command.split()), capture_output=True, text=True, check=False)
        assert result.returncode == 0, f"{command}: {result.stdout}{result.stderr}"
        return result.stdout

    def is_ready(self) -> bool:
        assert self.process and self.process.poll() is None, f"{self.name} exited"
        return all(probe(self) for probe in self.probes)


def create_host(executable: str, work: str, target: str | None = None) -> Image:
    """Creates the containers' network and their image."""
    assert os.getppid() <= 1, "run this script with tests/package/run"
    sh(f"""mount --bind {shlex.quote(work)} {WORK}
        mount -t tmpfs none /run
        ip link add name br0 address 02:00:00:00:00:01 type bridge
        ip address add {BRIDGE_IP}/24 dev br0
        ip link set br0 up""")
    image = Image(target)
    image.build(executable)
    return image
