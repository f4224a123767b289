"""Starts an API server with the files of a scenario, or has one reload them.

Scenarios whose setup says `is_shared` begin by replacing a file. All with the same setup take turns on one server.
"""

import json
import re
import shutil
import time
from collections import defaultdict
from pathlib import Path

from ..cluster import Cluster, Options, start_cluster, wait_until
from ..local_server import Exited
from ..part import Json, Scenario, Side
from .files import ACCEPTED, REFUSED, check_with_skiff, expand, verdict_of_log, write_files
from .mock import URL, Mock
from .probes import PROBES, Server

RELOAD_SECS_MAX = 90
# Less than the period of a server that polls.
AT_ONCE_SECS = 5
RELOADED = re.compile(r"reloaded (the )?(authentication|authorization|authz) config")
NOT_RELOADED = re.compile(r"failed to (load|validate|update) authentication config|reloading authorization config|not reloaded")


def play(side: Side, scenarios: list[Scenario], folder: Path) -> dict[str, Json]:
    mock = Mock(folder / "mock")
    groups = defaultdict(list)
    for scenario in scenarios:
        groups[json.dumps(scenario.setup) if scenario.setup.get("is_shared") else scenario.name].append(scenario)

    observations: dict[str, Json] = {}
    for group in groups.values():
        own_folder = folder / group[0].name
        observations |= play_on_one_server(side, group, mock, own_folder)
        # A store reserves 128 MB.
        for store in ["etcd", "data"]:
            shutil.rmtree(own_folder / store, ignore_errors=True)
    return observations


def play_on_one_server(side: Side, group: list[Scenario], mock: Mock, folder: Path) -> dict[str, Json]:
    setup = group[0].setup
    place(setup["files"], folder, mock)
    flags = [expand(flag, folder) for flag in setup["flags"]]

    # `skiff check` does not read the keys.
    if not side.is_upstream and not any(scenario.steps for scenario in group) and "encryption.yaml" not in setup["files"]:
        verdict = check_with_skiff(side, [f"--kube-apiserver-arg={flag}" for flag in flags], folder / "check.log")
        return {scenario.name: {"file": verdict} for scenario in group}
    try:
        cluster = start_cluster(side, folder, Options(has_controllers=False, api_flags=flags))
    except Exited:
        return {scenario.name: {"file": REFUSED} for scenario in group}

    try:
        verdict = ACCEPTED if side.is_upstream else verdict_of_log(log_of(cluster))
        return {scenario.name: observe(side, Server(cluster.api, mock, folder), cluster, scenario, verdict) for scenario in group}
    finally:
        cluster.stop()


def observe(side: Side, server: Server, cluster: Cluster, scenario: Scenario, verdict: str) -> Json:
    observation: Json = {"file": verdict}
    effect: Json = {}
    for step in scenario.steps:
        if step["do"] != "replace":
            effect[step["name"]] = PROBES[step["do"]](server, step)
            continue

        began = time.monotonic()
        verdict = reload(side, server, cluster, step["files"])
        if step.get("is_timed"):
            effect[f"{step['name']} at once"] = time.monotonic() - began < AT_ONCE_SECS
        if not scenario.setup.get("is_shared"):
            effect[step["name"]] = verdict
            continue

        observation["file"] = verdict
        # The file of another scenario is still in effect.
        if verdict == REFUSED:
            break
    return observation | ({"effect": effect} if effect else {})


def reload(side: Side, server: Server, cluster: Cluster, files: dict[str, str]) -> str:
    seen = len(log_of(cluster))
    place(files, server.folder, server.mock)
    if not wait_until(lambda: any(words.search(log_of(cluster)[seen:]) for words in [RELOADED, NOT_RELOADED]), RELOAD_SECS_MAX, 0.1):
        return "not noticed"

    said = log_of(cluster)[seen:]
    if NOT_RELOADED.search(said):
        return REFUSED
    return ACCEPTED if side.is_upstream else verdict_of_log(said)


def place(files: dict[str, str], folder: Path, mock: Mock) -> None:
    """`$MOCK` stands for the mock's URL, and `$CA` for its authority as a YAML string."""
    write_files({"mock.crt": mock.authority, **files}, folder, MOCK=URL, CA=json.dumps(mock.authority))


def log_of(cluster: Cluster) -> str:
    return cluster.processes[-1].log.read_text(errors="replace")
