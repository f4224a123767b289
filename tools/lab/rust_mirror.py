#!/usr/bin/env python3
"""rust_mirror.py SYSROOT RUSTUP VERSION DIR - packs a toolchain that rustup has installed into a mirror for RUSTUP_DIST_SERVER.

RUSTUP is rustup's executable, which is rustup-init under another name. The mirror has the one channel VERSION.
"""

import hashlib
import io
import shutil
import sys
import tarfile
from pathlib import Path

PACKAGES = ["rustc", "cargo", "rust-std", "clippy-preview", "rustfmt-preview"]
# rustup replaces this with the address of the mirror.
ORIGIN = "https://static.rust-lang.org"


def add_text(archive: tarfile.TarFile, name: str, text: str) -> None:
    info = tarfile.TarInfo(name)
    info.size = len(text.encode())
    archive.addfile(info, io.BytesIO(text.encode()))


def pack(sysroot: Path, package: str, platform: str, target: Path) -> None:
    """Writes the package in the layout of rust-installer."""
    listing = (sysroot / f"lib/rustlib/manifest-{package}-{platform}").read_text()
    paths = [line.partition(":")[2] for line in listing.splitlines()]
    with tarfile.open(target, "w:gz", compresslevel=0) as archive:
        for folder in sorted({parent for path in paths for parent in Path(path).parents}):
            archive.add(sysroot / folder, str(Path("top", package, folder)), recursive=False)
        add_text(archive, "top/rust-installer-version", "3\n")
        add_text(archive, "top/components", f"{package}\n")
        add_text(archive, f"top/{package}/manifest.in", listing)
        for path in paths:
            archive.add(sysroot / path, f"top/{package}/{path}")


def checksum(file: Path) -> str:
    return hashlib.sha256(file.read_bytes()).hexdigest()


def describe(package: str, platform: str, version: str, file: Path) -> str:
    return f"""
[pkg.{package}]
version = "{version}"
[pkg.{package}.target.{platform}]
available = true
url = "{ORIGIN}/dist/{file.name}"
hash = "{checksum(file)}"
"""


def main() -> None:
    if len(sys.argv) != 5:
        sys.exit(__doc__)
    sysroot, rustup, version, mirror = Path(sys.argv[1]), Path(sys.argv[2]), sys.argv[3], Path(sys.argv[4])
    platform = next(sysroot.glob("lib/rustlib/manifest-cargo-*")).name.removeprefix("manifest-cargo-")

    init = mirror / "rustup/dist" / platform / "rustup-init"
    init.parent.mkdir(parents=True)
    shutil.copyfile(rustup, init)

    (mirror / "dist").mkdir()
    manifest = 'manifest-version = "2"\ndate = "2026-01-01"\n'
    for package in PACKAGES:
        file = mirror / f"dist/{package}-{platform}.tar.gz"
        pack(sysroot, package, platform, file)
        manifest += describe(package, platform, version, file)

    # rustup never downloads this package, but takes the list of components from it.
    manifest += describe("rust", platform, version, init)
    for package in PACKAGES:
        kind = "extensions" if package.endswith("-preview") else "components"
        manifest += f'[[pkg.rust.target.{platform}.{kind}]]\npkg = "{package}"\ntarget = "{platform}"\n'
    manifest += '[renames.clippy]\nto = "clippy-preview"\n[renames.rustfmt]\nto = "rustfmt-preview"\n'
    manifest += '[profiles]\nminimal = ["rustc", "cargo", "rust-std"]\n'

    channel = mirror / f"dist/channel-rust-{version}.toml"
    channel.write_text(manifest)
    Path(f"{channel}.sha256").write_text(f"{checksum(channel)}  {channel.name}\n")


if __name__ == "__main__":
    main()
