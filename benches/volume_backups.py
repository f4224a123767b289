#!/usr/bin/env python3
"""Measures backups and a move of one volume in a lab, at a tenth of its size and in full. Needs root, containerd and restic.

Files have 10,000 random bytes. skiff and restic alone both write to a new repository in a directory, and both times include its
creation. Files are in the page cache. Memory is the peak resident size. The run needs about four times the volume's size in /tmp.

With --pause it only measures how long backups stop a writing pod on an agent: on the LAN, and behind a link of 2 Mbit/s with a
delay of 100 ms each way.

With --machine-mb it only shows that a backup completes while the server, its runtime, its pods and restic share one memory
cgroup. That needs cgroup v1. Pages of programs that the host has cached before are not charged to it.
"""

import argparse
import contextlib
import itertools
import json
import os
import shutil
import signal
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from isolated import restart_isolated

LAB = Path(__file__).resolve().parent.parent / "tools/lab/lab"
NAME = f"backups{os.getpid()}"
DIR = Path(tempfile.gettempdir(), f"lab-{NAME}")
STORE = DIR / "backups"
SIGNALS = DIR / "signals"
MEMORY = Path("/sys/fs/cgroup/memory")
FILE_BYTES = 10_000
# What the kernel, init and sshd are assumed to take of a small machine.
SYSTEM_MB = 112
# A move reads files again that have changed less than 3 s before its last live pass.
SETTLE_SECS = 4
# A backup copies the files that have changed this recently.
RECENT_SECS = 60
TIMEOUT_SECS = 3600
Json = dict[str, Any]

# It writes ten times a second. Asked to stop, it goes on until it is released, so that files can change at the last moment.
WRITER = """trap 'touch /signals/stopping' TERM
until [ -e /signals/stopping ] && [ -e /signals/release ]; do cat /proc/uptime | tee -a /data/log >>/signals/beats; usleep 100000; done
rm /signals/stopping /signals/release"""


def lab(verb: str, *args: str, stdin: str | None = None) -> str:
    return subprocess.run([LAB, verb, NAME, *args], input=stdin, text=True, stdout=subprocess.PIPE, check=True).stdout


def kubectl(*args: str, stdin: str | None = None) -> str:
    return lab("on", "1", os.environ["SKIFF_BIN"], "kubectl", *args, stdin=stdin)


def create(api_version: str, kind: str, metadata: Json, **fields: object) -> None:
    kubectl("create", "-f", "-", stdin=json.dumps({"apiVersion": api_version, "kind": kind, "metadata": metadata, **fields}))


def get(name: str) -> Json:
    return dict(json.loads(kubectl("get", name, "-o", "json")))


def wait(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECS
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.1)


def complete(name: str) -> Json:
    """Watches, since polling would take CPU time from what is measured. Returns the status."""
    words = ["get", name, "--watch", "-o", 'jsonpath={.status.phase}{"\\n"}']
    command = [str(LAB), "on", NAME, "1", os.environ["SKIFF_BIN"], "kubectl", *words]
    with subprocess.Popen(command, text=True, stdout=subprocess.PIPE, start_new_session=True) as watch:
        assert watch.stdout
        next((line for line in watch.stdout if line.strip() in ("Completed", "Failed")), None)
        os.killpg(watch.pid, signal.SIGTERM)
    status = get(name)["status"]
    assert status["phase"] == "Completed", f"{name}: {status}"
    return dict(status)


def directory_of(claim: str) -> Path:
    spec = get(f"pv/{get(f'pvc/{claim}')['spec']['volumeName']}")["spec"]
    return Path((spec.get("hostPath") or spec["local"])["path"])


def new_claim(name: str, node: str = "n1") -> Path:
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "20Gi"}}}
    create("v1", "PersistentVolumeClaim", {"name": name, "annotations": {"volume.kubernetes.io/selected-node": node}}, spec=spec)
    wait(f"the volume of {name}", lambda: get(f"pvc/{name}")["status"]["phase"] == "Bound")
    return directory_of(name)


