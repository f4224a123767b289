#!/usr/bin/env python3
"""Measures control planes with up to 5,000 nodes and 30 pods on each. Needs root, openssl, and for the agent containerd and nft.

Prints each result at once, and a table at the end. A phase that fails is reported, and the run goes on.

  rates     pod creates and scheduling, with kbench; upstream and the old binary at the largest size up to 1,000
  servers   writes of three servers against one
  leases    CPU with idle nodes that watch only their pods, as the old binary allows; at the largest size
  failover  the same with three servers and --rate-pods pods, without and with fail-over and alerts

The other phases share one cluster of hollow nodes for each size, largest first, which is filled with Deployments:

  services  a Service for every 50th Deployment
  agent     memory and traffic of one real agent, also in the later phases
  idle      CPU of the full cluster
  latency   pod starts, and a list of all pods
  rolling   a rolling update of the Deployments that have a Service, ten at most
  policies  a NetworkPolicy for each of those Deployments; hollow nodes do not watch its pods
  overload  one user keeps 4,000 lists of pods in flight
  failure   a tenth of the nodes fall silent
  restart   the server is killed, and all nodes reconnect at once

Meanwhile an administrator writes and reads an object ten times a second. KBENCH and HOLLOW name the load generators; by
default they are built.
"""

import argparse
import contextlib
import json
import math
import os
import re
import resource
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

from compare import ROOT, find_kbench
from isolated import restart_isolated
from planes import ADDRESS, PORT, Agent, Failure, Hollow, Plane, Process, Skiff, Upstream, run, until

CLUSTER_PHASES = ["services", "agent", "idle", "latency", "rolling", "policies", "overload", "failure", "restart"]
PHASES = ["rates", "servers", "leases", "failover", *CLUSTER_PHASES]
PODS_PER_NODE = 30
# As in upstream's scalability tests, a namespace has 3,000 pods.
DEPLOYMENTS_PER_NAMESPACE = 100
DEPLOYMENTS_PER_SERVICE = 50
ROLLED_MAX = 10
COMPARED_NODES_MAX = 1000
POD_STARTS = 50
FLOOD_CONNECTIONS = 20
FLOOD_SECS = 20
# Longer than the node monitor's grace period, which after a restart grows with the cluster.
GRACE_SECS = 60
GRACE_SECS_PER_NODE = 0.025
PROBED = "/api/v1/namespaces/default/configmaps/probe"

SomePlane = TypeVar("SomePlane", bound=Plane)


class Bench:
    """The options, the time that is left, and the results."""

    def __init__(self, options: argparse.Namespace, root: Path) -> None:
        self.options, self.root, self.began = options, root, time.monotonic()
        self.results: dict[str, dict[str, str]] = {}
        self.failures = 0

    def secs_left(self) -> float:
        return float(self.began + 60 * self.options.minutes - time.monotonic())

    def limit(self, secs: float | None = None) -> float:
        return min(secs or self.options.phase_seconds, self.secs_left())

    def report(self, column: str, what: str, value: float | str) -> None:
        text = value if isinstance(value, str) else f"{value:,.0f}" if value >= 100 else f"{value:.3g}"
        self.results.setdefault(what, {})[column] = text
        print(f"{time.monotonic() - self.began:4.0f} s  {column}: {what}: {text}", flush=True)

    def attempt(self, column: str, name: str, phase: Callable[[], None]) -> bool:
        try:
            if self.secs_left() <= 0:
                raise Failure("no time is left")
            phase()
        except Exception as error:  # whatever it is, the later phases are worth running
            self.failures += 1
            self.report(column, f"phase {name}", "failed")
            print(f"        {error!r} {getattr(error, 'stderr', '')}", flush=True)
            return False
        return True

    @contextlib.contextmanager
    def running(self, plane: SomePlane) -> Iterator[SomePlane]:
        try:
            plane.start()
            yield plane
        finally:
            plane.stop()
            if logs := self.options.logs:
                for log in plane.folder.glob("*.log"):
                    shutil.copy(log, f"{logs}/{time.monotonic() - self.began:04.0f}-{plane.port}-{log.name}")
            for data in ("data", "etcd"):
                shutil.rmtree(plane.folder / data, ignore_errors=True)

    def plane(self, name: str) -> Plane:
        if name == "upstream":
            return Upstream(self.root, self.options.upstream)
        return Skiff(self.root, self.options.old if name == "old" else self.options.binary)

    def kbench(self, plane: Plane, arguments: str) -> Any:
        done = subprocess.run(kbench_command(plane, arguments), capture_output=True, text=True, check=True, timeout=self.limit(120))
        report = json.loads(done.stdout)
        # Failed requests are fast.
        if any(key.endswith("errors") and value for key, value in report.items()):
            raise Failure(f"requests failed: {done.stderr}")
        return report

    def print_table(self) -> None:
        columns = sorted({column for row in self.results.values() for column in row}, key=lambda it: (it.split()[0], len(it), it))
        print(f"\n| what | {' | '.join(columns)} |\n|{' --- |' * (len(columns) + 1)}")
        for what, row in self.results.items():
            print(f"| {what} | {' | '.join(row.get(column, '') for column in columns)} |")


