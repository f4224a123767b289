"""The invariants of fail-over: an exclusive pod never runs twice, is killed only with a reason, and leaves a dead machine."""

import contextlib
import json
import os
import select
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from api import CORE, Json, name_of
from cluster import Cluster
from disk import Unsynced
from host import Host
from instances import Instance, Instances
from system import FAILURES, read, timestamp, within

PODS = ["solo-0", "solo-1"]
WATCHDOG_SECONDS = 8
# A pod fails over only when its node has listed it in the lease.
LISTING_SECONDS = 3
# It adds to the 50 s of a long fault. Where only heartbeats tell of a death, fencing takes a minute.
MOVE_SECONDS = 30


def lease_of(node: Json) -> Json:
    return dict(json.loads(node["metadata"].get("annotations", {}).get("failover.skiff.io/lease", "{}")))


def named_pipe(path: Path) -> int:
    """It is open for writing too, so that it never reaches its end."""
    os.mkfifo(path)
    return os.open(path, os.O_RDWR)


class Failover:
    def __init__(self, cluster: Cluster) -> None:
        """Call it before the hosts start, since they open their watchdogs."""
        self.cluster = cluster
        self.instances = Instances()
        self.reports = cluster.scratch / "reports"
        # The snapshot may have a pod that has moved since. Both nodes then run it for a moment.
        self.is_restoring = False
        self.hung_hosts: set[Host] = set()
        self.kills = 0
        self.moves = 0
        self.resets = 0

        cluster.spawn(partial(self.listen, named_pipe(self.reports)))
        for node in cluster.nodes:
            cluster.spawn(partial(self.watchdog, node, named_pipe(cluster.watchdog_of(node))))

    def start(self) -> None:
        manifest = read(Path(__file__).with_name("exclusive.yaml")).replace("REPORTS", str(self.reports))
        self.cluster.kubectl("create", "-f", "-", stdin=manifest)

    def delete_pod(self, number: int) -> None:
        """So that faults also meet a lease that changes."""
        with contextlib.suppress(*FAILURES):
            self.cluster.api.call("DELETE", f"{CORE}/pods/{PODS[number % len(PODS)]}")

    def listen(self, pipe: int) -> None:
        with open(pipe) as lines, open(self.cluster.ledger / "solo", "a", buffering=1) as record:
            for line in lines:
                record.write(f"{timestamp()} {line}")
                instance, killed = self.instances.note(line, time.monotonic())
                if instance.has_successor and not self.is_restoring:
                    self.cluster.violation(f"{instance} ran beside its successor", self.instances.newest[instance.pod])
                if killed:
                    self.judge_kill(killed)

    def judge_kill(self, killed: Instance) -> None:
        self.kills += 1
        self.cluster.log(f"    {killed} was killed, and runs again on {self.instances.newest[killed.pod].node}")
        outages = self.cluster.outages
        now = time.monotonic()
        may_be_fenced = self.cluster.has_failover and outages.may_lose_lease(killed.node, now)
        if not may_be_fenced and killed.node not in outages.with_ended_pods(0, now):
            self.cluster.violation(f"{killed} was killed without need", f"{now - killed.last_report:.0f} s before {timestamp()}")

    def watchdog(self, host: Host, pipe: int) -> None:
        """Stands in for the device: it takes the host's power away when the guard stops feeding it."""
        guarded_boot = None
        while not self.cluster.ended.is_set():
            if select.select([pipe], [], [], WATCHDOG_SECONDS)[0]:
                guarded_boot = None if os.read(pipe, 4096).endswith(b"V") else host.boot_id
            elif guarded_boot == host.boot_id and not host.is_halted:
                self.reset(host)

    def reset(self, host: Host) -> None:
        self.resets += 1
        self.cluster.log(f"    the watchdog resets {host.name}")
        if host in self.hung_hosts:
            # The fault keeps the host off, so that the pods have to move.
            host.power_off(Unsynced.CUT)
        else:
            # No pod of the test has a disk on the network.
            self.cluster.violation(f"{host.name} was reset although its guard could run")
            host.power_off(Unsynced.CUT)
            host.power_on()
            host.start()

    def busy_nodes(self, hosts: list[Host]) -> list[Host]:
        """Those of the hosts that run an exclusive pod."""
        names = {instance.node for instance in self.instances.newest.values()}
        return [host for host in hosts if host.name in names]

    @contextlib.contextmanager
    def losing(self, node: Host) -> Iterator[None]:
        """The block takes the node away. Its exclusive pods have to run elsewhere soon after the block."""
        listed_by = time.monotonic() - LISTING_SECONDS
        listed = [each for each in list(self.instances.newest.values()) if each.node == node.name and each.first_report < listed_by]
        yield

        for instance in [each for each in listed if self.cluster.has_failover and not each.has_ended]:
            if within(MOVE_SECONDS, partial(self.has_left, instance)):
                self.moves += 1
            else:
                self.cluster.violation(f"{instance} does not fail over")

    def has_left(self, instance: Instance) -> bool:
        return self.instances.newest[instance.pod].node != instance.node

    def unsettled(self) -> Iterator[str]:
        # All hosts have the uptime of this machine, so their boots would never count as stable.
        for host in self.cluster.nodes:
            (host.data / "agent/kubelet/guarded-boots").unlink(missing_ok=True)

        pods = self.cluster.api.items(f"{CORE}/pods?labelSelector=app=solo")
        places = {name_of(pod): pod["spec"].get("nodeName") for pod in pods}
        for name in PODS:
            instance = self.instances.newest.get(name)
            if not instance or instance.node != places.get(name) or time.monotonic() - instance.last_report > 3:
                yield f"{name} does not report from {places.get(name)}"

        for node in self.cluster.api.items("/api/v1/nodes"):
            lease = lease_of(node)
            uids = sorted(pod["metadata"]["uid"] for pod in pods if pod["spec"].get("nodeName") == name_of(node))
            if not self.cluster.has_failover:
                if lease:
                    self.cluster.violation(f"{name_of(node)} has a lease with fewer than three votes")
            elif lease.get("state") != "Held" or sorted(lease["pods"]) != uids:
                yield f"{name_of(node)} does not hold a lease for {uids}: {lease}"

    def summary(self) -> str:
        return f"exclusive pods were killed {self.kills} times and had to fail over {self.moves} times; {self.resets} resets"
