#!/usr/bin/env python3
"""Compares skiff's scheduler with upstream's kube-scheduler on generated clusters, profiles and pods.

Both schedule against one skiff server, and each gets a copy of every pod. An extender records the feasible nodes and the
chosen one, and refuses the binding, so that the cluster stays the same for both. The scores come from their logs.
Exits with 1 if they differ in the feasible nodes, in the scores of a plugin, or in the best nodes.
"""

import argparse
import base64
import http.client
import json
import random
import re
import signal
import ssl
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from isolated import restart_isolated
from local_server import Server, running

Json = dict[str, Any]
# By pod, plugin and node.
Scores = dict[str, dict[str, dict[str, int]]]

SIDES = ("skiff", "upstream")
HOST, ZONE, GPU = "kubernetes.io/hostname", "topology.kubernetes.io/zone", "example.com/gpu"
REQUIRED, PREFERRED = "requiredDuringSchedulingIgnoredDuringExecution", "preferredDuringSchedulingIgnoredDuringExecution"
NAMESPACES = ["default", "default", "default", "other"]
APPS = ["web", "db", "cache"]
IMAGES = {"small:1": 40 << 20, "large:1": 700 << 20, "huge:latest": 2000 << 20}
# Fewer than 100, so that both look at all of them.
NODES = [f"n{number}" for number in range(24)]
PROFILES = 6


