"""Replays the captured frames of the Java client, with other values."""

import itertools
import json
import socket
import struct
import time
from collections.abc import Iterator, Sequence
from typing import Any

import frames
from harness import remoting

from . import TESTS

CAPTURED = frames.load(TESTS / "data/wire/java-5.5.0.frames")
TOPIC, GROUP, QUEUES = "Orders", "billing", 4
BODY = bytes(range(256)) * 4
UNIQUE_KEY = "UNIQ_KEY\x01"
NUMBERS = itertools.count()


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def captured(name: str) -> dict[str, Any]:
    frame = CAPTURED[name]
    return dict(json.loads(frame[8 : 8 + struct.unpack_from(">I", frame, 4)[0]]))


def request(name: str, body: bytes = b"", **fields: object) -> bytes:
    header = captured(name)
    header["opaque"] = next(NUMBERS)
    header["extFields"] |= {key: str(value) for key, value in fields.items()}
    text = json.dumps(header, separators=(",", ":")).encode()
    return struct.pack(">II", 4 + len(text) + len(body), len(text)) + text + body


def send(queue: int, variant: str = "", has_keys: bool = False) -> bytes:
    """Without `has_keys`, the message has only the properties that the client adds itself."""
    name, number = f"0310-SEND_MESSAGE_V2-request{variant}", next(NUMBERS)
    properties = ""
    for entry in captured(name)["extFields"]["i"].split("\x02")[:-1]:
        if entry.startswith(UNIQUE_KEY):
            properties += f"{entry[:-8]}{number:08X}\x02"
        elif has_keys or not entry.startswith(("KEYS", "TAGS", "colour")):
            properties += entry.replace("key-", f"key-{number}-") + "\x02"
    return request(name, BODY, b=TOPIC, e=queue % QUEUES, g=now_ms(), i=properties)


def exchange(connection: socket.socket, requests: Sequence[bytes]) -> list[remoting.Frame]:
    """Writes all requests at once, and returns their responses. Each must succeed."""
    connection.sendall(b"".join(requests))
    responses = [remoting.read_frame(connection) for _ in requests]
    for response in responses:
        if response.code != 0:
            raise remoting.Rejected(response.code, response.remark)
    return responses


def offsets(records: bytes) -> Iterator[tuple[int, int]]:
    """Returns the queue and the queue offset of each record."""
    at = 0
    while at < len(records):
        size, queue, offset = struct.unpack_from(">I8xI4xQ", records, at)
        yield queue, offset
        at += size
