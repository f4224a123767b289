"""open_in.py PID PATH: makes a running process open a file, and prints the result. For root on x86_64.

It stops the main thread in the system call that it waits in, and lets it make `openat` in its place.
"""

import ctypes
import errno
import os
import sys
import time

ATTACH, DETACH, GET_REGISTERS, SET_REGISTERS, STEP = 16, 17, 12, 13, 9
RAX, RDX, RSI, RDI, ORIG_RAX, RIP, RSP = 10, 12, 13, 14, 15, 16, 19
OPENAT, AT_FDCWD, SYSCALL = 257, -100, b"\x0f\x05"
Registers = ctypes.c_long * 27
libc = ctypes.CDLL(None, use_errno=True)


def ptrace(request: int, pid: int, data: object = None) -> None:
    if libc.ptrace(request, pid, None, data) != 0:
        raise OSError(ctypes.get_errno(), "ptrace")
    if request in (ATTACH, STEP):
        os.waitpid(pid, 0)


def try_open(pid: int, path: str) -> int | None:
    """The result of the call; None if the thread was not in a system call."""
    saved = Registers()
    ptrace(GET_REGISTERS, pid, saved)
    if saved[ORIG_RAX] < 0:
        return None

    call = Registers(*saved)
    text_at = saved[RSP] - 4096
    with open(f"/proc/{pid}/mem", "r+b", buffering=0) as memory:
        assert os.pread(memory.fileno(), 2, saved[RIP] - 2) == SYSCALL
        os.pwrite(memory.fileno(), path.encode() + b"\0", text_at)
    call[RIP], call[ORIG_RAX], call[RAX] = saved[RIP] - 2, -1, OPENAT
    call[RDI], call[RSI], call[RDX] = AT_FDCWD, text_at, os.O_RDONLY

    ptrace(SET_REGISTERS, pid, call)
    ptrace(STEP, pid)
    ptrace(GET_REGISTERS, pid, call)
    ptrace(SET_REGISTERS, pid, saved)
    return int(call[RAX])


def main() -> None:
    pid, result = int(sys.argv[1]), None
    while result is None:
        time.sleep(0.05)
        ptrace(ATTACH, pid)
        try:
            result = try_open(pid, sys.argv[2])
        finally:
            ptrace(DETACH, pid)
    print("opened" if result >= 0 else errno.errorcode[-result])


main()
