"""The deliberate differences. Most name their cases, so that no new difference hides behind an old reason."""

from pathlib import Path
from typing import Any

from ..part import Accepted, Scenario
from . import files

NAMED = "A field without effect is named in a warning"
STARTED = "A file with which a release started keeps starting"
UNAMBIGUOUS = "A harmless value that Kubernetes refuses is taken as written"
MEANINGLESS = "A value that cannot work is refused"
SMALL_DISKS = "Default eviction thresholds of disks are 5 %"
SIZED = "Reserved memory, the memory threshold and"
SHUTDOWN = "Graceful shutdown is on by default"


def verdicts(ours: str, theirs: str, reason: str, prefix: str, names: str) -> Accepted:
    """The cases with these verdicts. A side that refuses a file has no effect to compare."""

    def when(scenario: Scenario, our_value: Any, their_value: Any) -> bool:
        is_named = scenario.name in [f"{prefix}-{name}" for name in names.split()]
        lacks_effect = files.REFUSED in (ours, theirs) and None in (our_value, their_value)
        return is_named and ((our_value, their_value) == (ours, theirs) or lacks_effect)

    return Accepted("file|effect", reason, when)


def only_warns(prefix: str, names: str) -> Accepted:
    return verdicts(files.WARNED, files.REFUSED, STARTED, prefix, names)


def also_warns(prefix: str, names: str) -> Accepted:
    return verdicts(files.WARNED, files.ACCEPTED, NAMED, prefix, names)


def accepts(prefix: str, names: str, reason: str = UNAMBIGUOUS) -> Accepted:
    return verdicts(files.ACCEPTED, files.REFUSED, reason, prefix, names)


def refuses(prefix: str, names: str, reason: str = MEANINGLESS) -> Accepted:
    return verdicts(files.REFUSED, files.ACCEPTED, reason, prefix, names)


def values(path: str, reason: str, *pairs: tuple[Any, Any], case: str = "") -> Accepted:
    """Each pair has skiff's value and upstream's."""
    return Accepted(f"effect/{path}", reason, lambda scenario, ours, theirs: scenario.name.startswith(case) and (ours, theirs) in pairs)


def has_default_shutdown(scenario: Scenario, ours: Any, theirs: Any) -> bool:
    return "shutdownGracePeriod" not in str(scenario.setup) or scenario.name == "kubelet-shutdown-alone"


OF_API_SERVER = [
    only_warns("admission", "beta namespace-pattern namespace-twice runtime-class-invalid username-empty"),
    only_warns("anonymous", "conditions-strings quoted"),
    only_warns("authentication", "a-map audience-number claim-rule-string claim-rule-untyped claim-rule-value-boolean"),
    only_warns("authentication", "egress-invalid groups-string key-space"),
    only_warns("authorization", "ttl-number"),
    only_warns("encryption", "entries-none resource-events resource-masked resource-overlap resource-repeated"),
    also_warns("admission", "twice"),
    also_warns("audit", "unknown-field"),
    also_warns("encryption", "resource-twice"),
    accepts("authorization", "ttl-null"),
    refuses("authentication", "second-document", "A second YAML document in a configuration file is an error"),
    refuses("authorization", "always-allow-added", "A reload adds no authorizer other than a webhook"),
    refuses("encryption", "name-reused", "Each secret of an EncryptionConfiguration needs a name of its own"),
    values("narrowing", "A reload may restrict anonymous access", (files.ACCEPTED, files.REFUSED)),
    values("after narrowing/livez", "A reload may restrict anonymous access", (401, 200)),
    values("[^/]+/(livez|readyz)", "With AlwaysAllow, anonymous clients may read health checks", (200, 401), case="anonymous-always-allow"),
    Accepted(r"effect/times \{'nbf': 200\}", "An issuer's clock may be five minutes ahead", lambda _, ours, theirs: theirs == "rejected"),
    Accepted(r"effect/numbers \{'u': 1\}", "Whole numbers in claims are ints in CEL", lambda _, ours, theirs: ours == "rejected"),
    Accepted("effect/(e/groups|f/groups|f/username)", "Spaces around names in the token file are dropped"),
]

OF_SCHEDULER = [
    only_warns("scheduler", "binding-shape parallelism-zero term-two-names term-value-invalid"),
    only_warns("scheduler", "extender-resource-invalid extender-resource-twice"),
    also_warns("scheduler", "args-unknown-plugin plugin-unknown-disabled process"),
    refuses("scheduler", "backoff-large constraint-domains-zero extender-url-absent"),
    values("profiles/[^/]+/score/VolumeBinding", "Nodes are not scored by their storage capacity", (None, 1)),
    values("profiles/[^/]+/score/DynamicResources", "version: pkg/scheduler/apis/config/v1/default_plugins.go gives it 2", (2, None)),
]

OF_KUBELET = [
    only_warns("kubelet", "age-equal images-equal images-high-zero provider-missing provider-twice"),
    only_warns("kubelet", "pulls-serial shutdown-both threshold-zero"),
    also_warns("kubelet", "derived-signals drop-in-other-files restart-longest restart-shortest unknown-field"),
    accepts("kubelet", "log-size-fraction pods-large pods-quoted reclaim-zero-percent reserved-number"),
    only_warns("kubelet", "provider-images-none provider-version-invalid"),
    accepts("kubelet", "swap-limited" * (not Path("/sys/fs/cgroup/cgroup.controllers").exists())),
    accepts("kubelet", "shutdown-critical-alone", SHUTDOWN),
    refuses("kubelet", "log-files-large log-size-zero"),
    Accepted("effect/shutdown", SHUTDOWN, has_default_shutdown),
    values("evictionHard/(nodefs|imagefs).available", SMALL_DISKS, ("5%", "10%"), ("5%", "15%")),
    Accepted("effect/(kube|system)Reserved/memory", SIZED, lambda scenario, ours, theirs: theirs is None),
    Accepted("effect/evictionHard/(containerfs|allocatableMemory).available", NAMED, lambda scenario, ours, theirs: ours is None),
    Accepted(
        "effect/evictionHard/[^/]+",
        "A drop-in's thresholds replace the default ones",
        lambda scenario, ours, theirs: scenario.name == "kubelet-drop-in-thresholds" and ours is None,
    ),
    values("maxParallelImagePulls", "At most 16 images are pulled at once", (16, "unlimited")),
    values("podPidsLimit", "Pods have a limit of processes by default", (16384, -1)),
    values("podPidsLimit", "Drop-ins in subfolders are not read", (16384, 2), case="kubelet-drop-in-other-files"),
]

ACCEPTED = [*OF_API_SERVER, *OF_SCHEDULER, *OF_KUBELET]
