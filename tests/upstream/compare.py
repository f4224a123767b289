#!/usr/bin/env python3
"""Plays the same seeded scenarios on skiff and on upstream's components, and prints what a user could tell apart. Requires root.

Exits with 1 if a difference recurs and is not deliberate, or if many scenarios get stuck. comparison/README.md describes the method.
"""

import argparse
import json
import random
import signal
import sys
from collections import Counter, defaultdict
from pathlib import Path

from comparison.judge import Difference, Findings, find_differences, is_stuck
from comparison.part import PARTS, Scenario, Side, load_part
from comparison.player import Player
from comparison.shrink import shrink

EXAMPLES_MAX = 3
VALUE_LEN_MAX = 400
STUCK_SHARE_MAX = 0.1


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="folder with etcd, kube-apiserver, kube-controller-manager, kube-scheduler and kubelet")
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"of {', '.join(PARTS)}; by default all")
    parser.add_argument("--skiff", type=Path, default=Path("target/debug/skiff"))
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000), help="by default a new one")
    parser.add_argument("--count", type=int, help="scenarios of each part; by default the part's own number")
    parser.add_argument("--only", action="append", metavar="NAME", help="play this scenario of the seed alone; may be repeated")
    parser.add_argument("--file", type=Path, help="play the scenario in this file, such as a shrunk one")
    parser.add_argument("--replays", type=int, default=2, help="how often a scenario that differs is played again, to tell noise")
    parser.add_argument("--shrink", type=int, default=0, metavar="ROUNDS", help="shrink one scenario for each kind of difference")
    parser.add_argument("--against-itself", action="store_true", help="play upstream on both sides, which shows the noise")
    parser.add_argument("--serial", action="store_true", help="play one side after the other")
    parser.add_argument("--out", type=Path, default=Path("target/comparison"), help="for logs, results and upstream's observations")

    arguments = parser.parse_intermixed_args()
    if unknown := set(arguments.parts) - set(PARTS):
        parser.error(f"no such part: {', '.join(sorted(unknown))}")
    if (arguments.file or arguments.only) and len(arguments.parts) != 1:
        parser.error("--file and --only need one part")
    return arguments


def select_scenarios(arguments: argparse.Namespace, name: str) -> list[Scenario]:
    if arguments.file:
        return [Scenario(**json.loads(arguments.file.read_text()))]

    part = load_part(name)
    scenarios = part.generate(arguments.seed, arguments.count or part.count)
    if unknown := set(arguments.only or []) - {scenario.name for scenario in scenarios}:
        sys.exit(f"{name}: seed {arguments.seed} has no scenario {', '.join(sorted(unknown))}")
    return [scenario for scenario in scenarios if not arguments.only or scenario.name in arguments.only]


def by_kind(differences: list[Difference]) -> dict[str, list[Difference]]:
    kinds = defaultdict(list)
    for difference in differences:
        kinds[difference.kind].append(difference)
    return dict(sorted(kinds.items(), key=lambda entry: -len(entry[1])))


def print_differences(title: str, differences: list[Difference]) -> None:
    for kind, examples in by_kind(differences).items():
        print(f"\n{title}: {kind}, in {count_scenarios(examples)} scenarios")
        for example in examples[:EXAMPLES_MAX]:
            print(f"  {example.scenario} {example.path}")
            print(f"    skiff     {json.dumps(example.ours)[:VALUE_LEN_MAX]}")
            print(f"    upstream  {json.dumps(example.theirs)[:VALUE_LEN_MAX]}")


def count_scenarios(differences: list[Difference]) -> int:
    return len({difference.scenario for difference in differences})


def print_findings(name: str, played: int, findings: Findings) -> None:
    print_differences("NOISE", findings.noise)
    print_differences("ONCE", findings.intermittent)
    print_differences("DIFFERS", findings.steady)

    print()
    for reason, count in Counter(rule.reason for _, rule in findings.accepted).most_common():
        print(f"accepted, {count} values: {reason}")
    print(
        f"{name}: of {played} scenarios, {count_scenarios(findings.steady)} differ, {count_scenarios(findings.intermittent)} differed once,"
        f" and upstream differs from itself in {count_scenarios(findings.noise)}"
    )


def compare(arguments: argparse.Namespace, name: str) -> bool:
    """Returns whether the sides agree."""
    scenarios = select_scenarios(arguments, name)
    if not scenarios:
        sys.exit(f"{name}: no scenario to play")

    upstream = Side(programs=arguments.programs.resolve(), skiff=arguments.skiff.resolve(), is_upstream=True)
    ours = Side(upstream.programs, upstream.skiff, is_upstream=arguments.against_itself)
    folder = arguments.out.resolve() / name
    player = Player(name, ours, upstream, folder, arguments.serial)

    print(f"{name}: {len(scenarios)} scenarios of seed {arguments.seed}; logs in {folder}", flush=True)
    try:
        findings = find_differences(player, scenarios, arguments.replays)
    finally:
        # A faulty rule or a failed replay must not cost the plays before it.
        player.save(scenarios)
    print_findings(name, len(scenarios), findings)

    stuck = [scenario.name for scenario in scenarios if is_stuck(player.their_observations[scenario.name])]
    if stuck:
        print(f"{name}: {len(stuck)} got stuck in upstream, and were not compared to their end: {', '.join(stuck[:10])}")

    if arguments.shrink:
        by_name = {scenario.name: scenario for scenario in scenarios}
        examples = {kind: by_name[differences[0].scenario] for kind, differences in by_kind(findings.steady).items()}
        for number, (kind, small) in enumerate(shrink(player, examples, arguments.shrink).items()):
            path = folder / f"shrunk-{number}.json"
            path.write_text(json.dumps(small.to_json(), indent=2))
            print(f"{kind}: shrunk from {examples[kind].size()} to {small.size()} bytes in {path}")
    return not findings.steady and len(stuck) <= STUCK_SHARE_MAX * len(scenarios)


def main() -> int:
    arguments = parse_arguments()
    # So that the clusters are stopped too.
    signal.signal(signal.SIGTERM, signal.default_int_handler)

    agreed = [compare(arguments, name) for name in arguments.parts or PARTS]
    return int(not all(agreed))


if __name__ == "__main__":
    sys.exit(main())
