"""Follows docs/operate/kubernetes.md on four nodes, with three groups and under stock clients. The commands come from that page."""

import json
import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import load
from harness.kubernetes import SMALL_NODES, Kubernetes, is_ready, version_of
from harness.runtimes import BRIDGE, Site
from harness.servers import ROOT, Servers, wait_for
from pages import Section
from pods import Watch

PREVIOUS = "8729e0a1"
GROUPS = [{"name": f"broker-{letter}", "gatewayPort": 20000 + 16 * number} for number, letter in enumerate("abcd")]
MQADMIN = "kubectl exec quorate-namesrv-0 -- mqadmin"
CLIENT_NODE = "node4"
# The timeouts keep a busy machine from causing elections.
PATIENT = {"raftHeartbeatIntervalMs": 250, "raftElectionTimeoutMinMs": 1500, "raftElectionTimeoutMaxMs": 3000, "raftLeaderWaitMs": 5000}


def section(heading: str) -> Section:
    return Section("kubernetes", heading)


class Setup(Kubernetes):
    def __init__(self, site: Site, executable: Path) -> None:
        subprocess.run([ROOT / "tests/seaweedfs", "install"], check=True)
        # Nine brokers and the chart's Jobs of a debug build saturate two cores, and sends then time out.
        previous = Path(subprocess.check_output([ROOT / "tests/upgrade/build-release", PREVIOUS, "--optimized"], text=True).strip()) / "quorate"
        self.previous_version = version_of(previous)
        super().__init__(site, 4, executable, {PREVIOUS: previous})
        self.watch = Watch(self)
        self.load: load.Load

    def follow(self, heading: str, *words: str, **replacements: str) -> str:
        """Runs the commands of a section that contain the words, and returns the output of the last."""
        for word in words:
            command = section(heading).command(word)
            for placeholder, value in replacements.items():
                command = re.sub(rf"\b{placeholder}\b", value, command)
            output = self.run(command)
        return output

    def upgrade(self) -> None:
        self.follow("Upgrade or change values", "helm upgrade")

    def await_health(self) -> None:
        self.follow("Drain a node", "--wait 600")

    def versions(self) -> set[str]:
        """Returns the image tags of the servers, once no gateway is being replaced."""
        self.run("kubectl rollout status daemonset/quorate --timeout=10m")
        pods = self.get("pods -l 'app.kubernetes.io/component in (broker,namesrv,gateway)'")
        return {pod["spec"]["containers"][0]["image"].split(":")[1] for pod in pods if "deletionTimestamp" not in pod["metadata"]}

    def leader_node(self) -> str:
        """Returns a node that leads a group, and runs neither the clients nor the pod for mqadmin."""
        spared = {CLIENT_NODE, self.pods("quorate-namesrv")[0]["spec"]["nodeName"]}
        pod = next(pod for pod in self.pods("quorate-broker-a") if pod["spec"]["nodeName"] not in spared)
        self.run(f"{MQADMIN} transferLeader -g broker-a -i n{pod['metadata']['name'][-1]}")
        return pod["spec"]["nodeName"]

    def bodies(self, topic: str) -> list[str]:
        return sorted(self.run(f"kubectl exec quorate-namesrv-0 -- quorate consume {topic} --no-follow").split())

    def send_to_each_group(self, topic: str, word: str) -> list[str]:
        self.run(f"{MQADMIN} updateTopic -c DefaultCluster -t {topic}")
        wait_for("the route", lambda: self.control.attempt(f"{MQADMIN} topicRoute -t {topic}").stdout.count("writeQueueNums") == 3)
        for group in GROUPS[:3]:
            self.run(f"{MQADMIN} sendMessage -t {topic} -b {group['name']} -i 0 -p {word}-{group['name']}")
        return [f"{word}-{group['name']}" for group in GROUPS[:3]]

    @contextmanager
    def unnoticed(self) -> Iterator[None]:
        with self.watch.safely(), self.load.undisturbed():
            yield


def install(cluster: Setup) -> None:
    cluster.follow("Install", "mkdir auth", "quorate-auth", "createSecrets")
    cluster.set_values(section("Install").command("zones"), SMALL_NODES, {"broker": {"config": PATIENT}})
    with cluster.watch.safely():
        cluster.follow("Install", "helm install")
        assert cluster.follow("Install", "health").count("healthy") == 3
    assert cluster.get("service quorate")[0]["spec"]["internalTrafficPolicy"] == "Local"


