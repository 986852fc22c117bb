"""Follows the manual on three hosts with three groups: deployment, security, backup, restore, upgrade and maintenance.

The commands and files come from the pages, and each `console` block in docs/operate must show what its command prints here.
Each host runs Debian with systemd and an SSH server. The first one is also the administration machine.
"""

import re
import socket
import subprocess
import time
from datetime import UTC, datetime
from pathlib import Path

import load
import pages
from harness.consumer import orderly_consumer
from harness.runtimes import Machine, Site
from harness.servers import ROOT, wait_for
from transcripts import Review, transcripts

REVIEW = Review(pages.PAGES / "operate")
GROUPS = ["broker-a", "broker-b", "broker-c"]
PORTS = [10911, 11011, 11111]
# Nine replicas share this machine and its disk.
SMALL_MACHINE = """mappedFileSizeCommitLog=16777216
raftHeartbeatIntervalMs=500
raftElectionTimeoutMinMs=2500
raftElectionTimeoutMaxMs=5000
raftLeaderWaitMs=5000
connectionsMax=1000
"""


def wait_until(what, condition):
    wait_for(what, condition, 180)


class Section(pages.Section):
    def show(self, host: Host, word: str, exit_code: int = 0, until: str = "") -> None:
        """Runs the first command with `word` whose output the section shows, and compares that output."""
        transcript = next(shown for shown in transcripts(self.text) if word in shown.command)
        command = re.sub(r"--until \S+", f"--until {until}", transcript.command)
        result = host.attempt(f"set -o pipefail; exec 2>&1; {command}")
        assert result.returncode == exit_code, f"{host.id}: {command}\n{result.stdout}"
        REVIEW.compare(self.page, transcript, result.stdout)


class Host(Machine):
    def __init__(self, site: Site, number: int, in_memory: bool = True) -> None:
        """A data volume in memory keeps `doctor` from judging this machine's disk, but does not survive a power loss."""
        self.id, self.home = f"n{number}", site.share / f"n{number}"
        super().__init__(site, self.id, number + 1, "systemd", f"/share/{self.id}")
        self.ip = self.address
        self.home.mkdir()
        self.await_boot()
        self.run("""cp /share/*.deb .
            [ -e ../ssh/id_ed25519 ] || ssh-keygen -q -t ed25519 -N '' -f ../ssh/id_ed25519
            mkdir -p ~/.ssh; cp -p ../ssh/id_ed25519 ~/.ssh; cp ../ssh/id_ed25519.pub ~/.ssh/authorized_keys
            printf '%s\\n' 'StrictHostKeyChecking accept-new' 'LogLevel ERROR' > ~/.ssh/config
            mkdir /var/lib/quorate /mnt/backup; mount --bind /share/backup /mnt/backup""")
        if in_memory:
            self.run("mount -t tmpfs none /var/lib/quorate")

    def allow(self, path: str) -> None:
        """Has the effect of `systemctl edit quorate-broker`, which needs a terminal."""
        drop_in = "/etc/systemd/system/quorate-broker.service.d"
        self.run(f"mkdir -p {drop_in}; cat >> {drop_in}/override.conf; systemctl daemon-reload", f"[Service]\nReadWritePaths={path}\n")

    def log(self) -> str:
        """Returns the output of the running broker."""
        return self.run("journalctl -o cat _SYSTEMD_INVOCATION_ID=$(systemctl show --property=InvocationID --value quorate-broker)")

    def send(self, topic, word):
        for group in GROUPS:
            self.run(f"mqadmin sendMessage -t {topic} -b {group} -i 0 -p {word}-{group}")

    def read(self, topic):
        return set(self.run(f"quorate consume {topic} --no-follow").split())

    def await_health(self):
        self.run(f"mqadmin health -g {','.join(GROUPS)} --wait 600")

    def create_topic(self, topic):
        self.run(f"mqadmin updateTopic -c DefaultCluster -t {topic}")
        self.await_route(topic)

    def await_route(self, topic: str) -> None:
        wait_until("the route", lambda: all(group in self.attempt(f"mqadmin topicRoute -t {topic}").stdout for group in GROUPS))


def prepare(site: Site, executable: Path) -> None:
    subprocess.run([ROOT / "conf/package/build", "--executable", executable, "--output", site.share, "tar", "deb"], stdout=subprocess.DEVNULL, check=True)
    for directory in ("backup", "tier", "ssh"):
        (site.share / directory).mkdir()


