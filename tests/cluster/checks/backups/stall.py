"""stall.py FILE GATE FREEZER...: stands for a slow disk. While GATE exists and a pod is frozen, nobody can open FILE.

Each FREEZER is a pattern for the files that tell whether a pod is frozen. It prints a line when it is on guard.
"""

import ctypes
import glob
import os
import struct
import sys
import time
from pathlib import Path

FAN_CLASS_CONTENT = 4
FAN_MARK_ADD = 1
FAN_OPEN_PERM = 0x10000
FAN_ALLOW = 1
AT_FDCWD = -100
EVENT = struct.Struct("IBBHQii")

file, gate, *freezers = sys.argv[1:]


def is_frozen() -> bool:
    return any(Path(state).read_text().strip() in ("FROZEN", "1") for pattern in freezers for state in glob.glob(pattern))


libc = ctypes.CDLL(None)
group = libc.fanotify_init(FAN_CLASS_CONTENT, os.O_RDONLY)
assert libc.fanotify_mark(group, FAN_MARK_ADD, ctypes.c_uint64(FAN_OPEN_PERM), AT_FDCWD, file.encode()) == 0, "no fanotify"
print("on guard", flush=True)

while True:
    opened = EVENT.unpack(os.read(group, EVENT.size))[5]
    while os.path.exists(gate) and is_frozen():
        time.sleep(0.1)
    os.write(group, struct.pack("iI", opened, FAN_ALLOW))
    os.close(opened)
