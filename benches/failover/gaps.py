"""Fails the leader of one cluster repeatedly under the workers, and evaluates their histories against the log."""

import random
import sys
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from itertools import count, pairwise
from pathlib import Path
from typing import Any

import clusters
from harness import remoting
from clients import History, Worker, histories_of
from clusters import Cluster
from harness.servers import becomes_true, pause
from sites import POWER_LOSS, SITES

Row = dict[str, Any]

ROUTE_POLL_S = 30
RECOVERY_LIMIT_S = 180
# A popped message whose response was lost returns after 60 s.
DRAIN_LIMIT_S = 100
# Responses that were in flight at the fault arrive within this time.
IN_FLIGHT_S = 0.1
# Idle consumers receive nothing for this long before a fault. Otherwise a TCP retransmission could reveal the fault to them.
QUIET_S = 3


@dataclass
class Options:
    programs: Path
    workers: dict[str, list[str]]
    faults: Sequence[str]
    interval_ms: int
    hold_s: float
    all_roles: bool
    deadline: float
    """The time.time() after which no fault begins."""


@dataclass
class Trial:
    fault: str
    time: float
    roles: list[History]
    """The roles that were in service at the fault."""
    unrecovered: list[History]
    cpu_busy: float


def schedule(faults: Sequence[str], trials: int) -> list[tuple[str, float]]:
    """Returns faults and their points in the route poll: evenly spaced from a random offset, so that few trials give a fair median."""
    offsets = {fault: random.random() for fault in faults}
    return [(fault, (trial + offsets[fault]) * ROUTE_POLL_S / trials) for fault in faults for trial in range(trials)]


def longest_gap(times: Sequence[float], start: float, end: float) -> float:
    """Returns the longest interval between successes that ends in (start, end]."""
    return max((later - earlier for earlier, later in pairwise(times) if start < later <= end), default=0)


def idle_gap(consumer: History, producer: History, start: float, end: float) -> float:
    """Returns the longest wait for a message that was sent in (start, end]. The first one counts as sent at `start`."""
    sent = {sequence: at for at, sequence in producer.ok if start < at <= end}
    deliveries = [(at, sent[sequence]) for at, sequence in consumer.ok if sequence in sent]
    return max(deliveries[0][0] - start, *(delivered - at for delivered, at in deliveries))


def inversions(values: Sequence[int]) -> int:
    return sum(later < earlier for earlier, later in pairwise(values))


def integrity(history: History, log: Sequence[int]) -> Row:
    """Compares a history with the sequence numbers in its topic."""
    copies = Counter(log)
    if history.is_producer:
        # A send that failed may be stored late, and a transaction is stored when it commits: neither has a place in the order.
        acknowledged = [sequence for sequence in copies if sequence in history.seen]
        return {"messages": len(history.ok), "lost": len(history.seen - copies.keys()), "stored_twice": len(log) - len(copies),
                "reordered": inversions(acknowledged) if history.role == "ordered" else 0, "redelivered": 0}
    position = {sequence: index for index, sequence in enumerate(copies)}
    delivered = [position[sequence] for _, sequence in history.ok if sequence in position]
    # By default, a new consumer group may start at the end of the queue.
    expected = len(position) - min(delivered, default=0)
    return {"messages": len(history.ok), "lost": expected - len(delivered), "stored_twice": 0,
            "reordered": inversions(delivered) if history.role == "orderly" else 0, "redelivered": history.redelivered}


def violation(row: Row) -> str | None:
    if row.get("lost"):
        return f"{row['client']}-{row['role']} lost {row['lost']} messages"
    return None if row.get("recovered", True) else f"{row['client']}-{row['role']} did not recover within {RECOVERY_LIMIT_S} s"


def cpu_ticks() -> tuple[int, int]:
    """Returns the machine's busy and total time."""
    ticks = [int(value) for value in Path("/proc/stat").read_text().split()[1:9]]
    return sum(ticks) - ticks[3] - ticks[4], sum(ticks)


