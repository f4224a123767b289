"""A process that takes all memory. After each MiB it reports the stalls over a connection, which ends with the process."""

import contextlib
import socket
import time
from pathlib import Path
from typing import Any, NamedTuple

from machines import GREEDY_PORT, IMAGE, Failure
from observe import GREEDY

KINDS = ("greedy", "exec", "tmpfs")

# By this name, the kernel's log tells the pod's processes from other victims.
RENAME = f"printf {GREEDY} >/proc/self/comm"
SHELL_ON_A_PORT = f"exec nc -l -p {GREEDY_PORT} -e /bin/sh"
IN_BACKGROUND = f"({SHELL_ON_A_PORT}) </dev/null >/dev/null 2>&1 &"
IDLE = f"{RENAME}; mkfifo /cache/fifo; read -r line </cache/fifo"
# It grows in steps, since one large allocation is refused.
CHUNK = "chunk=x; while [ ${#chunk} -lt 1000000 ]; do chunk=$chunk$chunk; done"
REPORT = (
    "{ read -r some; read -r full; } </proc/pressure/memory; { read -r line; read -r line; read -r line kib unit; } </proc/meminfo; "
    "echo ${some##*=} ${full##*=} $kib"
)
GROW = f'while :; do i=$((i + 1)); eval "kept$i=\\$chunk"; {REPORT}; done'
FILL = f"while printf %s $chunk >>/cache/file; do {REPORT}; done 2>/dev/null; read -r line"
# The machine stalls if its tasks wait for memory for a tenth of the time. Dropping cached files costs less than that.
STALL_MICROS = 500_000
WINDOW_SECS = 5


class Report(NamedTuple):
    at_secs: float
    # For how long some tasks, and all tasks, have waited for memory since the boot.
    some_stalled_micros: int
    all_stalled_micros: int
    available_kib: int


class Life(NamedTuple):
    taken_mib: int
    # For how long the process has outlived the start of the pressure, and the start of the first stall.
    in_pressure_secs: float
    since_first_stall_secs: float


def pod(kind: str) -> dict[str, Any]:
    container = {
        "name": "c",
        "image": IMAGE,
        "command": ["sh", "-c", IDLE if kind == "exec" else SHELL_ON_A_PORT],
        "volumeMounts": [{"name": "cache", "mountPath": "/cache"}],
    }
    spec = {
        "containers": [container],
        "volumes": [{"name": "cache", "emptyDir": {"medium": "Memory"}}],
        # A pod that has failed gives its volume back.
        "restartPolicy": "Always" if kind == "tmpfs" else "Never",
        "terminationGracePeriodSeconds": 1,
        "hostNetwork": True,
        # The stage before may have left memory pressure.
        "tolerations": [{"operator": "Exists"}],
    }
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": GREEDY}, "spec": spec}


def feed(address: str, kind: str, timeout_secs: float, record: Path) -> Life:
    """Lets the process grow until it ends."""
    script = f"{RENAME}; {CHUNK}; {FILL if kind == 'tmpfs' else GROW}\n"
    reports: list[Report] = []
    deadline = time.monotonic() + timeout_secs
    # qemu accepts a connection before anything listens.
    while not reports:
        if time.monotonic() > deadline:
            raise Failure("the greedy process does not start")
        time.sleep(1)
        try:
            with contextlib.suppress(ConnectionError), socket.create_connection((address, GREEDY_PORT), timeout_secs) as shell:
                shell.sendall(script.encode())
                for line in shell.makefile():
                    reports.append(Report(time.monotonic(), *map(int, line.split())))
        except TimeoutError:
            raise Failure(f"the greedy process has {len(reports)} MiB, and does not end") from None

    record.write_text("".join("\t".join(map(str, row)) + "\n" for row in [Report._fields, *reports]))
    ended = time.monotonic()
    stalls = stalled_periods(reports)
    first_stall = stalls[0][0] if stalls else reports[-1].at_secs
    return Life(len(reports), ended - start_of_pressure(stalls, reports[-1].at_secs), ended - first_stall)


def start_of_pressure(stalls: list[tuple[float, float]], last_report_secs: float) -> float:
    """The start of a stall that lasts into the last window, or else the last report.

    A stall that passes while the process goes on growing has another cause, such as the start of its pod.
    """
    return next((start for start, end in stalls if last_report_secs - end < WINDOW_SECS), last_report_secs)


def stalled_periods(reports: list[Report]) -> list[tuple[float, float]]:
    """The starts and ends of the windows with enough stalls, joined where they overlap. A window has at least two reports."""
    periods: list[tuple[float, float]] = []
    for index, first in enumerate(reports[:-1]):
        window = [report for report in reports[index + 1 :] if report.at_secs - first.at_secs <= WINDOW_SECS] or [reports[index + 1]]
        if window[-1].some_stalled_micros - first.some_stalled_micros >= STALL_MICROS:
            start = periods.pop()[0] if periods and first.at_secs <= periods[-1][1] else first.at_secs
            periods.append((start, window[-1].at_secs))
    return periods
