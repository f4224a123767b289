"""Finds the values in which two observations differ, and tells differences from noise by repeated plays."""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from .part import STUCK, Accepted, Json, Scenario
from .player import Player

Keys = tuple[str, ...]


@dataclass(frozen=True)
class Difference:
    scenario: str
    path: str
    ours: Any
    theirs: Any

    @property
    def kind(self) -> str:
        """The same for one fault in different scenarios."""
        return re.sub(r"\d+", "N", self.path.replace(self.scenario, "NAME"))


@dataclass
class Findings:
    # skiff differs in most plays from what upstream does in most, and from all else that it does.
    steady: list[Difference] = field(default_factory=list)
    # The same in fewer plays: a race in skiff, or a stalled machine. Also if upstream has no usual value.
    intermittent: list[Difference] = field(default_factory=list)
    # Upstream's own value varies, and skiff's are among its values.
    noise: list[Difference] = field(default_factory=list)
    accepted: list[tuple[Difference, Accepted]] = field(default_factory=list)


def find_differences(player: Player, scenarios: list[Scenario], replays: int) -> Findings:
    player.play(scenarios)
    for _ in range(replays):
        findings = judge_all(player, scenarios)
        suspects = {difference.scenario for difference in findings.steady + findings.intermittent}
        suspects |= {scenario.name for scenario in scenarios if is_stuck(player.their_observations[scenario.name])}
        if not suspects:
            break
        player.play([scenario for scenario in scenarios if scenario.name in suspects])
    return judge_all(player, scenarios)


def judge_all(player: Player, scenarios: list[Scenario]) -> Findings:
    findings = Findings()
    for scenario in scenarios:
        judge(scenario, player.our_observations[scenario.name], player.their_observations[scenario.name], player.part.accepted, findings)
    return findings


def judge(scenario: Scenario, ours: list[Json], theirs: list[Json], rules: list[Accepted], findings: Findings) -> None:
    """Gets the observations of each play."""
    ours, theirs = comparable(ours, theirs)
    places = {keys for our_play, their_play in zip(ours, theirs, strict=True) for keys in differing_places(our_play, their_play)}
    occasional: list[Difference] = []
    differing_plays: set[int] = set()

    for keys in sorted(places):
        path = "/".join(keys)
        expected = [value_at(play, keys) for play in theirs]
        usual = max(expected, key=expected.count)
        unexpected = {number: value for number, play in enumerate(ours) if (value := value_at(play, keys)) not in expected}
        if not unexpected:
            findings.noise.append(Difference(scenario.name, path, value_at(ours[0], keys), expected))
            continue

        # A rule that covers the value of one play says nothing about the others.
        covering = {
            number: next((rule for rule in rules if rule.covers(scenario, path, value, usual)), None)
            for number, value in unexpected.items()
        }
        uncovered = [number for number, rule in covering.items() if not rule]
        first = min(uncovered or unexpected)
        difference = Difference(scenario.name, path, unexpected[first], usual)

        if rule := covering[first]:
            findings.accepted.append((difference, rule))
        elif 2 * expected.count(usual) <= len(expected):
            findings.intermittent.append(difference)
        else:
            differing_plays.update(uncovered)
            (findings.steady if 2 * len(uncovered) > len(ours) else occasional).append(difference)

    # A race that shows in every play is a fault, although it shows in another step each time.
    has_steady = any(difference.scenario == scenario.name for difference in findings.steady)
    (findings.steady if len(differing_plays) == len(ours) and not has_steady else findings.intermittent).extend(occasional)


def comparable(ours: list[Json], theirs: list[Json]) -> tuple[list[Json], list[Json]]:
    """Leaves out the plays in which upstream alone got stuck, as on a busy machine. If that is all, the steps before remain."""
    whole = [number for number, play in enumerate(theirs) if not is_stuck([play]) or is_stuck([ours[number]])]
    if whole:
        return [ours[number] for number in whole], [theirs[number] for number in whole]

    steps = list(theirs[0])
    before = steps[: min(at for play in theirs for at, step in enumerate(play.values()) if is_stuck([{"": step}]))]
    return [{step: play.get(step) for step in before} for play in ours], [{step: play.get(step) for step in before} for play in theirs]


def is_stuck(plays: list[Json]) -> bool:
    """Whether no play has come to its end. Two such sides agree without having been compared."""
    return all(any(isinstance(step, dict) and STUCK in step for step in play.values()) for play in plays)


def differing_places(ours: Any, theirs: Any, keys: Keys = ()) -> Iterator[Keys]:
    """A list is one value. What should be compared item by item belongs into a mapping."""
    if isinstance(ours, dict) and isinstance(theirs, dict):
        for key in ours.keys() | theirs.keys():
            yield from differing_places(ours.get(key), theirs.get(key), (*keys, key))
    elif ours != theirs:
        yield keys


def value_at(observation: Any, keys: Keys) -> Any:
    for key in keys:
        observation = observation.get(key) if isinstance(observation, dict) else None
    return observation
