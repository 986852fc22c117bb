"""Tests the Helm chart's checks, hooks, resizing and rollbacks on five nodes in three zones, and then kubernetes.yaml."""

import json
import re
import secrets
import shlex
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from threading import Event

from harness.kubernetes import REPOSITORY, SMALL_NODES, Kubernetes, Object
from harness.runtimes import Site, attempt, checked
from harness.servers import wait_for
from kubernetes import PATIENT, section
from pods import Watch, restarts, serves

CHART = "conf/deploy/helm"
CLIENT_NODE = "node5"
GATEWAY = "quorate.mq.svc"
# Characters that JSON, a properties file or a shell would interpret.
PASSWORD = secrets.token_hex(8) + "\\\"$'#"
ONE_GROUP = """--set-json 'groups=[{"name": "broker-a", "gatewayPort": 20000}]'"""
VALUES = {
    "groups": [{"name": "broker-a", "gatewayPort": 20000}, {"name": "broker-b", "gatewayPort": 20016}],
    "gateway": {"perNode": False},
    "zones": {"enabled": True},
    "auth": {"secretName": "quorate-auth"},
    "tls": {"secretName": "quorate-tls"},
    "nameServer": {"replicas": 2},
    "console": {"enabled": True},
    "broker": {
        "config": {**PATIENT, "archiveUrl": "/run/archive"},
        "envFrom": [{"secretRef": {"name": "bucket-keys"}}],
        "extraVolumes": [{"name": "archive", "persistentVolumeClaim": {"claimName": "archive"}}],
        "extraVolumeMounts": [{"name": "archive", "mountPath": "/run/archive"}],
        "serviceAccount": {"annotations": {"example.com/role": "archiver"}},
    },
}
# Every node has this directory.
ARCHIVE = """{apiVersion: v1, kind: PersistentVolume, metadata: {name: archive},
  spec: {storageClassName: shared, accessModes: [ReadWriteMany], capacity: {storage: 1Gi}, hostPath: {path: /share/archive}}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: archive},
  spec: {storageClassName: shared, accessModes: [ReadWriteMany], resources: {requests: {storage: 1Gi}}}}
"""