def kbench_command(plane: Plane, arguments: str) -> list[str]:
    return [os.environ["KBENCH"], "--kubeconfig", str(plane.kubeconfig), *arguments.split()]


def scheduling_rate(bench: Bench, plane: Plane, nodes: int) -> float:
    fakes = Process(kbench_command(plane, f"fake-nodes --count {nodes} --heartbeat"), plane.folder / "fakes.log", pipes=True)
    try:
        fakes.read_line(bench.limit())
        plane.settle(bench.limit(10))
        report = bench.kbench(plane, f"schedule --pods {bench.options.rate_pods}")
        if report["bound"] < report["pods"]:
            raise Failure(f"only {report['bound']} pods were bound")
        return float(report["bound_per_s"])
    finally:
        fakes.kill()


def measure_rates(bench: Bench, name: str, nodes: int) -> None:
    column, pods = f"{name} {nodes}", bench.options.rate_pods
    with bench.running(bench.plane(name)) as plane:
        plane.settle(bench.limit(10))
        bench.report(column, "pod creates per second", bench.kbench(plane, f"--namespace created create-pods --count {pods}")["per_s"])
        bench.report(column, "pods scheduled per second", scheduling_rate(bench, plane, nodes))


def add_two_servers(bench: Bench, stack: contextlib.ExitStack, first: Skiff) -> None:
    for number in (1, 2):
        stack.enter_context(bench.running(Skiff(bench.root, first.binary, PORT + 10 * number, first, first.flags)))
    api = first.api()
    until("three voters", lambda: 'skiff_store_members{role="voter"} 3' in api.text("GET", "/metrics"), bench.limit(30), 0.5)


def measure_servers(bench: Bench) -> None:
    with contextlib.ExitStack() as stack:
        first = stack.enter_context(bench.running(Skiff(bench.root, bench.options.binary)))

        def creates_per_sec(namespace: str) -> float:
            first.settle(bench.limit(10))
            return float(bench.kbench(first, f"--namespace {namespace} create-pods --count {bench.options.rate_pods}")["per_s"])

        alone = creates_per_sec("one")
        add_two_servers(bench, stack, first)
        together = creates_per_sec("three")
        bench.report("skiff 0", "pod creates per second of one server; of three", f"{alone:,.0f}; {together:,.0f}")
        bench.report("skiff 0", "writes of three servers against one", together / alone)


@contextlib.contextmanager
def hollow_nodes(bench: Bench, plane: Plane, nodes: int, watches: str) -> Iterator[Hollow]:
    hollow = Hollow(os.environ["HOLLOW"], plane, nodes, watches)
    try:
        until("the nodes to register", lambda: hollow.ask()["registered"] == nodes, bench.limit())
        # Nodes that join one by one would send each other gigabytes, which two cores take minutes for.
        plane.settle(bench.limit(20))
        hollow.ask("watch")
        time.sleep(1)
        until("the watches", hollow.are_watching, bench.limit())
        yield hollow
    except Failure as failure:
        raise Failure(f"{failure}; the hollow nodes logged: {hollow.log.read_text()[-1000:]}") from failure
    finally:
        hollow.kill()


