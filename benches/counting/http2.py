"""Sends messages with the headers and fields of the Java gRPC client. It implements only the HTTP/2 that those calls need."""

import socket
import struct
import time
import uuid

from harness import remoting

from .java import BODY, QUEUES, TOPIC

DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
END_STREAM, ACK, END_HEADERS = 1, 1, 4
INITIAL_WINDOW, STATIC_ENTRIES = 65535, 61
SAME_HEADERS = {
    ":authority": "127.0.0.1:8081", ":path": "/apache.rocketmq.v2.MessagingService/SendMessage", ":method": "POST", ":scheme": "http",
    "content-type": "application/grpc", "te": "trailers", "user-agent": "grpc-java-netty/1.50.0", "x-mq-language": "JAVA",
    "x-mq-protocol": "v2", "x-mq-client-version": "5.0.8", "x-mq-client-id": "host@4711@0@1f2kq9x3b7", "x-mq-namespace": "",
    "x-mq-date-time": "20270101T000000Z", "grpc-accept-encoding": "gzip",
}
STATUS_OK = 20000


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return struct.pack(">IBI", len(payload) << 8 | kind, flags, stream) + payload


def literal(prefix: int, name: str, value: str) -> bytes:
    return bytes([prefix, len(name)]) + name.encode() + bytes([len(value)]) + value.encode()


def varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def field(number: int, value: int | str | bytes) -> bytes:
    if isinstance(value, int):
        return varint(number << 3) + varint(value)
    data = value.encode() if isinstance(value, str) else value
    return varint(number << 3 | 2) + varint(len(data)) + data


def send_request(queue: int) -> bytes:
    seconds, nanos = divmod(time.time_ns(), 10**9)
    system = field(3, f"01{uuid.uuid4().hex.upper()}") + field(5, 1) + field(6, 1) + field(7, field(1, seconds) + field(2, nanos))
    message = field(1, field(1, field(2, TOPIC)) + field(3, system + field(8, "host") + field(13, queue % QUEUES)) + field(4, BODY))
    return struct.pack(">BI", 0, len(message)) + message


class Producer:
    def __init__(self, connection: socket.socket) -> None:
        self.connection, self.stream, self.window = connection, 1, INITIAL_WINDOW
        connection.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, 0) + frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", 2**30)))

    def call(self) -> tuple[bytes, int]:
        """Returns the frames of one send, and their share of the flow control window."""
        if self.stream == 1:
            headers = b"".join(literal(0x40, name, value) for name, value in SAME_HEADERS.items())
        else:
            headers = bytes(0x80 | STATIC_ENTRIES + age for age in range(len(SAME_HEADERS), 0, -1))
        headers += literal(0, "x-mq-request-id", str(uuid.uuid4())) + literal(0, "grpc-timeout", "60000000u")
        stream, data = self.stream, send_request(self.stream // 2)
        self.stream += 2
        return frame(HEADERS, END_HEADERS, stream, headers) + frame(DATA, END_STREAM, stream, data), len(data)

    def send(self, count: int) -> None:
        """Writes all calls at once, and waits for their responses. Each must succeed."""
        calls = [self.call() for _ in range(count)]
        self.window -= sum(size for _, size in calls)
        while self.window < 0:
            self.receive()
        self.connection.sendall(b"".join(frames for frames, _ in calls))
        while count:
            count -= self.receive()

    def receive(self) -> bool:
        """Reads one frame, and returns whether it has ended a call."""
        word, flags, stream = struct.unpack(">IBI", remoting.receive(self.connection, 9))
        kind, payload = word & 255, remoting.receive(self.connection, word >> 8)
        if kind in (RST_STREAM, GOAWAY) or (kind == DATA and not payload[7:].startswith(field(1, STATUS_OK))):
            raise ConnectionError(f"a gRPC send failed: frame type {kind}, {payload!r}")
        if kind in (SETTINGS, PING) and not flags & ACK:
            self.connection.sendall(frame(kind, ACK, 0, payload if kind == PING else b""))
        if kind == WINDOW_UPDATE and stream == 0:
            self.window += struct.unpack(">I", payload)[0]
        return bool(kind == HEADERS and flags & END_STREAM)
