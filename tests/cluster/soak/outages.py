"""Decides which requests must succeed, from what the faults have done since the cluster last settled.

It never asks the cluster, which may call a healthy pod unready. It has no IO and no clock.
"""

import enum
import math
from collections.abc import Callable
from dataclasses import dataclass, field

# A node is unreachable after 40 s. Its last heartbeat may be 10 s old, and it needs time to start and reconnect.
SILENCE_SECONDS_MAX = 12
# A dead server leaves the Service `kubernetes` within 10 s. An agent may need 21 s to notice that it watches that server.
SERVER_FAILOVER_SECONDS = 20
AGENT_FAILOVER_SECONDS = 35
RUNTIME_START_SECONDS = 5
# A lease of fail-over lasts 18 s. Its last renewal may be 2 s old, and the node needs time to start or to reconnect.
RENEWAL_GAP_SECONDS_MAX = 8

Link = frozenset[str]


class Kind(enum.Enum):
    DOWN = "skiff is stopped or frozen"
    RUNTIME = "containerd or a shim does not answer"
    FULL = "the disk is full"
    CUT = "links drop packets, in one direction or both"
    # The rest last until the cluster has settled.
    PODS = "the node's pods may have ended"
    NEW_RUNTIME = "containerd was killed"
    INGRESS = "the ingress was killed or frozen"
    SITE = "the node belongs to an autonomous site that has lost its uplink"


@dataclass
class Outage:
    kind: Kind
    start: float
    end: float = math.inf
    host: str = ""
    links: set[Link] = field(default_factory=set)


@dataclass
class Outages:
    servers: set[str]
    witnesses: set[str]
    entries: list[Outage] = field(default_factory=list)

    @property
    def voters(self) -> set[str]:
        return self.servers | self.witnesses

    def begin(self, kind: Kind, host: str, now: float) -> None:
        if host not in self.hosts(kind, now, now):
            self.entries.append(Outage(kind, now, host=host))

    def end(self, kind: Kind, host: str, now: float) -> None:
        for outage in self.during(now, now):
            if outage.kind is kind and outage.host == host:
                outage.end = now

    def is_pod_healthy(self, client: str, node: str, start: float, end: float) -> bool:
        """Whether a pod on `client` must reach the Service of a pod on `node` from `start` to `end`."""
        pair = frozenset([client, node])
        if pair & self.with_ended_pods(start, end) or pair in self.cuts(start, end):
            return False
        return pair <= self.hosts(Kind.SITE, start, end) or self.silence(node, end) <= SILENCE_SECONDS_MAX

    def is_api_healthy(self, client: str, start: float, end: float) -> bool:
        """Whether a pod on `client` must get an answer through the Service `kubernetes` from `start` to `end`."""
        failover = SERVER_FAILOVER_SECONDS if client in self.servers else AGENT_FAILOVER_SECONDS
        since = start - failover
        involved = self.voters | {client}
        down = self.hosts(Kind.DOWN, since, end)

        if client in down | self.with_ended_pods(since, end) or not self.is_majority(self.voters - down):
            return False
        if involved & self.hosts(Kind.FULL, since, end) or any(link <= involved for link in self.cuts(since, end)):
            return False

        # A server that was gone long enough has left the Service, and may return to it only when it works.
        deaths = [outage for outage in self.during(since, end) if outage.kind is Kind.DOWN and outage.host in self.voters]
        return all(min(death.end, start) - death.start >= failover for death in deaths)

    def with_ended_pods(self, start: float, end: float) -> set[str]:
        """A containerd that starts on a full disk loses its containers."""
        kills = [outage for outage in self.during(start, end) if outage.kind is Kind.NEW_RUNTIME]
        lost = {kill.host for kill in kills if kill.host in self.hosts(Kind.FULL, kill.start, self.restart_after(kill))}
        return self.hosts(Kind.PODS, start, end) | lost

    def restart_after(self, kill: Outage) -> float:
        """When containerd has started at the latest. Only a running skiff starts it."""
        soon = self.during(kill.start, kill.start + RUNTIME_START_SECONDS)
        returns = [outage.end for outage in soon if outage.kind is Kind.DOWN and outage.host == kill.host]
        return max([kill.start, *returns]) + RUNTIME_START_SECONDS

    def silence(self, node: str, now: float) -> float:
        """From the first to the last moment at which a leader may have missed the node's heartbeats."""
        return self.span(now, lambda at: self.may_have_leader(at) and self.may_be_silent(node, at))

    def may_lose_lease(self, node: str, now: float) -> bool:
        """Whether fail-over may have killed the node's exclusive pods. An autonomous node has none."""
        gap = self.span(now, lambda at: self.may_miss_renewal(node, at))
        return gap > RENEWAL_GAP_SECONDS_MAX and node not in self.hosts(Kind.SITE, now, now)

    def may_miss_renewal(self, node: str, at: float) -> bool:
        down = self.hosts(Kind.DOWN, at, at)
        involved = self.voters | {node}
        if node in down or not self.is_majority(self.voters - down):
            return True
        if self.voters & self.hosts(Kind.FULL, at, at):
            return True

        # The others still have their quorum when one voter is cut off.
        cuts = [link for link in self.cuts(at, at) if link <= involved]
        return bool(cuts) and not any(self.is_alone_lost(voter, cuts, down) for voter in self.voters - {node})

    def is_alone_lost(self, voter: str, cuts: list[Link], down: set[str]) -> bool:
        """Whether the cuts separate this voter from all other voters, and leave the rest of the cluster whole."""
        is_isolated = all(frozenset([voter, peer]) in cuts for peer in self.voters - {voter})
        return is_isolated and all(voter in link for link in cuts) and self.is_majority(self.voters - down - {voter})

    def span(self, now: float, holds: Callable[[float], bool]) -> float:
        """From the first to the last moment at which something may have been the case."""
        moments = sorted({now} | {at for outage in self.entries for at in (outage.start, outage.end) if at < now})
        periods = [(start, end) for start, end in zip(moments, moments[1:], strict=False) if holds(start)]
        return periods[-1][1] - periods[0][0] if periods else 0

    def may_be_silent(self, node: str, at: float) -> bool:
        down = self.hosts(Kind.DOWN, at, at)
        involved = self.voters | {node}
        if node in down | self.hosts(Kind.RUNTIME, at, at):
            return True
        if involved & self.hosts(Kind.FULL, at, at) or any(link <= involved for link in self.cuts(at, at)):
            return True

        # An agent has the time to leave one dead server, but not on top of another delay.
        delays = [outage for outage in self.entries if outage.kind in (Kind.DOWN, Kind.CUT, Kind.FULL)]
        return node not in self.servers and bool(down & self.servers) and len(delays) > 1

    def may_have_leader(self, at: float) -> bool:
        up = self.voters - self.hosts(Kind.DOWN, at, at)
        cuts = self.cuts(at, at)
        return any(self.is_majority({peer for peer in up if frozenset([leader, peer]) not in cuts}) for leader in up)

    def is_majority(self, voters: set[str]) -> bool:
        return 2 * len(voters) > len(self.voters)

    def hosts(self, kind: Kind, start: float, end: float) -> set[str]:
        return {outage.host for outage in self.during(start, end) if outage.kind is kind}

    def cuts(self, start: float, end: float) -> set[Link]:
        return {link for outage in self.during(start, end) for link in outage.links}

    def during(self, start: float, end: float) -> list[Outage]:
        return [outage for outage in self.entries if outage.start <= end and start < outage.end]