class Generator(random.Random):
    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.nodes_with_ports: set[str] = set()

    def some(self, chance: float, make: Callable[[], Any], most: int = 2) -> list[Any]:
        return [make() for _ in range(self.randint(1, most))] if self.random() < chance else []

    def fields(self, chance: float, choices: dict[str, list[Any]]) -> Json:
        return {key: self.choice(values) for key, values in choices.items() if self.random() < chance}

    def node_labels(self, name: str) -> Json:
        return {HOST: name, **self.fields(0.85, {ZONE: ["a", "b", "c"], "rack": list("123456"), "disk": ["ssd", "hdd"]})}

    def taints(self) -> list[Json]:
        effects = self.fields(0.12, {"dedicated": ["NoSchedule", "NoExecute"], "old": ["PreferNoSchedule"], "slow": ["PreferNoSchedule"]})
        return [{"key": key, "value": "yes", "effect": effect} for key, effect in effects.items()]

    def node(self, name: str) -> Json:
        room = self.fields(1, {"cpu": ["4", "8", "15500m"], "memory": ["8Gi", "16Gi", "60G"], "pods": ["9", "110", "110"]})
        room |= self.fields(0.4, {GPU: ["2", "8"], "ephemeral-storage": ["20Gi"]})
        images = [{"names": [image], "sizeBytes": size} for image, size in IMAGES.items() if self.random() < 0.4]
        return {
            "metadata": {"name": name, "labels": self.node_labels(name)},
            "spec": {"unschedulable": self.random() < 0.05},
            "status": {"capacity": room, "allocatable": room, "images": images},
        }

    def pod_labels(self) -> Json:
        return self.fields(0.85, {"app": APPS, "tier": ["front", "back"]})

    def selector(self) -> Json:
        expression = self.choice([
            {"key": "app", "operator": self.choice(["In", "NotIn"]), "values": self.sample(APPS, 2)},
            {"key": "tier", "operator": self.choice(["Exists", "DoesNotExist"])},
        ])
        labels = {"matchLabels": {"app": self.choice(APPS)}}
        return self.choice([labels, labels, {"matchExpressions": [expression]}, {**labels, "matchExpressions": [expression]}, {}])

    def node_term(self) -> Json:
        if self.random() < 0.1:
            return {"matchFields": [{"key": "metadata.name", "operator": self.choice(["In", "NotIn"]), "values": [self.choice(NODES)]}]}
        return {"matchExpressions": [self.choice([
            {"key": ZONE, "operator": self.choice(["In", "NotIn"]), "values": self.sample("abc", self.randint(1, 2))},
            {"key": "rack", "operator": self.choice(["Gt", "Lt"]), "values": ["3"]},
            {"key": "disk", "operator": "Exists"},
        ])]}

    def node_affinity(self, chance: float) -> Json:
        terms = self.some(chance, self.node_term)
        preferred = self.some(chance, lambda: {"weight": self.randint(1, 100), "preference": self.node_term()})
        return {REQUIRED: {"nodeSelectorTerms": terms} if terms else None, PREFERRED: preferred}

    def pod_affinity(self, required: float, keys: list[str]) -> Json:
        def term() -> Json:
            scope = self.fields(0.2, {"namespaces": [["other"]], "namespaceSelector": [{}, {"matchLabels": {"team": "other"}}]})
            return {"labelSelector": self.selector(), "topologyKey": self.choice(keys), **scope}

        preferred = self.some(0.2, lambda: {"weight": self.randint(1, 100), "podAffinityTerm": term()})
        return {REQUIRED: self.some(required, term), PREFERRED: preferred}

    def constraints(self) -> list[Json]:
        found = []
        for key in self.sample([HOST, ZONE, "rack"], self.randint(1, 2)):
            when = self.choice(["DoNotSchedule", "ScheduleAnyway"])
            extra = self.fields(0.3, {"nodeAffinityPolicy": ["Ignore"], "nodeTaintsPolicy": ["Honor"]})
            extra |= self.fields(0.2 if when == "DoNotSchedule" else 0, {"minDomains": [2, 5]})
            found.append({"maxSkew": self.choice([1, 2, 6]), "topologyKey": key, "whenUnsatisfiable": when, **extra})
        return found

    def requests(self) -> Json:
        return self.fields(0.75, {"cpu": ["50m", "250m", "1100m"], "memory": ["64Mi", "500M", "2Gi"]})

    def container(self, name: str) -> Json:
        limits = self.fields(0.06, {GPU: ["1"], "ephemeral-storage": ["6Gi"]})
        image = self.choice(["small:1", "large:1", "huge", "absent:1"])
        return {"name": name, "image": image, "resources": {"requests": self.requests(), "limits": limits}}

    def pod(self, is_resident: bool) -> Json:
        containers = [self.container(f"c{number}") for number in range(self.randint(1, 2))]
        if self.random() < 0.15:
            containers[0]["ports"] = [{"containerPort": 80, "hostPort": 80, **self.fields(0.5, {"hostIP": ["192.0.2.1", "192.0.2.2"]})}]
        inits = [self.container(name) | self.fields(0.5, {"restartPolicy": ["Always"]}) for name in "ij" if self.random() < 0.15]
        spec: Json = {
            "containers": containers,
            "initContainers": inits,
            "tolerations": [{"key": key, "operator": "Exists"} for key in ("dedicated", "old") if self.random() < 0.3],
            "affinity": {
                "nodeAffinity": self.node_affinity(0.25),
                "podAffinity": self.pod_affinity(0.15, [HOST, ZONE, "rack"]),
                # Residents that object to a whole zone would leave few nodes to compare.
                "podAntiAffinity": self.pod_affinity(0.04, [HOST]) if is_resident else self.pod_affinity(0.15, [HOST, HOST, "rack"]),
            },
            **self.fields(0.1, {"nodeSelector": [{"disk": "ssd"}]}),
        }
        if self.random() < 0.4:
            spec["topologySpreadConstraints"] = [{**one, "labelSelector": self.selector()} for one in self.constraints()]
        return {"metadata": {"namespace": self.choice(NAMESPACES), "labels": self.pod_labels()}, "spec": spec}

    def resident(self) -> Json:
        pod, node = self.pod(True), self.choice(NODES)
        pod["spec"]["nodeName"] = node
        # No kubelet runs two pods with one host port. Upstream would free the port when the first of them goes.
        if node in self.nodes_with_ports:
            pod["spec"]["containers"][0].pop("ports", None)
        elif "ports" in pod["spec"]["containers"][0]:
            self.nodes_with_ports.add(node)
        return pod

    def resize_status(self) -> Json:
        container = {"name": "c0", "resources": {"requests": self.requests()}, "allocatedResources": self.requests()}
        condition = {"type": "PodResizePending", "status": "True", "reason": self.choice(["Infeasible", "Deferred"])}
        return {"containerStatuses": [container], "conditions": [condition]}

    def profile(self) -> Json:
        resources = [{"name": name, "weight": self.randint(1, 5)} for name in self.sample(["cpu", "memory", GPU, "ephemeral-storage"], 3)]
        strategy: Json = {"type": self.choice(["LeastAllocated", "MostAllocated", "RequestedToCapacityRatio"]), "resources": resources}
        if strategy["type"] == "RequestedToCapacityRatio":
            shape = [{"utilization": at, "score": self.randint(0, 10)} for at in sorted(self.sample(range(101), 3))]
            strategy["requestedToCapacityRatio"] = {"shape": shape}
        args = self.fields(0.6, {
            "NodeResourcesFit": [{"scoringStrategy": strategy, **self.fields(0.3, {"ignoredResourceGroups": [["example.com"]]})}],
            "NodeResourcesBalancedAllocation": [{"resources": [{"name": one["name"]} for one in resources]}],
            "NodeAffinity": [{"addedAffinity": self.node_affinity(0.5)}],
            "PodTopologySpread": [{"defaultingType": "List", "defaultConstraints": self.constraints()}],
            "InterPodAffinity": [self.fields(0.7, {"hardPodAffinityWeight": [0, 50], "ignorePreferredTermsOfExistingPods": [True]})],
        })
        names = self.sample(["TaintToleration", "NodeAffinity", "NodeResourcesFit", "PodTopologySpread", "InterPodAffinity"], 4)
        plugins = {
            "multiPoint": {"enabled": [{"name": names[0], "weight": self.randint(0, 9)}]},
            "score": {"enabled": [{"name": names[1], "weight": self.randint(0, 9)}], "disabled": [{"name": names[2]}]},
            # Not NodePorts: upstream would assume a pod beside the user of its port, and free that port with it.
            "filter": {"disabled": [{"name": self.choice(["TaintToleration", "NodeName", "NodeUnschedulable", "InterPodAffinity"])}]},
        }
        return {"plugins": plugins, "pluginConfig": [{"name": name, "args": value} for name, value in args.items()]}


