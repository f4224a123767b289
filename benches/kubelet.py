#!/usr/bin/env python3
"""Compares nodes: idle, and while they start 110 pods. A NODE is a binary of skiff, or upstream's kubelet. Requires root.

Each measurement has namespaces, a containerd and a server of its own; the server is the first binary. The pods use the host's
network, so that no CNI plugin is measured. A node's figures include its child processes, but not containerd.
"""

import argparse
import json
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from compare import server
from isolated import ISOLATE
from volumes import NAMESPACE, Api, Json, cpu_secs

PODS = 110
IMAGE = "skiff.test/busybox:1"
CGROUP = "skiff-bench"
SETTLE_SECS = 10
POLL_SECS = 0.5
TIMEOUT_SECS = 600
CONTAINERD = """version = 2
root = "{folder}/containerd"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{image}"
restrict_oom_score_adj = true
cni.conf_dir = "{folder}/cni"
"""
SOCKET = "/run/containerd/containerd.sock"
KUBELET: Json = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "authentication": {"anonymous": {"enabled": False}},
    "cgroupRoot": f"/{CGROUP}",
    "failCgroupV1": False,
    "failSwapOn": False,
    "featureGates": {"KubeletInUserNamespace": True},
    "oomScoreAdj": 0,
    "evictionHard": {"nodefs.available": "1%", "imagefs.available": "1%"},
    "imageGCHighThresholdPercent": 100,
}


def hierarchies() -> list[Path]:
    root = Path("/sys/fs/cgroup")
    return [root] if (root / "cgroup.controllers").exists() else [path for path in root.iterdir() if not path.is_symlink()]


def start_containerd(folder: Path) -> None:
    (folder / "cni").mkdir()
    (folder / "cni/lo.conf").write_text(json.dumps({"cniVersion": "0.3.1", "name": "lo", "type": "loopback"}))
    (folder / "containerd.toml").write_text(CONTAINERD.format(folder=folder, image=IMAGE))
    with open(folder / "containerd.log", "w") as log:
        subprocess.Popen(["containerd", "--config", folder / "containerd.toml"], stdout=log, stderr=log)

    subprocess.run([sys.executable, Path(__file__).with_name("image.py"), folder / "image.tar", IMAGE], check=True)
    while not Path(SOCKET).exists():
        time.sleep(POLL_SECS)
    subprocess.run(["ctr", "-n", "k8s.io", "images", "import", folder / "image.tar"], check=True, stdout=subprocess.DEVNULL)


def start_node(binary: str, folder: Path, api: Api, of_server: Path) -> int:
    command = [binary, f"--container-runtime-endpoint=unix://{SOCKET}"]
    if subprocess.check_output([binary, "--version"], text=True).startswith("Kubernetes"):
        (folder / "kubelet.json").write_text(json.dumps(KUBELET))
        command += [f"--config={folder}/kubelet.json", f"--kubeconfig={of_server}/kubeconfig", "--hostname-override=n"]
        command += [f"--root-dir={folder}/kubelet"]
    else:
        command.insert(1, "agent")
        command += [f"--server=https://{api.host}", f"--token-file={of_server}/data/server/token", "--node-name=n"]
        command += ["--config=/dev/null", f"--data-dir={folder}/agent", "--cgroup-driver=cgroupfs"]

    with open(folder / "log", "w") as log:
        process = subprocess.Popen(command, stdout=log, stderr=log)
    deadline = time.monotonic() + TIMEOUT_SECS
    while not api.count("/api/v1/nodes", "KubeletReady"):
        assert process.poll() is None and time.monotonic() < deadline, (folder / "log").read_text()
        time.sleep(POLL_SECS)
    return process.pid


def with_children(pid: int) -> list[int]:
    children = " ".join(path.read_text() for path in Path(f"/proc/{pid}/task").glob("*/children"))
    return [pid, *map(int, children.split())]


def field(pids: list[int], files: str, name: str) -> dict[Path, int]:
    """Reads a number from each of these files in /proc/PID."""
    paths = (path for pid in pids for path in Path(f"/proc/{pid}").glob(files))
    return {path: int(line.split()[1]) for path in paths for line in path.read_text().splitlines() if line.startswith(f"{name}:")}


def memory(pids: list[int], when: str) -> dict[str, float]:
    return {f"{when}: {name}, MiB": sum(field(pids, "smaps_rollup", name).values()) / 1024 for name in ["Pss", "Pss_Anon"]}


def measure_idle(pids: list[int], secs: int) -> dict[str, float]:
    """A thread that ends meanwhile takes its wake-ups with it."""
    before = field(pids, "task/*/status", "voluntary_ctxt_switches")
    time.sleep(secs)
    after = field(pids, "task/*/status", "voluntary_ctxt_switches")
    wake_ups = sum(count - before.get(thread, 0) for thread, count in after.items())
    return {"idle: wake-ups a minute": wake_ups * 60 / secs, **memory(pids, "idle")}


def measure_start(pids: list[int], api: Api) -> dict[str, float]:
    spec = {"nodeName": "n", "hostNetwork": True, "containers": [{"name": "c", "image": IMAGE}]}
    cpu_before = sum(map(cpu_secs, pids))
    began = time.monotonic()
    api.create(f"{NAMESPACE}/pods", [{"metadata": {"name": f"p{number}"}, "spec": spec} for number in range(PODS)])
    while api.count(f"{NAMESPACE}/pods", '"phase":"Running"') < PODS:
        assert time.monotonic() < began + TIMEOUT_SECS, "not all pods have started"
        time.sleep(POLL_SECS)
    took = {"start: seconds": time.monotonic() - began, "start: CPU seconds": sum(map(cpu_secs, pids)) - cpu_before}
    return took | memory(pids, "started")


def measure(arguments: argparse.Namespace) -> None:
    for hierarchy in hierarchies():
        (hierarchy / CGROUP).mkdir()
    subprocess.run(["mount", "--make-rshared", "/"], check=True)

    folder = Path(tempfile.mkdtemp())
    start_containerd(folder)
    # A copy, or the node would share its pages.
    with server(str(shutil.copy(arguments.nodes[0], folder))) as (_, of_server):
        api = Api(of_server)
        pid = start_node(arguments.nodes[1], folder, api, of_server)
        time.sleep(SETTLE_SECS)
        pids = with_children(pid)
        figures = measure_idle(pids, arguments.idle)
        print(json.dumps(figures if arguments.only_idle else figures | measure_start(pids, api)))


def run_isolated(arguments: argparse.Namespace, node: str) -> dict[str, float]:
    command = [str(ISOLATE), sys.executable, __file__, "--isolated", f"--idle={arguments.idle}", arguments.nodes[0], node]
    figures: dict[str, float] = json.loads(subprocess.check_output(command + ["--only-idle"] * arguments.only_idle))
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("nodes", nargs="+", metavar="NODE")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--idle", type=int, default=60, help="seconds")
    parser.add_argument("--only-idle", action="store_true")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.isolated:
        return measure(arguments)

    rounds = [[run_isolated(arguments, node) for node in arguments.nodes] for _ in range(arguments.rounds)]
    print(f"{'median':26}", *(f"{Path(node).name:>16}" for node in arguments.nodes))
    for name in rounds[0][0]:
        medians = [statistics.median(figures[name] for figures in of_node) for of_node in zip(*rounds, strict=True)]
        print(f"{name:26}", *(f"{median:16.1f}" for median in medians))


if __name__ == "__main__":
    main()
