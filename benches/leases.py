#!/usr/bin/env python3
"""leases.py BINARY... [--secs N] [--dir DIR]: the disk writes of five leader elections that are renewed every 2 s, as JSON.

Each binary runs as a single server without a node. The figure is the server's own: write_bytes in /proc/PID/io, which counts the pages that
it dirties, but not the file system's journal. DIR must be on a disk. Ratios are to the first binary. Needs root.
"""

import argparse
import ctypes
import datetime
import json
import os
import re
import tempfile
import time
from pathlib import Path
from typing import Any

from planes import ADDRESS, Api, Skiff, run

LEASES = "/apis/coordination.k8s.io/v1/namespaces/default/leases"
ELECTIONS = 5
PERIOD_SECS = 2
WARM_UP_SECS = 10
CLONE_NEWNET = 0x40000000


def now() -> str:
    return datetime.datetime.now(datetime.timezone.utc).strftime("%Y-%m-%dT%H:%M:%S.%fZ")


def written_bytes(pid: int) -> int:
    return int(re.findall(r"^write_bytes: (\d+)", Path(f"/proc/{pid}/io").read_text(), re.MULTILINE)[0])


def acquire(api: Api, name: str) -> Any:
    spec = {"holderIdentity": "bench", "leaseDurationSeconds": 15, "acquireTime": now(), "renewTime": now(), "leaseTransitions": 0}
    return api.call("POST", LEASES, {"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": name}, "spec": spec})


def renew(api: Api, leases: list[Any], secs: int) -> int:
    """Updates the leases in turn with their last versions, as client-go does. Returns the number of renewals."""
    count = secs * ELECTIONS // PERIOD_SECS
    began = time.monotonic()
    for number in range(count):
        time.sleep(max(0.0, began + (number + 1) * PERIOD_SECS / ELECTIONS - time.monotonic()))
        lease = leases[number % ELECTIONS]
        lease["spec"]["renewTime"] = now()
        leases[number % ELECTIONS] = api.call("PUT", f"{LEASES}/{lease['metadata']['name']}", lease)
    return count


def bytes_a_renewal(binary: str, root: Path, secs: int) -> float:
    plane = Skiff(root, os.path.realpath(binary))
    try:
        plane.start()
        api = plane.api()
        pid = plane.processes[0].popen.pid
        leases = [acquire(api, f"election-{number}") for number in range(ELECTIONS)]
        renew(api, leases, WARM_UP_SECS)

        before = written_bytes(pid)
        count = renew(api, leases, secs)
        return (written_bytes(pid) - before) / count
    finally:
        plane.stop()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("binaries", nargs="+")
    parser.add_argument("--secs", type=int, default=60)
    parser.add_argument("--dir", default="/var/tmp")
    options = parser.parse_args()

    if ctypes.CDLL(None).unshare(CLONE_NEWNET) != 0:
        raise SystemExit("run this as root")
    run("ip -batch -", f"link set lo up\nlink add br0 up type bridge\naddress add {ADDRESS}/24 dev br0")
    with tempfile.TemporaryDirectory(dir=options.dir) as root:
        costs = [bytes_a_renewal(binary, Path(root), options.secs) for binary in options.binaries]

    renewals_a_day = 86_400 * ELECTIONS / PERIOD_SECS
    rows = [
        {
            "binary": binary,
            "bytes_a_renewal": round(cost),
            "mb_a_day": round(cost * renewals_a_day / 1e6, 1),
            "ratio": round(cost / costs[0], 4) if costs[0] else None,
        }
        for binary, cost in zip(options.binaries, costs, strict=True)
    ]
    print(json.dumps({"counted": "write_bytes of the server's process", "secs": options.secs, "results": rows}, indent=1))


if __name__ == "__main__":
    main()