class Setup(list[Host]):
    def __init__(self, site: Site, executable: Path) -> None:
        prepare(site, executable)
        super().__init__(Host(site, number) for number in range(3))


def sent(word, groups=GROUPS):
    return {f"{word}-{group}" for group in groups}


def on_each_host(hosts, steps):
    for host in reversed(hosts):
        for step in steps:
            host.run(step.replace("192.0.2.2", host.ip).replace("broker-a", ",".join(GROUPS)))


def await_preferred_leaders(hosts):
    """A restarted replica takes its group back after it is healthy. `health` and `doctor` can fail during that transfer."""
    preferred = {(group, host.ip) for group, host in zip(GROUPS, hosts, strict=True)}

    def leaders():
        return set(re.findall(r"(broker-\w) +0 +([\d.]+):", hosts[0].attempt("mqadmin clusterList").stdout))

    wait_until("the preferred leaders", lambda: leaders() == preferred)
    hosts[0].await_health()


def reconfigure(hosts, edit):
    on_each_host(hosts, [f"sed -i '{edit}' /etc/quorate/broker.conf", *Section("maintenance", "Rolling restart").steps])
    await_preferred_leaders(hosts)


def printed(word: str) -> list[str]:
    """Returns the commands with `word` that the manual shows in the output of `quorate init`."""
    (init,) = transcripts(Section("deployment", "Deploy three nodes").text)
    return [line for line in init.output.splitlines() if line.startswith("  ") and word in line]


def deploy_bundles(hosts: list[Host], rsync: str = "rsync") -> None:
    first = hosts[0]
    Section("deployment", "Deploy three nodes").show(first, "init")
    first.run("tee -a hosts/*/broker.conf", SMALL_MACHINE)
    copy, start = printed("for host")
    first.run(copy.replace("rsync", rsync))
    for host in hosts:
        Section("deployment", "The bundles").show(host, "mqbroker")
    first.run(start)


def deploy(hosts: list[Host]) -> None:
    first = hosts[0]
    for host in hosts:
        host.run(Section("deployment", "Deploy three nodes").command("apt-get"))
    deploy_bundles(hosts)

    section = Section("deployment", "Check the cluster")
    variables = ("NAMESRV_ADDR", "QUORATE_CREDENTIALS_FILE")
    hosts[0].site.environment.update(zip(variables, first.run(section.command("env") + f"printenv {' '.join(variables)}").split(), strict=True))
    await_preferred_leaders(hosts)
    for word in ("health", "doctor", "updateTopic"):
        section.show(first, word)
    first.await_route("Hello")
    for word in ("produce", "consume"):
        section.show(first, word)
    assert_closed(hosts)


def assert_closed(hosts: list[Host]) -> None:
    Section("security", "Secure a new cluster").show(hosts[0], "brokerStatus", exit_code=1)
    for address in (f"{host.ip}:{port}" for host in hosts for port in PORTS):
        hosts[0].run(f"mqadmin brokerStatus -b {address}")
        assert hosts[0].attempt(f"QUORATE_CREDENTIALS_FILE= mqadmin brokerStatus --tls -b {address}").returncode, f"{address} is open"


def plan_manifest(hosts: list[Host]) -> None:
    first, section = hosts[0], Section("manifests", "Apply a manifest")
    first.run("cat > cluster.yaml", section.command("passwordEnv"))
    first.site.environment["SHOP_PASSWORD"] = "a-long-secret"
    section.show(first, "apply", exit_code=3)


def create_user(hosts: list[Host]) -> None:
    first, section = hosts[0], Section("security", "Users and permissions")
    first.run("".join(section.fenced))
    section.show(first, "getAcl")
    section.show(first, "sendMessage", exit_code=1)
    first.create_topic("orders-eu")
    first.run("ROCKETMQ_ACCESS_KEY=orders ROCKETMQ_SECRET_KEY=$(cat orders.secret) mqadmin sendMessage -t orders-eu -p hi")