class Extender(ThreadingHTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), ExtenderHandler)
        self.feasible: dict[str, set[str]] = {}
        self.chosen: dict[str, str] = {}


class ExtenderHandler(BaseHTTPRequestHandler):
    server: Extender

    def do_POST(self) -> None:
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if self.path == "/filter":
            self.server.feasible.setdefault(request["Pod"]["metadata"]["name"], set(request["NodeNames"]))
            response = {"NodeNames": request["NodeNames"]}
        else:
            self.server.chosen.setdefault(request["PodName"], request["Node"])
            response = {"Error": "only recorded"}
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(response).encode())

    def log_message(self, format: str, *args: Any) -> None:
        pass


class Api:
    def __init__(self, kubeconfig: Path, port: int) -> None:
        data = dict(re.findall(r'([a-z-]+)-data"?:\s*"?([^\s",]+)', kubeconfig.read_text()))
        context = ssl.create_default_context(cadata=base64.b64decode(data["certificate-authority"]).decode())
        identity = kubeconfig.with_name("admin.pem")
        identity.write_bytes(b"\n".join(base64.b64decode(data[key]) for key in ("client-certificate", "client-key")))
        context.load_cert_chain(identity)
        self.connection = http.client.HTTPSConnection("127.0.0.1", port, context=context, timeout=60)

    def call(self, method: str, path: str, body: Json | None = None) -> Json:
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        self.connection.request(method, "/api/v1/" + path, json.dumps(body) if body else None, {"Content-Type": kind})
        response = self.connection.getresponse()
        text = response.read().decode()
        if response.status >= 400:
            raise RuntimeError(f"{method} {path}: {text}")
        return dict(json.loads(text))

    def create_pod(self, pod: Json, name: str, **spec: str) -> str:
        path = f"namespaces/{pod['metadata']['namespace']}/pods"
        self.call("POST", path, {"metadata": {**pod["metadata"], "name": name}, "spec": {**pod["spec"], **spec}})
        return f"{path}/{name}"

    def was_tried(self, path: str) -> bool:
        return any(condition["type"] == "PodScheduled" for condition in self.call("GET", path)["status"].get("conditions", []))


def wait(what: str, condition: Callable[..., bool], *args: str) -> None:
    deadline = time.monotonic() + 90
    while not condition(*args):
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out waiting for {what} {args}")
        time.sleep(0.03)


