"""The emulated machines of run.py. Each has a network namespace without a way out, which this process enters for its clients."""

import abc
import contextlib
import ctypes
import os
import shutil
import signal
import socket
import subprocess
import time
from pathlib import Path

from local_server import Server

HERE = Path(__file__).resolve().parent
SOURCES = HERE.parents[2]
IMAGE = "skiff.test/busybox:1"
CLONE_NEWNET = 0x40000000
BOOT_SECS = 900
# A greedy process takes its orders there.
GREEDY_PORT = 8099


class Failure(Exception):
    """A command, a request or an expectation has failed."""


def call(*command: str | Path, stdin: str = "", timeout_secs: float = 1800) -> str:
    name = " ".join(map(str, command))[-120:]
    try:
        ended = subprocess.run(command, input=stdin, capture_output=True, text=True, errors="replace", timeout=timeout_secs)
    except subprocess.TimeoutExpired:
        raise Failure(f"no answer within {timeout_secs} s: {name}") from None
    if ended.returncode != 0:
        raise Failure(f"{name}: {(ended.stdout + ended.stderr).strip()[-2000:]}")
    return ended.stdout


def enter(namespace: str) -> None:
    with open(f"/run/netns/{namespace}") as file:
        if ctypes.CDLL(None).setns(file.fileno(), CLONE_NEWNET) != 0:
            raise Failure(f"cannot enter the network namespace {namespace}")


def kill(pid_file: Path) -> None:
    """Returns when the process has released its files. The file's path in the arguments tells it from a later one with its number."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        pid = int(pid_file.read_text())
        arguments = Path(f"/proc/{pid}/cmdline")
        if pid_file.parent.name in arguments.read_text():
            os.kill(pid, signal.SIGKILL)
            while arguments.read_text() or len(os.listdir(f"/proc/{pid}/task")) > 1:
                time.sleep(0.2)
    pid_file.unlink(missing_ok=True)


class Machine(abc.ABC):
    namespace: str
    # Of the API and the Ingress, as seen from the namespace.
    address: str
    # What the kernel has printed since the last boot.
    console: Path
    # Commands: the one on the machine that prints skiff's log, and the one on the host that opens a shell.
    log_command: str
    shell_command: str

    def exists(self) -> bool:
        return os.path.exists(f"/run/netns/{self.namespace}")

    def kubeconfig(self) -> str:
        return self.run("cat /etc/skiff/skiff.yaml || cat /var/lib/skiff/skiff.yaml").replace("127.0.0.1", self.address)

    @abc.abstractmethod
    def create(self) -> None:
        """Boots with new disks, enters the namespace and starts skiff."""

    @abc.abstractmethod
    def run(self, command: str, timeout_secs: float = 300) -> str:
        """Logs in and runs a shell command."""

    @abc.abstractmethod
    def cut_power(self) -> None: ...

    @abc.abstractmethod
    def boot(self) -> None: ...

    @abc.abstractmethod
    def remove(self) -> None: ...


class Board(Machine):
    """The BusyBox board as a server, behind qemu's user network."""

    namespace = "skiffboard"
    address = "127.0.0.1"
    log_command = "cat /var/lib/skiff/skiff.log"
    shell_command = "ip netns exec skiffboard busybox nc 127.0.0.1 23"
    script = HERE.parent / "board/board.sh"
    parameters = "role=server"
    ports: tuple[int, ...] = (23, 80, 6443, GREEDY_PORT)

    def __init__(self, file: Path, memory_mb: int) -> None:
        os.environ["SKIFF_BOARD_MEMORY"] = str(memory_mb)
        os.environ.setdefault("SKIFF_BOARD_CPUS", "1")
        self.file = file
        self.dir = Path(call(self.script, "dir", file).strip())
        self.console = self.dir / "console.log"

    def create(self) -> None:
        call(self.script, "disks", self.file, HERE / "init.sh")
        call("ip", "netns", "add", self.namespace)
        enter(self.namespace)
        call("ip", "link", "set", "lo", "up")
        self.boot()

    def run(self, command: str, timeout_secs: float = 300) -> str:
        try:
            with socket.create_connection((self.address, 23), timeout_secs) as shell:
                shell.sendall(f"({command}) </dev/null 2>/run/stderr.$$; status=$?\n".encode())
                shell.sendall(b"[ $status = 0 ] || cat /run/stderr.$$; rm /run/stderr.$$; echo status=$status; exit\n")
                output, _, status = shell.makefile(errors="replace").read().rpartition("status=")
        except OSError as error:
            raise Failure(f"cannot log in: {error}") from None
        if status.strip() != "0":
            raise Failure(f"{command}: {output.strip() or 'no output'}")
        return output

    def cut_power(self) -> None:
        kill(self.dir / "pid")

    def boot(self) -> None:
        forwards = "".join(f",hostfwd=tcp:{self.address}:{port}-:{port}" for port in self.ports)
        network = ("-netdev", f"user,id=lan,ipv6=off{forwards}", "-device", "virtio-net-pci,netdev=lan,romfile=")
        self.console.write_text("")
        call(self.script, "boot", self.file, self.parameters, *network, "-daemonize")

        deadline = time.monotonic() + BOOT_SECS
        while b"board: up" not in self.console.read_bytes():
            # qemu removes the file when the kernel panics.
            if time.monotonic() > deadline or not (self.dir / "pid").exists():
                raise Failure("the board does not boot")
            time.sleep(1)

    def remove(self) -> None:
        self.cut_power()
        if self.exists():
            call("ip", "netns", "delete", self.namespace)


