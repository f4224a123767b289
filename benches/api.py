#!/usr/bin/env python3
"""Compares the processor time that each kind of request costs skiff and upstream's whole control plane.

Both run at once, and take turns at each row. A row's ratio is the median of the rounds' ratios. Its time leaves out what the plane
uses while it is idle. All rows run with a tenth of the objects first, which shows how a request's cost grows with the collection.
The memory is what skiff's peak RSS adds during ten lists at once.
"""

import argparse
import contextlib
import json
import os
import re
import statistics
import subprocess
import tempfile
import time
from base64 import b64encode
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from api_client import Client, allowing_webhook
from api_rows import Fixture, Row, rows
from isolated import restart_isolated
from planes import ADDRESS, PORT, Plane, Skiff, Upstream, run

TEMPLATE = Path(__file__).with_name("kbench") / "templates/pod.json"
LISTS_AT_ONCE = 10
# A plane is calm when it uses less than this share of a core.
CALM_CORES = 0.15
CALM_SECS_MAX = 20


@dataclass
class Side:
    plane: Plane
    client: Client
    idle_cores: float = 0

    def cost(self, row: Row) -> float:
        """Processor seconds for one unit of the row, including the work that the requests leave behind."""
        work = row.prepare(self.client)
        self.calm_down()
        before, began = self.plane.cpu_secs(), time.monotonic()
        work()
        self.calm_down()
        idle = self.idle_cores * (time.monotonic() - began)
        return max(self.plane.cpu_secs() - before - idle, 1e-6) / row.units

    def calm_down(self) -> None:
        deadline = time.monotonic() + CALM_SECS_MAX
        while self.plane.cores_used(0.05) > CALM_CORES and time.monotonic() < deadline:
            pass

    def growth_mib(self, row: Row) -> float:
        works = [row.prepare(Client(self.plane)) for _ in range(LISTS_AT_ONCE)]
        Path(f"/proc/{self.plane.processes[0].popen.pid}/clear_refs").write_text("5")
        before = self.plane.memory_mib()
        with ThreadPoolExecutor(LISTS_AT_ONCE) as pool:
            list(pool.map(lambda work: work(), works))
        return self.plane.memory_mib("VmHWM") - before


def measure(row: Row, upstream: Side, skiff: Side, rounds: int) -> tuple[float, float, float]:
    """The median costs of upstream and of skiff, and the median ratio."""
    samples = []
    for number in range(rounds):
        costs = {id(side): side.cost(row) for side in ([skiff, upstream] if number % 2 else [upstream, skiff])}
        samples.append((costs[id(upstream)], costs[id(skiff)], costs[id(upstream)] / costs[id(skiff)]))
    theirs, ours, ratio = (statistics.median(column) for column in zip(*samples, strict=True))
    return theirs, ours, ratio


def read_manifests(skiff: Skiff, files: list[str]) -> Iterator[Any]:
    for file in files:
        command = [skiff.binary, "kubectl", f"--kubeconfig={skiff.kubeconfig}", "create", "--dry-run=client", "-ojson", "-f", file]
        text = subprocess.run(command, check=True, capture_output=True, text=True).stdout
        while text := text.lstrip():
            document, end = json.JSONDecoder().raw_decode(text)
            yield from document.get("items", [document])
            text = text[end:]


def encryption_flag(root: Path) -> str:
    provider = {"aescbc": {"keys": [{"name": "bench", "secret": b64encode(os.urandom(32)).decode()}]}}
    resources = [{"resources": ["secrets"], "providers": [provider]}]
    config = {"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": resources}
    (root / "encryption.json").write_text(json.dumps(config))
    return f"--encryption-provider-config={root}/encryption.json"


def compare(options: argparse.Namespace, planes: tuple[Upstream, Skiff], webhook: dict[str, str]) -> None:
    documents = list(read_manifests(planes[1], options.manifests))
    templates = [document["spec"]["template"] for document in documents if document["kind"] == "Deployment"]
    definitions = [document for document in documents if document["kind"] == "CustomResourceDefinition"]
    fixture = Fixture(templates or [json.loads(TEMPLATE.read_text())], definitions, webhook)
    upstream, skiff = sides = [Side(plane, Client(plane)) for plane in planes]
    for side in sides:
        fixture.install(side.client)

    small: dict[str, float] = {}
    print(f"| request | upstream, ms | skiff, ms | ratio | skiff's growth from {options.objects // 10:,} objects | memory, MiB |")
    print("| --- " * 6 + "|", flush=True)
    for objects in (options.objects // 10, options.objects):
        for side in sides:
            fixture.fill(side.client, objects)
        for side in sides:
            side.plane.settle(60)
            side.idle_cores = min(side.plane.cores_used(2) for _ in range(2))

        for row in (row for row in rows(fixture, objects) if re.search(options.rows, row.name)):
            if objects < options.objects:
                small[row.name] = statistics.median(skiff.cost(row) for _ in range(options.rounds))
                continue
            memory = f"{skiff.growth_mib(row):.0f}" if row.is_list else ""
            theirs, ours, ratio = measure(row, upstream, skiff, options.rounds)
            print(
                f"| {row.name} | {theirs * 1e3:.3f} | {ours * 1e3:.3f} | {ratio:.1f} | {ours / small[row.name]:.1f} | {memory} |",
                flush=True,
            )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("upstream", help="a directory with etcd, kube-apiserver, kube-controller-manager and kube-scheduler")
    parser.add_argument(
        "--manifests", nargs="+", default=[], metavar="FILE", help="take the pods of their Deployments, and install their CRDs"
    )
    parser.add_argument(
        "--objects", type=int, default=2000, help="pods and custom objects; there is a fiftieth as many Secrets (%(default)s)"
    )
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--rows", default="", metavar="REGEX", help="run only the rows that match")
    parser.add_argument("--encrypt", action="store_true", help="encrypt Secrets at rest")
    options = parser.parse_args()

    restart_isolated("loopback")
    run("ip -batch -", f"link add br0 up type bridge\naddress add {ADDRESS}/24 dev br0")
    with tempfile.TemporaryDirectory() as name, contextlib.ExitStack() as stack:
        root = Path(name)
        upstream = Upstream(root, options.upstream, encryption_flag(root) if options.encrypt else "")
        skiff = Skiff(root, options.binary, PORT + 100, flags="--secrets-encryption" if options.encrypt else "")
        for plane in (upstream, skiff):
            stack.callback(plane.stop)
            plane.start()
        compare(options, (upstream, skiff), stack.enter_context(allowing_webhook(root)))


if __name__ == "__main__":
    main()
