"""The few remoting requests with which the driver prepares and inspects a cluster of either system."""

import json
import re
import socket
import struct
from dataclasses import dataclass
from typing import Any

SEND_MESSAGE = 10
PULL_MESSAGE = 11
UPDATE_AND_CREATE_TOPIC = 17
GET_MAX_OFFSET = 30
GET_ROUTEINFO_BY_TOPIC = 105
GET_BROKER_CLUSTER_INFO = 106
UPDATE_AND_CREATE_SUBSCRIPTIONGROUP = 200
GET_TOPIC_CONFIG = 351
SET_MESSAGE_REQUEST_MODE = 401
CONTROLLER_GET_SYNC_STATE_DATA = 1006
GET_RAFT_STATUS = 30001
PULL_NOT_FOUND = 19


class Rejected(OSError):
    """A response with an error code."""

    def __init__(self, code: int, remark: str) -> None:
        super().__init__(f"code {code}: {remark}")
        self.code = code


@dataclass
class Response:
    fields: dict[str, str]
    body: bytes

    def json(self) -> Any:
        # RocketMQ writes numeric map keys without quotes.
        return json.loads(re.sub(rb"([{,])(\d+):", rb'\1"\2":', self.body))


@dataclass
class Record:
    born_host: str
    body: bytes


def connect(port: int, source: str = "127.0.0.1") -> socket.socket:
    return socket.create_connection(("127.0.0.1", port), timeout=5, source_address=(source, 0))


def receive(connection: socket.socket, size: int) -> bytes:
    data = b""
    while len(data) < size:
        part = connection.recv(size - len(data))
        if not part:
            raise ConnectionError("the server closed the connection")
        data += part
    return data


def exchange(connection: socket.socket, code: int, body: object = None, **fields: object) -> Response:
    """Sends one request, with `body` as JSON, and returns its successful response."""
    ext_fields = {key: str(value) for key, value in fields.items()}
    header = json.dumps({"code": code, "language": "OTHER", "version": 455, "opaque": 1, "flag": 0, "extFields": ext_fields}).encode()
    payload = b"" if body is None else json.dumps(body).encode()
    connection.sendall(struct.pack(">II", 4 + len(header) + len(payload), len(header)) + header + payload)
    size, header_size = struct.unpack(">II", receive(connection, 8))
    frame = receive(connection, size - 4)
    response = json.loads(frame[:header_size])
    if response["code"] != 0:
        raise Rejected(response["code"], response.get("remark", ""))
    return Response(response.get("extFields") or {}, frame[header_size:])


def call(port: int, code: int, body: object = None, **fields: object) -> Response:
    with connect(port) as connection:
        return exchange(connection, code, body, **fields)


def members(namesrv: int) -> dict[int, int]:
    """Returns the port under each broker id of the cluster's only group."""
    groups = call(namesrv, GET_BROKER_CLUSTER_INFO).json()["brokerAddrTable"].values()
    return {int(id): int(address.rsplit(":", 1)[1]) for group in groups for id, address in group["brokerAddrs"].items()}


def send(connection: socket.socket, topic: str, value: int) -> None:
    exchange(connection, SEND_MESSAGE, value, producerGroup="driver", topic=topic, defaultTopic="TBW102", defaultTopicQueueNums=1,
             queueId=0, sysFlag=0, bornTimestamp=1, flag=0)


def pull(connection: socket.socket, topic: str, offset: int) -> bytes:
    """Returns up to 32 encoded records of queue 0."""
    return exchange(connection, PULL_MESSAGE, consumerGroup="driver", topic=topic, queueId=0, queueOffset=offset, maxMsgNums=32,
                    sysFlag=4, commitOffset=0, suspendTimeoutMillis=0, subscription="*", subVersion=0, expressionType="TAG").body


def read_queue(port: int, topic: str, offset: int = 0) -> list[Record]:
    """Reads queue 0 of a topic from `offset` to its end."""
    records: list[Record] = []
    with connect(port) as connection:
        while True:
            try:
                data = pull(connection, topic, offset + len(records))
            except Rejected as error:
                if error.code == PULL_NOT_FOUND:
                    return records
                raise
            while data:
                # The offsets of a record whose born host and store host are IPv4 addresses.
                size, born_host, body_size = struct.unpack_from(">I44x4s32xI", data)
                records.append(Record(socket.inet_ntoa(born_host), data[88 : 88 + body_size]))
                data = data[size:]
