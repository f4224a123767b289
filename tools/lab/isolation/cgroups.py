"""One cgroup in each hierarchy, which an isolated command sees as the root. Its nodes cannot reach the machine's `kubepods`."""

import contextlib
import os
from collections.abc import Iterable
from pathlib import Path

from . import kernel

ROOT = Path("/sys/fs/cgroup")
# A cgroup v2 cannot have both processes and limited children, so the processes go into this child.
LEAF = "init"

# The directory of a cgroup, by the mount point of its hierarchy.
Groups = dict[Path, Path]


def of_process(pid: int) -> Groups:
    groups = {}
    hierarchies = [found for found in kernel.mounts() if found.point.is_relative_to(ROOT)]
    for line in Path(f"/proc/{pid}/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        for found in hierarchies:
            if controllers.split(",")[0] in found.options or (not controllers and found.kind == "cgroup2"):
                group = found.point / path.lstrip("/")
                # A container may have only its own cgroup mounted.
                groups[found.point] = group if group.is_dir() else found.point
    return groups


def choose(name: str) -> Groups:
    """The new cgroups stay within the caller's limits, except with cgroup v2, where the caller's cgroup can have no children."""
    return {point: (point if point == ROOT else own) / name for point, own in of_process(os.getpid()).items()}


def create(groups: Groups) -> None:
    for point, group in groups.items():
        group.mkdir()
        if point == ROOT:
            pass_controllers_on(ROOT)
        elif (group / "cpuset.cpus").exists():
            for name in "cpuset.cpus", "cpuset.mems":
                (group / name).write_text((group.parent / name).read_text())


def join(groups: Groups) -> None:
    for group in groups.values():
        (group / "cgroup.procs").write_text("0")


def make_root(groups: Groups) -> None:
    join(groups)
    kernel.unshare(kernel.Namespace.CGROUP)
    if unified := groups.get(ROOT):
        (unified / LEAF).mkdir()
        join({ROOT: unified / LEAF})
        pass_controllers_on(unified)


def mount_at(target: Path, groups: Groups) -> None:
    if ROOT not in groups:
        kernel.mount("tmpfs", target, options="mode=755")
        for link in filter(Path.is_symlink, ROOT.iterdir()):
            (target / link.name).symlink_to(link.readlink())
    for point, group in groups.items():
        kernel.bind(group, target / point.relative_to(ROOT))


def thaw(tops: Iterable[Path]) -> None:
    """A frozen cgroup v1 holds back even SIGKILL."""
    for top in tops:
        for directory, _, files in os.walk(top):
            if "freezer.state" in files:
                with contextlib.suppress(OSError):
                    Path(directory, "freezer.state").write_text("THAWED")


def try_remove(top: Path) -> bool:
    """Returns false while a process is left in the cgroup."""
    thaw([top])
    for directory, _, _ in os.walk(top, topdown=False):
        with contextlib.suppress(OSError):
            os.rmdir(directory)
    return not top.exists()


def pass_controllers_on(group: Path) -> None:
    for controller in (group / "cgroup.controllers").read_text().split():
        # A node reports the controllers that it lacks.
        with contextlib.suppress(OSError):
            (group / "cgroup.subtree_control").write_text(f"+{controller}")
