"""What run.py watches: whether the machine answers, where its memory is, and whom the kernel has killed."""

import collections
import dataclasses
import re
import threading
import time
from collections.abc import Callable

from machines import Failure

GREEDY = "greedy"
ROLES = {"containerd": "containerd", "containerd-shim": "shims", "pause": "pods", "httpd": "pods", GREEDY: "pods"}
NODE_ROLES = ("skiff", "containerd", "shims")
# Few processes, since each is slow under emulation. They fail for a process that ends meanwhile.
SAMPLE_COMMAND = "cat /proc/vmstat /proc/meminfo /proc/[0-9]*/stat; grep -sE '^Pss(_Anon)?:' /proc/[0-9]*/smaps_rollup; true"


@dataclasses.dataclass
class Tally:
    answers: int = 0
    longest_secs: float = 0
    errors: list[str] = dataclasses.field(default_factory=list)

    def __str__(self) -> str:
        return f"{self.answers} answered, {len(self.errors)} failed, slowest {self.longest_secs:.1f} s"


class Probe:
    """Repeats a request in a thread, between `resume` and `pause`. It waits while another thread holds `turn`."""

    def __init__(self, request: Callable[[], object], period_secs: float) -> None:
        self.turn = threading.Lock()
        self.request = request
        self.period_secs = period_secs
        self.tally = Tally()
        self.paused = threading.Event()

    def resume(self) -> None:
        self.pause()
        self.paused = threading.Event()
        threading.Thread(target=self.repeat, args=(self.paused,), daemon=True).start()

    def pause(self) -> None:
        """A request that is under way does not count."""
        self.paused.set()

    def take(self) -> Tally:
        tally = self.tally
        self.tally = Tally()
        return tally

    def repeat(self, paused: threading.Event) -> None:
        while not paused.is_set():
            error = None
            with self.turn:
                start = time.monotonic()
                try:
                    self.request()
                except Failure as failure:
                    error = f"at {time.strftime('%H:%M:%S')}: {failure}"
            if paused.is_set():
                return

            if error is None:
                self.tally.answers += 1
            else:
                self.tally.errors.append(error)
            self.tally.longest_secs = max(self.tally.longest_secs, time.monotonic() - start)
            paused.wait(self.period_secs)


class Sample:
    """The output of SAMPLE_COMMAND. An empty one stands for the boot."""

    def __init__(self, text: str = "") -> None:
        counters = re.findall(r"^(\w+):? +(\d+)(?: kB)?$", text, re.MULTILINE)
        self.counters = collections.Counter({name: int(value) for name, value in counters})

        roles = {}
        self.node_faults = {}
        self.daemon_pids: dict[str, int] = {}
        for pid, name, fields in re.findall(r"^(\d+) \((.*)\) (.*)$", text, re.MULTILINE):
            # The Ingress has a process of its own.
            roles[pid] = "skiff" if name.startswith("skiff") else ROLES.get(name, "others")
            if roles[pid] in NODE_ROLES:
                self.node_faults[pid] = int(fields.split()[9])
            if name in ("skiff", "containerd"):
                self.daemon_pids[name] = min(int(pid), self.daemon_pids.get(name, int(pid)))
        self.shims = list(roles.values()).count("shims")

        self.pss_kb: collections.Counter[str] = collections.Counter()
        self.node_anonymous_kb = 0
        for pid, field, kb in re.findall(r"^/proc/(\d+)/smaps_rollup:(\w+): +(\d+)", text, re.MULTILINE):
            role = roles.get(pid, "others")
            if field == "Pss":
                self.pss_kb[role] += int(kb)
            elif role in NODE_ROLES:
                self.node_anonymous_kb += int(kb)

    def figures(self, before: "Sample") -> dict[str, int]:
        """Memory is in MiB. `node` is skiff, containerd and the shims together. Faults count since `before`."""
        kb = {
            **{role: self.pss_kb[role] for role in NODE_ROLES},
            "node": sum(self.pss_kb[role] for role in NODE_ROLES),
            "node anonymous": self.node_anonymous_kb,
            "pods": self.pss_kb["pods"],
            "others": self.pss_kb["others"],
            **{name: self.counters[name] for name in ("AnonPages", "SUnreclaim", "MemAvailable", "MemTotal")},
        }
        return {name: round(value / 1024) for name, value in kb.items()} | {
            "shim count": self.shims,
            "node major faults": sum(count - before.node_faults.get(pid, 0) for pid, count in self.node_faults.items()),
            "all major faults": self.counters["pgmajfault"] - before.counters["pgmajfault"],
        }


def oom_victims(console: str) -> list[str]:
    return re.findall(r"Killed process \d+ \((.*?)\)", console)