def back_up_and_restore(hosts):
    first, backup = hosts[0], Section("backup", "Back up the cluster")
    for topic in ("Orders", "Kept"):
        first.create_topic(topic)
        first.send(topic, "before")
    time.sleep(1)
    point = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    time.sleep(1)
    first.send("Kept", "after")
    first.run("mqadmin deleteTopic -c DefaultCluster -t Orders --allowLoss; chown quorate /mnt/backup")
    backup.show(first, "--to")
    backup.show(first, "--verify")

    section = Section("backup", "Restore a topic")
    dry_run, restore = transcripts(section.text)
    section.show(first, dry_run.command)
    REVIEW.compare(section.page, restore, first.run(restore.command))
    assert first.run(dry_run.command).count("would copy 0 messages") == len(GROUPS)
    assert first.read("Orders") == sent("before")

    section = Section("backup", "Restore a backup")
    section.show(first, "--list")
    section.show(first, "restoreGroup", until=point)
    section.show(hosts[1], "joinGroup")
    hosts[2].run(transcripts(section.text)[-1].command)
    first.run(section.command("health"))
    assert first.read("Kept") == sent("before") | sent("after", GROUPS[1:])
    for host in hosts:
        assert len(re.findall("broker-b.*boot success", host.log())) == 1, "the restore restarted another group"


def run_drill(hosts: list[Host]) -> None:
    """Runs on a fourth host, while the cluster continues."""
    spare, section = Host(hosts[0].site, 8), Section("backup", "Run a drill")
    spare.run(Section("deployment", "Deploy three nodes").command("apt-get"))
    hosts[0].run("rm -r /mnt/backup/*; " + Section("upgrading", "Before you upgrade").command("backup"))
    spare.run(section.command("ssh"))
    spare.run(section.command("sed"))
    section.show(spare, "restore")
    spare.run(section.command("start"))
    section.show(spare, "health")
    section.show(spare, "consume")
    hosts[0].await_health()
    assert spare.ip not in hosts[0].run("mqadmin clusterList")
    spare.run("systemctl stop quorate-broker quorate-namesrv")


def upgrade(hosts: list[Host]) -> None:
    """Reinstalls the same package. tests/upgrade/run covers the older releases."""
    first, section, before = hosts[0], Section("upgrading", "Rolling upgrade"), hosts[0].read("Kept")
    await_preferred_leaders(hosts)
    section.show(first, "canStop")
    install, validate, restart, wait, check = section.fenced
    (can_stop,) = transcripts(section.text)
    for host in hosts:
        host.run(install.replace("install", "install --reinstall") + validate)
        first.run(can_stop.command.replace("192.0.2.2", host.ip))
        host.run(restart)
        first.run(wait)
    section = Section("upgrading", "Finalize the upgrade")
    first.run(check + section.command("finalizeUpgrade"))
    section.show(first, "--dry-run")
    first.send("Kept", "upgraded")
    assert first.read("Kept") == before | sent("upgraded")


def maintain_host(hosts: list[Host]) -> None:
    first, host = hosts[:2]
    await_preferred_leaders(hosts)
    Section("maintenance", "Check health").show(first, "raftStatus")
    Section("monitoring", "Health probes").show(first, "readyz")
    Section("maintenance", "Balance leaders").show(first, "--dry-run")
    section = Section("maintenance", "Maintain a host")
    first.run(section.command("startMaintenance"))
    section.show(first, "canStop")
    host.run(section.command("stop"))
    host.run(section.command("systemctl start"))
    for word in ("health", "endMaintenance"):
        first.run(section.command(word))
    assert host.ip not in first.run(section.command("listMaintenance"))


def replace_disk(hosts: list[Host]) -> None:
    first, host, section = hosts[0], hosts[1], Section("maintenance", "Replace a dead disk")
    before = first.read("Kept")
    host.run("systemctl stop quorate-broker")
    Section("maintenance", "Check health").show(first, "health", exit_code=1)
    host.run(section.command("stop").replace("quorate-broker", ""))
    host.run(f"mount -t tmpfs none /var/lib/quorate; {section.command('chown')}; {section.command('systemctl start')}")
    first.run(section.command("replaceHost"))
    first.run(section.command("health"))
    await_preferred_leaders(hosts)
    assert first.read("Kept") == before


def rotate_cluster_secret(hosts):
    deploy_option, commands = Section("security", "The cluster secret and the inner credentials").fenced
    for step in ("accept", "use", "finish"):
        hosts[0].run(deploy_option + commands.replace("accept", step))
        await_preferred_leaders(hosts)
        hosts[0].run("mqadmin doctor")


def move_store(hosts):
    host, section = hosts[1], Section("maintenance", "Move a store to a larger disk")
    before = host.read("Kept")
    host.run("mkdir /mnt/new; mount -t tmpfs none /mnt/new")
    remount = "mount --bind /mnt/new /var/lib/quorate; umount /mnt/new"
    for command in (section.command("stop"), section.command("cp"), remount, section.command("start")):
        host.run(command)
    host.await_health()
    for group in GROUPS:
        host.run(f"mqadmin transferLeader -g {group} -i {host.id}")
    assert host.read("Kept") == before


