"""Builds test programs, and lists their tests."""

import json
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True)
class Program:
    name: str
    path: str
    package_dir: Path

    def tests(self) -> list[str]:
        listing = subprocess.check_output([self.path, "--list", "--format=terse"], cwd=self.package_dir, text=True)
        return [line.removesuffix(": test") for line in listing.splitlines() if line.endswith(": test")]


def build(*arguments: str) -> Iterator[Program]:
    """Yields each program as soon as it is linked. The compiler gets only the time that running tests leave idle."""
    command = ["nice", "-n", "19", "cargo", "test", "--quiet", "--locked", "--no-run", "--message-format=json-render-diagnostics"]
    with subprocess.Popen([*command, *arguments], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as cargo:
        for message in map(json.loads, cargo.stdout or []):
            if message.get("executable") and (message["profile"]["test"] or "test" in message["target"]["kind"]):
                yield Program(message["target"]["name"], message["executable"], Path(message["manifest_path"]).parent)
    if cargo.returncode != 0:
        raise RuntimeError(f"cargo test {' '.join(arguments)} has failed; the compiler's messages are above")
