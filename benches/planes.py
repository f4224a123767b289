"""The processes that scale.py measures: control planes, hollow nodes, and a real agent. All run in its network namespace."""

import contextlib
import http.client
import json
import re
import select
import ssl
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from local_server import Server

# The address at which the real agent reaches the server.
ADDRESS = "192.0.2.1"
PORT = 6443
CLUSTER_CIDR = "10.128.0.0/9"
START_SECS_MAX = 90
REQUEST_SECS_MAX = 60


class Failure(Exception):
    """A phase cannot go on."""


def run(line: str, stdin: str | None = None) -> str:
    return subprocess.run(line.split(), check=True, capture_output=True, text=True, input=stdin).stdout


def until(what: str, is_done: Callable[[], object], secs_max: float, pause_secs: float = 0.1) -> float:
    """Returns the seconds that it took."""
    began = time.monotonic()
    while not is_done():
        if time.monotonic() - began > secs_max:
            raise Failure(f"timed out after {secs_max:.0f} s waiting for {what}")
        time.sleep(pause_secs)
    return time.monotonic() - began


class Process:
    def __init__(self, command: list[str], log: Path, pipes: bool = False) -> None:
        self.command, self.log = command, log
        with log.open("a") as output:
            stdin, stdout = (subprocess.PIPE, subprocess.PIPE) if pipes else (subprocess.DEVNULL, output.fileno())
            self.popen = subprocess.Popen(command, stdin=stdin, stdout=stdout, stderr=output, text=True)

    def check(self) -> None:
        if self.popen.poll() is not None:
            raise Failure(f"{self.command[0]} ended with {self.popen.returncode}: {self.log.read_text()[-1000:]}")

    def kill(self) -> None:
        self.popen.kill()
        self.popen.wait()

    def read_line(self, secs_max: float) -> str:
        assert self.popen.stdout
        if not select.select([self.popen.stdout], [], [], secs_max)[0]:
            raise Failure(f"{self.command[0]} did not answer within {secs_max:.0f} s")
        if not (line := self.popen.stdout.readline()):
            self.popen.wait()
            self.check()
        return line

    def cpu_secs(self) -> float:
        self.check()
        # The clock of another process, as clock_getcpuclockid names it. /proc has only hundredths of a second.
        return time.clock_gettime(~self.popen.pid << 3 | 2)

    def memory_mib(self, field: str = "VmRSS") -> float:
        self.check()
        return int(re.findall(rf"{field}:\s*(\d+)", Path(f"/proc/{self.popen.pid}/status").read_text())[0]) / 1024


class Api:
    """An administrator's connection, for one thread."""

    def __init__(self, tls: Path, port: int) -> None:
        context = ssl.create_default_context(cafile=tls / "server-ca.crt")
        context.load_cert_chain(tls / "client-admin.crt", tls / "client-admin.key")
        self.connection = http.client.HTTPSConnection("127.0.0.1", port, context=context, timeout=REQUEST_SECS_MAX)

    def chunks(self, method: str, path: str, body: object = None) -> Iterator[bytes]:
        content_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
        try:
            self.connection.request(method, path, None if body is None else json.dumps(body), {"Content-Type": content_type})
            response = self.connection.getresponse()
            if response.status >= 300:
                raise Failure(f"{method} {path}: {response.status} {response.read()[:300]!r}")
            while chunk := response.read(1 << 20):
                yield chunk
        except (OSError, http.client.HTTPException) as error:
            self.connection.close()
            raise Failure(f"{method} {path}: {error!r}") from error

    def text(self, method: str, path: str, body: object = None) -> str:
        return b"".join(self.chunks(method, path, body)).decode()

    def call(self, method: str, path: str, body: object = None) -> Any:
        return json.loads(self.text(method, path, body))

    def has(self, path: str) -> bool:
        try:
            self.text("GET", path)
        except Failure:
            return False
        return True


