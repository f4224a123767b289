"""What the containers of the StatefulSet `solo` have reported of themselves. It has no IO and no clock."""

from dataclasses import dataclass, field


@dataclass
class Instance:
    """One run of a container."""

    pod: str
    node: str
    first_report: float
    last_report: float
    # It got SIGTERM, which fail-over never sends.
    has_ended: bool = False
    has_successor: bool = False

    def __str__(self) -> str:
        return f"{self.pod} on {self.node}"


@dataclass
class Instances:
    by_id: dict[str, Instance] = field(default_factory=dict)
    newest: dict[str, Instance] = field(default_factory=dict)

    def note(self, line: str, now: float) -> tuple[Instance, Instance | None]:
        """Returns the reporting instance and, at its first report, its predecessor if that was killed."""
        identity, pod, node, state = line.split()
        killed = None
        if identity not in self.by_id:
            if predecessor := self.newest.get(pod):
                predecessor.has_successor = True
                killed = None if predecessor.has_ended else predecessor
            self.by_id[identity] = self.newest[pod] = Instance(pod, node, now, now)

        instance = self.by_id[identity]
        instance.last_report = now
        instance.has_ended |= state == "ends"
        return instance, killed
