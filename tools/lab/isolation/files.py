"""The file tree of an isolated command. Nothing here creates a file on the machine, not even a mount point."""

import os
import stat
from pathlib import Path

from . import cgroups, kernel
from .environment import MARKER
from .kernel import Flag
from .network import ADDRESS, Network

CHECKOUT = Path(__file__).resolve().parents[3]
# The tests of releases ask dpkg for versions and licences.
PACKAGES = Path("/var/lib/dpkg")
COVERAGE = Path("/dev/shm/skiff-coverage")
# The command sees the machine's files in these directories, without those that match a pattern. Its changes are private.
LAYERED = {
    "/etc": ["skiff", "rancher", "kubernetes", "cni", "*.d/skiff*", "systemd/system/skiff*", "systemd/system/*.wants/skiff*"],
    "/opt": ["cni", "containerd"],
    "/usr/lib/systemd/system": ["skiff*"],
    "/usr/local/bin": ["skiff?*", "k3s*"],
    "/var/cache": ["skiff*"],
}


def make_private(scratch: Path, groups: cgroups.Groups, network: Network) -> None:
    stage = scratch / ".stage"
    kernel.mount("tmpfs", stage, options="mode=700")

    # Either file may be a mount or a link into /run, which the next steps hide.
    names = {path: path.read_bytes() for path in map(Path, ["/etc/hosts", "/etc/resolv.conf"]) if path.exists()}
    if network is not Network.HOST:
        names[Path("/etc/resolv.conf")] = f"nameserver {ADDRESS}\n".encode()

    # An isolation within another shares these layers, since the kernel stacks only two overlays.
    if MARKER not in os.environ:
        for number, (directory, hidden) in enumerate(LAYERED.items()):
            if os.path.isdir(directory):
                add_layer(Path(directory), hidden, stage / str(number), scratch)
        for path, content in names.items():
            path.unlink(missing_ok=True)
            path.write_bytes(content)

    replace_sys(stage / "sys", groups)
    for path, mode in (Path("/run"), "755"), (Path("/dev/shm"), "1777"):
        (stage / path.name).mkdir()
        kernel.mount("tmpfs", stage / path.name, options=f"mode={mode}")
        replace_keeping_work(path, stage / path.name, scratch)
    Path("/run/lock").mkdir()
    for name in "log", "lib":
        # These are on a disk, since a data directory may be large.
        (scratch / ".var" / name).mkdir()
        kernel.bind(scratch / ".var" / name, stage / name)
        replace_keeping_work(Path("/var", name), stage / name, scratch)

    # A package that was installed in here would lose its files in /etc.
    if PACKAGES.is_dir():
        kernel.make_read_only(PACKAGES)
    protect_kernel_parameters(stage / "proc")


def hide_installation() -> None:
    """This is enough for a user other than root, who cannot change the machine."""
    for directory in map(Path, ["/etc/skiff", "/etc/rancher", "/var/lib/skiff", "/run"]):
        if directory.is_dir() and not CHECKOUT.is_relative_to(directory):
            kernel.mount("tmpfs", directory, options="mode=755")


def add_layer(directory: Path, patterns: list[str], layer: Path, scratch: Path) -> None:
    hidden = {path for pattern in patterns for path in directory.glob(pattern)}
    # The installer links kubectl, crictl and ctr to skiff, and tests need the stock programs.
    hidden |= {path for path in directory.iterdir() if path.is_symlink() and path.readlink().name in ("skiff", "k3s")}

    for name in "upper", "work":
        (layer / name).mkdir(parents=True)
    for path in hidden:
        whiteout = layer / "upper" / path.relative_to(directory)
        whiteout.parent.mkdir(parents=True, exist_ok=True)
        os.mknod(whiteout, stat.S_IFCHR)

    # An overlay does not show the mounts in its lower directory.
    mounted = [found.point for found in kernel.mounts() if directory in found.point.parents and found.point.is_dir()]
    kept = [path for path in mounted + work_in(directory, scratch) if not any(map(path.is_relative_to, hidden))]
    opened = {path: os.open(path, os.O_PATH) for path in sorted(set(kept))}
    kernel.mount("overlay", directory, options=f"lowerdir={directory},upperdir={layer}/upper,workdir={layer}/work")
    for path, descriptor in opened.items():
        kernel.bind(Path(f"/proc/self/fd/{descriptor}"), path)


def replace_sys(new: Path, groups: cgroups.Groups) -> None:
    """A sysfs shows the interfaces of the namespace that has mounted it."""
    new.mkdir()
    kernel.mount("sysfs", new)
    for name in "kernel/security", "fs/selinux":
        if os.path.ismount(f"/sys/{name}"):
            kernel.bind(Path("/sys", name), new / name)
    cgroups.mount_at(new / "fs/cgroup", groups)
    replace(Path("/sys"), new)


def work_in(directory: Path, scratch: Path) -> list[Path]:
    """The checkout and the tools may be in such a place as /opt, /var/lib/jenkins or /run/media."""
    named = [Path(os.environ.get(name, "/")) for name in ("HOME", "CARGO_HOME", "RUSTUP_HOME", "CARGO_TARGET_DIR")]
    return sorted(path for path in {PACKAGES, COVERAGE, CHECKOUT, scratch, *named} if directory in path.parents and path.is_dir())


def replace_keeping_work(directory: Path, new: Path, scratch: Path) -> None:
    for path in work_in(directory, scratch):
        kernel.bind(path, new / path.relative_to(directory))
    replace(directory, new)


def replace(directory: Path, new: Path) -> None:
    # Covered mounts would keep the volumes and the networks of the machine's pods in use.
    for below in sorted(found.point for found in kernel.mounts() if found.point.is_relative_to(directory)):
        if not new.is_relative_to(below) and not below.is_relative_to(new.parent):
            kernel.detach(below)
    kernel.mount(new, directory, Flag.MOVE)


def protect_kernel_parameters(spare: Path) -> None:
    for directory in Path("/proc/sys").iterdir():
        # Those of the network belong to its namespace.
        if directory.name != "net":
            kernel.make_read_only(directory)

    # A pod with a user namespace may mount /proc only if one is mounted whole.
    spare.mkdir()
    kernel.mount("proc", spare)