def write_files(volume: Path, numbers: range) -> None:
    for number in numbers:
        folder = volume / "files" / str(number // 1000)
        folder.mkdir(parents=True, exist_ok=True)
        (folder / str(number)).write_bytes(os.urandom(FILE_BYTES))
    os.sync()


def beats() -> list[float]:
    return [float(line.split()[0]) for line in (SIGNALS / "beats").read_text().splitlines()]


def start_writer(claim: str) -> None:
    (SIGNALS / "beats").write_text("")
    mounts = [{"name": "data", "mountPath": "/data"}, {"name": "signals", "mountPath": "/signals"}]
    pod = {
        "terminationGracePeriodSeconds": 600,
        "containers": [{"name": "c", "image": "busybox:lab", "command": ["sh", "-c", WRITER], "volumeMounts": mounts}],
        "volumes": [
            {"name": "data", "persistentVolumeClaim": {"claimName": claim}},
            {"name": "signals", "hostPath": {"path": str(SIGNALS)}},
        ],
    }
    labels = {"app": claim}
    spec = {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}}
    create("apps/v1", "StatefulSet", {"name": claim}, spec=spec)
    wait("the pod", beats)


def release_writer() -> None:
    wait("the pod to be stopped", (SIGNALS / "stopping").exists)
    (SIGNALS / "release").touch()
    wait("the pod to end", lambda: not (SIGNALS / "release").exists())


def longest_pause(first_beat: int) -> float:
    count = len(beats())
    wait("the pod to write", lambda: len(beats()) > count)
    return max(after - before for before, after in itertools.pairwise(beats()[max(first_beat - 1, 0) :]))


def peak_mib(pid: int) -> float:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next((int(line.split()[1]) / 1024 for line in lines if line.startswith("VmHWM")), 0)


def descendants(pid: int) -> Iterator[int]:
    for file in Path(f"/proc/{pid}/task").glob("*/children"):
        for child in map(int, file.read_text().split()):
            yield child
            yield from descendants(child)


@contextlib.contextmanager
def sampling(node: int) -> Iterator[Json]:
    """Yields the peaks of the node's process and of its largest restic, which are final after the block."""
    pid = int((DIR / f"{node}.pid").read_text())
    Path(f"/proc/{pid}/clear_refs").write_text("5")
    peaks = {"node before, MiB": peak_mib(pid), "restic, MiB": 0}
    ended = threading.Event()

    def sample() -> None:
        while not ended.wait(0.2):
            with contextlib.suppress(OSError):
                for child in descendants(pid):
                    if b"restic" in Path(f"/proc/{child}/cmdline").read_bytes().split(b"\0")[0]:
                        peaks["restic, MiB"] = max(peaks["restic, MiB"], peak_mib(child))

    threading.Thread(target=sample, daemon=True).start()
    yield peaks
    ended.set()
    peaks["node, MiB"] = peak_mib(pid)


def backup(claim: str, name: str, node: int) -> Json:
    with sampling(node) as peaks:
        began = time.monotonic()
        create("volume.skiff.io/v1", "VolumeBackup", {"name": name}, spec={"claimName": claim})
        status = complete(f"volumebackup/{name}")
        seconds = time.monotonic() - began
    return {"seconds": seconds, "consistency": status["consistency"], **peaks}


def restic_alone(volume: Path) -> float:
    folder = DIR / "alone"
    restic = [os.environ.get("SKIFF_RESTIC", "restic"), "--quiet", "--repo", f"{folder}/repository", "--cache-dir", f"{folder}/cache"]
    began = time.monotonic()
    for words in ["init"], ["backup", str(volume)]:
        subprocess.run([*restic, *words], env=os.environ | {"RESTIC_PASSWORD": "bench"}, stdout=subprocess.DEVNULL, check=True)
    seconds = time.monotonic() - began
    shutil.rmtree(folder)
    os.sync()
    return seconds


