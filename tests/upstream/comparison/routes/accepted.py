"""Deliberate differences, and those that upstream's older version causes."""

from collections.abc import Callable
from typing import Any

from ..part import Accepted, Scenario

When = Callable[[Scenario, Any, Any], bool]

STEP = r"\d+-[a-z-]+/(meanwhile/\d+-[a-z-]+/)?"
HOOK = "(mutating|validating)"
CONNECT = r"\d+-[a-z-]+-(attach|exec|portforward|proxy)/"
FORBIDDEN = r"\d+-(update|patch-apply)-forbid-create/"
RBAC = ["roles", "rolebindings", "clusterroles", "clusterrolebindings"]
ACCESS_REVIEWS = ["subjectaccessreviews", "selfsubjectaccessreviews", "localsubjectaccessreviews"]


def of(*plurals: str, when: Callable[[Any, Any], bool] = lambda ours, theirs: True) -> When:
    return lambda scenario, ours, theirs: scenario.setup["resource"].rpartition("/")[2] in plurals and when(ours, theirs)


def any_resource(when: Callable[[Any, Any], bool]) -> When:
    return lambda scenario, ours, theirs: when(ours, theirs)


def exactly(*values: Any) -> Callable[[Any, Any], bool]:
    return lambda ours, theirs: (ours, theirs) == values


def lacking(scenario: Scenario, ours: Any, theirs: Any) -> bool:
    return ours is None


def more(values: list[Any], others: list[Any]) -> list[Any]:
    return [value for value in values if value not in others]


def only_we_ask(field: str, value: str) -> Callable[[Any, Any], bool]:
    return lambda ours, theirs: not more(theirs, ours) and all(asked.get(field) == value for asked in more(ours, theirs))


def only_upstream_asks(*verbs: str) -> Callable[[Any, Any], bool]:
    return lambda ours, theirs: not more(ours, theirs) and all(asked["verb"] in verbs for asked in more(theirs, ours))


def only_warn_of_deprecation(ours: Any, theirs: Any) -> bool:
    """The warning of a deprecated resource comes before the check. Those of admission and validation come after it."""
    return bool(theirs) and ours == [warning for warning in theirs if " is deprecated in v" in warning]


def patches_flow_status_with_other_uid(scenario: Scenario, ours: Any, theirs: Any) -> bool:
    has_step = any((step.get("sub"), step.get("names")) == ("status", "other-uid") for step in scenario.steps)
    return has_step and scenario.setup["resource"].startswith("flowcontrol.")


VERSIONS = [
    Accepted(
        ".*",
        "version: pkg/registry/admissionregistration/rest/storage_apiserver.go serves mutating policies in v1",
        of("mutatingadmissionpolicies", "mutatingadmissionpolicybindings"),
    ),
    Accepted(
        r"routes/admissionregistration.k8s.io/v1/mutatingadmissionpolic\w+ \w+",
        "version: pkg/registry/admissionregistration/rest/storage_apiserver.go serves mutating policies in v1",
        lambda scenario, ours, theirs: theirs is None,
    ),
    Accepted(
        r"\d+-get-(attach|exec|portforward)/authorizer",
        "version: pkg/features/kube_features.go, AuthorizePodWebsocketUpgradeCreatePermission",
        of("pods", when=only_we_ask("verb", "create")),
    ),
    Accepted(
        STEP + "authorizer",
        "version: pkg/features/kube_features.go, DRAResourceClaimGranularStatusAuthorization",
        of("resourceclaims", when=only_we_ask("subresource", "binding")),
    ),
]

ORDER = "The permission to create is checked before mutating admission, and `escalate` and `bind` only for a write without a conflict"
DETAILS = (
    "Webhooks see a new claim as Pending, no `resourceVersion` in an object that PUT or apply creates, and no `managedFields` in a Scale"
)
OPTIONS = "Admission sees the options in effect also for a collection"
PROXY = "A proxy request fails with 503 for a Service without Endpoints, and with the reason InternalError for a Node without an address"
SILENT = "No warnings come with `exec`, `attach`, `portforward` and `proxy`, or with a verb that is not served"

