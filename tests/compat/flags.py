#!/usr/bin/env python3
"""The flags and variables that a release defines, as lines of `COMMAND: NAME`.

    flags.py BINARY [CHECKOUT]   prints them, for flags.txt; CHECKOUT has the scripts of that binary

A name counts only as a whole word, and only where it is defined. `--token-file` and a mention in a text do not keep `--token`.
"""

import functools
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parents[2]
SCRIPTS = ["build.sh", "install.sh"]
# Their arguments are those of other projects.
FOREIGN_COMMANDS = {"help", "kubectl", "crictl", "ctr"}


def names_in_help(text: str) -> set[str]:
    flags = re.findall(r"^(?:  -\w, | {2}| {6})(--[a-z][\w-]*)", text, re.MULTILINE)
    # A line may break at any space in these brackets.
    aliases = re.findall(r"--[\w-]+", " ".join(re.findall(r"\[alias(?:es)?:\s([^]]*)", text)))
    variables = re.findall(r"\[env:\s+(SKIFF_\w+)", text)
    # `skiff install` has a table of its variables.
    listed = re.findall(r"^  (SKIFF_\w+) ", text, re.MULTILINE)
    return {*flags, *aliases, *variables, *listed}


def names_in_script(text: str) -> set[str]:
    """The variables that the script's header lists and that its code reads."""
    listed = re.findall(r"^#   (SKIFF_\w+) ", text, re.MULTILINE)
    code = re.sub(r"^\s*#.*", "", text, flags=re.MULTILINE)
    return set(listed) & set(re.findall(r"\$\{?(SKIFF_\w+)", code))


@functools.cache
def help_of(binary: str, command: str) -> str:
    return subprocess.run([binary, *command.split(), "--help"], capture_output=True, text=True).stdout


def names_of(binary: str, checkout: Path, command: str) -> set[str]:
    if command in SCRIPTS:
        return names_in_script((checkout / command).read_text())
    return names_in_help(help_of(binary, command))


def commands_below(binary: str, parent: str) -> Iterator[str]:
    for section in re.findall(r"^[\w ]*[Cc]ommands:\n((?:  .*\n)+)", help_of(binary, parent), re.MULTILINE):
        for name in re.findall(r"^  ([a-z][\w-]*)", section, re.MULTILINE):
            if name not in FOREIGN_COMMANDS:
                command = f"{parent} {name}".strip()
                yield command
                yield from commands_below(binary, command)


def accepts_hidden_flag(binary: str, command: str, flag: str) -> bool:
    answer = subprocess.run([binary, *command.split(), flag, "--help"], capture_output=True, text=True)
    # A flag that takes a value fails here too, but with another message.
    return answer.returncode == 0 or "a value is required" in answer.stderr


def lost(binary: str, checkout: Path, released: list[str]) -> list[str]:
    """Those of the released lines that the binary and the scripts no longer accept."""
    missing = []
    for line in released:
        command, name = line.split(": ")
        if name in names_of(binary, checkout, command):
            continue
        if not name.startswith("--") or not accepts_hidden_flag(binary, command, name):
            missing.append(line)
    return missing


def main(binary: str, checkout: Path) -> None:
    commands = [*commands_below(binary, ""), *SCRIPTS]
    print("\n".join(sorted(f"{command}: {name}" for command in commands for name in names_of(binary, checkout, command))))


if __name__ == "__main__":
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    main(sys.argv[1], Path(sys.argv[2]) if sys.argv[2:] else CHECKOUT)
