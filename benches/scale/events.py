"""Measures what an installation does while it is idle, loses its clients, fails over, restarts and deletes topics."""

import statistics
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from harness import remoting
from harness.servers import REPLICAS, becomes_true, kill, wait_for
from throughput.cluster import cpu_seconds, output, proc_value, running

from .installation import CLIENTS, Installation, call, connect, get
from .samples import OWN, Prepare

IDLE_S = 60
SEND_INTERVAL_S = 0.01
Figure = tuple[str, str]


def sends_during(port: int, event: Callable[[], object]) -> str:
    """Sends one small message after another during an event, and describes their latency."""
    done, latencies, failed = threading.Event(), list[float](), 0

    def send() -> None:
        nonlocal failed
        with connect(port) as connection:
            while not done.wait(SEND_INTERVAL_S):
                started = time.monotonic()
                failed += remoting.request(connection, remoting.SEND_MESSAGE, remoting.send_fields(OWN, 1), bytes(200)).code != 0
                latencies.append(1000 * (time.monotonic() - started))

    with ThreadPoolExecutor() as threads:
        sending = threads.submit(send)
        try:
            event()
        finally:
            done.set()
        sending.result()
    return f"median {statistics.median(latencies):.1f} ms, longest {max(latencies):.0f} ms, {failed} of {len(latencies)} failed"


def idle(installation: Installation, condition: str) -> Iterator[Figure]:
    leader, before = installation.leader(), installation.cpu()
    time.sleep(IDLE_S)
    shares = [100 * (after - start) / IDLE_S for start, after in zip(before, installation.cpu(), strict=True)]
    rss = [proc_value(replica.pid, "status", "RssAnon") >> 10 for replica in installation.replicas]
    follower = (leader + 1) % 3
    yield f"Idle {condition}", (f"leader {shares[leader]:.1f} % of a core and {rss[leader]} MiB, "
                                f"follower {shares[follower]:.1f} % and {rss[follower]} MiB")


def lag(installation: Installation) -> Iterator[Figure]:
    port = installation.namesrv + 100
    options = ["-n", installation.address, "--listen", f"127.0.0.1:{port}"]
    with running(installation.servers.boot("console", installation.tool, "console", *options, ready=b"is at")):
        started = time.monotonic()
        get(port, "/api/groups")
        yield "The console's list of groups", f"{time.monotonic() - started:.2f} s"
    started = time.monotonic()
    output(installation.tool, "mqadmin", "consumerProgress", "-n", installation.address)
    yield "consumerProgress", f"{time.monotonic() - started:.2f} s"


def deletions(installation: Installation) -> Iterator[Figure]:
    port = installation.ports[installation.leader()]
    with connect(port) as connection:
        prepare = Prepare(connection)
        topics = [prepare.topic() for _ in range(20)]
        # The store writes its queue files every 5 s.
        yield "Sends", sends_during(port, partial(time.sleep, 6))
        yield "Sends while 20 topics are deleted", sends_during(port, lambda: [prepare.call("DeleteTopicInBroker", topic=name) for name in topics])


def fail_over(installation: Installation) -> tuple[int, float, float]:
    """Kills the leader. Returns it, its successor's CPU time until pending messages work, and the seconds until the first of them did."""
    old = installation.leader()
    with connect(installation.ports[old]) as connection:
        prepare = Prepare(connection)
        half, popped, timed = prepare.half(), prepare.popped(), prepare.topic()
        prepare.send(timed, TIMER_DELAY_MS=1000)
    others, before, started = [replica for replica in REPLICAS if replica != old], installation.cpu(), time.monotonic()
    kill(installation.replicas[old])

    def leaders() -> list[int]:
        return [replica for replica in others if call(installation.ports[replica], "GetRaftStatus").json()["state"] == "LEADER"]

    becomes_true(leaders, 60, 0.02)
    new = leaders()[0]
    ask = partial(call, installation.ports[new])
    ask("EndTransaction", **{name: value for name, value in half.items() if value is not None})
    ask("AckMessage", **popped)
    ended = time.monotonic() - started
    wait_for("the timer", lambda: ask("GetMaxOffset", topic=timed, queueId=0).fields["offset"] == "2")
    return old, cpu_seconds(installation.replicas[new].pid) - before[new], ended


def restart(installation: Installation, replica: int) -> tuple[float, float, float]:
    """Starts a killed replica. Returns its CPU time until it serves and until it is ready to lead, and the elapsed time."""
    started = time.monotonic()
    installation.replicas[replica] = installation.start(replica)
    serves = installation.cpu()[replica]
    wait_for("the restarted replica", partial(installation.is_ready, replica), 300)
    figures = serves, installation.cpu()[replica], time.monotonic() - started
    installation.wait_until_ready()
    return figures


def failover(installation: Installation) -> Iterator[Figure]:
    old, cpu, ended = fail_over(installation)
    yield "Failover", f"{cpu:.2f} s of CPU until a commit, an acknowledgement and a timer have worked; the first two took {ended:.2f} s"
    serves, ready, elapsed = restart(installation, old)
    yield "Restart after kill -9", f"{serves:.2f} s of CPU until it serves, and {ready:.2f} s until it is ready to lead; {elapsed:.1f} s in all"


def events(installation: Installation) -> Iterator[Figure]:
    yield from idle(installation, "without clients")
    term = installation.term()
    with installation.clients():
        yield "Elections while all clients connect", str(installation.term() - term)
        yield from idle(installation, "with clients")
        yield from lag(installation)
        yield from deletions(installation)
        yield from failover(installation)
    with installation.clients() as clients:
        leader, term = installation.leader(), installation.term()
        before = installation.cpu()[leader]

        def disconnect() -> None:
            kill(clients)
            time.sleep(2)

        sends = sends_during(installation.ports[leader], disconnect)
        cpu_us = 1e6 * (installation.cpu()[leader] - before) / max(1, CLIENTS * installation.scale)
        yield "All clients disconnect", f"sends: {sends}; {installation.term() - term} elections; at most {cpu_us:.0f} µs of CPU per client"
