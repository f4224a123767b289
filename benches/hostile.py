#!/usr/bin/env python3
"""Measures a tenant's latency while another sends the worst input we know, and an anonymous client holds connections.

With a binary, it starts three servers on the loopback interface. With --kubeconfig it uses a server that you have set up for
this, and changes it: never name a cluster that is in use. It fails if a request of the quiet tenant fails or a leader is elected.
"""

import argparse
import base64
import contextlib
import http.client
import itertools
import json
import multiprocessing
import os
import re
import resource
import socket
import ssl
import struct
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path

from isolated import restart_isolated
from local_server import Server

CONNECTIONS = 4000
THREADS_PER_INPUT = 4
# Above the API's own limit, so that a slow request counts as slow, not as failed.
TIMEOUT_SECS = 90
MAPS = "/api/v1/namespaces/{}/configmaps"
LISTS = "/apis/bench.test/v1/namespaces/hostile/lists"
RBAC = "/apis/rbac.authorization.k8s.io/v1"


class Api:
    def __init__(self, address: tuple[str, int], token: str = "", identity: Path | None = None) -> None:
        self.address, self.token = address, token
        self.context = ssl._create_unverified_context()
        if identity:
            self.context.load_cert_chain(identity)
        self.connection = http.client.HTTPSConnection(*address, context=self.context, timeout=TIMEOUT_SECS)

    def send(self, method: str, path: str, body: bytes = b"", headers: dict[str, str] | None = None) -> tuple[int, bytes]:
        headers = {"Content-Type": "application/json", **(headers or {})}
        if self.token:
            headers["Authorization"] = f"Bearer {self.token}"
        try:
            self.connection.request(method, path, body, headers)
            response = self.connection.getresponse()
            return response.status, response.read()
        except (OSError, http.client.HTTPException):
            self.connection.close()
            return 0, b""

    def create(self, path: str, body: object) -> dict:
        """Retries while a kind or a permission is not there yet."""
        for _ in range(300):
            status, answer = self.send("POST", path, json.dumps(body).encode())
            if status in (201, 409):
                return json.loads(answer)
            time.sleep(0.2)
        sys.exit(f"cannot create {path}: {status} {answer[:300]!r}")


def named(name: str, **fields: object) -> dict:
    return {"metadata": {"name": name}, **fields}


