"""Reduces statuses and the containers' log to what does not depend on timing, and tells whether a pod is at rest. Pure."""

import itertools
import json
import re

from ..part import Json, Scenario
from .generate import NEEDY

LISTS = {"initContainers": "initContainerStatuses", "containers": "containerStatuses", "ephemeralContainers": "ephemeralContainerStatuses"}
# A container waits for these until somebody changes something.
LASTING_REASONS = ["CreateContainerConfigError", "ErrImageNeverPull"]
# A kubelet sends 25 Events of each type for a pod. Each run of a container causes up to four normal ones.
STARTS_WITH_ALL_EVENTS_MAX = 5


def statuses(pod: Json) -> dict[str, Json]:
    return {one["name"]: one for name in LISTS.values() for one in pod["status"].get(name, [])}


def running(pod: Json) -> dict[str, Json]:
    return {name: one for name, one in statuses(pod).items() if "running" in one["state"]}


def specs(pod: Json) -> dict[str, Json]:
    return {one["name"]: one for name in LISTS for one in pod["spec"].get(name, [])}


def conditions(pod: Json) -> dict[str, Json]:
    return {one["type"]: one for one in pod["status"].get("conditions", [])}


def has_ended(pod: Json) -> bool:
    return pod["status"].get("phase") in ["Succeeded", "Failed"]


def status(pod: Json) -> Json:
    shown = {name: value for name, value in pod["status"].items() if name not in LISTS.values()}
    shown["conditions"] = {name: without(one, "type", "lastProbeTime", "lastTransitionTime") for name, one in conditions(pod).items()}
    shown["containers"] = {name: without(one, "name") for name, one in statuses(pod).items()}
    for one in shown["containers"].values():
        if "terminated" in one["state"]:
            one["lastState once it has ended"] = one.pop("lastState", None)
    if NEEDY in shown["containers"]:
        shown["containers"][NEEDY]["restartCount"] = "some"
    return shown


def without(fields: Json, *names: str) -> Json:
    return {name: value for name, value in fields.items() if name not in names}


def anonymous(observed: Json, uid: str) -> Json:
    """Replaces what is new in each run."""
    text = json.dumps(observed).replace(uid, "UID")
    text = re.sub(r"20\d\d-\d\d-\d\dT[\d:.]+Z", "TIME", text)
    text = re.sub(r"kube-api-access-\w{5}", "kube-api-access", text)
    text = re.sub(r"containerd://[0-9a-f]{64}", "ID", text)
    text = re.sub(r"10\.42\.[1-9]\d*\.\d+", "POD-IP", text)
    text = re.sub(r"10\.43\.[1-9]\d*\.\d+|10\.43\.0\.(?!10?\b)\d+", "SERVICE-IP", text)
    replaced: Json = json.loads(text)
    return replaced


def happenings(lines: list[str]) -> Json:
    """What each container went through, and in which order containers first started and first got SIGTERM.

    Main containers start and stop side by side, so they count as one in that order. Only they and sidecars stop in an order,
    and only until one of them outlasts the grace period.
    """
    entries = [line.split(" ", 1) for line in lines]
    of_each = {name: ", ".join(what for who, what in entries if who == name) for name, _ in entries}

    started = [who for who, what in entries if what == "start"]
    signalled = [who for who, what in entries if what == "term" and who.startswith(("main", "side"))]
    stubborn = [at for at, name in enumerate(signalled) if not re.search("term, (preStop, )?exit", of_each[name])]
    return {"of each": of_each, "starts": order(started), "signals": order(signalled[: stubborn[0] + 1] if stubborn else signalled)}


def order(names: list[str]) -> str:
    roles = ("main" if name.startswith(("main", "debug")) else name for name in dict.fromkeys(names))
    return " ".join(role for role, _ in itertools.groupby(roles))


def is_restarted(pod: Json, container: Json, exit_code: int) -> bool:
    name = container["name"]
    for rule in container.get("restartPolicyRules", []):
        if (exit_code in rule["exitCodes"]["values"]) == (rule["exitCodes"]["operator"] == "In"):
            return True

    policy = container.get("restartPolicy", pod["spec"]["restartPolicy"])
    if name.startswith("debug") or policy == "Never":
        return False
    return exit_code != 0 or (policy == "Always" and not name.startswith("init"))


