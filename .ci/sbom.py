"""Writes BINARY.cdx.json, a CycloneDX SBOM, and BINARY.licenses.txt for what is linked into skiff for a Rust target."""

import argparse
import hashlib
import json
import re
import subprocess
from pathlib import Path
from urllib.parse import quote

ROOT = Path(__file__).resolve().parent.parent
LICENSE_FILE = re.compile(r"(licen[cs]e|copying|copyright|notice|unlicense)(?!.*\.rs$)", re.IGNORECASE)
# Linked statically by the toolchain: name, licence, and where Debian keeps the texts.
TOOLCHAIN = [
    ("rust-std", "MIT OR Apache-2.0", ["common-licenses/Apache-2.0"]),
    ("glibc", "LGPL-2.1-or-later", ["doc/libc6/copyright", "common-licenses/LGPL-2.1"]),
    ("libgcc", "GPL-3.0-or-later WITH GCC-exception-3.1", ["doc/libgcc-s1/copyright", "common-licenses/GPL-3"]),
]


def cargo(package, *arguments):
    return subprocess.check_output(["cargo", *arguments, "--locked", "--quiet"], cwd=package, encoding="utf-8")


def linked_crates(package, target):
    """`cargo metadata` alone would include what only tests, macros and build scripts use."""
    tree = cargo(package, "tree", "--target", target, "--edges", "normal,no-proc-macro", "--prefix", "none")
    linked = {tuple(line.split()[:2]) for line in tree.splitlines()}
    packages = json.loads(cargo(package, "metadata", "--format-version", "1", "--filter-platform", target))["packages"]
    crates = [crate for crate in packages if crate["source"] and (crate["name"], "v" + crate["version"]) in linked]
    return {(crate["name"], crate["version"]): crate for crate in crates}


def component(name, expression, **fields):
    licenses = [{"expression": re.sub(r"\s*/\s*", " OR ", expression)}] if expression else []
    return {"type": "library", "name": name, "licenses": licenses, **fields}


def sha256(digest):
    return [{"alg": "SHA-256", "content": digest}]


def sbom(crates, locks, version, binary, shim):
    entries = re.findall(r'name = "(.*)"\nversion = "(.*)"\n.*\nchecksum = "(.*)"', locks)
    hashes = {(name, number): sha256(digest) for name, number, digest in entries}
    components = [component(name, expression) for name, expression, _ in TOOLCHAIN]
    for crate in crates:
        name, number = crate["name"], crate["version"]
        fields = {"version": number, "purl": f"pkg:cargo/{name}@{quote(number)}", "hashes": hashes.get((name, number), [])}
        components.append(component(name, crate["license"], **fields))
    if shim:
        digest = hashlib.sha256(shim.read_bytes()).hexdigest()
        components.append(component("skiff-shim", "Apache-2.0", type="application", version=version, hashes=sha256(digest)))
    digest = hashlib.sha256(binary.read_bytes()).hexdigest()
    skiff = component("skiff", "Apache-2.0", type="application", version=version, hashes=sha256(digest))
    return {"bomFormat": "CycloneDX", "specVersion": "1.5", "version": 1, "metadata": {"component": skiff}, "components": components}


def licenses(crates):
    """Each distinct text once, below the components that it applies to."""
    parts = [("skiff (Apache-2.0)", [ROOT / "LICENSE"])]
    parts += [(f"{name} ({terms})", [Path("/usr/share", file) for file in files]) for name, terms, files in TOOLCHAIN]
    for crate in crates:
        # Subdirectories have the licences of bundled C code, such as jemalloc.
        files = sorted(path for path in Path(crate["manifest_path"]).parent.rglob("*") if LICENSE_FILE.match(path.name))
        parts.append((f"{crate['name']} {crate['version']} ({crate['license'] or 'see below'})", files))
    users = {}
    for title, files in parts:
        texts = [file.read_text("utf-8", "replace").strip() for file in files if file.is_file()]
        for text in dict.fromkeys(texts or ["These components name their licence but do not include its text."]):
            users.setdefault(text, []).append(title)
    return "".join("\n".join(["=" * 80, *titles, "-" * 80, text, "", ""]) for text, titles in users.items())


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("target", "version", "binary"):
        parser.add_argument(name, metavar=name.upper())
    parser.add_argument("--shim", type=Path, help="skiff's shim, which is listed too, with its crates")
    options = parser.parse_args()

    packages = [ROOT, ROOT / "src/node/shim"] if options.shim else [ROOT]
    linked = {key: crate for package in packages for key, crate in linked_crates(package, options.target).items()}
    crates = [linked[key] for key in sorted(linked)]
    locks = "".join((package / "Cargo.lock").read_text() for package in packages)

    document = sbom(crates, locks, options.version, Path(options.binary), options.shim)
    Path(options.binary + ".cdx.json").write_text(json.dumps(document, indent=1) + "\n")
    Path(options.binary + ".licenses.txt").write_text(licenses(crates), "utf-8")


if __name__ == "__main__":
    main()