def add_tenant(admin: Api, name: str) -> str:
    """Returns the token of a new namespace's owner."""
    admin.create("/api/v1/namespaces", named(name))
    admin.create(f"/api/v1/namespaces/{name}/serviceaccounts", named("owner"))
    role = {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"}
    subjects = [{"kind": "ServiceAccount", "name": "owner", "namespace": name}]
    admin.create(f"{RBAC}/namespaces/{name}/rolebindings", named("owner", roleRef=role, subjects=subjects))
    return admin.create(f"/api/v1/namespaces/{name}/serviceaccounts/owner/token", {"spec": {}})["status"]["token"]


def add_definition(admin: Api) -> None:
    """A rule of quadratic cost, as operators have them."""
    rule = {"rule": "self.all(a, self.exists_one(b, a == b))"}
    items = {"type": "array", "maxItems": 1000, "items": {"type": "integer"}, "x-kubernetes-validations": [rule]}
    version = {"name": "v1", "served": True, "storage": True}
    version["schema"] = {"openAPIV3Schema": {"type": "object", "properties": {"spec": items}}}
    spec = {"group": "bench.test", "scope": "Namespaced", "names": {"kind": "List1", "plural": "lists"}, "versions": [version]}
    admin.create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", named("lists.bench.test", spec=spec))


def worst_inputs(api: Api) -> dict[str, tuple[str, str, bytes, dict[str, str]]]:
    """Method, path, body and headers, by name."""
    maps = MAPS.format("hostile")
    api.create(maps, named("large", data={f"k{number}": "" for number in range(50_000)}))
    api.create(LISTS, named("first", apiVersion="bench.test/v1", kind="List1", spec=[1]))
    containers = [{"name": f"c{number}", "image": "i", "ports": [{"containerPort": 80}]} for number in range(9_000)]
    pod = named("p", spec={"containers": containers})
    unique = named("l", apiVersion="bench.test/v1", kind="List1", spec=list(range(1000)))
    aliases = "a0: &a0 [x, x]\n" + "".join(f"a{n + 1}: &a{n + 1} [*a{n}, *a{n}]\n" for n in range(40))
    applied = json.dumps({"apiVersion": "v1", "kind": "ConfigMap", **named("large", data={"a": "b"})}).encode()
    dry = "?dryRun=All&fieldManager=m"
    return {
        "9,000 containers": ("POST", f"/api/v1/namespaces/hostile/pods{dry}", json.dumps(pod).encode(), {}),
        "3 MB of empty lists": ("POST", maps + dry, json.dumps(named("m", unknown=[[]] * 750_000)).encode(), {}),
        "CEL up to its limit": ("POST", LISTS + dry, json.dumps(unique).encode(), {}),
        "YAML aliases": ("POST", maps + dry, aliases.encode(), {"Content-Type": "application/yaml"}),
        "apply to 50,000 keys": ("PATCH", f"{maps}/large{dry}", applied, {"Content-Type": "application/apply-patch+yaml"}),
        "list as YAML": ("GET", maps, b"", {"Accept": "application/yaml"}),
    }


def hold(address: tuple[str, int], opening: Callable[[socket.socket], socket.socket], count: int) -> None:
    """Keeps opening connections that say `opening` and no more."""
    held: list[socket.socket] = []
    for number in itertools.count():
        with contextlib.suppress(OSError):
            held.append(opening(socket.create_connection(address, timeout=10)))
        if len(held) > count:
            held.pop(0).close()
        if number > count:
            time.sleep(0.02)


def saying(text: bytes, is_tls: bool) -> Callable[[socket.socket], socket.socket]:
    context = ssl._create_unverified_context()

    def opening(connection: socket.socket) -> socket.socket:
        connection = context.wrap_socket(connection) if is_tls else connection
        connection.sendall(text)
        return connection

    return opening


def compressed_heads() -> bytes:
    """128 HTTP/2 requests for the host a.test. Their 5 kB become 7 MB."""

    def frame(kind: int, flags: int, stream: int, body: bytes) -> bytes:
        return struct.pack(">I", len(body))[1:] + struct.pack(">BBI", kind, flags, stream) + body

    indexed_cookie, again = b"\x60\x7f\xb9\x1d" + b"c=" + b"x" * 3894, b"\xbe"
    heads = (b"\x82\x86\x84\x01\x06a.test" + (b"" if index else indexed_cookie) + again * 14 for index in range(128))
    return b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(4, 0, 0, b"") + b"".join(frame(1, 5, 1 + 2 * n, it) for n, it in enumerate(heads))


def attack(address: tuple[str, int], token: str, inputs: dict, ingress_port: int | None, seconds: float) -> None:
    # A real attacker has a machine of its own.
    os.nice(19)
    files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))
    statuses: dict[str, Counter[int]] = {name: Counter() for name in inputs}

    def repeat(name: str) -> None:
        api = Api(address, token)
        while True:
            status, _ = api.send(*inputs[name])
            statuses[name][status] += 1
            time.sleep(0.05 if status in (0, 429) else 0)

    endless = f"POST {MAPS.format('hostile')} HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer {token}\r\nContent-Length: 3000000\r\n\r\n"
    holds = [(address, saying(b"", False), CONNECTIONS), (address, saying(b"GET / HTTP/1.1\r\nA: " + b"a" * 200_000, True), 1000)]
    holds += [((address[0], ingress_port), saying(compressed_heads(), False), 500)] if ingress_port else []
    threads = [threading.Thread(target=hold, args=arguments, daemon=True) for arguments in holds]
    threads += [threading.Thread(target=repeat, args=(name,), daemon=True) for name in inputs for _ in range(THREADS_PER_INPUT)]
    for thread in threads:
        thread.start()

    # Bodies that never end would take the turns of the other inputs, so they get the last third.
    time.sleep(seconds * 2 / 3)
    threading.Thread(target=hold, args=(address, saying(endless.encode() + b" " * 2_900_000, True), 300), daemon=True).start()
    time.sleep(seconds / 3)
    for name, counts in statuses.items():
        print(f"  {name}: responses by status {dict(counts)}", flush=True)
    os._exit(0)


