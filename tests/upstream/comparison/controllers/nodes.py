"""A node's conditions and taints, the tolerations of its pods, and what follows when it falls silent or is deleted."""

from random import Random

from ..part import Json
from .script import (
    ZONE,
    Family,
    Requests,
    Script,
    create,
    create_pod,
    delete,
    held,
    patch,
    pick_steps,
    random_state,
    remove_pod,
    request,
    set_pod_state,
    some,
)

NODE = "$ns-node"
PRESSURES = ["MemoryPressure", "DiskPressure", "PIDPressure", "NetworkUnavailable"]
KEYS = ["first", "second"]
FAILURES = ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"]
# Pods that tolerate a taint with this key go between the two looks at the ending.
TIMED = {"key": "timed", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 45}


def create_node(rng: Random) -> Json:
    # In a zone of its own, it does not affect how fast other nodes are tainted.
    labels = {ZONE: "$ns", **some(rng, 0.5, **{"kubernetes.io/os": "linux", "beta.kubernetes.io/os": "windows"})}
    conditions = [{"type": "Ready", "status": "True"}] + [{"type": kind, "status": "False"} for kind in rng.sample(PRESSURES, 2)]
    return create("nodes", NODE, {"labels": labels}, status={"conditions": conditions})


def set_condition(kind: str, status: str) -> Json:
    return request("merge", "nodes", NODE, {"status": {"conditions": [{"type": kind, "status": status}]}}, "status")


def taint(key: str, effect: str | None, value: str = "") -> Json:
    """Replaces the taint with this key, or removes it if there is no effect."""
    return request("taint", "nodes", NODE, {"key": key, "effect": effect, "value": value})


def random_toleration(rng: Random, seconds: int) -> Json:
    key = rng.choice([*KEYS, *KEYS, *FAILURES, ""])
    match = {"operator": "Equal", "value": "yes"} if key in KEYS and rng.random() < 0.3 else {"operator": "Exists"}
    timed = {"effect": "NoExecute", "tolerationSeconds": seconds}
    return {"key": key, **match, **rng.choice([{}, {"effect": "NoExecute"}, {"effect": "NoSchedule"}, timed, timed])}


def start_pod(rng: Random, name: str) -> Requests:
    # Upstream does not bring a pending eviction forward, so a pod has no short toleration beside a long one.
    seconds = rng.choice([-1, 0, 3600, 3600])
    is_long = seconds > 0
    tolerations = [TIMED] * (not is_long) + [random_toleration(rng, seconds) for _ in range(rng.randint(0, 4))]

    # The default ones could end during a slow play.
    limit = {"tolerationSeconds": seconds} if is_long else {}
    tolerations += [{"key": key, "operator": "Exists", "effect": "NoExecute", **limit} for key in FAILURES]
    return [create_pod(name, held(rng, 0.4), nodeName=NODE, tolerations=tolerations), set_pod_state(name, random_state(rng))]


def random_ending(rng: Random) -> Requests:
    out_of_service = [
        set_condition("Ready", rng.choice(["False", "False", "True"])),
        taint("node.kubernetes.io/out-of-service", "NoExecute"),
    ]
    unscheduled = [create_pod("unscheduled", held(rng, 0.8), nodeName=""), delete("pods", "unscheduled")]
    return rng.choice(
        [
            *[[delete("nodes", NODE)]] * 3,
            [delete("nodes", NODE), create_node(rng)],
            *[[request("silence", "nodes", NODE)]] * 2,
            *[[taint("timed", "NoExecute")]] * 2,
            out_of_service,
            unscheduled,
        ]
    )


def generate(rng: Random) -> Script:
    pods = ["pod0", "pod1", "pod2"]
    ending = random_ending(rng)
    # No kubelet reports Unknown, and upstream takes a node that has it for one that it has dealt with.
    readiness = ["True", "False", "False"] + ["Unknown"] * (ending[0]["verb"] != "silence")

    def choices() -> list[Requests]:
        pod = rng.choice(pods)
        effect = rng.choice(["NoExecute", "NoExecute", "NoSchedule", None])
        return [
            *[[taint(rng.choice(KEYS), effect, rng.choice(["yes", ""]))]] * 3,
            [taint(rng.choice(FAILURES), "NoSchedule")],
            *[[set_condition("Ready", rng.choice(readiness))]] * 3,
            [set_condition(rng.choice(PRESSURES), rng.choice(["True", "True", "False"]))],
            [patch("nodes", NODE, spec={"unschedulable": rng.random() < 0.7})],
            [patch("nodes", NODE, metadata={"labels": {"kubernetes.io/arch": rng.choice(["arm64", "amd64"])}})],
            [rng.choice([delete("pods", pod), remove_pod(pod)])],
        ]

    started = [request for pod in pods for request in start_pod(rng, pod)]
    return Script([[create_node(rng)], started], pick_steps(rng, 4, choices), ending)


# A new leader of skiff evicts no pod from an unready node for 40 s, and a little more for each node; see docs/reference/node-lifecycle.md.
FAMILY = Family("nodes", 3, generate, observed=["nodes", "pods"], quiet_secs=3, uptime_secs=50)