def sent_bytes(node: int) -> int:
    return int(json.loads(lab("on", str(node), "ip", "-j", "-s", "link", "show", "eth0"))[0]["stats64"]["tx"]["bytes"])


def report(files: int, what: str, figures: Json) -> None:
    rounded = {name: round(value, 3) if isinstance(value, float) else value for name, value in figures.items()}
    print(f"{files} files, {what}: {json.dumps(rounded)}", flush=True)


def measure_move(claim: str, files: int) -> None:
    first_beat = len(beats())
    kubectl("delete", "pod", f"{claim}-0", "--wait=false")
    release_writer()
    restart = longest_pause(first_beat)

    volume = directory_of(claim)
    first_beat = len(beats())
    began = time.monotonic()
    create("volume.skiff.io/v1", "VolumeMove", {"name": claim}, spec={"claimName": claim, "nodeName": "n2"})
    wait("the live copy", (SIGNALS / "stopping").exists)
    copy = time.monotonic() - began
    write_files(volume, range(0, files, 100))
    release_writer()
    complete(f"volumemove/{claim}")
    stop = longest_pause(first_beat)

    figures = {"full copy, s": copy, "restart, s": restart, "stop, s": stop, "share of the copy": (stop - restart) / copy, "target": 0.2}
    report(files, "move after 1 % changed", figures)


def measure(files: int) -> None:
    idle = f"idle-{files}"
    volume = new_claim(idle)
    write_files(volume, range(files))
    alone = restic_alone(volume)
    figures = backup(idle, idle, node=1)
    report(files, "idle", figures | {"restic alone, s": alone, "ratio": figures["seconds"] / alone, "target": 1.2})

    # Another claim has another repository, so this backup is a full one too.
    busy = f"busy-{files}"
    (volume / "files").rename(new_claim(busy) / "files")
    start_writer(busy)
    alone = restic_alone(directory_of(busy))
    first_beat = len(beats())
    figures = backup(busy, busy, node=1)
    figures |= {"longest pause, s": longest_pause(first_beat), "restic alone, s": alone}
    report(files, "with a writing pod", figures | {"ratio": figures["seconds"] / alone, "target": 1.2})

    time.sleep(SETTLE_SECS)
    measure_move(busy, files)

    # On the agent, whose network card counts all that is sent.
    backup(busy, f"{busy}-moved", node=2)
    write_files(directory_of(busy), range(1, files, 100))
    before = sent_bytes(2)
    figures = backup(busy, f"{busy}-changed", node=2)
    sent = sent_bytes(2) - before
    report(files, "backup after 1 % changed", figures | {"sent bytes": sent, "share": sent / (files * FILE_BYTES), "target": 0.03})

    kubectl("delete", "statefulset", busy)
    release_writer()
    kubectl("delete", "pvc", idle, busy)


@contextlib.contextmanager
def slow_link(node: int) -> Iterator[None]:
    command = [str(LAB), "on", NAME, "0", str(LAB.parent / "slow_link.py"), str(node), "2000", "100"]
    with subprocess.Popen(command, text=True, stdout=subprocess.PIPE, start_new_session=True) as link:
        assert link.stdout and link.stdout.readline(), "no slow link"
        try:
            yield
        finally:
            os.killpg(link.pid, signal.SIGTERM)