def write_config(folder: Path, side: str, profiles: list[Json], extender: Extender) -> Path:
    url = f"http://127.0.0.1:{extender.server_port}"
    path = folder / f"{side}.json"
    path.write_text(json.dumps({
        "apiVersion": "kubescheduler.config.k8s.io/v1",
        "kind": "KubeSchedulerConfiguration",
        "clientConnection": {"kubeconfig": str(folder / "kubeconfig")},
        "leaderElection": {"leaderElect": False},
        "podInitialBackoffSeconds": 3600,
        "podMaxBackoffSeconds": 3600,
        "profiles": [{**profile, "schedulerName": f"{side}-{number}"} for number, profile in enumerate(profiles)],
        "extenders": [{"urlPrefix": url, "filterVerb": "filter", "bindVerb": "bind", "nodeCacheCapable": True, "httpTimeout": "60s"}],
    }))
    return path


def populate(api: Api, generator: Generator) -> list[str]:
    """Returns the paths of the pods."""
    api.call("POST", "namespaces", {"metadata": {"name": "other", "labels": {"team": "other"}}})
    for namespace in ("default", "other"):
        api.call("POST", f"namespaces/{namespace}/serviceaccounts", {"metadata": {"name": "default"}})
    for name, selector in {"web": {"app": "web"}, "db": {"app": "db"}, "front": {"tier": "front"}}.items():
        api.call("POST", "namespaces/default/services", {"metadata": {"name": name}, "spec": {"selector": selector, "clusterIP": "None"}})
    for name in NODES:
        api.call("POST", "nodes", generator.node(name))
        api.call("PATCH", f"nodes/{name}", {"spec": {"taints": generator.taints()}})

    residents = [api.create_pod(generator.resident(), f"r{number}") for number in range(150)]
    for path in generator.sample(residents, 15):
        api.call("PATCH", f"{path}/status", {"status": generator.resize_status()})
    return residents


def change(api: Api, generator: Generator, residents: list[str], is_for_nodes: bool) -> None:
    """Changes the cluster under the counts that skiff has cached."""
    for _ in range(3):
        api.call("PATCH", generator.choice(residents), {"metadata": {"labels": {"app": None, **generator.pod_labels()}}})
        gone = residents.pop(generator.randrange(len(residents)))
        api.call("DELETE", f"{gone}?gracePeriodSeconds={generator.choice([0, 600])}")
        residents.append(api.create_pod(generator.resident(), f"r{generator.getrandbits(48)}"))
    if is_for_nodes:
        name = generator.choice(NODES)
        api.call("PATCH", f"nodes/{name}", {"metadata": {"labels": generator.node_labels(name)}, "spec": {"taints": generator.taints()}})
    # Nothing shows when kube-scheduler's informers have caught up.
    time.sleep(1)


def read_scores(folder: Path) -> Scores:
    scores: Scores = defaultdict(lambda: defaultdict(dict))
    upstream = r'"Plugin scored node for pod".* pod="\w+/(\S+)" plugin="(\w+)" node="(\w+)" score=(\d+)'
    for pod, plugin, node, score in re.findall(upstream, (folder / "upstream.log").read_text()):
        scores[pod][plugin].setdefault(node, int(score))
    for pod, plugin, pairs in re.findall(r'pod=pods/\w+/(\S+) plugin="(\w+)" scores="([^"]*)"', (folder / "skiff.log").read_text()):
        for node, score in re.findall(r"(\w+)=(\d+)", pairs):
            scores[pod][plugin].setdefault(node, int(score))
    return scores


