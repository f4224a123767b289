"""A job is one process: a single Rust test, or a script with several tests. This module reads its result."""

import re
from dataclasses import dataclass, field
from pathlib import Path


@dataclass(frozen=True)
class Job:
    stage: str
    name: str
    command: list[str]
    directory: Path = Path()
    variables: dict[str, str] = field(default_factory=dict)
    # A job with several nodes takes more than one of the pool's slots.
    slots: int = 1
    # Long jobs get a higher priority, so that the run does not end with one of them alone.
    priority: int = 0
    timeout_secs: float = 1800
    # The job counts as skipped, and does not start, if this names what it lacks.
    lacks: str | None = None


@dataclass(frozen=True)
class Counts:
    passed: int = 0
    failed: int = 0
    skipped: int = 0

    def __add__(self, other: "Counts") -> "Counts":
        return Counts(self.passed + other.passed, self.failed + other.failed, self.skipped + other.skipped)

    def __str__(self) -> str:
        return f"{self.passed} passed, {self.failed} failed, {self.skipped} skipped"


LIBTEST_SUMMARY = re.compile(r"^test result: \w+\. (\d+) passed; (\d+) failed; (\d+) ignored", re.MULTILINE)
UNITTEST_SUMMARY = re.compile(r"^Ran (\d+) tests? in .*\n\nOK(?: \(skipped=(\d+)\))?$", re.MULTILINE)
SCRIPT_SUMMARY = re.compile(r"^(\d+) passed(?:, (\d+) failed)?(?:, (\d+) skipped)?$", re.MULTILINE)


def skip_reasons(output: str) -> list[str]:
    """A test that finds that it cannot run prints one such line, and succeeds."""
    return re.findall(r"(?:^|\.\.\. )(?:SKIPPED:|skip  ) (.*)", output, re.MULTILINE)


def count(status: int, output: str) -> Counts:
    """A command without a summary is one test. Neither a summary nor an exit status can hide a failure of the other."""
    of_unittest = [(int(ran) - int(left or 0), 0, left) for ran, left in UNITTEST_SUMMARY.findall(output)]
    summaries = SCRIPT_SUMMARY.findall(output) or LIBTEST_SUMMARY.findall(output) or of_unittest or [(status == 0, 0, 0)]
    passed, failed, skipped = (int(number or 0) for number in summaries[-1])

    if skipped == 0:
        skipped = min(passed, len(skip_reasons(output)))
        passed -= skipped
    if status != 0 or passed + skipped == 0:
        failed = max(failed, 1)
    return Counts(passed, failed, skipped)
