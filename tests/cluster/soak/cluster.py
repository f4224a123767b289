"""Hosts on one switch, a service manager for them, and the record of a run. The test itself runs on the switch."""

import argparse
import contextlib
import os
import shutil
import tempfile
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import evidence
from api import CORE, Api
from host import SWITCH_IPV4, SWITCH_IPV6, Host, Role
from outages import Kind, Outages
from system import FAILURES, cpu_seconds, parents, read, require, run, timestamp

MKIMAGE = Path(__file__).resolve().parents[3] / "tools/lab/mkimage"
# Shorter waits than the defaults, so that a round takes less than a minute.
NODE_FLAGS = ["--max-container-restart-period=5s", "--eviction-pressure-transition-period=5s"]
TOKEN_FLAG = "--token=lab-token-lab-token"
SERVER_FLAGS = ["--default-local-storage-path=/var/lib/storage"]
DUAL_STACK_FLAGS = ["--cluster-cidr=10.42.0.0/16,fd00:42::/56", "--service-cidr=10.43.0.0/16,fd00:43::/112"]
EVIDENCE_PAUSE_SECONDS = 20
FAILOVER_VOTES = 3


@dataclass(frozen=True)
class Topology:
    servers: int
    witnesses: int
    agents: int
    dual_stack: bool = False
    failover: bool = False


def parse_options(parser: argparse.ArgumentParser) -> argparse.Namespace:
    """Adds the options that all runs have."""
    parser.add_argument("--binary", type=Path, default=os.environ.get("SKIFF_BINARY"), help="default: $SKIFF_BINARY")
    parser.add_argument("--out", type=Path, help="a new directory for logs; default: one in /var/tmp, kept after a violation")
    options = parser.parse_args()
    if not options.binary:
        parser.error("set SKIFF_BINARY or --binary")
    if options.out and any(options.out.glob("*")):
        parser.error(f"{options.out} is not empty")
    if os.geteuid() != 0:
        parser.error("run this as root")
    return options