def report_idle(bench: Bench, column: str, what: str, plane: Plane, hollow: Hollow) -> None:
    plane.settle(bench.limit(20))
    before, secs = hollow.ask()["renewals"], bench.options.idle_seconds
    bench.report(column, f"{what}: CPU, % of a core", 100 * plane.cores_used(secs))
    bench.report(column, f"{what}: lease renewals per second", (hollow.ask()["renewals"] - before) / secs)
    bench.report(column, f"{what}: RSS, MiB", plane.memory_mib())


def measure_leases(bench: Bench, name: str, nodes: int) -> None:
    with bench.running(bench.plane(name)) as plane, hollow_nodes(bench, plane, nodes, "pods") as hollow:
        report_idle(bench, f"{name} {nodes}", "idle without pods", plane, hollow)


def run_pods(bench: Bench, plane: Plane, hollow: Hollow, pods: int) -> None:
    api = plane.api()
    for first in range(0, pods, PODS_PER_NODE):
        app = f"app-{first}"
        spec = {"replicas": min(PODS_PER_NODE, pods - first), "selector": {"matchLabels": {"app": app}}, "template": pod_template(app)}
        api.text("POST", "/apis/apps/v1/namespaces/default/deployments", {"metadata": {"name": app}, "spec": spec})
    until("the pods", lambda: hollow.ask()["started"] >= pods, bench.limit())


def measure_failover(bench: Bench, nodes: int) -> None:
    # Nothing listens at the receiver, which changes nothing about the cost of looking for problems.
    for setting, flags in (("off", ""), ("on", f"--failover --alert-url http://{ADDRESS}:9/")):
        with contextlib.ExitStack() as stack:
            first = stack.enter_context(bench.running(Skiff(bench.root, bench.options.binary, flags=flags)))
            add_two_servers(bench, stack, first)
            hollow = stack.enter_context(hollow_nodes(bench, first, nodes, "pods"))
            run_pods(bench, first, hollow, bench.options.rate_pods)
            report_idle(bench, f"skiff {nodes}", f"idle leader, fail-over and alerts {setting}", first, hollow)


