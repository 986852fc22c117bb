#!/usr/bin/env python3
"""Checks conf/haproxy/haproxy.cfg with a real HAProxy in front of a Raft group.

usage: benches/failover/check_haproxy.py PROGRAMS
"""

import os
import signal
import socket
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

import remoting
from clusters import FAULTS, Quorate, wait_for

TOPIC = "Checked"
CLIENT_HOST = "127.0.0.9"


def gets_closed(connection: socket.socket) -> bool:
    """Whether HAProxy closes an idle connection, long before its idle timeout."""
    connection.settimeout(30)
    try:
        return connection.recv(1) == b""
    except ConnectionResetError:
        return True
    except TimeoutError:
        return False


def check(cluster: Quorate) -> None:
    ports = [cluster.haproxy, cluster.haproxy - 2]
    cluster.create([TOPIC], ["driver"])
    sent = 0

    def routes_to_leader() -> bool:
        return all(remoting.call(port, remoting.GET_RAFT_STATUS).json()["state"] == "LEADER" for port in ports * 3)

    for fault, number in FAULTS.items():
        leader = cluster.leader()
        wait_for("both ports to route to the leader", routes_to_leader, 30)
        wait_for("the route to name HAProxy", lambda: remoting.members(cluster.namesrv).get(0) == cluster.haproxy, 30)
        with ExitStack() as stack:
            connections = [stack.enter_context(remoting.connect(port, CLIENT_HOST)) for port in ports]
            for connection in connections:
                remoting.send(connection, TOPIC, sent)
                sent += 1
            os.kill(cluster.pid(leader), number)
            for port, connection in zip(ports, connections):
                assert gets_closed(connection), f"{fault}: the connection to port {port} stayed open"
        wait_for("both ports to route to the new leader", routes_to_leader, 30)
        stored = [(int(record.body), record.born_host) for record in remoting.read_queue(cluster.haproxy, TOPIC)]
        assert stored == [(value, CLIENT_HOST) for value in range(sent)], f"{fault}: stored messages and born hosts: {stored}"
        print(f"{fault}: both ports close their connections and reach the new leader; the broker saw the client's address")
        cluster.restart(leader)


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory() as directory, ExitStack() as cleanup:
        try:
            check(Quorate("haproxy", Path(sys.argv[1]).resolve(), Path(directory), cleanup))
        except Exception:
            for log in sorted(Path(directory).glob("*.log")):
                print(f"== {log.name}", *log.read_text().splitlines()[-15:], sep="\n", file=sys.stderr)
            raise
