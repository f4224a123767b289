"""The kubelet, with real containers. A scenario is one pod."""

import copy
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from ..cluster import Options, start_cluster
from ..mirror import Mirror
from ..part import Json, Part, Scenario, Side, generator_for
from . import observe
from .accepted import ACCEPTED
from .generate import scenario
from .life import Life
from .node import Node, Restarts
from .stage import Stage, answer_in_background

PODS_AT_ONCE = 60


def generate(seed: int, count: int) -> list[Scenario]:
    return [Scenario(f"pod-{number}", *scenario(generator_for(seed, number))) for number in range(count)]


def play(side: Side, scenarios: list[Scenario], folder: Path) -> dict[str, Json]:
    if side.is_upstream:
        options = Options(has_controllers=False, api_flags=["feature-gates=ContainerRestartRules=true"])
    else:
        options = Options(has_controllers=False, skiff_arguments=["--flannel-backend=none", "--disable-kube-proxy"])
    cluster = start_cluster(side, folder / "server", options)
    cluster.api.call("POST", "/api/v1/namespaces/default/serviceaccounts", {"metadata": {"name": "default"}})
    mirror = Mirror(cluster.api, ["/api/v1/pods"])
    node = Node(side, cluster, mirror, folder)
    answer_in_background()

    observations: dict[str, Json] = {}
    uids: dict[str, str] = {}

    def play_one(one: Scenario, restarts: Restarts | None) -> None:
        try:
            node.kubelet.check()
            life = Life(cluster.api, mirror, one, restarts)
            observations[one.name] = life.play()
            uids[one.name] = life.uid
        finally:
            if restarts:
                restarts.leave()

    # A restart of the kubelet hits all pods, so those that have one play in waves of their own.
    restarting = [one for one in scenarios if any(step["do"] == "restart-kubelet" for step in one.steps)]
    with ThreadPoolExecutor(PODS_AT_ONCE) as pool:
        list(pool.map(lambda one: play_one(one, None), [one for one in scenarios if one not in restarting]))
        for first in range(0, len(restarting), PODS_AT_ONCE):
            wave = restarting[first : first + PODS_AT_ONCE]
            list(pool.map(play_one, wave, [Restarts(node, len(wave))] * len(wave)))

    leftovers = node.leftovers(list(uids.values()))
    events = node.events(list(observations))
    for one in scenarios:
        reasons = observe.within_limit(observe.reasons(events[one.name]), one, Stage(one.name).log())
        observations[one.name] |= {"events": reasons, "left behind": leftovers[uids[one.name]]}
    return observations


def simpler_setups(setup: Json) -> Iterator[Json]:
    """Each lacks one container, volume or optional field."""

    def changed() -> tuple[Json, Json]:
        simpler = copy.deepcopy(setup)
        return simpler, simpler["spec"]

    if setup["failing"]:
        yield setup | {"failing": []}
    for name in setup["spec"].keys() - {"containers", "initContainers", "volumes", "automountServiceAccountToken"}:
        simpler, spec = changed()
        del spec[name]
        yield simpler

    for volume in setup["spec"]["volumes"][1:]:
        simpler, spec = changed()
        spec["volumes"].remove(volume)
        for container in observe.specs(simpler).values():
            container["volumeMounts"] = [mount for mount in container["volumeMounts"] if mount["name"] != volume["name"]]
        yield simpler

    for name, container in observe.specs(setup).items():
        if name != "main0":
            simpler, spec = changed()
            spec["containers" if name.startswith("main") else "initContainers"].remove(container)
            yield simpler
        for field in container.keys() - {"name", "image", "imagePullPolicy", "command", "args", "volumeMounts", "restartPolicy"}:
            simpler, _ = changed()
            del observe.specs(simpler)[name][field]
            yield simpler


PART = Part(count=1000, generate=generate, play=play, accepted=ACCEPTED, simpler_setups=simpler_setups)
