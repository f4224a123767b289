"""An ext4 file system in memory that forgets at a power cut what was not synced."""

import contextlib
import enum
import os
from pathlib import Path

from system import read, run


class Unsynced(enum.Enum):
    """What a power cut makes of data that has not reached the disk."""

    CUT = "cut"
    # Files keep their length, as on some other file systems.
    ZEROED = "zeroed"


class Disk:
    def __init__(self, path: Path) -> None:
        self.path = path
        self.image = path.with_suffix(".ext4")
        self.is_frozen = False
        path.mkdir()
        run("mkfs.ext4", "-qm0", "-E", "lazy_itable_init=0", "-J", "size=16", self.image, "2G")
        run("mount", "-o", "loop", self.image, path)

    def cut_power(self, unsynced: Unsynced) -> None:
        """The writers must be stopped, but not yet dead: the end of their mounts would sync the disk."""
        before = self.files() if unsynced is Unsynced.ZEROED else {}
        copy = self.copy_image()
        self.thaw()
        run("umount", "--lazy", self.path)
        copy.rename(self.image)
        run("mount", "-o", "loop", self.image, self.path)

        for file, old in before.items():
            if file.is_file() and file.lstat().st_ino == old.st_ino and file.lstat().st_size < old.st_size:
                os.truncate(file, old.st_size)

    def files(self) -> dict[Path, os.stat_result]:
        paths = (Path(folder, name) for folder, _, names in os.walk(self.path) for name in names)
        return {path: path.stat() for path in paths if not path.is_symlink() and path.is_file()}

    def copy_image(self) -> Path:
        """The image lacks what is still in the page cache. A copy counts if nothing was written meanwhile."""
        copy = self.image.with_suffix(".cut")
        device = self.path.stat().st_dev
        counters = f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat"
        while True:
            writes = read(counters).split()[4:9]
            run("cp", "--sparse=always", self.image, copy)
            if writes == read(counters).split()[4:9]:
                return copy

    def abort(self) -> None:
        """As after an error of the device. Only the next power cut makes it writable."""
        run("mount", "-o", "remount,abort", self.path)

    def freeze(self) -> None:
        assert self.path.is_mount()
        run("fsfreeze", "--freeze", self.path)
        self.is_frozen = True

    def thaw(self) -> None:
        """A process that waits for a frozen file system cannot be killed."""
        if self.is_frozen:
            self.is_frozen = False
            run("fsfreeze", "--unfreeze", self.path)

    def fill(self) -> None:
        assert self.path.is_mount()
        with open(self.path / "ballast", "ab") as ballast:
            for size in 1 << 24, 1 << 18, 1 << 12:
                with contextlib.suppress(OSError):
                    while True:
                        os.posix_fallocate(ballast.fileno(), os.fstat(ballast.fileno()).st_size, size)

    def free(self) -> None:
        (self.path / "ballast").unlink(missing_ok=True)
        # Or the next power cut would bring it back.
        run("sync", self.path)
