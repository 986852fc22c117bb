"""Follows the manual on three hosts with three groups: deployment, security, backup, restore, upgrade and maintenance.

The commands and files come from the pages. A host is a network namespace with its own overlay of the system's directories, on which
the real package is installed. A script takes the place of systemd, and runs the units' command lines as their user.
"""

import os
import re
import shutil
import subprocess
import sys
import textwrap
import time
from datetime import UTC, datetime
from pathlib import Path

from containers import sh, wait_until

PAGES = Path(__file__).resolve().parents[2] / "docs"
DEB, TARBALL, WORK = map(Path, sys.argv[1:])
GROUPS = ["broker-a", "broker-b", "broker-c"]
# Nine debug replicas share this machine and its disk.
SMALL_MACHINE = """mappedFileSizeCommitLog=16777216
raftHeartbeatIntervalMs=500
raftElectionTimeoutMinMs=2500
raftElectionTimeoutMaxMs=5000
raftLeaderWaitMs=5000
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
    def __init__(self, page, heading):
        self.text = next(PAGES.glob(f"[os]*/{page}.md")).read_text().split(f"## {heading}\n")[1].split("\n## ")[0]
        self.fenced = [textwrap.dedent(block) for block in re.findall(r"```\w+\n(.*?) *```", self.text, re.DOTALL)]
        self.indented = [textwrap.dedent(block) for block in re.findall(r"\n\n((?: {4,}\S.*\n)+)", self.text)]
        self.commands = re.findall(r"`((?:mqadmin|mqbroker|systemctl|apt-get|chown|cp|rsync) [^`]+)`", self.text)
        self.steps = re.findall(r"^\d\. .*?`(.+?)`", self.text, re.MULTILINE)

    def command(self, word):
        return next(command for command in self.commands if word in command)


class Host:
    def __init__(self, number):
        self.id, self.ip, self.home = f"n{number}", f"192.0.2.{number + 1}", WORK / f"n{number}"
        self.home.mkdir()
        shutil.copy(DEB, self.home)
        setup = """for d in etc usr var; do
                mkdir -p .$d/upper .$d/work
                mount -t overlay overlay -o lowerdir=/$d,upperdir=$PWD/.$d/upper,workdir=$PWD/.$d/work /$d
            done
            mount -t tmpfs none /run; mount -t tmpfs none /mnt; rm -rf /etc/quorate /var/lib/quorate; echo; exec sleep 3600"""
        self.init = subprocess.Popen(["unshare", "--mount", "--net", "sh", "-ec", setup], cwd=self.home, stdout=subprocess.PIPE)
        assert self.init.stdout.readline()
        sh(f"ip link add name {self.id} type veth peer name eth0 netns {self.init.pid}; ip link set {self.id} master br0 up")
        self.run(f"ip link set lo up; ip address add {self.ip}/24 dev eth0; ip link set eth0 up")
        (WORK / f"{self.ip}.pid").write_text(str(self.init.pid))
        for name, script in [("systemctl", SYSTEMCTL), ("ssh", SSH), ("rsync", RSYNC)]:
            self.run(f"cat > /usr/bin/{name}; chmod +x /usr/bin/{name}", script)

    def attempt(self, script, text=""):
        # The root directory is the real one.
        script = script.replace(" /backup", " /mnt/backup")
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


def deploy(hosts):
    section = Section("deployment", "Deploy three nodes")
    install, shared, own, validate, start, check = section.fenced
    path = re.search(r"`(/etc/\S+/broker-a\.conf)`", section.text)[1]
    table = Section("deployment", "Run three groups on three nodes").text
    rows = re.findall(r"^\| `(\S+)\.conf` \| (\d+) \| (\d+) \| (\d+) \| `(\w+)`", table, re.MULTILINE)
    assert [row[0] for row in rows] == GROUPS
    for host in hosts:
        host.run(install)
        settings = shared.replace("IP1=192.0.2.1", f"IP1={host.ip}").replace("=n0", f"={host.id}")
        host.run("cat > /etc/quorate/broker.conf", settings + SMALL_MACHINE)
        for row in rows:
            text = own.replace("Ids=n0", f"Ids={row[4]}")
            for first, value in zip(rows[0][:4], row[:4], strict=True):
                text = text.replace(first, value)
            host.run(f"cat > {path.replace('broker-a', row[0])}", text)
    secure(hosts)
    for host in hosts:
        assert re.findall(r"^brokerName=(.*)", host.run(validate), re.MULTILINE) == GROUPS
        host.run(start)
    os.environ["NAMESRV_ADDR"] = re.search(r"NAMESRV_ADDR='(.*)'", check)[1]
    await_preferred_leaders(hosts)
    assert "BODY: hi" in hosts[0].run(check)
    hosts[0].run(Section("security", "Secure a new cluster").command("brokerStatus"))
    for address in (f"{host.ip}:{row[1]}" for host in hosts for row in rows):
        hosts[0].run(f"mqadmin brokerStatus -b {address}")
        assert hosts[0].attempt(f"QUORATE_CREDENTIALS_FILE= mqadmin brokerStatus --tls -b {address}").returncode, f"{address} is open"


def secure(hosts):
    """Also adds a host to a secured cluster."""
    section = Section("security", "Secure a new cluster")
    hosts[0].run("cd ..; " + re.sub(r"--host \S+", f"--host {','.join(host.ip for host in hosts)}", section.fenced[0]))
    for host in hosts:
        hosts[0].run("cd ..; " + section.command("rsync").replace("192.0.2.1", host.ip))
    os.environ["QUORATE_CREDENTIALS_FILE"] = str(WORK / "secrets/admin.yml")


def back_up_and_restore(hosts):
    first, backup = hosts[0], Section("backup", "Back up the cluster")
    for topic in ("Orders", "Kept"):
        first.create_topic(topic)
        first.send(topic, "before")
    time.sleep(1)
    point = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    time.sleep(1)
    first.send("Kept", "after")
    first.run("mqadmin deleteTopic -c DefaultCluster -t Orders; mkdir /backup")
    assert first.run(backup.command("--to")).count("Copied") == len(GROUPS)
    first.run(backup.command("--verify"))

    dry_run = Section("backup", "Restore a topic").command("restoreTopic") + " --from /backup"
    first.run(dry_run.replace("--dry-run", ""))
    assert "would copy 0 messages" in first.run(dry_run)
    assert first.read("Orders") == sent("before")

    section = Section("backup", "Restore a backup")
    first.run(section.command("--list"))
    first.run(re.sub(r"--until \S+", f"--until {point}", section.fenced[0]))
    for host in hosts[1:]:
        host.run(section.command("joinGroup"))
    first.run(section.command("health"))
    assert first.read("Kept") == sent("before") | sent("after", GROUPS[1:])
    for host in hosts:
        assert host.run("grep -c 'broker-b.*boot success' quorate-broker.log") == "1\n", "the restore restarted another group"


def upgrade(hosts):
    """Reinstalls the same package. tests/upgrade/run covers the older releases."""
    section, before = Section("upgrading", "Rolling upgrade"), hosts[0].read("Kept")
    on_each_host(hosts, [step.replace("install", "install --reinstall") for step in section.steps])
    for group in GROUPS:
        for command in [section.command("--dry-run"), *Section("upgrading", "Finalize the upgrade").commands]:
            hosts[0].run(command.replace("broker-a", group))
    hosts[0].send("Kept", "upgraded")
    assert hosts[0].read("Kept") == before | sent("upgraded")


def rotate_cluster_secret(hosts):
    deploy_option = Section("security", "Secure a running cluster").fenced[0]
    commands = Section("security", "The cluster secret and the inner credentials").fenced[0].replace("DEPLOY", deploy_option)
    for step in ("accept", "use", "finish"):
        hosts[0].run("cd ..; " + commands.replace("accept", step))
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
    secure([new])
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
        for port in (10911, 11011, 11111):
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


assert os.getppid() <= 1, "run this script with tests/package/run"
sh("ip link add name br0 type bridge; ip link set br0 up")
cluster = [Host(number) for number in range(3)]
for procedure in (deploy, back_up_and_restore, upgrade, rotate_cluster_secret, move_store, replace_name_server, add_and_remove_tier, leave_raft_mode):
    procedure(cluster)
    print(f"{procedure.__name__}: passed", flush=True)
