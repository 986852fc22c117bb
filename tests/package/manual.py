"""Follows the manual on three hosts with three groups: deployment, security, backup, restore, upgrade and maintenance.

The commands and files come from the pages, and each `console` block in docs/operate must show what its command prints here.
A host is a network namespace with its own overlay of the system's directories, on which the real package is installed. A script takes
the place of systemd, and runs the units' command lines as their user. The first host is also the administration machine.
"""

import json
import os
import re
import shutil
import socket
import struct
import subprocess
import sys
import textwrap
import time
from datetime import UTC, datetime
from pathlib import Path

from containers import sh, wait_until
from transcripts import Review, transcripts

PAGES = Path(__file__).resolve().parents[2] / "docs"
DEB, TARBALL, WORK = map(Path, sys.argv[1:])
REVIEW = Review(PAGES / "operate")
GROUPS = ["broker-a", "broker-b", "broker-c"]
PORTS = [10911, 11011, 11111]
# Nine debug replicas share this machine and its disk.
SMALL_MACHINE = """mappedFileSizeCommitLog=16777216
raftHeartbeatIntervalMs=500
raftElectionTimeoutMinMs=2500
raftElectionTimeoutMaxMs=5000
raftLeaderWaitMs=5000
connectionsMax=1000
"""
SYSTEMCTL = r"""#!/bin/bash
for unit; do
  [[ $unit == quorate-* ]] || continue
  exec 9> "/run/$unit.lock"
  if [[ $1 =~ restart|stop|disable ]]; then kill "$(cat "/run/$unit.pid")"; fi
  flock 9
  if [[ $1 =~ stop|disable ]]; then continue; fi
  log=$PWD/$unit.log
  : > "$log"
  HOME=/var/lib/quorate env -C /var/lib/quorate -u QUORATE_CREDENTIALS_FILE setpriv --reuid=quorate --regid=quorate --clear-groups \
    $(sed -n 's/^ExecStart=//p' {/usr/lib,/etc}/systemd/system/"$unit.service" 2> /dev/null) >> "$log" 2>&1 < /dev/null &
  echo $! > "/run/$unit.pid"
  until grep -q 'boot success' "$log"; do kill -0 $! || exit 1; sleep 0.1; done
done
"""
# The hosts have no SSH server. A file for each one has the process ID of its namespaces.
SSH = f"""#!/bin/bash
exec nsenter --target "$(cat "{WORK}/$1.pid")" --mount --net --wd bash -ec "${{*:2}}"
"""
RSYNC = r"""#!/bin/bash
from=$3 to=${4#*:}
tar -C "$from" -c . | ssh "${4%%:*}" "mkdir -p $to; tar -C $to -x; chown -R ${2#--chown=} $to"
"""


class Section:
    def __init__(self, page: str, heading: str) -> None:
        self.page = next(PAGES.glob(f"[os]*/{page}.md"))
        self.text = self.page.read_text().split(f"## {heading}\n")[1].split("\n## ")[0]
        self.fenced = [textwrap.dedent(block) for block in re.findall(r"```(?:sh|properties)\n(.*?) *```", self.text, re.DOTALL)]
        self.commands = re.findall(r"`((?:mqadmin|mqbroker|systemctl|apt-get|chown|cp|ssh) [^`]+)`", self.text)
        self.steps = re.findall(r"^\d\. .*?`(.+?)`", self.text, re.MULTILINE)

    def command(self, word: str) -> str:
        """Returns the first command in the text, or else the first block, that contains `word`."""
        return next(command for command in self.commands + self.fenced if word in command)

    def show(self, host: "Host", word: str, exit_code: int = 0, until: str = "") -> None:
        """Runs the first command with `word` whose output the section shows, and compares that output."""
        transcript = next(shown for shown in transcripts(self.text) if word in shown.command)
        command = re.sub(r"--until \S+", f"--until {until}", transcript.command)
        result = host.attempt(f"set -o pipefail; exec 2>&1; {command}")
        assert result.returncode == exit_code, f"{host.id}: {command}\n{result.stdout}"
        REVIEW.compare(self.page, transcript, result.stdout)