def reinstall(cluster: Setup) -> None:
    """The volumes keep the messages, and the old password."""
    sent = cluster.send_to_each_group("Kept", "before")
    cluster.follow("Uninstall or reinstall", "helm uninstall")
    cluster.run("""kubectl wait --for=delete --timeout=5m pods --all
        kubectl patch secret quorate-auth -p '{"stringData": {"admin-password": "another-password"}}'""")
    cluster.follow("Install", "helm install", "health")
    assert cluster.bodies("Kept") == sent
    wait_for("the warning", lambda: re.search("WARN.*initAuthenticationUser", cluster.run("kubectl logs quorate-broker-a-0")))


def delete_everything(cluster: Setup) -> None:
    cluster.follow("Uninstall or reinstall", "helm uninstall")
    claims = re.findall(r"^data-quorate-\S+", cluster.follow("Uninstall or reinstall", "get pvc"), re.MULTILINE)
    cluster.run(section("Uninstall or reinstall").command("delete pvc").replace("NAME...", " ".join(claims)))
    cluster.follow("Uninstall or reinstall", "delete secret")
    wait_for("the pods to end", lambda: not cluster.get("pods,pvc"))
    cluster.run("rm -r auth secrets")


def install_previous_release(cluster: Setup) -> None:
    """With a bucket, and open to the Go client. The clients run from here on."""
    with cluster.site.network():
        Servers(cluster.site.directory, cluster.site.cleanup).boot("bucket", ROOT / "tests/seaweedfs", cluster.site.directory / "bucket", BRIDGE, 8333)
        subprocess.run(["curl", "--silent", "--fail", "--noproxy", "*", "--aws-sigv4", "aws:amz:us-east-1:s3", "--user", "test:test-secret",
                        "--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "--request", "PUT", f"http://{BRIDGE}:8333/mq-backup"], check=True)
    cluster.follow("Use a bucket", "bucket-keys", ACCESS_KEY="test", SECRET_KEY=f"test-secret --from-literal=AWS_ENDPOINT_URL=http://{BRIDGE}:8333")
    cluster.follow("Install", "mkdir auth", "quorate-auth", "createSecrets")
    cluster.set_values(section("Use a bucket").command("envFrom"), {"tls": {"mode": "permissive"}},
                       {"gateway": {"perNode": True, "extraArgs": ["--leader-wait-ms=9000"]}})
    cluster.follow("Install", "helm install", "health", conf=f"../{PREVIOUS}/conf")
    assert cluster.versions() == {cluster.previous_version}
    cluster.run(section("Connect an application").command("createUser").replace("Group:billing", ",".join(f"Group:{group}" for group in load.CONSUMERS)))
    cluster.run(load.setup(MQADMIN))
    password = cluster.run("cat orders.secret").strip()
    cluster.load = load.Load(cluster.site, cluster.application(CLIENT_NODE), "quorate.mq.svc:9876", "quorate.mq.svc:8081", password, tls=True)


def upgrade_and_roll_back(cluster: Setup) -> None:
    for command, version in [("helm upgrade", cluster.version), ("rollback quorate --timeout", cluster.previous_version), ("helm upgrade", cluster.version)]:
        with cluster.unnoticed():
            cluster.follow("Upgrade or change values", command)
            assert cluster.versions() == {version}
    with cluster.unnoticed():
        cluster.follow("Upgrade or change values", "finalizeUpgrade")
    assert "the highest" in cluster.run(f"{MQADMIN} finalizeUpgrade -g broker-c --dry-run")


def drain_node(cluster: Setup) -> None:
    with cluster.unnoticed():
        node = cluster.leader_node()
        cluster.follow("Drain a node", "health", "kubectl drain", NODE=node)
        assert any(pod["status"]["phase"] == "Pending" for pod in cluster.pods("quorate-broker-a"))
        cluster.load.await_progress()
        cluster.follow("Drain a node", "uncordon", "--wait 600", NODE=node)


def lose_power(cluster: Setup) -> None:
    node = cluster.nodes[cluster.leader_node()]
    node.power_off()
    cluster.load.await_progress()
    assert cluster.control.attempt(section("Drain a node").command("health")).returncode == 1
    wait_for("Kubernetes to notice", lambda: not is_ready(cluster.get(f"node {node.name}")[0]))
    cluster.load.await_progress()
    node.power_on()
    cluster.await_health()
    cluster.run("kubectl wait --for=condition=Ready --timeout=5m pods -l 'app.kubernetes.io/component in (broker,namesrv,gateway)'")


def replace_volume(cluster: Setup) -> None:
    with cluster.unnoticed():
        cluster.follow("Replace a volume", "delete pvc", "delete pod")
        wait_for("the pod to run", lambda: [pod["status"]["phase"] for pod in cluster.pods("quorate-broker-a")] == ["Running"] * 3, 300)
        cluster.follow("Replace a volume", "rejoin")
        cluster.run("kubectl wait --for=condition=Ready --timeout=5m pod/quorate-broker-a-1")


def add_and_retire_group(cluster: Setup) -> None:
    with cluster.unnoticed():
        cluster.set_values({"groups": GROUPS})
        cluster.upgrade()
        cluster.follow("Add a group", "syncGroup")
        wait_for("sends to the new group", lambda: re.search(r"broker-d +\d+ +\d+ +[1-9]", cluster.follow("Add a group", "topicStatus")))
    with cluster.load.undisturbed():
        cluster.run(section("Retire a group").command("drainGroup") + " 600 --excludeGroups broadcast")
        cluster.set_values({"groups": GROUPS[:3], "retiredGroups": ["broker-d"]})
        cluster.upgrade()
        wait_for("the group to leave", lambda: not cluster.pods("quorate-broker-d") and "broker-d" not in cluster.follow("Retire a group", "clusterList"))


def rotate_secrets(cluster: Setup) -> None:
    keys = ("cluster-secret", "inner-password")
    old = {key: cluster.run(f"cat auth/{key}").strip() for key in keys}
    rows = re.findall(r"^\| (\d) \| `(.*?)` \| `(.*?)` \|", section("Rotate the secrets").text, re.MULTILINE)
    assert len(rows) == 3
    for step, *cells in rows:
        values = {key: cell.replace("NEW", old[key][::-1]).replace("OLD", old[key]) for key, cell in zip(keys, cells, strict=True)}
        with cluster.unnoticed():
            cluster.run("kubectl patch secret quorate-auth --patch-file /dev/stdin", json.dumps({"stringData": values}))
            cluster.set_values({"podAnnotations": {"rotation": step}})
            cluster.follow("Rotate the secrets", "helm upgrade", "doctor")
    signed = "kubectl exec quorate-namesrv-0 -- env ROCKETMQ_ACCESS_KEY=cluster ROCKETMQ_SECRET_KEY={} mqadmin listUser -c DefaultCluster"
    cluster.run(signed.format(old["inner-password"][::-1]))
    assert cluster.control.attempt(signed.format(old["inner-password"])).returncode == 1


def back_up_and_restore_topic(cluster: Setup) -> None:
    with cluster.unnoticed():
        sent = cluster.send_to_each_group("Invoices", "before")
        cluster.run(f"{MQADMIN} deleteTopic -c DefaultCluster -t Invoices --allowLoss")
        assert cluster.follow("Use a bucket", "raftStatus").count("the archive is") == 3
        dry_run = section("Back up and restore").command("restoreTopic") + " --dry-run"
        wait_for("the archive", lambda: cluster.control.attempt(dry_run).stdout.count("before its deletion") == 3)
        cluster.follow("Back up and restore", "restoreTopic")
        wait_for("the topic", lambda: cluster.bodies("Invoices") == sent)
        assert cluster.follow("Back up and restore", "--verify").count("are intact") == 3
    cluster.load.finish()


def restore_group(cluster: Setup) -> None:
    before = cluster.bodies("Invoices")
    later = cluster.send_to_each_group("Invoices", "after")
    assert re.search(r"healthy +raft +3 ", cluster.follow("Back up and restore", "restoreGroup", "delete pvc", "helm upgrade", "health"))
    assert cluster.bodies("Invoices") == sorted(before + later[1:])
    cluster.run("kubectl exec quorate-broker-a-0 -- test -d store/replaced-1")


PROCEDURES = [
    install,
    reinstall,
    delete_everything,
    install_previous_release,
    upgrade_and_roll_back,
    drain_node,
    lose_power,
    replace_volume,
    add_and_retire_group,
    rotate_secrets,
    back_up_and_restore_topic,
    restore_group,
]
