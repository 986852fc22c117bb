"""The official gRPC SDKs against `quorate up`. tests/sdk/run provides the SDKs and a private network."""

import itertools
import os
import re
import shlex
import shutil
import subprocess
import sys
import unittest
from collections.abc import Iterable
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1]))

import examples
from harness.servers import Process, wait_for, without_replica

HERE = Path(__file__).resolve().parent
SDKS = Path(os.environ["SDKS"])
CONSUMERS = ["simple", "push"]
# The command of each client, and the consumers that it has.
CLIENTS = {"python": (["python", "client.py"], CONSUMERS), "node": (["node", "client.mjs"], CONSUMERS)}
IS_FULL = os.environ["QUORATE_TEST_TIER"] == "full"
if IS_FULL:
    CLIENTS |= {"go": ([f"{SDKS}/bin/go-client"], CONSUMERS), "rust": ([f"{SDKS}/bin/rust-client"], ["simple"])}
# The gRPC ports of `quorate up`. That of a replica is one below its remoting port.
GATEWAY_PORT = 6877
REPLICAS = {10910: "n0", 10920: "n1", 10930: "n2"}
# A busy machine must not cause an election while the tests create their topics.
PATIENT = ["raftHeartbeatIntervalMs=500", "raftElectionTimeoutMinMs=2500", "raftElectionTimeoutMaxMs=5000", "raftLeaderWaitMs=5000"]
TIMEOUT_S = 120
# New messages that every consumer must receive before the kill, and again after it.
PROGRESS = 15


class Client(Process):
    def __init__(self, test: unittest.TestCase, name: str, command: list[str], consumers: list[str]) -> None:
        super().__init__(Path.cwd(), name, command)
        test.addCleanup(self.stop)
        self.consumers = consumers

    def messages(self, role: str) -> list[str]:
        """Returns `KEY NUMBER` for each message that a role has handled, without repetitions, in the order of first occurrence."""
        return list(dict.fromkeys(self.printed(rf"^{role} (\w+ \d+)\n")))

    def stop_sending(self) -> None:
        assert self.process.stdin
        self.process.stdin.close()
        self.process.stdin = None


def consumers_of(clients: Iterable[Client]) -> list[tuple[Client, str]]:
    return [(client, consumer) for client in clients for consumer in client.consumers]


def wait_for_progress(clients: Iterable[Client]) -> None:
    """Waits until each consumer has received messages that have not been sent yet."""
    targets = {client: len(client.messages("sent")) + PROGRESS for client in clients}
    for client, consumer in consumers_of(targets):
        count = targets[client]
        wait_for(f"{count} messages of {client.name} ({consumer})", lambda: len(client.messages(consumer)) >= count)


def by_key(messages: list[str]) -> list[str]:
    """Groups messages by their message group, and keeps the order within each."""
    return sorted(messages, key=lambda message: message.split()[0])


def shell(command: str) -> str:
    return subprocess.run(["sh", "-ec", command], check=True, stdout=subprocess.PIPE, text=True, timeout=TIMEOUT_S).stdout


def mqadmin(arguments: str) -> str:
    return shell(f"quorate mqadmin {arguments} -n 127.0.0.1:9876")


