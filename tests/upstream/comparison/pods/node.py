"""The node: a containerd and a pod network that are the same on both sides, and the kubelet of one side."""

import hashlib
import itertools
import json
import os
import re
import subprocess
import sys
import threading
from collections.abc import Callable
from pathlib import Path

from ..cluster import ADDRESS, PORT, START_SECS_MAX, Cluster, wait_until
from ..local_server import Process
from ..mirror import Mirror
from ..part import Json, Side
from .containers import CGROUPS
from .generate import IMAGE, MISSING_IMAGE, OTHER_IMAGE

HERE = Path(__file__).parent
NAME = "node"
REMOVAL_SECS_MAX = 90
SOCKET = Path("/run/containerd/containerd.sock")
# In memory, and gone with the play's mount namespace.
STATE = Path("/var/lib")
PAUSE_IMAGE = "skiff.test/pause:1"
RESOLVER = "nameserver 192.0.2.53\nsearch lan.test dotted.test. lan.test\noptions timeout:1 ndots:3\noptions timeout:2\n"
CONTAINERD = f"""version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{PAUSE_IMAGE}"
restrict_oom_score_adj = true
cni.bin_dir = "{STATE}/cni"
cni.conf_dir = "{STATE}/cni"
"""
SETTINGS: Json = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "cgroupDriver": "cgroupfs",
    "crashLoopBackOff": {"maxContainerRestartPeriod": "1s"},
    "evictionHard": {"nodefs.available": "1%", "imagefs.available": "1%"},
    "imageGCHighThresholdPercent": 100,
    # skiff's defaults would lower the allocatable memory, which the downward API shows to containers without a limit.
    "kubeReserved": {"memory": "0"},
    "systemReserved": {"memory": "0"},
    "maxPods": 500,
    "resolvConf": f"{STATE}/resolv.conf",
}
# They are on by default in 1.36.
GATES = ["KubeletCrashLoopBackOffMax", "ContainerRestartRules"]
UPSTREAM_SETTINGS: Json = {
    "authentication": {"anonymous": {"enabled": False}},
    "clusterDNS": ["10.43.0.10"],
    "clusterDomain": "cluster.local",
    "failCgroupV1": False,
    "failSwapOn": False,
    "featureGates": dict.fromkeys(GATES, True),
    "kubeAPIQPS": 1000,
    "kubeAPIBurst": 2000,
    "oomScoreAdj": 0,
    # It updates volumes only so often.
    "syncFrequency": "5s",
}
# It refuses to start unless it reads or can set these.
KERNEL_PARAMETERS = {"vm/overcommit_memory": 1, "vm/panic_on_oom": 0, "kernel/panic": 10, "kernel/panic_on_oops": 1}
KERNEL_PARAMETERS |= {"kernel/keys/root_maxkeys": 1_000_000, "kernel/keys/root_maxbytes": 25_000_000}
LOGGED_EVENT = re.compile(
    r'"Event occurred" object="([^/]+)/.*?" fieldPath="(.*?)" kind="Pod" .*? type="(\w+)" reason="(\w+)" message=(.*)'
)


