"""A remoting client with JSON headers, for the benchmarks and for the tests in Python."""

import base64
import hmac
import json
import re
import socket
import ssl
import struct
import time
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self, cast

SEND_MESSAGE = 10
PULL_MESSAGE = 11
UPDATE_AND_CREATE_TOPIC = 17
GET_MAX_OFFSET = 30
GET_ROUTEINFO_BY_TOPIC = 105
GET_BROKER_CLUSTER_INFO = 106
UPDATE_AND_CREATE_SUBSCRIPTIONGROUP = 200
GET_TOPIC_CONFIG = 351
SET_MESSAGE_REQUEST_MODE = 401
GET_BROKER_HA_STATUS = 907
CONTROLLER_GET_SYNC_STATE_DATA = 1006
GET_RAFT_STATUS = 30001
PULL_NOT_FOUND = 19
RESPONSE_FLAG = 1

Address = int | tuple[str, int]
"""A port on the loopback interface, or a host and a port."""


@dataclass
class Access:
    """A user of a secured cluster, and the cluster's CA."""

    user: str
    password: str
    ca: Path

    def sign(self, fields: Mapping[str, object], body: bytes) -> dict[str, object]:
        signed = {**fields, "AccessKey": self.user}
        content = "".join(str(signed[key]) for key in sorted(signed)).encode() + body
        return {**signed, "Signature": base64.b64encode(hmac.digest(self.password.encode(), content, "sha1")).decode()}


class Secured(tuple[str, int]):
    """An address whose connections use TLS, and sign their requests."""

    access: Access

    def __new__(cls, host: str, port: int, access: Access) -> Self:
        address = super().__new__(cls, (host, port))
        address.access = access
        return address


class SigningSocket(ssl.SSLSocket):
    access: Access


class Rejected(OSError):
    """A response with an error code."""

    def __init__(self, code: int, remark: str) -> None:
        super().__init__(f"code {code}: {remark}")
        self.code = code


@dataclass
class Frame:
    code: int
    opaque: int
    flag: int
    remark: str
    fields: dict[str, str]
    body: bytes

    def json(self) -> Any:
        # RocketMQ writes numeric map keys without quotes.
        return json.loads(re.sub(rb"([{,])(-?\d+):", rb'\1"\2":', self.body))


@dataclass
class Record:
    born_host: str
    body: bytes


def connect(server: Address, source: str = "") -> socket.socket:
    connection = socket.create_connection(("127.0.0.1", server) if isinstance(server, int) else server, timeout=5, source_address=(source, 0))
    if not isinstance(server, Secured):
        return connection
    context = ssl.create_default_context(cafile=server.access.ca)
    context.sslsocket_class = SigningSocket
    secured = cast(SigningSocket, context.wrap_socket(connection, server_hostname=server[0]))
    secured.access = server.access
    return secured


def receive(connection: socket.socket, size: int) -> bytes:
    data = b""
    while len(data) < size:
        part = connection.recv(size - len(data))
        if not part:
            raise ConnectionError("the server closed the connection")
        data += part
    return data


def encode(code: int, fields: Mapping[str, object], body: object = b"", opaque: int = 1, flag: int = 0) -> bytes:
    """Encodes a frame. A body of any type but bytes is written as JSON."""
    ext_fields = {key: str(value) for key, value in fields.items()}
    header = json.dumps({"code": code, "language": "JAVA", "version": 475, "opaque": opaque, "flag": flag, "extFields": ext_fields}).encode()
    payload = body if isinstance(body, bytes) else json.dumps(body).encode()
    return struct.pack(">II", 4 + len(header) + len(payload), len(header)) + header + payload


def read_frame(connection: socket.socket) -> Frame:
    size, header_size = struct.unpack(">II", receive(connection, 8))
    data = receive(connection, size - 4)
    header = json.loads(data[:header_size])
    return Frame(header["code"], header["opaque"], header["flag"], header.get("remark", ""), header.get("extFields") or {}, data[header_size:])


def request(connection: socket.socket, code: int, fields: Mapping[str, object], body: object = b"") -> Frame:
    """Sends one request and returns its response. Requests from the server are ignored."""
    if isinstance(connection, SigningSocket):
        body = body if isinstance(body, bytes) else json.dumps(body).encode()
        fields = connection.access.sign(fields, body)
    connection.sendall(encode(code, fields, body))
    while True:
        if (frame := read_frame(connection)).flag & RESPONSE_FLAG:
            return frame


def exchange(connection: socket.socket, code: int, body: object = b"", **fields: object) -> Frame:
    """Sends one request, and raises `Rejected` unless it succeeds."""
    response = request(connection, code, fields, body)
    if response.code != 0:
        raise Rejected(response.code, response.remark)
    return response


def call(server: Address, code: int, body: object = b"", **fields: object) -> Frame:
    with connect(server) as connection:
        return exchange(connection, code, body, **fields)


def create_topic(server: Address, topic: str, queues: int, **fields: str) -> None:
    call(server, UPDATE_AND_CREATE_TOPIC, topic=topic, defaultTopic="TBW102", readQueueNums=queues, writeQueueNums=queues, perm=6,
         topicFilterType="SINGLE_TAG", topicSysFlag=0, order="false", **fields)


def members(namesrv: int) -> dict[int, int]:
    """Returns the port under each broker id of the cluster's only group."""
    groups = call(namesrv, GET_BROKER_CLUSTER_INFO).json()["brokerAddrTable"].values()
    return {int(id): int(address.rsplit(":", 1)[1]) for group in groups for id, address in group["brokerAddrs"].items()}


def send_fields(topic: str, queue: int) -> dict[str, object]:
    return {"producerGroup": "driver", "topic": topic, "defaultTopic": "TBW102", "defaultTopicQueueNums": 1, "queueId": queue,
            "sysFlag": 0, "bornTimestamp": time.time_ns() // 1_000_000, "flag": 0}


def send(connection: socket.socket, topic: str, value: int | bytes) -> None:
    exchange(connection, SEND_MESSAGE, value, **send_fields(topic, 0))


def pull(connection: socket.socket, topic: str, offset: int) -> bytes:
    """Returns up to 32 encoded records of queue 0."""
    return exchange(connection, PULL_MESSAGE, consumerGroup="driver", topic=topic, queueId=0, queueOffset=offset, maxMsgNums=32,
                    sysFlag=4, commitOffset=0, suspendTimeoutMillis=0, subscription="*", subVersion=0, expressionType="TAG").body


def read_queue(server: Address, topic: str, offset: int = 0) -> list[Record]:
    """Reads queue 0 of a topic from `offset` to its end."""
    records: list[Record] = []
    with connect(server) as connection:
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
