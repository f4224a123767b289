#!/usr/bin/env python3
"""Memory and CPU with all CustomResourceDefinitions of the published manifests.

    SKIFF_BINARY=… target/client/bin/python3 benches/crds.py ARCHIVE
"""

import json
import os
import pathlib
import sys
import tarfile
import time

sys.path.insert(0, str(pathlib.Path(__file__).parent.parent / "tests/api/clients"))
import manifests
import server

SAMPLES = 20


def memory_mb(proc, field):
    return int((proc / "status").read_text().split(f"{field}:")[1].split()[0]) * 1024 // 1_000_000


def cpu_ms(proc):
    return sum(map(int, (proc / "stat").read_text().split()[13:15])) * 1000 / os.sysconf("SC_CLK_TCK")


def cpu_ms_per_definition(api, proc, group):
    before = cpu_ms(proc)
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object"}}}
    for n in range(SAMPLES):
        tree = {
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": f"k{n}s.{group}"},
            "spec": {"group": group, "scope": "Cluster", "names": {"plural": f"k{n}s", "kind": f"K{n}"}, "versions": [version]},
        }
        assert not manifests.Document(json.dumps(tree), tree).create(api)
    return (cpu_ms(proc) - before) / SAMPLES


with server.running("--disable", manifests.DISABLED) as process, tarfile.open(sys.argv[1]) as members:
    api, proc, names = manifests.Api(), pathlib.Path(f"/proc/{process.pid}"), set()
    print(f"one more definition, in a new cluster: {cpu_ms_per_definition(api, proc, 'a.test')} ms of CPU")
    for member in (member for member in members if member.name.endswith(".yaml")):
        for document in manifests.read(members.extractfile(member).read().decode()):
            if document.kind == "CustomResourceDefinition" and document.name not in names:
                assert not document.create(api)
                names.add(document.name)
    time.sleep(10)
    print(f"one more, after {len(names)} published ones: {cpu_ms_per_definition(api, proc, 'b.test')} ms of CPU")
    print(f"RSS: {memory_mb(proc, 'VmRSS')} MB")
    (proc / "clear_refs").write_text("5")  # resets the peak
    for path in ["/openapi/v2"] + [f"/openapi/v3/{path}" for path in api.get("/openapi/v3")["paths"]]:
        assert api.get(path), path
    print(f"peak RSS while all OpenAPI documents are read: {memory_mb(proc, 'VmHWM')} MB")
