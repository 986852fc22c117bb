"""Follows one secured cluster from empty hosts to its restore, under stock clients that must lose and reorder nothing.

The administration machine is also the application's host, so that any server can fail.
"""

import re
import shutil
import subprocess
from pathlib import Path

import load
import systemd
from harness.runtimes import Site
from harness.servers import SMALL_JVM, Process, becomes_true, kill, wait_for
from systemd import GROUPS, Host, Section

MANIFEST = f"""
topics:
  - {{name: Orders, queues: 2}}
  - {{name: Ledger, type: FIFO, queues: 2, order: true}}
consumerGroups: [{", ".join(f"{{name: {group}}}" for group in load.CONSUMERS)}, {{name: ledger, consumeMessageOrderly: true}}]
users:
  - name: orders
    passwordFile: orders.secret
    acl:
      - {{resource: "Topic:Orders", actions: [Pub, Sub]}}
      - {{resource: "Topic:Ledger", actions: [Pub, Sub]}}
      - {{resource: "Group:*", actions: [Pub, Sub]}}
"""
NAMESRV, GRPC = "127.0.0.1:6876", "127.0.0.1:6877"


class Ledger:
    """A producer and an orderly consumer of keyed messages."""

    def __init__(self, setup: Setup, group: str, stop_file: Path) -> None:
        self.stop_file, directory = stop_file, setup.site.logs
        java = [str(shutil.which("java")), "-Xmx200m", *SMALL_JVM, f"-Duser.home={directory}", "-cp", f"{load.KIT}/grpc/classes:{load.KIT}/grpc/lib/*"]
        arguments = ["conformance.OrderedLoad", NAMESRV, "orders", setup.password, group, str(stop_file)]
        self.client = Process(directory, group, [*setup.enter, *java, *arguments])
        setup.site.cleanup.callback(kill, self.client.process)

    def events(self, kind: str) -> list[tuple[int, ...]]:
        return [tuple(map(int, text.split())) for text in self.client.printed(rf"^{kind} (\d+ \d+)")]

    def await_progress(self) -> None:
        old = set(self.events("sent"))
        wait_for("new messages of every key", lambda: len({key for key, _ in set(self.events("received")) - old}) == 6, 300)

    def assert_received(self, sent: list[tuple[int, ...]]) -> None:
        """A message may arrive again, but never before an earlier one of its key."""
        assert becomes_true(lambda: set(sent) <= set(self.events("received")), 300, 1), sorted(set(sent) - set(self.events("received")))[:20]
        first_arrivals = list(dict.fromkeys(self.events("received")))
        assert sorted(first_arrivals, key=lambda message: message[0]) == sorted(sent), "a key's messages were reordered"


class Setup:
    def __init__(self, site: Site, executable: Path) -> None:
        systemd.prepare(site, executable)
        self.site, self.admin = site, Host(site, 8)
        self.hosts = [Host(site, number, in_memory=False) for number in range(3)]
        self.enter: list[str] = []
        self.password = ""
        self.clients: load.Load
        self.ledger: Ledger

    def install(self, host: Host) -> None:
        host.run(Section("deployment", "Deploy three nodes").command("apt-get"))

    def await_progress(self) -> None:
        self.admin.await_health()
        self.clients.await_progress()
        self.ledger.await_progress()

    def move_to(self, command: str, numbers: list[int]) -> None:
        """Runs a command that needs new hosts, and the commands that it prints."""
        new = [Host(self.site, number, in_memory=False) for number in numbers]
        for host in new:
            self.install(host)
        mover = Process(self.site.logs, f"to-n{numbers[0]}", self.admin.wrap(f"exec 2>&1; {command}"))
        self.site.cleanup.callback(kill, mover.process)
        mover.prints(r"systemctl enable")
        self.admin.run("\n".join(mover.printed(r"^ +(.*(?:rsync|systemctl enable).*)")))
        assert mover.process.wait(timeout=900) == 0, mover.out.read_text()
        self.hosts += new

    def replicas(self) -> dict[str, int]:
        """Returns the number of replicas on each host."""
        found = re.findall(r"(broker-\w) +\d+ +([\d.]+):", self.admin.run("mqadmin clusterList"))
        return {host.ip: len({group for group, ip in found if ip == host.ip}) for host in self.hosts}


