"""The differences between the kubelets that are deliberate, or that upstream's older version causes."""

from typing import Any

from ..part import Accepted, Scenario
from .generate import MISSING_IMAGE
from .surroundings import SOURCES

STATUS = r"[^/]+/status"
CONTAINER = rf"{STATUS}/containers/[^/]+"
READINESS = rf"{STATUS}/conditions/(Containers)?Ready"
# For a difference after which the two pods have nothing in common.
AFTER_CREATION = "(?!0 create/).*"


def has_step(scenario: Scenario, name: str) -> bool:
    return any(name in [step["do"], step.get("meanwhile", {}).get("do")] for step in scenario.steps)


def may_stay_initializing(scenario: Scenario) -> bool:
    inits = scenario.setup["spec"].get("initContainers", [])
    is_slow = any(one["name"].startswith("init") and "stay" in one["args"] for one in inits)
    return is_slow or any(f"{one['name']}.startup" in scenario.setup["failing"] for one in inits)


def may_lack_configuration(scenario: Scenario) -> bool:
    return len(scenario.setup["sources"]) < len(SOURCES) or bool(scenario.setup["spec"]["securityContext"].get("runAsNonRoot"))


def loses_sandbox_of_pod_that_runs_once(scenario: Scenario) -> bool:
    """Otherwise its containers end with the sandbox, on both sides."""
    spec = scenario.setup["spec"]
    has_own_rules = any("restartPolicy" in one for one in spec["containers"])
    return has_step(scenario, "kill-sandbox") and spec["restartPolicy"] == "Never" and (has_own_rules or may_stay_initializing(scenario))


def loses_sandbox_of_container_that_runs_once(scenario: Scenario) -> bool:
    return has_step(scenario, "kill-sandbox") and any(one.get("restartPolicy") == "Never" for one in scenario.setup["spec"]["containers"])


def stops_container_with_success_in_dead_sandbox(scenario: Scenario) -> bool:
    """Without init containers, upstream starts it again in the same pass."""
    spec = scenario.setup["spec"]
    policies = [one.get("restartPolicy", spec["restartPolicy"]) for one in spec["containers"] if one["args"][2] in ["0", "slow"]]
    return has_step(scenario, "kill-sandbox") and "OnFailure" in policies and bool(spec["initContainers"])


def mounts_key_that_may_be_missing(scenario: Scenario) -> bool:
    spec = scenario.setup["spec"]
    mounts = [mount for one in spec.get("initContainers", []) + spec["containers"] for mount in one["volumeMounts"]]
    names = {mount["name"] for mount in mounts if mount.get("subPath") == "a"}
    return has_step(scenario, "source") and any(one["name"] in names and "'optional'" in str(one) for one in spec["volumes"])


def gives_missing_image_to_container_that_may_end(scenario: Scenario) -> bool:
    spec = scenario.setup["spec"]
    names = {step["container"] for step in scenario.steps if step.get("image") == MISSING_IMAGE}
    return any(one["name"] in names and one.get("restartPolicy", spec["restartPolicy"]) != "Always" for one in spec["containers"])


def concerns_container_that_waited_at_deadline(scenario: Scenario, ours: Any, theirs: Any) -> bool:
    """A source may be missing, the user may be forbidden, or a sidecar may not have started."""
    spec = scenario.setup["spec"]
    may_wait = has_step(scenario, "source") or spec["securityContext"].get("runAsNonRoot") or may_stay_initializing(scenario)
    # Only behind a sidecar or an init container that stays does skiff leave a container waiting that upstream ends.
    is_ended_here = theirs is None and "ContainerCreating" not in str(ours) and "PodInitializing" not in str(ours)
    is_expected = is_ended_here or ours is None and theirs == {} or "CreateContainerConfigError" in str(theirs)
    return has_step(scenario, "deadline") and bool(may_wait) and (is_expected or may_stay_initializing(scenario))


def fails_probe_of_container_with_restart_rules(scenario: Scenario) -> bool:
    names = {step["container"] for step in scenario.steps if step.get("probe") == "liveness"}
    has_rules = [one for one in scenario.setup["spec"]["containers"] if one.get("restartPolicy") == "Never" and "restartPolicyRules" in one]
    return len(scenario.setup["spec"]["containers"]) == 1 and any(one["name"] in names for one in has_rules)