def pending_work(pod: Json, log: list[str], failing: set[str], lacks_volume: bool) -> str | None:
    """What any kubelet still has to do for the pod, judged by its own status and by what the containers report."""
    # Its last act is a deletion without a grace period.
    if pod["metadata"].get("deletionGracePeriodSeconds"):
        return "the deletion"
    if has_ended(pod):
        has_sandbox = conditions(pod).get("PodReadyToStartContainers", {}).get("status") == "True"
        return "the last status" if running(pod) or has_sandbox else None
    if pod["status"].get("observedGeneration") != pod["metadata"]["generation"]:
        return "the new generation"
    if "activeDeadlineSeconds" in pod["spec"]:
        return "the deadline"
    if "PodResizeInProgress" in conditions(pod):
        return "the resize"
    holding = {name for name, one in conditions(pod).items() if one["status"] == "True"}
    gates = {gate["conditionType"] for gate in pod["spec"].get("readinessGates", [])}
    if {"ContainersReady", *gates} <= holding and "Ready" not in holding:
        return "its readiness"

    known = statuses(pod)
    if specs(pod).keys() - known.keys():
        return "a status"
    if lacks_volume:
        return None

    for name, container in specs(pod).items():
        if work := container_work(pod, container, known[name], [line for line in log if line.startswith(f"{name} ")], failing):
            return f"{name}: {work}"

    def has_exited(name: str, codes: range) -> bool:
        return known[name]["state"].get("terminated", {}).get("exitCode") in codes

    are_done = all(has_exited(one["name"], range(256)) for one in pod["spec"]["containers"])
    if are_done or any(has_exited(name, range(1, 256)) for name in known if name.startswith("init")):
        return "the end of its sidecars"

    states = [one["state"] for one in known.values()]
    if not any("running" in state or state.get("waiting", {}).get("reason") in LASTING_REASONS for state in states):
        return "the next container, or the end"
    return None


def container_work(pod: Json, container: Json, known: Json, log: list[str], failing: set[str]) -> str | None:
    name = container["name"]
    state = known["state"]
    if "terminated" in state:
        return "a restart" if is_restarted(pod, container, state["terminated"]["exitCode"]) else None
    if "waiting" in state:
        reason = state["waiting"].get("reason")
        is_next = reason == "PodInitializing" and (name.startswith("debug") or not is_held_back(pod, name))
        return "a start" if is_next or reason not in [*LASTING_REASONS, "PodInitializing"] else None

    # Upstream may count the init containers of a new sandbox from zero, and a crash of the needy one is not logged.
    starts = log.count(f"{name} start")
    is_counted = starts == known["restartCount"] + 1 or (starts and not re.fullmatch(r"main\d", name))
    if not is_counted or log[-1].split()[1] in ["exit", "term", "preStop"]:
        return "a status"
    if "postStart" in container.get("lifecycle", {}) and log[-1] == f"{name} start":
        return "its hook"
    if any(flag.startswith(f"{name}.") and flag.endswith(".once") for flag in failing) and f"{name}.startup" not in failing:
        return "a kill"
    if name.startswith(("init", "debug")):
        return None

    if known.get("started") and known["image"] != container["image"]:
        return "its new image"
    if "PodResizePending" not in conditions(pod) and known.get("allocatedResources") != container["resources"].get("requests"):
        return "its new size"

    is_started = f"{name}.startup" not in failing
    is_ready = is_started and (f"{name}.readiness" not in failing or "tcpSocket" in container["readinessProbe"])
    return "a probe" if (known.get("started"), known["ready"]) != (is_started, is_ready) else None


def is_held_back(pod: Json, name: str) -> bool:
    """Whether an init container before it has neither finished nor, as a sidecar, started."""
    known = statuses(pod)
    for other in itertools.takewhile(lambda other: other["name"] != name, pod["spec"].get("initContainers", [])):
        of_other = known[other["name"]]
        has_finished = of_other["state"].get("terminated", {}).get("exitCode") == 0
        if not (of_other.get("started") if other["name"].startswith("side") else has_finished):
            return True
    return False


def within_limit(found: Json, scenario: Scenario, log: list[str]) -> Json:
    """Leaves out the types of which the pod may have had more Events than a kubelet sends."""
    starts = sum(line.endswith(" start") for line in log)
    is_retried = NEEDY in specs(scenario.setup) or any(name.endswith((" Failed", " FailedMount")) for name in found)
    has_failing_probe = any(flag.endswith(("readiness", "startup")) for flag in scenario.setup["failing"])
    has_failing_probe |= any(step.get("probe") == "readiness" for step in scenario.steps)

    limited = {"Normal": is_retried or starts > STARTS_WITH_ALL_EVENTS_MAX, "Warning": has_failing_probe}
    return {name: kind for name, kind in found.items() if not limited[kind]}


def reasons(events: list[tuple[str, ...]]) -> Json:
    """The type of each reason that occurs, by container."""
    found: Json = {}
    for field_path, kind, reason, message in events:
        # Whether these occur depends on how soon the kubelet sees an exit, or probes a container that starts or stops.
        if reason == "BackOff" or (reason == "Unhealthy" and not re.search(r"probe failed: (HTTP probe.*500)?\"?$", message)):
            continue
        # Upstream's cache of sources is not filled yet, or no longer has those of a pod that ends.
        if reason in ["Failed", "FailedMount"] and re.search("failed to sync|not registered", message):
            continue
        found[f"{field_path.partition('{')[2].rstrip('}') or 'pod'} {reason}"] = kind
    return found
