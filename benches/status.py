#!/usr/bin/env python3
"""Measures `skiff status` while a cluster grows to 5,000 and to 50,000 pods.

Each application is a Deployment of ten pods with its ReplicaSet, Service and Ingress, and a namespace has ten applications. The
pods of every hundredth application crash. The server runs no controllers, so this script writes the statuses.
"""

import argparse
import http.client
import json
import statistics
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from compare import server, wait_until_idle
from isolated import restart_isolated
from volumes import CLIENTS, Api, Json, cpu_secs

REPLICAS = 10
APPLICATIONS_PER_NAMESPACE = 10
BROKEN_EVERY = 100
ROUNDS = 5
# A problem is reported only after it has lasted for 30 s.
GRACE_SECS = 31
LONG_AGO = "2026-01-01T00:00:00Z"


class LastingApi(Api):
    """Each thread keeps its connection. Handshakes would take most of the time."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.own = threading.local()

    def send(self, method: str, path: str, bodies: list[Json | None]) -> bytes:
        if not hasattr(self.own, "connection"):
            self.own.connection = http.client.HTTPSConnection(self.host, context=self.context)
        for body in bodies:
            self.own.connection.request(method, path, json.dumps(body), {"Content-Type": "application/json"})
            response = self.own.connection.getresponse()
            text: bytes = response.read()
            assert response.status < 300, text
        return text


def pod_status(is_broken: bool) -> Json:
    container: Json = {"name": "c", "image": "i", "imageID": "i", "ready": True, "restartCount": 0}
    container["state"] = {"running": {"startedAt": LONG_AGO}}
    if is_broken:
        container |= {"ready": False, "restartCount": 9, "state": {"waiting": {"reason": "CrashLoopBackOff"}}}
        container["lastState"] = {"terminated": {"exitCode": 1, "reason": "Error"}}

    kinds = ["PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady", "PodScheduled"]
    failed = ["Ready", "ContainersReady"] if is_broken else []
    conditions = [{"type": kind, "status": str(kind not in failed), "lastTransitionTime": LONG_AGO} for kind in kinds]
    return {"phase": "Running", "conditions": conditions, "containerStatuses": [container]}


def create_owner(api: Api, path: str, body: Json, ready: int) -> Json:
    """Returns the reference for its dependents."""
    created = json.loads(api.send("POST", path, [body]))
    created["status"] = {"observedGeneration": 1, "replicas": REPLICAS, "readyReplicas": ready, "availableReplicas": ready}
    name, uid = created["metadata"]["name"], created["metadata"]["uid"]
    api.send("PUT", f"{path}/{name}/status", [created])
    return {"apiVersion": "apps/v1", "kind": created["kind"], "name": name, "uid": uid, "controller": True}


def create_application(api: Api, number: int) -> None:
    name = f"app{number}"
    namespace = f"namespaces/ns{number // APPLICATIONS_PER_NAMESPACE}"
    is_broken = number % BROKEN_EVERY == 0
    labels = {"app": name}
    pod_spec = {"nodeName": "n", "containers": [{"name": "c", "image": "i", "ports": [{"containerPort": 80}]}]}
    spec = {"replicas": REPLICAS, "selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod_spec}}

    owners: list[Json] = []
    for plural in "deployments", "replicasets":
        body = {"metadata": {"name": name, "ownerReferences": owners}, "spec": spec}
        owners = [create_owner(api, f"/apis/apps/v1/{namespace}/{plural}", body, 0 if is_broken else REPLICAS)]

    pods = [{"metadata": {"name": f"{name}-{i}", "labels": labels, "ownerReferences": owners}, "spec": pod_spec} for i in range(REPLICAS)]
    api.send("POST", f"/api/v1/{namespace}/pods", list(pods))
    for i, pod in enumerate(pods):
        api.send("PUT", f"/api/v1/{namespace}/pods/{name}-{i}/status", [pod | {"status": pod_status(is_broken)}])

    service = {"metadata": {"name": name}, "spec": {"selector": labels, "ports": [{"port": 80}]}}
    api.send("POST", f"/api/v1/{namespace}/services", [service])
    paths = [{"path": "/", "pathType": "Prefix", "backend": {"service": {"name": name, "port": {"number": 80}}}}]
    ingress = {"metadata": {"name": name}, "spec": {"rules": [{"host": f"{name}.test", "http": {"paths": paths}}]}}
    api.send("POST", f"/apis/networking.k8s.io/v1/{namespace}/ingresses", [ingress])


def grow(api: Api, applications: range) -> None:
    for number in applications[::APPLICATIONS_PER_NAMESPACE]:
        name = f"ns{number // APPLICATIONS_PER_NAMESPACE}"
        api.send("POST", "/api/v1/namespaces", [{"metadata": {"name": name}}])
        api.send("POST", f"/api/v1/namespaces/{name}/serviceaccounts", [{"metadata": {"name": "default"}}])
    with ThreadPoolExecutor(CLIENTS) as pool:
        list(pool.map(lambda number: create_application(api, number), applications))


def measure(binary: str, pid: int, folder: Path) -> str:
    elapsed = []
    cpu_before = cpu_secs(pid)
    for _ in range(ROUNDS):
        start = time.monotonic()
        ended = subprocess.run([binary, "status", "-o", "json", "--kubeconfig", folder / "kubeconfig"], capture_output=True)
        elapsed.append(time.monotonic() - start)
    cpu = (cpu_secs(pid) - cpu_before) / ROUNDS

    found = json.loads(ended.stdout)["workloads"]
    broken = sum(problem["reason"] == "Crashed" for problem in found["problems"])
    return f"{statistics.median(elapsed):.2f} s | {cpu:.2f} s | {broken} | {'no' if found['incomplete'] else 'yes'}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--pods", type=int, nargs="+", default=[5_000, 50_000], help="multiples of 100, ascending")
    arguments = parser.parse_args()
    restart_isolated()

    print("| pods | elapsed | CPU of the server | crashing applications found | complete |")
    with server(arguments.binary, "--disable-controller-manager", "--disable-scheduler") as (pid, folder):
        applications = 0
        for pods in arguments.pods:
            grow(LastingApi(folder), range(applications, pods // REPLICAS))
            applications = pods // REPLICAS
            time.sleep(GRACE_SECS)
            wait_until_idle(pid)
            print(f"| {pods:,} | {measure(arguments.binary, pid, folder)} |", flush=True)


if __name__ == "__main__":
    main()
