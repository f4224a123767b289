#!/usr/bin/env python3
"""working_site.py BINARY... [--rounds N] [--parts PART...]: what a site costs in the form in which people run it.

Prints the medians of alternating runs, with the range and the ratio to the first binary. Every run has a new cluster.

  writes  three servers, each on a disk of its own, while five leader elections renew their Leases every 2 s
  node    a whole server with 50 pods, and then with ten more that have an exec probe every 2 s: under runc, and under the
          default runtime, which is the first suitable crun in PATH
  agent   a whole agent with 20 pods

Memory and processor time are counted as in node.py, so the part `node` needs a quiet machine. Needs root, containerd and loop devices.
"""

import argparse
import contextlib
import json
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import node

Figures = dict[str, float]

TOKEN = "lab-token-lab-token"
SERVERS = 3
ELECTION_SECS = 30
# Covers the moment at which a quiet node pages out the code of its start.
SETTLE_SECS = 12
MEMORY_SECS = 20
PROBE_SECS = 10


@contextlib.contextmanager
def own_disk(folder: Path) -> Iterator[Callable[[], int]]:
    """Mounts a new ext4 on `folder`. Yields a function that returns the kB written to it, including its journal."""
    image = folder.with_suffix(".img")
    folder.mkdir(parents=True)
    # Otherwise the kernel would go on formatting during the measurement.
    eager = "lazy_itable_init=0,lazy_journal_init=0"
    subprocess.run(["mkfs.ext4", "-q", "-b", "4096", "-E", eager, image, "2G"], check=True, stdout=subprocess.DEVNULL)
    subprocess.run(["mount", "-o", "loop", image, folder], check=True)
    device = folder.stat().st_dev

    def written_kb() -> int:
        subprocess.run(["sync", "--file-system", folder], check=True)
        sectors = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()[6]
        return int(sectors) // 2

    try:
        yield written_kb
    finally:
        subprocess.run(["umount", "--lazy", folder], stderr=subprocess.DEVNULL)  # the lab's end may have unmounted it
        image.unlink(missing_ok=True)


def wait_for_nodes(count: int) -> None:
    deadline = time.monotonic() + 120
    while node.kubectl("get", "nodes", "--no-headers").count(" Ready ") < count:
        if time.monotonic() > deadline:
            sys.exit(f"not all {count} nodes have become Ready")
        time.sleep(0.5)


def join(host: int, role: str) -> None:
    node.lab("hosts", str(host))
    node.lab("start", str(host), role, "--server", "https://198.18.0.1:6443", "--token", TOKEN)


def measure_writes() -> Figures:
    folder = Path(node.lab("dir").strip())
    with contextlib.ExitStack() as stack:
        disks = [stack.enter_context(own_disk(folder / str(host))) for host in range(1, SERVERS + 1)]
        stack.enter_context(node.cluster([]))
        for host in range(2, SERVERS + 1):
            join(host, "server")
            wait_for_nodes(host)
        time.sleep(SETTLE_SECS)
        written = node.leader_elections(ELECTION_SECS, disks)
    return {"disk writes of the busiest of three servers, with five leader elections, GB a day": max(written)}


def probes_percent(group: str, runtime_class: str | None) -> float:
    node.run_pods(group, 10, runtime_class, livenessProbe={"exec": {"command": ["true"]}, "periodSeconds": 2})
    time.sleep(3)
    before = node.cpu_seconds()
    time.sleep(PROBE_SECS)
    percent = (node.cpu_seconds() - before) / PROBE_SECS * 100
    node.kubectl("delete", "pods", "-l", f"group={group}")
    return percent


def measure_node() -> Figures:
    with node.cluster([]):
        runc = {"apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass", "metadata": {"name": "runc"}, "handler": "runc"}
        node.kubectl("apply", "-f", "-", stdin=json.dumps(runc))
        time.sleep(SETTLE_SECS)
        node.run_pods("many", 50)
        time.sleep(MEMORY_SECS)
        memory = node.memory_mib()
        under_runc = probes_percent("runc", "runc")
        under_default = probes_percent("default", None)

    return {
        "processor time of a node with ten exec probes every 2 s, under runc, % of a core": under_runc,
        "the same under the default runtime": under_default,
        "PSS of a whole node with 50 pods, MiB": memory["total"],
        **{f"of that, {part}": memory[part] for part in ("skiff", "containerd", "shims", "anonymous")},
    }


def measure_agent() -> Figures:
    with node.cluster(["--disable-agent"]):
        join(2, "agent")
        wait_for_nodes(1)
        time.sleep(SETTLE_SECS)
        node.run_pods("many", 20)
        time.sleep(MEMORY_SECS)
        memory = node.memory_mib(host=2)
    return {
        "anonymous memory of a whole agent with 20 pods, MiB": memory["anonymous"],
        "of that, in containerd": memory["anonymous containerd"],
    }


PARTS = {"writes": measure_writes, "node": measure_node, "agent": measure_agent}


def print_rows(runs: list[list[Figures]]) -> None:
    """`runs` has the figures of all rounds for each binary."""
    for row in runs[0][0]:
        columns = [[figures[row] for figures in rounds] for rounds in runs]
        first = statistics.median(columns[0])
        cells = [f"{statistics.median(values):.4g} ({min(values):.4g} to {max(values):.4g})" for values in columns]
        ratios = [f"{statistics.median(values) / first:.2f}" if first else "" for values in columns[1:]]
        print(f"| {row} | " + " | ".join(cells + ratios) + " |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binaries", nargs="+", metavar="binary")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=list(PARTS))
    options = parser.parse_args()
    for binary in options.binaries:
        if not os.access(binary, os.X_OK):
            parser.error(f"{binary} is not a program")
    node.imitate_a_usual_host()

    names = [os.path.basename(binary) for binary in options.binaries]
    heads = ["what", *names, *(f"ratio of {name}" for name in names[1:])]
    print("| " + " | ".join(heads) + " |\n" + "| --- " * len(heads) + "|", flush=True)
    for part in options.parts:
        runs: list[list[Figures]] = [[] for _ in names]
        for _ in range(options.rounds):
            for binary, rounds in zip(options.binaries, runs, strict=True):
                os.environ["SKIFF_BIN"] = os.path.realpath(binary)
                rounds.append(PARTS[part]())
                print(binary, rounds[-1], file=sys.stderr, flush=True)
        print_rows(runs)


if __name__ == "__main__":
    main()
