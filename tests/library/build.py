"""Runs rustc and rustdoc on the metadata that cargo has compiled.

Through cargo, the RUSTC_BOOTSTRAP that rustdoc's JSON needs would compile the dependencies again.
"""

import json
import os
import re
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Any

Json = dict[str, Any]


def version_of(artifact: Json) -> str:
    return re.split("[#@]", artifact["package_id"])[-1]


def direct_versions() -> set[tuple[str, str]]:
    """For crates that Cargo.lock has in several versions, the names and versions that skiff's own crates use."""
    packages = Path("Cargo.lock").read_text().split("[[package]]")
    own = "".join(package for package in packages if "\nsource = " not in package)
    return {(name.replace("-", "_"), version) for name, version in re.findall(r'^ "(\S+) (\S+)",$', own, re.MULTILINE)}


class Build:
    """The libraries in cargo's JSON messages, by crate name."""

    def __init__(self, messages: Iterable[str], scratch: Path) -> None:
        self.scratch = scratch
        self.crates: dict[str, Json] = {}
        self.variables: dict[str, dict[str, str]] = {}

        direct = direct_versions()
        for message in map(json.loads, messages):
            if message["reason"] == "build-script-executed":
                self.variables[message["package_id"]] = dict(message["env"], OUT_DIR=message["out_dir"])
            if message["reason"] != "compiler-artifact" or message["profile"]["test"]:
                continue

            name = message["target"]["name"]
            is_library = not {"bin", "custom-build"}.intersection(message["target"]["kind"])
            is_for_build_scripts = any(file.endswith(".rlib") for file in message["filenames"])
            if is_library and not is_for_build_scripts and (name not in self.crates or (name, version_of(message)) in direct):
                self.crates[name] = message

    def flags(self, crate: str) -> list[str]:
        files = {name: Path(artifact["filenames"][0]) for name, artifact in self.crates.items() if name != crate}
        folders = {f"-Ldependency={file.parent}" for file in files.values()}
        externs = [f"--extern={name}={file}" for name, file in files.items()]
        return ["--edition=2024", "--crate-type=lib", f"--crate-name={crate}", "--cap-lints=allow", *folders, *externs]

    def document(self, crate: str) -> Json:
        """Rustdoc's JSON of a crate of the workspace, with its private items."""
        artifact = self.crates[crate]
        variables = self.variables.get(artifact["package_id"], {}) | {
            "RUSTC_BOOTSTRAP": "1",
            "CARGO_PKG_VERSION": version_of(artifact),
            "CARGO_MANIFEST_DIR": str(Path(artifact["manifest_path"]).parent),
        }
        command = ["rustdoc", artifact["target"]["src_path"], *self.flags(crate), f"--out-dir={self.scratch}"]
        command += ["-Zunstable-options", "--output-format=json", "--document-private-items", "--document-hidden-items"]
        command += [f'--cfg=feature="{feature}"' for feature in artifact["features"]]
        if subprocess.run(command, env=os.environ | variables).returncode != 0:
            sys.exit(f"rustdoc has failed for {crate}")
        return json.loads((self.scratch / f"{crate}.json").read_text())

    def errors(self, lines: list[str]) -> dict[int, str]:
        """Compiles a program, and returns the first error of each line, by the line's index."""
        source = self.scratch / "program.rs"
        source.write_text("\n".join(lines))
        command = ["rustc", str(source), *self.flags("program"), "--emit=metadata", "--error-format=json", f"--out-dir={self.scratch}"]
        result = subprocess.run(command, stderr=subprocess.PIPE, text=True)

        errors: dict[int, str] = {}
        for message in (json.loads(line) for line in result.stderr.splitlines() if line.startswith("{")):
            for span in message["spans"]:
                if message["level"] == "error" and span["is_primary"] and span["file_name"] == str(source):
                    errors.setdefault(span["line_start"] - 1, message["rendered"])
        if result.returncode != 0 and not errors:
            sys.exit(f"rustc has failed with status {result.returncode}:\n{result.stderr}")
        return errors
