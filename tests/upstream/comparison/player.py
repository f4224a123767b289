"""Plays scenarios on both sides, each play in namespaces of its own, and keeps the observations."""

import hashlib
import json
import shutil
import subprocess
import sys
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

from .cluster import ADDRESS
from .part import Json, Scenario, Side, load_part

PACKAGE = Path(__file__).parent
SET_UP = f"""
    ip link add lan type bridge && ip address add {ADDRESS}/24 dev lan && ip link set lan up &&
    ip route add default via 192.0.2.254 && mount --make-rshared / && exec "$@"
"""
ISOLATE = PACKAGE.resolve().parents[2] / "tools/lab/isolate"
ISOLATED = ["setpriv", "--pdeathsig", "TERM", str(ISOLATE), "--network=loopback", "sh", "-c", SET_UP, "sh"]


class Player:
    def __init__(self, name: str, ours: Side, theirs: Side, folder: Path, is_serial: bool) -> None:
        self.name = name
        self.part = load_part(name)
        self.ours = ours
        self.theirs = theirs
        self.folder = folder
        self.is_serial = is_serial
        self.plays: list[subprocess.Popen[bytes]] = []

        # Every observation of this run, by the name of its scenario.
        self.our_observations: dict[str, list[Json]] = defaultdict(list)
        self.their_observations: dict[str, list[Json]] = defaultdict(list)

        self.cache = folder / "cache" / fingerprint(name, theirs)
        self.cache.mkdir(parents=True, exist_ok=True)

    def play(self, scenarios: list[Scenario]) -> None:
        """Adds one observation of each side for each scenario."""
        with ThreadPoolExecutor(1 if self.is_serial else 2) as pool:
            ours = pool.submit(self.play_isolated, self.ours, scenarios, "ours")
            theirs = pool.submit(self.play_upstream, scenarios)
            try:
                wait([ours, theirs])
            except KeyboardInterrupt:
                theirs.cancel()
                for process in self.plays:
                    process.terminate()
                raise

        for scenario in scenarios:
            self.our_observations[scenario.name].append(ours.result()[scenario.name])
            self.their_observations[scenario.name].append(theirs.result()[scenario.name])

    def save(self, scenarios: list[Scenario]) -> None:
        results = self.folder / "scenarios"
        shutil.rmtree(results, ignore_errors=True)
        results.mkdir()
        for scenario in scenarios:
            observations = {"skiff": self.our_observations[scenario.name], "upstream": self.their_observations[scenario.name]}
            (results / f"{scenario.name}.json").write_text(json.dumps(scenario.to_json(), indent=1))
            (results / f"{scenario.name}.observed.json").write_text(json.dumps(observations, indent=1, sort_keys=True))

    def play_upstream(self, scenarios: list[Scenario]) -> dict[str, Json]:
        """Upstream does not change while skiff is being fixed, so its observations are kept between runs."""
        paths = {scenario.name: self.cache_path(scenario) for scenario in scenarios}
        missing = [scenario for scenario in scenarios if not paths[scenario.name].exists()]
        if missing:
            for name, observation in self.play_isolated(self.theirs, missing, "upstream").items():
                paths[name].write_text(json.dumps(observation))
        return {name: json.loads(path.read_text()) for name, path in paths.items()}

    def cache_path(self, scenario: Scenario) -> Path:
        digest = hashlib.sha256(json.dumps(scenario.to_json(), sort_keys=True).encode()).hexdigest()[:20]
        return self.cache / f"{digest}-{len(self.their_observations[scenario.name])}.json"

    def play_isolated(self, side: Side, scenarios: list[Scenario], label: str) -> dict[str, Json]:
        folder = self.folder / label
        shutil.rmtree(folder, ignore_errors=True)
        (folder / "play").mkdir(parents=True)
        order = {
            "part": self.name,
            "programs": str(side.programs),
            "skiff": str(side.skiff),
            "is_upstream": side.is_upstream,
            "scenarios": [scenario.to_json() for scenario in scenarios],
        }
        (folder / "order.json").write_text(json.dumps(order))

        began = time.monotonic()
        process = subprocess.Popen([*ISOLATED, sys.executable, "-m", "comparison.isolated", str(folder)], cwd=PACKAGE.parent)
        self.plays.append(process)
        status = process.wait()
        if status != 0:
            sys.exit(f"{self.name}: the play failed; its logs are in {folder}")
        print(f"  {label}: played {len(scenarios)} in {time.monotonic() - began:.0f} s", flush=True)

        observations: dict[str, Json] = json.loads((folder / "observations.json").read_text())
        # Two sides that observed nothing would agree.
        if empty := [scenario.name for scenario in scenarios if not observations.get(scenario.name)]:
            sys.exit(f"{self.name}: {label} observed nothing in {', '.join(empty[:10])}")
        return observations


def fingerprint(name: str, side: Side) -> str:
    """Changes with upstream's programs, and with the code that plays and observes."""
    digest = hashlib.sha256()
    for program in sorted(side.programs.glob("kube*")):
        digest.update(f"{program.name} {program.stat().st_size} {program.stat().st_mtime_ns}".encode())

    shared = [PACKAGE / file for file in ("api.py", "cluster.py", "mirror.py")]
    for source in shared + sorted(path for path in (PACKAGE / name).iterdir() if path.is_file() and path.name != "accepted.py"):
        digest.update(source.read_bytes())
    return digest.hexdigest()[:12]