def init(setup: Setup) -> None:
    admin = setup.admin
    for host in [admin, *setup.hosts]:
        setup.install(host)
    Section("deployment", "Deploy three nodes").show(admin, "init")
    admin.run("tee -a hosts/*/broker.conf", systemd.SMALL_MACHINE)
    admin.run("\n".join(systemd.printed("for host")))
    variables = ("NAMESRV_ADDR", "QUORATE_CREDENTIALS_FILE")
    setup.site.environment.update(zip(variables, admin.run(f". secrets/env; printenv {' '.join(variables)}").split(), strict=True))
    admin.await_health()
    # It must outlast the slower elections of this machine.
    admin.run("""sed -i 's|^OPTIONS="|&--leader-wait-ms 9000 |' gateway/quorate-gateway""")
    admin.run("\n".join(systemd.printed("root@APP")).replace("root@APP", f"root@{admin.ip}"))


def apply(setup: Setup) -> None:
    admin = setup.admin
    setup.password = admin.run("head -c 12 /dev/urandom | base64 | tee orders.secret").strip()
    admin.run("cat > cluster.yaml", MANIFEST)
    assert admin.attempt("mqadmin apply -f cluster.yaml --dry-run").returncode == 3
    admin.run("mqadmin apply -f cluster.yaml; mqadmin apply -f cluster.yaml --dry-run")
    gateway = subprocess.check_output(["pgrep", "--newest", "--full", "^/usr/bin/quorate gateway"], text=True)
    setup.enter = setup.site.enter(int(gateway))
    setup.clients = load.Load(setup.site, setup.enter, NAMESRV, GRPC, setup.password)
    setup.ledger = Ledger(setup, "ledger", setup.site.logs / "stop-ledger")
    setup.await_progress()


def lose_power(setup: Setup) -> None:
    host = setup.hosts[1]
    host.power_off()
    setup.clients.await_progress()
    setup.ledger.await_progress()
    host.power_on()
    host.await_boot()
    host.run("mount --bind /share/backup /mnt/backup")
    setup.await_progress()


def grow_to_five_hosts(setup: Setup) -> None:
    setup.move_to(Section("maintenance", "Add hosts").command("--dry-run").removesuffix(" --dry-run"), [3, 4])
    setup.await_progress()
    systemd.wait_until("one or two replicas on each host", lambda: sorted(setup.replicas().values()) == [1, 2, 2, 2, 2])


def replace_dead_host(setup: Setup) -> None:
    dead = setup.hosts.pop(1)
    dead.power_off()
    setup.clients.await_progress()
    setup.move_to(Section("maintenance", "Replace a host").command("replaceHost"), [5])
    # The cluster continues with its two other name servers.
    servers = setup.site.environment["NAMESRV_ADDR"].split(";")
    setup.site.environment["NAMESRV_ADDR"] = ";".join(server for server in servers if not server.startswith(f"{dead.ip}:"))
    setup.await_progress()
    systemd.wait_until("nine replicas", lambda: sum(setup.replicas().values()) == 3 * len(GROUPS))


def check_deliveries(setup: Setup) -> None:
    ledger = setup.ledger
    ledger.stop_file.touch()
    ledger.client.prints("^stopped")
    ledger.assert_received(ledger.events("sent"))
    print(f"    {len(ledger.events('sent'))} ordered messages arrived in order; {len(ledger.events('failed'))} sends were repeated", flush=True)
    setup.clients.finish()


def restore(setup: Setup) -> None:
    admin, (first, *others), sent = setup.admin, setup.hosts, setup.ledger.events("sent")
    kill(setup.ledger.client.process)
    before = admin.run("mqadmin export; mqadmin updateOrderConf -m get -t Ledger")
    admin.run(f"chown quorate /mnt/backup; mqadmin backup -g {','.join(GROUPS)} --to /mnt/backup")
    systemd.erase(setup.hosts)

    section = Section("backup", "Restore a cluster that has lost all its disks")
    for host in (first, others[0]):
        host.run(section.command("quorate-namesrv"))
    first.run(section.command("restoreGroup"))
    first.run(section.command("quorate-broker"))
    admin.run(section.command("health"))
    for host in others:
        host.run(section.command("quorate-broker"))
    for host in others[:2]:
        host.run(section.command("joinGroup"))
    admin.run(f"mqadmin addHost --host {','.join(host.ip for host in others[2:])} --secrets secrets")
    admin.await_health()
    systemd.wait_until("one or two replicas on each host", lambda: sorted(setup.replicas().values()) == [1, 2, 2, 2, 2])
    assert admin.run("mqadmin export; mqadmin updateOrderConf -m get -t Ledger") == before
    Ledger(setup, "auditor", setup.ledger.stop_file).assert_received(sent)


PROCEDURES = [init, apply, lose_power, grow_to_five_hosts, replace_dead_host, check_deliveries, restore]
