"""A cluster started by `quorate up`, and the few requests that fill it with data."""

import json
import os
import socket
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[1]))

from harness import remoting
from harness.consumer import orderly_consumer
from harness.servers import Process, free_ports, wait_for, without_replica

QUORATE = os.environ["QUORATE"]
TIMEOUT_S = 90


def quorate(directory: Path, command: str, *arguments: str) -> Process:
    return Process(directory, command, [QUORATE, command, *arguments])


class Cluster:
    def __init__(self, cleanup: ExitStack, *arguments: str) -> None:
        self.directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        self.data = self.directory / "data"
        first = free_ports()
        self.namesrv = f"127.0.0.1:{first + 31}"
        self.broker_port = first + 2
        ports = ["--namesrv-port", str(first + 31), "--broker-port", str(self.broker_port)]
        settings = ["mappedFileSizeCommitLog=67108864", "raftLeaderWaitMs=5000"]
        self.up = quorate(self.directory, "up", "--data", str(self.data), *ports, *arguments, *settings)
        cleanup.callback(self.up.stop)
        self.url = self.up.prints(r"^  console +(http\S+/)")

    def mqadmin(self, *arguments: str) -> str:
        credentials = self.data / "security/admin.yml"
        options = ["--credentialsFile", str(credentials)] if credentials.exists() else []
        command = [QUORATE, "mqadmin", *arguments, "-n", self.namesrv, *options]
        return subprocess.run(command, cwd=self.directory, check=True, stdout=subprocess.PIPE, text=True, timeout=TIMEOUT_S).stdout

    def create_topics(self, names: list[str], queues: int = 4) -> None:
        file = self.directory / "topics.json"
        file.write_text(json.dumps([{"topicName": name, "readQueueNums": queues, "writeQueueNums": queues} for name in names]))
        self.mqadmin("updateTopicList", "-c", "DefaultCluster", "-f", str(file))
        self.wait_for_route(names[-1])

    def wait_for_route(self, topic: str) -> None:
        wait_for(f"the route of {topic}", lambda: topic in self.mqadmin("topicList").split())

    def without(self, replica: str) -> AbstractContextManager[None]:
        return without_replica(self.up, replica)

    def call(self, code: int, fields: dict[str, Any], body: bytes = b"") -> dict[str, str]:
        """Sends one remoting request to the first broker, and returns the fields of the response."""
        with socket.create_connection(("127.0.0.1", self.broker_port), TIMEOUT_S) as connection:
            return remoting.exchange(connection, code, body, **fields).fields

    @contextmanager
    def consumer(self, client: str, group: str, topic: str, queues: list[int], **state: object) -> Iterator[socket.socket]:
        """Connects an orderly consumer that reports these queues as its own, each with this state, and reads nothing."""
        with socket.create_connection(("127.0.0.1", self.broker_port), TIMEOUT_S) as connection, orderly_consumer(connection, client, group, topic, queues, state):
            yield connection

    def send(self, topic: str, body: bytes, queue: int = 0, sys_flag: int = 0, **properties: str) -> str:
        """Sends a message, and returns its offset ID."""
        encoded = "".join(f"{name}\x01{value}\x02" for name, value in {"UNIQ_KEY": uuid.uuid4().hex.upper(), **properties}.items())
        fields = {
            "producerGroup": "test",
            "topic": topic,
            "defaultTopic": "TBW102",
            "defaultTopicQueueNums": 4,
            "queueId": queue,
            "sysFlag": sys_flag,
            "bornTimestamp": int(time.time() * 1000),
            "flag": 0,
            "properties": encoded,
        }
        return self.call(10, fields, body)["msgId"]

    def commit(self, group: str, topic: str, offset: int, queue: int = 0) -> None:
        self.mqadmin("updateSubGroup", "-c", "DefaultCluster", "-g", group)
        self.call(15, {"consumerGroup": group, "topic": topic, "queueId": queue, "commitOffset": offset})

    def commit_as(self, member: socket.socket, group: str, topic: str, offset: int) -> None:
        member.sendall(remoting.encode(15, {"consumerGroup": group, "topic": topic, "queueId": 0, "commitOffset": offset}))

    def committed(self, group: str, topic: str) -> int:
        return int(self.call(14, {"consumerGroup": group, "topic": topic, "queueId": 0})["offset"])

    def dead_letter(self, group: str, offset_id: str) -> None:
        self.call(36, {"group": group, "offset": int(offset_id[-16:], 16), "delayLevel": -1, "maxReconsumeTimes": 0})
        self.wait_for_route(f"%DLQ%{group}")
