#!/usr/bin/env python3
"""Runs the command lines and probes of conf/deploy without a container runtime.

Each container gets its own network namespace, host name and volume, a read-only root, and the image's user and
environment. Start this script with `tests/package/run deploy`, which gives it private namespaces.
"""

import json
import os
import re
import shlex
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from typing import Any

import yaml

DEPLOY = Path(__file__).resolve().parents[2] / "conf/deploy"
# Read at once, because the mounts below can hide the checkout.
DOCKERFILE, COMPOSE, KUBERNETES = (
    (DEPLOY / name).read_text() for name in ("Dockerfile", "compose.yaml", "kubernetes.yaml")
)
# A private mount of the directory for the volumes, the logs and the copy of /etc.
WORK = Path("/mnt")
HOST_NUMBERS = count(2)
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def sh(script: str) -> None:
    subprocess.run(["sh", "-ec", script], check=True)


def wait_until(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 90
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"timed out waiting for {what}")
        time.sleep(0.2)


class Image:
    """The last stage of the Dockerfile."""

    def __init__(self) -> None:
        text = DOCKERFILE.replace("\\\n", "")
        stage = re.split(r"^FROM .*$", text, flags=re.MULTILINE)[-1]
        self.steps: list[tuple[str, str]] = re.findall(r"^([A-Z]+) (.*)$", stage, flags=re.MULTILINE)
        last = dict(self.steps)
        self.user, self.group = last["USER"].split(":")
        self.env = dict(value.split("=", 1) for name, value in self.steps if name == "ENV")
        self.workdir = last["WORKDIR"]
        self.command: list[str] = json.loads(last["CMD"])

    def build(self, executable: str) -> None:
        """Runs the COPY and RUN steps on private copies of the directories that they change."""
        sh(f"""cp {shlex.quote(executable)} {WORK}/quorate
            cp -a /etc {WORK}/etc
            mount --bind {WORK}/etc /etc
            sed -i /^quorate:/d /etc/passwd /etc/shadow /etc/group /etc/gshadow
            rm -f /etc/hosts /etc/resolv.conf
            echo 'hosts: files' > /etc/nsswitch.conf
            for directory in /usr/local/bin /var/lib /var/log; do mount -t tmpfs -o mode=755 none $directory; done""")
        for name, value in self.steps:
            if name == "COPY":
                sh(f"install {WORK}/quorate {value.split()[-1]}")
            elif name == "RUN":
                sh(value)


