"""Starts process 1 of the new namespaces, and cleans up after it. The kernel ends all other processes with that one."""

import contextlib
import math
import os
import signal
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from . import cgroups, environment, files, kernel, scratch
from .kernel import Flag, Namespace
from .network import Network

STOP_SIGNALS = {signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT}
# An interrupted command has this long to save its logs.
GRACE_SECS = 10
# The exit status if the isolation itself fails, as with env(1).
FAILED = 125


def run(network: Network, command: list[str]) -> int:
    parent = Path(os.environ.get("TMPDIR") or "/tmp").resolve()
    scratch.remove_abandoned(parent)
    status = Isolation(parent / f"{scratch.PREFIX}{os.urandom(3).hex()}", network, command).supervise()

    # A calling shell stops its script only if its child has died of the signal.
    if status == 128 + signal.SIGINT:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGINT])
        signal.raise_signal(signal.SIGINT)
    return status


def report(error: Exception) -> int:
    advice = "" if os.geteuid() == 0 else "; try as root"
    print(f"isolate: {error}{advice}", file=sys.stderr, flush=True)
    return FAILED


@dataclass
class Isolation:
    directory: Path
    network: Network
    command: list[str]
    # Process 1 calls this with its PID on the machine, before it starts the command.
    on_ready: Callable[[int], object] | None = None
    # The caller's IDs, which a user namespace hides.
    user: int = os.geteuid()
    group: int = os.getegid()

    def supervise(self) -> int:
        """Returns the command's exit status."""
        # No signal may end this process before it has cleaned up.
        signal.pthread_sigmask(signal.SIG_BLOCK, awaited_signals())
        groups = cgroups.choose(self.directory.name) if self.user == 0 else {}
        scratch.create(self.directory, groups)
        try:
            cgroups.create(groups)
            return wait(fork(lambda: self.start_init(groups)))
        finally:
            scratch.remove(self.directory)

    def start_init(self, groups: cgroups.Groups) -> int:
        """This needs a process of its own, because a process cannot fork once its new PID namespace has ended."""
        if self.user != 0:
            enter_user_namespace(0, 0)
        kernel.unshare(Namespace.PID)

        # The exit of process 1 hangs while a container is frozen, so its status comes through a pipe.
        reader, writer = os.pipe()
        init = fork(lambda: os.write(writer, bytes([self.init(groups)])))
        os.close(writer)
        for number in STOP_SIGNALS & awaited_signals():
            signal.signal(number, lambda received, _: os.kill(init, received))
        signal.pthread_sigmask(signal.SIG_SETMASK, [])
        status = os.read(reader, 1)

        cgroups.thaw(groups.values())
        signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
        os.waitpid(init, 0)
        return status[0] if status else FAILED

    def init(self, groups: cgroups.Groups) -> int:
        outer_pid = int(os.readlink("/proc/self"))
        variables = environment.of_command(os.environ, self.directory, self.network, outer_pid)
        os.environ["PATH"] += ":/usr/sbin:/sbin"
        os.umask(0o022)

        kernel.unshare(Namespace.MOUNT | Namespace.IPC | Namespace.UTS)
        kernel.mount("none", Path("/"), Flag.RECURSIVE | Flag.PRIVATE)
        kernel.mount("proc", Path("/proc"))
        self.network.enter()
        if self.user == 0:
            cgroups.make_root(groups)
            files.make_private(self.directory, groups, self.network)
        else:
            files.hide_installation()
            enter_user_namespace(self.user, self.group)

        if self.on_ready:
            self.on_ready(outer_pid)
        # Python ignores these signals, and a program would inherit that.
        ignored = [signal.SIGPIPE, signal.SIGXFSZ]
        status = wait(os.posix_spawnp(self.command[0], self.command, variables, setsigmask=[], setsigdef=ignored))

        # Only this namespace is signalled. No process may freeze a container again after the thaw.
        assert os.getpid() == 1
        with contextlib.suppress(ProcessLookupError):
            os.kill(-1, signal.SIGKILL)
        return status


def enter_user_namespace(user: int, group: int) -> None:
    maps = {"setgroups": "deny", "uid_map": f"{user} {os.geteuid()} 1", "gid_map": f"{group} {os.getegid()} 1"}
    kernel.unshare(Namespace.USER)
    for name, text in maps.items():
        Path("/proc/self", name).write_text(text)


def awaited_signals() -> set[signal.Signals]:
    is_under_nohup = signal.getsignal(signal.SIGHUP) == signal.SIG_IGN
    return (STOP_SIGNALS - {signal.SIGHUP} if is_under_nohup else STOP_SIGNALS) | {signal.SIGCHLD}


def fork(main: Callable[[], int]) -> int:
    """Runs `main` in a child that does not outlive this process."""
    if child := os.fork():
        return child
    status = FAILED
    try:
        kernel.die_with_parent()
        status = main()
    except Exception as error:
        report(error)
    finally:
        os._exit(status)


def wait(child: int) -> int:
    """Returns the child's status as a shell would, and reaps orphans meanwhile. A stop signal ends the child."""
    stopped_by = 0
    deadline = math.inf
    while True:
        pid, status = os.waitpid(-1, os.WNOHANG)
        if pid == child:
            code = -stopped_by or os.waitstatus_to_exitcode(status)
            return code if code >= 0 else 128 - code
        if pid != 0:
            continue

        received = signal.sigtimedwait(awaited_signals(), 1)
        if received and received.si_signo != signal.SIGCHLD and not stopped_by:
            stopped_by = received.si_signo
            deadline = time.monotonic() + GRACE_SECS
            os.kill(child, signal.SIGTERM)
        if time.monotonic() > deadline:
            os.kill(child, signal.SIGKILL)
