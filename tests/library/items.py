"""Finds the items that the root crate exports, across the rustdoc JSON of several crates."""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from build import Build, Json


class Key(NamedTuple):
    """Where an item is defined. Rustdoc's IDs hold only within one crate."""

    path: tuple[str, ...]
    kind: str

    def is_own(self) -> bool:
        return self.path[0].startswith("skiff")

    def namespace(self) -> str:
        return {"function": "value", "constant": "value", "static": "value", "macro": "macro"}.get(self.kind, "type")


class Crate:
    def __init__(self, document: Json) -> None:
        self.index = document["index"]
        self.keys = {int(number): Key(tuple(entry["path"]), entry["kind"]) for number, entry in document["paths"].items()}
        self.defined = {key: self.index[str(number)] for number, key in self.keys.items() if str(number) in self.index}

    def items(self, numbers: Iterable[int]) -> list[Json]:
        return [self.index[str(number)] for number in numbers]

    def public(self, numbers: Iterable[int]) -> list[Json]:
        return [item for item in self.items(numbers) if item["visibility"] == "public"]


ROOT = Key(("skiff",), "module")


class Library:
    """Documents each crate when it is first needed."""

    def __init__(self, build: Build) -> None:
        self.build = build
        self.crates: dict[str, Crate] = {}

    def find(self, key: Key) -> tuple[Crate, Json]:
        name = key.path[0]
        if name not in self.crates:
            self.crates[name] = Crate(self.build.document(name))
        return self.crates[name], self.crates[name].defined[key]

    def members(self, module: Key) -> dict[tuple[str, str], Key]:
        """The public items of a module, by name and namespace."""
        crate, definition = self.find(module)
        named = {}
        globbed: dict[tuple[str, str], Key] = {}
        for item in crate.public(definition["inner"]["module"]["items"]):
            target = item["inner"].get("use", item)
            key = crate.keys[target["id"]]
            if target.get("is_glob"):
                globbed |= self.members(key)
            else:
                named[target["name"], key.namespace()] = key
        return globbed | named

    def exports(self, module: Key = ROOT, prefix: str = "skiff") -> Iterator[tuple[str, Key]]:
        for (name, _), key in sorted(self.members(module).items()):
            yield f"{prefix}::{name}", key
            if key.kind == "module" and key.is_own():
                yield from self.exports(key, f"{prefix}::{name}")
