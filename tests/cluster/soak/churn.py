#!/usr/bin/env python3
"""Creates, uses and deletes uniquely named objects in batches, and measures skiff after each. See docs/development/soak.md.

Exits with 1 if something is left over, or if heaps, files, tasks or metric series grow over the second half of the cycles.
"""

import argparse
import collections
import contextlib
import json
import math
import os
import re
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from urllib.parse import urlencode

from api import NETWORKING, has, name_of
from cluster import Cluster, Topology, parse_options
from growth import growth, is_count_flat, is_heap_flat, second_half
from host import Host
from leaks import Leaks
from system import FAILURES, isolated, program, read, require, run
from traffic import fetch

Sample = collections.Counter[str]

BATCH_CYCLES = 40
OBJECTS = read(Path(__file__).with_name("churn.yaml"))
CRDS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
# Events and the store's history of five minutes rightly grow until the first ones expire.
EVENT_TTL = "1m"
WARM_UP_SECONDS = 360
WEBSOCKET = {
    "Connection": "Upgrade",
    "Upgrade": "websocket",
    "Sec-WebSocket-Version": "13",
    "Sec-WebSocket-Key": "AAAAAAAAAAAAAAAAAAAAAA==",
    "Sec-WebSocket-Protocol": "v5.channel.k8s.io",
}


def cycle(cluster: Cluster, number: int) -> None:
    name = f"cycle{number}"
    node = cluster.nodes[number % len(cluster.nodes)]
    for document in OBJECTS.replace("NAME", name).replace("NODE", node.name).split("---\n"):
        comment, _, body = document.partition("\n")
        cluster.api.call("POST", comment.removeprefix("# POST "), body)

    try:
        use(cluster, name, node)
    except FAILURES as error:
        cluster.violation(f"the cycle {name} on {node.name} fails", repr(error))

    cluster.api.call("DELETE", f"/api/v1/namespaces/{name}")
    cluster.api.call("DELETE", f"{CRDS}/things.{name}.test")


def use(cluster: Cluster, name: str, node: Host) -> None:
    api = cluster.api
    server = cluster.servers[0]
    pods = f"/api/v1/namespaces/{name}/pods"

    # Both streams are abandoned, not ended.
    with api.open(server, "GET", f"{pods}?watch=1&timeoutSeconds=120") as events:
        versions = (json.loads(line)["object"] for line in events)
        pod = next((name_of(each) for each in versions if each["kind"] == "Pod" and has(each, "Ready")), None)
    if not pod:
        raise TimeoutError("the pod is not ready")
    with api.open(server, "GET", f"{pods}/{pod}/log?follow=true") as log:
        log.readline()

    require("the CRD", lambda: api.get(f"/apis/{name}.test/v1"))
    thing = {"apiVersion": f"{name}.test/v1", "kind": "Thing", "metadata": {"name": name}}
    api.call("POST", f"/apis/{name}.test/v1/namespaces/{name}/things", thing)
    require("the Ingress", lambda: fetch(node.init, node.ip, name) == name)
    require("the DNS", lambda: execute(cluster, f"{pods}/{pod}", ["nslookup", "-type=a", f"{name}.{name}.svc.cluster.local"]))


def execute(cluster: Cluster, pod: str, command: list[str]) -> bool:
    """Returns whether the command succeeds. It is `kubectl exec` without the cost of a process."""
    query = urlencode({"command": command, "stdout": "true"}, doseq=True)
    with contextlib.closing(cluster.api.connect(cluster.servers[0])) as connection:
        connection.request("GET", f"{pod}/exec?{query}", headers=WEBSOCKET)
        # A server's frames are not masked, and the last one holds a Status.
        received = b""
        while not (status := re.search(rb'"status": ?"(\w+)"', received)):
            chunk = connection.sock.recv(4096)
            if not chunk:
                raise OSError(f"exec ends without a status: {received!r}")
            received += chunk
    return status[1] == b"Success"


def measure(cluster: Cluster) -> Sample:
    sample = Sample()
    for node in cluster.nodes:
        for sizes in measure_host(node), measure_metrics(cluster, node):
            sample.update({f"{node.name} {name}": size for name, size in sizes.items()})
    return sample


def measure_host(node: Host) -> Sample:
    sizes = Sample()
    for pid in node.main() + node.processes("skiff-ingress|skiff-dns|containerd"):
        name = program(pid)
        status = dict(re.findall(r"(\w+):[ \t]+(\S+)", read(f"/proc/{pid}/status")))
        # A child has its parent's name between fork and exec.
        if "RssAnon" in status and f"{name} threads" not in sizes:
            sizes[f"{name} heap KiB"] = int(status["RssAnon"]) + int(status["VmSwap"])
            sizes[f"{name} threads"] = int(status["Threads"])
            sizes[f"{name} files"] = len(os.listdir(f"/proc/{pid}/fd"))

    for part in "server", "agent/log", "agent/kubelet", "agent/offline-copy", "agent/containerd/containerd.log", "":
        if usage := run("du", "-sxk", node.data / part, check=False):
            sizes[f"/{part} KiB"] = int(usage.split()[0])
    sizes["nft lines"] = node.run("nft", "list", "ruleset").count("\n")
    return sizes