class Setup(Kubernetes):
    def __init__(self, site: Site, executable: Path) -> None:
        super().__init__(site, 5, executable)
        self.set_values(SMALL_NODES, VALUES)
        self.run("install -d -o 10001 /share/archive; kubectl create -f -", ARCHIVE)
        install = section("Install")
        self.run(f"{install.command('mkdir auth')}cat > auth/admin-password; {install.command('quorate-auth')}", PASSWORD + "\n")
        self.run(install.command("createSecrets").replace("--host", "--sharedNames quorate-console.mq.svc --host"))
        self.run("kubectl create secret generic bucket-keys --from-literal=AWS_ACCESS_KEY_ID=id --from-literal=AWS_SECRET_ACCESS_KEY=key")
        self.watch = Watch(self)
        self.sent: list[str] = []
        self.ca = site.share / "current/secrets/ca.pem"
        self.enter = [*self.application(CLIENT_NODE), "env", "-i", f"NAMESRV_ADDR={GATEWAY}:9876"]
        self.credentials = ["ROCKETMQ_ACCESS_KEY=admin", f"ROCKETMQ_SECRET_KEY={PASSWORD}"]
        self.tls = [f"JAVA_OPT=-Dtls.enable=true -Dtls.client.trustCertPath={self.ca}"]
        self.program = [executable, "mqadmin"]

    def helm(self, command: str, error: str | None = None) -> str:
        """Runs helm, which must fail with `error` if that is given."""
        result = self.control.attempt(shlex.join(["helm", *shlex.split(command)]))
        output = result.stdout + result.stderr
        assert result.returncode != 0 and error in output if error else result.returncode == 0, f"helm {command}: {output}"
        return output

    def upgrade(self, options: str, error: str | None = None) -> None:
        self.helm(f"upgrade quorate {CHART} --reuse-values --wait --timeout 15m {options}", error)

    def mqadmin(self, arguments: str) -> str:
        return self.run(f"kubectl exec quorate-namesrv-0 -- mqadmin {arguments}")

    def client(self, arguments: str) -> str:
        """Runs mqadmin outside the release, through the gateway."""
        return checked(arguments, attempt([*self.enter, *self.credentials, *self.tls, *self.program, *arguments.split()]))

    def voters(self) -> list[int]:
        [group] = json.loads(self.mqadmin("raftStatus -g broker-a -o json"))
        [leader] = (replica["status"] for replica in group["replicas"] if replica["status"]["state"] == "LEADER")
        return [member["id"] for member in leader["members"] if member["voter"]]

    def bodies(self) -> list[str]:
        return sorted(re.findall(r"BODY: (\S+)", self.client("consumeMessage -t Hello -c 10000")))

    def servers(self) -> dict[str, str]:
        """Returns the UID of each server's pod that is not being deleted."""
        pods = [pod["metadata"] for pod in self.get("pods -l quorate/server") if pod["spec"]["restartPolicy"] == "Always"]
        return {pod["name"]: pod["uid"] for pod in pods if "deletionTimestamp" not in pod}

    def pod(self, name: str) -> Object:
        return self.get(f"pod {name}")[0]

    def on_volume(self, pod: str, script: str) -> None:
        node, number = self.get(f"pvc data-{pod}")[0]["spec"]["volumeName"].split("-")
        self.nodes[node].run(f"cd /data/volumes/{number}; {script}")

    @contextmanager
    def sending(self) -> Iterator[None]:
        """A client sends meanwhile. No send may fail, and each must be stored once."""
        is_done, before = Event(), len(self.sent)

        def send() -> None:
            while not is_done.wait(1):
                self.sent.append(f"m{len(self.sent)}")
                assert "SEND_OK" in self.client(f"sendMessage -t Hello -p {self.sent[-1]}")

        with ThreadPoolExecutor() as pool:
            sender = pool.submit(send)
            try:
                yield
            finally:
                is_done.set()
        sender.result()
        assert len(self.sent) > before and self.bodies() == sorted(self.sent)

    def presync(self, options: str) -> str | None:
        """Runs the pre-upgrade hooks of `helm template`, as Argo CD does before each sync. Returns the Job's log if it fails."""
        documents = self.helm(f"template quorate {CHART} -f values.yaml {options}").split("\n---\n")
        hooks = "\n---\n".join(sorted((text for text in documents if "pre-upgrade" in text), key=lambda text: "hook-weight" not in text))
        self.run("kubectl create -f -", hooks)

        def outcome() -> set[str]:
            return self.get("job quorate-preflight")[0]["status"].keys() & {"succeeded", "failed"}

        wait_for("the preflight Job", outcome)
        log = self.preflight_log() if "failed" in outcome() else None
        self.run("kubectl delete --cascade=foreground -f -", hooks)
        return log

    def preflight_log(self) -> str:
        return self.run("kubectl logs job/quorate-preflight")


def invalid_values(cluster: Setup) -> None:
    assert f"appVersion: {cluster.version}\n" in cluster.run(f"cat {CHART}/Chart.yaml")
    cluster.helm(f"lint --strict {CHART} -f values.yaml")
    cluster.helm(f"template quorate {CHART}", "image.repository is not set")
    for options, error in {
        "--set replicas=4": "/replicas",
        "--set gateway.replica=2": "'replica' not allowed",
        "--set groups[0].name=Broker_A": "/groups/0/name",
        "--set groups[1].name=broker-a": "broker-a is listed twice",
        "--set groups[1].gatewayPort=20000": "both have gatewayPort 20000",
        "--set broker.config.clusterSecret=x": "use the value auth.secretName",
        "--set tls.internal=false": "set tls.mode=permissive",
        "--set broker.extraVolumes[0].name=data": "already has a volume data",
        "--set broker.extraVolumeMounts[0].name=other": "there is no volume other",
    }.items():
        cluster.helm(f"template quorate {CHART} -f values.yaml {options}", error)
    # `helm upgrade --reuse-values` omits the values that the installed chart did not have.
    added = "gateway.perNode gateway.priorityClassName broker.envFrom broker.extraVolumes broker.extraVolumeMounts broker.serviceAccount networkPolicy"
    absent = ",".join(f"{value}=null" for value in added.split())
    for values, kind in {absent: "DaemonSet", "replicas=3": "DaemonSet", "gateway.perNode=false": "Deployment", "gateway.nodeSelector.a=b": "Deployment"}.items():
        assert f"kind: {kind}" in cluster.helm(f"template quorate {CHART} --set image.repository=quorate,{values}")
    # The plain defaults, the manual's values for a trial, and a release without a gateway.
    cluster.run("cat > trial.yaml", section("Size the nodes").command("groups"))
    for options in ("", "-f trial.yaml", "--set gateway.enabled=false,antiAffinity=preferred,console.enabled=true"):
        cluster.run("kubectl apply --dry-run=server --warnings-as-errors -f -", cluster.helm(f"template other {CHART} --set image.repository=quorate {options}"))


