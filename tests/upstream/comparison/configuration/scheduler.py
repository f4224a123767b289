"""Reads what each scheduler makes of a KubeSchedulerConfiguration. tests/upstream/fidelity/scheduler.py compares their placements."""

import json
import re
import subprocess
from pathlib import Path

from ..cluster import Options, start_cluster, wait_until
from ..local_server import Exited
from ..part import Json, Scenario, Side
from .files import ACCEPTED, REFUSED, check_with_skiff, write_files
from .units import seconds

LOG_SECS_MAX = 20
# skiff logs the scores of a shape as it uses them, from 0 to 100.
SHAPE_SCALE = 10
VERBS = ["filterVerb", "prioritizeVerb", "preemptVerb", "bindVerb"]


def play(side: Side, scenarios: list[Scenario], folder: Path) -> dict[str, Json]:
    observations = {}
    for scenario in scenarios:
        write_files(scenario.setup["files"], folder / scenario.name)
        observations[scenario.name] = (observe_upstream if side.is_upstream else observe_skiff)(side, scenario, folder / scenario.name)
    return observations


def observe_skiff(side: Side, scenario: Scenario, folder: Path) -> Json:
    arguments = [f"--scheduler-config={folder}/scheduler.yaml"]
    verdict = check_with_skiff(side, arguments, folder / "check.log")
    if verdict == REFUSED or not scenario.steps:
        return {"file": verdict}

    try:
        cluster = start_cluster(side, folder, Options(has_controllers=False, skiff_arguments=[*arguments, "--log-level=skiff::cmd=debug"]))
    except Exited:
        return {"file": REFUSED}

    def logged() -> list[str]:
        return re.findall(r"scheduler configuration in effect: (\{.*\})", (folder / "skiff.log").read_text())

    wait_until(logged, LOG_SECS_MAX)
    cluster.stop()
    return {"file": verdict, "effect": by_name(json.loads(logged()[0])) if logged() else "not logged"}


def observe_upstream(side: Side, scenario: Scenario, folder: Path) -> Json:
    """kube-scheduler builds its plugins, writes its configuration and exits. It needs no server for that."""
    command = [f"{side.programs}/kube-scheduler", f"--config={folder}/scheduler.yaml", f"--write-config-to={folder}/written.yaml"]
    output = subprocess.run([*command, "--master=https://127.0.0.1:1", "--secure-port=0", "--v=2"], capture_output=True, text=True)
    (folder / "kube-scheduler.log").write_text(output.stderr)
    if output.returncode != 0:
        return {"file": REFUSED}
    if not scenario.steps:
        return {"file": ACCEPTED}

    to_json = [f"{side.programs}/kubectl", "patch", "--local", f"--filename={folder}/written.yaml", "--type=merge", "--patch={}", "-ojson"]
    written = json.loads(subprocess.check_output(to_json))
    # The file has the changes to the default plugins. The log has the outcome, for one profile after the other.
    plugins = [json.loads(found) for found in re.findall(r"starts to work with those plugins.* Plugins=(\{.*\})", output.stderr)]
    effect = {
        "podInitialBackoffSeconds": written["podInitialBackoffSeconds"],
        "podMaxBackoffSeconds": written["podMaxBackoffSeconds"],
        "profiles": [profile_of(written, *pair) for pair in zip(written["profiles"], plugins, strict=True)],
        "extenders": [extender_of(extender) for extender in written.get("extenders", [])],
    }
    return {"file": ACCEPTED, "effect": by_name(effect)}


def profile_of(written: Json, profile: Json, plugins: Json) -> Json:
    def enabled(point: str) -> list[Json]:
        return plugins[point]["Enabled"] or []

    return {
        "schedulerName": profile["schedulerName"],
        "percentageOfNodesToScore": profile.get("percentageOfNodesToScore", written["percentageOfNodesToScore"]),
        "filter": [plugin["Name"] for plugin in enabled("Filter")],
        "score": [{"name": plugin["Name"], "weight": plugin["Weight"]} for plugin in enabled("Score")],
        "preempts": any(plugin["Name"] == "DefaultPreemption" for plugin in enabled("PostFilter")),
        "args": args_of({entry["name"]: entry["args"] for entry in profile.get("pluginConfig") or []}),
    }


def args_of(by_plugin: Json) -> Json | None:
    """None for a profile that has disabled a plugin with arguments."""
    try:
        fit = by_plugin["NodeResourcesFit"]
        spread = by_plugin["PodTopologySpread"]
        affinity = by_plugin["InterPodAffinity"]
        preemption = by_plugin["DefaultPreemption"]
        balance = by_plugin["NodeResourcesBalancedAllocation"]
        binding = by_plugin["VolumeBinding"]
    except KeyError:
        return None

    shape = fit["scoringStrategy"].get("requestedToCapacityRatio", {}).get("shape", [])
    constraints = spread.get("defaultConstraints", [])
    return {
        "scoringStrategy": fit["scoringStrategy"]["type"],
        "shape": [point | {"score": point["score"] * SHAPE_SCALE} for point in shape],
        "scoredResources": fit["scoringStrategy"]["resources"],
        "balancedResources": balance["resources"],
        "ignoredResources": fit.get("ignoredResources", []),
        "ignoredResourceGroups": fit.get("ignoredResourceGroups", []),
        "defaultingType": spread["defaultingType"],
        "defaultConstraints": [{key: one[key] for key in ["maxSkew", "topologyKey", "whenUnsatisfiable"]} for one in constraints],
        "hardPodAffinityWeight": affinity["hardPodAffinityWeight"],
        "ignorePreferredTermsOfExistingPods": affinity["ignorePreferredTermsOfExistingPods"],
        "minCandidateNodesPercentage": preemption["minCandidateNodesPercentage"],
        "minCandidateNodesAbsolute": preemption["minCandidateNodesAbsolute"],
        "bindTimeoutSeconds": binding["bindTimeoutSeconds"],
    }


def extender_of(extender: Json) -> Json:
    return {verb: extender.get(verb, "") for verb in VERBS} | {
        "weight": extender.get("weight", 0),
        "httpTimeoutSeconds": seconds(extender["httpTimeout"]),
        "nodeCacheCapable": extender.get("nodeCacheCapable", False),
        "ignorable": extender.get("ignorable", False),
        "managedResources": [resource["name"] for resource in extender.get("managedResources", [])],
    }


def by_name(effect: Json) -> Json:
    """Turns lists into mappings where their order means nothing, so that a difference names its place."""
    profiles = {
        profile["schedulerName"]: profile | {"score": {score["name"]: score["weight"] for score in profile["score"]}}
        for profile in effect["profiles"]
    }
    return effect | {"profiles": profiles, "extenders": {str(index): one for index, one in enumerate(effect["extenders"])}}
