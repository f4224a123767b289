"""judge.py ROWS LOGS - records what the writers acknowledge, and the journals of the machines, outside of the cluster.

A line "NAME TEXT" on port 8000 becomes the line "TIME TEXT" of the file ROWS/NAME. The lines on port 8002 go to LOGS/vmNUMBER.log.
"""

import asyncio
import contextlib
import sys
import time
from collections.abc import AsyncIterator
from pathlib import Path

ADDRESS = "10.77.0.254"


async def whole_lines(reader: asyncio.StreamReader) -> AsyncIterator[str]:
    """A writer that is killed may leave half a line, which would name another row."""
    with contextlib.suppress(ConnectionError):
        while (line := await reader.readline()).endswith(b"\n"):
            yield line.decode(errors="replace")


def append(path: Path, line: str) -> None:
    with path.open("a") as file:
        file.write(line)


async def record_rows(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    async for line in whole_lines(reader):
        name, _, text = line.partition(" ")
        if text:
            append(Path(sys.argv[1], Path(name).name), f"{time.time():.3f} {text}")
    writer.close()


async def record_journal(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    number = writer.get_extra_info("peername")[0].rpartition(".")[2]
    async for line in whole_lines(reader):
        append(Path(sys.argv[2], f"vm{number}.log"), line)
    writer.close()


async def main() -> None:
    rows = await asyncio.start_server(record_rows, ADDRESS, 8000)
    journals = await asyncio.start_server(record_journal, ADDRESS, 8002, limit=1 << 20)
    await asyncio.gather(rows.serve_forever(), journals.serve_forever())


if __name__ == "__main__":
    asyncio.run(main())