@dataclass
class Container:
    image: Image
    name: str
    command: list[str]
    env: dict[str, str]
    # The mount point of its volume.
    volume: str | None
    probes: list[Callable[["Container"], bool]] = field(default_factory=list)
    ip: str = ""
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
            ip -n c{number} link set lo up""")
        hosts = Path("/etc/hosts")
        lines = hosts.read_text().splitlines() if hosts.exists() else ["127.0.0.1 localhost"]
        others = [line for line in lines if line.split()[1] != self.name]
        (WORK / "etc/hosts.new").write_text("\n".join([*others, f"{self.ip} {self.name}", ""]))
        (WORK / "etc/hosts.new").replace(WORK / "etc/hosts")

    def wrap(self, command: list[str]) -> list[str]:
        image, data = self.image, f"{WORK}/volumes/{self.name}"
        setup = f"hostname {self.name.split('.')[0]}; mount -o remount,bind,ro /; mount -o remount,bind,ro /var/lib; "
        if self.volume:
            setup += f"install -d -o {image.user} -g {image.group} {data}; mount --bind {data} {self.volume}; "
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


def exec_probe(command: list[str]) -> Callable[[Container], bool]:
    return lambda container: subprocess.run(container.wrap(command), capture_output=True, check=False).returncode == 0


def http_probe(port: int, path: str) -> Callable[[Container], bool]:
    def probe(container: Container) -> bool:
        try:
            HTTP.open(f"http://{container.ip}:{port}{path}", timeout=2).close()
        except OSError:
            return False
        return True

    return probe


def compose_containers(image: Image) -> list[Container]:
    containers = []
    for name, service in yaml.safe_load(COMPOSE)["services"].items():
        kind, *check = service["healthcheck"]["test"]
        assert kind == "CMD"
        volume = service["volumes"][0].split(":")[1] if "volumes" in service else None
        command = service.get("entrypoint", []) + service["command"]
        containers.append(Container(image, name, command, service["environment"], volume, [exec_probe(check)]))
    return containers


def pod(image: Image, stateful_set: dict[str, Any], index: int) -> Container:
    spec = stateful_set["spec"]["template"]["spec"]
    assert spec["securityContext"]["runAsUser"] == int(image.user)
    [server] = spec["containers"]
    name = f"{stateful_set['metadata']['name']}-{index}.{stateful_set['spec']['serviceName']}"
    container = Container(image, name, [], {}, server["volumeMounts"][0]["mountPath"])
    container.connect()
    fields = {"status.podIP": container.ip, "metadata.labels['apps.kubernetes.io/pod-index']": str(index)}
    for variable in server.get("env", []):
        container.env[variable["name"]] = variable.get("value") or fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
    words = server["command"] + server.get("args", [])
    container.command = [re.sub(r"\$\((\w+)\)", lambda match: container.env[match[1]], word) for word in words]
    ports = {port["name"]: port["containerPort"] for port in server["ports"]}
    for probe in (server["livenessProbe"]["httpGet"], server["readinessProbe"]["httpGet"]):
        container.probes.append(http_probe(ports[probe["port"]], probe["path"]))
    return container


def start_all(containers: list[Container]) -> None:
    for container in containers:
        container.start()
    for container in containers:
        wait_until(f"the probes of {container.name}", container.is_ready)


def stop_all(containers: list[Container]) -> None:
    for container in reversed(containers):
        container.stop()
    sh(f"rm -r {WORK}/volumes/* {WORK}/*.log")


def send(client: Container, options: str = "") -> None:
    client.run("mqadmin health -g broker-a --wait 90")
    assert "SEND_OK" in client.run(f"mqadmin sendMessage -t Hello -p hi {options}")
    consume(client, options)


def consume(client: Container, options: str = "") -> None:
    command = client.wrap(f"mqadmin consumeMessage -t Hello {options}".split())
    wait_until("the message", lambda: b"BODY: hi" in subprocess.run(command, capture_output=True, check=False).stdout)


def test_compose(image: Image) -> None:
    containers = compose_containers(image)
    for container in containers:
        container.connect()
    start_all(containers)
    gateway = containers[-1]
    assert "Usage: quorate" in gateway.run(" ".join(image.command))
    # The published ports are the gateway's own, so its loopback interface stands in for the host's.
    send(gateway, "-n 127.0.0.1:9876")
    stop_all(containers)


def test_kubernetes(image: Image) -> None:
    documents = yaml.safe_load_all(KUBERNETES)
    sets = [document for document in documents if document["kind"] == "StatefulSet"]
    replicas = [(stateful_set, index) for stateful_set in sets for index in range(stateful_set["spec"]["replicas"])]
    pods = [pod(image, *replica) for replica in replicas]
    start_all(pods)
    send(pods[-1])
    # A rolling update: each pod returns with its volume and a new address.
    for number in reversed(range(len(pods))):
        pods[number].stop()
        pods[number] = pod(image, *replicas[number])
        start_all([pods[number]])
        pods[-1].run("mqadmin health -g broker-a --wait 90")
    consume(pods[-1])
    stop_all(pods)


def main() -> None:
    executable, work = sys.argv[1:]
    assert os.getppid() <= 1, "run this script with tests/package/run deploy"
    sh(f"""mount --bind {shlex.quote(work)} {WORK}
        mount -t tmpfs none /run
        ip link add name br0 type bridge
        ip address add 192.0.2.1/24 dev br0
        ip link set br0 up""")
    image = Image()
    image.build(executable)
    for test in (test_compose, test_kubernetes):
        test(image)
        print(f"{test.__name__}: passed", flush=True)


if __name__ == "__main__":
    main()
