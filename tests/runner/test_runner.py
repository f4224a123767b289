"""The runner must never turn a failure, or a test that did not run, into a pass."""

import math
import unittest
from collections.abc import Iterable, Iterator

from job import Counts, Job, count
from pool import Pool

ONE_PASSED = "test result: ok. 1 passed; 0 failed; 0 ignored; 0 measured; 9 filtered out\n"


def run(source: Iterable[Job], limit_secs: float = math.inf) -> Counts:
    return sum((count(result.status, result.output) for result in Pool(2, limit_secs).run(source, 1) if result), Counts())


class Counting(unittest.TestCase):
    def test_a_test_that_cannot_run_is_skipped(self) -> None:
        self.assertEqual(count(0, ONE_PASSED), Counts(1, 0, 0))
        self.assertEqual(count(0, "SKIPPED: no IPv6\n" + ONE_PASSED), Counts(0, 0, 1))
        self.assertEqual(count(0, "test a ... SKIPPED: no IPv6\n" + ONE_PASSED), Counts(0, 0, 1))
        self.assertEqual(count(0, "skip   a/b: no loop\n2 passed, 0 failed, 1 skipped\n"), Counts(2, 0, 1))
        self.assertEqual(count(0, "Ran 5 tests in 0.1s\n\nOK (skipped=2)\n"), Counts(3, 0, 2))

    def test_a_name_that_matches_no_test_fails(self) -> None:
        self.assertEqual(count(0, ONE_PASSED.replace("1 passed", "0 passed")), Counts(0, 1, 0))

    def test_status_and_summary_must_both_be_good(self) -> None:
        self.assertEqual(count(1, "10 passed\n"), Counts(10, 1, 0))
        self.assertEqual(count(0, "10 passed, 2 failed\n"), Counts(10, 2, 0))
        self.assertEqual(count(-9, "SKIPPED: no IPv6\n"), Counts(0, 1, 0))


class Running(unittest.TestCase):
    def test_a_job_that_hangs_or_cannot_start_fails(self) -> None:
        jobs = [Job("", "", ["sleep", "600"], timeout_secs=0.1), Job("", "", ["/no/such/program"]), Job("", "", ["true"], slots=3)]
        self.assertEqual(run(jobs), Counts(1, 2, 0))

    def test_the_jobs_that_run_or_wait_at_the_limit_are_skipped(self) -> None:
        jobs = [Job("", "", ["sleep", "600"], slots=2) for _ in range(2)]
        self.assertEqual(run(jobs, limit_secs=0.1), Counts(0, 0, 2))

    def test_a_failed_build_fails_the_run(self) -> None:
        def source() -> Iterator[Job]:
            yield Job("", "", ["false"], lacks="a file")
            raise RuntimeError("it does not compile")

        self.assertEqual(run(source()), Counts(0, 1, 1))
