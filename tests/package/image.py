#!/usr/bin/env python3
"""Runs the usual commands for apache/rocketmq on the image's rocketmq target. Start this script with `tests/package/run image`."""

import shlex
import subprocess
import sys
from pathlib import Path

from containers import WORK, Container, Image, create_host, sh, wait_until

HOME = "/home/rocketmq"
IN_NETWORK = {"NAMESRV_ADDR": "namesrv:9876"}
BOOTED = "boot success"
PROXY_BOOTED = "rocketmq-proxy startup successfully"
Mounts = list[tuple[Path, str, str]]


def create(image: Image, name: str, command: str, env: dict[str, str], volumes: Mounts) -> Container:
    """Each container starts with a new copy of the image's home directory, so only its volumes outlast it."""
    layer = WORK / "layers" / name
    sh(f"rm -rf {layer} {WORK}/{name}.log; mkdir -p {layer.parent}; cp -a {HOME} {layer}")
    words = image.entrypoint + (shlex.split(command) or image.command)
    container = Container(image, name, words, env, None, mounts=[(layer, HOME, "rw"), *volumes])
    container.connect()
    return container


def start(container: Container, line: str = BOOTED, count: int = 1) -> Container:
    container.probes = [lambda _: (WORK / f"{container.name}.log").read_text().count(line) >= count]
    container.start()
    wait_until(f"{line!r} from {container.name}", container.is_ready)
    return container


def volume(name: str) -> tuple[Path, str, str]:
    """A named volume gets the owner of the image's directory."""
    sh(f"cp -a {HOME}/{name} {WORK}/{name}")
    return WORK / name, f"{HOME}/{name}", "rw"


def await_output(container: Container, command: str, expected: str, stdin: bytes = b"") -> None:
    def has_output() -> bool:
        result = subprocess.run(container.wrap(command.split()), input=stdin, capture_output=True, check=False)
        return expected.encode() in result.stdout

    wait_until(f"{expected!r} from {command}", has_output)


def await_grpc_route(client: Container, host: str, broker_name: str) -> None:
    def field(number: int, value: bytes) -> bytes:
        return bytes([number << 3 | 2, len(value)]) + value

    # QueryRouteRequest: the topic, and an endpoint with a domain name and port 8081.
    request = field(1, field(2, b"Hello")) + field(2, b"\x08\x03" + field(2, field(1, host.encode()) + b"\x10\x91\x3f"))
    command = "curl --silent --max-time 10 --http2-prior-knowledge --data-binary @- -H content-type:application/grpc"
    command += f" -H x-mq-client-id:test http://{host}:8081/apache.rocketmq.v2.MessagingService/QueryRoute"
    await_output(client, command, broker_name, len(request).to_bytes(5, "big") + request)


def test_compose(image: Image) -> None:
    config = WORK / "broker.conf"
    config.write_text("brokerName=mounted\nmappedFileSizeCommitLog=8388608\n")
    volumes = [volume("store"), volume("logs"), (config, f"{HOME}/rocketmq-5.3.2/conf/broker.conf", "ro")]
    namesrv = start(create(image, "namesrv", "sh mqnamesrv", {}, []))
    proxy = start(create(image, "proxy", "sh mqproxy", IN_NETWORK, []), PROXY_BOOTED)
    broker = start(create(image, "broker", "sh mqbroker -c ../conf/broker.conf", IN_NETWORK, volumes))
    await_output(broker, "sh mqadmin sendMessage -t Hello -p hi", "SEND_OK")
    await_output(namesrv, "sh mqadmin consumeMessage -t Hello -n proxy:8080", "BODY: hi")
    await_grpc_route(namesrv, "proxy", "mounted")
    broker.stop()
    proxy.stop()
    assert (WORK / "store/commitlog" / ("0" * 20)).stat().st_uid == 3000
    assert BOOTED in (WORK / "logs/rocketmqlogs/broker.log").read_text()

    for command in (f"broker --enable-proxy -c {HOME}/rocketmq-5.3.2/conf/broker.conf", "sh mqproxy -pm local"):
        broker = start(create(image, "broker", command, IN_NETWORK, volumes), PROXY_BOOTED)
        await_output(broker, "sh mqadmin consumeMessage -t Hello", "BODY: hi")
        await_grpc_route(namesrv, "broker", "mounted")
        broker.stop()
    namesrv.stop()


def test_roles(image: Image) -> None:
    start(create(image, "namesrv", "nameserver", {}, [])).stop()
    start(create(image, "namesrv", "", {"NODE_ROLE": "nameserver"}, [])).stop()


def test_testcontainers(image: Image) -> None:
    script = "./mqnamesrv & ./mqproxy -n localhost:9876 & ./mqbroker -n localhost:9876; wait"
    server = start(create(image, "server", f"sh -c '{script}'", {}, []), count=3)
    client = create(image, "client", "", {"NAMESRV_ADDR": "server:9876"}, [])
    # Like a published port, 32768 leads to the broker, and clients cannot use its own port.
    rules = "table ip ports { chain mapped { type nat hook prerouting priority -100; "
    rules += "tcp dport 10911 drop; tcp dport 32768 redirect to :10911; }; }"
    sh(f"ip netns exec {server.namespace} nft '{rules}'")
    for key, value in (("brokerIP1", "server"), ("listenPort", "32768"), ("brokerPermission", "6")):
        server.run(f"./mqadmin updateBrokerConfig -b localhost:10911 -k {key} -v {value}")
    await_output(client, "./mqadmin sendMessage -t Hello -p hi", "SEND_OK")
    await_output(client, "./mqadmin consumeMessage -t Hello", "BODY: hi")
    for name in ("proxy", "broker", "namesrv"):
        server.run(f"sh mqshutdown {name}")
    assert server.process and server.process.wait(60) == 0


def main() -> None:
    image = create_host(sys.argv[1], sys.argv[2], "rocketmq")
    for test in (test_compose, test_roles, test_testcontainers):
        test(image)
        print(f"{test.__name__}: passed", flush=True)


if __name__ == "__main__":
    main()