def first_sync(cluster: Setup) -> None:
    """The namespace has nothing of the release yet. The check needs the bucket's keys, but sends no request."""
    bucket = "--set broker.config.archiveUrl=s3://backup/mq,broker.config.objectStoreEndpoint=http://127.0.0.1:9000"
    log = cluster.presync(bucket)
    assert log is None, log
    assert "needs credentials" in str(cluster.presync(f"{bucket},broker.envFrom=null"))


def install(cluster: Setup) -> None:
    with cluster.watch.safely():
        cluster.helm(f"install quorate {CHART} -f values.yaml --wait --wait-for-jobs --timeout 10m")
    cluster.mqadmin("health -g broker-a,broker-b --wait")
    for group in ("broker-a", "broker-b"):
        zones = set()
        for pod in cluster.pods(f"quorate-{group}"):
            zone = cluster.get(f"node {pod['spec']['nodeName']}")[0]["metadata"]["labels"]["topology.kubernetes.io/zone"]
            visible = cluster.run(f"kubectl exec {pod['metadata']['name']} -- cat /proc/1/environ /proc/1/cmdline")
            assert f"ROCKETMQ_ZONE={zone}\0" in visible and "AWS_SECRET_ACCESS_KEY=key\0" in visible
            assert cluster.run("cat auth/inner-password").strip() not in visible
            zones.add(zone)
        assert len(zones) == 3
    assert cluster.get("serviceaccount quorate-broker")[0]["metadata"]["annotations"]["example.com/role"] == "archiver"
    wait_for("the archive", lambda: any(path.is_file() for path in (cluster.site.share / "archive").rglob("manifest")))

    cluster.mqadmin("updateTopic -c DefaultCluster -t Hello -r 1 -w 1")
    for half in (cluster.credentials, cluster.tls):
        assert attempt([*cluster.enter, *half, *cluster.program, "sendMessage", "-t", "Hello", "-p", "rejected"]).returncode == 1, half
    page = attempt([*cluster.enter, "/usr/bin/curl", "-sS", "--cacert", cluster.ca, "-w", "%{http_code}", "https://quorate-console.mq.svc:6875/api/topics"])
    assert page.stdout.endswith("401"), page


def rejected_upgrades(cluster: Setup) -> None:
    servers = cluster.servers()
    for options, error in {
        ONE_GROUP: "mqadmin drainGroup -g broker-b",
        "--set broker.storage.size=200Gi": "--cascade=orphan",
        "--set auth.secretName=,auth.enabled=false": "auth cannot go from enforcing to disabled",
    }.items():
        cluster.upgrade(options, error)
        assert error in str(cluster.presync(options)), options
    cluster.upgrade("--set broker.config.fileReservedTime=48h", "pre-upgrade hooks failed")
    assert "fileReservedTime=48h" in cluster.preflight_log()
    assert cluster.servers() == servers


def rolling_update(cluster: Setup) -> None:
    """A member of broker-a is down, so its other members must stay until it is back. A client sends throughout."""
    old, broken = cluster.servers(), "quorate-broker-a-0"

    def replaced() -> set[str]:
        return {name for name, _ in old.items() - cluster.servers().items()}

    # The broken member is replaced first, and its successor stays down. The StatefulSet controller would begin with another one.
    cluster.on_volume(broken, "chmod 0 store")
    cluster.run(f"kubectl exec {broken} -- bash -c 'kill 1'")
    wait_for("the member to fail", lambda: restarts(cluster.pod(broken)) > 0 and not serves(cluster.pod(broken)))
    with cluster.watch.safely(broken), cluster.sending(), ThreadPoolExecutor() as pool:
        update = pool.submit(cluster.upgrade, "--set podAnnotations.restart=1")
        wait_for("the update of broker-b", lambda: {f"quorate-broker-b-{number}" for number in range(3)} <= replaced(), 600)
        assert {name for name in replaced() if "broker-a" in name} == {broken}
        cluster.on_volume(broken, "chmod 2755 store")
        update.result()
    assert replaced() == old.keys()


