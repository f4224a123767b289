"""Commands, processes and namespaces."""

import contextlib
import ctypes
import http.client
import os
import signal
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime
from pathlib import Path

from isolated import restart_isolated

# What a request to a broken cluster may raise. Anything else is a bug of the test.
FAILURES = (OSError, http.client.HTTPException, ValueError, subprocess.TimeoutExpired)

LIBC = ctypes.CDLL(None, use_errno=True)
CLONE_NEWNET = 0x40000000


def timestamp() -> str:
    """In UTC, like skiff's log."""
    return datetime.now(UTC).strftime("%T.%f")[:-3]


def run(*command: object, stdin: str = "", check: bool = True) -> str:
    words = [str(word) for word in command]
    done = subprocess.run(words, input=stdin, capture_output=True, text=True, timeout=200)
    if check and done.returncode:
        raise OSError(f"{' '.join(words)}: {done.stderr}")
    return done.stdout


def read(path: Path | str) -> str:
    """The text of a file, or nothing: processes and pods end at any time."""
    try:
        with open(path, errors="replace") as file:
            return file.read()
    except OSError:
        return ""


def within(seconds: float, condition: Callable[[], object], pause: float = 0.5) -> bool:
    deadline = time.monotonic() + seconds
    while True:
        with contextlib.suppress(*FAILURES):
            if condition():
                return True
        if time.monotonic() > deadline:
            return False
        time.sleep(pause)


def require(what: str, condition: Callable[[], object], pause: float = 0.5) -> None:
    # The last attempt lets its error through.
    if not within(180, condition, pause) and not condition():
        raise TimeoutError(f"timed out waiting for {what}")


def arguments(pid: int) -> list[str]:
    return read(f"/proc/{pid}/cmdline").split("\0")


def program(pid: int) -> str:
    return os.path.basename(arguments(pid)[0]).removesuffix("-runc-v2")


def parents() -> dict[int, int]:
    """The parent of each process of this run."""
    pids = [int(name) for name in os.listdir("/proc") if name.isdigit()]
    return {pid: int(fields[1]) for pid in pids if (fields := stat_fields(pid))}


def cpu_seconds(pids: Iterable[int]) -> float:
    """Includes the children that they have reaped."""
    return sum(int(ticks) for pid in pids for ticks in stat_fields(pid)[11:15]) / os.sysconf("SC_CLK_TCK")


def stat_fields(pid: int) -> list[str]:
    return read(f"/proc/{pid}/stat").rpartition(")")[2].split()


def send(number: int, pids: Iterable[int]) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)


def libc(function: str, *values: int) -> None:
    if getattr(LIBC, function)(*values):
        raise OSError(f"{function}: {os.strerror(ctypes.get_errno())}")


@contextlib.contextmanager
def network_of(pid: int) -> Iterator[None]:
    """Moves this thread into the network namespace of a process."""
    with open("/proc/thread-self/ns/net") as before, open(f"/proc/{pid}/ns/net") as target:
        libc("setns", target.fileno(), CLONE_NEWNET)
        try:
            yield
        finally:
            libc("setns", before.fileno(), CLONE_NEWNET)


def isolated(main: Callable[[Path], int]) -> int:
    """Runs `main` under tools/lab/isolate, with a scratch directory in memory."""
    restart_isolated("loopback")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped"))
    # Ctrl-C must not reach the hosts before their logs are saved.
    os.setpgid(0, 0)
    signal.signal(signal.SIGTTOU, signal.SIG_IGN)

    scratch = tempfile.mkdtemp(prefix="soak-")
    run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", scratch)
    init = os.environ["LAB_ISOLATED"]
    print(f"to look inside: nsenter -t {init} -m -n -p kubectl --kubeconfig {scratch}/kubeconfig get pods", flush=True)
    os.environ["RUST_BACKTRACE"] = "1"
    # A host may run a release that does not know the shim.
    os.environ.pop("SKIFF_RUNTIME_SHIM", None)

    status = 1
    try:
        status = main(Path(scratch))
    except BaseException:
        traceback.print_exc()
    # The threads that send traffic must not hold up the exit.
    os._exit(status)
