#!/usr/bin/env python3
"""Runs a workload on a whole cluster through rounds of overlapping faults, and checks invariants. See docs/development/soak.md.

The seed fixes the topology and the faults of each round, though not what they interrupt. Exits with 1 after any violation.
"""

import argparse
import contextlib
import dataclasses
import itertools
import math
import os
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import clock
from cluster import Cluster, Topology, parse_options
from failover import Failover
from faults import ALL, OVERLAPPING, PROCEDURES, SOLITARY, Faults, is_possible
from health import is_outage_reported, unsettled
from host import Host
from leaks import Leaks
from safety import Jail, Ledger, Writes
from spare import Spare
from system import FAILURES, isolated, read, require, within
from traffic import Traffic
from volumes import Volumes
from workload import Workload

TOPOLOGIES = [
    Topology(servers=3, witnesses=0, agents=1),
    Topology(servers=2, witnesses=1, agents=1),
    Topology(servers=1, witnesses=0, agents=2),
]
# The kubelet looks for orphans every two minutes.
SETTLE_SECONDS = 130
SLOW_SECONDS = 50
# After 40 s a node counts as unreachable.
LONG_FAULT_SECONDS = 50
REPORT_SECONDS = 30


class Soak:
    def __init__(self, cluster: Cluster, seed: int, volumes: Volumes | None) -> None:
        self.cluster = cluster
        self.volumes = volumes
        self.spare = Spare(cluster, volumes) if volumes else None
        self.seed = seed
        self.workload = Workload(cluster, seed)
        self.traffic = Traffic(cluster)
        self.writes = Writes(cluster)
        self.ledger = Ledger(cluster)
        self.leaks = Leaks(cluster)
        self.failover = Failover(cluster) if cluster.topology.failover else None
        self.last_finding = "none"

    def start(self) -> None:
        self.workload.start()
        if self.failover:
            self.failover.start()
        self.traffic.start()
        self.writes.start(self.workload.is_active)
        Jail(self.cluster).start()
        self.settle(healed_at=0)
        self.leaks.prove()

    def play(self, label: str, disturb: Callable[[], None]) -> None:
        began = time.monotonic()
        cpu_before = self.cluster.cpu_seconds()
        self.cluster.log(label)

        self.traffic.reset(label)
        self.workload.resume()
        disturb()
        self.workload.is_active.clear()

        self.settle(healed_at=time.time())
        require("the audit", self.audit, pause=2)
        if self.failover:
            self.failover.is_restoring = False
        cpu = self.cluster.cpu_seconds() - cpu_before
        self.cluster.log(f"  took {time.monotonic() - began:.0f} s and {cpu:.1f} s of CPU, at load {read('/proc/loadavg').split()[0]}")

    def upgrade(self, host: Host, binary: Path) -> None:
        self.workload.burst()
        time.sleep(1)
        host.install(binary)
        host.stop()
        host.start()

    def disturb(self, number: int, names: list[str], first: str | None) -> None:
        faults = Faults(self.cluster, self.writes, self.ledger, self.failover, f"{self.seed}/{number}")
        random = faults.random
        first = first or random.choices(names, [1 if name in SOLITARY else 2 for name in names])[0]
        if self.spare:
            self.spare.begin(number)
        # A snapshot takes back the requests that are newer, and names the directories from before a move.
        if self.volumes and first != "restore":
            self.volumes.begin(f"{self.seed}/{number}/volumes")
        if first in SOLITARY:
            self.outlast(getattr(faults, first)(random.choice(self.cluster.hosts)), "web" if first == "mistake" else None)
            return

        if self.failover and number % 3:
            self.cluster.spawn(partial(self.failover.delete_pod, number))
        candidates = [name for name in names if name in OVERLAPPING]
        count = random.randint(1, 4) if first in PROCEDURES else random.randint(0, 3)
        self.overlap(faults, [first, *random.choices(candidates, k=count if candidates else 0)])

    def overlap(self, faults: Faults, names: list[str]) -> None:
        random = faults.random
        hosts = self.cluster.hosts
        # Faults meet more often on one host.
        focus = random.choice(hosts)
        begun = []
        for name in names:
            self.workload.burst()
            time.sleep(random.uniform(0.2, 2))
            fault = getattr(faults, name)(random.choice([focus, random.choice(hosts)]))
            begun.append((fault, self.begin(fault)))

        seconds = random.choice([0, 1, 1, 3, 3, 8, 15, LONG_FAULT_SECONDS])
        time.sleep(seconds if any(host.machine for host in hosts) else 0)

        procedures = [begun.pop(0)] if names[0] in PROCEDURES else []
        random.shuffle(begun)
        for fault, what in begun + procedures:
            self.heal(fault, what)
            time.sleep(random.uniform(0, 5))

    def outlast(self, fault: Iterator[str], broken_deployment: str | None) -> None:
        self.workload.burst()
        time.sleep(1)
        what = self.begin(fault)
        # In a quiet cluster, no event hides that something was missed.
        self.workload.is_active.clear()
        time.sleep(LONG_FAULT_SECONDS)
        if not within(REPORT_SECONDS, lambda: is_outage_reported(self.cluster, broken_deployment), pause=2):
            self.cluster.violation(f"skiff status reports nothing after: {what}")
        self.heal(fault, what)

    def begin(self, fault: Iterator[str]) -> str:
        what = next(fault)
        self.cluster.log(f"  + {what}")
        return what

    def heal(self, fault: Iterator[str], what: str) -> None:
        self.cluster.log(f"  - {what}")
        next(fault, None)

    def settle(self, healed_at: float) -> None:
        began = time.monotonic()
        self.last_finding = "none"
        for seconds in SLOW_SECONDS, SETTLE_SECONDS - SLOW_SECONDS:
            if within(seconds, lambda: self.is_settled(healed_at), pause=2):
                self.cluster.log(f"  settled after {time.monotonic() - began:.0f} s; last finding: {self.last_finding}")
                return
            self.cluster.save_evidence()
            self.cluster.log(f"  waiting: {list(itertools.islice(self.findings(healed_at), 3))}")
        raise TimeoutError("the cluster does not settle")

    def is_settled(self, healed_at: float) -> bool:
        finding = next(self.findings(healed_at), None)
        self.last_finding = finding or self.last_finding
        return not finding

    def findings(self, healed_at: float) -> Iterator[str]:
        try:
            if self.volumes:
                yield from self.volumes.unsettled()
            if self.failover:
                yield from self.failover.unsettled()
            yield from unsettled(self.cluster, self.traffic, healed_at)
        except FAILURES as error:
            yield repr(error)

    def audit(self) -> bool:
        self.writes.audit()
        self.ledger.audit()
        if self.volumes:
            self.volumes.audit()
        if self.spare:
            self.spare.audit()
        self.leaks.audit()
        self.cluster.check_logs()
        return True


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--rounds", type=int, help="default: 10, or as many as fit into --minutes")
    parser.add_argument("--minutes", type=float, help="begin no round after this time")
    parser.add_argument("--first-round", type=int, default=1, help="to repeat a round of an earlier run")
    parser.add_argument("--faults", nargs="+", choices=ALL, default=ALL, metavar="FAULT", help=", ".join(ALL))
    parser.add_argument("--each", action="store_true", help="begin one round with each of the faults")
    parser.add_argument("--backups", action="store_true", help="back up, restore and move volumes, beside a restored copy; needs restic")
    parser.add_argument("--failover", action="store_true", help="turn on fail-over, and run a StatefulSet that fails over")
    for name in "--servers", "--witnesses", "--agents":
        parser.add_argument(name, type=int, help="default: by the seed")
    parser.add_argument("--dual-stack", action=argparse.BooleanOptionalAction, help="default: with odd seeds")
    parser.add_argument(
        "--old-binary",
        type=Path,
        default=os.environ.get("SKIFF_OLD_BINARY") or None,
        help="create the cluster with the previous release, and upgrade it first; default: $SKIFF_OLD_BINARY",
    )
    options = parse_options(parser)
    if options.backups and options.old_binary:
        parser.error("--backups cannot be combined with an old binary")
    if options.failover and (options.backups or options.old_binary):
        parser.error("--failover cannot be combined with --backups or an old binary")

    # Only the first two layouts have three votes.
    layout = options.seed // 2 % 2 if options.failover else options.seed % len(TOPOLOGIES)
    seeded = dataclasses.replace(TOPOLOGIES[layout], dual_stack=options.seed % 2 == 1)
    given = {name: value for name in vars(seeded) if (value := getattr(options, name)) is not None}
    options.topology = dataclasses.replace(seeded, **given)
    if options.topology.servers < 1 or options.topology.servers + options.topology.agents < 2:
        parser.error("the workload needs a server and a second node")
    options.faults = [name for name in options.faults if is_possible(name, options.topology)]
    if "clock" in options.faults and not clock.can_be_faked(options.binary):
        print("the fault 'clock' is left out: it needs libfaketime, and a binary that is not static", flush=True)
        options.faults.remove("clock")
    if not options.faults:
        parser.error(f"none of the faults is possible in {options.topology}")

    if options.rounds is None:
        options.rounds = len(options.faults) if options.each else math.inf if options.minutes else 10
    return options


