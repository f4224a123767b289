#!/usr/bin/env python3
"""report.py PROFILES TARGET - prints the functions that never ran, and for each crate how many functions and lines did.

PROFILES is the folder that instrumented programs have counted in, and TARGET the folder in which Cargo has built them.
The counts of all lines stay in TARGET/lcov.info, for genhtml or an editor.
"""

import os
import re
import shutil
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path

SOURCES = Path(__file__).resolve().parents[2] / "src"
# Tests and their helpers are not shipped. The simulator is a test too.
TEST_FILE = re.compile(r"(^|/)(tests?|testing|test_\w+|\w+_tests)(/|\.rs$)|^(control_plane/sim|bin)/")
TEST_MODULE = re.compile(r"^#\[cfg\(test\)\]\n(?:#\[[^\n]*\n)*(?:pub(?:\(\w+\))? )?mod \w+ \{\n.*?^\}", re.MULTILINE | re.DOTALL)
# LLVM also lists closures and async blocks. They count as lines of their function.
FUNCTION = re.compile(r"^\s*(?:(?:pub(?:\([^)]*\))?|const|async|unsafe|extern \"C\") )*fn (\w+)")


@dataclass
class Counts:
    """Whether each line, and the function that starts at a line, has run in any program."""

    lines: dict[int, bool] = field(default_factory=lambda: defaultdict(bool))
    functions: dict[int, bool] = field(default_factory=lambda: defaultdict(bool))


@dataclass
class Crate:
    lines: int = 0
    lines_run: int = 0
    functions: int = 0
    never_run: list[str] = field(default_factory=list)


def parse(lcov: Iterable[str]) -> dict[Path, Counts]:
    files: dict[Path, Counts] = defaultdict(Counts)
    counts = Counts()
    # A generic function has one symbol for each instance.
    line_of_symbol: dict[str, int] = {}

    for record in lcov:
        tag, _, value = record.rstrip().partition(":")
        first, _, second = value.partition(",")
        if tag == "SF":
            counts = files[Path(os.path.normpath(value))]
        elif tag == "FN":
            line_of_symbol[second] = int(first)
        elif tag == "FNDA":
            counts.functions[line_of_symbol[second]] |= first != "0"
        elif tag == "DA":
            counts.lines[int(first)] |= second != "0"
    return files


def lines_of_tests(text: str) -> set[int]:
    spans = ((text.count("\n", 0, module.start()), text.count("\n", 0, module.end())) for module in TEST_MODULE.finditer(text))
    return {line + 1 for first, last in spans for line in range(first, last + 1)}


def add_file(crate: Crate, name: str, text: str, counts: Counts) -> None:
    of_tests = lines_of_tests(text)
    source = text.splitlines()

    shipped = [has_run for line, has_run in counts.lines.items() if line not in of_tests]
    crate.lines += len(shipped)
    crate.lines_run += sum(shipped)

    for line, has_run in sorted(counts.functions.items()):
        function = FUNCTION.match(source[line - 1])
        if function and line not in of_tests:
            crate.functions += 1
            if not has_run:
                crate.never_run.append(f"src/{name}:{line}: {function[1]}")


def crate_of(name: str) -> str:
    """The folder of a crate is in the folder of its group. The rest belongs to the root crate."""
    folder = Path(*Path(name).parts[:2])
    return folder.name if (SOURCES / folder / "Cargo.toml").is_file() else "cmd"


def by_crate(files: dict[Path, Counts]) -> dict[str, Crate]:
    crates: dict[str, Crate] = defaultdict(Crate)
    for path, counts in sorted(files.items()):
        name = str(path.relative_to(SOURCES))
        if not TEST_FILE.search(name):
            add_file(crates[crate_of(name)], name, path.read_text(), counts)
    return crates


def llvm_tool(name: str) -> str:
    """The formats change with LLVM's version, so only the tools of the compiler's version will do."""
    compiler = subprocess.check_output(["rustc", "--version", "--verbose"], text=True)
    version = re.findall(r"LLVM version: (\d+)", compiler)[0]
    return shutil.which(f"{name}-{version}") or sys.exit(f"{name}-{version} is missing: install Debian's llvm-{version}")


def export(profiles: Path, target: Path) -> Path:
    merged = target / "merged.profdata"
    lcov = target / "lcov.info"
    subprocess.run([llvm_tool("llvm-profdata"), "merge", "--sparse", "--output", merged, *profiles.glob("*.profraw")], check=True)

    built = [*target.glob("debug/build/skiff*/*/out/*"), *target.glob("shim/debug/build/skiff*/*/out/*")]
    programs = [f"--object={path}" for path in built if path.is_file() and not path.suffix and b"__llvm_covmap" in section_names(path)]
    with lcov.open("w") as output:
        command = [llvm_tool("llvm-cov"), "export", "--format=lcov", "--skip-branches", f"--instr-profile={merged}"]
        subprocess.run([*command, *programs, "--sources", SOURCES], stdout=output, check=True)
    return lcov


def section_names(program: Path) -> bytes:
    return subprocess.check_output(["readelf", "--sections", "--wide", program])


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    with export(Path(sys.argv[1]), Path(sys.argv[2])).open() as lcov:
        crates = by_crate(parse(lcov))
    if not any(crate.lines_run for crate in crates.values()):
        sys.exit("nothing was counted")

    print("Functions that never ran:")
    for crate in crates.values():
        for function in crate.never_run:
            print(f"  {function}")

    print(f"\n{'crate':<16}{'functions':>10}{'never ran':>11}{'lines':>8}{'ran':>8}")
    for name, crate in sorted(crates.items()):
        print(f"{name:<16}{crate.functions:>10}{len(crate.never_run):>11}{crate.lines:>8}{crate.lines_run / max(crate.lines, 1):>8.1%}")


if __name__ == "__main__":
    main()
