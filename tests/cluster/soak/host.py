"""A machine with its own processes, network, mounts, disk and boot ID, and a power switch."""

import enum
import hashlib
import os
import re
import signal
import subprocess
import threading
import time
from pathlib import Path

from clock import Clock
from disk import Disk, Unsynced
from outages import Kind, Outages
from system import arguments, cpu_seconds, parents, program, read, require, run, send, timestamp, within

SWITCH_IPV4 = "198.18.0.254"
SWITCH_IPV6 = "fd00:18::254"
GUARD = "skiff-fence"
CGROUPS = Path("/sys/fs/cgroup")


class Role(enum.Enum):
    SERVER = enum.auto()
    WITNESS = enum.auto()
    AGENT = enum.auto()


class Host:
    def __init__(self, number: int, role: Role, scratch: Path, out: Path, outages: Outages) -> None:
        self.name = f"n{number}"
        self.host_name = self.name
        self.role = role
        self.ip = f"198.18.0.{number}"
        self.spare_ip = f"198.18.0.{number + 100}"
        self.ipv6 = f"fd00:18::{number}"
        self.mac = f"02:00:00:00:00:{number:02x}"
        self.outages = outages
        self.log = out / f"{self.name}.log"
        self.binary = scratch / self.name / "skiff"
        self.flags: list[str] = []
        self.clock = Clock(scratch / f"{self.name}-clock")

        # The host has its disk at /var/lib. Cgroups are shared, and skiff names its own after the data directory.
        self.disk = Disk(Path("/run", self.name))
        self.data = self.disk.path / f"{scratch.name}-{self.name}"
        self.data_inside = f"/var/lib/{self.data.name}"
        hierarchy = CGROUPS / "pids" if (CGROUPS / "pids").is_dir() else CGROUPS
        self.cgroup = hierarchy / f"kubepods-{hashlib.sha256(self.data_inside.encode()).hexdigest()[:8]}"

        self.lock = threading.RLock()
        self.machine: subprocess.Popen[bytes] | None = None
        self.init = 0
        self.skiff_pids: list[int] = []
        self.should_run = False
        self.is_halted = False
        self.boot_id = ""
        self.unreaped_cpu_seconds = 0.0

    def enter(self) -> list[str]:
        return ["nsenter", f"--target={self.init}", "--mount", "--net", "--pid", "--uts"]

    def run(self, *command: object, stdin: str = "", check: bool = True) -> str:
        return run(*self.enter(), *command, stdin=stdin, check=check)

    def skiff(self, *words: object, check: bool = True) -> str:
        return self.run("env", f"SKIFF_DATA_DIR={self.data_inside}", self.binary, *words, check=check)

    def main(self) -> list[int]:
        """The process of the server or agent, if it runs."""
        return [pid for pid in self.skiff_pids if self.data_inside in arguments(pid)]

    def processes(self, name: str = ".*") -> list[int]:
        parent_of = parents()
        found = [self.init] if self.machine else []
        for parent in found:
            found.extend(pid for pid in parent_of if parent_of[pid] == parent)
        return [pid for pid in found[1:] if re.fullmatch(name, program(pid))]

    def containers(self) -> dict[Path, list[int]]:
        """The processes of each container and sandbox, by its cgroup podUID/ID."""
        groups = (Path(path) for path, _, _ in os.walk(self.cgroup))
        return {group: pids for group in groups if (pids := [int(pid) for pid in read(group / "cgroup.procs").split()])}

    def mounts(self) -> list[str]:
        return re.findall(r"^\S+ (/(?:var/lib|run)/\S+)", read(f"/proc/{self.init}/mounts"), re.M)

    def volumes(self) -> set[Path]:
        return set(self.disk.path.glob("storage/*"))

    def volume(self, path: str) -> Path:
        """Where the test finds the directory that a PersistentVolume names."""
        return self.disk.path / Path(path).relative_to("/var/lib")

    def begin_outage(self, kind: Kind) -> None:
        """Call it before the fault, so that no request fails without its excuse."""
        self.outages.begin(kind, self.name, time.monotonic())

    def end_outage(self, kind: Kind) -> None:
        self.outages.end(kind, self.name, time.monotonic())

    def install(self, binary: Path) -> None:
        self.binary.parent.mkdir(exist_ok=True)
        os.link(binary, self.binary.with_suffix(".new"))
        self.binary.with_suffix(".new").rename(self.binary)

    def start(self) -> None:
        with self.lock:
            if not self.machine or self.main():
                return
            command = ["env", *self.clock.variables(), str(self.binary), *self.flags, "--data-dir", self.data_inside]
            with self.log.open("a") as log:
                print(f"--- {timestamp()} start in boot {self.boot_id}", file=log, flush=True)
                # Like a service, it has a session of its own and is a child of the host's init.
                subprocess.run([*self.enter(), "setsid", "--fork", *command], stdout=log, stderr=log, check=True)
            within(5, self.find_main, pause=0.1)
            self.should_run = True
            self.end_outage(Kind.DOWN)

    def find_main(self) -> list[int]:
        children = [pid for pid, parent in parents().items() if parent == self.init and self.data_inside in arguments(pid)]
        # The guard of fail-over outlives skiff, and has the same directory in its arguments.
        self.skiff_pids = [pid for pid in children if program(pid) != GUARD]
        return [pid for pid in self.skiff_pids if program(pid) == "skiff"]

    def stop(self, number: int = signal.SIGTERM) -> None:
        with self.lock:
            self.should_run = False
            self.begin_outage(Kind.DOWN)
            pids = self.main()
            for each in number, signal.SIGKILL:
                send(each, pids)
                # Its ports and locks are free only when the last thread has ended.
                if within(20, lambda: not any(os.path.exists(f"/proc/{pid}") for pid in pids), pause=0.1):
                    break

    def power_on(self) -> None:
        if self.machine:
            return
        unshare = ["unshare", "--mount", "--net", "--pid", "--uts", "--fork", "--mount-proc"]
        boot = [str(Path(__file__).with_name("boot.sh")), self.host_name, str(self.disk.path), SWITCH_IPV4]
        machine = subprocess.Popen([*unshare, *boot], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        if not machine.stdout or not machine.stdout.readline():
            raise OSError(f"{self.name} does not boot: {machine.communicate()[1].decode()}")

        self.init = next(pid for pid, parent in parents().items() if parent == machine.pid)
        self.machine = machine
        self.boot_id = read(f"/proc/{self.init}/root/run/boot_id").strip()
        self.is_halted = False
        self.plug_in()

    def plug_in(self) -> None:
        run("ip", "link", "add", self.name, "type", "veth", "peer", "name", "eth0", "address", self.mac, "netns", self.init)
        run("ip", "link", "set", self.name, "master", "lan", "up")
        commands = f"""
            link set lo up
            link set eth0 up
            address add {self.ip}/24 dev eth0
            address add {self.ipv6}/64 dev eth0 nodad
            route add default via {SWITCH_IPV4}
            route add ::/0 via {SWITCH_IPV6}
        """
        self.run("ip", "-batch", "-", stdin=commands)

    def set_host_name(self, name: str) -> None:
        self.host_name = name
        if self.machine:
            self.run("sh", "-c", f"echo {name} >/proc/sys/kernel/hostname")

    def change_address(self) -> None:
        """As a new lease of DHCP does."""
        self.ip, self.spare_ip = self.spare_ip, self.ip
        commands = f"""
            address delete {self.spare_ip}/24 dev eth0
            address add {self.ip}/24 dev eth0
            route add default via {SWITCH_IPV4}
        """
        self.run("ip", "-batch", "-", stdin=commands)

    def halt(self) -> None:
        """Freezes every process: the moment of a power cut."""
        with self.lock:
            self.should_run = False
        self.is_halted = True
        self.begin_outage(Kind.DOWN)
        self.begin_outage(Kind.PODS)

        frozen: set[int] = set()
        while running := set(self.processes()) - frozen:
            send(signal.SIGSTOP, running)
            frozen |= running

    def power_off(self, unsynced: Unsynced) -> None:
        if not self.machine:
            return
        self.halt()
        # Before the processes end, so that no peer sees its connection close.
        run("ip", "link", "delete", self.name)
        self.disk.cut_power(unsynced)
        self.destroy()

    def destroy(self) -> None:
        if not self.machine:
            return
        self.disk.thaw()
        self.unreaped_cpu_seconds += cpu_seconds(self.processes())
        send(signal.SIGKILL, [self.init])
        # runc freezes a container for a moment, and cgroup v1 then holds back even SIGKILL.
        for state in CGROUPS.glob(f"freezer/{self.cgroup.name}/**/freezer.state"):
            state.write_text("THAWED")
        self.machine.communicate(timeout=120)
        self.machine = None
        require(f"the cgroups of {self.name} to empty", self.remove_cgroups)

    def remove_cgroups(self) -> bool:
        for root in [CGROUPS / self.cgroup.name, *CGROUPS.glob(f"*/{self.cgroup.name}")]:
            for group, _, _ in os.walk(root, topdown=False):
                os.rmdir(group)
        return True
