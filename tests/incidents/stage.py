"""A cluster of `quorate up`, with the applications and the producers of some incidents."""

import json
import os
import random
import shutil
import signal
import subprocess
import threading
import time
import urllib.error
import urllib.request
import uuid
from collections.abc import Iterable
from contextlib import ExitStack
from http import HTTPStatus
from pathlib import Path
from typing import Any

from harness import remoting
from harness.servers import ROOT, Process, free_ports, wait_for, without_replica
from incident import GRPC, Incident, Message

BUILD = ROOT / "target/incidents"
SETTINGS = ["mappedFileSizeCommitLog=67108864", "raftLeaderWaitMs=5000", "enableLmq=true", "enableMultiDispatch=true"]
PIPELINED = 100


def build() -> None:
    subprocess.run(["mvn", "-q", "-B", "-f", ROOT / "tests/incidents/java/pom.xml", "compile"], check=True)
    subprocess.run(["go", "build", "-C", ROOT / "tests/conformance/go", "-buildvcs=false", "-o", BUILD / "go", "./incidents"], check=True)


class Stage:
    def __init__(self, quorate: str, groups: int, directory: Path, cleanup: ExitStack) -> None:
        self.quorate, self.directory, self.cleanup = quorate, directory, cleanup
        first = free_ports()
        self.namesrv = f"127.0.0.1:{first + 31}"
        self.ports = {f"broker-{'ab'[group]}": first + 2 + 100 * group for group in range(groups)}
        self.up = Process(directory, "up", [quorate, "up", "--data", str(directory / "data"), "--groups", str(groups),
                                            "--namesrv-port", str(first + 31), "--broker-port", str(first + 2), *SETTINGS])
        cleanup.callback(self.up.stop)
        self.console = self.up.prints(r"^  console +(http\S+/)")
        self.gateway = self.up.prints(r"^  gateway +([0-9.:]+)")
        self.gateway_grpc = self.up.prints(r"^  gateway gRPC +([0-9.:]+)")
        self.incidents: dict[str, Incident] = {}
        self.states: dict[str, str] = {}
        self.processes: dict[str, subprocess.Popen[str]] = {}
        self.sending = threading.Lock()
        self.java = self.spawn("java", "-Xmx2g", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "--sun-misc-unsafe-memory-access=allow",
                               f"-Duser.home={directory}", "-cp", f"{BUILD}/java/classes:{BUILD}/java/dependency/*", "incidents.Host")

    def spawn(self, *command: str) -> subprocess.Popen[str]:
        with (self.directory / "applications.err").open("a") as errors:
            process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors, text=True, bufsize=1,
                                       env={**os.environ, "HOME": str(self.directory)})
        self.cleanup.callback(process.wait)
        self.cleanup.callback(process.kill)
        threading.Thread(target=self.record, args=[process.stdout], daemon=True).start()
        return process

    def record(self, lines: Iterable[str]) -> None:
        for line in filter(lambda line: line.startswith("@ "), lines):
            _, member, event, detail = line.rstrip().split(" ", 3)
            seen = self.incidents[member.split("-")[0]].seen
            if event in seen:
                seen[event].add(detail)
            else:
                self.states[member] = event if detail == "-" else f"{event} {detail}"

    def mqadmin(self, *arguments: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        result = subprocess.run([self.quorate, "mqadmin", *arguments, "-n", self.namesrv], capture_output=True, text=True, timeout=300, check=False)
        if check and result.returncode != 0:
            raise OSError(f"mqadmin {' '.join(arguments)} failed: {result.stderr}")
        return result

    def json(self, *arguments: str) -> Any:
        """Returns None if the command prints nothing."""
        return json.loads(self.mqadmin(*arguments, "--output", "json", check=False).stdout or "null")

    def api(self, path: str) -> Any:
        """Returns None if the console reports that no broker has responded."""
        try:
            with urllib.request.urlopen(f"{self.console}api/{path}", timeout=60) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            if error.code != HTTPStatus.BAD_GATEWAY:
                raise
            return None

    def create(self, incident: Incident) -> None:
        self.incidents[incident.name] = incident
        message_type = {"fifo": "FIFO", "lite": "LITE"}.get(incident.kind, "NORMAL")
        queues = str(1 if incident.kind == "lite" else incident.queues)
        for topic in [incident.topic] + [f"{incident.topic}-other"] * (incident.mistake == "subscription"):
            self.mqadmin("updateTopic", "-c", "DefaultCluster", "-t", topic, "-r", queues, "-w", queues, "-a", f"+message.type={message_type}")
        self.configure(incident, broadcast=incident.truth != "misconfigured")

    def configure(self, incident: Incident, broadcast: bool = True, enable: bool = True) -> None:
        bound = ["--attributes", f"+lite.bind.topic={incident.topic}"] * (incident.kind == "lite")
        flags = {"-o": incident.kind in ("fifo", "lite"), "-d": broadcast, "-s": enable}
        self.mqadmin("updateSubGroup", "-c", "DefaultCluster", "-g", incident.group, *bound,
                     *[word for flag, value in flags.items() for word in (flag, str(value).lower())])

    def start(self, incident: Incident, **changes: object) -> None:
        member = f"{incident.name}-{uuid.uuid4().hex[:6]}"
        direct = ";".join(f"127.0.0.1:{self.ports['broker-a'] - 1 + 10 * replica}" for replica in range(3))
        addresses = {"namesrv": self.gateway if incident.uses_gateway else self.namesrv,
                     "endpoint": self.gateway_grpc if incident.uses_gateway else direct}
        words = [f"{key}={value}" for key, value in {**incident.settings(), **addresses, **changes}.items()]
        incident.members.append(member)
        if incident.kind == "go":
            self.processes[member] = self.spawn(str(BUILD / "go"), member, *words)
        else:
            self.java.stdin.write(f"start {member} {' '.join(words)}\n")
        self.await_state(member, "started")

    def stop(self, incident: Incident) -> None:
        while incident.members:
            member = incident.members.pop()
            if incident.kind == "go":
                self.processes[member].stdin.close()
            else:
                self.java.stdin.write(f"stop {member}\n")
            self.await_state(member, "stopped")

    def await_state(self, member: str, state: str) -> None:
        wait_for(f"{member} to be {state}", lambda: self.states.get(member, "").startswith((state, "error")), 180)
        if self.states[member] != state:
            raise RuntimeError(f"{member}: {self.states[member]}")

    def places(self, incident: Incident) -> list[tuple[str, int]]:
        """Returns the broker group and the number of each queue, or of each lite topic."""
        brokers = list(self.ports)[:1] if incident.kind == "lite" else self.ports
        return [(broker, queue) for broker in brokers for queue in range(incident.queues)]

    def send(self, incident: Incident, drafts: list[tuple[tuple[str, int], str, str]]) -> None:
        """Sends messages, each with its place, its tag, and a body or nothing."""
        for broker, port in self.ports.items():
            own = [draft for draft in drafts if draft[0][0] == broker]
            for start in range(0, len(own), PIPELINED):
                with self.sending, remoting.connect(port) as connection:
                    connection.settimeout(60)
                    frames = [self.frame(incident, *draft) for draft in own[start : start + PIPELINED]]
                    connection.sendall(b"".join(frames))
                    for _ in frames:
                        if (response := remoting.read_frame(connection)).code != 0:
                            raise remoting.Rejected(response.code, response.remark)

    def frame(self, incident: Incident, place: tuple[str, int], tag: str, body: str) -> bytes:
        (broker, queue), body = place, body or f"m{len(incident.messages)}"
        message = incident.messages[body] = Message(body, broker, queue, tag, uuid.uuid4().hex.upper())
        properties = {"UNIQ_KEY": message.id, "TAGS": tag, "KEYS": f"{incident.name}-{body}"}
        if incident.kind in GRPC and incident.is_ordered:
            properties["__LITE_TOPIC" if incident.kind == "lite" else "__SHARDINGKEY"] = f"q{queue}"
        fields = remoting.send_fields(incident.topic, 0 if incident.kind == "lite" else queue)
        return remoting.encode(remoting.SEND_MESSAGE, {**fields, "properties": "".join(f"{k}\x01{v}\x02" for k, v in properties.items())}, body.encode())

    def fill(self, incident: Incident) -> None:
        dice, places = random.Random(incident.name), self.places(incident)
        drafts = [(places[number % len(places)], dice.choice("AB"), "") for number in range(incident.backlog(len(places)))]
        if incident.truth == "poisoned":
            place = dice.choice(places)
            drafts += [(place, "C", "")] * 3 + [(place, "A", "poison")] + [(place, "A", "")] * dice.choice([0, 3])
        self.send(incident, drafts + [(place, "C", "") for place in places])

    def trickle(self, stopped: threading.Event) -> None:
        while not stopped.wait(3):
            for incident in filter(lambda it: it.has_traffic, self.incidents.values()):
                body = f"late-{uuid.uuid4().hex}"
                try:
                    self.send(incident, [(random.choice(self.places(incident)), random.choice("ABC"), body)])
                except remoting.Rejected:
                    # A busy machine has moved the leader. The message may not be stored, so nothing is expected of it.
                    del incident.messages[body]

    def kill_leader(self) -> None:
        status = remoting.call(self.ports["broker-a"], remoting.GET_RAFT_STATUS).json()
        with self.sending:
            with without_replica(self.up, f"n{status['leaderId']}"):
                time.sleep(5)
            self.await_health()

    def restore(self) -> None:
        backup, data = str(self.directory / "backup"), self.directory / "data"
        with self.sending:
            self.mqadmin("backup", "-g", "broker-a", "--to", backup)
            # The other replicas lose their disks. `up` would give up at a fenced store.
            with without_replica(self.up, "n1"):
                os.kill(int(self.up.prints(r"^ *n2 .*pid (\d+)")), signal.SIGKILL)
                self.mqadmin("restoreGroup", "-c", str(data / "n0/broker-a.conf"), "--from", backup, "--force", *SETTINGS)
                for replica in ("n1", "n2"):
                    shutil.rmtree(data / replica / "broker-a")
            wait_for("the restored leader's route", lambda: self.mqadmin("raftStatus", "-g", "broker-a"))
            for replica in ("n1", "n2"):
                self.mqadmin("joinGroup", "-c", str(data / replica / "broker-a.conf"), *SETTINGS)
            self.await_health()

    def await_health(self) -> None:
        wait_for("a healthy cluster", lambda: self.mqadmin("health", "-g", ",".join(self.ports)))
