"""Tests of the comparison that need no upstream: `python3 -m comparison.test_frame` in tests/upstream."""

import re
import tempfile
import unittest
from dataclasses import replace
from pathlib import Path

from .part import PARTS, Scenario, Side, load_part
from .player import Player
from .shrink import shrink

ROOT = Path(__file__).parents[3]
DIFFERENCES = [ROOT / "docs/reference/differences.md", ROOT / "tests/upstream/differences.md"]


class TwoStepFault(Player):
    """skiff differs in a scenario that has the steps 2 and 5."""

    def play(self, scenarios: list[Scenario]) -> None:
        for scenario in scenarios:
            self.our_observations[scenario.name].append({"broken": {"n": 2} in scenario.steps and {"n": 5} in scenario.steps})
            self.their_observations[scenario.name].append({"broken": False})


class Frame(unittest.TestCase):
    def test_shrinking_keeps_only_the_steps_of_the_fault(self) -> None:
        with tempfile.TemporaryDirectory() as folder:
            side = Side(Path(folder), Path(folder), is_upstream=True)
            player = TwoStepFault("routes", side, side, Path(folder), is_serial=True)
            player.part = replace(player.part, accepted=[])
            shrunk = shrink(player, {"broken": Scenario("s", {}, [{"n": number} for number in range(8)])}, rounds=10)
        self.assertEqual(shrunk["broken"].steps, [{"n": 2}, {"n": 5}])

    def test_kinds_of_difference_in_one_scenario_share_their_plays(self) -> None:
        def count_plays(*kinds: str) -> int:
            with tempfile.TemporaryDirectory() as folder:
                side = Side(Path(folder), Path(folder), is_upstream=True)
                player = TwoStepFault("routes", side, side, Path(folder), is_serial=True)
                player.part = replace(player.part, accepted=[])
                shrink(player, dict.fromkeys(kinds, Scenario("s", {}, [{"n": number} for number in range(8)])), rounds=1)
            return len(player.our_observations)

        self.assertEqual(count_plays("broken", "other"), count_plays("broken"))

    def test_a_seed_gives_the_same_scenarios_with_names_of_their_own(self) -> None:
        for name in PARTS:
            part = load_part(name)
            scenarios = part.generate(7, part.count)
            self.assertEqual(scenarios, part.generate(7, part.count), name)
            self.assertEqual(len({scenario.name for scenario in scenarios}), len(scenarios), name)

    def test_each_accepted_difference_is_documented(self) -> None:
        def plain(text: str) -> str:
            return re.sub(r"\s+", " ", text.replace("`", "")).lower()

        documented = plain("\n".join(page.read_text() for page in DIFFERENCES))
        reasons = {rule.reason for name in PARTS for rule in load_part(name).accepted if not rule.reason.startswith("version: ")}
        self.assertEqual(sorted(reason for reason in reasons if plain(reason) not in documented), [])


if __name__ == "__main__":
    unittest.main()