class Measurement:
    def __init__(self, setup: str, options: Options, directory: Path, cleanup: ExitStack) -> None:
        self.setup, self.options = setup, options
        site = SITES.get(setup)
        self.faults = [POWER_LOSS] if site else options.faults
        self.cluster: Cluster[Any] = (site(options.programs, directory, cleanup) if site
                                      else clusters.start(setup, options.programs, directory, cleanup))
        by_client = {client: histories_of(client, idle=bool(site), all_roles=options.all_roles or not site) for client in options.workers}
        self.histories = [history for histories in by_client.values() for history in histories]
        self.waker = History("driver", "waker", stopped=True)
        self.wake_sequences = count()
        if site:
            self.histories.append(self.waker)
        self.producers = {history.topic: history for history in self.histories if history.is_producer}
        self.cluster.create(list(self.producers), ["driver", *(history.group for history in self.histories if not history.is_producer)])
        for history in self.histories:
            if history.role == "pop":
                self.cluster.enable_pop(history.topic, history.group)
        # Linux shares CPU time among sessions. Each Apache RocketMQ server has its own, and would starve workers that share one.
        own_session = isinstance(self.cluster, clusters.Apache)
        with self.cluster.client_host() as namesrv:
            self.workers = [Worker([*self.cluster.client_prefix, *options.workers[client]], namesrv, options.interval_ms, histories,
                                   directory, cleanup, own_session) for client, histories in by_client.items()]
        # A JVM needs most of its CPU time before its first send. await_start reports a worker that fails.
        becomes_true(lambda: all(histories[0].ok for histories in by_client.values()), 30)

    def note(self, text: str) -> None:
        print(f"{time.strftime('%T')} {self.setup}: {text}", file=sys.stderr, flush=True)

    def in_service(self, history: History, since: float) -> bool:
        """Whether the role has sent or received a message that was acknowledged after `since`."""
        first = None
        for acknowledged, sequence in reversed(self.producers[history.topic].ok):
            if acknowledged <= since:
                break
            first = sequence
        return first is not None and any(sequence >= first for _, sequence in history.ok[-50:])

    def wake(self, since: float) -> None:
        """Sends a message to the idle consumers as soon as there is a leader after `since`, and then one per second."""
        if time.time() <= since or any(at > max(since, time.time() - 1) for at, _ in self.waker.ok[-1:]):
            return
        for broker in self.cluster.reachable():
            with suppress(OSError), remoting.connect(broker) as connection:
                if remoting.exchange(connection, remoting.GET_RAFT_STATUS).json()["state"] == "LEADER":
                    sequence = next(self.wake_sequences)
                    remoting.send(connection, self.waker.topic, sequence)
                    self.waker.record(time.time(), "ok", sequence)

    def await_service(self, roles: Sequence[History], since: float) -> list[History]:
        """Returns the roles that are still out of service after the recovery limit."""
        waiting = list(roles)

        def all_serve() -> bool:
            for worker in self.workers:
                worker.check_running()
            if any(history.topic == self.waker.topic for history in waiting):
                self.wake(since)
            waiting[:] = [history for history in waiting if not self.in_service(history, since)]
            return not waiting

        if not becomes_true(all_serve, RECOVERY_LIMIT_S, interval=0.05):
            self.note(f"no service within {RECOVERY_LIMIT_S} s: {', '.join(history.group for history in waiting)}")
        return waiting

    def await_start(self) -> None:
        def sends_succeed() -> bool:
            return not any(at > time.time() - 2 for history in self.histories for at, _ in history.failed[-1:])

        # A producer whose first route lookup timed out uses the queues of the default topic until its next poll.
        if self.await_service(self.histories, time.time()) or not becomes_true(sends_succeed, RECOVERY_LIMIT_S):
            raise RuntimeError("the clients did not start")
        self.note("all roles are in service")

    def inject(self, trials: int) -> list[Trial]:
        pending = schedule(self.faults, trials)
        done: list[Trial] = []
        while pending:
            pause(QUIET_S if self.waker.ok else 0)
            # The next point in the poll, of a fault that has the most trials left. The order does not change the set of points.
            left = Counter(fault for fault, _ in pending)
            now = time.time()
            delay, fault, point = min(((point - now) % ROUTE_POLL_S, fault, point) for fault, point in pending
                                      if left[fault] == max(left.values()))
            if now + delay > self.options.deadline:
                self.note(f"out of time; skipping {len(pending)} faults")
                break
            pending.remove((fault, point))
            pause(delay)
            leader = self.cluster.leader()
            # A role that never recovered from an earlier fault is not measured again.
            stuck = [history for trial in done for history in trial.unrecovered
                     if not self.in_service(history, (self.waker.ok[-1][0] if history.is_idle else time.time()) - 2)]
            roles = [history for history in self.histories if history not in [*stuck, self.waker]]
            (busy, total), start = cpu_ticks(), self.cluster.fail(leader, fault)
            unrecovered = self.await_service(roles, start + IN_FLIGHT_S)
            self.note(f"{fault} (leader n{leader}): waited {time.time() - start:.1f} s for all roles")
            busy_after, total_after = cpu_ticks()
            done.append(Trial(fault, start, roles, unrecovered, (busy_after - busy) / max(total_after - total, 1)))
            pause(self.options.hold_s)
            serving = [history for history in roles if history not in unrecovered]
            self.await_service(serving, time.time())
            self.cluster.restart(leader)
            self.cluster.leader()
            done[-1].unrecovered += self.await_service(serving, time.time())
        return done

    def drain(self) -> dict[str, list[int]]:
        """Stops the producers, waits for pending commits and deliveries, and returns the sequence numbers in each topic."""
        for worker in self.workers:
            worker.stop_producers()
        if not becomes_true(lambda: all(history.stopped for history in self.producers.values()), 60):
            raise RuntimeError("a producer did not stop")
        bodies: dict[str, list[bytes]] = {topic: [] for topic in self.producers}
        logs: dict[str, list[int]] = {}

        def is_drained() -> bool:
            leader = self.cluster.brokers[self.cluster.leader()]
            for topic, read in bodies.items():
                read += [record.body for record in remoting.read_queue(leader, topic, len(read))]
                # A message whose body is damaged counts as lost.
                logs[topic] = [int(body) for body in read if body.isdigit()]
            return not any(integrity(history, logs[history.topic])["lost"] for history in self.histories)

        # The check of an abandoned half message can still commit a second copy: after transactionTimeOut and one interval.
        pause(9 if any(history.role == "transactional" for history in self.histories) else 0)
        becomes_true(is_drained, DRAIN_LIMIT_S, interval=1)
        for topic, read in bodies.items():
            if len(read) > len(logs[topic]):
                self.note(f"{topic} has {len(read) - len(logs[topic])} records that no producer sent")
        return logs

    def run(self, trials: range) -> Iterator[Row]:
        done = self.inject(len(trials))
        ends = [trial.time for trial in done[1:]] + [time.time()]
        for number, (trial, end) in zip(count(trials.start, trials.step), zip(done, ends)):
            for history in trial.roles:
                recovered = history not in trial.unrecovered
                if not recovered:
                    gap: float = RECOVERY_LIMIT_S
                elif history.is_idle:
                    gap = idle_gap(history, self.waker, trial.time, end)
                else:
                    gap = longest_gap([at for at, _ in history.ok], trial.time, end)
                yield {"kind": "gap", "client": history.client, "role": history.role, "fault": trial.fault, "trial": number,
                       "time": round(trial.time, 3), "gap_s": round(gap, 3), "recovered": recovered, "cpu_busy": round(trial.cpu_busy, 2),
                       "failed_sends": sum(trial.time < at <= end for at, _ in history.failed)}
        logs = self.drain()
        # Deliveries during the start of the consumers do not count.
        start = done[0].time - 1 if done else time.time()
        for history in self.histories:
            acknowledged = {sequence: at for at, sequence in self.producers[history.topic].ok}
            delay = max((at - acknowledged[sequence] for at, sequence in history.ok if acknowledged.get(sequence, 0) > start), default=0)
            yield {"kind": "integrity", "client": history.client, "role": history.role, "longest_delivery_s": round(delay, 3),
                   **integrity(history, logs[history.topic])}
        self.note("finished")