class Cluster:
    def __init__(self, topology: Topology, scratch: Path, out: Path | None) -> None:
        self.topology = topology
        self.scratch = scratch
        self.keeps_logs = out is not None
        self.out = (out or Path(tempfile.mkdtemp(prefix="soak-logs-", dir="/var/tmp"))).resolve()
        self.out.mkdir(parents=True, exist_ok=True)
        # All hosts share it, and no power cut touches it.
        self.ledger = scratch / "ledger"
        self.ledger.mkdir()

        roles = [Role.SERVER] * topology.servers + [Role.WITNESS] * topology.witnesses + [Role.AGENT] * topology.agents
        self.outages = Outages(servers=set(), witnesses=set())
        self.hosts = [Host(number, role, scratch, self.out, self.outages) for number, role in enumerate(roles, 1)]
        self.servers = [host for host in self.hosts if host.role is Role.SERVER]
        self.agents = [host for host in self.hosts if host.role is Role.AGENT]
        self.voters = [host for host in self.hosts if host.role is not Role.AGENT]
        self.nodes = self.servers + self.agents
        self.outages.servers.update(host.name for host in self.servers)
        self.outages.witnesses.update(host.name for host in self.voters if host.role is Role.WITNESS)

        self.api = Api(self.servers)
        self.server_flags = SERVER_FLAGS + (DUAL_STACK_FLAGS if topology.dual_stack else [])
        self.server_flags += ["--failover"] if topology.failover else []
        # With fewer votes, the servers have to refuse the setting.
        self.has_failover = topology.failover and len(self.voters) >= FAILOVER_VOTES
        # Their directories may outlive their objects.
        self.kept_volumes: set[Path] = set()
        # A copy has saved snapshots, or the cluster has gone back behind one. Such snapshots stay at the destination.
        self.may_have_diverged = False
        self.ended = threading.Event()
        self.violations: list[str] = []
        self.collectors: list[threading.Thread] = []
        self.next_evidence = 0.0

    def log(self, text: str) -> None:
        line = f"{timestamp()} {text}\n"
        with open(self.out / "run.log", "a") as file:
            file.write(line)
        with contextlib.suppress(BrokenPipeError):
            print(line, end="", flush=True)

    def violation(self, what: str, detail: object = "") -> None:
        if what not in self.violations and not self.ended.is_set():
            self.violations.append(what)
            self.log(f"VIOLATION {what} {detail}")
            self.save_evidence()

    def save_evidence(self) -> None:
        # One cause often breaks several invariants.
        if time.monotonic() < self.next_evidence:
            return
        self.next_evidence = time.monotonic() + EVIDENCE_PAUSE_SECONDS
        folder = self.out / timestamp().replace(":", "")
        folder.mkdir(exist_ok=True)
        self.collectors.append(self.spawn(partial(evidence.save_objects, self.api, folder)))
        self.collectors.extend(self.spawn(partial(evidence.save_host, host, folder)) for host in self.hosts)

    def spawn(self, task: Callable[[], object]) -> threading.Thread:
        def guarded() -> None:
            try:
                task()
            except Exception:
                self.violation("a thread of the test has crashed", traceback.format_exc())

        thread = threading.Thread(target=guarded, daemon=True)
        thread.start()
        return thread

    def repeat(self, pause: float, step: Callable[[], object]) -> None:
        def loop() -> None:
            while not self.ended.wait(pause):
                with contextlib.suppress(*FAILURES):
                    step()

        self.spawn(loop)

    def cpu_seconds(self) -> float:
        """Of all processes so far, with the test's own."""
        return cpu_seconds(parents()) + sum(host.unreaped_cpu_seconds for host in self.hosts)

    def kubectl(self, *words: object, stdin: str = "") -> str:
        return run(self.servers[0].binary, "kubectl", "--kubeconfig", self.scratch / "kubeconfig", *words, stdin=stdin)

    def place_of(self, claim: str) -> tuple[Host, Path]:
        """The node and the directory that the claim's volume names."""
        name = self.api.get(f"{CORE}/persistentvolumeclaims/{claim}")["spec"]["volumeName"]
        spec = self.api.get(f"/api/v1/persistentvolumes/{name}")["spec"]
        names = spec["nodeAffinity"]["required"]["nodeSelectorTerms"][0]["matchExpressions"][0]["values"]
        node = next(node for node in self.nodes if node.name in names)
        return node, node.volume((spec.get("hostPath") or spec["local"])["path"])

    def keep(self, binary: Path, name: str) -> Path:
        """Copies a binary to where the hosts see it, and no build replaces it."""
        return Path(shutil.copy(binary, self.scratch / name))

    def watchdog_of(self, host: Host) -> Path:
        return self.scratch / f"{host.name}-watchdog"

    def flags_of(self, host: Host) -> list[str]:
        flags = [TOKEN_FLAG]
        if host is not self.servers[0]:
            flags.append(f"--server=https://{self.servers[0].ip}:6443")
        if host.role is Role.WITNESS:
            return ["server", "--witness", *flags]

        if self.topology.dual_stack:
            flags.append(f"--node-ip={host.ip},{host.ipv6}")
        if self.topology.failover:
            flags.append(f"--watchdog-device={self.watchdog_of(host)}")
        if host.role is Role.AGENT:
            return ["agent", *flags, *NODE_FLAGS]
        return ["server", *flags, *NODE_FLAGS, *self.server_flags, f"--write-kubeconfig={host.data_inside}/skiff.yaml"]

    def create(self, binary: Path) -> None:
        # Without an address of its own, a bridge takes that of a port, and changes it when the port goes.
        commands = f"""
            link set lo up
            link add lan address 02:00:00:00:00:fe type bridge mcast_snooping 0
            link set lan up
            address add {SWITCH_IPV4}/24 dev lan
            address add {SWITCH_IPV6}/64 dev lan nodad
        """
        run("ip", "-batch", "-", stdin=commands)
        image = self.scratch / "busybox.tar"
        run(MKIMAGE, "busybox:lab", image)

        self.repeat(2, self.restart_dead)
        for host in self.hosts:
            if host in self.nodes:
                run("install", "-D", "-t", host.data / "agent/images", image)
                run("sync", "--file-system", host.data)
            host.flags = self.flags_of(host)
            host.install(binary)
            host.power_on()
            host.start()
            if host is self.servers[0]:
                self.log_in(host)
            require(f"{host.name} to join", partial(self.has_joined, host))

    def log_in(self, server: Host) -> None:
        written = server.data / "skiff.yaml"
        require("the kubeconfig", lambda: read(written))
        kubeconfig = self.scratch / "kubeconfig"
        kubeconfig.write_text(read(written).replace("127.0.0.1", server.ip))
        self.api.log_in(kubeconfig)

    def has_joined(self, host: Host) -> bool:
        if host.role is Role.WITNESS:
            return "witness is ready" in read(host.log)
        return bool(self.api.get(f"/api/v1/nodes/{host.name}", self.servers[0]))

    def restart_dead(self) -> None:
        for host in self.hosts:
            with host.lock:
                if host.should_run and not host.main():
                    self.log(f"  {host.name} exited by itself: {read(host.log)[-250:]!r}")
                    host.begin_outage(Kind.DOWN)
                    host.start()

    def check_logs(self) -> None:
        for host in self.hosts:
            if "panicked" in read(host.log):
                self.violation(f"panic on {host.name}")

    @contextlib.contextmanager
    def recording(self) -> Iterator[None]:
        """Counts an error of the block as a violation. Then saves the logs and removes the hosts."""
        self.log(f"{self.topology}; logs are in {self.out}")
        try:
            yield
        except Exception:
            self.violation("the run cannot continue", traceback.format_exc())
        finally:
            self.check_logs()
            self.ended.set()
            for collector in self.collectors:
                collector.join(40)
            for host in self.hosts:
                host.halt()
            for host in self.hosts:
                host.destroy()
                evidence.save_runtime_log(host, self.out)
            shutil.copytree(self.ledger, self.out / "ledger")

    def verdict(self) -> int:
        """Prints the result and returns the exit status."""
        if self.violations:
            self.log(f"{len(self.violations)} violations, see {self.out}")
            return 1
        self.log("no violation")
        if not self.keeps_logs:
            shutil.rmtree(self.out)
        return 0
