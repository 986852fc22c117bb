"""Builds and runs the workers, and records what each of their roles observes.

A worker takes NAMESRV NAME INTERVAL_MS ROLE,... and prints `EPOCH_MS ROLE ok|failed|stopped SEQUENCE` for each event. A producer sends
the numbers from 0 to the topic NAME-ROLE, one at a time, and never repeats a failed send. Consumers read NAME-ordered in the group
NAME-ROLE, but idle ones read driver-waker. A line on standard input stops the producers, and the end of the input stops the worker.
The remoting workers sign their requests if ROCKETMQ_ACCESS_KEY and ROCKETMQ_SECRET_KEY are set.
"""

import os
import subprocess
import threading
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path

from harness.servers import ROOT, SMALL_JVM, kill

CLIENTS = {"java": "Java 5.5.1", "java49": "Java 4.9.8", "go": "Go 2.1.2", "python": "Python 5.1.2 (gRPC)"}
REMOTING_CLIENTS = ["java", "java49", "go"]
ROLES = {"ordered": "ordered producer", "transactional": "transactional producer", "push": "push consumer",
         "orderly": "orderly consumer", "pop": "POP consumer", "simple": "simple consumer", "idle": "idle push consumer",
         "broadcast": "idle broadcasting consumer", "waker": "producer for idle consumers"}
PRODUCERS = ("ordered", "transactional", "waker")
IDLE_CONSUMERS = ("idle", "broadcast")


@dataclass(eq=False)
class History:
    """The events of one role of one client, as pairs of time and sequence number."""

    client: str
    role: str
    ok: list[tuple[float, int]] = field(default_factory=list)
    """Acknowledgements, or first deliveries."""
    failed: list[tuple[float, int]] = field(default_factory=list)
    seen: set[int] = field(default_factory=set)
    redelivered: int = 0
    stopped: bool = False

    @property
    def is_producer(self) -> bool:
        return self.role in PRODUCERS

    @property
    def is_idle(self) -> bool:
        return self.role in IDLE_CONSUMERS

    @property
    def topic(self) -> str:
        return "driver-waker" if self.is_idle else f"{self.client}-{self.role if self.is_producer else 'ordered'}"

    @property
    def group(self) -> str:
        return f"{self.client}-{self.role}"

    def record(self, time: float, event: str, sequence: int) -> None:
        if event == "stopped":
            self.stopped = True
        elif event == "failed":
            self.failed.append((time, sequence))
        elif sequence in self.seen:
            self.redelivered += 1
        else:
            self.seen.add(sequence)
            self.ok.append((time, sequence))


def histories_of(client: str, idle: bool, all_roles: bool) -> list[History]:
    roles = ["ordered", "push", "simple" if client == "python" else "orderly", *(IDLE_CONSUMERS if idle else [])]
    if all_roles:
        roles += {"java": ["transactional", "pop"], "python": []}.get(client, ["transactional"])
    return [History(client, role) for role in roles]


def build(client: str, directory: Path) -> list[str]:
    """Compiles a worker against the conformance kit's client libraries, and returns its command."""
    sources, kit, output = Path(__file__).resolve().parent, ROOT / "tests/conformance", directory / f"worker-{client}"
    if client == "python":
        sdks = subprocess.run([ROOT / "tests/sdk/install"], check=True, stdout=subprocess.PIPE, text=True).stdout.strip()
        return [f"{sdks}/python/bin/python", "-B", str(ROOT / "tests/sdk/failover_worker.py")]
    if client == "go":
        subprocess.run(["go", "build", "-C", kit / "go", "-o", output, sources / "worker.go"], check=True)
        return [str(output)]
    libraries = Path(os.environ.get("CONFORMANCE_CACHE", ROOT / "target/conformance")).resolve() / client / "lib"
    if not libraries.is_dir():
        subprocess.run([kit / "run", "--build", client], check=True, stdout=subprocess.DEVNULL)
    subprocess.run(["javac", "-J-XX:TieredStopAtLevel=1", "-proc:none", "-Xlint:all,-path", "-Werror", "-cp", f"{libraries}/*",
                    "-d", output, sources / "Worker.java"], check=True)
    return ["java", "-Xmx128m", "-XX:-UsePerfData", *SMALL_JVM, "-cp", f"{output}:{libraries}/*", "Worker"]


class Worker:
    def __init__(self, command: Sequence[str], namesrv: str, interval_ms: int, histories: Sequence[History], directory: Path,
                 cleanup: ExitStack, own_session: bool) -> None:
        self.client = histories[0].client
        self.histories = {history.role: history for history in histories}
        self.log = directory / f"{self.client}.log"
        home = directory / self.client
        environment = {**os.environ, "HOME": str(home), "JDK_JAVA_OPTIONS": f'-Duser.home="{home}"'}
        with self.log.open("wb") as log:
            self.process = subprocess.Popen([*command, namesrv, self.client, str(interval_ms), ",".join(self.histories)],
                                            stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, env=environment,
                                            start_new_session=own_session)
        cleanup.callback(kill, self.process)
        threading.Thread(target=self.read, daemon=True).start()

    def read(self) -> None:
        assert self.process.stdout
        with self.log.with_suffix(".events").open("wb") as events:
            for line in self.process.stdout:
                events.write(line)
                # The client libraries print lines of their own.
                match line.decode(errors="replace").split():
                    case [time, role, event, sequence] if time.isdigit():
                        self.histories[role].record(int(time) / 1000, event, int(sequence))

    def check_running(self) -> None:
        if self.process.poll() is not None:
            raise RuntimeError(f"the {self.client} worker exited; see {self.log}")

    def stop_producers(self) -> None:
        assert self.process.stdin
        self.process.stdin.write(b"stop\n")
        self.process.stdin.flush()
