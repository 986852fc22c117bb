#!/usr/bin/env python3
"""Installs and upgrades the Helm chart on a real control plane. Start this script with `tests/package/run chart`."""

import json
import re
import secrets
import shlex
import subprocess
import sys
import threading
import time
from pathlib import Path

from containers import DEPLOY, WORK, Container, create_host, sh, wait_until
from control_plane import ControlPlane
from kubelet import Kubelet, in_background

CHART = DEPLOY / "helm"
GATEWAY = "quorate.mq.svc"
# Characters that JSON, a properties file or a shell would interpret.
PASSWORD = secrets.token_hex(8) + "\\\"$'#"
ONE_GROUP = """--set-json 'groups=[{"name": "broker-a", "gatewayPort": 20000}]'"""
VALUES = {
    "image": {"repository": "quorate"},
    "groups": [{"name": "broker-a", "gatewayPort": 20000}, {"name": "broker-b", "gatewayPort": 20016}],
    "zones": {"enabled": True},
    "auth": {"secretName": "quorate-auth"},
    "tls": {"secretName": "quorate-tls"},
    "nameServer": {"replicas": 2},
    "console": {"enabled": True},
    # The timeouts keep a busy machine from causing elections.
    "broker": {
        "config": {
            "mappedFileSizeCommitLog": 16777216,
            "raftHeartbeatIntervalMs": 250,
            "raftElectionTimeoutMinMs": 1500,
            "raftElectionTimeoutMaxMs": 3000,
            "raftLeaderWaitMs": 5000,
        }
    },
}


def helm(command: str, error: str | None = None) -> str:
    """Runs helm, which must fail with `error` if that is given."""
    result = subprocess.run(["helm", "-n", "mq", *shlex.split(command)], capture_output=True, text=True, check=False)
    output = result.stdout + result.stderr
    assert result.returncode != 0 and error in output if error else result.returncode == 0, f"helm {command}: {output}"
    return output


def upgrade(options: str, error: str | None = None) -> None:
    helm(f"upgrade quorate {CHART} --reuse-values --wait --timeout 10m {options}", error)


def test_values() -> None:
    version = re.findall(r'^version = "(.*)"', (DEPLOY / "../../Cargo.toml").read_text(), re.MULTILINE)[0]
    assert f"appVersion: {version}\n" in (CHART / "Chart.yaml").read_text()
    helm(f"lint --strict {CHART} -f {WORK}/values.json")
    helm(f"template quorate {CHART}", "image.repository is not set")
    for options, error in {
        "--set replicas=4": "/replicas",
        "--set gateway.replica=2": "'replica' not allowed",
        "--set groups[0].name=Broker_A": "/groups/0/name",
        "--set groups[1].name=broker-a": "broker-a is listed twice",
        "--set groups[1].gatewayPort=20000": "both have gatewayPort 20000",
        "--set broker.config.clusterSecret=x": "use the value auth.secretName",
        "--set tls.internal=false": "set tls.mode=permissive",
    }.items():
        helm(f"template quorate {CHART} -f {WORK}/values.json {options}", error)


class Cluster:
    """Five nodes in three zones, and a client outside the release."""

    def __init__(self, executable: str, work: str) -> None:
        image = create_host(executable, work)
        (WORK / "values.json").write_text(json.dumps(VALUES))
        self.api = ControlPlane()
        self.zones = {f"node{number}": zone for number, zone in enumerate("aabbc")}
        for node, zone in self.zones.items():
            self.api.add_node(node, zone)
        for number in range(20):
            self.api.add_volume(f"volume{number}")
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.api.call("POST", "/api/v1/namespaces", {"metadata": {"name": "mq", "labels": labels}})
        self.kubelet = Kubelet(self.api, image, "mq")
        self.pods = self.kubelet.pods
        env = {"NAMESRV_ADDR": f"{GATEWAY}:9876", "ROCKETMQ_ACCESS_KEY": "admin", "ROCKETMQ_SECRET_KEY": PASSWORD}
        env["JAVA_OPT"] = f"-Dtls.enable=true -Dtls.client.trustCertPath={WORK}/secrets/ca.crt"
        self.client = Container(image, "client", [], env, None)
        self.client.connect()

    def create_secrets(self) -> None:
        """As in docs/operate/kubernetes.md."""
        (WORK / "secrets/auth").mkdir(parents=True)
        (WORK / "secrets/auth/admin-password").write_text(PASSWORD + "\n")
        sh(f"""cd {WORK}/secrets
            for key in inner-password cluster-secret gateway-password; do openssl rand -hex 16 > auth/$key; done
            kubectl -n mq create secret generic quorate-auth --from-file=auth > /dev/null
            key='-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
            openssl req -x509 $key -subj /CN=quorate-ca -keyout ca.key -out ca.crt 2> /dev/null
            openssl req -x509 $key -subj /CN=quorate -CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE \\
                -addext subjectAltName=DNS:{GATEWAY},DNS:quorate-console.mq.svc -keyout tls.key -out tls.crt 2> /dev/null
            kubectl -n mq create secret generic quorate-tls --from-file=tls.crt,tls.key,ca.crt > /dev/null""")

    def mqadmin(self, arguments: str) -> str:
        """Like `kubectl exec`."""
        return self.pods["quorate-namesrv-0"].container.run(f"mqadmin {arguments}")

    def voters(self) -> list[int]:
        [group] = json.loads(self.mqadmin("raftStatus -g broker-a -o json"))
        [leader] = (replica["status"] for replica in group["replicas"] if replica["status"]["state"] == "LEADER")
        return [member["id"] for member in leader["members"] if member["voter"]]

    def bodies(self) -> list[str]:
        return sorted(re.findall(r"BODY: (\S+)", self.client.run("mqadmin consumeMessage -t Hello -c 10000")))