def compare(number: int, extender: Extender, scores: Scores, seen: Counter[str]) -> list[str]:
    ours, theirs = (f"{side}-{number}" for side in SIDES)
    feasible, expected = (extender.feasible.get(pod, set()) for pod in (ours, theirs))
    if feasible != expected:
        return [f"feasible only for skiff: {sorted(feasible - expected)}, only for upstream: {sorted(expected - feasible)}"]
    seen[["no node", "one node", "several nodes"][min(len(feasible), 2)]] += 1
    if len(feasible) < 2:
        return []
    if not scores[theirs]:
        return ["kube-scheduler logged no scores"]

    def relative(pod: str, plugin: str) -> dict[str, int]:
        """A plugin that gives all nodes the same may as well be skipped."""
        by_node = {node: scores[pod][plugin].get(node, 0) for node in sorted(feasible)}
        return {node: score - min(by_node.values()) for node, score in by_node.items()}

    differences = []
    for plugin in sorted({*scores[ours], *scores[theirs]}):
        seen[plugin] += any(relative(theirs, plugin).values())
        if relative(ours, plugin) != relative(theirs, plugin):
            differences.append(f"{plugin}: skiff {relative(ours, plugin)}, upstream {relative(theirs, plugin)}")
    totals = {node: sum(by_node.get(node, 0) for by_node in scores[theirs].values()) for node in feasible}
    if totals.get(extender.chosen.get(ours, "")) != max(totals.values()):
        differences.append(f"skiff chose {extender.chosen.get(ours)}; upstream's totals are {totals}")
    return differences


def run(args: argparse.Namespace, seed: int, disabled: list[Json], seen: Counter[str]) -> int:
    """Returns the number of pods with differences."""
    generator = Generator(seed)
    profiles = [{"plugins": {"multiPoint": {}}}, *(generator.profile() for _ in range(PROFILES - 1))]
    for profile in profiles:
        profile["plugins"]["multiPoint"]["disabled"] = disabled

    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        extender = stack.enter_context(Extender())
        threading.Thread(target=extender.serve_forever, daemon=True).start()
        stack.callback(extender.shutdown)
        ours, theirs = (write_config(folder, side, profiles, extender) for side in SIDES)

        flags = ["--disable-controller-manager", f"--scheduler-config={ours}", "--log-level=info,skiff_scheduler::cycle=trace"]
        # read_scores reads its log, skiff.log.
        server = Server(args.skiff, folder / "skiff", flags, kubeconfig=folder / "kubeconfig")
        stack.enter_context(server.running())
        api = Api(folder / "kubeconfig", server.port)
        wait("the default namespace", lambda: any(one["metadata"]["name"] == "default" for one in api.call("GET", "namespaces")["items"]))
        residents = populate(api, generator)
        command = [args.kube_scheduler, f"--config={theirs}", "--secure-port=0", "--vmodule=schedule_one=10"]
        stack.enter_context(running(command, folder / "upstream.log"))

        pods = [generator.pod(False) for _ in range(args.pods)]
        for number, pod in enumerate(pods):
            if number % 20 == 19:
                change(api, generator, residents, number % 60 == 59)
            paths = [api.create_pod(pod, f"{side}-{number}", schedulerName=f"{side}-{number % PROFILES}") for side in SIDES]
            for path in paths:
                wait("an attempt", api.was_tried, path)
                api.call("DELETE", f"{path}?gracePeriodSeconds=0")
        scores = read_scores(folder)

    failed = 0
    for number, pod in enumerate(pods):
        if differences := compare(number, extender, scores, seen):
            failed += 1
            print(f"seed {seed}, pod {number}:", *differences, json.dumps(pod), json.dumps(profiles[number % PROFILES]), sep="\n  ")
    return failed


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kube_scheduler", help="path of upstream's kube-scheduler")
    parser.add_argument("--skiff", default="target/debug/skiff")
    parser.add_argument("--seed", type=int, default=1, help="of the first cluster")
    parser.add_argument("--clusters", type=int, default=5)
    parser.add_argument("--pods", type=int, default=120, help="for each cluster")
    args = parser.parse_args()
    restart_isolated()
    # So that the servers are stopped too.
    signal.signal(signal.SIGTERM, signal.default_int_handler)

    version = subprocess.run([args.kube_scheduler, "--version"], capture_output=True, text=True, check=True).stdout.strip()
    # Earlier versions score the balance itself, not how the pod changes it.
    disabled = [] if "v1.36." in version else [{"name": "NodeResourcesBalancedAllocation"}]
    seen: Counter[str] = Counter()
    failed = sum(run(args, seed, disabled, seen) for seed in range(args.seed, args.seed + args.clusters))
    print(f"{version}: {failed} of {args.clusters * args.pods} pods differ. Left out: {[one['name'] for one in disabled]}")
    print("Pods by their feasible nodes, and by the plugins that told those apart:", dict(sorted(seen.items())))
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
