"""Reads from the host what a running container got: its runtime spec, its cgroups and its files. Starts no process."""

import json
import os
import re
import stat
from dataclasses import dataclass
from pathlib import Path

from ..part import Json

BUNDLES = Path("/run/containerd/io.containerd.runtime.v2.task/k8s.io")
CGROUPS = Path("/sys/fs/cgroup")
# By controller of cgroup v1. The controller of v2 has no name.
LIMITS = {
    "cpu": ["cpu.shares", "cpu.cfs_quota_us"],
    "memory": ["memory.limit_in_bytes"],
    "": ["cpu.weight", "cpu.max", "memory.max", "memory.oom.group"],
}


@dataclass
class Task:
    """A container or sandbox that has a process."""

    pid: int
    spec: Json

    @staticmethod
    def find(container_id: str) -> "Task | None":
        bundle = BUNDLES / container_id.removeprefix("containerd://")
        try:
            return Task(int((bundle / "init.pid").read_text()), json.loads((bundle / "config.json").read_text()))
        except FileNotFoundError:
            return None

    def sandbox(self) -> "Task | None":
        return Task.find(self.spec["annotations"]["io.kubernetes.cri.sandbox-id"])

    def runtime_spec(self) -> Json:
        """Without the paths on the host, which are each kubelet's own business, and with lists as maps where order means nothing."""
        process = self.spec["process"] | {"env": dict(entry.split("=", 1) for entry in self.spec["process"]["env"])}
        process["user"] = process["user"] | {"additionalGids": sorted(set(process["user"].get("additionalGids", [])))}

        linux = self.spec["linux"].copy()
        linux["cgroupsPath"] = re.sub(r".*kubepods[^/]*(.*)/[^/]*", r"\1", linux["cgroupsPath"])
        linux["namespaces"] = {one["type"]: "joined" if "path" in one else "own" for one in linux["namespaces"]}
        # A privileged container gets the host's, which come and go.
        linux["devices"] = bool(linux.get("devices"))
        linux["seccomp"] = linux.get("seccomp", {}).get("defaultAction")

        mounts = {one["destination"]: " ".join([one["type"], *one.get("options", [])]) for one in self.spec["mounts"]}
        is_read_only = self.spec["root"].get("readonly", False)
        return {"process": process, "linux": linux, "mounts": mounts, "hostname": self.spec.get("hostname"), "readonly": is_read_only}

    def limits(self) -> Json:
        """Of its cgroup and its pod's."""
        found = {}
        for line in Path(f"/proc/{self.pid}/cgroup").read_text().splitlines():
            _, controllers, path = line.split(":", 2)
            own = CGROUPS / controllers / path.lstrip("/")
            for name in (name for controller in controllers.split(",") for name in LIMITS.get(controller, [])):
                if (own / name).exists():
                    found[name] = (own / name).read_text().strip()
                    found[f"pod's {name}"] = (own.parent / name).read_text().strip()
        return found

    def files(self) -> Json:
        root = Path(f"/proc/{self.pid}/root")
        found = {"/etc/hosts": describe(root / "etc/hosts"), "/etc/resolv.conf": resolver(root / "etc/resolv.conf")}
        for mount in self.spec["mounts"]:
            if mount["destination"].startswith(("/mnt/", "/var/run/secrets/")):
                found |= tree(root, mount["destination"])
        return found


def tree(root: Path, path: str) -> Json:
    """Follows the links by which files are swapped, and leaves out what they lead through."""
    on_host = root / path.lstrip("/")
    found = {path: describe(on_host)}
    if on_host.is_dir():
        for name in os.listdir(on_host):
            if not name.startswith(".."):
                found |= tree(root, f"{path}/{name}")
    return found


def describe(path: Path) -> str:
    if not path.exists():
        return "a dangling link"
    status = path.stat()
    about = f"{stat.filemode(status.st_mode)} {status.st_uid}:{status.st_gid}"
    if not path.is_file() or path.name in ["token", "ca.crt"]:
        return about

    # Upstream adds annotations of its own to each pod that it reads.
    lines = path.read_bytes().decode(errors="backslashreplace").split("\n")
    return about + " " + "\n".join(line for line in lines if not line.startswith("kubernetes.io/config."))


def resolver(path: Path) -> str:
    """Upstream writes options in a random order."""
    lines = [line.split() for line in path.read_text().splitlines()]
    return "\n".join(" ".join(words[:1] + sorted(words[1:]) if words[:1] == ["options"] else words) for words in lines)
