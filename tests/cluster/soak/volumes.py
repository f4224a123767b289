"""Backups, restores and moves for the faults to interrupt, and their invariants. `Ledger` judges the data of moved volumes."""

import collections
import itertools
import json
import random
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial

from api import CORE, JOBS, Json, name_of
from cluster import Cluster
from host import CGROUPS
from system import read, require

REQUESTS = "/apis/volume.skiff.io/v1/namespaces/default"
PODS = ["db-0", "db-1"]
# A fault may fail a backup or make it Live, and so may its aftermath. A healthy cluster may not.
ATTEMPTS_MAX = 3


@dataclass
class Backup:
    name: str
    pod: str
    # What was acknowledged before it was requested.
    lines: list[str]
    attempt: int


class Volumes:
    """Each round backs up one volume, restores the backup of the round before into a new claim, and moves one volume."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.api = cluster.api
        # All servers share it, like a NAS that no fault touches.
        self.store = cluster.scratch / "backups"
        self.store.mkdir()
        cluster.server_flags += [f"--volume-backups={self.store}", "--volume-backup-schedule-cron=never"]

        self.numbers = itertools.count(1)
        self.backup: Backup | None = None
        self.restored: Backup | None = None
        self.move = ""
        self.results: collections.Counter[str] = collections.Counter()

    def begin(self, seed: str) -> None:
        # Not the generator of the faults, which are the same with and without backups.
        choices = random.Random(seed)
        self.restore()
        self.request_backup(choices.choice(PODS), attempt=1)

        pod = choices.choice(PODS)
        source, _ = self.cluster.place_of(f"data-{pod}")
        target = choices.choice([node for node in self.cluster.nodes if node is not source])
        self.move = f"move{next(self.numbers)}"
        self.request("VolumeMove", self.move, {"claimName": f"data-{pod}", "nodeName": target.name})
        self.cluster.log(f"  move the volume of {pod} from {source.name} to {target.name}")

    def request_backup(self, pod: str, attempt: int) -> None:
        # The last line may be half written.
        lines = read(self.cluster.ledger / pod).splitlines()[:-1]
        backup = Backup(f"backup{next(self.numbers)}", pod, lines, attempt)
        self.request("VolumeBackup", backup.name, {"claimName": f"data-{pod}"})
        self.backup = backup
        self.cluster.log(f"  back up the volume of {pod} as {backup.name}")

    def request(self, kind: str, name: str, spec: Json) -> None:
        body = {"apiVersion": "volume.skiff.io/v1", "kind": kind, "metadata": {"name": name}, "spec": spec}
        self.create(f"{REQUESTS}/{kind.lower()}s", body)

    def create(self, path: str, body: Json) -> None:
        # An attempt without an answer may have succeeded.
        require(f"the creation of {name_of(body)}", lambda: self.exists(path, name_of(body)) or self.api.call("POST", path, body))

    def delete(self, path: str, name: str) -> None:
        if self.exists(path, name):
            self.api.call("DELETE", f"{path}/{name}?propagationPolicy=Background")

    def exists(self, path: str, name: str) -> bool:
        return bool(self.api.items(f"{path}?fieldSelector=metadata.name={name}"))

    def restore(self) -> None:
        """A Job copies what it finds at its start to the ledger. The cluster has not settled until all Jobs are complete."""
        if not self.backup:
            return
        name = self.backup.name
        source = {"apiGroup": "volume.skiff.io", "kind": "VolumeBackup", "name": name}
        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}, "dataSourceRef": source}
        self.create(f"{CORE}/persistentvolumeclaims", {"metadata": {"name": name}, "spec": claim})

        container = {
            "name": "c",
            "image": "busybox:lab",
            "command": ["sh", "-c", "cat /data/log >/ledger/new-$HOSTNAME 2>&1; mv /ledger/new-$HOSTNAME /ledger/restored-$HOSTNAME"],
            "volumeMounts": [{"name": "data", "mountPath": "/data"}, {"name": "ledger", "mountPath": "/ledger"}],
        }
        volumes = [
            {"name": "data", "persistentVolumeClaim": {"claimName": name}},
            {"name": "ledger", "hostPath": {"path": str(self.cluster.ledger)}},
        ]
        pod = {"restartPolicy": "OnFailure", "containers": [container], "volumes": volumes}
        self.create(JOBS, {"metadata": {"name": name}, "spec": {"backoffLimit": 100, "template": {"spec": pod}}})
        self.restored = self.backup
        self.backup = None
        self.cluster.log(f"  restore {name} into a new claim")

    def unsettled(self) -> Iterator[str]:
        """Also clears what a fault has failed, as an operator would: `skiff status` reports it."""
        yield from self.settle_move()
        yield from self.settle_backup()

        for volume in self.api.items("/api/v1/persistentvolumes"):
            annotations = volume["metadata"].get("annotations", {})
            yield from (f"{name_of(volume)} has {key}" for key in annotations if key.endswith(("/held-by", "/relocations")))
            for kept in json.loads(annotations.get("volume.skiff.io/kept-directories", "[]")):
                name, _, path = kept.partition(":")
                self.cluster.kept_volumes.update(node.volume(path) for node in self.cluster.nodes if node.name == name)

        for node in self.cluster.nodes:
            # The old directory of a move or a restore stays for a day.
            records = (read(file) for file in node.data.glob("agent/kubelet/old-volume-directories/*") if "." not in file.name)
            self.cluster.kept_volumes.update(node.volume(json.loads(text)["path"]) for text in records if text)

            files = [*CGROUPS.glob(f"freezer/{node.cgroup.name}/**/pod*/freezer.state"), *node.cgroup.glob("**/pod*/cgroup.freeze")]
            yield from (f"{file.parent.name} is frozen on {node.name}" for file in files if read(file).strip() in ("FROZEN", "1"))

    def settle_move(self) -> Iterator[str]:
        if not self.move:
            return
        status = self.api.get(f"{REQUESTS}/volumemoves/{self.move}").get("status", {})
        if status.get("phase") not in ("Completed", "Failed"):
            yield f"{self.move} has not ended: {status}"
            return

        self.note("move", self.move, status)
        ended = self.move
        self.move = ""
        require(f"the deletion of {ended}", partial(self.is_deleted, f"{REQUESTS}/volumemoves", ended))

    def settle_backup(self) -> Iterator[str]:
        backup = self.backup
        if not backup:
            return
        status = self.api.get(f"{REQUESTS}/volumebackups/{backup.name}").get("status", {})
        is_spoiled = status.get("phase") == "Failed" or status.get("consistency") == "Live"
        if is_spoiled and backup.attempt < ATTEMPTS_MAX:
            self.note("backup", backup.name, status)
            self.request_backup(backup.pod, backup.attempt + 1)
        if is_spoiled or status.get("phase") != "Completed":
            yield f"{backup.name} is not complete: {status}"

    def is_deleted(self, path: str, name: str) -> bool:
        self.delete(path, name)
        return not self.exists(path, name)

    def note(self, kind: str, name: str, status: Json) -> None:
        self.results[f"{kind} {status['phase']}"] += 1
        self.cluster.log(f"    {name}: {status['phase']} {status.get('message', '')}")

    def audit(self) -> None:
        backup = self.restored
        if not backup:
            return
        sights = list(self.cluster.ledger.glob(f"restored-{backup.name}-*"))
        if not sights:
            self.cluster.violation(f"no pod has read the restored {backup.name}")
        for sight in sights:
            data = read(sight)
            if missing := [line for line in backup.lines if line not in data]:
                self.cluster.violation(f"the restored {backup.name} lacks data from {missing[0]}", f"({len(missing)} lines)")

        self.delete(JOBS, backup.name)
        self.delete(f"{CORE}/persistentvolumeclaims", backup.name)
        self.restored = None
        self.results["backup restored"] += 1

    def finish(self) -> None:
        self.cluster.log(f"volumes: {dict(self.results)}")
        # Otherwise a move that always fails would pass.
        if self.results["move Failed"] >= 5 and not self.results["move Completed"]:
            self.cluster.violation("no move has completed")