def replace_name_server(hosts):
    """The new host is installed from the tarball."""
    old, new = hosts[0], Host(hosts[0].site, 3)
    section = Section("installation", "With systemd on other distributions")
    new.run("tar -xzf /share/*.tar.gz; cd quorate-*/\n" + "\n".join([*section.steps, section.command("-p")]))
    section = Section("maintenance", "Replace a name server")
    old.run("mqadmin updateKvConfig -s Space -k key -v kept; tar -cPf ../namesrv.tar /etc/quorate/namesrv.conf /var/lib/quorate/kvConfig.json")
    new.run("tar -xPf ../namesrv.tar")
    security = Section("security", "Secure a new cluster")
    security.show(old, "createSecrets")
    for command in (transcripts(security.text)[0].command, security.command("rsync")):
        old.run(re.sub(r"192\.0\.2\.1\b.*192\.0\.2\.3", new.ip, command))
    new.run(section.command("enable"))
    new.run(section.command("updateBrokerConfig"))
    hosts[0].site.environment["NAMESRV_ADDR"] = ";".join(f"{host.ip}:9876" for host in [*hosts[1:], new])
    for host in hosts:
        host.run(f"sed -i 's/^namesrvAddr=.*/namesrvAddr={hosts[0].site.environment['NAMESRV_ADDR']}/' /etc/quorate/broker.conf")
    new.run(section.command("updateBrokerConfig").replace(f"{old.ip}:9876;", ""))
    old.run(section.command("disable"))
    new.run(section.command("health"))
    new.run(f"mqadmin health -n {new.ip}:9876 -g {','.join(GROUPS)}; grep -q kept /var/lib/quorate/kvConfig.json")


def add_and_remove_tier(hosts):
    first = hosts[0]

    def for_each_group(command):
        for port in PORTS:
            first.run(command.replace("10911", str(port)))

    def metric(name):
        text = "".join(host.run(f"curl -s --noproxy '*' {host.ip}:5557/metrics") for host in hosts)
        return sum(map(float, re.findall(rf"^{name}{{.*}} (\S+)$", text, re.MULTILINE)))

    for host in hosts:
        host.run("mkdir /mnt/tier; mount --bind /share/tier /mnt/tier; chown quorate /mnt/tier")
        host.allow("/mnt/tier")
    hours = ";".join(f"{hour:02}" for hour in range(24))
    reconfigure(hosts, f"$a tieredStoreFilePath=/mnt/tier\\ndeleteWhen={hours}")
    section = Section("tiered-storage", "Enable the tier")
    for_each_group(section.command("updateBrokerConfig"))
    first.create_topic("Large")
    first.run("for _ in $(seq 80); do head -c 600000 /dev/urandom | base64 -w 0; echo; done | quorate produce Large")
    wait_until("the uploads", lambda: metric("rocketmq_tier_bytes") > 0 and metric("rocketmq_tier_pending_bytes") == 0)
    first.run(section.command("doctor"))

    section = Section("tiered-storage", "Switch the tier off")
    for_each_group(section.command("updateBrokerConfig"))
    for key, value in [("fileReservedTime", 0), ("tieredStoreFileReservedTime", 0), ("tieredStoreDeleteFileInterval", 1000)]:
        first.run(f"mqadmin updateBrokerConfig -c DefaultCluster -k {key} -v {value}")
    wait_until("the expiry", lambda: metric("rocketmq_tier_bytes") == 0)
    reconfigure(hosts, "/^tieredStoreFilePath/d")
    first.run("rm -r /mnt/tier/DefaultCluster")
    first.run(section.command("doctor"))
    first.send("Large", "local")
    assert sent("local") <= first.read("Large")


