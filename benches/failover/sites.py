"""The setups whose hosts lose power. Each has three hosts with a replica and a name server, and one host for the clients."""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from harness import hosts
from harness import remoting
from chart_sites import ChartSite, SharedChartGateways
from clusters import TRANSACTION_CHECKS, Cluster
from harness.servers import REPLICAS, ROOT, raft_leader, wait_for
from harness.hosts import Host, address

POWER_LOSS = "power"
NAMESRV_PORT = 9876
BROKER_PORT = 10911
# These two and the gateways' addresses are those of conf/haproxy/gateways.cfg.
PINNED_PORT = 20000
BALANCER = 30
# A block starts with the VIP port.
LEADER_PORT = PINNED_PORT + 2


class Site(Cluster[tuple[str, int]]):
    """Clients connect to the brokers. Use a site only in the thread that created it."""

    environment, setup, victim = "LAN", "Direct", "Leader"
    copies = 1
    """The number of sites that share the trials."""
    interval_ms = 500
    """The pause between sends. It limits the resolution, so it is shorter where the gaps are short."""

    def __init__(self, programs: Path, directory: Path, cleanup: ExitStack) -> None:
        cleanup.enter_context(hosts.network())
        self.programs, self.directory, self.cleanup = programs, directory, cleanup
        self.application = Host("application", 2, directory, cleanup)
        self.servers = [Host(f"n{replica}", 10 + replica, directory, cleanup) for replica in REPLICAS]
        self.brokers = [(host.address, BROKER_PORT) for host in self.servers]
        self.namesrv = (self.servers[0].address, NAMESRV_PORT)
        self.name_servers = ";".join(f"{host.address}:{NAMESRV_PORT}" for host in self.servers)
        for host in self.servers:
            host.boot("namesrv", programs / "mqnamesrv")
        for replica in REPLICAS:
            self.start_broker(replica)
        self.leader()
        self.endpoint = self.start_endpoint()

    def start_endpoint(self) -> str:
        """Starts what is between the clients and the brokers. Returns the clients' name server address."""
        return self.name_servers

    def settings(self, replica: int) -> list[str]:
        return []

    def start_broker(self, replica: int) -> None:
        host = self.servers[replica]
        peers = ";".join(f"{peer.name}-{peer.address}:{BROKER_PORT + 2}" for peer in self.servers)
        host.boot("broker", self.programs / "mqbroker", "-n", self.name_servers, "brokerName=broker-a", f"brokerIP1={host.address}",
                  "enableDLegerCommitLog=true", "dLegerGroup=broker-a", f"dLegerPeers={peers}", f"dLegerSelfId={host.name}",
                  f"mappedFileSizeCommitLog={32 << 20}", TRANSACTION_CHECKS, *self.settings(replica))

    @contextmanager
    def client_host(self) -> Iterator[str]:
        with hosts.namespace(self.application.descriptor):
            yield self.endpoint

    def reachable(self) -> list[tuple[str, int]]:
        return [broker for broker, host in zip(self.brokers, self.servers) if host.has_power]

    def leader(self) -> int:
        return raft_leader(self.brokers)

    def pid(self, replica: int) -> int:
        return self.servers[replica].processes[-1].pid

    def fail(self, leader: int, fault: str) -> float:
        return self.servers[leader].power_off()

    def restart(self, replica: int) -> None:
        self.servers[replica].power_on()
        self.servers[replica].boot("namesrv", self.programs / "mqnamesrv")
        self.start_broker(replica)


class Floating(Site):
    setup = "Floating addresses"
    interval_ms = 100
    ADDRESSES = [address(100 + replica) for replica in REPLICAS]

    def settings(self, replica: int) -> list[str]:
        return [f"floatingAddress={self.ADDRESSES[replica]}"]

    def wait_for_addresses(self) -> None:
        for host, floating in zip(self.servers, self.ADDRESSES):
            wait_for(f"{host.name} to hold {floating}", lambda: host.run("ip", "route", "show", "table", "local", floating))

    def start_endpoint(self) -> str:
        self.wait_for_addresses()
        return self.name_servers

    def restart(self, replica: int) -> None:
        """The trial includes the return of the address."""
        super().restart(replica)
        self.wait_for_addresses()


class LocalGateway(Site):
    environment, setup = "Any host", "Gateway as a sidecar"
    interval_ms = 100

    def start_endpoint(self) -> str:
        self.application.boot("gateway", self.programs / "quorate", "gateway", "-n", self.name_servers)
        return f"127.0.0.1:{NAMESRV_PORT}"


class SharedGateways(Site):
    """Two gateways on their own hosts, behind one address."""

    def start_endpoint(self) -> str:
        self.gateways = [Host(f"g{number}", 20 + number, self.directory, self.cleanup) for number in range(2)]
        for host in self.gateways:
            self.start_gateway(host)
        return f"{address(BALANCER)}:{NAMESRV_PORT}"

    def start_gateway(self, host: Host) -> None:
        host.boot("gateway", self.programs / "quorate", "gateway", "-n", self.name_servers, "--listen", f"0.0.0.0:{NAMESRV_PORT}",
                  "--http", "0.0.0.0:5557", "--advertise", address(BALANCER), "--trusted-proxy", f"{address(BALANCER)}/32",
                  "--pin", f"broker-a={PINNED_PORT}")

    def restart_gateway(self) -> None:
        [host] = (host for host in self.gateways if not host.has_power)
        host.power_on()
        self.start_gateway(host)


class Balancer(SharedGateways):
    """HAProxy runs the files in conf/haproxy unchanged."""

    environment, setup = "Cloud network (model)", "Two gateways behind HAProxy"
    interval_ms = 100

    def start_endpoint(self) -> str:
        endpoint = super().start_endpoint()
        host = Host("balancer", BALANCER, self.directory, self.cleanup)
        host.run("nft", "-f", str(ROOT / "conf/haproxy/reset.nft"))
        host.spawn("haproxy", "haproxy", "-db", "-f", ROOT / "conf/haproxy/gateways.cfg")
        wait_for("HAProxy to reach the group", lambda: remoting.call((host.address, LEADER_PORT), remoting.GET_RAFT_STATUS))
        return endpoint


class BalancerLosingGateway(Balancer):
    victim = "Gateway"

    def fail(self, leader: int, fault: str) -> float:
        clients = {host: host.run("ss", "-Htn", "state", "established", f"sport = {LEADER_PORT}").count("\n") for host in self.gateways}
        if not any(clients.values()):
            raise RuntimeError(f"no gateway has a connection on port {LEADER_PORT}")
        return max(clients, key=lambda host: clients[host]).power_off()

    def restart(self, replica: int) -> None:
        self.restart_gateway()


SITES: dict[str, type[Site] | type[ChartSite]] = {
    "lan": Site, "floating": Floating, "sidecar": LocalGateway, "node": ChartSite, "service": SharedChartGateways, "balancer": Balancer,
    "balancer-gateway": BalancerLosingGateway}
# Their gaps are short, and the load of the other sites would distort them.
QUICK_SITES = ("sidecar", "balancer")


def waves(parts: Sequence[str]) -> list[list[str]]:
    """Groups the parts that can be measured at the same time. Kubernetes has a high CPU weight, and would starve any part beside it."""
    alone = [part for part in parts if part in SITES and issubclass(SITES[part], ChartSite)]
    shared = [[part for part in parts if part not in alone and (part in QUICK_SITES) == is_quick] for is_quick in (True, False)]
    return [wave for wave in shared if wave] + [[part] for part in alone]
