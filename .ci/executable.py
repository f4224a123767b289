"""Removes the shim that build.sh has appended to skiff's executable. A release has its shim in the runtime and in the SBOM."""

import struct
import sys
from pathlib import Path


def end_of_executable(content: bytes) -> int:
    """Where skiff looks for the runtime: after the section headers."""
    is_64_bit = content[4] == 2
    (offset,) = struct.unpack_from("<Q", content, 0x28) if is_64_bit else struct.unpack_from("<I", content, 0x20)
    size, count = struct.unpack_from("<HH", content, 0x3A if is_64_bit else 0x2E)
    return int(offset + size * count)


def remove_shim(binary: Path) -> None:
    content = binary.read_bytes()
    if not content.startswith(b"\x7fELF"):
        return
    end = end_of_executable(content)
    if content.startswith(b"\nskiff-shim-1 ", end):
        binary.write_bytes(content[:end])


if __name__ == "__main__":
    remove_shim(Path(sys.argv[1]))