def serve_applications(hosts: list[Host]) -> None:
    """Stock clients use the gateway's unit on their host, while systemd reloads and restarts the servers."""
    first, application = hosts[0], Host(hosts[0].site, 7)
    application.run(Section("deployment", "Deploy three nodes").command("apt-get"))
    first.run(f"mqadmin createAcl -c DefaultCluster -s User:orders -r 'Topic:Orders,Group:*' -a Pub,Sub -d Allow\n{load.setup()}")
    # One name server has a host of its own by now.
    first.run("""sed -i -e "s/^NAMESRV_ADDR=.*/NAMESRV_ADDR='$NAMESRV_ADDR'/" -e 's|^OPTIONS="|&--leader-wait-ms 9000 |' gateway/quorate-gateway""")
    first.run("\n".join(printed("root@APP")).replace("root@APP", f"root@{application.ip}"))
    application.run(Section("deployment", "Connect an application").command("clusterList"))
    application.run("""sed -i -e "s/^NAMESRV_ADDR=.*/NAMESRV_ADDR='$NAMESRV_ADDR'/" /etc/default/quorate-console
        sed -i 's|^OPTIONS="|&--tlsCaFile /etc/quorate/gateway/ca.pem |' /etc/default/quorate-console""")
    application.run(Section("installation", "Run a gateway or the console").command("enable").replace("gateway", "console"))
    assert application.run("curl --silent --output /dev/null --write-out %{http_code} http://127.0.0.1:6875/api/topics") == "401"

    enter = first.site.enter(first.site.find("/usr/bin/quorate console --tlsCaFile /etc/quorate/gateway/ca.pem --listen 127.0.0.1:6875"))
    clients = load.Load(first.site, enter, "127.0.0.1:6876", "127.0.0.1:6877", first.run("cat orders.secret").strip())
    with clients.undisturbed():
        hosts[1].run("systemctl reload quorate-broker")
        first.run(transcripts(Section("maintenance", "Rolling restart").text)[0].command.replace("systemctl restart", "systemctl try-restart"))
    for host, unit in [(hosts[1], "quorate-broker"), (application, "quorate-gateway")]:
        host.run(f"systemctl kill --signal=KILL {unit}")
        clients.await_progress()
        assert host.run(f"systemctl show --property=NRestarts --value {unit}") == "1\n"
    clients.finish()
    await_preferred_leaders(hosts)
    application.run("touch /var/lib/quorate/kept; apt-get purge --yes quorate; test -e /var/lib/quorate/kept")
    assert application.attempt("pgrep quorate").returncode == 1, "the removal left a server running"


def leave_raft_mode(hosts):
    """The other groups of each process stay in Raft mode."""
    first, section, path = hosts[0], Section("migration", "Leave Raft mode"), "/etc/quorate/broker.conf.groups/broker-a.conf"
    first.create_topic("Last")
    first.send("Last", "raft")
    first.run(section.command("transferLeader"))
    for host in hosts[1:]:
        first.run(section.command("removePeer").replace("n1", host.id))
    for host in hosts[1:]:
        host.run(f"rm {path}; {section.command('restart')}")
        host.run(f"mqadmin health -g {','.join(GROUPS[1:])} --wait 600")
    first.run(f"echo enableDLegerCommitLog=false >> {path}; {section.command('restart')}")
    first.await_health()
    assert re.findall(r"broker-a +(\d+) ", first.run(section.command("clusterList"))) == ["0"]
    first.send("Last", "single")
    assert first.read("Last") == sent("raft") | sent("single")


def erase(hosts: list[Host]) -> None:
    for host in hosts:
        host.run("systemctl stop quorate-broker quorate-namesrv; rm -rf /var/lib/quorate/*")


def start_again_without_security(hosts: list[Host]) -> None:
    first = hosts[0]
    first.run("systemctl start quorate-namesrv")
    erase(hosts)
    first.run("rm -r secrets hosts gateway /mnt/backup/*")
    del hosts[0].site.environment["QUORATE_CREDENTIALS_FILE"]
    hosts[0].site.environment["NAMESRV_ADDR"] = ";".join(f"{host.ip}:9876" for host in hosts)
    for host in hosts:
        host.run("rm -r /etc/quorate/security.d")
    deploy_bundles(hosts, "rsync --exclude security.d")
    first.run("rm -r secrets hosts gateway")
    await_preferred_leaders(hosts)
    first.create_topic("Open")
    first.send("Open", "open")


