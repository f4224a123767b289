"""Generates a program that uses everything the root crate exports, with one check on each line.

The program names skiff's items only by their paths in `skiff::`, so an item may move to another crate.
"""

import re
from collections.abc import Iterator
from dataclasses import replace
from itertools import combinations

from build import Json
from items import Key, Library
from syntax import Generics, Syntax, angled

PRELUDE = ['#![recursion_limit = "512"]', "fn any<T>() -> T { loop {} }", "fn is_send(_: impl Send) {}"]
UNSTABLE_TRAITS = {"Freeze", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin"}
FACADES = {"core": "std", "alloc": "std", "serde_core": "serde", "clap_builder": "clap"}
# The modules that `public_candidates` cannot derive.
PUBLIC_MODULES = {
    "ClientCertVerifier": "server::danger",
    "HandshakeSignatureValid": "client::danger",
    "WebPkiSupportedAlgorithms": "crypto",
}
TYPES = {"struct", "enum", "trait", "type_alias"}


def is_named(text: str) -> bool:
    return not re.search(r"(?<![\w'])_\b", text)


def public_candidates(key: Key) -> Iterator[str]:
    """Rustdoc gives the definition of a dependency's type, often in a private module. The public path omits some modules."""
    crate, *modules, name = key.path
    if name in PUBLIC_MODULES:
        modules = [PUBLIC_MODULES[name]]
    for length in range(len(modules), -1, -1):
        for kept in combinations(modules, length):
            yield "::".join([FACADES.get(crate, crate), *kept, name])


def as_pointer(closure: str) -> str:
    return re.sub(r"impl std::ops::Fn\w*", "fn", closure)


def field_name(field: Json) -> str:
    return "r#" * (field["name"] in {"enum", "type"}) + field["name"]


def fields_of(kind: Json | str) -> list[int]:
    if isinstance(kind, str):
        return []
    return kind["tuple"] if "tuple" in kind else (kind.get("plain") or kind["struct"])["fields"]


class Program:
    def __init__(self, library: Library) -> None:
        self.library = library
        self.exports = list(library.exports())
        self.names = {key: path for path, key in sorted(self.exports, key=lambda export: -len(export[0])) if key.is_own()}
        self.unnamed: set[Key] = set()
        self.reached: set[Key] = set()

        # A first pass collects the types of dependencies. The compiler then says which of their possible paths exist.
        self.lines()
        candidates = [(key, path) for key in self.unnamed if not key.is_own() for path in public_candidates(key)]
        while errors := library.build.errors([f"use {path} as _;" for _, path in candidates]):
            candidates = [candidate for index, candidate in enumerate(candidates) if index not in errors]
        self.names |= dict(reversed(candidates))

    def name_of(self, key: Key) -> str:
        if key not in self.names:
            self.unnamed.add(key)
        return self.names.get(key, "_" if key.is_own() else "::".join(key.path))

    def lines(self) -> list[str]:
        self.unnamed.clear()
        self.reached.clear()
        lines = list(PRELUDE)
        for path, key in self.exports:
            lines.append(f"use {path} as _;")
            if key.is_own() and key.kind != "variant":
                lines += [f"const _: () = {{ {check} }};" for check in self.item(path, key)]
        return lines

    def item(self, path: str, key: Key) -> Iterator[str]:
        crate, item = self.library.find(key)
        syntax = Syntax(crate, self.name_of)
        inner = item["inner"][key.kind]
        if key.kind not in TYPES:
            yield from self.value(syntax, Generics(), path, item)
            return

        generics = syntax.generics(inner["generics"])
        arguments = angled(generics.names())
        syntax = replace(syntax, self_type=path + arguments)
        if key.kind == "trait":
            yield from self.trait(syntax, generics, inner)
        elif key.kind == "type_alias" or path != self.names[key]:
            same = syntax.type(inner["type"]) if key.kind == "type_alias" else self.names[key] + arguments
            yield generics.function(f"let _: *mut {same} = value;", f"value: *mut {syntax.self_type}")
        else:
            yield from (self.struct if key.kind == "struct" else self.enum)(syntax, generics, path, item)
        if path == self.names[key]:
            yield from self.impls(syntax, inner.get("impls") or inner.get("implementations", []))

    def value(self, syntax: Syntax, generics: Generics, path: str, item: Json) -> Iterator[str]:
        match item["inner"]:
            case {"function": function}:
                yield from self.function(syntax, generics, path, function)
            case {"constant": constant} | {"assoc_const": constant}:
                yield generics.function(f"let _: {syntax.type(constant['type'])} = const {{ {path} }};")
            case {"static": static}:
                yield generics.function(f"let _: *const {syntax.type(static['type'])} = &raw const {path};")

    def struct(self, syntax: Syntax, generics: Generics, path: str, item: Json) -> Iterator[str]:
        kind = item["inner"]["struct"]["kind"]
        public = syntax.crate.public(fields_of(kind))
        if len(public) == len(fields_of(kind)) and "non_exhaustive" not in item["attrs"]:
            yield self.literal(syntax, generics, path, kind)
        for field in public:
            yield from self.field(syntax, generics, f"any::<{syntax.self_type}>()", field)

    def field(self, syntax: Syntax, generics: Generics, owner: str, field: Json) -> Iterator[str]:
        node = field["inner"]["struct_field"]
        # The parameter implies the bounds between the struct's lifetimes.
        inputs = f"_: &{syntax.self_type}" if generics.parameters else ""
        yield generics.function(f"let value = {owner}; let _: *const {syntax.type(node)} = &raw const value.{field_name(field)};", inputs)
        yield from self.reach(syntax, generics, f"{owner}.{field_name(field)}", node)

    def enum(self, syntax: Syntax, generics: Generics, path: str, item: Json) -> Iterator[str]:
        variants = syntax.crate.items(item["inner"]["enum"]["variants"])
        arms = [f"{path}::{variant['name']} {{ .. }} => ()," for variant in variants]
        if "non_exhaustive" in item["attrs"]:
            arms.append("_ => (),")
        yield generics.function(f"match value {{ {' '.join(arms)} }}", f"value: {syntax.self_type}")
        for variant in variants:
            yield self.literal(syntax, generics, f"{path}::{variant['name']}", variant["inner"]["variant"]["kind"])

    def literal(self, syntax: Syntax, generics: Generics, path: str, kind: Json | str) -> str:
        items = syntax.crate.items(fields_of(kind))
        values = {field_name(field): f"any::<{syntax.type(field['inner']['struct_field'])}>()" for field in items}
        if isinstance(kind, str):
            fields = ""
        elif "tuple" in kind:
            fields = f"({', '.join(values.values())})"
        else:
            fields = " { " + ", ".join(f"{name}: {value}" for name, value in values.items()) + " }"
        return generics.function(path + fields, output=syntax.self_type)

    def reach(self, syntax: Syntax, generics: Generics, expression: str, node: Json) -> Iterator[str]:
        """A struct without a path has no literal, but programs use its fields and methods through `expression`."""
        hidden: dict[Key, str] = {}

        def name_or_parameter(key: Key) -> str:
            return hidden.setdefault(key, f"T{len(hidden)}") if key.is_own() and key not in self.names else self.name_of(key)

        shape = replace(syntax, name_of=name_or_parameter).type(node)
        if generics.parameters or re.search(r"dyn T\d|T\d<", shape):
            return
        for key, parameter in hidden.items():
            if key.kind != "struct" or key in self.reached:
                continue
            self.reached.add(key)
            crate, item = self.library.find(key)
            inner = Syntax(crate, self.name_of, "_")
            owner = f"({{ fn part{angled(hidden.values())}(_: &{shape}) -> {parameter} {{ any() }} part(&{expression}) }})"
            for field in crate.public(fields_of(item["inner"]["struct"]["kind"])):
                yield from self.field(inner, generics, owner, field)
            for block in crate.items(item["inner"]["struct"]["impls"]):
                for member in crate.public(block["inner"]["impl"]["items"]):
                    yield from self.hidden_method(inner, owner, member)

    def hidden_method(self, syntax: Syntax, owner: str, member: Json) -> Iterator[str]:
        match member["inner"]:
            case {"function": {"sig": {"inputs": [["self", _], *inputs], "output": output}, "generics": {"params": []}, "header": header}}:
                arguments = ", ".join(f"any::<{syntax.type(node)}>()" for _, node in inputs)
                result = syntax.type(output) if output else "()"
                call = f"{owner}.{member['name']}({arguments}){'.await' * header['is_async']}"
                yield "async " + Generics().function(f"let _: {'_' if '(impl ' in result else result} = {call};")

    def function(self, syntax: Syntax, outer: Generics, path: str, function: Json) -> Iterator[str]:
        own = syntax.generics(function["generics"])
        generics = outer + own
        nodes = [node for _, node in function["sig"]["inputs"]]
        inputs = [syntax.type(node) for node in nodes]
        result = function["sig"]["output"] or {"tuple": []}
        output = syntax.type(result)
        is_async = function["header"]["is_async"]
        if own.types():
            path += "::" + angled(own.types())

        # A free function has no rule that gives the result the lifetime of `&self`.
        match function["sig"]["inputs"]:
            case [["self", {"borrowed_ref": {"lifetime": None}}], *_]:
                generics += Generics(("'this",))
                inputs[0] = "&'this " + inputs[0].removeprefix("&")
                output = replace(syntax, elided="'this").type(result)

        parameters = ", ".join(f"a{index}: {text}" for index, text in enumerate(inputs) if is_named(text))
        arguments = [f"a{index}" if is_named(text) else f"any::<{as_pointer(text)}>()" for index, text in enumerate(inputs)]
        call = f"{path}({', '.join(arguments)})"
        pointer = f"fn({', '.join(inputs)}) -> {output}"
        qualifier = "async " * is_async
        awaited = call + ".await" * is_async

        # A pointer is the strictest check, because it allows no coercion of arguments.
        if not is_async and "(impl " not in pointer and is_named(pointer):
            yield generics.function(f"let _: {pointer} = {path};", parameters)
        elif is_named(pointer):
            yield qualifier + generics.function(awaited, parameters, output)
        else:
            yield qualifier + generics.function(f"let _: {'_' if '(impl ' in output else syntax.type(result)} = {awaited};", parameters)

        if function["header"]["is_const"]:
            yield "const " + generics.function(f"std::mem::forget({call});", parameters)
        if is_async or "(impl " in output:
            yield generics.function(f"is_send({call});", parameters)
        elif "(impl " not in pointer:
            yield from self.reach(syntax, outer + own, f"{path}({', '.join('any()' for _ in inputs)})", result)

    def impls(self, syntax: Syntax, numbers: list[int]) -> Iterator[str]:
        bounds: dict[tuple[Generics, str], list[str]] = {}
        for block in (item["inner"]["impl"] for item in syntax.crate.items(numbers)):
            if block["blanket_impl"] or block["is_negative"]:
                continue
            header = replace(syntax, elided="'outer")
            target = header.type(block["for"])
            inner = replace(syntax, self_type=target)
            generics = inner.generics(block["generics"])
            if "'outer" in target + (header.path(block["trait"]) if block["trait"] else ""):
                generics += Generics(("'outer",), tuple(f"{name}: 'outer" for name in generics.types()))

            if not block["trait"]:
                alias = ""
                if not is_named(generics.where()):
                    alias = self.implementor(syntax, block["generics"]["params"][0])
                    generics = Generics()
                for member in syntax.crate.public(block["items"]):
                    yield from (alias + check for check in self.value(inner, generics, f"<{target}>::{member['name']}", member))
            elif syntax.crate.keys[block["trait"]["id"]].path[-1] not in UNSTABLE_TRAITS:
                members = [member for member in syntax.crate.items(block["items"]) if "assoc_type" in member["inner"]]
                types = [f"{member['name']} = {inner.type(member['inner']['assoc_type']['type'])}" for member in members]
                bound = replace(header, self_type=target).path(block["trait"], filter(is_named, types))
                if is_named(f"{target}: {bound}{generics.where()}"):
                    bounds.setdefault((generics, target), []).append(bound)

        for (generics, target), traits in bounds.items():
            required = generics + Generics(("This",), (f"This: ?Sized + {' + '.join(sorted(traits))}",))
            call = f"implements::{angled([*generics.types(), target])}();"
            yield generics.function(f"{required.function('', name='implements')} {call}", f"_: &{target}")

    def implementor(self, syntax: Syntax, parameter: Json) -> str:
        """An alias that replaces a type parameter whose trait has no path."""
        bound = parameter["kind"]["type"]["bounds"][0]["trait_bound"]["trait"]
        crate, trait = self.library.find(syntax.crate.keys[bound["id"]])
        block = crate.items(trait["inner"]["trait"]["implementations"])[0]["inner"]["impl"]
        return f"type {parameter['name']} = {Syntax(crate, self.name_of).type(block['for'])}; "

    def trait(self, syntax: Syntax, generics: Generics, trait: Json) -> Iterator[str]:
        name = syntax.self_type
        members = syntax.crate.items(trait["items"])
        caller = generics + Generics(("This",), (f"This: {name}",))
        for member in members:
            yield from self.value(replace(syntax, self_type="This"), caller, f"<This as {name}>::{member['name']}", member)
        if trait["is_dyn_compatible"] and not any("assoc_type" in member["inner"] for member in members):
            yield generics.function("", f"_: &dyn {name}")

        # Such a trait is an alias for its bounds, with a blanket implementation.
        if not members and any("generic" in block["inner"]["impl"]["for"] for block in syntax.crate.items(trait["implementations"])):
            return

        # An implementation with only the required members stops compiling when the trait requires more.
        syntax = replace(syntax, self_type="Self")
        required = []
        for member in members:
            match member["inner"]:
                case {"function": {"has_body": False, "sig": signature} as function}:
                    inputs = ", ".join(f"{'self' if label == 'self' else '_'}: {syntax.type(node)}" for label, node in signature["inputs"])
                    output = syntax.type(signature["output"] or {"tuple": []})
                    body = "async { any() }" if re.match(r"\(impl \S*Future", output) else "any()"
                    method = syntax.generics(function["generics"]).function(body, inputs, output, member["name"])
                    required.append("async " * function["header"]["is_async"] + method)
                case {"assoc_const": {"value": None, "type": node}}:
                    required.append(f"const {member['name']}: {syntax.type(node)} = panic!();")
                case {"assoc_type": {"bounds": bounds}}:
                    generics += Generics((member["name"],), (f"{member['name']}: {syntax.bounds(bounds)}",))
                    required.append(f"type {member['name']} = {member['name']};")
        generics += Generics(("This",), (f"Self: {syntax.bounds(trait['bounds'])}",))
        target = f"Own<({', '.join(generics.types())},)>"
        yield f"struct Own<T>(T); impl{generics.declared()} {name} for {target}{generics.where()} {{ {' '.join(required)} }}"
