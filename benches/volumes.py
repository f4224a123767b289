#!/usr/bin/env python3
"""Measures how the CPU time of binding and scheduling grows: 1,000 claims against 5,000 volumes, over 100 against 500.

The volumes are local, spread over 20 nodes without kubelets. The time is the server's, from the first claim until all claims are
bound and all pods scheduled. It includes their creation.
"""

import argparse
import http.client
import json
import os
import re
import ssl
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from compare import server, wait_until_idle
from isolated import restart_isolated

NODES = 20
CLIENTS = 8
TIMEOUT_SECS = 300
NAMESPACE = "/api/v1/namespaces/default"
Json = dict[str, Any]


class Api:
    def __init__(self, folder: Path) -> None:
        tls = folder / "data/server/tls"
        self.context = ssl.create_default_context(cafile=tls / "server-ca.crt")
        self.context.load_cert_chain(tls / "client-admin.crt", tls / "client-admin.key")
        self.host = re.findall(r"https://([\d.:]+)", (folder / "kubeconfig").read_text())[0]

    def send(self, method: str, path: str, bodies: list[Json | None]) -> bytes:
        """Returns the last response."""
        connection = http.client.HTTPSConnection(self.host, context=self.context)
        for body in bodies:
            connection.request(method, path, json.dumps(body) if body else None, {"Content-Type": "application/json"})
            response = connection.getresponse()
            text = response.read()
            assert response.status < 300, text
        connection.close()
        return text

    def create(self, path: str, objects: list[Json]) -> None:
        shares = [objects[start::CLIENTS] for start in range(min(CLIENTS, len(objects)))]
        with ThreadPoolExecutor(CLIENTS) as pool:
            list(pool.map(lambda share: self.send("POST", path, share), shares))

    def count(self, path: str, text: str) -> int:
        return self.send("GET", path, [None]).count(text.encode())


def node(number: int) -> Json:
    metadata = {"name": f"n{number}", "labels": {"kubernetes.io/hostname": f"n{number}"}}
    return {"metadata": metadata, "status": {"allocatable": {"pods": "110"}}}


def volume(number: int) -> Json:
    host = {"key": "kubernetes.io/hostname", "operator": "In", "values": [f"n{number % NODES}"]}
    spec = {"storageClassName": "c", "accessModes": ["ReadWriteOnce"], "capacity": {"storage": f"{1 + number % 7}Gi"}}
    source = {"local": {"path": f"/v/{number}"}, "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [host]}]}}}
    return {"metadata": {"name": f"v{number}"}, "spec": spec | source}


def claim(number: int) -> Json:
    size = {"requests": {"storage": f"{1 + number % 3}Gi"}}
    return {"metadata": {"name": f"c{number}"}, "spec": {"storageClassName": "c", "accessModes": ["ReadWriteOnce"], "resources": size}}


def pod(number: int) -> Json:
    volumes = [{"name": "v", "persistentVolumeClaim": {"claimName": f"c{number}"}}]
    spec = {"containers": [{"name": "c", "image": "i"}], "tolerations": [{"operator": "Exists"}], "volumes": volumes}
    return {"metadata": {"name": f"p{number}"}, "spec": spec}


def cpu_secs(pid: int) -> float:
    user, system = Path(f"/proc/{pid}/stat").read_text().rsplit(")")[-1].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def measure(binary: str, claims: int, mode: str) -> float:
    with server(binary) as (pid, folder):
        api = Api(folder)
        storage_class = {"metadata": {"name": "c"}, "provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": mode}
        api.create("/apis/storage.k8s.io/v1/storageclasses", [storage_class])
        api.create("/api/v1/nodes", [node(number) for number in range(NODES)])
        api.create("/api/v1/persistentvolumes", [volume(number) for number in range(5 * claims)])
        wait_until_idle(pid)

        before = cpu_secs(pid)
        api.create(f"{NAMESPACE}/persistentvolumeclaims", [claim(number) for number in range(claims)])
        api.create(f"{NAMESPACE}/pods", [pod(number) for number in range(claims)])
        deadline = time.monotonic() + TIMEOUT_SECS
        while api.count(f"{NAMESPACE}/pods", '"nodeName":') < claims:
            assert time.monotonic() < deadline, "not all pods were scheduled"
            time.sleep(1)
        wait_until_idle(pid)
        used = cpu_secs(pid) - before

        assert api.count(f"{NAMESPACE}/persistentvolumeclaims", '"phase":"Bound"') == claims
        return used


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--rounds", type=int, default=3)
    arguments = parser.parse_args()
    restart_isolated()

    for mode in ["Immediate", "WaitForFirstConsumer"]:
        rounds = [[measure(arguments.binary, claims, mode) for claims in (100, 1000)] for _ in range(arguments.rounds)]
        small, large = (statistics.median(times) for times in zip(*rounds, strict=True))
        print(f"{mode}: {small:.2f} s, {large:.2f} s, ratio {large / small:.1f}")


if __name__ == "__main__":
    main()