class Host:
    def __init__(self, number):
        self.id, self.ip, self.home = f"n{number}", f"192.0.2.{number + 1}", WORK / f"n{number}"
        self.home.mkdir()
        shutil.copy(DEB, self.home)
        # The data volume is in memory, so that `doctor` does not judge this machine's disk.
        setup = f"""for d in etc usr var; do
                mkdir -p .$d/upper .$d/work
                mount -t overlay overlay -o lowerdir=/$d,upperdir=$PWD/.$d/upper,workdir=$PWD/.$d/work /$d
            done
            mount -t tmpfs none /run; mount -t tmpfs none /mnt; rm -rf /etc/quorate /var/lib/quorate
            mkdir -p /var/lib/quorate /mnt/backup {WORK}/backup; mount -t tmpfs none /var/lib/quorate; mount --bind {WORK}/backup /mnt/backup
            echo; exec sleep 7200"""
        self.init = subprocess.Popen(["unshare", "--mount", "--net", "sh", "-ec", setup], cwd=self.home, stdout=subprocess.PIPE)
        assert self.init.stdout.readline()
        sh(f"ip link add name {self.id} type veth peer name eth0 netns {self.init.pid}; ip link set {self.id} master br0 up")
        self.run(f"ip link set lo up; ip address add {self.ip}/24 dev eth0; ip link set eth0 up")
        (WORK / f"{self.ip}.pid").write_text(str(self.init.pid))
        for name, script in [("systemctl", SYSTEMCTL), ("ssh", SSH), ("rsync", RSYNC)]:
            self.run(f"cat > /usr/bin/{name}; chmod +x /usr/bin/{name}", script)

    def attempt(self, script, text=""):
        enter = ["nsenter", "--target", str(self.init.pid), "--mount", "--net", "--wd"]
        return subprocess.run([*enter, "bash", "-ec", script], input=text, capture_output=True, text=True, timeout=900, check=False)

    def run(self, script, text=""):
        result = self.attempt(script, text)
        assert result.returncode == 0, f"{self.id}: {script}\n{result.stdout}{result.stderr}"
        return result.stdout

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


def configure(hosts: list[Host]) -> None:
    section = Section("deployment", "Deploy three nodes")
    for host in hosts:
        settings = section.command("brokerIP1").replace("IP1=192.0.2.1", f"IP1={host.ip}").replace("=n0", f"={host.id}")
        host.run("cat > /etc/quorate/broker.conf", settings + SMALL_MACHINE)
        for group in GROUPS:
            text = section.command(f"brokerName={group}")
            host.run(f"cat > {text.split()[1]}", text)


def deploy(hosts: list[Host]) -> None:
    first, section = hosts[0], Section("deployment", "Deploy three nodes")
    for host in hosts:
        host.run(section.command("apt-get"))
    configure(hosts)
    section.show(first, "createSecrets")
    first.run(section.command("rsync"))
    for host in hosts:
        section.show(host, "mqbroker")
        host.run(section.command("enable --now"))

    section = Section("deployment", "Check the cluster")
    variables = ("NAMESRV_ADDR", "QUORATE_CREDENTIALS_FILE")
    os.environ.update(zip(variables, first.run(section.command("export") + f"printenv {' '.join(variables)}").split(), strict=True))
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
    first.run("mqadmin deleteTopic -c DefaultCluster -t Orders; chown quorate /mnt/backup")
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
        assert host.run("grep -c 'broker-b.*boot success' quorate-broker.log") == "1\n", "the restore restarted another group"


def run_drill(hosts: list[Host]) -> None:
    """Runs on a fourth host, while the cluster continues."""
    spare, section = Host(8), Section("backup", "Run a drill")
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
    section.show(host, "rejoin")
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
    for command in (section.command("stop"), section.command("cp"), "mount --move /mnt/new /var/lib/quorate", section.command("start")):
        host.run(command)
    host.await_health()
    for group in GROUPS:
        host.run(f"mqadmin transferLeader -g {group} -i {host.id}")
    assert host.read("Kept") == before


def replace_name_server(hosts):
    """The new host is installed from the tarball."""
    old, new = hosts[0], Host(3)
    section = Section("installation", "With systemd on other distributions")
    new.run(f"tar -xzf {TARBALL}; cd quorate-*/\n" + "\n".join([*section.steps, section.command("-p")]))
    section = Section("maintenance", "Replace a name server")
    old.run("mqadmin updateKvConfig -s Space -k key -v kept; tar -cPf ../namesrv.tar /etc/quorate/namesrv.conf /var/lib/quorate/kvConfig.json")
    new.run("tar -xPf ../namesrv.tar")
    security = Section("security", "Secure a new cluster")
    security.show(old, "createSecrets")
    for command in (transcripts(security.text)[0].command, security.command("rsync")):
        old.run(re.sub(r"192\.0\.2\.1\b.*192\.0\.2\.3", new.ip, command))
    new.run(section.command("enable"))
    new.run(section.command("updateBrokerConfig"))
    os.environ["NAMESRV_ADDR"] = ";".join(f"{host.ip}:9876" for host in [*hosts[1:], new])
    for host in hosts:
        host.run(f"sed -i 's/^namesrvAddr=.*/namesrvAddr={os.environ['NAMESRV_ADDR']}/' /etc/quorate/broker.conf")
    new.run(section.command("updateBrokerConfig").replace(f"{old.ip}:9876;", ""))
    old.run(section.command("disable"))
    new.run(section.command("health"))
    new.run(f"mqadmin health -n {new.ip}:9876 -g {','.join(GROUPS)}; grep -q kept /var/lib/quorate/kvConfig.json")


