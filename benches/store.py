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
import socket
import subprocess
import sys
import tempfile
import time

sys.dont_write_bytecode = True
from isolated import restart_isolated
from network import connect_as_admin, run, until

CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
CLIENTS = 8
# Name, objects, writes of each, bytes of each. All write enough for checkpoints.
WORKLOADS = [("repeated updates", 400, 100, 4096), ("small objects", 16000, 3, 4096), ("large objects", 160, 5, 256 << 10)]


class Server:
    """A running server without a node."""

    def __init__(self, binary, data):
        with socket.create_server(("127.0.0.1", 0)) as free:
            self.data, self.port = data, free.getsockname()[1]
        flags = f"--disable-agent --config /dev/null --log-level error --bind-address 127.0.0.1 --https-listen-port {self.port}"
        self.process = subprocess.Popen([binary, "server", "--data-dir", data, *flags.split()])

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()

    def connect(self):
        return connect_as_admin(self.data, "127.0.0.1", self.port, timeout=60)

    def wait(self):
        until("the server", lambda: call(self.connect(), "GET", "/readyz"), pause=0.01)

    def written_bytes(self):
        return int(re.search(r"\nwrite_bytes: (\d+)", pathlib.Path(f"/proc/{self.process.pid}/io").read_text())[1])

    def cpu_seconds(self):
        return sum(map(int, pathlib.Path(f"/proc/{self.process.pid}/stat").read_text().split()[13:15])) / 100


def call(connection, method, path, body=None):
    connection.request(method, path, body and json.dumps(body), {"Content-Type": "application/json"})
    response = connection.getresponse()
    text = response.read()
    if response.status >= 300:
        raise LookupError(f"{method} {path}: {text}")
    return text


def write(server, client, objects, rounds, size):
    """Writes random text, which LZ4 cannot compress."""
    connection, rng = server.connect(), random.Random(client)
    for is_update in map(bool, range(rounds)):
        for name in map(str, range(client, objects, CLIENTS)):
            body = {"metadata": {"name": name}, "data": {"key": base64.b64encode(rng.randbytes(size * 3 // 4)).decode()}}
            call(connection, *(("PUT", f"{CONFIG_MAPS}/{name}") if is_update else ("POST", CONFIG_MAPS)), body)


def measure(binary, data, objects, rounds, size):
    with Server(binary, data) as server, concurrent.futures.ThreadPoolExecutor(CLIENTS) as pool:
        server.wait()
        list(pool.map(lambda client: write(server, client, objects, rounds, size), range(CLIENTS)))
        time.sleep(2)  # for a checkpoint in progress
        written, cpu = server.written_bytes() / (objects * rounds * size), server.cpu_seconds()
    used, started = run(f"du -sm {data}").split()[0], time.monotonic()
    with Server(binary, data) as server:
        server.wait()
        return f"{written:.2f} | {used} MiB | {cpu:.1f} s | {time.monotonic() - started:.2f} s"


def main(binaries):
    restart_isolated()
    print("| workload | binary | bytes written per byte | disk use | CPU | restart |\n" + "| --- " * 6 + "|")
    for name, *workload in WORKLOADS:
        for binary in binaries:
            with tempfile.TemporaryDirectory(prefix="skiff-bench-") as data:
                print(f"| {name} | {binary} | {measure(binary, data, *workload)} |", flush=True)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]) if sys.argv[1:] else __doc__)