def measure_metrics(cluster: Cluster, node: Host) -> Sample:
    sizes = Sample()
    proxy = f"/api/v1/nodes/{node.name}/proxy/metrics"
    for path in "/metrics" if node in cluster.servers else proxy, f"{proxy}/probes":
        with cluster.api.open(cluster.servers[0], "GET", path) as response:
            text = response.read().decode()
        # A histogram counts once, or two rare requests would look like growth.
        sizes.update(f"{family} series" for family in re.findall(r"^\w+", text, re.M) if not family.endswith("_bucket"))
        sizes["tasks"] += sum(int(count) for count in re.findall(r"^skiff_tasks\{.*\} (\d+)", text, re.M))
    return sizes


def run_batches(cluster: Cluster, options: argparse.Namespace) -> list[Sample]:
    began = time.monotonic()
    next_batch = began
    samples = []
    for first in range(0, options.cycles, BATCH_CYCLES):
        # The history and the Events grow with the rate of writes, so it must not rise when the machine gets less busy.
        time.sleep(max(0, next_batch - time.monotonic()))
        next_batch = time.monotonic() + options.batch_seconds

        with ThreadPoolExecutor(options.parallel) as pool:
            list(pool.map(partial(cycle, cluster), range(first, first + BATCH_CYCLES)))
        require("the deletions", lambda: not cluster.api.items("/api/v1/namespaces?fieldSelector=status.phase=Terminating"))

        sample = measure(cluster)
        sample["seconds"] = int(time.monotonic() - began)
        samples.append(sample)
        (cluster.out / "samples.json").write_text(json.dumps(samples))
        cost = f"{sample['seconds']} s and {cluster.cpu_seconds():.0f} s of CPU"
        cluster.log(f"{first + BATCH_CYCLES} cycles in {cost}; the server's heap is {sample['n1 skiff heap KiB']} KiB")
        if sample["seconds"] > 60 * options.minutes:
            break
    return samples


def judge(cluster: Cluster, samples: list[Sample], at_rest: Sample) -> None:
    is_warm = second_half([sample["seconds"] for sample in samples])[0] >= WARM_UP_SECONDS
    if not is_warm:
        cluster.log(f"SKIPPED: heaps are judged only if the first half takes {WARM_UP_SECONDS} s")

    for name in sorted(at_rest):
        values = [sample[name] for sample in samples]
        if not name.endswith("series"):
            middle = second_half(values)[0]
            cluster.log(f"{name}: first {values[0]}, middle {middle}, last {values[-1]}, trend of the second half {growth(values):+.0f}")

        if re.search(r"skiff\S* heap", name):
            is_flat = not is_warm or is_heap_flat(values)
        else:
            is_flat = name.endswith("KiB") or is_count_flat(values, at_rest[name])
        if not is_flat:
            cluster.violation(f"growth of {name}", [*values, at_rest[name]])


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--cycles", type=int, default=2000, help=f"rounded up to batches of {BATCH_CYCLES}; default: 2000")
    parser.add_argument("--minutes", type=float, default=math.inf, help="begin no batch after this time")
    parser.add_argument("--batch-seconds", type=float, default=30, help="the least time for a batch; default: 30")
    parser.add_argument("--parallel", type=int, default=20, help="cycles at once; default: 20")
    return parse_options(parser)


def main(options: argparse.Namespace, scratch: Path) -> int:
    cluster = Cluster(Topology(servers=1, witnesses=0, agents=1), scratch, options.out)
    cluster.server_flags.append(f"--event-ttl={EVENT_TTL}")
    # There is no other server to move to.
    cluster.api.timeout_seconds = 130

    with cluster.recording():
        cluster.create(cluster.keep(options.binary, "new"))
        require("the nodes", lambda: all(has(node, "Ready") for node in cluster.api.items("/api/v1/nodes")))
        # Without any route, the ingress's process would end between batches.
        spec = {"defaultBackend": {"service": {"name": "none", "port": {"number": 80}}}}
        cluster.api.call("POST", f"{NETWORKING}/ingresses", {"metadata": {"name": "lasting"}, "spec": spec})

        pids = [node.main() for node in cluster.nodes]
        samples = run_batches(cluster, options)
        if pids != [node.main() for node in cluster.nodes]:
            cluster.violation("skiff has restarted, which hides growth")

        Leaks(cluster).finish()
        time.sleep(20)  # for idle threads and watches to end
        judge(cluster, samples, measure(cluster))
    return cluster.verdict()


if __name__ == "__main__":
    sys.exit(isolated(partial(main, parse())))
