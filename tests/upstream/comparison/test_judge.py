"""What the comparison must not pass over: `python3 -m comparison.test_judge` in tests/upstream."""

import unittest
from typing import Any

from .judge import Findings, is_stuck, judge
from .part import STUCK, Accepted, Json, Scenario
from .workloads.accepted import ACCEPTED


def verdict(ours: list[Json], theirs: list[Json], *rules: Accepted) -> set[str]:
    findings = Findings()
    judge(Scenario("s", {}), ours, theirs, list(rules), findings)
    return {word for word, found in vars(findings).items() if found}


def plays(*values: Any) -> list[Json]:
    return [{"a": value} for value in values]


class Judge(unittest.TestCase):
    def test_only_a_value_that_upstream_has_shown_is_noise(self) -> None:
        self.assertEqual(verdict(plays(2, 2, 2), plays(1, 2, 1)), {"noise"})
        self.assertEqual(verdict(plays(9, 9, 9), plays(1, 2, 1)), {"steady"})
        self.assertEqual(verdict(plays(9, 9, 9), plays(1, 2, 3)), {"intermittent"})

    def test_a_rule_accepts_only_its_whole_path(self) -> None:
        self.assertEqual(verdict([{}], [{"a": 1}], Accepted("a|b", "reason")), {"accepted"})
        self.assertEqual(verdict([{}], [{"ab": 1}], Accepted("a|b", "reason")), {"steady"})

    def test_an_accepted_value_in_one_play_hides_no_other(self) -> None:
        rule = Accepted("a", "reason", lambda scenario, ours, theirs: ours == 0)
        self.assertEqual(verdict(plays(0, 0, 0), plays(1, 1, 1), rule), {"accepted"})
        self.assertEqual(verdict(plays(0, 9, 9), plays(1, 1, 1), rule), {"steady"})

    def test_a_scenario_that_differs_somewhere_in_every_play_differs(self) -> None:
        self.assertEqual(verdict([{"a": 1}, {"b": 1}, {"c": 1}], [{}, {}, {}]), {"steady"})
        self.assertEqual(verdict([{"a": 1}, {}, {}], [{}, {}, {}]), {"intermittent"})

    def test_a_scenario_is_stuck_if_no_play_has_ended(self) -> None:
        self.assertTrue(is_stuck(plays({STUCK: "a pod"})))
        self.assertFalse(is_stuck(plays({STUCK: "a pod"}, {"phase": "Running"})))

    def test_a_play_counts_if_skiff_got_stuck_and_not_if_upstream_alone_did(self) -> None:
        self.assertEqual(verdict(plays({STUCK: "a pod"}), plays({})), {"steady"})
        self.assertEqual(verdict(plays({}, {}), plays({STUCK: "a pod"}, {})), set())
        self.assertEqual(verdict(plays({}, 1), plays({STUCK: "a pod"}, 2)), {"steady"})

    def test_the_steps_before_upstream_got_stuck_count(self) -> None:
        self.assertEqual(verdict([{"a": 1, "b": {}}], [{"a": 2, "b": {STUCK: "a pod"}}]), {"steady"})
        self.assertEqual(verdict([{"a": 1, "b": {}, "c": 3}], [{"a": 1, "b": {STUCK: "a pod"}}]), set())

    def test_a_job_may_lack_its_start_time_only_while_it_is_suspended(self) -> None:
        scenario = Scenario("s", {"spec": {}}, [{"do": "patch", "spec": {"suspend": suspend}} for suspend in (True, False)])
        paths = [f"{step}/jobs/w/status/startTime" for step in ("0 create", "1 patch", "2 patch")]
        self.assertEqual([any(rule.covers(scenario, path, None, "set") for rule in ACCEPTED) for path in paths], [False, True, False])


if __name__ == "__main__":
    unittest.main()
