"""Appends the container runtime to skiff's executable. docs/development/design/host.md describes the format.

The programs come from a root file system, with their loader and libraries. Each gets room for the path of that loader and of
the libraries, which skiff fills in when it unpacks them. The same input and SOURCE_DATE_EPOCH give the same bytes.
"""

import argparse
import hashlib
import itertools
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from dataclasses import dataclass, field
from pathlib import Path, PurePosixPath

from executable import end_of_executable
from image import PLATFORMS, Archive, Root
from provenance import Provenance, trace

# In the order that compresses best: ctr shares most with containerd.
PROGRAMS = ["containerd", "ctr", "containerd-shim-runc-v2", "crun", "runc", "nft"]
# Nothing but `skiff ctr` needs ctr, and runc stands in for crun.
OPTIONAL_PROGRAMS = {"ctr", "crun"}
# Where src/node/runtime/containerd/shim.rs looks for skiff's shim. It is not in `bin`, where containerd finds the stock one.
OWN_SHIM = "shim/containerd-shim-runc-v2"
# src/node/runtime/embedded/unpack.rs has the same length.
PLACEHOLDER = "/@skiff-runtime@".ljust(512, "_")
# The CNI library keeps its results in a fixed directory, and starts no pod if that is read-only. Go strings have a fixed length.
CNI_CACHE = b"/var/lib/cni"
CNI_CACHE_IN_RUN = b"/run/cni/lib"
# Some builds of patchelf align new segments for their own machine. The Raspberry Pi 5 has pages of 16 KiB, and some servers of 64 KiB.
PAGE_BYTES_MAX = {"aarch64-linux-gnu": 65536}


@dataclass
class Runtime:
    root: Root
    archive: Archive = field(default_factory=Archive)
    # Lines of `FILE OFFSET PATH`: where a program has room for a path in the unpacked directory.
    relocations: list[str] = field(default_factory=list)
    # The files that were taken from the root.
    sources: list[Path] = field(default_factory=list)

    def add_program(self, name: str) -> None:
        file = self.root.locate(name)
        self.sources.append(file)
        loader, libraries = dependencies_of(file)
        content = file.read_bytes()

        if loader:
            for library in [loader, *libraries]:
                self.add_library(library)
            content = with_placeholders(file, loader, PAGE_BYTES_MAX.get(self.root.triplet, 4096))
            for match in re.finditer(re.escape(PLACEHOLDER.encode()) + rb"/([^\0]+)\0", content):
                self.relocations.append(f"bin/{name} {match.start()} {match[1].decode()}\n")

        if name == "containerd" and content.startswith(b"\x7fELF"):
            content = adapt_containerd(content)
        self.archive.add(f"bin/{name}", content, 0o755)

    def add_library(self, name: str) -> None:
        if f"lib/{name}" in self.archive.entries:
            return
        file = self.root.locate(name)
        self.sources.append(file)
        self.archive.add(f"lib/{name}", file.read_bytes(), 0o755)
        for library in dependencies_of(file)[1]:
            self.add_library(library)


def dependencies_of(file: Path) -> tuple[str | None, list[str]]:
    """The file names of the loader and of the libraries. readelf fails for a script, which has neither."""
    headers = subprocess.run(["readelf", "-ld", file], capture_output=True, text=True, env={**os.environ, "LC_ALL": "C"}).stdout
    loader = re.search(r"interpreter: (.*)\]", headers)
    return PurePosixPath(loader[1]).name if loader else None, re.findall(r"\(NEEDED\).*\[(.*)\]", headers)


def with_placeholders(file: Path, loader: str, page_bytes: int) -> bytes:
    """The paths must be absolute, since crun and runc execute copies of themselves. RPATH, unlike RUNPATH, also holds for libraries."""
    # Older versions of patchelf damage a program if they get both at once.
    changes = [["--set-interpreter", f"{PLACEHOLDER}/lib/{loader}"], ["--force-rpath", "--set-rpath", f"{PLACEHOLDER}/lib"]]

    # In the first order, version 0.18 damages a program with fixed addresses, such as Debian's containerd, and reports success.
    for order in changes, changes[::-1]:
        with tempfile.TemporaryDirectory() as folder:
            copy = Path(shutil.copy(file, folder))
            for change in order:
                subprocess.run(["patchelf", "--page-size", str(page_bytes), *change, copy], check=True)
            if not has_overlapping_segments(copy):
                return copy.read_bytes()
    sys.exit(f"patchelf damages {file}, whose segments then overlap: use another version of patchelf")


