"""Each tool sends and consumes on its default settings while the leader is killed. No acknowledged message may be lost."""

import contextlib
import os
import re
import shutil
import subprocess
import unittest
from collections.abc import Sequence
from pathlib import Path

import spans
from harness.servers import REPLICAS, ROOT, SMALL_JVM, Process, becomes_true, kill, raft_leader, wait_for, without_replica

BUILT = ROOT / "target/ecosystem"
BROKERS = [10911 + 10 * replica for replica in REPLICAS]
# A busy machine must not cause a second election.
PATIENT = ["raftHeartbeatIntervalMs=500", "raftElectionTimeoutMinMs=2500", "raftElectionTimeoutMaxMs=5000"]
PROGRESS = 20
TIMEOUT_S = 240


def classpath(tool: str) -> list[str]:
    return [str(BUILT / tool / "classes"), *(BUILT / tool / "classpath").read_text().split(":")]


class Application(Process):
    """A case's program. Events.java describes its output."""

    def __init__(self, command: Sequence[str], producers: Sequence[str], groups: Sequence[str]) -> None:
        java = ["java", "-Xmx400m", *SMALL_JVM, f"-Duser.home={Path.cwd()}", f"-Djava.io.tmpdir={Path.cwd()}", "-Djdk.net.hosts.file=/etc/hosts"]
        super().__init__(Path.cwd(), "application", [*java, *command])
        self.producers, self.groups = producers, groups

    def sent(self, producer: str = r"\w+") -> list[str]:
        return self.printed(rf"^sent {producer} (\w+)\n")

    def received(self, group: str) -> list[str]:
        return self.printed(rf"^received {group} (\w+)\n")

    def await_progress(self) -> None:
        """Waits until each group has received new messages of each producer."""
        old = set(self.sent())

        def least() -> int:
            return min(len(set(self.sent(producer)).intersection(self.received(group)) - old) for producer in self.producers for group in self.groups)

        wait_for(f"new messages at {self.groups}", lambda: least() >= PROGRESS, TIMEOUT_S)

    def stop_sending(self) -> None:
        Path("stop").touch()
        for producer in self.producers:
            self.prints(f"^stopped {producer}$")


class Direct(unittest.TestCase):
    namesrv, grpc = "127.0.0.1:9876", ";".join(f"127.0.0.1:{port - 1}" for port in BROKERS)

    def setUp(self) -> None:
        directory = BUILT / "runs" / self.id().partition(".")[2]
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(parents=True)
        self.enterContext(contextlib.chdir(directory))
        self.up = Process(directory, "up", [os.environ["QUORATE"], "up", "mappedFileSizeCommitLog=16777216", *PATIENT])
        self.addCleanup(self.up.stop)
        self.up.prints("^Ctrl-C")
        create = [os.environ["QUORATE"], "mqadmin", "updateTopic", "-n", "127.0.0.1:9876", "-c", "DefaultCluster", "-t", "Orders"]
        subprocess.run(create, check=True, stdout=subprocess.DEVNULL)

    def across_a_leader_kill(self, application: Application) -> list[str]:
        """Returns the acknowledged messages, after each group has received all of them. The old leader stays down."""
        self.addCleanup(kill, self.enterContext(application.process))
        application.await_progress()
        with without_replica(self.up, f"n{raft_leader(BROKERS)}"):
            application.await_progress()
            application.stop_sending()
            sent = application.sent()

            def missing() -> dict[str, list[str]]:
                return {group: lacks for group in application.groups if (lacks := sorted(set(sent) - set(application.received(group))))}

            becomes_true(lambda: not missing(), TIMEOUT_S, 1)
            self.assertEqual(missing(), {})
        print(f"{len(sent)} messages acknowledged, {len(application.printed('^failed '))} sends failed", end=" ... ", flush=True)
        return sent

    def test_spring_cloud_stream(self) -> None:
        self.across_a_leader_kill(Application(["-cp", ":".join(classpath("spring")), "Binder", self.namesrv], ["bridge"], ["function", "polled"]))

    def test_canal_keeps_the_order(self) -> None:
        application = Application(["-cp", ":".join(classpath("canal")), "Changes", self.namesrv], ["rows"], ["canal"])
        sent = self.across_a_leader_kill(application)
        self.assertEqual([row for row in dict.fromkeys(application.received("canal")) if row in sent], sent)

    def test_opentelemetry_continues_each_trace(self) -> None:
        libraries = classpath("opentelemetry")
        [agent] = [library for library in libraries if re.search(r"opentelemetry-javaagent-.*\.jar$", library)]
        libraries.remove(agent)
        exporters = ["-Dotel.traces.exporter=logging-otlp", "-Dotel.metrics.exporter=none", "-Dotel.logs.exporter=none"]
        protocols = ["remoting", "grpc"]
        application = Application([f"-javaagent:{agent}", *exporters, "-cp", ":".join(libraries), "Traced", self.namesrv, self.grpc], protocols, protocols)
        expected = {(group, message) for message in self.across_a_leader_kill(application) for group in protocols}

        def broken() -> set[tuple[str, str]]:
            return expected - spans.continued(application.err.read_text())

        becomes_true(lambda: not broken(), 60, 1)
        self.assertEqual(broken(), set())


class ThroughTheGateway(Direct):
    namesrv, grpc = "127.0.0.1:6876", "127.0.0.1:6877"
