"""A restored copy on a spare host beside the cluster, and the invariant that the cluster loses nothing to it."""

import contextlib
import os
import shutil
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from api import APPS, CORE, Api, Json, name_of
from cluster import NODE_FLAGS, TOKEN_FLAG, Cluster
from disk import Unsynced
from host import Host, Role
from outages import Outages
from system import read, require, run
from volumes import REQUESTS, Volumes

CLAIMS = f"{CORE}/persistentvolumeclaims"
# Two claims without pods, whose content only this test writes. The copy restores the first, and leaves the second on its live agent.
RESTORED, LEFT = PROBES = ["probe-restored", "probe-left"]


class Spare:
    """Each odd round restores a new copy, every second time as a drill. The copy keeps running through the faults."""

    def __init__(self, cluster: Cluster, volumes: Volumes) -> None:
        self.cluster = cluster
        self.volumes = volumes
        self.host = Host(len(cluster.hosts) + 1, Role.SERVER, cluster.scratch, cluster.out, Outages(servers=set(), witnesses=set()))
        self.api = Api([self.host])
        self.note = ""

    @contextlib.contextmanager
    def running(self, binary: Path) -> Iterator[None]:
        self.host.install(binary)
        self.api.log_in(self.cluster.scratch / "kubeconfig")
        for claim, node in (RESTORED, self.cluster.servers[0]), (LEFT, self.cluster.nodes[-1]):
            metadata = {"name": claim, "annotations": {"volume.kubernetes.io/selected-node": node.name}}
            spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
            self.volumes.create(CLAIMS, {"metadata": metadata, "spec": spec})
            require(f"the volume of {claim}", partial(self.is_bound, claim))
        try:
            yield
        finally:
            self.host.halt()
            self.host.destroy()

    def is_bound(self, claim: str) -> bool:
        return bool(self.cluster.api.get(f"{CLAIMS}/{claim}")["status"]["phase"] == "Bound")

    def note_of(self, claim: str) -> Path:
        return self.cluster.place_of(claim)[1] / "note"

    def begin(self, number: int) -> None:
        if number % 2 == 0:
            return
        is_drill = number % 4 == 3
        self.cluster.log(f"  restore a copy on {self.host.name}{' as a drill' if is_drill else ''}")

        self.note = f"of the cluster in round {number}"
        for claim in PROBES:
            write(self.note_of(claim), self.note)
        self.complete(self.cluster.api, "VolumeBackup", f"live{number}", {"claimName": RESTORED})
        self.cluster.may_have_diverged |= not is_drill
        self.restore(["--drill"] if is_drill else [])

        volume = self.api.get(f"{CLAIMS}/{RESTORED}")["spec"]["volumeName"]
        spec = self.api.get(f"/api/v1/persistentvolumes/{volume}")["spec"]
        note = self.host.volume((spec.get("hostPath") or spec["local"])["path"]) / "note"
        if read(note) != self.note:
            self.cluster.violation("the copy has not restored the newest backup", read(note))

        # Its backups are newer than the cluster's, and its retention keeps only one.
        write(note, "of the copy")
        for attempt in range(0 if is_drill else 2):
            self.complete(self.api, "VolumeBackup", f"copy{number}-{attempt}", {"claimName": RESTORED})
        self.restore_own_data(number)
        self.destroy_data()
        self.volumes.results["drill" if is_drill else "copy"] += 1

    def restore(self, flags: list[str]) -> None:
        cluster, host = self.cluster, self.host
        snapshot = Path(cluster.servers[0].skiff("snapshot", "save").split()[1]).name

        host.power_off(Unsynced.CUT)
        for folder in host.data, host.disk.path / "storage":
            if folder.exists():
                shutil.rmtree(folder)
        run("install", "-D", "-t", host.data / "agent/images", cluster.scratch / "busybox.tar")
        host.power_on()
        # The copy's pods must not acknowledge anything in the cluster's name.
        host.run("mount", "-t", "tmpfs", "ledger", cluster.ledger)

        own = [TOKEN_FLAG, f"--node-name={host.name}"]
        kubeconfig = f"{host.data_inside}/skiff.yaml"
        host.skiff("restore", "--step=snapshot", f"--snapshot={snapshot}", f"--volume-backups={self.volumes.store}", *own, *flags)

        eager = ["--snapshot-schedule-cron=@every 30s", "--snapshot-retention=1", "--volume-backup-retention=1"]
        addresses = [f"--node-ip={host.ip},{host.ipv6}"] if cluster.topology.dual_stack else []
        host.flags = ["server", *own, *addresses, *NODE_FLAGS, *cluster.server_flags, *eager, f"--write-kubeconfig={kubeconfig}"]
        host.start()
        # A claim of the server that has no backup yet is reported, and is no failure here.
        host.skiff("restore", "--step=volumes", f"--kubeconfig={kubeconfig}", *own, *flags, check=False)

    def destroy_data(self) -> None:
        """What an operator may try in a copy, and what would cost the cluster its data."""
        move = {"claimName": LEFT, "nodeName": self.host.name}
        self.api.call("POST", f"{REQUESTS}/volumemoves", body_of("VolumeMove", "steal", move))
        self.api.call("DELETE", f"{APPS}/statefulsets/db")
        for pod in self.api.items(f"{CORE}/pods?labelSelector=app%3Ddb"):
            with contextlib.suppress(OSError):
                self.api.call("DELETE", f"{CORE}/pods/{name_of(pod)}?gracePeriodSeconds=0")
        self.api.call("DELETE", CLAIMS)

    def complete(self, api: Api, kind: str, name: str, spec: Json) -> None:
        path = f"{REQUESTS}/{kind.lower()}s"

        def status() -> Json:
            found = api.items(f"{path}?fieldSelector=metadata.name={name}")
            return dict((found[0] if found else api.call("POST", path, body_of(kind, name, spec))).get("status", {}))

        require(f"the end of {name}", lambda: status().get("phase") in ("Completed", "Failed"))
        if (ended := status())["phase"] == "Failed":
            raise RuntimeError(f"{name} has failed: {ended}")

    def audit(self) -> None:
        """`Ledger` judges the other volumes."""
        if "panicked" in read(self.host.log):
            self.cluster.violation("panic in the copy")
        if not self.note:
            return
        for claim in PROBES:
            if (found := read(self.note_of(claim))) != self.note:
                self.cluster.violation(f"the volume of {claim} has lost its data beside a copy", repr(found))

    def restore_own_data(self, number: int) -> None:
        """The cluster's newest backup is its own, although the copy has made later ones."""
        write(self.note_of(RESTORED), "lost")
        self.complete(self.cluster.api, "VolumeRestore", f"own{number}", {"claimName": RESTORED})
        if (found := read(self.note_of(RESTORED))) != self.note:
            self.cluster.violation(f"the cluster has not restored its own backup in round {number}", repr(found))


def body_of(kind: str, name: str, spec: Json) -> Json:
    return {"apiVersion": "volume.skiff.io/v1", "kind": kind, "metadata": {"name": name}, "spec": spec}


def write(path: Path, text: str) -> None:
    """Durably, since the power may fail."""
    path.write_text(text)
    for each in path, path.parent:
        descriptor = os.open(each, os.O_RDONLY)
        os.fsync(descriptor)
        os.close(descriptor)