def test_install(cluster: Cluster) -> None:
    cluster.create_secrets()
    helm(f"install quorate {CHART} -f {WORK}/values.json --wait --wait-for-jobs --timeout 10m")
    cluster.mqadmin("health -g broker-a,broker-b --wait")
    for group in ("broker-a", "broker-b"):
        zones = set()
        for pod in cluster.kubelet.members(f"quorate-{group}"):
            assert pod.container.process
            zone, process = cluster.zones[pod.spec["nodeName"]], Path(f"/proc/{pod.container.process.pid}")
            visible = (process / "environ").read_text() + (process / "cmdline").read_text()
            assert f"ROCKETMQ_ZONE={zone}\0" in visible
            assert (WORK / "secrets/auth/inner-password").read_text().strip() not in visible
            zones.add(zone)
        assert len(zones) == 3

    client = cluster.client
    cluster.mqadmin("updateTopic -c DefaultCluster -t Hello -r 1 -w 1")
    for absent in ("-u ROCKETMQ_ACCESS_KEY -u ROCKETMQ_SECRET_KEY", "-u JAVA_OPT"):
        command = client.wrap(f"env {absent} mqadmin sendMessage -t Hello -p rejected".split())
        assert subprocess.run(command, capture_output=True, check=False).returncode == 1, absent
    page = client.run(f"curl -sS --cacert {WORK}/secrets/ca.crt -w %{{http_code}} https://quorate-console.mq.svc:6875/api/topics")
    assert page.endswith("401"), page


def test_rejected_upgrades(cluster: Cluster) -> None:
    servers = [pod for pod in cluster.pods.values() if pod.spec["restartPolicy"] == "Always"]
    upgrade(ONE_GROUP, "mqadmin drainGroup -g broker-b")
    upgrade("--set broker.storage.size=200Gi", "--cascade=orphan")
    upgrade("--set auth.secretName=", "auth cannot go from enforcing to disabled")
    upgrade("--set broker.config.fileReservedTime=48h", "pre-upgrade hooks failed")
    assert any("fileReservedTime=48h" in log.read_text() for log in WORK.glob("quorate-preflight-*.log"))
    assert not any(pod.deleted.is_set() for pod in servers)


def test_rolling_update(cluster: Cluster) -> None:
    """A member of broker-a is down, so its other members must stay until it is back. A client sends throughout."""
    old = {name: pod for name, pod in cluster.pods.items() if pod.spec["restartPolicy"] == "Always"}
    sent: list[str] = []
    is_updated, has_stopped = threading.Event(), threading.Event()

    def send() -> None:
        while not is_updated.wait(1):
            sent.append(f"m{len(sent)}")
            assert "SEND_OK" in cluster.client.run(f"mqadmin sendMessage -t Hello -p {sent[-1]}")
        has_stopped.set()

    def update() -> None:
        upgrade("--set podAnnotations.restart=1")
        is_updated.set()

    # The crashed member is replaced first, and its successor stays down. The StatefulSet controller would begin with another one.
    cluster.kubelet.down.add("quorate-broker-a-0")
    old["quorate-broker-a-0"].container.stop()
    in_background(send)
    in_background(update)
    wait_until("the update of broker-b", lambda: all(old[f"quorate-broker-b-{n}"].deleted.is_set() for n in range(3)))
    assert not any(old[f"quorate-broker-a-{n}"].deleted.is_set() for n in (1, 2))
    cluster.kubelet.down.clear()
    has_stopped.wait()

    assert all(pod.deleted.is_set() for pod in old.values())
    assert not cluster.kubelet.unsafe_deletions, cluster.kubelet.unsafe_deletions
    assert sent and cluster.bodies() == sorted(sent)


def test_resize(cluster: Cluster) -> None:
    upgrade(f"{ONE_GROUP} --set retiredGroups={{broker-b}},replicas=5")
    assert cluster.voters() == [0, 1, 2, 3, 4]
    # The client reaches every member through the Service.
    cluster.client.run("mqadmin raftStatus -g broker-a")
    before = cluster.bodies()
    cluster.mqadmin("transferLeader -g broker-a -i n4")
    upgrade("--set replicas=1")
    assert cluster.voters() == [0]
    assert before and cluster.bodies() == before


def main() -> None:
    cluster = Cluster(*sys.argv[1:])
    test_values()
    for test in (test_install, test_rejected_upgrades, test_rolling_update, test_resize):
        started = time.monotonic()
        test(cluster)
        print(f"{test.__name__}: passed in {time.monotonic() - started:.0f} s", flush=True)
    assert all(pod.starts <= 1 for pod in cluster.kubelet.all.values()), "a server has exited"
    # The plain defaults, and a release without a gateway.
    for options in ("", "--set gateway.enabled=false,antiAffinity=preferred,console.enabled=true"):
        manifest = helm(f"template other {CHART} --set image.repository=quorate {options}")
        command = ["kubectl", "apply", "--dry-run=server", "--warnings-as-errors", "-f", "-"]
        subprocess.run(command, input=manifest, text=True, stdout=subprocess.DEVNULL, check=True)


if __name__ == "__main__":
    main()
