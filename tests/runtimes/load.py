"""Stock Java, Go and gRPC clients that send to the topic Orders and consume it. They repeat no send, so that every error shows."""

import os
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from harness.runtimes import Site
from harness.servers import ROOT, SMALL_JVM, Process, becomes_true, kill, wait_for

KIT = Path(os.environ.get("CONFORMANCE_CACHE", ROOT / "target/conformance")).resolve()
PRODUCERS = ("java", "grpc", "go")
CONSUMERS = ("java", "broadcast", "grpc", "go")


def build() -> None:
    subprocess.run([ROOT / "tests/conformance/run", "--build", "grpc"], check=True, stdout=subprocess.DEVNULL)
    subprocess.run(["go", "build", "-C", ROOT / "tests/conformance/go", "-buildvcs=false", "-o", KIT / "load-go", "./load"], check=True)


def setup(mqadmin: str = "mqadmin") -> str:
    """Returns a script that creates the consumer groups."""
    return "\n".join(f"{mqadmin} updateSubGroup -c DefaultCluster -g {group} -d true" for group in CONSUMERS)


class Load:
    def __init__(self, site: Site, enter: Sequence[str], namesrv: str, grpc: str, password: str = "unused", tls: bool = False) -> None:
        """`enter` is the prefix of the clients' commands. Their user is `orders`, and the Go client never uses TLS."""
        directory = site.logs / f"clients-{len(list(site.logs.glob('clients-*')))}"
        directory.mkdir(parents=True)
        self.stop_file = directory / "stop"
        enter = [*enter, "env", "-i", f"HOME={directory}"]
        java = [str(shutil.which("java")), "-Xmx400m", *SMALL_JVM, f"-Duser.home={directory}", f"-Dtls.enable={str(tls).lower()}",
                "-cp", f"{KIT}/grpc/classes:{KIT}/grpc/lib/*", "conformance.Load", namesrv, grpc]
        # Without this prefix, the Go client accepts only an IP address.
        go = [f"{KIT}/load-go", f"http://{namesrv}"]
        rest = ["orders", password, str(self.stop_file)]
        self.clients = [Process(directory, "java", [*enter, *java, *rest]), Process(directory, "go", [*enter, *go, *rest])]
        for client in self.clients:
            site.cleanup.callback(kill, client.process)
        # A new consumer starts at the end of a queue, so the first messages are owed to nobody.
        self.await_progress()
        self.warm_up = set(self.events("sent"))

    def events(self, kind: str) -> list[str]:
        return [event for client in self.clients for event in client.printed(rf"^{kind} (.*)")]

    def await_progress(self) -> None:
        """Waits until each consumer has received new messages of each producer."""
        old = set(self.events("sent"))
        for consumer in CONSUMERS:
            for producer in PRODUCERS:
                def count(consumer: str = consumer, producer: str = producer) -> int:
                    return sum(message.startswith(f"{producer}-") for message in set(self.events(f"received {consumer}")) - old)

                wait_for(f"{consumer} to receive from {producer}", lambda: count() >= 10, 300)

    @contextmanager
    def undisturbed(self) -> Iterator[None]:
        """No send may fail meanwhile."""
        before = set(self.events("failed"))
        yield
        self.await_progress()
        failed = sorted(set(self.events("failed")) - before)
        assert not failed, f"{len(failed)} sends failed, such as {failed[:5]}"

    def finish(self) -> None:
        """Stops the clients, after each consumer has received every acknowledged message."""
        self.await_progress()
        self.stop_file.touch()
        wait_for("the producers to stop", lambda: len(self.events("stopped")) == len(PRODUCERS))
        owed = set(self.events("sent")) - self.warm_up

        def missing() -> dict[str, list[str]]:
            return {consumer: lacks for consumer in CONSUMERS if (lacks := sorted(owed - set(self.events(f"received {consumer}")))[:20])}

        assert becomes_true(lambda: not missing(), 300, 1), f"not delivered: {missing()}"
        print(f"    {len(owed)} acknowledged messages reached {len(CONSUMERS)} consumer groups; {len(self.events('failed'))} sends failed", flush=True)
        for client in self.clients:
            kill(client.process)