class Node:
    def __init__(self, side: Side, cluster: Cluster, mirror: Mirror, folder: Path) -> None:
        self.side = side
        self.cluster = cluster
        self.mirror = mirror
        self.folder = folder
        self.markers = itertools.count()

        start_containerd(folder)
        (STATE / "resolv.conf").write_text(RESOLVER)
        self.command = self.upstream_command() if side.is_upstream else self.skiff_command()
        self.start_kubelet()

    def upstream_command(self) -> list[str]:
        # Plain files in the play's mount namespace. The machine keeps its own values.
        for name, value in KERNEL_PARAMETERS.items():
            stand_in = STATE / name.replace("/", ".")
            stand_in.write_text(f"{value}\n")
            subprocess.run(["mount", "--bind", stand_in, f"/proc/sys/{name}"], check=True)

        for hierarchy in hierarchies():
            (hierarchy / cgroup_names(self.folder)[0]).mkdir(exist_ok=True)
        settings = SETTINGS | UPSTREAM_SETTINGS | {"cgroupRoot": f"/{cgroup_names(self.folder)[0]}"}
        (self.folder / "kubelet.json").write_text(json.dumps(settings))

        command = [f"{self.side.programs}/kubelet", f"--config={self.folder}/kubelet.json", f"--kubeconfig={self.cluster.kubeconfig}"]
        return [*command, f"--hostname-override={NAME}", "--vmodule=event=3"]

    def skiff_command(self) -> list[str]:
        (self.folder / "kubelet.json").write_text(json.dumps(SETTINGS))
        command = [str(self.side.skiff), "agent", "--config=/dev/null", f"--data-dir={data_dir(self.folder)}", f"--node-name={NAME}"]
        command += [f"--server=https://{ADDRESS}:{PORT}", f"--token-file={self.cluster.kubeconfig.parent}/data/server/token"]
        return [*command, f"--kubelet-config={self.folder}/kubelet.json"]

    def start_kubelet(self) -> None:
        """Returns once it has worked on a new pod, and so has seen all others."""
        runtime = [f"--container-runtime-endpoint=unix://{SOCKET}", f"--node-ip={ADDRESS}"]
        self.kubelet = Process([*self.command, *runtime], self.folder / "kubelet.log")

        def is_registered() -> bool:
            self.kubelet.check()
            return b"KubeletReady" in self.cluster.api.request("GET", f"/api/v1/nodes/{NAME}").body

        wait_until(is_registered, START_SECS_MAX, pause_secs=1)
        self.pass_marker()

    def flush_events(self) -> None:
        """skiff sends its Events in order, from a queue that is lost with its process. Upstream's are read from its log."""
        if not self.side.is_upstream:
            self.pass_marker()

    def pass_marker(self) -> None:
        """Creates a pod that cannot start, and waits for the kubelet to say so."""
        name = f"marker-{next(self.markers)}"
        container = {"name": "main", "image": MISSING_IMAGE, "imagePullPolicy": "Never"}
        spec = {"nodeName": NAME, "automountServiceAccountToken": False, "containers": [container]}
        events = f"/api/v1/namespaces/default/events?fieldSelector=involvedObject.name={name}"

        def has_tried() -> bool:
            self.kubelet.check()
            if "ErrImageNeverPull" not in str(self.mirror.get("default", "pods", name)):
                return False
            return self.side.is_upstream or bool(self.cluster.api.call("GET", events)["items"])

        self.cluster.api.call("POST", "/api/v1/namespaces/default/pods", {"metadata": {"name": name}, "spec": spec})
        if not wait_until(has_tried, START_SECS_MAX):
            raise TimeoutError(f"the kubelet starts no pod; see {self.kubelet.log}")
        self.cluster.api.call("DELETE", f"/api/v1/namespaces/default/pods/{name}")

    def leftovers(self, uids: list[str]) -> dict[str, list[str]]:
        """What the node still has of these deleted pods, once it has had time to remove all of it."""
        root = STATE / "kubelet" if self.side.is_upstream else data_dir(self.folder) / "agent/kubelet"
        top = CGROUPS / "memory" if (CGROUPS / "memory").exists() else CGROUPS

        def find() -> dict[str, list[str]]:
            cgroups = " ".join(path for name in cgroup_names(self.folder) for path, _, _ in os.walk(top / name))
            places = {"directory": " ".join(os.listdir(root / "pods")), "cgroup": cgroups}
            return {uid: [place for place, names in places.items() if uid in names] for uid in uids}

        wait_until(lambda: not any(find().values()), REMOVAL_SECS_MAX, pause_secs=2)
        return find()

    def events(self, namespaces: list[str]) -> dict[str, list[tuple[str, ...]]]:
        """The container, type, reason and message of the pods' Events. Upstream sends only 25 for each pod, but logs all."""
        found: dict[str, list[tuple[str, ...]]] = {namespace: [] for namespace in namespaces}
        if self.side.is_upstream:
            for namespace, *event in LOGGED_EVENT.findall(self.kubelet.log.read_text(errors="replace")):
                found.get(namespace, []).append(tuple(event))
            return found

        self.flush_events()
        for event in self.cluster.api.call("GET", "/api/v1/events?fieldSelector=involvedObject.kind=Pod")["items"]:
            about = event["involvedObject"]
            found.get(about["namespace"], []).append((about.get("fieldPath", ""), event["type"], event["reason"], event["message"]))
        return found