ACCEPTED = [
    Accepted(
        rf"{STATUS}/(resources|allocatedResources)",
        "version: 1.36 reports them, with InPlacePodLevelResourcesVerticalScaling (kubelet_pods.go, convertStatusToAPIStatus)",
        lambda scenario, ours, theirs: theirs is None,
    ),
    Accepted(
        "events/pod ResizeStarted",
        "version: 1.36 records it (pkg/kubelet/events/resize.go)",
        lambda scenario, ours, theirs: theirs is None,
    ),
    Accepted(
        "[^/]+/containers/[^/]+/files//etc/resolv.conf",
        "A search domain that the node lists twice is listed once",
        lambda scenario, ours, theirs: ours == str(theirs).replace("dotted.test lan.test", "dotted.test"),
    ),
    Accepted(
        rf"{CONTAINER}/lastState once it has ended/terminated",
        "A container that has ended keeps its `lastState`",
        lambda scenario, ours, theirs: theirs is None,
    ),
    Accepted(
        rf"{STATUS}/podIPs?",
        "A pod that has ended keeps its `podIP`",
        lambda scenario, ours, theirs: theirs is None,
    ),
    Accepted(
        rf"{STATUS}/containers/(init|side)\d/restartCount",
        "An init container that runs again in a new sandbox counts as restarted",
        lambda scenario, ours, theirs: has_step(scenario, "kill-sandbox") and None not in (ours, theirs) and ours > theirs,
    ),
    Accepted(
        rf"{CONTAINER}/resources/limits/(cpu|memory)",
        "A container's status shows only its own limits",
        lambda scenario, ours, theirs: ours is None and "resources" in scenario.setup["spec"],
    ),
    Accepted(
        rf"{CONTAINER}/lastState/terminated",
        "A container that runs again always has a `lastState`",
        lambda scenario, ours, theirs: theirs is None,
    ),
    Accepted(
        rf"{READINESS}/reason",
        "A pod that is deleted before it has started is not ready because of `PodFailed`",
        lambda scenario, ours, theirs: (ours, theirs) == ("PodFailed", "ContainersNotReady"),
    ),
    # Any other cause of a missing message also shows in the reason.
    Accepted(
        rf"{READINESS}/message",
        "A pod that is deleted before it has started is not ready because of `PodFailed`",
        lambda scenario, ours, theirs: ours is None and str(theirs).startswith("containers with unready status"),
    ),
    # A pod that has not ended is observed only once its status has the last generation.
    Accepted(
        rf"{STATUS}/(conditions/\w+/)?observedGeneration",
        "`observedGeneration` of a pod that has ended follows its changes",
        lambda scenario, ours, theirs: None not in (ours, theirs) and ours > theirs,
    ),
    Accepted(
        r"\d resize/containers/(init|side)\d/limits",
        "A resize changes the pod's cgroup also while it initializes",
        lambda scenario, ours, theirs: theirs is None and (may_stay_initializing(scenario) or may_lack_configuration(scenario)),
    ),
    Accepted(
        rf"{STATUS}/conditions/Initialized/(status|reason|message)",
        "A pod stays `Initialized` when its sidecars stop",
        lambda scenario, ours, theirs: ours in ["True", None]
        and "'side" in str(scenario.setup)
        and theirs not in ["True", None, "PodCompleted"],
    ),
    Accepted(
        r"events/\w+ Killing",
        "`Killing` is also recorded for a pod that was deleted while the kubelet was down",
        lambda scenario, ours, theirs: theirs is None and {"do": "delete"} in [step.get("meanwhile") for step in scenario.steps],
    ),
    Accepted(
        rf"(?=\d (deadline|evict|delete)/){CONTAINER}/(state/(waiting(/\w+)?|terminated)|lastState( once it has ended)?)",
        "In a pod that is past its deadline, no container keeps its reason for waiting",
        concerns_container_that_waited_at_deadline,
    ),
    Accepted(
        rf"(?=\d (deadline|evict|delete)/){CONTAINER}/(state/terminated/\w+|lastState once it has ended/terminated)",
        "In a pod that is past its deadline, no container keeps its reason for waiting",
        lambda scenario, ours, theirs: (
            has_step(scenario, "deadline")
            and any(step.get("version", 0) is None for step in scenario.steps)
            and (ours is None or theirs in [None, 137, "ContainerStatusUnknown"])
        ),
    ),
    Accepted(
        r"\d debug/containers/\w+/files",
        "A token that only the pod's one user may read becomes readable at once",
        lambda scenario, ours, theirs: theirs is None and any(path.endswith("/token") for path in ours),
    ),
    Accepted(
        AFTER_CREATION,
        "A container that a probe stops and its own rule restarts keeps its sandbox",
        lambda scenario, ours, theirs: fails_probe_of_container_with_restart_rules(scenario),
    ),
    Accepted(
        AFTER_CREATION,
        "A container that was stopped for a new image waits until that image is there",
        lambda scenario, ours, theirs: gives_missing_image_to_container_that_may_end(scenario),
    ),
    Accepted(
        AFTER_CREATION,
        "A `subPath` into an optional source follows its key",
        lambda scenario, ours, theirs: mounts_key_that_may_be_missing(scenario),
    ),
    Accepted(
        AFTER_CREATION,
        "A container that is stopped because its sandbox has died runs again",
        lambda scenario, ours, theirs: stops_container_with_success_in_dead_sandbox(scenario),
    ),
    Accepted(
        AFTER_CREATION,
        "A `Never` pod whose sandbox dies between a completed init container and its last start fails",
        lambda scenario, ours, theirs: loses_sandbox_of_pod_that_runs_once(scenario),
    ),
    Accepted(
        AFTER_CREATION,
        "A container's own `restartPolicy: Never` also holds in a new sandbox",
        lambda scenario, ours, theirs: loses_sandbox_of_container_that_runs_once(scenario),
    ),
]