def measure(api: Api, seconds: float) -> tuple[float, float, int]:
    """Creates, reads and deletes. Returns the median and the 99th percentile in ms, and the number of failures."""
    maps, failures = MAPS.format("quiet"), 0
    times: list[float] = []
    steps = itertools.cycle([("POST", maps, json.dumps(named("m")).encode()), ("GET", f"{maps}/m", b""), ("DELETE", f"{maps}/m", b"")])
    end = time.monotonic() + seconds
    while time.monotonic() < end or len(times) % 3:
        started = time.monotonic()
        failures += api.send(*next(steps))[0] not in (200, 201)
        times.append((time.monotonic() - started) * 1000)
        time.sleep(0.005)
    times.sort()
    return times[len(times) // 2], times[len(times) * 99 // 100], failures


def metric(admin: Api, name: str) -> float:
    found = re.search(rf"^\w*{name} (\S+)$", admin.send("GET", "/metrics")[1].decode(), re.MULTILINE)
    return float(found[1]) if found else sys.exit(f"the server does not report {name}")


@contextlib.contextmanager
def three_servers(binary: str, directory: Path) -> Iterator[Path]:
    """Yields the kubeconfig of the first, which leads."""
    with contextlib.ExitStack() as stack:
        first: list[str] = []
        for number in range(3):
            flags = ["--token=hostile-benchmark", f"--node-name=s{number}", "--advertise-address=127.0.0.1", *first]
            server = Server(binary, directory / str(number), flags)
            stack.enter_context(server.running())
            first = first or [f"--server=https://127.0.0.1:{server.port}"]
        yield directory / "0/skiff.yaml"


def administrator(kubeconfig: Path, directory: Path) -> Api:
    fields = dict(re.findall(r"([\w-]+): \"?([^\s\"]+)", kubeconfig.read_text()))
    identity = directory / "admin.pem"
    identity.write_bytes(b"".join(base64.b64decode(fields[f"client-{part}-data"]) for part in ("certificate", "key")))
    host, port = fields["server"].removeprefix("https://").rsplit(":", 1)
    return Api((host, int(port)), identity=identity)


def run(admin: Api, seconds: float, ingress_port: int | None) -> bool:
    add_definition(admin)
    hostile, quiet = add_tenant(admin, "hostile"), Api(admin.address, add_tenant(admin, "quiet"))
    inputs = worst_inputs(Api(admin.address, hostile))
    elections, memory = metric(admin, "leader_changes_total"), metric(admin, "process_resident_memory_bytes")
    before = measure(quiet, seconds)

    attacker = multiprocessing.get_context("fork").Process(target=attack, args=(admin.address, hostile, inputs, ingress_port, seconds))
    attacker.start()
    # On a new connection, among the anonymous ones.
    during = measure(Api(admin.address, quiet.token), seconds)
    admin.connection.close()
    elections, grown = metric(admin, "leader_changes_total") - elections, metric(admin, "process_resident_memory_bytes")
    attacker.join()

    print(f"median {before[0]:.1f} -> {during[0]:.1f} ms")
    print(f"p99 {before[1]:.1f} -> {during[1]:.1f} ms: {during[1] / before[1]:.1f} times (target 5)")
    print(f"{before[2] + during[2]} requests failed, {elections:.0f} elections, RSS {memory / 2**20:.0f} -> {grown / 2**20:.0f} MiB")
    return before[2] + during[2] + elections == 0


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    server = parser.add_mutually_exclusive_group(required=True)
    server.add_argument("binary", nargs="?")
    server.add_argument("--kubeconfig", type=Path)
    parser.add_argument("--ingress-port", type=int, help="also attack the Ingress a.test on this port of the server")
    parser.add_argument("--seconds", type=float, default=20, help="of the quiet phase, and of the attack")
    options = parser.parse_args()
    if options.binary:
        restart_isolated()

    with tempfile.TemporaryDirectory() as name, contextlib.ExitStack() as stack:
        kubeconfig = options.kubeconfig or stack.enter_context(three_servers(options.binary, Path(name)))
        has_passed = run(administrator(kubeconfig, Path(name)), options.seconds, options.ingress_port)
    sys.exit(not has_passed)


if __name__ == "__main__":
    main()
