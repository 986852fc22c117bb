"""A Kubernetes cluster on an isolated site, with kubelets, containerd, kube-proxy and CoreDNS."""

import json
import secrets
import subprocess
from pathlib import Path
from typing import Any

from .runtimes import Machine, Site, export
from .servers import wait_for

Object = dict[str, Any]
REPOSITORY = "registry.example.com/quorate"
# The nodes have the images already. Each reports this machine's CPUs, and all share its disk.
SMALL_NODES = {
    "image": {"repository": REPOSITORY, "pullPolicy": "Never"},
    "broker": {"config": {"mappedFileSizeCommitLog": 32 << 20}, "resources": {"requests": {"cpu": "250m", "memory": "512Mi"}}},
}


def version_of(executable: Path) -> str:
    return subprocess.check_output([executable, "--version"], text=True).split()[1]


def is_ready(pod: Object) -> bool:
    return any((condition["type"], condition["status"]) == ("Ready", "True") for condition in pod["status"].get("conditions", []))


class Kubernetes:
    """`control` is also the administration machine. It has mqadmin, and works in a copy of the deployment files."""

    def __init__(self, site: Site, nodes: int, executable: Path, releases: dict[str, Path] | None = None) -> None:
        """`releases` maps commits to their executables. Their images are built too, and their files are in /share/COMMIT."""
        self.site, self.version = site, version_of(executable)
        self.control = Machine(site, "control", 10, "control", "/share/current")
        self.build_images({"": executable, **(releases or {})})
        (site.share / "bin").mkdir()
        (site.share / "bin/mqadmin").symlink_to("../current/build/src/quorate")
        self.control.await_boot()
        self.nodes = {f"node{number}": Machine(site, f"node{number}", 10 + number, "node") for number in range(1, nodes + 1)}
        for node in self.nodes.values():
            node.await_boot()
        wait_for("the nodes", lambda: sum(map(is_ready, self.get("nodes"))) == nodes, 600)
        # Helm merges the values, so that this module needs no YAML library.
        (site.share / "merge/templates").mkdir(parents=True)
        (site.share / "merge/Chart.yaml").write_text("{apiVersion: v2, name: merge, version: 1.0.0}")
        (site.share / "merge/templates/values.yaml").write_text("{{ toYaml .Values }}")

    def build_images(self, executables: dict[str, Path]) -> None:
        builder, images = Machine(self.site, "builder", 20, "docker"), []
        builder.await_boot()
        for commit, executable in executables.items():
            name = commit or "current"
            images.append(f"{REPOSITORY}:{version_of(executable)}")
            builder.run(f"cd /share/{name}; docker build {export(self.site, name, executable, commit)} -f conf/deploy/Dockerfile -t {images[-1]} .")
        builder.run(f"mkdir /share/images; docker save -o /share/images/all.tar localhost/pause:1 {' '.join(images)}")
        builder.power_off()

    def run(self, script: str, text: str = "") -> str:
        return self.control.run(script, text)

    def get(self, what: str) -> list[Object]:
        found = json.loads(self.run(f"kubectl get {what} -o json"))
        objects: list[Object] = found.get("items", [found])
        return objects

    def pods(self, server: str) -> list[Object]:
        """Returns the pods of a StatefulSet or of the gateway, in the order of their names."""
        return self.get(f"pods -l quorate/server={server}")

    def set_values(self, *changes: str | Object) -> None:
        """Edits values.yaml."""
        for change in changes:
            self.run("touch values.yaml; helm template /share/merge -f values.yaml -f - | tail -n +3 > edited; mv edited values.yaml",
                     change if isinstance(change, str) else json.dumps(change))

    def application(self, node: str) -> list[str]:
        """Starts a pod. Returns the prefix of a command that runs this machine's programs in that pod's network."""
        command = ["sleep", f"86400.{secrets.randbelow(10**9)}"]
        context = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}, "runAsNonRoot": True,
                   "seccompProfile": {"type": "RuntimeDefault"}}
        container = {"name": "application", "image": f"{REPOSITORY}:{self.version}", "imagePullPolicy": "Never", "command": command,
                     "securityContext": context}
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "application"}, "spec": {"nodeName": node, "containers": [container]}}
        self.run("kubectl create -f -; kubectl wait --for=condition=Ready --timeout=5m pod/application", json.dumps(pod))
        return self.site.enter(self.site.find(" ".join(command)))
