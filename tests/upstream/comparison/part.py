"""What a part of the comparison provides: scenarios, a way to play them, and its deliberate differences."""

import importlib
import json
import random
import re
from collections.abc import Callable, Iterable
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

Json = dict[str, Any]

PARTS = ["pods", "workloads", "controllers", "routes", "configuration"]
# The key in the observation of a step that has not come to its end.
STUCK = "still waits for"


@dataclass(frozen=True)
class Side:
    """Whose components play. Both sides may use the other's programs for what is not compared."""

    programs: Path
    skiff: Path
    is_upstream: bool


@dataclass(frozen=True)
class Scenario:
    """Plain JSON. It must be playable under another name, and without any of its steps."""

    # A DNS label that is unique in a run, and so can name a namespace.
    name: str
    setup: Json
    steps: list[Json] = field(default_factory=list)

    def to_json(self) -> Json:
        return asdict(self)

    def size(self) -> int:
        return len(json.dumps([self.setup, self.steps]))


@dataclass(frozen=True)
class Accepted:
    """A difference that is deliberate, or that upstream's older version causes."""

    # A regular expression for the whole path of the value, such as `pods/[^/]+/status/reason`.
    path: str
    # Words that stand in one of the two differences.md; or "version: " and where the source of 1.36 shows that skiff is right.
    reason: str
    # Gets the scenario, skiff's value and upstream's. An absent value is None.
    when: Callable[[Scenario, Any, Any], bool] = lambda scenario, ours, theirs: True

    def covers(self, scenario: Scenario, path: str, ours: Any, theirs: Any) -> bool:
        return bool(re.fullmatch(self.path, path)) and self.when(scenario, ours, theirs)


@dataclass(frozen=True)
class Part:
    # Scenarios of a full run.
    count: int
    # Gets the seed and the count.
    generate: Callable[[int, int], list[Scenario]]
    # Returns an observation for each scenario, by name. It runs in namespaces of its own, and gets an empty folder.
    # A scenario that gets stuck says so with `STUCK`; an exception ends the whole run.
    play: Callable[[Side, list[Scenario], Path], dict[str, Json]]
    accepted: list[Accepted] = field(default_factory=list)
    # Simpler setups of a scenario, for shrinking. Its steps are left out without the part's help.
    simpler_setups: Callable[[Json], Iterable[Json]] = lambda setup: []


def load_part(name: str) -> Part:
    part: Part = importlib.import_module(f"comparison.{name}").PART
    return part


def generator_for(seed: int, number: int) -> random.Random:
    """A scenario depends on its seed and number alone, not on how many are played."""
    return random.Random(f"{seed}/{number}")
