#!/usr/bin/env python3
"""Reads the Go types below PodTemplateSpec, whose names are part of the pod-template-hash.

    tools/schemagen/template.py KUBERNETES_TREE > src/control_plane/controllers/shared/template_types.txt

The format is in src/control_plane/controllers/shared/hash.rs.
"""
import os, re, sys

API = "staging/src/k8s.io/api/core/v1"
MACHINERY = "staging/src/k8s.io/apimachinery/pkg"
# Packages by the name that other packages import them as; none is the package itself.
PACKAGES = {"": API + "/types.go", "metav1": MACHINERY + "/apis/meta/v1/types.go",
            "intstr": MACHINERY + "/util/intstr/intstr.go", "types": MACHINERY + "/types/uid.go"}
SHOWN = {"": "v1", "metav1": "v1"}
# Types that the hash prints in a way of their own.
OPAQUE = {"metav1.Time", "metav1.FieldsV1", "resource.Quantity"}
BASIC = {"string", "bool", "int", "int32", "int64", "byte", "float64"}


def parse(path):
    text = re.sub(r"//.*", "", open(os.path.join(sys.argv[1], path)).read())
    structs = {name: [line.strip() for line in body.split("\n") if "`" in line]
               for name, body in re.findall(r"^type (\w+) struct \{\n(.*?)^\}", text, flags=re.S | re.M)}
    return structs, dict(re.findall(r"^type (\w+) ([\w.\[\]]+)\s*$", text, flags=re.M))


parsed = {package: parse(path) for package, path in PACKAGES.items()}


def names(expression, package):
    """The named types in a Go type, as (package, name)."""
    for prefix, name in re.findall(r"(?:(\w+)\.)?([A-Za-z]\w*)", re.sub(r"\bmap\b", "", expression)):
        if name not in BASIC:
            yield prefix or package, name


def shown(expression, package):
    """A Go type as reflection prints it."""
    def full(match):
        prefix, name = match[1] or package, match[2]
        return match[0] if name in BASIC or name == "map" else f"{SHOWN.get(prefix, prefix)}.{name}"
    return re.sub(r"(?:(\w+)\.)?\b([A-Za-z]\w*)", full, expression)


seen = set()


def visit(package, name):
    if (package, name) in seen or f"{package}.{name}" in OPAQUE:
        return
    seen.add((package, name))
    structs, aliases = parsed[package]
    if name in aliases:
        print(f"{shown(name, package)} = {shown(aliases[name], package)}")
        found = [aliases[name]]
    else:
        print(shown(name, package))
        found = []
        for line in structs[name]:
            tag = re.search(r'json:"([^",]*)|$', line)[1]
            words = line.split("`")[0].split(None, 1)
            field, kind = words if len(words) == 2 else (words[0].rpartition(".")[2], words[0])
            print(f" {field} {tag or '-'} {shown(kind.strip(), package)}")
            found.append(kind)
    for kind in found:
        for inner in names(kind, package):
            visit(*inner)


visit("", "PodTemplateSpec")