class Restarts:
    """Restarts the kubelet whenever all pods of a wave ask for it or are gone, so that it hits no pod by surprise."""

    def __init__(self, node: Node, pods: int) -> None:
        self.node = node
        self.pods = pods
        self.waiting: list[Callable[[], None]] = []
        self.done = 0
        self.changed = threading.Condition()

    def wait_for_one(self, meanwhile: Callable[[], None]) -> None:
        with self.changed:
            before = self.done
            self.waiting.append(meanwhile)
            self.restart_if_due()
            self.changed.wait_for(lambda: self.done > before)

    def leave(self) -> None:
        with self.changed:
            self.pods -= 1
            self.restart_if_due()

    def restart_if_due(self) -> None:
        if not self.waiting or len(self.waiting) < self.pods:
            return
        try:
            self.node.flush_events()
            self.node.kubelet.kill()
            for meanwhile in self.waiting:
                meanwhile()
            self.node.start_kubelet()
        finally:
            self.waiting = []
            self.done += 1
            self.changed.notify_all()


def start_containerd(folder: Path) -> None:
    (STATE / "cni").mkdir()
    (STATE / "cni/pods.conf").write_text(json.dumps({"cniVersion": "0.3.1", "name": "pods", "type": "bridge"}))
    for name in ["bridge", "loopback"]:
        (STATE / "cni" / name).symlink_to(HERE / "cni.sh")
    bridge = "link add pods up type bridge\naddress add 10.42.0.1/16 dev pods\n"
    subprocess.run(["ip", "-batch", "-"], input=bridge, text=True, check=True)

    (folder / "containerd.toml").write_text(CONTAINERD)
    containerd = Process(["containerd", "--config", folder / "containerd.toml"], folder / "containerd.log")
    wait_until(SOCKET.exists, START_SECS_MAX)
    containerd.check()

    # As process 1 of a shared namespace, it collects the orphans.
    pause = write_program("pause", "#!/bin/sh\nwhile :; do sleep 86400; done\n")
    actor = write_program("actor", (HERE / "actor.sh").read_text())
    for number, image in enumerate([IMAGE, OTHER_IMAGE, PAUSE_IMAGE]):
        archive = STATE / "image.tar"
        files = [f"{actor}=/bin/actor", f"{pause}=/bin/pause", f"{pause}=/image-{number}", "--entrypoint=/bin/pause"]
        subprocess.run([sys.executable, HERE.parents[3] / "tools/lab/mkimage", image, archive, *files], check=True, capture_output=True)
        subprocess.run(["ctr", "-n", "k8s.io", "images", "import", archive], check=True, capture_output=True)


def write_program(name: str, text: str) -> Path:
    path = STATE / name
    path.write_text(text)
    path.chmod(0o755)
    # So that an image has the same ID in each play.
    os.utime(path, (0, 0))
    return path


def data_dir(folder: Path) -> Path:
    """skiff names its cgroup after this path, so it differs between plays that run at once."""
    return STATE / f"agent-{hashlib.sha256(bytes(folder)).hexdigest()[:8]}"


def cgroup_names(folder: Path) -> list[str]:
    """Above the pods of upstream's kubelet, and of skiff's."""
    digest = hashlib.sha256(bytes(data_dir(folder))).hexdigest()[:8]
    return [f"comparison-{digest}", f"kubepods-{digest}"]


def hierarchies() -> list[Path]:
    return [CGROUPS] if (CGROUPS / "cgroup.controllers").exists() else [path for path in CGROUPS.iterdir() if not path.is_symlink()]