class Plane:
    """A control plane. Its certificates have the names that skiff gives them."""

    # What its nodes watch: see hollow/main.rs.
    watches = ""

    def __init__(self, root: Path, port: int = PORT) -> None:
        self.folder = Path(tempfile.mkdtemp(dir=root))
        self.tls, self.kubeconfig, self.port = self.folder / "data/server/tls", self.folder / "kubeconfig", port
        self.processes: list[Process] = []

    def start(self) -> None:
        raise NotImplementedError

    def restart(self) -> None:
        """Kills the API server, and waits for the next one."""
        self.processes[0].kill()
        self.processes[0] = Process(self.processes[0].command, self.processes[0].log)
        self.until_serves("/readyz")

    def stop(self) -> None:
        for process in self.processes:
            process.kill()

    def api(self) -> Api:
        return Api(self.tls, self.port)

    def until_serves(self, path: str) -> None:
        def serves() -> bool:
            for process in self.processes:
                process.check()
            with contextlib.suppress(OSError):  # the certificates are being written
                return self.kubeconfig.exists() and self.api().has(path)
            return False

        until(path, serves, START_SECS_MAX)

    def cpu_secs(self) -> float:
        return sum(process.cpu_secs() for process in self.processes)

    def memory_mib(self, field: str = "VmRSS") -> float:
        return sum(process.memory_mib(field) for process in self.processes)

    def cores_used(self, secs: float) -> float:
        before, began = self.cpu_secs(), time.monotonic()
        time.sleep(secs)
        return (self.cpu_secs() - before) / (time.monotonic() - began)

    def settle(self, secs_max: float) -> None:
        """Waits until the controllers have caught up. A plane that is never calm is measured anyway."""
        deadline = time.monotonic() + secs_max
        while self.cores_used(1) > 0.4 and time.monotonic() < deadline:
            pass


class Skiff(Plane):
    watches = "agent"

    def __init__(self, root: Path, binary: str, port: int = PORT, joins: "Skiff | None" = None, flags: str = "") -> None:
        super().__init__(root, port)
        self.binary, self.joins, self.token = binary, joins, self.folder / "data/server/token"
        self.flags = flags

    def start(self) -> None:
        flags = f"--node-name server-{self.port} --advertise-address {ADDRESS} --cluster-cidr {CLUSTER_CIDR} {self.flags}"
        if self.joins:
            flags += f" --server https://{ADDRESS}:{self.joins.port} --token-file {self.joins.token}"
        server = Server(self.binary, self.folder / "data", flags.split(), self.port, kubeconfig=self.kubeconfig, is_loopback_only=False)
        self.processes = [Process(server.command(), self.folder / "server.log")]
        self.until_serves("/api/v1/namespaces/default/serviceaccounts/default")


class Upstream(Plane):
    """etcd, kube-apiserver, and a controller manager and scheduler without their low default rate limits."""

    watches = "upstream"

    def __init__(self, root: Path, programs: str, flags: str = "") -> None:
        super().__init__(root)
        self.programs, self.flags = programs, flags

    def start(self) -> None:
        tls = self.tls
        self.write_credentials()
        server = f"--etcd-servers=http://127.0.0.1:2379 --secure-port={self.port} --advertise-address={ADDRESS}"
        server += f" --tls-cert-file={tls}/serving.crt --tls-private-key-file={tls}/serving.key --client-ca-file={tls}/client-ca.crt"
        server += f" --service-account-key-file={tls}/serving.crt --service-account-signing-key-file={tls}/serving.key"
        server += " --service-account-issuer=https://kubernetes.default.svc --service-cluster-ip-range=10.43.0.0/16"
        server += " --authorization-mode=Node,RBAC --enable-admission-plugins=NodeRestriction"
        self.launch("kube-apiserver", f"{server} {self.flags}")
        urls = "--listen-client-urls=http://127.0.0.1:2379 --advertise-client-urls=http://127.0.0.1:2379"
        self.launch("etcd", f"--data-dir={self.folder}/etcd {urls} --listen-peer-urls=http://127.0.0.1:2380")
        self.until_serves("/readyz")

        client = f"--kubeconfig={self.kubeconfig} --leader-elect=false --secure-port=0 --kube-api-qps=1000 --kube-api-burst=2000"
        self.launch("kube-controller-manager", f"{client} --allocate-node-cidrs --cluster-cidr={CLUSTER_CIDR}")
        self.launch("kube-scheduler", client)
        self.until_serves("/api/v1/namespaces/default/serviceaccounts/default")

    def launch(self, name: str, flags: str) -> None:
        self.processes.append(Process([f"{self.programs}/{name}", *flags.split()], self.folder / f"{name}.log"))

    def write_credentials(self) -> None:
        tls = self.tls
        tls.mkdir(parents=True)

        def certify(name: str, subject: str, extra: str = "") -> None:
            key = f"-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {tls}/{name}.key"
            run(f"openssl req -x509 {key} -out {tls}/{name}.crt -subj {subject} {extra}")

        def signed_by(authority: str) -> str:
            return f"-CA {tls}/{authority}.crt -CAkey {tls}/{authority}.key -addext basicConstraints=CA:FALSE"

        certify("server-ca", "/CN=server-ca")
        certify("client-ca", "/CN=client-ca")
        certify("serving", "/CN=kube-apiserver", signed_by("server-ca") + " -addext subjectAltName=IP:127.0.0.1")
        certify("client-admin", "/CN=admin/O=system:masters", signed_by("client-ca"))

        cluster = {"server": f"https://127.0.0.1:{self.port}", "certificate-authority": f"{tls}/server-ca.crt"}
        user = {"client-certificate": f"{tls}/client-admin.crt", "client-key": f"{tls}/client-admin.key"}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "bench", "cluster": cluster}],
            "users": [{"name": "bench", "user": user}],
            "contexts": [{"name": "bench", "context": {"cluster": "bench", "user": "bench"}}],
            "current-context": "bench",
        }
        self.kubeconfig.write_text(json.dumps(config))


