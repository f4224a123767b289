#!/usr/bin/env python3
"""links.py PAGE... - reports links between the repository's Markdown files that lead nowhere, and pages that docs/README.md lacks."""

import re
import sys
from collections import Counter
from pathlib import Path

INDEX = Path("docs/README.md")


def prose(page: Path) -> str:
    """The page with empty lines in place of its fenced blocks."""
    return re.sub(r"(?ms)^ *```.*?^ *```$", lambda block: "\n" * block[0].count("\n"), page.read_text())


def anchors(page: Path) -> set[str]:
    """The anchors that GitHub gives the headings. A repeated one gets a number."""
    headings = re.findall(r"(?m)^#+ (.*)", prose(page))
    texts = (re.sub(r"\]\([^)]*\)", "", heading) for heading in headings)
    counts = Counter(re.sub(r"[^\w -]", "", text.lower()).replace(" ", "-") for text in texts)
    return {f"{name}-{number}" if number else name for name, count in counts.items() for number in range(count)}


def links(page: Path) -> list[tuple[int, Path, str]]:
    """The line, file and anchor of each link that stays in the repository."""
    found = []
    for number, line in enumerate(prose(page).splitlines(), 1):
        for target in re.findall(r"\]\(([^)\s]+)\)", re.sub(r"`[^`]*`", "", line)):
            if not re.match(r"[a-z]+:", target):
                file, _, anchor = target.partition("#")
                found.append((number, page.parent / file if file else page, anchor))
    return found


def problems(pages: list[Path]) -> list[str]:
    found = []
    for page in pages:
        for number, file, anchor in links(page):
            if not file.exists():
                found.append(f"{page}:{number}: there is no {file}")
            elif anchor and file.suffix == ".md" and anchor not in anchors(file):
                found.append(f"{page}:{number}: {file} has no heading #{anchor}")

    listed = {INDEX} | {file for _, file, _ in links(INDEX)}
    manual = [page for page in pages if INDEX.parent in page.parents]
    found += [f"{INDEX} does not list {page}" for page in manual if page not in listed]
    return found


if __name__ == "__main__":
    sys.exit("\n".join(problems([Path(name) for name in sys.argv[1:]])) or None)
