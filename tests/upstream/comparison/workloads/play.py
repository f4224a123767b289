"""Plays many scenarios at once in one cluster, each in its own namespace, and observes each after every step."""

import itertools
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

from ..api import Api
from ..cluster import Options, start_cluster, wait_until
from ..mirror import Mirror
from ..part import STUCK, Json, Scenario, Side
from .actions import SHARED_NODE, Actor, create_node
from .observe import GROUPS, SCENARIO, TRACKING, WORKLOADS, View, condition, is_active, is_deleting, seconds_of, shape_of

SCENARIOS_AT_ONCE = 70
QUIET_SECS = 1.2
# Upstream's Job controller collects the changes of pods for a second.
JOB_QUIET_SECS = 2.2
SETTLE_SECS_MAX = 60
CATCH_UP_SECS_MAX = 15
JOB_BACKOFF_SECS = 10
FINISH_ROUNDS_MAX = 10
# On by default from 1.35.
GATES = "feature-gates=DeploymentReplicaSetTerminatingReplicas=true"
WORKERS = ["deployment", "replicaset", "rc", "statefulset", "daemonset", "job", "cron-job"]


def play(side: Side, scenarios: list[Scenario], folder: Path) -> dict[str, Json]:
    # For the CronJobs that name no time zone.
    os.environ["TZ"] = "Asia/Tokyo"
    arguments = [f"--{GATES}", "--node-monitor-grace-period=1h", *(f"--concurrent-{name}-syncs=20" for name in WORKERS)]
    cluster = start_cluster(side, folder, Options(api_flags=[GATES] * side.is_upstream, controller_arguments=arguments))
    create_node(cluster.api, SHARED_NODE, {})

    collections = [f"{group}/{resource}" for resource, group in GROUPS.items()]
    mirror = Mirror(cluster.api, [*collections, "/api/v1/nodes", "/api/v1/events", "/api/v1/serviceaccounts"], scope_of)
    lag = Lag(cluster.api, mirror)
    plays = {scenario.name: Play(cluster.api, View(mirror, scenario.name), scenario, lag) for scenario in scenarios}

    def on_change(resource: str, kind: str, item: Json) -> None:
        if resource == "pods" and scope_of(item) in plays:
            plays[scope_of(item)].note(kind, item)

    mirror.listeners.append(on_change)
    with ThreadPoolExecutor(SCENARIOS_AT_ONCE) as pool:
        observations = dict(zip(plays, pool.map(Play.run, plays.values()), strict=True))

    # Events are written one at a time, and can be far behind.
    time.sleep(1 + 3 * lag.secs())
    for name, observation in observations.items():
        observation["events"] = observation.get("events", {}) | plays[name].view.event_reasons()
    cluster.check()
    return observations


def scope_of(item: Json) -> str:
    """A controller that is refused again and again is quiet, although it records Events."""
    metadata = item["metadata"]
    scope = str(metadata.get("namespace") or metadata.get("labels", {}).get(SCENARIO, ""))
    return f"{scope}/events" if "involvedObject" in item else scope


class Lag:
    """Measures how long a controller takes to answer a change. On a busy machine, silence must last longer to mean anything."""

    def __init__(self, api: Api, mirror: Mirror) -> None:
        self.api = api
        self.mirror = mirror
        self.recent_secs = [0.0]
        self.asked_at: float | None = None

        spec = {"replicas": 0, "template": {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}}}
        self.path = "/api/v1/namespaces/default/replicationcontrollers"
        api.call("POST", self.path, {"metadata": {"name": "lag"}, "spec": spec})
        self.measure(0)
        self.recent_secs = [0.0]
        threading.Thread(target=self.follow, daemon=True).start()

    def secs(self) -> float:
        return max(*self.recent_secs, time.monotonic() - (self.asked_at or time.monotonic()))

    def follow(self) -> None:
        for number in itertools.count(1):
            self.measure(number)
            time.sleep(0.5)

    def measure(self, number: int) -> None:
        def has_answered() -> bool:
            item = self.mirror.get("default", "replicationcontrollers", "lag") or {}
            return bool(item.get("status", {}).get("observedGeneration") == generation)

        self.asked_at = began = time.monotonic()
        generation = self.api.call("PATCH", f"{self.path}/lag", {"spec": {"minReadySeconds": number}})["metadata"]["generation"]
        wait_until(has_answered, SETTLE_SECS_MAX, 0.05)
        self.recent_secs = [*self.recent_secs[-5:], time.monotonic() - began]
        self.asked_at = None


