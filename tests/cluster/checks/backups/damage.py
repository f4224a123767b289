"""damage.py DISK NAME: stands for a bad disk. Whenever a file is opened, the file NAME in a draft loses its last byte to a zero.

It prints a line when it is on guard.
"""

import ctypes
import glob
import os
import struct
import sys

FAN_CLASS_CONTENT = 4
FAN_MARK_ADD_FILESYSTEM = 0x101
FAN_OPEN_PERM = 0x10000
FAN_ALLOW = 1
AT_FDCWD = -100
EVENT = struct.Struct("IBBHQii")

disk, name = sys.argv[1:]
assert os.path.ismount(disk), "it needs a file system of its own"
libc = ctypes.CDLL(None)
group = libc.fanotify_init(FAN_CLASS_CONTENT, os.O_RDONLY)
assert libc.fanotify_mark(group, FAN_MARK_ADD_FILESYSTEM, ctypes.c_uint64(FAN_OPEN_PERM), AT_FDCWD, disk.encode()) == 0, "no fanotify"
print("on guard", flush=True)

while True:
    opened = EVENT.unpack(os.read(group, EVENT.size))[5]
    # Opening it would wait for this very process.
    for path in glob.glob(f"{disk}/.copy-*/{name}"):
        if size := os.path.getsize(path):
            os.truncate(path, size - 1)
            os.truncate(path, size)
    os.write(group, struct.pack("iI", opened, FAN_ALLOW))
    os.close(opened)
