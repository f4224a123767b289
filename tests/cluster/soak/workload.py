"""What users do during the faults."""

import contextlib
import itertools
import random
import threading
import time
from pathlib import Path

from api import APPS, CORE, JOBS, Api, name_of
from cluster import Cluster
from host import SWITCH_IPV4, SWITCH_IPV6
from system import FAILURES, read, require


def delete_brief_namespaces(api: Api) -> bool:
    for namespace in api.items("/api/v1/namespaces?labelSelector=brief&fieldSelector=status.phase=Active"):
        api.call("DELETE", f"/api/v1/namespaces/{name_of(namespace)}")
    return True


class Workload:
    def __init__(self, cluster: Cluster, seed: int) -> None:
        self.cluster = cluster
        self.api = cluster.api
        self.random = random.Random(seed)
        self.numbers = itertools.count(1)
        self.is_active = threading.Event()

    def start(self) -> None:
        switch = f"{SWITCH_IPV4} {SWITCH_IPV6}" if self.cluster.topology.dual_stack else SWITCH_IPV4
        manifest = read(Path(__file__).with_name("workload.yaml")).replace("LEDGER", str(self.cluster.ledger)).replace("SWITCH", switch)
        self.cluster.kubectl("create", "-f", "-", stdin=manifest)
        self.cluster.repeat(4, lambda: self.change(1))

    def resume(self) -> None:
        # The back-off for evicted daemon pods would add up over the rounds, to five minutes. A changed spec starts it anew.
        patch = {"spec": {"revisionHistoryLimit": next(self.numbers)}}
        require("a change of the DaemonSet", lambda: self.api.call("PATCH", f"{APPS}/daemonsets/jailed", patch))
        self.is_active.set()

    def burst(self) -> None:
        """Starts something for the next fault to interrupt."""
        self.cluster.spawn(lambda: self.change(4))

    def change(self, count: int) -> None:
        changes = [self.roll_out, self.edit_page, self.run_job, self.replace_namespace, self.delete_pod]
        with contextlib.suppress(*FAILURES):
            for change in self.random.sample(changes, count):
                if self.is_active.is_set():
                    change()

    def roll_out(self) -> None:
        template = {"metadata": {"annotations": {"roll": str(next(self.numbers))}}}
        self.api.call("PATCH", f"{APPS}/deployments/web", {"spec": {"template": template}})

    def edit_page(self) -> None:
        self.api.call("PATCH", f"{CORE}/configmaps/page", {"data": {"index.html": str(next(self.numbers))}})

    def delete_pod(self) -> None:
        if pods := self.api.items(f"{CORE}/pods?labelSelector=app+in+(db,jailed)"):
            self.api.call("DELETE", f"{CORE}/pods/{name_of(self.random.choice(pods))}")

    def run_job(self) -> None:
        policy = self.random.choice(["Never", "OnFailure"])
        fields = {"UID": "metadata.uid", "NODE": "spec.nodeName"}
        container = {
            "name": "c",
            "image": "busybox:lab",
            "command": ["sh", "-c", f'date "+$NODE %T $HOSTNAME" >>/ledger/job-{policy}-$UID; sleep {self.random.choice([0, 4])}'],
            "env": [{"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}} for name, path in fields.items()],
            "volumeMounts": [{"name": "ledger", "mountPath": "/ledger"}],
        }
        volume = {"name": "ledger", "hostPath": {"path": str(self.cluster.ledger)}}
        pod = {"restartPolicy": policy, "containers": [container], "volumes": [volume]}
        spec = {"ttlSecondsAfterFinished": 240, "backoffLimit": 100, "template": {"spec": pod}}
        self.api.call("POST", JOBS, {"metadata": {"name": f"job{next(self.numbers)}"}, "spec": spec})

    def replace_namespace(self) -> None:
        delete_brief_namespaces(self.api)
        name = f"ns{next(self.numbers)}"
        self.api.call("POST", "/api/v1/namespaces", {"metadata": {"name": name, "labels": {"brief": ""}}})

        mount = {"name": "v", "mountPath": "/v"}
        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
        pod = {
            "terminationGracePeriodSeconds": 1,
            "containers": [{"name": "c", "image": "busybox:lab", "command": ["sleep", "1d"], "volumeMounts": [mount]}],
            "volumes": [{"name": "v", "ephemeral": {"volumeClaimTemplate": {"spec": claim}}}],
        }
        time.sleep(0.3)  # for the service account
        self.api.call("POST", f"/api/v1/namespaces/{name}/pods", {"metadata": {"name": "p"}, "spec": pod})
