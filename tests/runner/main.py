#!/usr/bin/env python3
"""main.py SUITE FOLDER [SECONDS] - runs a suite on all cores, and shows its progress. tests/run.sh starts it at the repository's top.

It appends to these files in FOLDER: `stages` gets the time and the counts of each stage, `notices` what has failed or was
skipped, and `jobs` the time of each job. A job that has not ended after SECONDS counts as skipped.
"""

import math
import os
import re
import signal
import sys
import time
from pathlib import Path

from job import Counts, count, skip_reasons
from pool import Pool, Result
from suites import SUITES

# Most tests wait for servers and timeouts.
SLOTS_PER_CORE = 3
PROGRESS_SECS = 15


def notices_of(result: Result) -> list[str]:
    notices = [f"SKIPPED: {result.job.name}: {reason}" for reason in skip_reasons(result.output)]
    if count(result.status, result.output).failed:
        causes = re.findall(r"^(?:FAIL|WRONG|BROKEN).*|^.* panicked at (?:.*\n){1,6}", result.output, re.MULTILINE)
        notices += [f"FAILED: {result.job.name}", *(line[:400] for cause in causes[:5] for line in cause.splitlines())]
    return notices


def stage_rows(results: list[Result]) -> list[str]:
    rows = []
    for stage in sorted({result.job.stage for result in results}):
        own = [result for result in results if result.job.stage == stage]
        secs = round(max(result.ended for result in own) - min(result.began for result in own))
        counts = sum((count(result.status, result.output) for result in own), Counts())
        rows.append(f"{secs // 60:10}:{secs % 60:02}  {stage}: {counts.passed} of {counts.passed + counts.failed + counts.skipped}")
    return rows


def show_progress(pool: Pool, total: Counts) -> None:
    compiling = ", more are being compiled" if pool.is_fed else ""
    oldest = f"; running: {pool.running[0].name[:70]}" if pool.running else ""
    print(f"{total.passed} ok, {total.failed} wrong, {len(pool.waiting) + len(pool.running)} to go{compiling}{oldest}", flush=True)


def append(file: Path, lines: list[str]) -> None:
    with open(file, "a") as opened:
        opened.writelines(f"{line}\n" for line in lines)


def main(suite: str, folder: Path, limit_secs: float = math.inf) -> int:
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    pool = Pool(SLOTS_PER_CORE * len(os.sched_getaffinity(0)), limit_secs)
    results = []
    total = Counts()
    shown = time.monotonic()

    for result in pool.run(SUITES[suite](), tick_secs=1):
        if result:
            results.append(result)
            counts = count(result.status, result.output)
            total += counts
            if counts.failed:
                print(f"\n--- {result.job.name} has failed with status {result.status}:\n{result.output}", flush=True)
            append(folder / "notices", notices_of(result))
            append(folder / "jobs", [f"{result.ended - result.began:.1f} {result.job.name}"])
        if time.monotonic() - shown > PROGRESS_SECS:
            show_progress(pool, total)
            shown = time.monotonic()

    append(folder / "stages", stage_rows(results))
    print(total)
    # Only the limit excuses a suite in which nothing has passed.
    return int(total.failed > 0 or (total.passed == 0 and time.monotonic() < pool.deadline))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1], Path(sys.argv[2]), *map(float, sys.argv[3:])) if len(sys.argv) in (3, 4) else __doc__)
