"""The steps of a scenario: what its user, its scheduler and its kubelet do. A step without a fitting object does nothing."""

import copy
import time
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any

from ..api import STRATEGIC_PATCH, Api
from ..cluster import wait_until
from ..part import Json, Scenario
from .observe import GROUPS, SCENARIO, View, condition, is_active, is_deleting, is_terminal, node_of, version_of

SHARED_NODE = "shared"
LEASES = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
# skiff's longest grace period for a node, so that no scenario needs a heartbeat.
LEASE_SECS = 1200
WAIT_SECS_MAX = 120
# All pods are ready since the same time, or else the order of their deletion would depend on the speed of the play.
BEGAN = time.time()


def timestamp(seconds: float | None = None) -> str:
    return f"{datetime.fromtimestamp(seconds or time.time(), UTC):%Y-%m-%dT%H:%M:%SZ}"


def yearly_schedule(months_ago: int) -> str:
    return f"0 12 1 {(datetime.now(UTC).month - 1 - months_ago) % 12 + 1} *"


def create_node(api: Api, name: str, labels: Json) -> None:
    ready = {"type": "Ready", "status": "True", "lastHeartbeatTime": timestamp(), "lastTransitionTime": timestamp()}
    api.call("POST", LEASES, {"metadata": {"name": name}, "spec": lease_spec()})
    api.call("POST", "/api/v1/nodes", {"metadata": {"name": name, "labels": labels}, "status": {"conditions": [ready]}})
    # Admission has tainted it as not ready.
    api.call("PATCH", f"/api/v1/nodes/{name}", {"spec": {"taints": None}})


def lease_spec() -> Json:
    return {"leaseDurationSeconds": LEASE_SECS, "renewTime": timestamp().replace("Z", ".000000Z")}