def add_and_remove_tier(hosts):
    first, tier = hosts[0], WORK / "tier"

    def for_each_group(command):
        for port in PORTS:
            first.run(command.replace("10911", str(port)))

    def metric(name):
        text = "".join(host.run(f"curl -s --noproxy '*' {host.ip}:5557/metrics") for host in hosts)
        return sum(map(float, re.findall(rf"^{name}{{.*}} (\S+)$", text, re.MULTILINE)))

    tier.mkdir()
    for host in hosts:
        host.run(f"mkdir /mnt/tier; mount --bind {tier} /mnt/tier; chown quorate /mnt/tier")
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
    first.run(f"echo enableDLegerCommitLog=false >> {path}; echo flushDiskType=SYNC_FLUSH >> {path}; {section.command('restart')}")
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
    first.run("rm -r secrets /mnt/backup/*")
    del os.environ["QUORATE_CREDENTIALS_FILE"]
    os.environ["NAMESRV_ADDR"] = ";".join(f"{host.ip}:9876" for host in hosts)
    configure(hosts)
    for host in hosts:
        host.run("rm -r /etc/quorate/security.d; systemctl start quorate-namesrv quorate-broker")
    await_preferred_leaders(hosts)
    first.create_topic("Open")
    first.send("Open", "open")


def hold_message(connection: socket.socket, group: str, topic: str, offset: int) -> None:
    """Acts as a push consumer whose listener does not return from the message at `offset` of queue 0."""
    subscription = {"topic": topic, "subString": "*", "subVersion": 1, "expressionType": "TAG"}
    consumer = {"groupName": group, "consumeType": "CONSUME_PASSIVELY", "messageModel": "CLUSTERING", "subscriptionDataSet": [subscription]}
    commit = {"consumerGroup": group, "topic": topic, "queueId": 0, "commitOffset": offset}
    pull = {**commit, "queueOffset": offset, "maxMsgNums": 1, "sysFlag": 0, "suspendTimeoutMillis": 0, "subVersion": 1}
    frames = connection.makefile("rb")
    for code, fields, body in [(34, {}, json.dumps({"clientID": "held", "consumerDataSet": [consumer]})), (15, commit, ""), (11, pull, "")]:
        header = json.dumps({"code": code, "opaque": code, "flag": 0, "extFields": {key: str(value) for key, value in fields.items()}})
        connection.sendall(struct.pack(">II", 4 + len(header + body), len(header)) + (header + body).encode())
        response = {"flag": 0}
        # The broker also sends requests.
        while not response["flag"] & 1:
            size, header_size = struct.unpack(">II", frames.read(8))
            response = json.loads(frames.read(size - 4)[:header_size])
        assert response["code"] == 0, response


def explain_messages(hosts: list[Host]) -> None:
    first, lag = hosts[0], Section("messages", "Why does a group lag?")
    first.run(f"mqadmin updateTopic -b {first.ip}:{PORTS[0]} -t Orders -r 1 -w 1")
    wait_until("the route", lambda: first.attempt("mqadmin topicRoute -t Orders").returncode == 0)
    for key, groups in [("order-6", ["Audit", "Shipping"]), ("order-7", ["Shipping"])]:
        first.run(f"echo {key}:paid | quorate produce Orders --key-separator :")
        for group in groups:
            first.run(f"quorate consume Orders --group {group} --count 1")
    (explain,) = transcripts(lag.text)
    with socket.create_connection((first.ip, PORTS[0]), timeout=60) as connection:
        hold_message(connection, "Billing", "Orders", 1)
        wait_until("the lag", lambda: "BLOCKED" in first.attempt(explain.command).stdout)
        lag.show(first, "explainLag")
        first.run(re.findall("mqadmin skipMessage .*", explain.output)[0])
    Section("messages", "Where is a message?").show(first, "messageHistory")
    Section("retention", "Retention per topic").show(first, "purgeTopic")


def secure_running_cluster(hosts: list[Host]) -> None:
    first, section = hosts[0], Section("security", "Secure a running cluster")
    deploy_option, audit, permissive, enforcing = section.fenced
    first.run(deploy_option + audit)
    os.environ["QUORATE_CREDENTIALS_FILE"] = str(first.home / "secrets/admin.yml")
    first.run("QUORATE_CREDENTIALS_FILE= mqadmin sendMessage -t Open -p audited; grep -q would_deny ../n?/quorate-broker.log")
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


PROCEDURES = [
    deploy,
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
    leave_raft_mode,
    start_again_without_security,
    explain_messages,
    secure_running_cluster,
    require_client_certificates,
    archive_and_restore_cluster,
]

assert os.getppid() <= 1, "run this script with tests/package/run"
sh("ip link add name br0 type bridge; ip address add 192.0.2.100/24 dev br0; ip link set br0 up")
cluster = [Host(number) for number in range(3)]
for procedure in PROCEDURES:
    procedure(cluster)
    print(f"{procedure.__name__}: passed", flush=True)
sys.exit("\n\n".join(REVIEW.problems()) or 0)