DELIBERATE = [
    Accepted(
        rf"{STEP}{HOOK}/calls",
        "A deletion reaches each webhook once",
        lambda scenario, ours, theirs: bool(ours) and set(ours) == {"DELETE"} and theirs == [*ours, "DELETE"],
    ),
    Accepted(FORBIDDEN + "(mutating/.*|audit/annotations/mutat.*)", ORDER, lambda scenario, ours, theirs: not ours),
    Accepted(FORBIDDEN + "warnings", ORDER, any_resource(only_warn_of_deprecation)),
    Accepted(r"\d+-(update|patch-apply)[a-z-]*/(meanwhile/[^/]+/)?authorizer", ORDER, any_resource(only_we_ask("verb", "create"))),
    Accepted(STEP + "authorizer", ORDER, of(*RBAC, when=only_upstream_asks("escalate", "bind"))),
    Accepted(rf"{STEP}validating/object/status/phase", DETAILS, of("persistentvolumeclaims", when=exactly("Pending", None))),
    Accepted(rf"{STEP}{HOOK}/object/metadata/resourceVersion", DETAILS, any_resource(exactly(None, "<version>"))),
    Accepted(rf"(.*/)?\d+-[a-z-]*-(scale|binding|eviction)[a-z-]*/{HOOK}/(object|oldObject)/metadata/managers", DETAILS, lacking),
    Accepted(rf"{STEP}{HOOK}/object/metadata/managers", DETAILS, of("bindings", when=lambda ours, theirs: ours is None)),
    Accepted(rf"(.*/)?\d+-deletecollection[a-z-]*/{HOOK}/options/(gracePeriodSeconds|preconditions)", OPTIONS),
    Accepted(
        STEP + "audit/requestObject/apiVersion",
        "The audit log gives DeleteOptions without a version the version `meta.k8s.io/v1`",
        any_resource(exactly("meta.k8s.io/v1", "meta.k8s.io/__internal")),
    ),
    Accepted(r"\d+-delete-dry-run-with-body/.*", "`?dryRun` also holds for a DELETE with a body"),
    Accepted(r"\d+-delete-late-finalizer/.*", "A finalizer that is added while a DELETE is admitted holds the object"),
    Accepted(rf"\d+-delete-dry-run-overtaken/{HOOK}/calls", "A dry run of a deletion is repeated if the object changes meanwhile"),
    Accepted(r"\d+-update-status-absent/.*", "A write to the status of a missing Service fails"),
    Accepted(r"\d+-patch-apply-scale/.*", "Server-side apply works on the Scale of a custom resource", of("widgets")),
    Accepted(r"\d+-patch-merge-scale-other-uid/.*", "A patch of a custom resource's Scale fails if it names another UID", of("widgets")),
    # A step's name does not always tell which UID it sends.
    Accepted(
        r"\d+-patch-[a-z]+-status[a-z-]*/.*",
        "A patch of the status of a FlowSchema or a PriorityLevelConfiguration fails if it names another UID",
        patches_flow_status_with_other_uid,
    ),
    Accepted(rf"{STEP}{HOOK}/options/gracePeriodSeconds", OPTIONS, any_resource(exactly(1, -1))),
    Accepted(
        r"\d+-create-mutate/(code|reason|audit/(code|responseKind)|validating/.*|warnings|authorizer|audit/annotations/validating.*)",
        "Access reviews may have metadata",
        of(*ACCESS_REVIEWS),
    ),
    Accepted(r"\d+-[a-z-]+-proxy/(code|reason|audit/code)", PROXY, of("services", "nodes")),
    Accepted(CONNECT + "warnings", SILENT, lambda scenario, ours, theirs: not ours),
    Accepted(r"\d+-watch/(warnings|audit/annotations/k8s.io/deprecated)", SILENT, of("componentstatuses")),
]

ACCEPTED = VERSIONS + DELIBERATE
