#!/usr/bin/env python3
"""embedded.py PLAIN FILE [--starts N]: what it costs to carry the runtime, as JSON.

FILE is a release of the binary PLAIN. They start in turn, each with its own data directory and a new containerd, and PLAIN finds the
programs that FILE has unpacked in its PATH. The first start of each is not counted. Needs root and a quiet machine.
"""

import argparse
import json
import os
import pathlib
import signal
import statistics
import subprocess
import time

from local_server import Server
from node import NAME, imitate_a_usual_host, lab, memory_mib

NAMESPACE = f"lab-{NAME}-1"
START_SECS_MAX = 60
SETTLE_SECS = 3
# A stopped node keeps its bridge, so the two nodes of one host need different ranges.
RANGES = {"file": [], "plain": ["--cluster-cidr=10.52.0.0/16", "--service-cidr=10.53.0.0/16"]}


def processes() -> list[int]:
    return [int(pid) for pid in subprocess.check_output(["ip", "netns", "pids", NAMESPACE], text=True).split()]


def start_once(binary: str, data: pathlib.Path, path: str) -> dict[str, float]:
    """The time until the node is Ready, and the PSS of skiff and containerd soon afterwards."""
    # memory_mib tells skiff's processes by this path.
    os.environ["SKIFF_BIN"] = binary
    ready = data.with_suffix(".ready")
    ready.unlink(missing_ok=True)
    flags = [f"--ready-file={ready}", *RANGES[data.name]]
    settings = Server(binary, data, flags, port=6443, kubeconfig=data / "kubeconfig", is_loopback_only=False, has_node=True)
    command = ["ip", "netns", "exec", NAMESPACE, "env", f"PATH={path}", *settings.command()]

    began = time.monotonic()
    server = subprocess.Popen(command, stderr=subprocess.DEVNULL)
    try:
        while not ready.exists():
            if server.poll() is not None or time.monotonic() > began + START_SECS_MAX:
                raise SystemExit(f"the node did not become Ready: {' '.join(command)}")
            time.sleep(0.002)
        took = time.monotonic() - began

        time.sleep(SETTLE_SECS)
        return {"ready_ms": round(took * 1000), "pss_mib": memory_mib()["total"]}
    finally:
        stop(server)


def stop(server: subprocess.Popen[bytes]) -> None:
    server.terminate()
    server.wait()
    # containerd, the ingress and DNS outlive it.
    for pid in processes():
        os.kill(pid, signal.SIGKILL)
    while processes():
        time.sleep(0.05)


def measure(plain: str, file: str, starts: int) -> dict[str, object]:
    folder = pathlib.Path(lab("dir").strip())
    runtime = folder / "file/agent/runtime/current/bin"
    runs: dict[str, list[dict[str, float]]] = {"file": [], "plain": []}
    for _ in range(starts + 1):
        runs["file"].append(start_once(file, folder / "file", os.environ["PATH"]))
        runs["plain"].append(start_once(plain, folder / "plain", f"{runtime}:{os.environ['PATH']}"))

    result: dict[str, object] = {"first start of the file": runs["file"][0]}
    for figure in ["ready_ms", "pss_mib"]:
        medians = {name: statistics.median(run[figure] for run in found[1:]) for name, found in runs.items()}
        result[figure] = medians | {"ratio": round(medians["file"] / medians["plain"], 3)}
    return result


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("plain", type=os.path.realpath)
    parser.add_argument("file", type=os.path.realpath)
    parser.add_argument("--starts", type=int, default=15)
    options = parser.parse_args()
    imitate_a_usual_host()
    try:
        lab("hosts", "1")
        print(json.dumps(measure(options.plain, options.file, options.starts), indent=1))
    finally:
        lab("down")