def explain_messages(hosts: list[Host]) -> None:
    first, lag = hosts[0], Section("messages", "Why does a group lag?")
    first.run(f"mqadmin updateTopic -b {first.ip}:{PORTS[0]} -t Orders -r 1 -w 1")
    wait_until("the route", lambda: first.attempt("mqadmin topicRoute -t Orders").returncode == 0)
    for key, groups in [("order-6", ["Audit", "Billing", "Shipping"]), ("order-7", ["Shipping"])]:
        first.run(f"echo {key}:paid | quorate produce Orders --key-separator :")
        for group in groups:
            first.run(f"quorate consume Orders --group {group} --count 1")
    (explain,) = transcripts(lag.text)
    holding = {"locked": True, "commitOffset": 1, "cachedMsgMinOffset": 1, "cachedMsgMaxOffset": 1, "cachedMsgCount": 1}
    with (
        first.site.network(),
        socket.create_connection((first.ip, PORTS[0]), timeout=180) as connection,
        orderly_consumer(connection, "192.0.2.7@4711", "Billing", "Orders", [0], holding),
    ):
        wait_until("the lag", lambda: "BLOCKED" in first.attempt(explain.command).stdout)
        lag.show(first, "explainLag")
        first.run(re.findall("mqadmin skipMessage .*", explain.output)[0])
    Section("messages", "Where is a message?").show(first, "messageHistory")
    Section("retention", "Retention per topic").show(first, "purgeTopic")


def secure_running_cluster(hosts: list[Host]) -> None:
    first, section = hosts[0], Section("security", "Secure a running cluster")
    deploy_option, audit, permissive, enforcing = section.fenced
    first.run(deploy_option + audit)
    hosts[0].site.environment["QUORATE_CREDENTIALS_FILE"] = f"{first.workdir}/secrets/admin.yml"
    first.run("QUORATE_CREDENTIALS_FILE= mqadmin sendMessage -t Open -p audited")
    wait_until("the audit event", lambda: any("would_deny" in host.log() for host in hosts))
    first.run(section.command("listUser"))
    first.run(deploy_option + permissive + enforcing)
    await_preferred_leaders(hosts)
    first.run(section.command("doctor"))
    assert_closed(hosts)
    assert first.read("Open") == sent("open") | {"audited"}


def require_client_certificates(hosts: list[Host]) -> None:
    first, (present, require) = hosts[0], Section("security", "Mutual TLS").fenced[:2]
    first.run("cp secrets/admin.yml secrets/anonymous.yml")
    first.run("cat >> secrets/admin.yml", f"tls.client.certPath: hosts/{first.ip}/server.pem\ntls.client.keyPath: hosts/{first.ip}/server.key\n")
    for keys in (present, require):
        for host in hosts:
            host.run("tee -a /etc/quorate/broker.conf /etc/quorate/namesrv.conf", keys)
        await_preferred_leaders(hosts)
        Section("maintenance", "Rolling restart").show(first, "rollingRestart")
    first.await_health()
    assert first.attempt("mqadmin health --credentialsFile secrets/anonymous.yml").returncode == 1


def archive_and_restore_cluster(hosts: list[Host]) -> None:
    first, section = hosts[0], Section("backup", "Archive continuously")
    for host in hosts:
        host.run("cat >> /etc/quorate/broker.conf", section.command("archiveUrl=/"))
        host.allow("/mnt/backup")
    first.run(section.command("rollingRestart"))
    await_preferred_leaders(hosts)
    first.send("Open", "archived")
    before = first.read("Open")
    sent_at = time.monotonic()

    def is_archived() -> bool:
        elapsed = time.monotonic() - sent_at
        lags = re.findall(r"the archive is ([\d.]+) s behind$", first.attempt("mqadmin raftStatus").stdout, re.MULTILINE)
        return sum(float(lag) + 1 < elapsed for lag in lags) == len(GROUPS)

    wait_until("the archive", is_archived)
    section.show(first, "raftStatus")

    erase(hosts)
    section = Section("backup", "Restore a cluster that has lost all its disks")
    for host in hosts:
        host.run(section.command("quorate-namesrv"))
    first.run(section.command("restoreGroup"))
    first.run(section.command("quorate-broker"))
    first.run(section.command("health"))
    for host in hosts[1:]:
        host.run(section.command("quorate-broker"))
        host.run(section.command("joinGroup"))
    assert len(re.findall(r"healthy +raft +3 ", first.run(section.command("health")))) == len(GROUPS)
    assert first.read("Open") == before


def compare_output(_hosts: list[Host]) -> None:
    assert not REVIEW.problems(), "\n\n".join(REVIEW.problems())


PROCEDURES = [
    deploy,
    plan_manifest,
    create_user,
    back_up_and_restore,
    run_drill,
    upgrade,
    maintain_host,
    replace_disk,
    rotate_cluster_secret,
    move_store,
    replace_name_server,
    add_and_remove_tier,
    serve_applications,
    leave_raft_mode,
    start_again_without_security,
    explain_messages,
    secure_running_cluster,
    require_client_certificates,
    archive_and_restore_cluster,
    compare_output,
]
