"""An HTTPS proxy in front of an S3 server that injects faults. It passes signatures through, so the server verifies them."""

import socket
import ssl
import struct
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from enum import Enum
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

PART = 16 * 1024

Fault = Enum("Fault", "FLIP_BIT SLOW_DOWN RESET SLOW_LINK PATH_STYLE REVOKED_KEY")
ERRORS = {Fault.SLOW_DOWN: (503, "SlowDown"), Fault.PATH_STYLE: (403, "SecondLevelDomainForbidden"),
          Fault.REVOKED_KEY: (403, "InvalidAccessKeyId")}
# All requests with SLOW_LINK share this many bytes per second.
SLOW_RATE = 800 * 1024


class Request(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Proxy
    attempt: int
    """How many equal requests preceded this one under the current rule."""

    def handle(self) -> None:
        # Clients are killed, and reject the certificate.
        with suppress(OSError):
            super().handle()

    def log_message(self, format: str, *args: object) -> None:
        print(self.log_date_time_string(), format % args, file=self.server.log, flush=True)

    def forward(self) -> None:
        fault = self.server.draw(self)
        size, body = int(self.headers.get("Content-Length", 0)), bytearray()
        while len(body) < size:
            part = self.rfile.read(min(PART, size - len(body)))
            if not part or fault is Fault.RESET:
                return self.reset()
            body += part
            if fault is Fault.SLOW_LINK:
                with self.server.link:
                    time.sleep(len(part) / SLOW_RATE)
        if fault in ERRORS:
            status, code = ERRORS[fault]
            return self.respond(status, [], f"<Error><Code>{code}</Code><Message>injected</Message></Error>".encode(), fault)
        if fault is Fault.FLIP_BIT and body:
            body[size // 2] ^= 1
        with closing(HTTPConnection("127.0.0.1", self.server.upstream, timeout=60)) as upstream:
            upstream.request(self.command, self.path, body or None, dict(self.headers))
            response = upstream.getresponse()
            content = bytearray(response.read())
        if response.status == 200:
            self.server.accepted_methods.add(self.command)
        if fault is Fault.FLIP_BIT and not body:
            content[len(content) // 2] ^= 1
        self.respond(response.status, response.getheaders(), bytes(content), fault)

    do_GET = do_PUT = do_POST = do_DELETE = forward

    def respond(self, status: int, headers: list[tuple[str, str]], body: bytes, fault: Fault | None) -> None:
        self.log_message("%s %s %s %s", self.requestline, fault, status, body[:300] if status >= 400 else "")
        self.send_response_only(status)
        for name, value in headers:
            if name.lower() not in ("content-length", "transfer-encoding"):
                self.send_header(name, value)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if fault is Fault.RESET:
            self.wfile.write(body[: len(body) // 2])
            return self.reset()
        self.wfile.write(body)

    def reset(self) -> None:
        self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.close_connection = True


class Proxy(ThreadingHTTPServer):
    """Serves `localhost` and `quorate.localhost` with a certificate of the CA in the file `ca`, until `cleanup` closes."""

    request_queue_size = 64

    def __init__(self, upstream: int, directory: Path, cleanup: ExitStack) -> None:
        super().__init__(("127.0.0.1", 0), Request)
        self.upstream, self.ca, self.lock, self.link = upstream, directory / "ca.pem", threading.Lock(), threading.Lock()
        self.log = cleanup.enter_context((directory / "proxy.log").open("a"))
        self.inject(lambda _: None)
        issued = "-CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:localhost,DNS:quorate.localhost"
        for name, options in ("ca", ""), ("proxy", issued):
            command = f"openssl req -x509 -newkey rsa:2048 -noenc -days 1 -subj /CN={name} -keyout {name}.key -out {name}.pem {options}"
            subprocess.run(command.split(), cwd=directory, check=True, capture_output=True)
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(directory / "proxy.pem", directory / "proxy.key")
        self.socket = tls.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)
        threading.Thread(target=self.serve_forever, daemon=True).start()
        cleanup.callback(self.shutdown)

    def shutdown_request(self, request: socket.socket) -> None:
        # The default sends a FIN, which would precede a reset.
        request.close()

    def inject(self, rule: Callable[[Request], Fault | None]) -> None:
        """Replaces the rule that chooses each request's fault, and resets the counts."""
        with self.lock:
            self.rule, self.faults = rule, 0
            self.requests: Counter[str] = Counter()
            self.accepted_methods: set[str] = set()

    def draw(self, request: Request) -> Fault | None:
        with self.lock:
            request.attempt = self.requests[request.requestline]
            self.requests[request.requestline] += 1
            fault = self.rule(request)
            self.faults += fault is not None
            return fault