def measure_pause(files: int) -> None:
    def measure_one(name: str, what: str) -> None:
        first_beat = len(beats())
        figures = backup("data", name, node=2)
        report(files, what, figures | {"longest pause, s": longest_pause(first_beat), "target": 3})

    volume = new_claim("data", "n2")
    write_files(volume, range(files))
    start_writer("data")
    measure_one("first", "first backup on the LAN")

    # The first backup may have copied files that were new. The next one sends the metadata of those again.
    time.sleep(RECENT_SECS)
    measure_one("second", "second backup on the LAN")
    write_files(volume, range(files // 100))
    with slow_link(2):
        measure_one("slow", "backup after 1 % changed, at 2 Mbit/s")


def measure_small_machine(files: int, group: Path) -> None:
    write_files(new_claim("data"), range(files))
    # Cached files are charged to this script. Read from the disk, they take the machine's memory.
    for file in directory_of("data").glob("files/*/*"):
        with file.open() as opened:
            os.posix_fadvise(opened.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    start_writer("data")
    figures = backup("data", "data", node=1)

    kills = sum(int(file.read_text().split("oom_kill ")[1]) for file in group.glob("**/memory.oom_control"))
    limit = int((group / "memory.limit_in_bytes").read_text()) >> 20
    report(files, f"in {limit} MiB", figures | {"processes killed": kills})
    assert kills == 0


@contextlib.contextmanager
def cluster(nodes: int, flags: list[str], group: Path | None) -> Iterator[None]:
    for folder in STORE, SIGNALS:
        folder.mkdir(parents=True)
    command = [str(LAB), "up", NAME, str(nodes), f"--volume-backups={STORE}", "--volume-backup-schedule-cron=never", *flags]
    if group:
        command = ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(group / "cgroup.procs"), *command]
    try:
        subprocess.run(command, check=True)
        # The hosts of a lab share one file system.
        paths = [{"node": f"n{node}", "paths": [f"{DIR}/{node}/storage"]} for node in (1, 2)]
        config = {"config.json": json.dumps({"nodePathMap": paths})}
        create("v1", "ConfigMap", {"name": "local-path-config", "namespace": "kube-system"}, data=config)
        wait("the storage class", lambda: kubectl("get", "storageclass", "-o", "name"))
        yield
    except BaseException:
        subprocess.run(["tail", "-n", "20", *DIR.glob("*.log")], stdin=subprocess.DEVNULL)
        raise
    finally:
        lab("down")


@contextlib.contextmanager
def memory_cgroup(limit_mb: int) -> Iterator[Path]:
    """Takes the place of the hierarchy's root, so that the cgroups of pods and of restic are below it too."""
    group = MEMORY / NAME
    group.mkdir()
    (group / "memory.limit_in_bytes").write_text(str(limit_mb << 20))
    (group / "memory.swappiness").write_text("0")

    # runc takes the first mount of a hierarchy, so the whole one has to go. Only this descriptor still reaches it.
    root = os.open(MEMORY, os.O_RDONLY)
    with tempfile.TemporaryDirectory() as parked:
        for command in ["mount", "--bind", str(group), parked], ["umount", "-l", str(MEMORY)], ["mount", "--move", parked, str(MEMORY)]:
            subprocess.run(command, check=True)
    try:
        yield MEMORY
    finally:
        subprocess.run(["umount", "-l", MEMORY], check=True)
        for folder, _, _ in os.walk(f"/proc/self/fd/{root}/{NAME}", topdown=False):
            with contextlib.suppress(OSError):
                os.rmdir(folder)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--files", type=int, default=100_000)
    parser.add_argument("--machine-mb", type=int, help=f"a machine with this much memory, of which {SYSTEM_MB} MB are the system's")
    parser.add_argument("--pause", action="store_true", help="only the pause of a pod, also behind a slow link")
    options = parser.parse_args()
    os.environ["SKIFF_BIN"] = str(options.binary.resolve())

    assert os.geteuid() == 0, "run this as root"
    restart_isolated()
    if options.machine_mb:
        # The default on such a machine. skiff sees the memory of this one.
        flags = [f"--volume-backup-memory-limit={options.machine_mb // 2}Mi"]
        with memory_cgroup(options.machine_mb - SYSTEM_MB) as group, cluster(1, flags, group):
            measure_small_machine(options.files, group)
    elif options.pause:
        with cluster(2, [], None):
            measure_pause(options.files)
    else:
        with cluster(2, [], None):
            measure(options.files // 10)
            measure(options.files)


if __name__ == "__main__":
    main()
