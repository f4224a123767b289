"""Reduces objects to what should be the same in two clusters: no times, versions, generated names or allocated addresses."""

import re
from typing import Any

from ..part import Json

NUDGE = "example.com/nudge"
TIMES = {"lastTransitionTime", "lastHeartbeatTime", "lastProbeTime", "lastPhaseTransitionTime", "timeAdded"}
# Upstream's presence of this time depends on which change came first. skiff never writes it; see tests/upstream/differences.md.
TRIGGER_TIME = "endpoints.kubernetes.io/last-change-trigger-time"


def observe(resource: str, items: list[Json], scenario: str, uids: dict[str, str]) -> Json:
    """`uids` has a name for the UID of each object that the scenario has created."""
    observed: Json = {}
    for item in items:
        name = slice_name(item) if resource == "endpointslices" else item["metadata"]["name"]
        while name in observed:
            name += "+"
        observed[name] = {**metadata_of(item), **content_of(resource, item)}
    return dict(normalized(observed, scenario, uids))


def metadata_of(item: Json) -> Json:
    metadata = item["metadata"]
    annotations = {key: value for key, value in metadata.get("annotations", {}).items() if key not in (NUDGE, TRIGGER_TIME)}
    return {
        "labels": metadata.get("labels", {}),
        "annotations": annotations,
        "finalizers": sorted(metadata.get("finalizers", [])),
        "owners": sorted(metadata.get("ownerReferences", []), key=lambda owner: owner["name"]),
        "isDeleting": "deletionTimestamp" in metadata,
    }


def content_of(resource: str, item: Json) -> Json:
    match resource:
        case "pods":
            return {"status": item["status"]}
        case "nodes":
            taints = {f"{taint['key']}:{taint['effect']}": taint.get("value", "") for taint in item["spec"].get("taints", [])}
            return {"taints": taints, "hasRange": "podCIDR" in item["spec"], "conditions": item["status"].get("conditions", [])}
        case "endpoints":
            return {"subsets": {ports_name(subset): subset_of(subset) for subset in item.get("subsets") or []}}
        case "endpointslices":
            return {"ports": by_name(item.get("ports")), "endpoints": {endpoint_name(it): it for it in item.get("endpoints") or []}}
        case "secrets" | "configmaps":
            return {"keys": sorted(item.get("data", {}))}
        case _:
            return {field: item[field] for field in ("spec", "status", "secrets") if field in item}


def subset_of(subset: Json) -> Json:
    lists = {field: {endpoint_name(it): it for it in subset.get(field, [])} for field in ("addresses", "notReadyAddresses")}
    return {"ports": by_name(subset.get("ports")), **lists}


def by_name(ports: list[Json] | None) -> Json:
    return {port.get("name", ""): port for port in ports or []}


def ports_name(holder: Json) -> str:
    return ",".join(sorted(f"{port.get('name', '')}:{port['port']}" for port in holder.get("ports") or []))


def endpoint_name(endpoint: Json) -> str:
    return str(endpoint.get("targetRef", {}).get("name") or endpoint.get("ip") or endpoint["addresses"][0])


def slice_name(item: Json) -> str:
    manager = item["metadata"]["labels"]["endpointslice.kubernetes.io/managed-by"].partition("-")[0]
    return f"{manager} {item['addressType']} {ports_name(item)}"


def normalized(value: Any, scenario: str, uids: dict[str, str]) -> Any:
    if isinstance(value, str):
        # A budget names whichever pod it has looked at first.
        return re.sub(r'(?<=no controllers for pod )".*"', "POD", uids.get(value, value).replace(scenario, "$ns"))
    if isinstance(value, list):
        return [normalized(item, scenario, uids) for item in value]
    if not isinstance(value, dict):
        return value

    fields = {key: item for key, item in value.items() if key not in TIMES and key != "resourceVersion"}
    if isinstance(fields.get("conditions"), list):
        fields["conditions"] = {condition["type"]: condition for condition in fields["conditions"]}
    if "disruptedPods" in fields:
        fields["disruptedPods"] = sorted(fields["disruptedPods"])
    return {key.replace(scenario, "$ns"): normalized(item, scenario, uids) for key, item in fields.items()}