def pod_template(app: str) -> dict[str, Any]:
    container = {
        "name": "app",
        "image": "registry.test/app:1",
        "args": ["serve", "--listen=:8080", "--log-format=json"],
        "ports": [{"name": "http", "containerPort": 8080}],
        "env": [{"name": "POD_NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}, {"name": "LOG_LEVEL", "value": "info"}],
        "resources": {"requests": {"cpu": "100m", "memory": "128Mi"}, "limits": {"memory": "256Mi"}},
        "readinessProbe": {"httpGet": {"path": "/ready", "port": "http"}},
    }
    return {"metadata": {"labels": {"app": app}}, "spec": {"containers": [container]}}


def p99(samples: list[float]) -> float:
    return sorted(samples)[math.ceil(0.99 * len(samples)) - 1]


class Cluster:
    """The phases of one cluster. Deployment N is `app-N`, and has as many pods as a node."""

    def __init__(self, bench: Bench, column: str, plane: Plane, hollow: Hollow, nodes: int) -> None:
        self.bench, self.column, self.plane, self.hollow, self.nodes = bench, column, plane, hollow, nodes
        self.report = partial(bench.report, column)
        self.exposed = range(0, nodes, DEPLOYMENTS_PER_SERVICE)
        self.real: Agent | None = None
        self.restarted_at: float | None = None
        self.failed_from = nodes
        self.empty_mib = plane.memory_mib()
        self.wrongly_marked: set[int] = set()

    def measure(self) -> None:
        try:
            self.plane.api().call("POST", PROBED.rpartition("/")[0], {"metadata": {"name": "probe"}})
            self.bench.attempt(self.column, "deployments", self.deployments)
            for name in CLUSTER_PHASES:
                if name in self.bench.options.phases:
                    self.bench.attempt(self.column, name, getattr(self, name))
            self.bench.attempt(self.column, "totals", self.totals)
        finally:
            if self.real:
                self.real.kill()

    @contextlib.contextmanager
    def observed(self, phase: str) -> Iterator[None]:
        """Reports the duration and cost of a phase, and the latency of other requests meanwhile."""
        latencies: dict[str, list[float]] = {"PATCH": [], "GET": []}
        stop, api = threading.Event(), self.plane.api()

        def probe() -> None:
            while not stop.is_set():
                for method, body in (("PATCH", {"data": {"time": str(time.time())}}), ("GET", None)):
                    began = time.monotonic()
                    try:
                        api.text(method, PROBED, body)
                        latencies[method].append(time.monotonic() - began)
                    except Failure:
                        latencies[method].append(math.inf)
                stop.wait(0.1)

        prober = threading.Thread(target=probe)
        began, cpu, own_cpu = time.monotonic(), self.plane.cpu_secs(), self.hollow.cpu_secs()
        traffic = self.real.traffic_bytes() if self.real else 0
        prober.start()
        try:
            yield
            self.report(f"{phase}: seconds", time.monotonic() - began)
        finally:
            stop.set()
            prober.join()
            cpu, own_cpu = self.plane.cpu_secs() - cpu, self.hollow.cpu_secs() - own_cpu
            self.report(f"{phase}: CPU seconds of the server; of the hollow nodes", f"{cpu:.1f}; {own_cpu:.1f}")
            slowest = [f"{1000 * p99(samples or [math.nan]):.0f}" for samples in latencies.values()]
            self.report(f"{phase}: p99 of writes; of reads, ms", "; ".join(slowest))
            writes = [f"{1000 * secs:.0f}" for secs in latencies["PATCH"][:1] + sorted(latencies["PATCH"][1:])[-1:]]
            self.report(f"{phase}: first write, which connects; slowest other, ms", "; ".join(writes))
            if self.real:
                self.report(f"{phase}: agent's traffic, kB", (self.real.traffic_bytes() - traffic) / 1000)

    def path(self, group: str, plural: str, number: int) -> str:
        return f"{group}/namespaces/bench-{number // DEPLOYMENTS_PER_NAMESPACE}/{plural}"

    def until_counted(self, counter: str, wanted: int) -> None:
        try:
            until(f"{wanted} pods {counter}", lambda: self.hollow.ask()[counter] >= wanted, self.bench.limit())
        except Failure as failure:
            raise Failure(f"{failure}: {self.hollow.ask()}") from failure

    def deployments(self) -> None:
        def fill(first: int) -> None:
            api, namespace = self.plane.api(), f"bench-{first // DEPLOYMENTS_PER_NAMESPACE}"
            api.call("POST", "/api/v1/namespaces", {"metadata": {"name": namespace}})
            until("a service account", lambda: api.has(f"/api/v1/namespaces/{namespace}/serviceaccounts/default"), self.bench.limit())
            for number in range(first, min(first + DEPLOYMENTS_PER_NAMESPACE, self.nodes)):
                app = f"app-{number}"
                spec = {"replicas": PODS_PER_NODE, "selector": {"matchLabels": {"app": app}}, "template": pod_template(app)}
                api.text("POST", self.path("/apis/apps/v1", "deployments", number), {"metadata": {"name": app}, "spec": spec})

        with self.observed("Deployments until all pods run"), ThreadPoolExecutor(4) as pool:
            list(pool.map(fill, range(0, self.nodes, DEPLOYMENTS_PER_NAMESPACE)))
            self.until_counted("started", self.nodes * PODS_PER_NODE)
        self.plane.settle(self.bench.limit(30))

    def services(self) -> None:
        api = self.plane.api()

        def are_ready() -> bool:
            slices = api.text("GET", "/apis/discovery.k8s.io/v1/endpointslices")
            return slices.count('"targetRef"') >= len(self.exposed) * PODS_PER_NODE

        with self.observed("Services until all have endpoints"):
            for number in self.exposed:
                spec = {"selector": {"app": f"app-{number}"}, "ports": [{"port": 80, "targetPort": "http"}]}
                api.call("POST", self.path("/api/v1", "services", number), {"metadata": {"name": f"app-{number}"}, "spec": spec})
            until("the endpoints", are_ready, self.bench.limit(60), 0.3)
        self.plane.settle(self.bench.limit(30))

    def agent(self) -> None:
        if not isinstance(self.plane, Skiff):
            return
        real, api = Agent(self.plane), self.plane.api()
        self.real = real

        def is_ready() -> bool:
            real.check()
            return api.has("/api/v1/nodes/real") and "KubeletReady" in api.text("GET", "/api/v1/nodes/real")

        self.report("agent: seconds until Ready", until("the agent", is_ready, self.bench.limit(45), 0.3))
        time.sleep(3)
        self.report("agent: traffic of its start, kB", real.traffic_bytes() / 1000)

    def idle(self) -> None:
        real, began = self.real, time.monotonic()
        traffic, cpu = (real.traffic_bytes(), real.cpu_secs()) if real else (0, 0.0)
        report_idle(self.bench, self.column, "idle", self.plane, self.hollow)
        if real:
            secs = time.monotonic() - began
            self.report("idle: agent's traffic, kB a minute", (real.traffic_bytes() - traffic) / 1000 * 60 / secs)
            self.report("idle: agent's CPU, % of a core", 100 * (real.cpu_secs() - cpu) / secs)
            self.report("idle: agent's RSS, MiB", real.memory_mib())

    def latency(self) -> None:
        api, pods = self.plane.api(), "/api/v1/namespaces/default/pods"
        starts: list[float] = []
        memory = self.plane.memory_mib()
        stored = re.search(r"^skiff_store_object_bytes (\S+)$", api.text("GET", "/metrics"), re.M)
        if stored:
            self.report("objects, MiB", float(stored[1]) / 2**20)
            self.report("RSS against the objects' bytes", memory * 2**20 / float(stored[1]))
            self.report("the same without that of the empty cluster", (memory - self.empty_mib) * 2**20 / float(stored[1]))

        def is_running(name: str) -> bool:
            return bool(api.call("GET", f"{pods}/{name}")["status"]["phase"] == "Running")

        deadline = time.monotonic() + self.bench.limit(30)
        with self.observed("single pods"):
            while len(starts) < POD_STARTS and time.monotonic() < deadline:
                began, name = time.monotonic(), f"single-{len(starts)}"
                api.call("POST", pods, pod_template("single") | {"metadata": {"name": name}})
                until("a pod to run", partial(is_running, name), self.bench.limit(30), 0.005)
                starts.append(time.monotonic() - began)
        self.report("p99 of pod starts, ms", 1000 * p99(starts))

        began = time.monotonic()
        listed = sum(map(len, api.chunks("GET", "/api/v1/pods")))
        self.report("list of all pods: seconds; MiB", f"{time.monotonic() - began:.2f}; {listed / 2**20:.0f}")

    def rolling(self) -> None:
        api, rolled, before = self.plane.api(), self.exposed[:ROLLED_MAX], self.hollow.ask()
        change = {"spec": {"template": {"metadata": {"annotations": {"rolled": "1"}}}}}
        self.report("rolling update: pods", len(rolled) * PODS_PER_NODE)
        with self.observed("rolling update"):
            for number in rolled:
                api.call("PATCH", f"{self.path('/apis/apps/v1', 'deployments', number)}/app-{number}", change)
            for counter in ("started", "ended"):
                self.until_counted(counter, before[counter] + len(rolled) * PODS_PER_NODE)
        self.plane.settle(self.bench.limit(20))

    def policies(self) -> None:
        api = self.plane.api()
        with self.observed("NetworkPolicies and 5 s"):
            for number in self.exposed[:ROLLED_MAX]:
                selector = {"matchLabels": {"app": f"app-{number}"}}
                spec = {"podSelector": selector, "ingress": [{"from": [{"podSelector": selector}]}]}
                policies = self.path("/apis/networking.k8s.io/v1", "networkpolicies", number)
                api.call("POST", policies, {"metadata": {"name": f"app-{number}"}, "spec": spec})
            time.sleep(4)
            self.plane.settle(self.bench.limit(30))
        if self.real:
            self.report("with NetworkPolicies: agent's RSS, MiB", self.real.memory_mib())

    def overload(self) -> None:
        role = {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "view"}
        binding = {"metadata": {"name": "flood"}, "roleRef": role, "subjects": [{"kind": "User", "name": "flood"}]}
        self.plane.api().call("POST", "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", binding)

        memory = [self.plane.memory_mib()]
        before = self.hollow.ask(f"flood {FLOOD_CONNECTIONS}")
        try:
            with self.observed("overload"):
                for _ in range(FLOOD_SECS):
                    time.sleep(1)
                    memory.append(self.plane.memory_mib())
        finally:
            after = self.hollow.ask("flood 0")
        self.report("overload: responses with 429", after["throttled"] - before["throttled"])
        self.report("overload: additional RSS, MiB", max(memory) - memory[0])
        self.plane.settle(self.bench.limit(30))

    def restart(self) -> None:
        self.report("peak RSS before the restart, MiB", self.plane.memory_mib("VmHWM"))
        began, before = time.monotonic(), self.hollow.ask()
        self.plane.restart()
        self.restarted_at = time.monotonic()
        self.report("restart: seconds until ready", self.restarted_at - began)

        def have_reconnected() -> bool:
            return self.hollow.are_watching() and self.hollow.ask()["renewals"] >= before["renewals"] + self.nodes

        with self.observed("all nodes reconnect"):
            until("the nodes to reconnect", have_reconnected, self.bench.limit())
        self.report("all nodes reconnect: lists", self.hollow.ask()["lists"] - before["lists"])

    def unreachable(self) -> int:
        """Counts the silenced nodes that are marked unreachable, and remembers any others that are."""
        marked = set()
        for node in self.plane.api().text("GET", "/api/v1/nodes").split('"metadata":{"name":"hollow-')[1:]:
            if '"type":"Ready","status":"Unknown"' in node:
                marked.add(int(node[:5]))
        self.wrongly_marked |= {number for number in marked if number < self.failed_from}
        return len(marked - self.wrongly_marked)

    def failure(self) -> None:
        count = self.nodes // 10
        self.unreachable()
        self.failed_from = self.nodes - count
        with self.observed("a tenth of the nodes fail, until all are unreachable"):
            self.hollow.ask(f"fail {count}")
            until("the nodes to be marked", lambda: self.unreachable() >= count, self.bench.limit(2 * GRACE_SECS), 2)
            self.plane.settle(self.bench.limit(20))

    def totals(self) -> None:
        # Nodes that came back too late are marked only when the grace period after the restart is over.
        self.unreachable()
        grace_secs = GRACE_SECS + GRACE_SECS_PER_NODE * self.nodes
        while self.restarted_at and time.monotonic() < self.restarted_at + grace_secs:
            time.sleep(2)
            self.unreachable()

        counters = self.hollow.ask()
        self.report("healthy nodes marked unreachable", len(self.wrongly_marked))
        self.report("lease renewals; those slower than 1 s", f"{counters['renewals']:,}; {counters['slow_renewals']:,}")
        self.report("responses with 429; without Retry-After", f"{counters['throttled']:,}; {counters['throttled_without_retry_after']:,}")
        self.report("peak RSS of the last process, MiB", self.plane.memory_mib("VmHWM"))


def measure_cluster(bench: Bench, name: str, nodes: int) -> None:
    column = f"{name} {nodes}"
    with bench.running(bench.plane(name)) as plane:
        began = time.monotonic()
        with hollow_nodes(bench, plane, nodes, plane.watches) as hollow:
            bench.report(column, "nodes register and watch: seconds", time.monotonic() - began)
            bench.report(column, "watches", hollow.ask()["watching"])
            bench.report(column, "RSS without pods, MiB", plane.memory_mib())
            Cluster(bench, column, plane, hollow, nodes).measure()


def measure(bench: Bench) -> None:
    options = bench.options
    sizes = sorted(options.sizes, reverse=True)
    others = [name for name in ("old", "upstream") if getattr(options, name)]

    if "rates" in options.phases:
        compared = [nodes for nodes in sizes if nodes <= COMPARED_NODES_MAX][:1]
        for name, nodes in [("skiff", nodes) for nodes in sizes] + [(name, nodes) for name in others for nodes in compared]:
            bench.attempt(f"{name} {nodes}", "rates", partial(measure_rates, bench, name, nodes))
    if "servers" in options.phases:
        bench.attempt("skiff 0", "servers", partial(measure_servers, bench))
    if "leases" in options.phases:
        for name in ["skiff", "old"] if options.old else ["skiff"]:
            bench.attempt(f"{name} {sizes[0]}", "leases", partial(measure_leases, bench, name, sizes[0]))
    if "failover" in options.phases:
        bench.attempt(f"skiff {sizes[0]}", "failover", partial(measure_failover, bench, sizes[0]))
    if set(CLUSTER_PHASES) & set(options.phases):
        upstream = [("upstream", nodes) for nodes in sizes if options.upstream and nodes <= options.upstream_nodes_max]
        for name, nodes in [("skiff", nodes) for nodes in sizes] + upstream:
            bench.attempt(f"{name} {nodes}", "cluster", partial(measure_cluster, bench, name, nodes))


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--old", metavar="BINARY", help="an earlier release")
    parser.add_argument("--upstream", metavar="DIR", help="has etcd, kube-apiserver, kube-controller-manager and kube-scheduler")
    parser.add_argument("--upstream-nodes-max", type=int, default=100, help="the largest cluster to fill with upstream (%(default)s)")
    parser.add_argument("--sizes", type=int, nargs="+", default=[100, 1000, 5000], metavar="NODES")
    parser.add_argument("--phases", nargs="+", choices=PHASES, default=PHASES, metavar="PHASE")
    parser.add_argument("--minutes", type=float, default=30, help="no phase starts later (%(default)s)")
    parser.add_argument("--phase-seconds", type=float, default=240, help="timeout of a phase (%(default)s)")
    parser.add_argument("--idle-seconds", type=float, default=20, help="how long idle CPU is measured (%(default)s)")
    parser.add_argument("--rate-pods", type=int, default=5000, help="pods for each rate (%(default)s)")
    parser.add_argument("--logs", metavar="DIR", help="keep the logs of all processes here")
    return parser.parse_args()


def find_hollow() -> str:
    if named := os.environ.get("HOLLOW"):
        return named
    subprocess.run(["cargo", "build", "--quiet", "--release", "--package", "skiff-hollow"], cwd=ROOT, check=True)
    return str(ROOT / "target/release/skiff-hollow")


def prepare(options: argparse.Namespace) -> Bench:
    """Builds the load generators, and starts the script again in an isolated network."""
    if options.logs:
        os.makedirs(options.logs, exist_ok=True)
    os.environ.update(KBENCH=find_kbench(), HOLLOW=find_hollow())
    restart_isolated("loopback")

    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    # Without a fixed address, the bridge would change it with each agent.
    run("ip -batch -", f"link add br0 up address 02:00:00:00:00:fe type bridge\naddress add {ADDRESS}/24 dev br0")
    return Bench(options, Path(tempfile.mkdtemp()))


def main() -> int:
    bench = prepare(parse_options())
    try:
        measure(bench)
    finally:
        bench.print_table()
    return min(bench.failures, 1)


if __name__ == "__main__":
    sys.exit(main())