class Hollow(Process):
    """The hollow nodes. hollow/main.rs describes their commands and counters."""

    def __init__(self, program: str, plane: Plane, nodes: int, watches: str) -> None:
        key = plane.folder / "client-ca.pkcs8"
        run(f"openssl pkcs8 -topk8 -nocrypt -in {plane.tls}/client-ca.key -out {key}")
        files = {"server_ca": f"{plane.tls}/server-ca.crt", "client_ca": f"{plane.tls}/client-ca.crt", "client_ca_key": str(key)}
        config = {"server": f"127.0.0.1:{plane.port}", "nodes": nodes, "watches": watches, **files}
        super().__init__([program, json.dumps(config)], plane.folder / "hollow.log", pipes=True)

    def ask(self, command: str = "") -> dict[str, int]:
        self.check()
        assert self.popen.stdin
        print(command, file=self.popen.stdin, flush=True)
        counters: dict[str, int] = json.loads(self.read_line(REQUEST_SECS_MAX))
        return counters

    def are_watching(self) -> bool:
        counters = self.ask()
        return counters["watching"] == counters["wanted"]


class Agent(Process):
    """A complete `skiff agent` in a network namespace of its own. A taint keeps pods away."""

    def __init__(self, plane: Skiff) -> None:
        self.link = f"a{time.monotonic_ns() % 10**12}"
        run(f"ip netns add {self.link}")
        run(f"ip link add {self.link} up master br0 type veth peer name eth0 netns {self.link}")
        inside = f"nsenter --net=/run/netns/{self.link}"
        setup = ["link set lo up", "link set eth0 up", "address add 192.0.2.2/24 dev eth0", f"route add default via {ADDRESS}"]
        run(f"{inside} ip -batch -", "\n".join(setup))
        run("ip neighbour flush dev br0")

        flags = f"--server https://{ADDRESS}:{plane.port} --token-file {plane.token} --data-dir {plane.folder}/agent"
        flags += " --config /dev/null --node-name real --node-taint bench=real:NoSchedule"
        super().__init__([*inside.split(), plane.binary, "agent", *flags.split()], plane.folder / "agent.log")

    def traffic_bytes(self) -> int:
        """In both directions, with headers and the probes of the pod network."""
        stats = json.loads(run(f"ip -json -statistics link show {self.link}"))[0]["stats64"]
        return int(stats["rx"]["bytes"] + stats["tx"]["bytes"])

    def kill(self) -> None:
        super().kill()
        run(f"ip link delete {self.link}")
