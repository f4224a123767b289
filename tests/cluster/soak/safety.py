"""The invariants that no fault excuses: of the store, of volumes and Jobs, and of NetworkPolicies."""

import itertools
import json
import random
import socket
import threading
import time
from functools import partial

from api import CORE, NETWORKING, has_ended, name_of, revision
from cluster import Cluster
from host import Host
from system import read, require, timestamp, within

WRITES = "/api/v1/namespaces/kube-public/configmaps"
# For 30 s, conntrack takes a ping with an earlier ID for that connection. A restarted container repeats its PIDs, which are the IDs.
PING_MEMORY_SECONDS = 32


class Writes:
    """No acknowledged write is lost, and a watch delivers each one in order."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.numbers = itertools.count(1)
        self.acknowledged: set[str] = set()
        self.watched: set[str] = set()
        self.watched_to = 0

    def start(self, is_active: threading.Event) -> None:
        self.cluster.repeat(0.2, self.watch)
        self.cluster.repeat(0.2, lambda: self.write() if is_active.wait() else None)

    def write(self) -> None:
        name = f"w{next(self.numbers)}"
        self.cluster.api.call("POST", WRITES, {"metadata": {"name": name}})
        self.acknowledged.add(name)

    def watch(self) -> None:
        """Continues one watch on any server, and lists again only when it is told to."""
        if not self.watched_to:
            listed = self.cluster.api.get(WRITES)
            self.watched = {name_of(item) for item in listed["items"]}
            self.watched_to = revision(listed)

        server = random.choice(self.cluster.servers)
        path = f"{WRITES}?watch=1&timeoutSeconds=4&allowWatchBookmarks=1&resourceVersion={self.watched_to}"
        with self.cluster.api.open(server, "GET", path) as response:
            for event in map(json.loads, response):
                item = event["object"]
                if event["type"] == "ERROR":
                    if item["code"] == 410:
                        self.watched_to = 0
                    return

                oldest = self.watched_to if event["type"] == "BOOKMARK" else self.watched_to + 1
                if revision(item) < oldest:
                    self.cluster.violation(f"a watch on {server.name} goes back from {self.watched_to}", event)
                if event["type"] == "ADDED":
                    self.watched.add(name_of(item))
                self.watched_to = revision(item)

    def stored(self, server: Host | None = None) -> set[str]:
        return {name_of(item) for item in self.cluster.api.items(WRITES, server)}

    def audit(self) -> None:
        self.write()
        acknowledged = self.acknowledged.copy()
        for server in self.cluster.servers:
            stored = self.stored(server)
            if lost := acknowledged - stored:
                self.cluster.violation(f"writes are lost on {server.name}", sorted(lost))

        # A write that has timed out may still arrive, so a difference needs a new list.
        if not within(30, lambda: self.watched == stored or self.watched == self.stored(), pause=1):
            self.cluster.violation("the watch differs from the list", sorted(self.watched ^ self.stored())[:10])


class Ledger:
    """Synced data stays in its volume, a StatefulSet's pod runs once at a time, and a pod that has ended stays so."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.runs_at_end: dict[str, int] = {}
        self.was_restored = False
        self.full_nodes: set[str] = set()

    def audit(self) -> None:
        self.audit_volumes()
        self.audit_jobs()
        self.was_restored = False
        self.full_nodes.clear()

    def audit_volumes(self) -> None:
        for pod in "db-0", "db-1":
            lines = read(self.cluster.ledger / pod).splitlines()
            if not lines:
                raise OSError(f"{pod} has written nothing")
            _, directory = self.cluster.place_of(f"data-{pod}")
            data = read(directory / "log")
            if missing := [line for line in lines if line not in data]:
                self.cluster.violation(f"the volume of {pod} has lost data from {missing[0]}", f"({len(missing)} lines)")

            turns = [instance for instance, _ in itertools.groupby(line.split()[0] for line in lines)]
            for instance in {instance for instance in turns if turns.count(instance) > 1}:
                self.cluster.violation(f"another instance of {pod} ran beside {instance}")

    def audit_jobs(self) -> None:
        ended = {pod["metadata"]["uid"] for pod in self.cluster.api.items(f"{CORE}/pods") if has_ended(pod)}
        for file in self.cluster.ledger.glob("job-*"):
            _, policy, uid = file.name.split("-", 2)
            runs = read(file).splitlines()
            if policy == "Never":
                # A pod that had no node yet in the snapshot is scheduled again.
                nodes = {line.split()[0] for line in runs} if self.was_restored else set()
                # If it had not ended in the snapshot, only its container says so, and a full disk removes that.
                allowed = len(nodes) + len(nodes & self.full_nodes)
                # What it has not used of that does not carry over to later rounds.
                self.runs_at_end.setdefault(uid, max(1, min(allowed, len(runs))))
            elif uid in ended:
                self.runs_at_end.setdefault(uid, len(runs))

            if len(runs) > self.runs_at_end.get(uid, len(runs)):
                self.cluster.violation(f"the pod {uid} with restartPolicy {policy} ran again", runs)


class Jail:
    """No packet passes a NetworkPolicy. The jailed pods ping the switch all the time."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.last_pings: dict[str, float] = {}
        self.is_closed = False

    def start(self) -> None:
        listeners = [socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_ICMP)]
        if self.cluster.topology.dual_stack:
            listeners.append(socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6))
        for listener in listeners:
            self.cluster.repeat(0, partial(self.listen, listener))

        # Silence proves something only if pings arrive without the policy.
        require("pings from all nodes", lambda: len(self.last_pings) >= len(listeners) * len(self.cluster.nodes))
        spec = {"podSelector": {"matchLabels": {"app": "jailed"}}, "policyTypes": ["Ingress", "Egress"]}
        self.cluster.api.call("POST", f"{NETWORKING}/networkpolicies", {"metadata": {"name": "jail"}, "spec": spec})
        require("the policy to stop the pings", lambda: time.monotonic() - max(self.last_pings.values()) > PING_MEMORY_SECONDS)
        self.is_closed = True

    def listen(self, listener: socket.socket) -> None:
        packet, (source, *_) = listener.recvfrom(200)
        # Only IPv4 delivers its header.
        is_echo_request = packet[20] == 8 if listener.family == socket.AF_INET else packet[0] == 128
        if is_echo_request:
            self.last_pings[source] = time.monotonic()
            if self.is_closed:
                self.cluster.violation(f"the policy is open on {source} in the minute {timestamp()[:5]}")
