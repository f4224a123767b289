"""A fault is a generator: it breaks something, yields what, and heals when it is continued."""

import contextlib
import itertools
import random
import shutil
import signal
import time
from collections.abc import Callable, Iterable, Iterator
from functools import partial

from api import APPS, Json, has
from cluster import FAILOVER_VOTES, Cluster, Topology
from disk import Disk, Unsynced
from failover import Failover, lease_of
from host import GUARD, Host
from outages import Kind, Outage
from safety import Ledger, Writes
from system import FAILURES, require, run, send, within
from workload import delete_brief_namespaces

OVERLAPPING = ["kill", "kill_part", "freeze", "power", "blackout", "partition", "full_disk", "rename"]
# These begin in a healthy cluster, and end after the other faults of their round.
PROCEDURES = ["restore", "rejoin", "drain", "new_address", "clock"]
# These take away a node that runs an exclusive pod.
OF_FAILOVER = ["dead_node", "cut_off", "hang", "hang_with_guard", "read_only_disk", "hung_disk"]
# These outlast a node's grace period, and have their round to themselves: another fault would excuse failed requests.
SOLITARY = ["dead_server", "lost_quorum", "lost_uplink", "mistake", *OF_FAILOVER]
ALL = OVERLAPPING + PROCEDURES + SOLITARY

PARTS = ["containerd", "containerd", "containerd-shim", "containerd-shim", "skiff-ingress", "skiff-dns"]
EFFECT_OF_KILL = {"containerd-shim": Kind.PODS, "skiff-ingress": Kind.INGRESS}
EFFECT_OF_FREEZE = {"skiff": Kind.DOWN, "containerd": Kind.RUNTIME, "containerd-shim": Kind.RUNTIME, "skiff-ingress": Kind.INGRESS}
AUTONOMOUS = "node-restriction.kubernetes.io/autonomous"
CLOCK_JUMP_SECONDS = [9 * 3600, -9 * 3600, 600, -600]
# Connections to the old address hang until they time out.
NEW_ADDRESS_SECONDS = 15
INIT = {"name": "init", "image": "busybox:lab", "command": ["true"]}
# Fields that keep a pod from running.
MISTAKES: dict[str, Json] = {
    "a selector that no node has": {"nodeSelector": {"absent": "true"}},
    "a missing service account": {"serviceAccountName": "absent", "serviceAccount": "absent"},
    "a missing image": {"initContainers": [INIT | {"image": "absent:lab", "imagePullPolicy": "Never"}]},
    "a missing Secret": {"initContainers": [INIT | {"envFrom": [{"secretRef": {"name": "absent"}}]}]},
    "a command that fails": {"initContainers": [INIT | {"command": ["false"]}]},
}


def is_possible(name: str, topology: Topology) -> bool:
    if name in OF_FAILOVER:
        return topology.failover and topology.servers + topology.witnesses >= FAILOVER_VOTES
    if name in ("dead_server", "lost_quorum"):
        return topology.servers > 1
    return topology.agents > 0 or name not in ("rejoin", "drain", "lost_uplink")