def gateway_on_each_node(cluster: Setup) -> None:
    """The release changes to a gateway on each node, also on a tainted one. An update of these gateways fails no send."""

    def has_one_on_each_node() -> bool:
        pods = cluster.pods("quorate")
        return all(map(serves, pods)) and sorted(pod["spec"]["nodeName"] for pod in pods) == sorted(cluster.nodes)

    # Without the value, an upgrade keeps the shared gateways.
    assert "kind: DaemonSet" not in cluster.helm(f"upgrade quorate {CHART} -f values.yaml --set gateway.perNode=null --dry-run=server")
    cluster.run(f"kubectl taint node {CLIENT_NODE} dedicated=application:NoSchedule")
    with cluster.watch.safely():
        cluster.upgrade("--set gateway.perNode=true")
        wait_for("one gateway on each node", has_one_on_each_node)
        assert cluster.get("service quorate")[0]["spec"]["internalTrafficPolicy"] == "Local"
        old = {pod["metadata"]["name"] for pod in cluster.pods("quorate")}
        with cluster.sending():
            cluster.upgrade("--set gateway.extraArgs={--threads=2}")
            wait_for("the old gateways to exit", lambda: not old & {pod["metadata"]["name"] for pod in cluster.pods("quorate")})
    assert has_one_on_each_node()
    cluster.run(f"kubectl taint node {CLIENT_NODE} dedicated-")


def resize(cluster: Setup) -> None:
    cluster.upgrade(f"{ONE_GROUP} --set retiredGroups={{broker-b}},replicas=5")
    assert cluster.voters() == [0, 1, 2, 3, 4]
    # The client reaches every member through the Service.
    cluster.client("raftStatus -g broker-a")
    before = cluster.bodies()
    cluster.mqadmin("transferLeader -g broker-a -i n4")
    cluster.upgrade("--set replicas=1")
    assert cluster.voters() == [0]
    assert before and cluster.bodies() == before


def rollback_of_a_broken_pod(cluster: Setup) -> None:
    """No post hook runs, as under a tool that first waits for ready pods."""
    before, name = cluster.bodies(), "quorate-broker-a-0"
    # The address is valid, but no pod has it.
    cluster.helm(f"upgrade quorate {CHART} --reuse-values --no-hooks --set broker.config.bindAddress=192.0.2.254")
    wait_for("the broker to crash", lambda: any(restarts(pod) > 0 for pod in cluster.pods("quorate-broker-a")), 300)
    broken = cluster.servers()[name]
    cluster.helm("rollback quorate --no-hooks")
    wait_for("the replacement of the broken pod", lambda: cluster.servers().get(name) != broken)
    cluster.mqadmin("health -g broker-a --wait 300")
    assert cluster.mqadmin("consumeMessage -t Hello -c 10000").count("BODY: ") == len(before) > 0


def rejected_rollback(cluster: Setup) -> None:
    groups = [{"name": "broker-a", "gatewayPort": 20000}, {"name": "broker-c", "gatewayPort": 20032}]
    cluster.upgrade(f"--set-json 'groups={json.dumps(groups)}'")
    added, revision = cluster.servers()["quorate-broker-c-0"], json.loads(cluster.helm("status quorate -o json"))["version"]
    cluster.helm("rollback quorate", "quorate-preflight")
    assert "mqadmin drainGroup -g broker-c" in cluster.preflight_log()
    cluster.helm(f"rollback quorate {revision}")
    assert cluster.servers()["quorate-broker-c-0"] == added


def without_helm(cluster: Setup) -> None:
    """Each pod of the rolling update returns with its volume and a new address."""
    cluster.run("helm uninstall quorate; kubectl delete jobs,pods,pvc --all")
    manual, mqadmin = section("Without Helm"), "kubectl exec quorate-broker-0 -- mqadmin"
    cluster.run(f"sed -i 's|image: quorate|image: {REPOSITORY}:{cluster.version}|' conf/deploy/kubernetes.yaml")
    rollout = "kubectl rollout status --timeout=10m statefulset/quorate-broker"
    with cluster.watch.safely():
        cluster.run(f"{manual.command('apply')} --warnings-as-errors; {rollout}; {manual.command('health')}")
        assert "SEND_OK" in cluster.run(f"{mqadmin} sendMessage -t Hello -p hi")
        cluster.run(f"kubectl rollout restart statefulset/quorate-broker statefulset/quorate-namesrv; {rollout}; {manual.command('health')} 300")
    assert "BODY: hi" in cluster.run(f"{mqadmin} consumeMessage -t Hello")


PROCEDURES = [
    invalid_values,
    first_sync,
    install,
    rejected_upgrades,
    rolling_update,
    gateway_on_each_node,
    resize,
    rollback_of_a_broken_pod,
    rejected_rollback,
    without_helm,
]
