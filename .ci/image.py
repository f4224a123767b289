"""Writes skiff's container image: one archive that is an OCI layout and that `docker load` reads.

It has one layer: skiff, and from a root file system containerd, runc, nft and BusyBox with their libraries, CA
certificates and licences. The same input and SOURCE_DATE_EPOCH give the same bytes.
"""

import argparse
import gzip
import hashlib
import io
import json
import os
import re
import subprocess
import sys
import tarfile
from collections.abc import Sequence
from datetime import datetime, timezone
from pathlib import Path, PurePosixPath
from typing import Any

PROGRAMS = ["containerd", "containerd-shim-runc-v2", "runc", "nft", "busybox"]
# BusyBox cannot be asked for its list when it is built for another architecture.
APPLETS = "cat cp df du env grep ip kill ls mkdir modprobe mount ps rm sh sleep tail tar umount vi wget".split()
PLATFORMS = {
    "x86_64": ("x86_64-linux-gnu", {"architecture": "amd64"}),
    "aarch64": ("aarch64-linux-gnu", {"architecture": "arm64"}),
    "armv7": ("arm-linux-gnueabihf", {"architecture": "arm", "variant": "v7"}),
}
LICENSES = ["doc/*/copyright", "common-licenses/*", "licenses/*/*"]
CONTAINER = {
    "Entrypoint": ["/bin/entrypoint"],
    "Cmd": ["server"],
    "Env": ["PATH=/bin", "KUBECONFIG=/etc/skiff/skiff.yaml"],
    "ExposedPorts": {"6443/tcp": {}},
    # containerd's overlay file systems cannot lie on the container's own.
    "Volumes": {"/var/lib/skiff": {}},
}
EPOCH = int(os.environ.get("SOURCE_DATE_EPOCH", "0"))


class Archive:
    """The entries of a tar file, by path."""

    def __init__(self) -> None:
        self.entries: dict[str, tuple[tarfile.TarInfo, bytes]] = {}

    def add(self, path: str, content: bytes = b"", mode: int = 0o644, kind: bytes = tarfile.REGTYPE) -> tarfile.TarInfo:
        parent = str(PurePosixPath(path).parent)
        if parent != "." and parent not in self.entries:
            self.directory(parent)

        entry = tarfile.TarInfo(path)
        entry.type = kind
        entry.mode = mode
        entry.size = len(content)
        entry.mtime = EPOCH
        self.entries[path] = (entry, content)
        return entry

    def directory(self, path: str, mode: int = 0o755) -> None:
        self.add(path, mode=mode, kind=tarfile.DIRTYPE)

    def link(self, path: str, target: str) -> None:
        self.add(path, mode=0o777, kind=tarfile.SYMTYPE).linkname = target

    def blob(self, media_type: str, content: bytes) -> dict[str, Any]:
        """Adds a blob of an OCI layout, and returns its descriptor."""
        descriptor = {"mediaType": f"application/vnd.oci.image.{media_type}", "digest": digest(content), "size": len(content)}
        self.add(path_of(descriptor), content)
        return descriptor

    def encode(self, last: Sequence[str] = ()) -> bytes:
        """Sorts the entries by path, except those in `last`."""
        encoded = io.BytesIO()
        with tarfile.open(fileobj=encoded, mode="w") as tar:
            for path in [*sorted(self.entries.keys() - last), *(path for path in last if path in self.entries)]:
                entry, content = self.entries[path]
                tar.addfile(entry, io.BytesIO(content))
        return encoded.getvalue()


class Root:
    """The root file system that programs and libraries come from."""

    def __init__(self, path: Path, triplet: str) -> None:
        self.path = path
        self.triplet = triplet

    def find(self, name: str) -> Path | None:
        for prefix in ("usr/local", "usr", "."):
            for directory in ("bin", "sbin", f"lib/{self.triplet}", "lib", "lib64"):
                if (file := self.path / prefix / directory / name).is_file():
                    return file
        return None

    def locate(self, name: str) -> Path:
        return self.find(name) or sys.exit(f"{self.path} does not contain {name}")

    def copy_with_libraries(self, file: Path, path: str, layer: Archive) -> None:
        if path in layer.entries:
            return
        layer.add(path, file.read_bytes(), 0o755)

        # readelf fails for a script, which needs no libraries.
        headers = subprocess.run(["readelf", "-ld", file], capture_output=True, text=True, env={**os.environ, "LC_ALL": "C"}).stdout
        for loader in re.findall(r"interpreter: /(.*)\]", headers):
            self.copy_with_libraries(self.locate(PurePosixPath(loader).name), loader, layer)
        for library in re.findall(r"\(NEEDED\).*\[(.*)\]", headers):
            self.copy_with_libraries(self.locate(library), f"lib/{self.triplet}/{library}", layer)

    def certificate_files(self) -> list[Path]:
        # A root that was only unpacked has no bundle: a package's script writes that.
        return sorted(self.path.glob("usr/share/ca-certificates/mozilla/*.crt"))

    def certificates(self) -> bytes:
        files = self.certificate_files()
        if not files:
            sys.exit(f"{self.path} has no CA certificates, without which no image can be pulled: add the package ca-certificates")
        return b"\n".join(file.read_bytes() for file in files)