class Faults:
    def __init__(self, cluster: Cluster, writes: Writes, ledger: Ledger, failover: Failover | None, seed: str) -> None:
        self.cluster = cluster
        self.writes = writes
        self.ledger = ledger
        self.failover = failover
        self.random = random.Random(seed)

    def kill(self, host: Host) -> Iterator[str]:
        host.stop(signal.SIGKILL)
        yield f"kill skiff on {host.name}"
        host.start()

    def kill_part(self, host: Host) -> Iterator[str]:
        host = self.one_of(self.cluster.nodes, host)
        name, pids = self.choose_part(host, PARTS)
        if name in EFFECT_OF_KILL:
            host.begin_outage(EFFECT_OF_KILL[name])
        elif name == "containerd":
            # An entry for each kill, since its time counts.
            self.cluster.outages.entries.append(Outage(Kind.NEW_RUNTIME, time.monotonic(), host=host.name))
        send(signal.SIGKILL, pids)
        yield f"kill {name} {pids} on {host.name}"

    def freeze(self, host: Host) -> Iterator[str]:
        name, pids = self.choose_part(host, ["skiff"] * 4 + (PARTS if host in self.cluster.nodes else []))
        kind = EFFECT_OF_FREEZE.get(name)
        if kind:
            # An entry of its own, since another part may stay frozen for longer.
            outage = Outage(kind, time.monotonic(), host=host.name)
            self.cluster.outages.entries.append(outage)
        send(signal.SIGSTOP, pids)
        yield f"freeze {name} {pids} on {host.name}"

        survivors = [pid for pid in host.processes() if pid in pids]
        send(signal.SIGCONT, survivors)
        if kind is Kind.RUNTIME:
            outage.end = time.monotonic()
        elif kind is Kind.DOWN and survivors:
            host.end_outage(kind)

    def power(self, *hosts: Host) -> Iterator[str]:
        unsynced = Unsynced.ZEROED if self.random.random() < 0.4 else Unsynced.CUT
        for host in hosts:
            host.halt()
        for host in hosts:
            host.power_off(unsynced)
        yield f"power off {' '.join(host.name for host in hosts)}, unsynced data {unsynced.value}"

        for host in self.random.sample(hosts, len(hosts)):
            host.power_on()
            host.start()

    def blackout(self, _: Host) -> Iterator[str]:
        return self.power(*self.cluster.hosts)

    def partition(self, host: Host) -> Iterator[str]:
        others = [other for other in self.cluster.hosts if other is not host]
        peers = self.random.choice([others, others, self.random.sample(others, 1)])
        outgoing = [(host, peer) for peer in peers]
        incoming = [(peer, host) for peer in peers]
        directions = self.random.choice([outgoing + incoming, outgoing + incoming, outgoing, incoming])
        with self.dropping(directions):
            yield "drop " + " ".join(f"{source.name}>{target.name}" for source, target in directions)

    def full_disk(self, host: Host) -> Iterator[str]:
        host.begin_outage(Kind.FULL)
        self.ledger.full_nodes.add(host.name)
        host.disk.fill()
        yield f"fill the disk of {host.name}"
        host.disk.free()
        host.end_outage(Kind.FULL)

    def rename(self, host: Host) -> Iterator[str]:
        host.stop()
        host.set_host_name(f"renamed-{host.name}")
        host.start()
        yield f"rename the machine {host.name}"
        host.set_host_name(host.name)

    def new_address(self, host: Host) -> Iterator[str]:
        """For good. The others have the first server's address in their flags, so that one stays."""
        node = self.one_of(self.cluster.nodes[1:], host)
        links = {frozenset([node.name, other.name]) for other in self.cluster.hosts if other is not node}
        now = time.monotonic()
        self.cluster.outages.entries.append(Outage(Kind.CUT, now, now + NEW_ADDRESS_SECONDS, links=links))
        node.begin_outage(Kind.PODS)
        node.change_address()

        if node.flags != self.cluster.flags_of(node):
            node.flags = self.cluster.flags_of(node)
            node.stop()
            node.start()
        yield f"give {node.name} the address {node.ip}"

    def clock(self, host: Host) -> Iterator[str]:
        """Its end is a jump in the other direction."""
        host.stop()
        host.clock.set_offset(0)
        host.start()
        time.sleep(5)  # so that the jump meets a process that has started

        seconds = self.random.choice(CLOCK_JUMP_SECONDS)
        host.clock.set_offset(seconds)
        yield f"set the clock of {host.name} off by {seconds} s"
        host.clock.correct()

    def mistake(self, _: Host) -> Iterator[str]:
        what, fields = self.random.choice(list(MISTAKES.items()))
        self.patch_web({"type": "Recreate", "rollingUpdate": None}, fields)
        yield f"take web down with {what}"
        self.patch_web({"type": "RollingUpdate"}, dict.fromkeys(fields))

    def restore(self, _: Host) -> Iterator[str]:
        """As in docs/tasks/backup.md."""
        first, *others = self.cluster.voters
        kept = self.writes.acknowledged.copy()
        snapshot = first.skiff("snapshot", "save").split()[1]
        yield "save a snapshot, to be restored"

        if self.failover:
            self.failover.is_restoring = True
        for voter in self.cluster.voters:
            voter.stop()
        first.skiff("snapshot", "restore", snapshot)
        self.writes.acknowledged = kept
        self.ledger.was_restored = True
        self.cluster.may_have_diverged = True
        # A volume that is newer than the snapshot loses its objects. Its data must stay, so it is no leak.
        self.cluster.kept_volumes.update(*(node.volumes() for node in self.cluster.nodes))
        # The snapshot may have old addresses of pods and servers.
        for node in self.cluster.nodes:
            node.begin_outage(Kind.PODS)

        first.start()
        for voter in others:
            require("the restored server", lambda: self.cluster.api.items("/api/v1/namespaces", first))
            shutil.rmtree(voter.data / "server")
            voter.start()

        # The snapshot may also have a volume that was erased since. Its pod must not start with an empty one.
        require("the deletion of restored namespaces", partial(delete_brief_namespaces, self.cluster.api))

    def rejoin(self, host: Host) -> Iterator[str]:
        """As in docs/tasks/agents.md."""
        agent = self.one_of(self.cluster.agents, host)
        agent.begin_outage(Kind.PODS)
        self.cluster.api.call("DELETE", f"/api/v1/nodes/{agent.name}")
        yield f"delete the Node {agent.name}"
        agent.stop()
        agent.start()

        # The volumes of a deleted Node are deleted without an erasure, see docs/tasks/storage.md.
        require(f"{agent.name} to register", partial(self.cluster.has_joined, agent))
        self.cluster.kept_volumes.update(agent.volumes())

    def drain(self, host: Host) -> Iterator[str]:
        node = self.one_of(self.cluster.nodes, host)
        try:
            self.cluster.kubectl("drain", node.name, "--ignore-daemonsets", "--delete-emptydir-data", "--force", "--timeout=150s")
        except FAILURES as error:
            self.cluster.violation(f"the drain of {node.name} fails", error)
        yield f"drain {node.name}"
        self.patch_node(node, {"spec": {"unschedulable": None}})

    def dead_server(self, host: Host) -> Iterator[str]:
        return self.power(self.one_of(self.cluster.servers, host))

    def lost_quorum(self, _: Host) -> Iterator[str]:
        with self.dropping(itertools.permutations(self.cluster.voters, 2)):
            yield "separate all voters"

    def lost_uplink(self, _: Host) -> Iterator[str]:
        """The agents are an autonomous site, as in docs/tasks/edge.md. They reconnect one after the other."""
        site = self.cluster.agents
        for agent in site:
            self.patch_node(agent, {"metadata": {"labels": {AUTONOMOUS: "true"}}})
        for agent in site if self.failover else []:
            require(f"the lease of {agent.name} to empty", partial(self.lists_no_pod, agent))
        time.sleep(3)  # for the agents to see the labels

        uplinks = {agent: contextlib.ExitStack() for agent in self.random.sample(site, len(site))}
        for agent, uplink in uplinks.items():
            agent.begin_outage(Kind.SITE)
            uplink.enter_context(self.dropping(pair for voter in self.cluster.voters for pair in [(agent, voter), (voter, agent)]))
        yield "cut the uplink of the agents"

        for agent, uplink in uplinks.items():
            uplink.close()
            self.cluster.log(f"    the uplink of {agent.name} is back")
            require(f"{agent.name} to reconnect", partial(self.is_ready, agent), pause=1)
            time.sleep(5)
        for agent in site:
            self.patch_node(agent, {"metadata": {"labels": {AUTONOMOUS: None}}})

    def dead_node(self, host: Host) -> Iterator[str]:
        with self.losing(host) as node:
            fault = self.power(node)
            yield next(fault)
        next(fault, None)

    def cut_off(self, host: Host) -> Iterator[str]:
        with contextlib.ExitStack() as cut, self.losing(host) as node:
            others = [other for other in self.cluster.hosts if other is not node]
            cut.enter_context(self.dropping(pair for other in others for pair in [(node, other), (other, node)]))
            yield f"cut {node.name} off"

    def hang(self, host: Host) -> Iterator[str]:
        """The guard has to kill the pods."""
        with self.losing(host) as node:
            node.begin_outage(Kind.DOWN)
            send(signal.SIGSTOP, node.main())
            yield f"freeze skiff on {node.name}"
        send(signal.SIGCONT, node.main())
        node.end_outage(Kind.DOWN)

    def hang_with_guard(self, host: Host) -> Iterator[str]:
        """The watchdog has to reset the machine."""
        assert self.failover
        with self.losing(host) as node:
            self.failover.hung_hosts.add(node)
            node.begin_outage(Kind.DOWN)
            guards = node.processes(GUARD)
            send(signal.SIGSTOP, node.main() + guards)
            yield f"freeze skiff and its guard {guards} on {node.name}"

        # Its pod may have just left, and its guard with it.
        if guards and not within(60, lambda: not node.machine):
            self.cluster.violation(f"the watchdog does not reset {node.name}")
        self.failover.hung_hosts.remove(node)
        node.power_off(Unsynced.CUT)
        node.power_on()
        node.start()

    def read_only_disk(self, host: Host) -> Iterator[str]:
        return self.bad_disk(host, Disk.abort, "turn the disk of {} read-only")

    def hung_disk(self, host: Host) -> Iterator[str]:
        return self.bad_disk(host, Disk.freeze, "let the disk of {} hang")

    def bad_disk(self, host: Host, spoil: Callable[[Disk], None], what: str) -> Iterator[str]:
        """It may cost as much as a pulled plug, and no more: the other servers take writes, and the pods move."""
        assert self.failover
        with self.losing(host) as node:
            # A pod that waits for the disk cannot be killed.
            self.failover.hung_hosts.add(node)
            node.begin_outage(Kind.DOWN)
            node.begin_outage(Kind.PODS)
            spoil(node.disk)
            yield what.format(node.name)

            other = next(server for server in self.cluster.servers if server is not node)
            patch = {"metadata": {"annotations": {"soak/written": str(time.time())}}}
            try:
                self.cluster.api.call("PATCH", "/api/v1/namespaces/default", patch, other)
            except FAILURES as error:
                self.cluster.violation(f"{other.name} takes no write beside the bad disk of {node.name}", error)

        self.failover.hung_hosts.remove(node)
        node.power_off(Unsynced.CUT)
        node.power_on()
        node.start()

    @contextlib.contextmanager
    def losing(self, preferred: Host) -> Iterator[Host]:
        """Chooses a node with an exclusive pod, which has to run elsewhere by the end of the block."""
        assert self.failover
        node = self.one_of(self.failover.busy_nodes(self.cluster.nodes), preferred)
        with self.failover.losing(node):
            yield node

    @contextlib.contextmanager
    def dropping(self, directions: Iterable[tuple[Host, Host]]) -> Iterator[None]:
        """The rules are on the switch, so they outlast a reboot. Neighbour discovery passes, and the test reaches everybody."""
        outage = Outage(Kind.CUT, time.monotonic())
        rules = "ether type arp accept; icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept;"
        for source, target in directions:
            outage.links.add(frozenset([source.name, target.name]))
            rules += f" iifname {source.name} oifname {target.name} drop;"

        table = f"table bridge cut{self.random.getrandbits(32)}"
        self.cluster.outages.entries.append(outage)
        run("nft", f"{table} {{ chain c {{ type filter hook forward priority 0; {rules} }}; }}")
        yield
        run("nft", f"delete {table}")
        outage.end = time.monotonic()

    def one_of(self, hosts: list[Host], preferred: Host) -> Host:
        return preferred if preferred in hosts else self.random.choice(hosts)

    def choose_part(self, host: Host, names: list[str]) -> tuple[str, list[int]]:
        name = self.random.choice(names)
        pids = host.main() if name == "skiff" else host.processes(name)
        # One draw however many processes there are, so that the seed fixes the later faults.
        position = int(self.random.random() * len(pids))
        return name, pids[position : position + 1]

    def patch_node(self, node: Host, patch: Json) -> None:
        require(f"a change of {node.name}", lambda: self.cluster.api.call("PATCH", f"/api/v1/nodes/{node.name}", patch))

    def patch_web(self, strategy: Json, pod_spec: Json) -> None:
        patch = {"spec": {"strategy": strategy, "template": {"spec": pod_spec}}}
        require("a change of web", lambda: self.cluster.api.call("PATCH", f"{APPS}/deployments/web", patch))

    def lists_no_pod(self, node: Host) -> bool:
        return not lease_of(self.cluster.api.get(f"/api/v1/nodes/{node.name}")).get("pods")

    def is_ready(self, node: Host) -> bool:
        return has(self.cluster.api.get(f"/api/v1/nodes/{node.name}"), "Ready")
