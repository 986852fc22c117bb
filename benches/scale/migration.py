"""Creates the installation in an Apache RocketMQ broker, and migrates it with the default `--pauseMax`."""

import json
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

from harness import remoting
from harness.servers import PeerKit, Servers, free_ports, wait_for
from throughput.cluster import output, terminate
from throughput.migration import KEEP_MESSAGES, MIB, start_group

from .events import Figure
from .installation import PREFIX

# With a file per queue, the source would exceed Linux's default limit of memory mappings. Each check would copy an open transaction.
SOURCE_SETTINGS = ["storeType=defaultRocksDB", KEEP_MESSAGES, "transactionTimeOut=86400000"]


def migration(quorate: Path, directory: Path, scale: float, cleanup: ExitStack) -> Iterator[Figure]:
    port, store = free_ports(), directory / "source"
    namesrv, settings = f"127.0.0.1:{port}", [*SOURCE_SETTINGS, f"storePathRootDir={store}", f"storePathCommitLog={store}/commitlog"]
    PeerKit("single-async", port, directory, cleanup, PEER_TUNED="1", PEER_BROKER_HEAP="-Xms4g -Xmx4g", PEER_NAMESRV_HEAP="-Xmx1g",
            PEER_BROKER_CONF="\n".join(settings))
    output(quorate, "bench", "populate", "-n", namesrv, "-t", PREFIX, "--scale", scale, "--size", 100)

    def migrate(*options: object) -> tuple[str, float]:
        started = time.monotonic()
        return output(quorate, "mqadmin", "migrate", "-n", namesrv, "--output", "json", *options), time.monotonic() - started

    report, seconds = migrate("--check")
    yield "Check", f"{seconds:.1f} s; it expects {json.loads(report)['size']['expectedSeconds']} s, including the route wait"
    leader, _ = start_group(quorate, namesrv, port, Servers(directory, cleanup, terminate))
    wait_for("the feature level", lambda: remoting.call(leader, remoting.GET_RAFT_STATUS).json()["featureLevel"] >= 5)
    status, seconds = migrate("-b", f"127.0.0.1:{leader}")
    yield "Copy and comparison", f"{json.loads(status)['copiedBytes'] // MIB} MiB in {seconds:.0f} s"
    status, seconds = migrate("-b", f"127.0.0.1:{leader}", "--cutover", "--routeWait", 0)
    failed = sum(log.read_text().count("the cut failed") for log in directory.glob("n?.log"))
    yield "Cutover", f"a pause of {json.loads(status)['pauseMs']} ms after {failed} failed cuts; {seconds:.0f} s in all"
