#!/usr/bin/env python3
"""Tests of the rules by which soak.py and churn.py judge. A rule that excused everything would go unnoticed in a run."""

import math
import unittest

from growth import is_heap_flat
from instances import Instances
from outages import Kind, Outage, Outages


def history(*entries: Outage) -> Outages:
    """Of the servers a and b and the witness w. All other hosts are agents."""
    return Outages({"a", "b"}, {"w"}, list(entries))


def down(host: str, start: float, end: float = math.inf) -> Outage:
    return Outage(Kind.DOWN, start, end, host)


def cut(links: str, start: float, end: float) -> Outage:
    return Outage(Kind.CUT, start, end, links={frozenset(link) for link in links.split()})


class Pods(unittest.TestCase):
    def test_a_pod_outlives_a_short_stop_of_its_agent(self) -> None:
        self.assertTrue(history(down("x", 0, 8)).is_pod_healthy("a", "x", 60, 61))

    def test_a_long_silence_excuses_only_that_node(self) -> None:
        outages = history(down("x", 0, 50))
        self.assertFalse(outages.is_pod_healthy("a", "x", 60, 61))
        self.assertTrue(outages.is_pod_healthy("x", "a", 45, 46))

    def test_a_killed_containerd_is_an_excuse_only_on_a_full_disk(self) -> None:
        kill = Outage(Kind.NEW_RUNTIME, 10, host="x")
        self.assertFalse(history(kill, Outage(Kind.FULL, 11, 15, host="x")).is_pod_healthy("a", "x", 20, 21))
        self.assertTrue(history(kill, Outage(Kind.FULL, 1, 5, host="x")).is_pod_healthy("a", "x", 20, 21))
        self.assertTrue(history(kill, Outage(Kind.FULL, 18, 19, host="x")).is_pod_healthy("a", "x", 20, 21))
        self.assertFalse(history(kill, down("x", 9, 17), Outage(Kind.FULL, 18, 19, host="x")).is_pod_healthy("a", "x", 20, 21))

    def test_a_lost_quorum_is_no_excuse(self) -> None:
        outages = history(cut("ab aw bw", 0, 50))
        self.assertTrue(outages.is_pod_healthy("x", "a", 45, 46))
        self.assertTrue(outages.is_pod_healthy("a", "x", 55, 56))

    def test_a_cut_during_a_request_excuses_it(self) -> None:
        outages = history(cut("xy", 1, 2))
        self.assertFalse(outages.is_pod_healthy("x", "y", 0, 3))
        self.assertTrue(outages.is_pod_healthy("x", "y", 2, 3))

    def test_a_site_serves_itself(self) -> None:
        outages = history(cut("xa xb ya yb", 0, 50), Outage(Kind.SITE, 0, host="x"), Outage(Kind.SITE, 0, host="y"))
        self.assertTrue(outages.is_pod_healthy("x", "y", 55, 56))
        self.assertFalse(outages.is_pod_healthy("a", "y", 55, 56))


class Api(unittest.TestCase):
    def test_a_dead_server_is_an_excuse_only_at_first(self) -> None:
        outages = history(down("a", 0))
        self.assertFalse(outages.is_api_healthy("b", 5, 6))
        self.assertTrue(outages.is_api_healthy("b", 25, 26))
        self.assertTrue(outages.is_api_healthy("x", 40, 41))

    def test_it_needs_a_quorum(self) -> None:
        self.assertFalse(history(down("a", 0), down("w", 0)).is_api_healthy("b", 60, 61))


class Leases(unittest.TestCase):
    def test_a_short_fault_is_no_excuse(self) -> None:
        self.assertFalse(history(cut("xa xb xw", 0, 5)).may_lose_lease("x", 60))
        self.assertFalse(history(down("x", 0, 5)).may_lose_lease("x", 60))

    def test_the_loss_of_one_server_excuses_only_that_server(self) -> None:
        for outages in history(down("a", 0, 50)), history(cut("ab aw ax", 0, 50)):
            self.assertEqual([outages.may_lose_lease(node, 60) for node in "abx"], [True, False, False])

    def test_a_lost_quorum_excuses_all_nodes(self) -> None:
        for outages in history(cut("ab aw bw", 0, 50)), history(down("w", 0, 50), cut("ab aw", 0, 50)):
            self.assertTrue(all(outages.may_lose_lease(node, 60) for node in "abx"))

    def test_an_autonomous_node_keeps_its_pods(self) -> None:
        self.assertFalse(history(cut("xa xb xw", 0, 50), Outage(Kind.SITE, 0, host="x")).may_lose_lease("x", 60))


class ExclusivePods(unittest.TestCase):
    def test_a_report_after_the_successors_is_a_second_writer(self) -> None:
        instances = Instances()
        lines = ["1 p a runs", "2 q a runs", "1 p a runs", "3 p b runs", "1 p a runs"]
        self.assertEqual([instances.note(line, 0)[0].has_successor for line in lines], [False] * 4 + [True])

    def test_only_an_end_without_a_last_report_is_a_kill(self) -> None:
        instances = Instances()
        lines = ["1 p a runs", "1 p a ends", "2 p b runs", "3 p a runs"]
        self.assertEqual([str(instances.note(line, 0)[1]) for line in lines], ["None"] * 3 + ["p on b"])


class Heap(unittest.TestCase):
    def test_a_warm_up_and_a_peak_are_flat(self) -> None:
        self.assertTrue(is_heap_flat([*range(25_000, 50_000, 1000), *[50_000] * 24, 70_000]))

    def test_a_leak_is_not_hidden_by_a_low_last_sample(self) -> None:
        self.assertFalse(is_heap_flat([*range(50_000, 56_000, 120), 50_000]))


if __name__ == "__main__":
    unittest.main()
