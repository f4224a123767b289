"""Runs jobs beside each other, while further jobs are still being compiled."""

import contextlib
import math
import os
import queue
import subprocess
import tempfile
import threading
import time
import traceback
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from job import Job

OUT_OF_TIME = (0, "SKIPPED: TEST_MINUTES leaves no time")


@dataclass(frozen=True)
class Result:
    job: Job
    status: int
    output: str
    began: float
    ended: float


class Pool:
    def __init__(self, slots: int, limit_secs: float = math.inf) -> None:
        """The jobs that have not ended after `limit_secs` are skipped."""
        self.slots = slots
        self.deadline = time.monotonic() + limit_secs
        self.waiting: list[Job] = []
        self.running: list[Job] = []
        self.is_fed = False
        # None says that the source has ended.
        self.events: queue.Queue[Job | Result | None] = queue.Queue()

    def run(self, source: Iterable[Job], tick_secs: float) -> Iterator[Result | None]:
        """Yields the result of each job, and None after `tick_secs` without an event."""
        self.is_fed = True
        threading.Thread(target=self.feed, args=[source], daemon=True).start()
        while self.is_fed or self.waiting or self.running:
            try:
                event = self.events.get(timeout=tick_secs)
            except queue.Empty:
                yield None
                continue

            if event is None:
                self.is_fed = False
            elif isinstance(event, Job):
                self.waiting.append(event)
            else:
                self.running = [job for job in self.running if job is not event.job]
                yield event
            if self.events.empty():
                self.start_jobs()

    def feed(self, source: Iterable[Job]) -> None:
        began = time.monotonic()
        try:
            for job in source:
                self.events.put(job)
        except Exception:
            self.events.put(Result(Job("build", "building the tests", []), 1, traceback.format_exc(limit=0), began, time.monotonic()))
        self.events.put(None)

    def start_jobs(self) -> None:
        self.waiting.sort(key=lambda job: -job.priority)
        while self.waiting and (not self.running or sum(job.slots for job in [*self.running, self.waiting[0]]) <= self.slots):
            self.running.append(self.waiting.pop(0))
            threading.Thread(target=lambda job: self.events.put(execute(job, self.deadline)), args=[self.running[-1]], daemon=True).start()


def execute(job: Job, deadline: float) -> Result:
    began = time.monotonic()
    try:
        status, output = (0, f"SKIPPED: it needs {job.lacks}") if job.lacks else run_process(job, deadline - began)
    except OSError as error:
        status, output = 1, str(error)
    return Result(job, status, output, began, time.monotonic())


def run_process(job: Job, left_secs: float) -> tuple[int, str]:
    if left_secs <= 0:
        return OUT_OF_TIME

    # A pipe would stay open in the daemons that a test leaves behind.
    with tempfile.TemporaryFile("a+", errors="replace") as log:
        variables = os.environ | job.variables
        process = subprocess.Popen(job.command, cwd=job.directory, env=variables, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(min(job.timeout_secs, left_secs))
        if process.returncode is None:
            process.kill()
            if left_secs < job.timeout_secs:
                process.wait()
                return OUT_OF_TIME
            log.write(f"\nno result after {job.timeout_secs} s\n")

        status = process.wait()
        log.seek(0)
        return status, log.read()
