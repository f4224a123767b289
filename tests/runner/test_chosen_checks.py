"""The acceptance checks that CI runs must cover every group."""

import os
import unittest
from pathlib import Path

CHECKS = Path(__file__).resolve().parents[1] / "cluster/checks"
CHOSEN = [line for line in (CHECKS / "chosen.txt").read_text().splitlines() if line and not line.startswith("#")]


class Chosen(unittest.TestCase):
    def test_every_group_has_an_entry(self) -> None:
        groups = {check.parent.name for check in CHECKS.glob("*/*.sh")}
        self.assertEqual(groups - {name.split("/")[0] for name in CHOSEN}, set(), "add a check of these groups to chosen.txt")

    def test_every_entry_is_a_check(self) -> None:
        # The runner passes over a file that is not executable.
        self.assertEqual([name for name in CHOSEN if not os.access(CHECKS / f"{name}.sh", os.X_OK)], [])
