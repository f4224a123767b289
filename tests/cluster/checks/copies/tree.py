#!/usr/bin/env python3
"""Fills a directory with everything that a Linux file system can hold. The same seed gives the same tree."""

import argparse
import os
import random
import stat
import struct

NOBODY = 0xFFFFFFFF
IDS = [0, 1, 1000, 65534, 65536, 2**31, 2**32 - 2]
# In seconds. The range of 32 bits, which all three file systems have.
TIMES = [-(2**31) + 1, -86400 * 365, -1, 0, 1, 10**9, 2**31 - 2]
ODD_NAMES = [b" ", b"-rf", b"...", b"a\nb", b"\t", b"a\\b", b"*?[", b"'\"", "ü日本🙂".encode(), b"\xff\xfe", b".copy-0", b"x" * 255]
BLOCK = 16 << 10


class Tree:
    def __init__(self, seed: int, without: list[str]) -> None:
        self.random = random.Random(seed)
        self.without = without
        self.dirs = [b"."]
        # All that is no directory, and may get another name.
        self.leaves: list[bytes] = []

    def new_path(self) -> bytes:
        while True:
            name = self.random.choice(ODD_NAMES) if self.random.random() < 0.3 else b"%x" % self.random.getrandbits(16)
            path = os.path.join(self.random.choice(self.dirs), name)
            if len(path) < 1500 and not os.path.lexists(path):
                return path

    def file(self, path: bytes) -> None:
        size = self.random.choice([0, 1, 4095, BLOCK - 1, BLOCK, BLOCK + 1, self.random.randrange(200_000)])
        with open(path, "wb") as file:
            file.write(self.random.randbytes(size) if self.random.random() < 0.8 else bytes(size))
            # Holes in the middle and at the end.
            for _ in range(self.random.choice([0, 0, 0, 0, 1, 3])):
                file.seek(self.random.randrange(300_000), os.SEEK_CUR)
                file.write(self.random.randbytes(self.random.choice([0, 1, 5000])))
                file.truncate()

    def entry(self, kind: str) -> None:
        path = self.new_path()
        if kind == "directory":
            os.mkdir(path)
            self.dirs.append(path)
            return
        if kind == "file":
            self.file(path)
        elif kind == "link":
            odd = [] if "odd-links" in self.without else [b"\xff\n"]
            os.symlink(self.random.choice([b"/etc/hostname", b"..", b"absent", b"y" * 1000, *odd]), path)
        elif kind == "pipe":
            os.mkfifo(path)
        elif kind == "socket":
            os.mknod(path, stat.S_IFSOCK)
        else:
            os.mknod(path, stat.S_IFCHR, 0)
        self.leaves.append(path)

    def acl(self) -> bytes:
        user, group = self.random.choice(IDS), self.random.choice(IDS)
        tags = [(1, NOBODY), (2, user), (4, NOBODY), (8, group), (16, NOBODY), (32, NOBODY)]
        return struct.pack("<I", 2) + b"".join(struct.pack("<HHI", tag, self.random.randrange(8), who) for tag, who in tags)

    def decorate(self, path: bytes) -> None:
        mode = os.lstat(path).st_mode
        is_plain = stat.S_ISREG(mode) or stat.S_ISDIR(mode)
        os.chown(path, self.random.choice(IDS), self.random.choice(IDS), follow_symlinks=False)

        attributes = {"trusted.own": self.random.randbytes(20), "security.own": b"label"}
        if not stat.S_ISLNK(mode):
            os.chmod(path, self.random.randrange(0o10000))
            attributes["system.posix_acl_access"] = self.acl()
        if is_plain:
            attributes |= {"user.empty": b"", "user.ü =": b"\0\xff", "user." + "n" * 250: self.random.randbytes(1500)}
        if stat.S_ISREG(mode):
            attributes["security.capability"] = struct.pack("<5I", 0x02000001, 1 << self.random.randrange(32), 0, 0, 0)
        if stat.S_ISDIR(mode):
            attributes["system.posix_acl_default"] = self.acl()
        for name, value in attributes.items():
            if self.random.random() < 0.35 and name not in self.without:
                os.setxattr(path, name, value, follow_symlinks=False)

        time = self.random.choice(TIMES) * 10**9 + self.random.choice([0, 1, 999_999_999, self.random.randrange(10**9)])
        os.utime(path, ns=(time, time), follow_symlinks=False)

    def long_path(self) -> None:
        """One that is longer than PATH_MAX."""
        top = os.open(".", os.O_RDONLY)
        names = ["long", *["l" * 250] * 20]
        for name in names:
            os.mkdir(name)
            os.chdir(name)
        self.file(b"file")
        os.utime("file", (1, 1))
        for name in reversed(names):
            os.chdir("..")
            os.utime(name, (1, 1))
        os.fchdir(top)

    def fill(self) -> None:
        rare = [kind for kind in ["link", "pipe", "socket", "whiteout"] if kind not in self.without]
        for kind in ["directory"] * 5 + rare + self.random.choices(["file"] * 10 + ["directory"] * 3 + rare, k=150):
            self.entry(kind)
        linkable = [path for path in self.leaves if "special-hard-links" not in self.without or stat.S_ISREG(os.lstat(path).st_mode)]
        for path in linkable[: len(rare)] + self.random.choices(linkable, k=20):
            os.link(path, self.new_path(), follow_symlinks=False)

        for _ in range(100):
            self.dirs.append(os.path.join(self.dirs[-1], b"d") if self.dirs[-1].startswith(b"deep") else b"deep")
            os.mkdir(self.dirs[-1])
        if "long-path" not in self.without:
            self.long_path()
        if "sparse" not in self.without:
            with open("sparse", "wb") as file:
                file.seek(400 << 20)
                file.write(b"larger than its disk")
            self.leaves.append(b"sparse")
        for name, kind_bits in [(b"device-null", stat.S_IFCHR), (b"device-block", stat.S_IFBLK)]:
            # No driver has the block device: 240 is for local use.
            os.mknod(name, kind_bits, os.makedev(1 if kind_bits == stat.S_IFCHR else 240, 3))
            self.leaves.append(name)

        # Last, so that files lack the default ACLs of their directories, and nothing changes a time again.
        for path in self.leaves + self.dirs:
            self.decorate(path)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("seed", type=int)
    parser.add_argument("directory")
    parser.add_argument("without", nargs="*", help="what to leave out, such as socket, trusted.own or long-path")
    options = parser.parse_args()
    os.chdir(options.directory)
    Tree(options.seed, options.without).fill()


if __name__ == "__main__":
    main()
