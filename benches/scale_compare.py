#!/usr/bin/env python3
"""Compares two binaries in large clusters, in alternating runs with a new server each. Needs root and openssl.

  scheduling  pods that are created and bound in a second, with 1,000 nodes: the phase `rates` of scale.py
  idle        CPU of a server with 5,000 hollow nodes that hold an agent's watches and renew their leases

A ratio is the median of the ratios of the single rounds. KBENCH and HOLLOW name the load generators; by default they are built.
"""

import argparse
import statistics
import sys
import time
from collections.abc import Callable

from planes import Failure, Skiff
from scale import Bench, hollow_nodes, prepare, run_pods, scheduling_rate

SCHEDULING_NODES = 1000
# The interval of a node's heartbeats.
HEARTBEAT_SECS = 10
# Hollow nodes have no kubelet. The server's first attempts to reach one follow each other closely, and are no part of the idle cost.
WARM_UP_SECS = 20


def scheduling(bench: Bench, plane: Skiff) -> float:
    return scheduling_rate(bench, plane, SCHEDULING_NODES)


def idle(bench: Bench, plane: Skiff) -> float:
    nodes, secs = bench.options.idle_nodes, bench.options.idle_seconds
    with hollow_nodes(bench, plane, nodes, plane.watches) as hollow:
        run_pods(bench, plane, hollow, bench.options.idle_pods)
        time.sleep(WARM_UP_SECS)

        before = hollow.ask()
        cores = plane.cores_used(secs)
        after = hollow.ask()
        # A server that serves fewer heartbeats or watches is cheap.
        renewals = after["renewals"] - before["renewals"]
        if renewals < 0.97 * nodes * secs / HEARTBEAT_SECS or after["errors"] > before["errors"] or not hollow.are_watching():
            raise Failure(f"the nodes were not served: {before}, then {after}")
        return 100 * cores


def compare(bench: Bench, what: str, measure: Callable[[Bench, Skiff], float]) -> str:
    """Returns the row of the table."""
    binaries = [bench.options.old, bench.options.new]
    samples: tuple[list[float], list[float]] = ([], [])
    for number in range(bench.options.rounds):
        for index in (1, 0) if number % 2 else (0, 1):
            with bench.running(Skiff(bench.root, binaries[index])) as plane:
                samples[index].append(measure(bench, plane))
            bench.report(("old", "new")[index], what, samples[index][-1])

    ratios = [new / old for old, new in zip(*samples, strict=True)]
    medians = " | ".join(f"{statistics.median(values):,.1f}" for values in samples)
    return f"| {what} | {medians} | {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f}) |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("old")
    parser.add_argument("new")
    parser.add_argument("--rows", nargs="+", choices=["scheduling", "idle"], default=["scheduling", "idle"])
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--rate-pods", type=int, default=5000, help="pods to schedule (%(default)s)")
    parser.add_argument("--idle-nodes", type=int, default=5000, help="hollow nodes (%(default)s)")
    parser.add_argument("--idle-pods", type=int, default=0, help="pods on all of them; 150,000 take minutes a run (%(default)s)")
    parser.add_argument("--idle-seconds", type=float, default=3 * HEARTBEAT_SECS, help="how long idle CPU is measured (%(default)s)")
    parser.add_argument("--phase-seconds", type=float, default=900, help="timeout of each step (%(default)s)")
    parser.add_argument("--logs", metavar="DIR", help="keep the logs of all processes here")
    parser.set_defaults(minutes=sys.maxsize)
    options = parser.parse_args()

    bench = prepare(options)
    rows = []
    if "scheduling" in options.rows:
        rows.append(compare(bench, f"pods scheduled in a second, {SCHEDULING_NODES:,} nodes", scheduling))
    if "idle" in options.rows:
        rows.append(compare(bench, f"% of a core, {options.idle_nodes:,} idle nodes with {options.idle_pods:,} pods", idle))
    print("\n| what | old | new | ratio (range) |\n| --- | --- | --- | --- |", *rows, sep="\n")


if __name__ == "__main__":
    main()