@dataclass
class Pods:
    """What has happened to a scenario's pods, from their watch."""

    created: list[Json] = field(default_factory=list)
    # By UID: when a pod of a Job was last seen to fail, or to be deleted before it was counted.
    failed_at: dict[str, float] = field(default_factory=dict)
    failed_states: set[tuple[str, bool, str]] = field(default_factory=set)


class Play:
    def __init__(self, api: Api, view: View, scenario: Scenario, lag: Lag) -> None:
        self.view = view
        self.scenario = scenario
        self.lag = lag
        self.actor = Actor(api, view, scenario)
        self.pods = Pods()
        self.is_job = scenario.setup["kind"] == "Job"

    def note(self, kind: str, pod: Json) -> None:
        if kind == "ADDED":
            self.pods.created.append(pod)

        uid, phase = pod["metadata"]["uid"], pod["status"]["phase"]
        state = (uid, is_deleting(pod), phase)
        has_failed = phase == "Failed" or (is_deleting(pod) and phase != "Succeeded")
        if has_failed and TRACKING in pod["metadata"].get("finalizers", []) and state not in self.pods.failed_states:
            self.pods.failed_states.add(state)
            self.pods.failed_at[uid] = time.time()

    def run(self) -> Json:
        self.actor.begin()
        observation = {"0 create": self.observe(time.time())}
        if not self.actor.workload():
            observation["0 create"][STUCK] = "the workload"
        if self.pods.created:
            observation["pod"] = shape_of(self.pods.created[0])

        for number, step in enumerate(self.scenario.steps, 1):
            if step["do"] == "finish":
                for round_number in range(FINISH_ROUNDS_MAX):
                    began = time.time()
                    if not self.actor.run():
                        break
                    observation[f"{number}.{round_number} run"] = self.observe(began)
            else:
                began = time.time()
                self.actor.take(step)
                observation[f"{number} {step['do']}"] = self.observe(began)

        observation["events"] = self.view.event_reasons()
        if self.scenario.setup["kind"] == "DaemonSet":
            self.clean_up()
        return observation

    def clean_up(self) -> None:
        """Every DaemonSet looks at every node. The set goes first, or the loss of its pods and nodes would add Events."""
        self.actor.remove_workload()
        self.settle()
        self.actor.remove_nodes()

    def observe(self, began: float) -> Json:
        is_quiet = self.settle()
        if self.is_job and self.wait_for_backoff():
            is_quiet = self.settle()

        state = self.view.state()
        if self.is_job and max(self.pods.failed_at.values(), default=0) > began:
            ages_secs = (seconds_of(pod["metadata"]["creationTimestamp"]) + 1 - began for pod in self.pods.created)
            state["pods created during the back-off"] = sum(0 < secs < JOB_BACKOFF_SECS - 1 for secs in ages_secs) or None
        if not is_quiet:
            state[STUCK] = "the controllers to rest"
        state["refusals"] = self.actor.refusals
        self.actor.refusals = []
        return state

    def settle(self) -> bool:
        base_secs = JOB_QUIET_SECS if self.scenario.setup["kind"] in ("Job", "CronJob") else QUIET_SECS
        began = time.monotonic()
        while (now := time.monotonic()) < began + SETTLE_SECS_MAX:
            silent_secs = now - max(began, self.view.mirror.changed_at[self.scenario.name])
            # A controller that never catches up shows in the observation.
            if silent_secs > base_secs + 3 * self.lag.secs() and (silent_secs > CATCH_UP_SECS_MAX or self.has_caught_up()):
                return True
            time.sleep(0.3)
        return False

    def has_caught_up(self) -> bool:
        """False if the objects show that a controller has work left."""
        for resource in WORKLOADS[:5]:
            for item in self.view.items(resource):
                if not is_deleting(item) and item["status"].get("observedGeneration") != item["metadata"]["generation"]:
                    return False
        return not any(job["status"].get("uncountedTerminatedPods", True) for job in self.view.items("jobs"))

    def wait_for_backoff(self) -> bool:
        """Returns whether there was one. Each failure may have doubled it."""
        failed_at = list(self.pods.failed_at.values())
        until = max(failed_at, default=0) + JOB_BACKOFF_SECS * 2 ** min(len(failed_at) - 1, 2) + 1

        def may_create() -> bool:
            job = self.actor.workload()
            is_over = not job or is_deleting(job) or condition(job, "FailureTarget") or condition(job, "SuccessCriteriaMet")
            active = sum(map(is_active, self.view.items("pods")))
            return bool(job and not is_over and not job["spec"]["suspend"] and active < job["spec"]["parallelism"])

        had_to_wait = time.time() < until and may_create()
        wait_until(lambda: time.time() >= until or not may_create(), SETTLE_SECS_MAX, 0.5)
        return had_to_wait
