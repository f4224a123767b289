#!/usr/bin/env python3
"""Compares the request rates of binaries with those of the first, in alternating runs on this machine.

Every round has a new server of each binary, without a node, and runs each workload on one after the other. A ratio is the
median of the ratios of the single rounds, so that a change in the machine's speed cancels out.

The work per request is steadier than the rate: instructions where `perf stat` can count them, CPU time elsewhere. KBENCH names
the load generator; by default it is built from benches/kbench.
"""

import argparse
import contextlib
import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from isolated import restart_isolated
from local_server import Server

ROOT = Path(__file__).resolve().parents[1]
IDLE_SECS = 0.1


@dataclass(frozen=True)
class Workload:
    name: str
    arguments: str
    # The rate's key in kbench's report.
    rate: str
    # The number of requests or events; None if it is the rate times MIXED_SECS.
    count: int | None


MIXED_SECS = 2
# In this order: the list reads the created pods. kbench lists twice, consistently and from the cache.
WORKLOADS = [
    Workload("pod creates", "create-pods --count 5000 --concurrency 32", "per_s", 5000),
    Workload("LIST of 5,000 pods", "list --n 15 --concurrency 1", "latest_per_s", 30),
    Workload("80 % GET, 20 % UPDATE", f"mixed --seconds {MIXED_SECS} --concurrency 64", "ops_per_s", None),
    Workload("watch events, 1,000 watchers", "watch-fanout --watchers 1000 --events 300", "delivered_per_s", 300_000),
]


@dataclass(frozen=True)
class Sample:
    rate: float
    # Instructions or CPU seconds of the server, per request or event.
    work: float


def find_kbench() -> str:
    if named := os.environ.get("KBENCH"):
        return named
    manifest = ROOT / "benches/kbench/Cargo.toml"
    target = ROOT / "target/kbench"
    subprocess.run(["cargo", "build", "--quiet", "--release", "--manifest-path", manifest, "--target-dir", target], check=True)
    return str(target / "release/kbench")


def can_count_instructions() -> bool:
    if not shutil.which("perf"):
        return False
    counted = subprocess.run(["perf", "stat", "-x,", "-e", "instructions", "true"], capture_output=True, text=True)
    return counted.stderr[:1].isdigit()


@contextlib.contextmanager
def server(binary: str, *flags: str) -> Iterator[tuple[int, Path]]:
    """Yields the process ID and the directory of a ready server."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        with Server(binary, folder / "data", flags, kubeconfig=folder / "kubeconfig").running() as process:
            yield process.popen.pid, folder


def wait_until_idle(pid: int) -> None:
    """A server goes on saving its state after the last response, which would slow the next one."""

    def ticks() -> list[str]:
        return Path(f"/proc/{pid}/stat").read_text().rsplit(")")[-1].split()[11:13]

    before = None
    while before != (before := ticks()):
        time.sleep(IDLE_SECS)


def measure(kbench: str, workload: Workload, pid: int, folder: Path, counts_instructions: bool) -> Sample:
    command = [kbench, "--kubeconfig", f"{folder}/kubeconfig", "--pids", str(pid), *workload.arguments.split()]
    if counts_instructions:
        command = ["perf", "stat", "-x,", "-e", "instructions", "-o", f"{folder}/perf", "-p", str(pid), "--", *command]
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode != 0:
        sys.exit(f"{workload.name}: {done.stderr}")

    report = json.loads(done.stdout)
    # Failed requests are fast.
    if any(key.endswith("errors") and value for key, value in report.items()):
        sys.exit(f"{workload.name}: requests failed: {done.stderr}")

    work = report["server_cpu_s"]
    if counts_instructions:
        work = int((folder / "perf").read_text().strip().splitlines()[-1].split(",")[0])
    rate = report[workload.rate]
    return Sample(rate, work / (workload.count or rate * MIXED_SECS))


def print_table(binaries: list[str], samples: dict[tuple[int, Workload], list[Sample]], unit: str) -> None:
    print(f"| workload | binary | per second | ratio (range) | {unit} per request, ratio |")
    print("| --- | --- | --- | --- | --- |")
    for workload in WORKLOADS:
        for index, binary in enumerate(binaries):
            pairs = list(zip(samples[0, workload], samples[index, workload], strict=True))
            rates = [own.rate / first.rate for first, own in pairs]
            rate = statistics.median(own.rate for _, own in pairs)
            work = statistics.median(own.work / first.work for first, own in pairs)
            ratio = f"{statistics.median(rates):.2f} ({min(rates):.2f} to {max(rates):.2f})"
            print(f"| {workload.name} | {binary} | {rate:,.0f} | {ratio} | {work:.2f} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("baseline")
    parser.add_argument("binary", nargs="+")
    parser.add_argument("--rounds", type=int, default=7)
    options = parser.parse_args()
    binaries = [options.baseline, *options.binary]
    kbench = os.environ["KBENCH"] = find_kbench()
    restart_isolated()
    counts_instructions = can_count_instructions()

    samples: dict[tuple[int, Workload], list[Sample]] = {}
    order = list(range(len(binaries)))
    for number in range(options.rounds):
        print(f"round {number + 1} of {options.rounds}", file=sys.stderr)
        with contextlib.ExitStack() as running:
            servers = [running.enter_context(server(binary)) for binary in binaries]
            for workload in WORKLOADS:
                for index in order:
                    pid, folder = servers[index]
                    samples.setdefault((index, workload), []).append(measure(kbench, workload, pid, folder, counts_instructions))
                    wait_until_idle(pid)
        # No binary always runs after the same other one.
        order.reverse()
    print_table(binaries, samples, "instructions" if counts_instructions else "CPU time")


if __name__ == "__main__":
    main()
