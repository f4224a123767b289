"""An isolation that several commands share by its name, as those of one lab do."""

import contextlib
import fcntl
import os
import signal
import subprocess
from pathlib import Path

from . import cgroups, environment, scratch, supervisor
from .network import Network

# TMPDIR may differ between the commands.
PARENT = Path("/tmp")
PID_FILE = ".var/init.pid"


def begin(name: str, network: Network) -> int:
    directory = find(name)
    return 0 if directory.exists() or start(directory, network) else supervisor.FAILED


def enter(name: str, network: Network, command: list[str]) -> int:
    directory = find(name)
    if not directory.exists():
        raise OSError(f"no lab or isolation is called {name}")

    init = int((directory / PID_FILE).read_text())
    cgroups.join(cgroups.of_process(init))
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    namespaces = ["--mount", "--net", "--pid", "--ipc", "--uts", "--cgroup"]
    arguments = ["nsenter", f"--target={init}", *namespaces, "env", f"--chdir={os.getcwd()}", *command]
    os.execvpe("nsenter", arguments, environment.of_command(os.environ, directory, network, init))


def end(name: str) -> int:
    directory = find(name)
    if directory.exists():
        lock = os.open(directory, os.O_RDONLY)
        with contextlib.suppress(ProcessLookupError):
            os.kill(int((directory / PID_FILE).read_text()), signal.SIGTERM)
        # The supervisor holds the lock until it has cleaned up.
        fcntl.flock(lock, fcntl.LOCK_EX)
    if directory.exists():
        scratch.remove(directory)
    return 0


def find(name: str) -> Path:
    """The directory exists only if the isolation runs."""
    if os.geteuid() != 0:
        raise OSError("only root can share an isolation")
    scratch.remove_abandoned(PARENT)

    directory = PARENT / f"{scratch.PREFIX}_{name}"
    if os.path.lexists(directory) and not (scratch.is_own(directory) and is_locked(directory)):
        raise OSError(f"{directory} is in the way: remove it, or choose another name")
    return directory


def is_locked(directory: Path) -> bool:
    return subprocess.run(["flock", "--nonblock", directory, "true"]).returncode != 0


def start(directory: Path, network: Network) -> bool:
    """Starts a supervisor in the background, and returns whether its isolation is ready."""
    reader, writer = os.pipe()
    if os.fork():
        os.close(writer)
        # The pipe carries an error message, or else a NUL byte.
        while (said := os.read(reader, 4096)) not in (b"", b"\0"):
            os.write(2, said)
        return said == b"\0"

    def announce(pid: int) -> None:
        (directory / PID_FILE).write_text(str(pid))
        os.write(2, b"\0")

    try:
        # The supervisor must keep none of the caller's pipes open.
        os.setsid()
        null = os.open(os.devnull, os.O_RDWR)
        for source, target in (null, 0), (null, 1), (writer, 2):
            os.dup2(source, target)
        os.closerange(3, 1024)
        supervisor.Isolation(directory, network, ["sleep", "infinity"], announce).supervise()
    except Exception as error:
        supervisor.report(error)
    finally:
        os._exit(0)
