#!/usr/bin/env python3
"""compare.py SKIFF COREDNS [SEED]: asks both servers about generated Services, and prints the differences by kind.

Run it as root: `tools/lab/isolate --network loopback tests/upstream/dns/compare.py ...`. It needs kubectl and dig.
"""

import collections
import ipaddress
import json
import random
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from local_server import Server, running

ZONE = "default.svc.cluster.local"
TYPES = ["A", "AAAA", "SRV", "TXT", "CNAME", "MX"]
# The settings of k3s.
COREFILE = """.:5353 {{
    kubernetes cluster.local in-addr.arpa ip6.arpa {{
        kubeconfig {kubeconfig}
        pods insecure
    }}
}}
"""
PORTS = [{"name": "http", "port": 80, "protocol": "TCP"}, {"name": "dns", "port": 53, "protocol": "UDP"}]
Query = tuple[str, str, str]


def generate(rng: random.Random, number: int) -> tuple[list[dict[str, Any]], list[Query]]:
    """A Service with its slices, and the questions about it: the kind of name, the name and the type."""
    name = f"s{number}"
    kind = rng.choice(["cluster IP", "headless", "headless", "ExternalName"])
    ports = PORTS[: rng.randint(1 if kind == "cluster IP" else 0, 2)]
    spec: dict[str, Any] = {"ports": ports, "clusterIP": "None" if kind == "headless" else f"10.43.1.{number}"}
    if kind == "ExternalName":
        spec = {"type": kind, "externalName": f"kubernetes.{ZONE}"}
    objects: list[dict[str, Any]] = [{"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec}]
    prefixes = {"": "own name", "_http._tcp.": "port", "_dns._tcp.": "wrong protocol", "dns.udp.": "plain port"}
    prefixes |= {"nobody.": "unknown host", "a.b.c.": "too long"}
    addresses = [f"10.43.1.{number}"]

    for part in range(0 if kind == "ExternalName" else rng.randint(0, 2)):
        endpoints = []
        for index in range(rng.randint(0, 3)):
            ip = f"10.42.{number}.{10 * part + index + 2}"
            endpoint: dict[str, Any] = {"addresses": [ip], "conditions": {"ready": rng.random() < 0.8}}
            if rng.random() < 0.5:
                endpoint["hostname"] = f"host{index}"
            endpoints.append(endpoint)
            addresses.append(ip)
            prefixes |= {f"host{index}.": "host name", ip.replace(".", "-") + ".": "dashed address"}
        metadata = {"name": f"{name}-{part}", "labels": {"kubernetes.io/service-name": name}}
        header = {"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "metadata": metadata}
        objects.append(header | {"addressType": "IPv4", "ports": ports, "endpoints": endpoints})

    queries = [(f"{kind}, {what}", f"{prefix}{name}.{ZONE}", of) for prefix, what in prefixes.items() for of in TYPES]
    queries += [(f"{kind}, reverse", ipaddress.ip_address(ip).reverse_pointer, "PTR") for ip in addresses]
    return objects, queries


def ask(server: list[str], queries: list[Query]) -> list[list[str]]:
    """The response code and the sorted answers of each query."""
    command = ["dig", *server, "+noall", "+comments", "+answer", "-f", "-"]
    lines = "".join(f"{name}. {of}\n" for _, name, of in queries)
    output = subprocess.run(command, input=lines, text=True, capture_output=True, check=False).stdout
    answers: list[list[str]] = []
    for line in output.splitlines():
        if "status: " in line:
            answers.append([line.split("status: ")[1].split(",")[0]])
        elif line and not line.startswith(";"):
            words = line.split()
            # The serial of an SOA record is a time.
            answers[-1].append(" ".join(words[: 6 if words[3] == "SOA" else None]))
    return [answer[:1] + sorted(answer[1:]) for answer in answers]


def compare(objects: list[dict[str, Any]], queries: list[Query], kubeconfig: Path) -> int:
    manifest = json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})
    apply = ["kubectl", f"--kubeconfig={kubeconfig}", "create", "-f", "-"]
    subprocess.run(apply, input=manifest, text=True, check=True, stdout=subprocess.DEVNULL)
    servers = [["@10.43.0.10"], ["@127.0.0.1", "-p", "5353"]]
    last: Query = ("", f"last.{ZONE}", "A")
    subprocess.run([*apply[:3], "service", "clusterip", "last", "--tcp=80"], check=True)
    for _ in range(60):
        if all(len(answer) > 1 for server in servers for answer in ask(server, [last]) or [[]]):
            break
        time.sleep(1)

    differences = collections.defaultdict(list)
    for (kind, name, of), ours, theirs in zip(queries, *(ask(server, queries) for server in servers), strict=True):
        if ours != theirs:
            differences[f"{kind}, {of}"].append(f"{name}\n    skiff:   {ours}\n    CoreDNS: {theirs}")
    for kind, examples in sorted(differences.items()):
        print(f"{len(examples)} of {kind}, such as {examples[0]}")
    count = sum(map(len, differences.values()))
    print(f"{len(queries) - count} of {len(queries)} answers are the same")
    return count


def main() -> int:
    skiff, coredns = sys.argv[1:3]
    rng = random.Random(sys.argv[3] if len(sys.argv) > 3 else "1")
    cases = [generate(rng, number) for number in range(1, 61)]
    fixed = ["cluster.local", "svc.cluster.local", ZONE, "nope.svc.cluster.local", "dns-version.cluster.local"]
    fixed += ["10-42-0-9.default.pod.cluster.local", "10-42-0-9.nope.pod.cluster.local", "x.default.pod.cluster.local"]
    queries = [query for _, queries in cases for query in queries]
    queries += [(name, name, of) for name in fixed for of in [*TYPES, "SOA"]]

    for line in ["link set lo up", "link add eth0 up type veth peer name eth1", "address add 192.0.2.1/24 dev eth0"]:
        subprocess.run(["ip", *line.split()], check=True)
    with tempfile.TemporaryDirectory() as folder:
        data, corefile = Path(folder, "data"), Path(folder, "Corefile")
        kubeconfig = data / "skiff.yaml"
        corefile.write_text(COREFILE.format(kubeconfig=kubeconfig))
        server = Server(skiff, data, ["--log-level=error"], port=6443, is_loopback_only=False, has_node=True)
        try:
            with server.running(signal.SIGTERM):
                subprocess.run([skiff, "wait", f"--kubeconfig={kubeconfig}"], check=True)
                with running([coredns, "-conf", corefile], Path(folder, "coredns.log")):
                    return min(1, compare([one for objects, _ in cases for one in objects], queries, kubeconfig))
        finally:
            subprocess.run([skiff, "killall", f"--data-dir={data}"], check=False)


if __name__ == "__main__":
    sys.exit(main())
