"""The invariant that nothing stays on a node for long after its pod or volume is gone."""

import re
import time
from collections.abc import Iterable, Iterator
from pathlib import Path

from api import Json, has_ended, name_of
from cluster import Cluster
from health import POD_ADDRESS, real_addresses
from host import GUARD, Host
from system import read, require

# The kubelet looks for orphans every two minutes.
LEAK_SECONDS = 150
UID = r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}"


class Leaks:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.first_seen: dict[str, float] = {}

    def prove(self) -> None:
        """Finding nothing means something only if the parts of running pods are found."""
        kinds = {what.rpartition(" ")[0] for what in remains_of_pods(self.cluster.nodes[0], pods=[])}
        if missed := {"pod directory", "log directory", "cgroup", "mount", "process", "lease", "sandbox"} - kinds:
            self.cluster.violation("the test would not find a leaked", sorted(missed))

    def audit(self) -> bool:
        """Returns whether no leftover is waiting for its verdict."""
        now = time.monotonic()
        self.first_seen = {what: self.first_seen.get(what, now) for what in leftovers(self.cluster)}
        leaked = [what for what, since in self.first_seen.items() if now - since > LEAK_SECONDS]
        for what in leaked:
            self.cluster.violation(f"leaked {what}")
        return len(leaked) == len(self.first_seen)

    def finish(self) -> None:
        if not self.audit():
            self.cluster.log(f"waiting for the removal of {list(self.first_seen)[:6]}")
            require("leftovers to go", self.audit, pause=5)


def leftovers(cluster: Cluster) -> Iterator[str]:
    pods = cluster.api.items("/api/v1/pods")
    volumes = cluster.api.items("/api/v1/persistentvolumes")
    # By path, since a move leaves a directory with the name of a volume that still exists.
    paths = [(volume["spec"].get("hostPath") or volume["spec"]["local"])["path"] for volume in volumes]
    for node in cluster.nodes:
        unowned = node.volumes() - cluster.kept_volumes - {node.volume(path) for path in paths}
        found = [
            *(f"volume directory {path.name}" for path in unowned if re.search(UID, path.name)),
            *remains_of_pods(node, [pod for pod in pods if pod["spec"].get("nodeName") == node.name]),
            *surplus(node),
        ]
        yield from (f"{what} on {node.name}" for what in found)


def orphans(kind: str, paths: Iterable[object], owners: set[str]) -> Iterator[str]:
    uids = {uid for path in paths for uid in re.findall(UID, str(path))}
    return (f"{kind} {uid}" for uid in uids - owners)


def remains_of_pods(node: Host, pods: list[Json]) -> Iterator[str]:
    known = {pod["metadata"]["uid"] for pod in pods}
    active = {pod["metadata"]["uid"] for pod in pods if not has_ended(pod)}
    agent = node.data / "agent"
    running = real_addresses(node)

    yield from orphans("pod directory", agent.glob("kubelet/pods/*"), known)
    yield from orphans("log directory", agent.glob("log/pods/*"), known)
    yield from orphans("cgroup", node.cgroup.glob("*/pod*"), active)
    yield from orphans("mount", [path.split("/volumes/")[0] for path in node.mounts() if "/pods/" in path], active)
    yield from orphans("process", running, active)

    leases = {file.name for file in agent.glob("network/**/*") if re.match(POD_ADDRESS, file.name)}
    yield from (f"lease {address}" for address in leases.difference(*(running.get(uid, ()) for uid in active)))

    # The links are absolute, so only the host can follow them.
    dangling = node.run("find", f"{node.data_inside}/agent/log/containers", "-xtype", "l", "-printf", "%f\n", check=False)
    # A power cut may take the log of a container that still exists. Its link goes with the container.
    rows = node.skiff("crictl", "ps", "-a").splitlines()[1:] if dangling else []
    yield from (f"log link {name}" for name in dangling.split() if not any(row.split()[0] in name for row in rows))

    for row in node.skiff("crictl", "pods").splitlines()[1:]:
        if not any(name_of(pod) in row.split() for pod in pods):
            yield f"sandbox {row.split()[0]}"


def surplus(node: Host) -> Iterator[str]:
    # Not by their number: every pod that starts or stops has such a shim for a moment.
    in_use = {cgroup.name for cgroup in node.containers()}
    for pid in node.processes("containerd-shim"):
        if in_use.isdisjoint(read(Path(f"/proc/{pid}/cmdline")).split("\0")):
            yield f"shim {pid}"

    pods = len(real_addresses(node))
    links = node.run("ip", "address")
    for kind, count, count_max in [
        ("veths", links.count(": veth"), pods),
        ("IPv4 bridge addresses", len(re.findall(r"10\.42\.\d+\.1/24", links)), 1),
        ("IPv6 bridge addresses", len(re.findall(r"fd00:42:\S*:1/64", links)), 1),
        ("skiff processes", len(node.processes("skiff|skiff-(?!pause|watchdog|fence).*")), 3),
        ("watchdogs", len(node.processes("skiff-watchdog")), 1),
        ("guards", len(node.processes(GUARD)), 1),
        ("containerds", len(node.processes("containerd")), 1),
    ]:
        if count > count_max:
            yield f"{count - count_max} extra {kind}"