class Agent(Board):
    """The board as an agent. Its server has no node, and runs on the host's loopback, which the board reaches as 10.0.2.2."""

    token = "board-token-board-token"
    parameters = f"role=agent token={token}"
    ports = (23, 80)

    def __init__(self, file: Path, memory_mb: int, server: Path) -> None:
        super().__init__(file, memory_mb)
        self.server = server
        self.server_dir = self.dir / "server"

    def create(self) -> None:
        super().create()
        shutil.rmtree(self.server_dir, ignore_errors=True)
        self.server_dir.mkdir()
        call("ip", "address", "add", "10.0.2.2/32", "dev", "lo")

        settings = Server(self.server, self.server_dir, ["--token", self.token, "--node-ip", "10.0.2.2"], port=6443, is_loopback_only=False)
        # With --keep, the server outlives this process.
        with open(self.dir / "server.log", "w") as log:
            server = subprocess.Popen(settings.command(), stdout=log, stderr=log, start_new_session=True)
        (self.server_dir / "pid").write_text(str(server.pid))

    def kubeconfig(self) -> str:
        return call("cat", self.server_dir / "skiff.yaml")

    def remove(self) -> None:
        kill(self.server_dir / "pid")
        super().remove()


class Debian(Machine):
    """The first machine of tools/vm.sh, with the server as a service of systemd."""

    namespace = "skiffvm"
    address = "10.77.0.1"
    log_command = "journalctl --no-pager -u skiff"
    shell_command = "tools/vm.sh sh 1"
    script = SOURCES / "tools/vm.sh"

    def __init__(self, file: Path, memory_mb: int) -> None:
        os.environ["SKIFF_VM_MEMORY"] = str(memory_mb)
        os.environ.setdefault("SKIFF_VM_CPUS", "1")
        os.environ.setdefault("SKIFF_VM_SLOW_DISK", "1")
        self.file = file
        self.dir = Path(os.environ.get("SKIFF_VM_DIR", "/var/tmp/skiff-vm"))
        self.console = self.dir / "console1.log"

    def create(self) -> None:
        call(self.script, "up", "1", timeout_secs=3600)
        enter(self.namespace)

        archive = self.dir / "busybox.tar"
        call("python3", SOURCES / "benches/image.py", archive, IMAGE)
        self.run("mkdir -p /var/lib/skiff/agent/images")
        call(self.script, "put", "1", archive, "/var/lib/skiff/agent/images")
        call(self.script, "put", "1", self.file, "/root/skiff")
        self.run(f"sync && SKIFF_INSTALL_WAIT_SECS={BOOT_SECS} /root/skiff install && rm /root/skiff", 2 * BOOT_SECS)

    def run(self, command: str, timeout_secs: float = 300) -> str:
        return call(self.script, "sh", "1", command, timeout_secs=timeout_secs)

    def cut_power(self) -> None:
        call(self.script, "cut", "1")

    def boot(self) -> None:
        call(self.script, "boot", "1")

    def remove(self) -> None:
        call(self.script, "down")
        # The script leaves a namespace that has processes, and this process has entered it.
        if self.exists():
            call("ip", "netns", "delete", self.namespace)
