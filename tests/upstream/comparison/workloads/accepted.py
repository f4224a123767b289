"""The deliberate differences of the workload controllers."""

import re
from typing import Any

from ..part import Accepted, Scenario


class AcceptedWhileSuspended(Accepted):
    """Only in the steps between a suspension and the next resumption. A path begins with the number of its step."""

    def covers(self, scenario: Scenario, path: str, ours: Any, theirs: Any) -> bool:
        if not super().covers(scenario, path, ours, theirs):
            return False
        taken = scenario.steps[: int(re.split(r"\D", path)[0])]
        switches = [step["spec"]["suspend"] for step in taken if "suspend" in step.get("spec", {})]
        return switches[-1:] == [True]


def keeps_no_history(scenario: Scenario, ours: Any, theirs: Any) -> bool:
    return 0 in (scenario.setup["spec"].get(limit) for limit in ("successfulJobsHistoryLimit", "failedJobsHistoryLimit"))


def has_step(scenario: Scenario, **fields: str) -> bool:
    return any(fields.items() <= step.items() for step in scenario.steps)


def scales_up_with_deleted_claims(scenario: Scenario, ours: Any, theirs: Any) -> bool:
    """Whether the set is scaled down and then up, and deletes the claims of the pods that it removes."""
    specs = [scenario.setup["spec"], *(step.get("spec", {}) for step in scenario.steps)]
    replicas = [spec["replicas"] for spec in specs if "replicas" in spec]
    has_dip = any(max(replicas[:at]) > replicas[at] < max(replicas[at:]) for at in range(1, len(replicas)))
    policies = [spec.get("persistentVolumeClaimRetentionPolicy") or {} for spec in specs]
    is_taken_back = not ours or ours == ["StatefulSet:w"]
    return has_dip and is_taken_back and any(policy.get("whenScaled") == "Delete" for policy in policies)


ACCEPTED = [
    Accepted(
        r"\d[^/]+/persistentvolumeclaims/[^/]+/owners|events/StatefulSet Normal SuccessfulUpdate",
        "A StatefulSet that is scaled up again takes back the claims of its terminating pods at once",
        scales_up_with_deleted_claims,
    ),
    Accepted(
        r"\d[^/]+/persistentvolumeclaims/[^/]+",
        "A StatefulSet that is scaled up again takes back the claims of its terminating pods at once",
        lambda scenario, ours, theirs: theirs is None and scales_up_with_deleted_claims(scenario, None, theirs),
    ),
    AcceptedWhileSuspended(
        r"\d[^/]+/jobs/w/status/startTime",
        "version: MutableSchedulingDirectivesForSuspendedJobs has job_controller.go clear the start time of a suspended Job",
        lambda scenario, ours, theirs: ours is None,
    ),
    Accepted(
        r"events/\w+ Warning BackOff",
        "Pods that fail soon after their creation are replaced with a back-off",
        lambda scenario, ours, theirs: theirs is None,
    ),
    Accepted(
        r"events/Job (Normal Completed|Warning (PodFailurePolicy|\w+Exceeded|FailedIndexes))",
        "A Job reacts to its pods at once",
        lambda scenario, ours, theirs: theirs is None and (has_step(scenario, do="delete") or has_step(scenario, do="recreate")),
    ),
    Accepted(
        r"\d+ delete-node/(pods|nodes|daemonsets/w/status/\w+)",
        "A DaemonSet's update ignores the pods of a deleted Node",
        lambda scenario, ours, theirs: has_step(scenario, do="update"),
    ),
    Accepted(
        r"events/CronJob Normal (SawCompletedJob|MissingJob)",
        "A CronJob reports `SawCompletedJob` for every finished Job",
        keeps_no_history,
    ),
    # A Job that was started by hand can fill the history.
    Accepted(
        "events/CronJob Normal SawCompletedJob",
        "A CronJob reports `SawCompletedJob` for every finished Job",
        lambda scenario, ours, theirs: theirs is None and has_step(scenario, do="start-job"),
    ),
    Accepted(
        r"events/StatefulSet Warning FailedUpdate",
        "A StatefulSet creates claims with their owner",
        lambda scenario, ours, theirs: ours is None and "volumeClaimTemplates" in scenario.setup["spec"],
    ),
    Accepted(
        # A claim that is lost before the quota shows in the quota's own step.
        r"\d+ patch/persistentvolumeclaims/[^/]+",
        "A StatefulSet whose pod is refused creates no claims for further pods",
        lambda scenario, ours, theirs: ours is None and has_step(scenario, do="quota"),
    ),
    Accepted(
        r"\d+ (delete|run)/(controllerrevisions|statefulsets/w/status/(current|update)Revision)",
        "A StatefulSet that is being deleted creates no ControllerRevision",
        lambda scenario, ours, theirs: ours in (None, "gone") and has_step(scenario, propagation="Foreground"),
    ),
]
