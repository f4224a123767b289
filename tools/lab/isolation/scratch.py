"""What an isolation has outside of its namespaces: a temporary directory, cgroups and loop devices.

The directory is locked while it is in use, and lists the cgroups. So a later run can clean up after one that was killed.
"""

import contextlib
import fcntl
import os
import subprocess
import sys
import time
from pathlib import Path

from . import cgroups

# It is short, since the path of a socket has at most 107 bytes.
PREFIX = "sk."
# This file also proves that a directory is an isolation's.
RECORD = ".isolation-cgroups"
EXIT_SECS_MAX = 60


def create(directory: Path, groups: cgroups.Groups) -> None:
    """The directory stays locked until this process exits."""
    directory.mkdir(mode=0o700)
    lock = os.open(directory, os.O_RDONLY)
    fcntl.flock(lock, fcntl.LOCK_EX)

    (directory / RECORD).write_text("".join(f"{group}\n" for group in groups.values()))
    for name in ".home", ".stage", ".var":
        (directory / name).mkdir(mode=0o700)
    # Tests also run programs as other users.
    directory.chmod(0o1777)


def is_own(directory: Path) -> bool:
    try:
        return all(path.lstat().st_uid == os.geteuid() for path in (directory, directory / RECORD))
    except OSError:
        return False


def remove(directory: Path) -> None:
    """Call this after the processes have been killed."""
    groups = [Path(line) for line in (directory / RECORD).read_text().splitlines()]
    deadline = time.monotonic() + EXIT_SECS_MAX
    while groups := [group for group in groups if not cgroups.try_remove(group)]:
        if time.monotonic() > deadline:
            raise OSError(f"processes in {groups[0]} do not exit; the next run tries again to remove it and {directory}")
        time.sleep(0.02)

    detach_loop_devices(directory.name)
    subprocess.run(["rm", "-rf", "--one-file-system", directory], check=True, start_new_session=True)


def remove_abandoned(parent: Path) -> None:
    for directory in filter(is_own, parent.glob(f"{PREFIX}*")):
        try:
            with contextlib.ExitStack() as stack:
                lock = os.open(directory, os.O_RDONLY)
                stack.callback(os.close, lock)
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                remove(directory)
        except (BlockingIOError, FileNotFoundError):
            # The directory is in use, or its owner has just removed it.
            continue
        except (OSError, subprocess.CalledProcessError) as error:
            print(f"isolate: cannot clean up after an earlier run: {error}", file=sys.stderr)


def detach_loop_devices(name: str) -> None:
    backing = {}
    for file in Path("/sys/block").glob("loop*/loop/backing_file"):
        with contextlib.suppress(OSError):
            backing[file.parts[3]] = Path(os.fsdecode(file.read_bytes().strip()))

    # Once its mount is gone, a file's path is shown from the top of its file system.
    own = [device for device, path in backing.items() if name in path.parts]
    # The kubelet pins a raw device with a second loop device.
    pins = [device for device, path in backing.items() if path.name in own and path.parent.name in ("", "dev")]
    for device in pins + own:
        # A device that was mounted may have detached itself meanwhile.
        subprocess.run(["losetup", "--detach", f"/dev/{device}"], stderr=subprocess.DEVNULL)