class Actor:
    def __init__(self, api: Api, view: View, scenario: Scenario) -> None:
        self.api = api
        self.view = view
        self.name = scenario.name
        self.setup = scenario.setup
        self.resource = scenario.setup["kind"].lower() + "s"
        self.nodes_added = 0
        # The error codes of the user's requests.
        self.refusals: list[int] = []

    def path(self, resource: str, name: str = "") -> str:
        return f"{GROUPS.get(resource, '/api/v1')}/namespaces/{self.name}/{resource}/{name}".rstrip("/")

    def send(self, method: str, path: str, body: Any = None, headers: Json | None = None) -> None:
        status = self.api.request(method, path, body, headers).status
        # A controller may be faster than the script, and have deleted the object.
        if status >= 300 and status != 404:
            self.refusals.append(status)

    def workload(self) -> Json | None:
        return self.view.mirror.get(self.name, self.resource, "w")

    def begin(self) -> None:
        self.api.call("PATCH", f"{LEASES}/{SHARED_NODE}", {"spec": lease_spec()})
        self.api.call("POST", "/api/v1/namespaces", {"metadata": {"name": self.name}})
        for _ in range(self.setup.get("nodes", 0)):
            self.add_node()
        wait_until(lambda: self.view.items("serviceaccounts"), WAIT_SECS_MAX)

        spec = copy.deepcopy(self.setup["spec"])
        pod_spec = spec.get("jobTemplate", {"spec": spec})["spec"]["template"]["spec"]
        pod_spec["automountServiceAccountToken"] = False
        if self.resource == "daemonsets":
            pod_spec["nodeSelector"] = {SCENARIO: self.name, "selected": "yes"}
        else:
            pod_spec["nodeName"] = SHARED_NODE
        if self.resource == "cronjobs":
            spec["schedule"] = yearly_schedule(11)
        self.send("POST", self.path(self.resource), {"metadata": {"name": "w"}, "spec": spec})

    def remove_workload(self) -> None:
        self.send("DELETE", self.path(self.resource, "w"))

    def remove_nodes(self) -> None:
        """With their pods."""
        for pod in self.view.items("pods"):
            self.remove(pod)
        for node in self.view.items("nodes"):
            self.send("DELETE", f"/api/v1/nodes/{node['metadata']['name']}")

    def take(self, step: Json) -> None:
        name = step["do"].replace("-", "_")
        arguments = {key: value for key, value in step.items() if key != "do"}
        if name not in POD_ACTIONS:
            getattr(self, name)(**arguments)
        elif pods := sorted(filter(is_active, self.view.items("pods")), key=self.view.sort_key):
            POD_ACTIONS[name](self, pods[arguments.pop("pick") % len(pods)], **arguments)

    # The user.

    def patch(self, spec: Json) -> None:
        self.send("PATCH", self.path(self.resource, "w"), {"spec": spec})

    def update(self, version: int) -> None:
        self.patch({"template": {"spec": {"containers": [{"name": "c", "image": f"v{version}"}]}}})

    def touch(self) -> None:
        """Has the workload reconciled, where upstream would wait for its next resync."""
        self.view.mirror.wait_until_quiet(self.name, 1.5, WAIT_SECS_MAX)
        self.send("PATCH", self.path(self.resource, "w"), {"metadata": {"labels": {"touched": str(time.monotonic_ns())}}})

    def delete(self, propagation: str) -> None:
        self.send("DELETE", self.path(self.resource, "w"), {"propagationPolicy": propagation})

    def recreate(self) -> None:
        """The new workload adopts what the old one has orphaned."""
        # A terminating pod is not adopted, and upstream notices only by chance when its name is free.
        if self.resource == "statefulsets" and any(map(is_deleting, self.view.items("pods"))):
            return
        if workload := self.workload():
            self.delete("Orphan")
            wait_until(lambda: not self.workload(), WAIT_SECS_MAX)
            # Whether a pod still has the old Job's finalizer would be a race.
            wait_until(lambda: "job-tracking" not in str(self.view.state()["pods"]), WAIT_SECS_MAX)
            # Upstream cannot finish a Job that has never been resumed.
            spec = {field: value for field, value in workload["spec"].items() if field != "suspend"}
            self.send("POST", self.path(self.resource), {"metadata": {"name": "w"}, "spec": spec})

    def time_out(self) -> None:
        self.patch({"minReadySeconds": 0, "progressDeadlineSeconds": 1})
        self.view.mirror.wait_until_quiet(self.name, 3, WAIT_SECS_MAX)

    def stray(self) -> None:
        spec = {"nodeName": SHARED_NODE, "automountServiceAccountToken": False, "containers": [{"name": "c", "image": "v0"}]}
        self.send("POST", self.path("pods"), {"metadata": {"generateName": "w-", "labels": {"app": "w"}}, "spec": spec})

    def quota(self) -> None:
        """Refuses all further pods, with a message that does not depend on their number."""
        self.send("POST", self.path("resourcequotas"), {"metadata": {"name": "q"}, "spec": {"hard": {"requests.cpu": "1"}}})
        wait_until(lambda: self.api.call("GET", self.path("resourcequotas", "q"))["status"].get("used"), WAIT_SECS_MAX, 0.5)

    def due(self, months_ago: int) -> None:
        """Moves the yearly schedule to a later month that has passed, so that no scenario waits for a minute to begin."""
        self.patch({"schedule": yearly_schedule(months_ago)})
        if "lastScheduleTime" not in (self.workload() or {}).get("status", {}):
            now = datetime.now(UTC)
            self.send("PATCH", self.path("cronjobs", "w/status"), {"status": {"lastScheduleTime": f"{now.year - 1}-{now:%m}-15T00:00:00Z"}})
        else:
            # Not both: upstream loses track of a Job if the status that names it meets a conflict.
            self.touch()

    def start_job(self) -> None:
        """As `kubectl create job --from`."""
        if cron := self.workload():
            owner = {"apiVersion": "batch/v1", "kind": "CronJob", "name": "w", "uid": cron["metadata"]["uid"], "controller": True}
            job = {"metadata": {"name": "manual", "ownerReferences": [owner]}, "spec": cron["spec"]["jobTemplate"]["spec"]}
            self.send("POST", self.path("jobs"), job)

    def delete_job(self, pick: int) -> None:
        if names := sorted((job["metadata"]["name"] for job in self.view.items("jobs")), key=lambda name: self.view.alias("jobs", name)):
            self.send("DELETE", self.path("jobs", names[pick % len(names)]), {"propagationPolicy": "Background"})

    def add_node(self) -> None:
        self.nodes_added += 1
        create_node(self.api, f"{self.name}-{self.nodes_added}", {SCENARIO: self.name, "selected": "yes", "state": "plain"})

    def pick_node(self, pick: int) -> str:
        names = sorted((node["metadata"]["name"] for node in self.view.items("nodes")), key=self.view.describe_node)
        return f"/api/v1/nodes/{names[pick % len(names)]}"

    def node(self, pick: int, to: str) -> None:
        taints = [{"key": "taint", "effect": "NoSchedule"}] if to == "tainted" else None
        labels = {"state": to, "selected": "no" if to == "other" else "yes"}
        self.send("PATCH", self.pick_node(pick), {"metadata": {"labels": labels}, "spec": {"taints": taints}})
        self.touch()

    def delete_node(self, pick: int) -> None:
        self.send("DELETE", self.pick_node(pick))
        self.touch()

    def edit_pod(self, pod: Json, **metadata: Any) -> None:
        self.send("PATCH", self.path("pods", pod["metadata"]["name"]), {"metadata": metadata})

    def delete_pod(self, pod: Json) -> None:
        self.send("DELETE", self.path("pods", pod["metadata"]["name"]))

    # The scheduler and the kubelet.

    def run(self, is_fresh: bool = False) -> bool:
        """Starts and stops the pods that wait for it. Returns whether there were any."""
        pods = sorted(self.view.items("pods"), key=self.view.sort_key)
        stopping = [pod for pod in pods if is_deleting(pod) and pod["metadata"]["deletionGracePeriodSeconds"] > 0]
        since = timestamp(BEGAN if is_fresh else BEGAN - 86400)
        starting = [pod for pod in pods if is_active(pod) and (condition(pod, "Ready") or {}).get("lastTransitionTime", "z") > since]

        # A rollout reacts to each pod. If that can delete another one of this round, the result would be a race.
        if self.resource == "deployments" and (deployment := self.workload()):
            wanted = version_of(deployment["spec"]["template"]["spec"])
            starting = [pod for pod in starting if version_of(pod["spec"]) != wanted][:1] or starting

        for pod in starting:
            self.start(pod, since)
        for pod in stopping:
            if not is_terminal(pod):
                self.exit(pod, 143)
            self.remove(pod)
        return bool(starting or stopping)

    def remove(self, pod: Json) -> None:
        options = {"gracePeriodSeconds": 0, "preconditions": {"uid": pod["metadata"]["uid"]}}
        self.api.request("DELETE", self.path("pods", pod["metadata"]["name"]), options)

    def report(self, pod: Json, **status: Any) -> None:
        name = pod["metadata"]["name"]
        if "nodeName" not in pod["spec"]:
            self.api.request("POST", self.path("pods", f"{name}/binding"), {"metadata": {"name": name}, "target": {"name": node_of(pod)}})
        patch = {"metadata": {"uid": pod["metadata"]["uid"]}, "status": status}
        self.api.request("PATCH", self.path("pods", f"{name}/status"), patch, {"Content-Type": STRATEGIC_PATCH})

    def start(self, pod: Json, since: str | None = None) -> None:
        ready = {"type": "Ready", "status": "True", "lastTransitionTime": since or timestamp(BEGAN - 86400)}
        self.report(pod, phase="Running", conditions=[ready])

    def unready(self, pod: Json) -> None:
        self.report(pod, phase="Running", conditions=[{"type": "Ready", "status": "False", "lastTransitionTime": timestamp()}])

    def restart(self, pod: Json) -> None:
        self.report(pod, containerStatuses=[container_status(pod, {"running": {"startedAt": timestamp()}}, more_restarts=1)])

    def exit(self, pod: Json, code: int = 1, conditions: list[Json] | None = None) -> None:
        state = {"terminated": {"exitCode": code, "startedAt": timestamp(), "finishedAt": timestamp()}}
        conditions = [{"type": "Ready", "status": "False", "lastTransitionTime": timestamp()}, *(conditions or [])]
        self.report(pod, phase="Failed" if code else "Succeeded", conditions=conditions, containerStatuses=[container_status(pod, state)])

    def hold(self, pod: Json) -> None:
        """Leaves a pod that has stopped, and that a finalizer keeps."""
        self.edit_pod(pod, finalizers=["example.com/hold"])
        self.exit(pod, 0)


def container_status(pod: Json, state: Json, more_restarts: int = 0) -> Json:
    restarts = sum(status["restartCount"] for status in pod["status"].get("containerStatuses", [])) + more_restarts
    return {"name": "c", "image": "i", "imageID": "", "ready": False, "restartCount": restarts, "state": state}


POD_ACTIONS: dict[str, Callable[..., None]] = {
    "start": Actor.start,
    "unready": Actor.unready,
    "restart": Actor.restart,
    "fail": Actor.exit,
    "succeed": lambda actor, pod: actor.exit(pod, 0),
    "disrupt": lambda actor, pod: actor.exit(pod, 137, [{"type": "DisruptionTarget", "status": "True"}]),
    "hold": Actor.hold,
    "delete_pod": Actor.delete_pod,
    "relabel": lambda actor, pod: actor.edit_pod(pod, labels={"app": "other"}),
    "cheapen": lambda actor, pod: actor.edit_pod(pod, annotations={"controller.kubernetes.io/pod-deletion-cost": "-1"}),
}
