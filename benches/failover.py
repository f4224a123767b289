"""The clients and the table of failover.sh, and the table of failover_cost.sh.

measure DIR NAME=HOST:PORT...   sends requests until 100 s after DIR/fault has appeared, and prints "NAME SECONDS" for each.
                                A name without an address stands for the alert in DIR/received. "writes" creates ConfigMaps.
sum-up                          reads such lines after "SETTING VICTIM FAULT RUN", and prints the median and the worst for each case.
compare                         reads the samples of failover_cost.sh, and prints the figures with the features off and on.
"""

import asyncio
import math
import os
import statistics
import sys
import time
from collections import defaultdict
from pathlib import Path

WINDOW_SECS = 100
PAUSE_SECS = 0.2
SLOW_SECS = 1
READ = b"GET / HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n"
CONFIG_MAP = b'{"metadata":{"generateName":"probe-"}}'
WRITE = (
    b"POST /api/v1/namespaces/default/configmaps HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n"
    b"Content-Type: application/json\r\nContent-Length: %d\r\n\r\n%s" % (len(CONFIG_MAP), CONFIG_MAP)
)
ALERTS = ["MachineDown", "DiskFailed", "StoreReadOnly"]


async def succeeds(name: str, address: str) -> bool:
    host, port = address.split(":")
    reader, writer = await asyncio.open_connection(host, port)
    try:
        writer.write(WRITE if name == "writes" else READ)
        return b" 20" in await reader.readline()
    finally:
        writer.close()


async def disturbance(directory: Path, name: str, address: str) -> float:
    """Returns the start of this request if it is disturbed, and otherwise 0."""
    began = time.time()
    if not address:
        return 0 if any(reason in (directory / "received").read_text() for reason in ALERTS) else began
    try:
        return 0 if await asyncio.wait_for(succeeds(name, address), SLOW_SECS) else began
    except OSError:
        return began


async def follow(directory: Path, name: str, address: str) -> None:
    fault = directory / "fault"
    requests = []
    while not fault.exists() or time.time() < fault.stat().st_mtime + WINDOW_SECS:
        requests.append(asyncio.create_task(disturbance(directory, name, address)))
        await asyncio.sleep(PAUSE_SECS)

    secs = max(0, max(await asyncio.gather(*requests)) - fault.stat().st_mtime)
    # One write, since two of these programs share a pipe and end at the same moment.
    os.write(1, f"{name} {secs if secs < WINDOW_SECS - SLOW_SECS else math.inf}\n".encode())


async def measure(directory: Path, targets: list[str]) -> None:
    await asyncio.gather(*(follow(directory, *target.split("=")) for target in targets))


def sum_up() -> None:
    cases: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    for line in filter(str.strip, sys.stdin):
        match line.split():
            case [setting, victim, fault, _, name, secs]:
                cases[f"{setting}, {victim}, {fault}"][name].append(float(secs))
            case _:
                sys.exit(line)

    for title, results in sorted(cases.items()):
        print(f"== {title}")
        for name, runs in sorted(results.items()):
            print(f"{name:<14}median {shown(statistics.median(runs))}   worst {shown(max(runs))}   of {len(runs)}")


def compare() -> None:
    rows: dict[str, dict[str, float]] = defaultdict(dict)
    for line in filter(str.strip, sys.stdin):
        match line.split():
            case [("off" | "on") as setting, pods, role, *samples]:
                for name, figure in idle_figures([float(number) for number in samples]).items():
                    rows[f"{pods} | {role} | {name}"][setting] = figure
            case _:
                sys.exit(line)

    print("| pods | host | figure | off | on | difference |\n" + "| --- " * 6 + "|")
    for title, row in sorted(rows.items()):
        print(f"| {title} | {row['off']:.2f} | {row['on']:.2f} | {row['on'] - row['off']:+.2f} |")


def idle_figures(samples: list[float]) -> dict[str, float]:
    began, _, _, ticks_before, bytes_before, ended, pss_kb, anonymous_kb, ticks, traffic_bytes = samples
    secs = ended - began
    return {
        "PSS, MiB": pss_kb / 1024,
        "anonymous memory, MiB": anonymous_kb / 1024,
        "CPU, % of a core": (ticks - ticks_before) / os.sysconf("SC_CLK_TCK") / secs * 100,
        "traffic, kB a minute": (traffic_bytes - bytes_before) / 1000 / secs * 60,
    }


def shown(secs: float) -> str:
    return f"{secs:5.1f} s" if secs < math.inf else "  never"


if __name__ == "__main__":
    if sys.argv[1] == "measure":
        asyncio.run(measure(Path(sys.argv[2]), sys.argv[3:]))
    elif sys.argv[1] == "compare":
        compare()
    else:
        sum_up()
