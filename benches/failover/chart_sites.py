"""The setups on Kubernetes: the Helm chart with one group on three nodes, and the clients in a pod on a fourth."""

import re
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from clusters import TRANSACTION_CHECKS, Cluster
from harness import runtimes
from harness.kubernetes import SMALL_NODES, Kubernetes, Object, is_ready
from harness.servers import pause, raft_leader, wait_for

SERVER_NODES = ("node1", "node2", "node3")
ON_SERVER_NODES = {"nodeSelector": {"servers": "true"}}
# The leader's port in the group's block.
LEADER_PORT = 20002


class ChartSite(Cluster[tuple[str, int]]):
    """Use a site only in the thread that created it."""

    environment, setup, victim = "Kubernetes", "A gateway on each node", "Leader"
    copies = 1
    interval_ms = 100
    gateway: Object = {}

    def __init__(self, programs: Path, directory: Path, cleanup: ExitStack) -> None:
        site = runtimes.Site(directory, cleanup)
        self.cluster = Kubernetes(site, 4, programs / "quorate")
        cleanup.enter_context(site.network())
        key, value = TRANSACTION_CHECKS.split("=")
        self.cluster.set_values(SMALL_NODES, {"groups": [{"name": "broker-a", "gatewayPort": LEADER_PORT - 2}], "gateway": self.gateway,
                                              "auth": {"enabled": False},
                                              "broker": {**ON_SERVER_NODES, "config": {key: value}}, "nameServer": ON_SERVER_NODES})
        self.cluster.run(f"""kubectl label node {' '.join(SERVER_NODES)} servers=true
            helm install quorate conf/deploy/helm -f values.yaml --wait --wait-for-jobs""")
        self.client_prefix = self.cluster.application("node4")
        self.locate()

    def locate(self) -> None:
        """A pod gets a new address when its node boots."""
        pods = self.cluster.pods("quorate-broker-a")
        self.brokers = [(pod["status"]["podIP"], 10911) for pod in pods]
        self.nodes = [self.cluster.nodes[pod["spec"]["nodeName"]] for pod in pods]
        self.namesrv = (self.cluster.pods("quorate-namesrv")[0]["status"]["podIP"], 9876)

    @contextmanager
    def client_host(self) -> Iterator[str]:
        yield f"{self.cluster.get('service quorate')[0]['spec']['clusterIP']}:9876"

    def reachable(self) -> list[tuple[str, int]]:
        return [broker for broker, node in zip(self.brokers, self.nodes) if node.has_power]

    def leader(self) -> int:
        return raft_leader(self.brokers)

    def pid(self, replica: int) -> int:
        raise RuntimeError("only whole nodes fail on Kubernetes")

    def fail(self, leader: int, fault: str) -> float:
        self.before = self.servers()
        return self.nodes[leader].power_off()

    def servers(self) -> list[Object]:
        return self.cluster.get("pods -l 'app.kubernetes.io/component in (broker,namesrv,gateway)'")

    def restart(self, replica: int) -> None:
        [node] = (node for node in self.nodes if not node.has_power)
        gone = {pod["status"]["podIP"] for pod in self.before if pod["spec"]["nodeName"] == node.name}
        node.power_on()
        wait_for("the node's pods", lambda: all(is_ready(pod) and pod["status"].get("podIP") not in gone for pod in self.servers()), 600)
        self.locate()


class SharedChartGateways(ChartSite):
    """This is the worst case: the node that fails has the leader, and the gateway with the most clients."""

    setup, victim = "Two gateways behind a Service", "Leader and gateway"
    # A trial takes over three minutes.
    copies = 2
    interval_ms = 500
    gateway = {"perNode": False, **ON_SERVER_NODES}

    def fail(self, leader: int, fault: str) -> float:
        def clients(pod: Object) -> int:
            sockets = self.cluster.run(f"kubectl exec {pod['metadata']['name']} -- cat /proc/net/tcp /proc/net/tcp6")
            return len(re.findall(rf":{LEADER_PORT:04X} \S+ 01 ", sockets))

        busiest = max(self.cluster.pods("quorate"), key=clients)
        if not clients(busiest):
            raise RuntimeError(f"no gateway has a connection on port {LEADER_PORT}")
        replica = [node.name for node in self.nodes].index(busiest["spec"]["nodeName"])
        if replica != leader:
            self.cluster.run(f"kubectl exec quorate-namesrv-0 -- mqadmin transferLeader -g broker-a -i n{replica}")
            # The idle consumers must have sent their next pulls.
            pause(3)
        return super().fail(replica, fault)