def has_overlapping_segments(file: Path) -> bool:
    headers = subprocess.run(["readelf", "-lW", file], capture_output=True, text=True, check=True).stdout
    loaded = [line.split() for line in headers.splitlines() if line.lstrip().startswith("LOAD ")]
    spans = sorted((int(address, 16), int(size, 16)) for _, _, address, _, _, size, *_ in loaded)
    return any(start + size > next_start for (start, size), (next_start, _) in itertools.pairwise(spans))


def adapt_containerd(content: bytes) -> bytes:
    if b"github.com/containerd/containerd/v2" not in content:
        print("[release] warning: this containerd is older than version 2; see docs/development/releasing.md", file=sys.stderr)
    if content.count(CNI_CACHE) != 1:
        sys.exit(f"containerd names {CNI_CACHE.decode()} {content.count(CNI_CACHE)} times, not once: check where it keeps CNI results")
    return content.replace(CNI_CACHE, CNI_CACHE_IN_RUN)


def collect(root: Root) -> Runtime:
    runtime = Runtime(root)
    for name in PROGRAMS:
        if name not in OPTIONAL_PROGRAMS or root.find(name):
            runtime.add_program(name)
    runtime.archive.add("relocations", "".join(runtime.relocations).encode())

    # For image pulls on a machine that has none.
    if certificates := root.certificate_files():
        runtime.sources.append(certificates[0])
        runtime.archive.add("ca-certificates.crt", root.certificates())
    return runtime


def add_licenses(runtime: Runtime, provenance: Provenance) -> None:
    for file in provenance.licenses:
        runtime.archive.add(f"licenses/{file.relative_to(runtime.root.path / 'usr/share')}", file.read_bytes())
    runtime.archive.add("licenses/components.json", json.dumps(provenance.components, indent=1).encode())


def extend_sbom(binary: Path, provenance: Provenance) -> None:
    """Adds the runtime to the files that sbom.py has written for the executable, if it has."""
    path = Path(f"{binary}.cdx.json")
    if not path.exists():
        return
    sbom = json.loads(path.read_text())
    sbom["components"] += provenance.components
    sbom["metadata"]["component"]["hashes"][0]["content"] = hashlib.sha256(binary.read_bytes()).hexdigest()
    path.write_text(json.dumps(sbom, indent=1) + "\n")

    with open(f"{binary}.licenses.txt", "a", encoding="utf-8") as licenses:
        for file in provenance.licenses:
            title = f"container runtime: {file.parent.name}/{file.name}"
            licenses.write("\n".join(["=" * 80, title, "-" * 80, file.read_text("utf-8", "replace").strip(), "", ""]))


def append(binary: Path, runtime: Runtime, level: int) -> None:
    content = binary.read_bytes()
    if content.startswith(b"\x7fELF") and end_of_executable(content) != len(content):
        sys.exit(f"{binary} does not end with its section headers: it has a runtime already, or is damaged")

    # A window of 32 MiB finds what the Go programs share. Unpacking needs twice that much memory.
    compress = ["zstd", f"-{level}", "--long=25", "--quiet", "--single-thread", "--stdout"]
    archive = runtime.archive.encode(last=[f"bin/{name}" for name in PROGRAMS])
    packed = subprocess.run(compress, input=archive, stdout=subprocess.PIPE, check=True).stdout
    header = f"\nskiff-runtime-1 {hashlib.sha256(packed).hexdigest()} {len(packed):020}\n"
    binary.write_bytes(content + header.encode() + packed)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--arch", choices=PLATFORMS, required=True)
    parser.add_argument("--root", type=Path, required=True, help="root file system with containerd, runc, nft and optionally crun")
    parser.add_argument("--shim", type=Path, help="skiff's shim, linked statically")
    parser.add_argument("--level", type=int, choices=range(1, 20), default=19, metavar="1..19", help="of the compression")
    parser.add_argument("binary", type=Path, help="is changed in place")
    options = parser.parse_args()

    runtime = collect(Root(options.root, PLATFORMS[options.arch][0]))
    if options.shim:
        runtime.archive.add(OWN_SHIM, options.shim.read_bytes(), 0o755)
    provenance = trace(options.root, runtime.sources)
    add_licenses(runtime, provenance)
    append(options.binary, runtime, options.level)
    extend_sbom(options.binary, provenance)


if __name__ == "__main__":
    main()
