"""The setups whose hosts lose power. Each has three hosts with a replica and a name server, and one host for the clients."""

import re
import subprocess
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
        self.start_servers()
        self.leader()
        self.endpoint = self.start_endpoint()

    def start_servers(self) -> None:
        for replica in REPLICAS:
            self.start_name_server(replica)
        for replica in REPLICAS:
            self.start_broker(replica)

    def start_name_server(self, replica: int) -> None:
        self.servers[replica].boot("namesrv", self.programs / "mqnamesrv")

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
        self.start_name_server(replica)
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


class Initialized(Site):
    """The bundles of `quorate init`, with only other paths and smaller segments. The clients use the first of the three groups."""

    environment, setup = "Any host", "`quorate init`"
    interval_ms = 100

    def start_servers(self) -> None:
        addresses = ",".join(host.address for host in self.servers)
        subprocess.run([self.programs / "quorate", "init", "--hosts", addresses, "--to", self.directory], check=True, stdout=subprocess.DEVNULL)
        for host in self.servers:
            for file in self.bundle(host).rglob("*.conf"):
                file.write_text(file.read_text().replace("/var/lib/quorate", str(host.directory)))
        secrets = self.directory / "secrets"
        [password] = re.findall(r"secretKey: (\w+)", (secrets / "admin.yml").read_text())
        access = remoting.Access("admin", password, secrets / "ca.pem")
        self.brokers = [remoting.Secured(*broker, access) for broker in self.brokers]
        self.namesrv = remoting.Secured(*self.namesrv, access)
        self.client_prefix = ["env", "ROCKETMQ_ACCESS_KEY=admin", f"ROCKETMQ_SECRET_KEY={password}"]
        super().start_servers()

    def bundle(self, host: Host) -> Path:
        return self.directory / "hosts" / host.address

    def start_name_server(self, replica: int) -> None:
        host = self.servers[replica]
        host.boot("namesrv", self.programs / "mqnamesrv", "-c", self.bundle(host) / "namesrv.conf")

    def start_broker(self, replica: int) -> None:
        host = self.servers[replica]
        host.boot("broker", self.programs / "mqbroker", "-c", self.bundle(host) / "broker.conf", f"mappedFileSizeCommitLog={32 << 20}", TRANSACTION_CHECKS)

    def leader(self) -> int:
        """Waits for the preferred leader, so that a trial includes its return."""
        wait_for("n0 to lead", lambda: raft_leader(self.brokers) == 0, 180)
        return 0

    def start_endpoint(self) -> str:
        unit = dict(re.findall(r'^(\w+)="?([^"\n]*)', (self.directory / "gateway/quorate-gateway").read_text(), re.MULTILINE))
        credentials = unit["QUORATE_CREDENTIALS_FILE"].replace("/etc/quorate", str(self.directory))
        options = unit["OPTIONS"].split()
        self.application.boot("gateway", self.programs / "quorate", "gateway", "-n", unit["NAMESRV_ADDR"], "--credentials-file", credentials, *options)
        return str(options[options.index("--listen") + 1])


class InitializedCutOff(Initialized):
    victim = "Leader, only cut off"

    def reachable(self) -> list[tuple[str, int]]:
        return self.brokers[1:] if self.is_cut else self.brokers

    def start_servers(self) -> None:
        self.is_cut = False
        super().start_servers()

    def fail(self, leader: int, fault: str) -> float:
        self.is_cut = True
        return self.servers[leader].cut_off()

    def restart(self, replica: int) -> None:
        self.servers[replica].reconnect()
        self.is_cut = False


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
    "lan": Site, "floating": Floating, "sidecar": LocalGateway, "init": Initialized, "init-cut": InitializedCutOff, "node": ChartSite,
    "service": SharedChartGateways, "balancer": Balancer, "balancer-gateway": BalancerLosingGateway}
# Their gaps are short, and the load of the other sites would distort them.
QUICK_SITES = ("sidecar", "balancer")


def waves(parts: Sequence[str]) -> list[list[str]]:
    """Groups the parts that can be measured at the same time. Kubernetes or nine replicas would starve any part beside them."""
    alone = [part for part in parts if part in SITES and issubclass(SITES[part], (ChartSite, Initialized))]
    shared = [[part for part in parts if part not in alone and (part in QUICK_SITES) == is_quick] for is_quick in (True, False)]
    return [wave for wave in shared if wave] + [[part] for part in alone]
