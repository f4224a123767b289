"""The system calls that Python 3.11 lacks, and the mount table."""

import ctypes
import enum
import os
import re
import signal
from pathlib import Path
from typing import NamedTuple

LIBC = ctypes.CDLL(None, use_errno=True)
MNT_DETACH = 2
PR_SET_PDEATHSIG = 1


class Namespace(enum.IntFlag):
    MOUNT = 0x20000
    CGROUP = 0x2000000
    UTS = 0x4000000
    IPC = 0x8000000
    USER = 0x10000000
    PID = 0x20000000
    NET = 0x40000000


class Flag(enum.IntFlag):
    NONE = 0
    READ_ONLY = 0x1
    REMOUNT = 0x20
    BIND = 0x1000
    MOVE = 0x2000
    RECURSIVE = 0x4000
    PRIVATE = 0x40000


class Mount(NamedTuple):
    point: Path
    kind: str
    options: list[str]


def unshare(namespaces: Namespace) -> None:
    check(LIBC.unshare(int(namespaces)), "cannot create namespaces")


def die_with_parent() -> None:
    check(LIBC.prctl(PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL)), "prctl")


def mount(source: Path | str, target: Path, flags: Flag = Flag.NONE, options: str = "") -> None:
    """`source` is a directory for a bind mount or a move, and otherwise the type of a new file system."""
    name = os.fsencode(source)
    check(LIBC.mount(name, bytes(target), name, ctypes.c_ulong(flags), os.fsencode(options)), f"cannot mount {source} at {target}")


def bind(source: Path, target: Path) -> None:
    target.mkdir(parents=True, exist_ok=True)
    mount(source, target, Flag.BIND | Flag.RECURSIVE)


def make_read_only(directory: Path) -> None:
    bind(directory, directory)
    mount(directory, directory, Flag.BIND | Flag.REMOUNT | Flag.READ_ONLY)


def detach(point: Path) -> None:
    # This fails for a mount that has gone with its parent.
    LIBC.umount2(bytes(point), MNT_DETACH)


def mounts() -> list[Mount]:
    found = []
    for line in Path("/proc/self/mounts").read_bytes().splitlines():
        _, point, kind, options, *_ = os.fsdecode(line).split(" ")
        point = re.sub(r"\\([0-7]{3})", lambda escape: chr(int(escape[1], 8)), point)
        found.append(Mount(Path(point), kind, options.split(",")))
    return found


def check(result: int, operation: str) -> None:
    if result != 0:
        raise OSError(f"{operation}: {os.strerror(ctypes.get_errno())}")
