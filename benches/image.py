#!/usr/bin/env python3
"""image.py ARCHIVE TAG [BUSYBOX ARCHITECTURE] - writes a test image made from a static busybox, by default the machine's."""

import hashlib
import io
import json
import platform
import shutil
import sys
import tarfile


def add(archive, name, data, mode=0o644):
    entry = tarfile.TarInfo(name)
    entry.size, entry.mode = len(data), mode
    archive.addfile(entry, io.BytesIO(data))


def main(path, tag, program=None, architecture=None):
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w") as archive:
        with open(program or shutil.which("busybox"), "rb") as busybox:
            add(archive, "bin/busybox", busybox.read(), 0o755)
        for applet in ("sh", "sleep", "httpd", "wget", "cat", "echo", "hostname"):
            link = tarfile.TarInfo(f"bin/{applet}")
            link.type, link.linkname = tarfile.SYMTYPE, "busybox"
            archive.addfile(link)
    digest = hashlib.sha256(layer.getvalue()).hexdigest()
    config = {
        "architecture": architecture or {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()],
        "os": "linux",
        "config": {"Env": ["PATH=/bin"], "Cmd": ["sleep", "1d"]},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}"]},
    }
    with tarfile.open(path, mode="w") as archive:
        add(archive, "config.json", json.dumps(config).encode())
        add(archive, "layer.tar", layer.getvalue())
        manifest = [{"Config": "config.json", "RepoTags": [tag], "Layers": ["layer.tar"]}]
        add(archive, "manifest.json", json.dumps(manifest).encode())


if __name__ == "__main__":
    main(*sys.argv[1:])
