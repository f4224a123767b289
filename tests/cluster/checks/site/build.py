"""Writes an image archive to standard output, with three layers: busybox, a filler that depends only on its size, and the file /build."""

import argparse
import hashlib
import io
import json
import platform
import random
import shutil
import subprocess
import sys
import tarfile

OCI = "application/vnd.oci.image."


def tar_of(files: dict[str, bytes], links: list[str]) -> bytes:
    content = io.BytesIO()
    with tarfile.open(fileobj=content, mode="w") as tar:
        add(tar, files)
        for link in links:
            info = tarfile.TarInfo(f"bin/{link}")
            info.type, info.linkname = tarfile.SYMTYPE, "busybox"
            tar.addfile(info)
    return content.getvalue()


def add(tar: tarfile.TarFile, files: dict[str, bytes]) -> None:
    for name, data in files.items():
        info = tarfile.TarInfo(name)
        info.size, info.mode = len(data), 0o755
        tar.addfile(info, io.BytesIO(data))


def noise(seed: str, mib: int) -> bytes:
    generator = random.Random(seed)
    return b"".join(generator.randbytes(1 << 20) for _ in range(mib))


def digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


def describe(kind: str, data: bytes) -> dict[str, object]:
    return {"mediaType": OCI + kind, "digest": f"sha256:{digest(data)}", "size": len(data)}


def oci_layout(name: str, config: bytes, layers: list[bytes]) -> dict[str, bytes]:
    """Docker writes this since version 25."""
    parts = {"config": describe("config.v1+json", config), "layers": [describe("layer.v1.tar", layer) for layer in layers]}
    manifest = json.dumps({"schemaVersion": 2, "mediaType": OCI + "manifest.v1+json", **parts}).encode()
    named = {**describe("manifest.v1+json", manifest), "annotations": {"io.containerd.image.name": name}}
    files = {f"blobs/sha256/{digest(blob)}": blob for blob in [*layers, config, manifest]}
    index = json.dumps({"schemaVersion": 2, "manifests": [named]}).encode()
    return {**files, "index.json": index, "oci-layout": b'{"imageLayoutVersion": "1.0.0"}'}


def legacy_layout(name: str, config: bytes, layers: list[bytes]) -> dict[str, bytes]:
    files = {f"{number}/layer.tar": layer for number, layer in enumerate(layers)}
    manifest = json.dumps([{"Config": "config.json", "RepoTags": [name], "Layers": list(files)}]).encode()
    return {**files, "config.json": config, "manifest.json": manifest}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("name")
    parser.add_argument("text", help="the content of /build")
    parser.add_argument("--filler-mib", type=int, default=1)
    parser.add_argument("--architecture", default={"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()])
    parser.add_argument("--legacy", action="store_true", help="the format of Docker before version 25")
    options = parser.parse_args()

    busybox = shutil.which("busybox") or sys.exit("no busybox")
    applets = sorted(set(subprocess.check_output([busybox, "--list"], text=True).split()) - {"busybox"})
    with open(busybox, "rb") as program:
        base = tar_of({"bin/busybox": program.read()}, applets)
    last = {"build": f"{options.text}\n".encode(), "program": noise(options.text, 1)}
    layers = [base, tar_of({"filler": noise("filler", options.filler_mib)}, []), tar_of(last, [])]

    rootfs = {"type": "layers", "diff_ids": [f"sha256:{digest(layer)}" for layer in layers]}
    config = json.dumps({"architecture": options.architecture, "os": "linux", "config": {"Env": ["PATH=/bin"]}, "rootfs": rootfs})
    with tarfile.open(fileobj=sys.stdout.buffer, mode="w|") as tar:
        add(tar, (legacy_layout if options.legacy else oci_layout)(options.name, config.encode(), layers))


if __name__ == "__main__":
    main()
