"""Writes the types, bounds and generics of rustdoc's JSON as Rust."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace

from build import Json
from items import Crate, Key


def angled(parts: Iterable[str]) -> str:
    text = ", ".join(parts)
    return f"<{text}>" if text else ""


@dataclass(frozen=True)
class Generics:
    """Parameters, and all their bounds as predicates."""

    parameters: tuple[str, ...] = ()
    predicates: tuple[str, ...] = ()

    def __add__(self, other: "Generics") -> "Generics":
        return Generics(self.parameters + other.parameters, self.predicates + other.predicates)

    def declared(self) -> str:
        return angled(sorted(self.parameters, key=lambda parameter: not parameter.startswith("'")))

    def names(self) -> list[str]:
        return [parameter.removeprefix("const ").split(":")[0] for parameter in self.parameters]

    def types(self) -> list[str]:
        return [name for name in self.names() if not name.startswith("'")]

    def where(self) -> str:
        return " where " + ", ".join(self.predicates) if self.predicates else ""

    def function(self, body: str, inputs: str = "", output: str = "", name: str = "check") -> str:
        return f"fn {name}{self.declared()}({inputs}){output and ' -> ' + output}{self.where()} {{ {body} }}"


@dataclass(frozen=True)
class Syntax:
    crate: Crate
    # Gives "_" for an item that a program cannot name.
    name_of: Callable[[Key], str]
    self_type: str = "Self"
    # Stands for elided lifetimes.
    elided: str = "'_"

    def type(self, node: Json) -> str:
        match node:
            case {"resolved_path": path}:
                return self.path(path)
            case {"generic": "Self"}:
                return self.self_type
            case {"primitive": "never"}:
                return "!"
            case {"generic": name} | {"primitive": name}:
                return name
            case {"tuple": parts}:
                return "(" + " ".join(self.type(part) + "," for part in parts) + ")"
            case {"slice": element}:
                return f"[{self.type(element)}]"
            case {"array": array}:
                return f"[{self.type(array['type'])}; {array['len']}]"
            case {"borrowed_ref": to}:
                return f"&{self.lifetime(to['lifetime'])} {'mut ' * to['is_mutable']}{self.type(to['type'])}".replace("&'_ ", "&")
            case {"impl_trait": bounds}:
                return f"(impl {self.bounds(bounds)})"
            case {"dyn_trait": {"traits": traits, "lifetime": lifetime}}:
                bounds = [self.binder(bound) + self.path(bound["trait"]) for bound in traits]
                return "_" if "_" in bounds else f"(dyn {' + '.join(bounds + ([self.lifetime(lifetime)] if lifetime else []))})"
            case {"function_pointer": pointer}:
                return self.binder(pointer) + "fn" + self.call([part for _, part in pointer["sig"]["inputs"]], pointer["sig"]["output"])
            case {"qualified_path": {"self_type": {"generic": owner}, "trait": {"args": None}} as path} if owner != "Self":
                return f"{owner}::{path['name']}{angled(self.arguments(path))}"
            case {"qualified_path": path}:
                return f"<{self.type(path['self_type'])} as {self.path(path['trait'])}>::{path['name']}{angled(self.arguments(path))}"
        raise ValueError(f"unknown type {node}")

    def lifetime(self, name: str | None) -> str:
        return self.elided if name is None or name == "'_" else name

    def binder(self, node: Json) -> str:
        lifetimes = angled(parameter["name"] for parameter in node["generic_params"])
        return lifetimes and f"for{lifetimes} "

    def call(self, inputs: list[Json], output: Json | None) -> str:
        inner = replace(self, elided="'_")
        return f"({', '.join(map(inner.type, inputs))})" + (f" -> {inner.type(output)}" if output else "")

    def path(self, node: Json, constraints: Iterable[str] = ()) -> str:
        name = self.name_of(self.crate.keys[node["id"]])
        if call := (node["args"] or {}).get("parenthesized"):
            return name + self.call(call["inputs"], call["output"])
        return name if name == "_" else name + angled([*self.arguments(node), *constraints])

    def arguments(self, node: Json) -> Iterable[str]:
        if not node["args"]:
            return
        for argument in node["args"]["angle_bracketed"]["args"]:
            if "lifetime" in argument:
                yield self.lifetime(argument["lifetime"])
            else:
                yield self.type(argument["type"]) if "type" in argument else argument["const"]["expr"]
        for constraint in node["args"]["angle_bracketed"]["constraints"]:
            if equality := constraint["binding"].get("equality"):
                yield f"{constraint['name']} = {self.type(equality['type'])}"
            else:
                yield f"{constraint['name']}: {self.bounds(constraint['binding']['constraint'])}"

    def bounds(self, nodes: list[Json]) -> str:
        return " + ".join(map(self.bound, nodes))

    def bound(self, node: Json) -> str:
        if bound := node.get("trait_bound"):
            return self.binder(bound) + "?" * (bound["modifier"] == "maybe") + self.path(bound["trait"])
        if "use" in node:
            return f"use<{', '.join(part.get('param') or self.lifetime(part['lifetime']) for part in node['use'])}>"
        return self.lifetime(node["outlives"])

    def generics(self, node: Json) -> Generics:
        parameters = []
        predicates = []
        for parameter in node["params"]:
            name = parameter["name"]
            match parameter["kind"]:
                case {"lifetime": {"outlives": others}}:
                    parameters.append(name)
                    predicates += [f"{name}: {other}" for other in others]
                case {"type": {"is_synthetic": False, "bounds": bounds}}:
                    parameters.append(name)
                    predicates += [f"{name}: {self.bound(bound)}" for bound in bounds]
                case {"const": constant}:
                    parameters.append(f"const {name}: {self.type(constant['type'])}")

        for predicate in node["where_predicates"]:
            match predicate:
                case {"bound_predicate": bound}:
                    predicates.append(f"{self.binder(bound)}{self.type(bound['type'])}: {self.bounds(bound['bounds'])}")
                case {"lifetime_predicate": bound}:
                    predicates.append(f"{bound['lifetime']}: {' + '.join(bound['outlives'])}")
        return Generics(tuple(parameters), tuple(predicates))
