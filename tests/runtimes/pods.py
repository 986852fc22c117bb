"""Watches the pods of a cluster for what no procedure may cause."""

import json
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from harness.kubernetes import Kubernetes, Object, is_ready


def stateful_set(pod: Object) -> str | None:
    return next((owner["name"] for owner in pod["metadata"].get("ownerReferences", []) if owner["kind"] == "StatefulSet"), None)


def serves(pod: Object) -> bool:
    return is_ready(pod) and "deletionTimestamp" not in pod["metadata"]


def restarts(pod: Object) -> int:
    return sum(container["restartCount"] for container in pod["status"].get("containerStatuses", []))


class Watch:
    def __init__(self, cluster: Kubernetes) -> None:
        self.pods: dict[str, Object] = {}
        self.problems: list[str] = []
        script = "kubectl get pods --watch --output-watch-events -o json | jq --compact-output --unbuffered ."
        self.process = subprocess.Popen(cluster.control.wrap(script), stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
        threading.Thread(target=self.read, daemon=True).start()

    def read(self) -> None:
        for event in map(json.loads, self.process.stdout):
            pod, name = event["object"], event["object"]["metadata"]["name"]
            old = self.pods.get(name)
            if old and stateful_set(pod) and serves(old) and "deletionTimestamp" in pod["metadata"]:
                if down := [peer for peer, other in self.pods.items() if stateful_set(other) == stateful_set(pod) and not serves(other)]:
                    self.problems.append(f"{name} was deleted while {down} did not serve")
            if old and pod["spec"]["restartPolicy"] == "Always" and restarts(pod) > restarts(old):
                self.problems.append(f"{name} was restarted: {pod['status']['containerStatuses'][0]['lastState']}")
            self.pods[name] = pod

    @contextmanager
    def safely(self, broken: str = "") -> Iterator[None]:
        """Meanwhile, no server but `broken` may exit, and no serving member may be deleted while its group lacks another one."""
        self.pods = {name: pod for name, pod in self.pods.items() if "deletionTimestamp" not in pod["metadata"]}
        self.problems.clear()
        yield
        assert self.process.poll() is None, "the watch has ended"
        problems = [problem for problem in self.problems if not problem.startswith(f"{broken} was restarted")]
        assert not problems, problems