def digest(content: bytes) -> str:
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


def path_of(descriptor: dict[str, Any]) -> str:
    return f"blobs/{descriptor['digest'].replace(':', '/')}"


def to_json(value: Any) -> bytes:
    return json.dumps(value, sort_keys=True, separators=(",", ":")).encode()


def make_layer(binary: Path, root: Root, licenses: Path | None) -> bytes:
    layer = Archive()
    layer.add("bin/entrypoint", Path(__file__).with_name("entrypoint.sh").read_bytes(), 0o755)
    root.copy_with_libraries(binary, "bin/skiff", layer)
    for program in PROGRAMS:
        root.copy_with_libraries(root.locate(program), f"bin/{program}", layer)
    for applet in APPLETS:
        layer.link(f"bin/{applet}", "busybox")
    for tool in ("kubectl", "crictl", "ctr"):
        layer.link(f"bin/{tool}", "skiff")

    layer.add("etc/passwd", b"root:x:0:0:root:/root:/bin/sh\n")
    layer.add("etc/group", b"root:x:0:\n")
    layer.add("etc/ssl/certs/ca-certificates.crt", root.certificates())
    for directory in ("root", "run", "var/lib/skiff", "var/log"):
        layer.directory(directory)
    layer.directory("tmp", 0o1777)
    layer.link("var/run", "../run")

    shared = root.path / "usr/share"
    for file in (file for pattern in LICENSES for file in shared.glob(pattern) if file.is_file()):
        layer.add(f"usr/share/{file.relative_to(shared)}", file.read_bytes())
    if licenses:
        layer.add("usr/share/doc/skiff/licenses.txt", licenses.read_bytes())
    return layer.encode()


def make_image(layer: bytes, platform: dict[str, str], tag: str) -> bytes:
    image = Archive()
    created = datetime.fromtimestamp(EPOCH, timezone.utc).strftime("%Y-%m-%dT%H:%M:%SZ")
    settings = {**platform, "created": created, "config": CONTAINER, "rootfs": {"type": "layers", "diff_ids": [digest(layer)]}}
    config = image.blob("config.v1+json", to_json(settings))
    packed = image.blob("layer.v1.tar+gzip", gzip.compress(layer, compresslevel=6, mtime=0))
    parts = {"schemaVersion": 2, "mediaType": "application/vnd.oci.image.manifest.v1+json", "config": config, "layers": [packed]}
    manifest = image.blob("manifest.v1+json", to_json(parts))

    # containerd does not expand a short name.
    names = {"io.containerd.image.name": f"docker.io/library/skiff:{tag}", "org.opencontainers.image.ref.name": tag}
    image.add("oci-layout", to_json({"imageLayoutVersion": "1.0.0"}))
    image.add("index.json", to_json({"schemaVersion": 2, "manifests": [{**manifest, "platform": platform, "annotations": names}]}))
    image.add("manifest.json", to_json([{"Config": path_of(config), "RepoTags": [f"skiff:{tag}"], "Layers": [path_of(packed)]}]))
    return image.encode()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--arch", choices=PLATFORMS, required=True)
    parser.add_argument("--tag", required=True)
    parser.add_argument("--root", type=Path, required=True, help="root file system with the other programs")
    parser.add_argument("--licenses", type=Path, help="licences of what is linked into skiff")
    parser.add_argument("binary", type=Path)
    parser.add_argument("archive", type=Path)
    options = parser.parse_args()

    triplet, platform = PLATFORMS[options.arch]
    layer = make_layer(options.binary, Root(options.root, triplet), options.licenses)
    options.archive.write_bytes(make_image(layer, {"os": "linux", **platform}, options.tag))


if __name__ == "__main__":
    main()