def main(options: argparse.Namespace, scratch: Path) -> int:
    deadline = time.monotonic() + 60 * (options.minutes or math.inf)
    cluster = Cluster(options.topology, scratch, options.out)
    soak = Soak(cluster, options.seed, Volumes(cluster) if options.backups else None)
    rounds = 0

    with cluster.recording(), contextlib.ExitStack() as cleanup:
        binary = cluster.keep(options.binary, "new")
        cluster.create(cluster.keep(options.old_binary, "old") if options.old_binary else binary)
        soak.start()
        if soak.spare:
            cleanup.enter_context(soak.spare.running(binary))
        if options.old_binary:
            for host in cluster.hosts:
                soak.play(f"the upgrade of {host.name}", partial(soak.upgrade, host, binary))

        while rounds < options.rounds and time.monotonic() < deadline:
            number = options.first_round + rounds
            first = options.faults[(number - 1) % len(options.faults)] if options.each else None
            soak.play(f"round {number} of seed {options.seed}", partial(soak.disturb, number, options.faults, first))
            rounds += 1
        if soak.volumes:
            soak.play("the restore of the last backup", soak.volumes.restore)
            soak.volumes.finish()
        soak.leaks.finish()

    cluster.log(f"{rounds} rounds, {len(soak.writes.acknowledged)} writes, requests that had to succeed: {dict(soak.traffic.judged)}")
    if soak.failover:
        cluster.log(soak.failover.summary())
    cluster.log(f"{cluster.cpu_seconds():.0f} s of CPU, {time.process_time():.0f} s of them in this script")
    return cluster.verdict()


if __name__ == "__main__":
    sys.exit(isolated(partial(main, parse())))