class SdkTest(unittest.TestCase):
    def setUp(self) -> None:
        # Node.js finds the SDK in a parent directory. The SDKs log to $HOME.
        home = SDKS / "runs" / self.id().rpartition(".")[2]
        shutil.rmtree(home, ignore_errors=True)
        (home / "bin").mkdir(parents=True)
        (home / "bin/quorate").symlink_to(os.environ["QUORATE"])
        os.chdir(home)
        os.environ.update(HOME=str(home), PATH=f"{home}/bin:{os.environ['PATH']}")

    def up(self, command: str) -> Process:
        up = Process(Path.cwd(), "up", shlex.split(command) + PATIENT)
        self.addCleanup(up.stop)
        up.prints("^Ctrl-C")
        return up

    def test_examples_run_as_printed(self) -> None:
        start, *setup = examples.blocks("Quick start")
        self.up(start)
        for block in setup:
            shell(block)
        installed = shell("pip freeze").split() + shell(f"npm ls --prefix {SDKS}").split()
        for sdk in examples.FILES:
            with self.subTest(sdk):
                example = examples.example(sdk)
                self.assertIn(example.install.split()[-1], installed)
                Path(example.file).write_text(example.source)
                self.assertEqual(shell(example.command), example.output)

    def test_a_leader_kill_loses_nothing_and_keeps_fifo_order(self) -> None:
        up = self.up("quorate up")
        clients: dict[Client, int] = {}
        for source in ["client.py", "client.mjs"]:
            shutil.copy(HERE / source, source)
        for (sdk, (command, consumers)), port in itertools.product(CLIENTS.items(), [GATEWAY_PORT, *REPLICAS]):
            topic = f"{sdk}-{port}"
            mqadmin(f"updateTopic -c DefaultCluster -t {topic} -a +message.type=FIFO")
            for consumer in consumers:
                mqadmin(f"updateSubGroup -c DefaultCluster -g {topic}-{consumer} -o true")
            clients[Client(self, topic, [*command, f"127.0.0.1:{port}", topic], consumers)] = port
        self.assert_order_through_a_leader_kill(up, clients)

    def test_lite_topics_with_python(self) -> None:
        shutil.copy(HERE / "client.py", "client.py")
        self.assert_lite_order_in_three_groups(*CLIENTS["python"])

    @unittest.skipUnless(IS_FULL, "needs QUORATE_TEST_TIER=full")
    def test_lite_topics_with_go(self) -> None:
        self.assert_lite_order_in_three_groups([f"{SDKS}/bin/go-client"], ["push"])

    @unittest.skipUnless(IS_FULL, "needs QUORATE_TEST_TIER=full")
    def test_lite_topics_with_java(self) -> None:
        options = ["-Xmx200m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Duser.home=.", "-cp", f"{SDKS}/java:{SDKS}/java/*"]
        self.assert_lite_order_in_three_groups(["java", *options, "LiteClient"], CONSUMERS)

    def assert_lite_order_in_three_groups(self, command: list[str], consumers: list[str]) -> None:
        up = self.up("quorate up --groups 3 enableLmq=true enableMultiDispatch=true")
        clients: dict[Client, int] = {}
        for port in [GATEWAY_PORT, *REPLICAS]:
            topic = f"lite-{port}"
            mqadmin(f"updateTopic -c DefaultCluster -t {topic} -a +message.type=LITE")
            for consumer in consumers:
                mqadmin(f"updateSubGroup -c DefaultCluster -g {topic}-{consumer} -o true --attributes +lite.bind.topic={topic}")
            clients[Client(self, topic, [*command, f"127.0.0.1:{port}", topic, "lite"], consumers)] = port
        self.assert_order_through_a_leader_kill(up, clients)

    def assert_order_through_a_leader_kill(self, up: Process, clients: dict[Client, int]) -> None:
        wait_for_progress(clients)

        leader = int(re.findall(r" 0 +127\.0\.0\.1:(\d+)", mqadmin("clusterList"))[0]) - 1
        with without_replica(up, REPLICAS[leader]):
            wait_for_progress(client for client, port in clients.items() if port != leader)
        wait_for_progress(client for client, port in clients.items() if port == leader)

        for client in clients:
            client.stop_sending()
        for client, consumer in consumers_of(clients):
            wait_for(f"the last send of {client.name}", lambda: client.printed("^done"))
            sent = client.messages("sent")
            wait_for(f"all messages of {client.name} ({consumer})", lambda: set(sent) <= set(client.messages(consumer)))
            self.assertEqual(by_key(client.messages(consumer)), by_key(sent), f"{client.name} ({consumer})")
