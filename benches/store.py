#!/usr/bin/env python3
"""store.py BINARY... - disk writes, disk use, CPU time and restart time of servers under the same writes.

Unlike `cargo bench --bench store`, this needs only the binaries, so it compares releases. TMPDIR selects the disk.
"""

import base64
import concurrent.futures
import json
import pathlib
import random
import re
import sys
import tempfile
import time

sys.dont_write_bytecode = True
from isolated import restart_isolated
from local_server import Server
from network import connect_as_admin, run

CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
CLIENTS = 8
# Name, objects, writes of each, bytes of each. All write enough for checkpoints.
WORKLOADS = [("repeated updates", 400, 100, 4096), ("small objects", 16000, 3, 4096), ("large objects", 160, 5, 256 << 10)]


def written_bytes(pid):
    return int(re.search(r"\nwrite_bytes: (\d+)", pathlib.Path(f"/proc/{pid}/io").read_text())[1])


def cpu_seconds(pid):
    return sum(map(int, pathlib.Path(f"/proc/{pid}/stat").read_text().split()[13:15])) / 100


def call(connection, method, path, body=None):
    connection.request(method, path, body and json.dumps(body), {"Content-Type": "application/json"})
    response = connection.getresponse()
    text = response.read()
    if response.status >= 300:
        raise LookupError(f"{method} {path}: {text}")
    return text


def write(server, client, objects, rounds, size):
    """Writes random text, which LZ4 cannot compress."""
    connection, rng = connect_as_admin(server.data, "127.0.0.1", server.port, timeout=60), random.Random(client)
    for is_update in map(bool, range(rounds)):
        for name in map(str, range(client, objects, CLIENTS)):
            body = {"metadata": {"name": name}, "data": {"key": base64.b64encode(rng.randbytes(size * 3 // 4)).decode()}}
            call(connection, *(("PUT", f"{CONFIG_MAPS}/{name}") if is_update else ("POST", CONFIG_MAPS)), body)


def measure(binary, data, objects, rounds, size):
    server = Server(binary, data, ["--log-level=error"])
    with server.running() as process, concurrent.futures.ThreadPoolExecutor(CLIENTS) as pool:
        list(pool.map(lambda client: write(server, client, objects, rounds, size), range(CLIENTS)))
        time.sleep(2)  # for a checkpoint in progress
        written, cpu = written_bytes(process.popen.pid) / (objects * rounds * size), cpu_seconds(process.popen.pid)
    used, started = run(f"du -sm {data}").split()[0], time.monotonic()
    with server.running():
        return f"{written:.2f} | {used} MiB | {cpu:.1f} s | {time.monotonic() - started:.2f} s"


def main(binaries):
    restart_isolated()
    print("| workload | binary | bytes written per byte | disk use | CPU | restart |\n" + "| --- " * 6 + "|")
    for name, *workload in WORKLOADS:
        for binary in binaries:
            with tempfile.TemporaryDirectory(prefix="skiff-bench-") as folder:
                print(f"| {name} | {binary} | {measure(binary, pathlib.Path(folder, 'data'), *workload)} |", flush=True)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]) if sys.argv[1:] else __doc__)
