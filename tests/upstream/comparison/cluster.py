"""Starts the control plane of either side. It runs in namespaces of its own, so its ports are fixed, and it ends with them."""

import base64
import http.client
import subprocess
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from .api import Api
from .local_server import Process, Server
from .part import Side

ADDRESS = "192.0.2.1"
PORT = 6443
CLUSTER_CIDR = "10.128.0.0/9"
SERVICE_CIDR = "10.43.0.0/16"
ISSUER = "https://kubernetes.default.svc.cluster.local"
START_SECS_MAX = 300
# What upstream's components do not have.
PACKAGED = "coredns,dashboard,gateway-api,helm-controller,local-storage,logging,metrics-server,runtimes,servicelb,traefik"
PACKAGED += ",upgrade-controller"


@dataclass(frozen=True)
class Options:
    has_controllers: bool = True
    has_scheduler: bool = False
    # `NAME=VALUE` of kube-apiserver's flags, for both sides.
    api_flags: Sequence[str] = ()
    # Whole arguments, for `skiff server` and for upstream's kube-controller-manager.
    skiff_arguments: Sequence[str] = ()
    controller_arguments: Sequence[str] = ()


@dataclass
class Cluster:
    # An administrator's.
    kubeconfig: Path
    processes: list[Process] = field(default_factory=list)
    api: Api = field(init=False)

    def check(self) -> None:
        for process in self.processes:
            process.check()

    def wait_until_serves(self, path: str) -> None:
        def serves() -> bool:
            self.check()
            try:
                self.api = Api(self.kubeconfig, PORT)
                return self.api.request("GET", path).status == 200
            except (OSError, http.client.HTTPException):
                return False

        if not wait_until(serves, START_SECS_MAX):
            raise TimeoutError(f"timed out waiting for {path}; the logs are in {self.kubeconfig.parent}")

    def stop(self) -> None:
        for process in self.processes:
            process.kill()


def wait_until(condition: Callable[[], object], secs_max: float, pause_secs: float = 0.2) -> bool:
    deadline = time.monotonic() + secs_max
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(pause_secs)
    return True


def start_cluster(side: Side, folder: Path, options: Options) -> Cluster:
    """Returns a control plane without nodes, once it serves. Raises `Exited` if a component refuses to start."""
    folder.mkdir(parents=True, exist_ok=True)
    cluster = Cluster(folder / "kubeconfig")
    try:
        (start_upstream if side.is_upstream else start_skiff)(side, cluster, options)
        cluster.wait_until_serves("/api/v1/namespaces/default" + "/serviceaccounts/default" * options.has_controllers)
    except BaseException:
        cluster.stop()
        raise
    return cluster


def start_skiff(side: Side, cluster: Cluster, options: Options) -> None:
    folder = cluster.kubeconfig.parent
    flags = ["--disable-snapshots", f"--advertise-address={ADDRESS}", f"--disable={PACKAGED}"]
    flags += [f"--cluster-cidr={CLUSTER_CIDR}", f"--service-cidr={SERVICE_CIDR}"]
    flags += ["--disable-controller-manager"] * (not options.has_controllers) + ["--disable-scheduler"] * (not options.has_scheduler)
    flags += [f"--kube-apiserver-arg={flag}" for flag in options.api_flags]
    flags += options.skiff_arguments

    server = Server(side.skiff, folder / "data", flags, PORT, kubeconfig=cluster.kubeconfig, is_loopback_only=False)
    cluster.processes.append(Process(server.command(), folder / "skiff.log"))
    cluster.wait_until_serves("/readyz")


def start_upstream(side: Side, cluster: Cluster, options: Options) -> None:
    folder = cluster.kubeconfig.parent
    write_credentials(folder)

    def launch(name: str, *arguments: str) -> None:
        cluster.processes.append(Process([side.programs / name, *arguments], folder / f"{name}.log"))

    etcd = "http://127.0.0.1:2379"
    launch("etcd", f"--data-dir={folder}/etcd", f"--listen-client-urls={etcd}", f"--advertise-client-urls={etcd}", "--unsafe-no-fsync")

    flags = [f"etcd-servers={etcd}", f"advertise-address={ADDRESS}", f"service-cluster-ip-range={SERVICE_CIDR}", "allow-privileged"]
    flags += [f"tls-cert-file={folder}/serving.crt", f"tls-private-key-file={folder}/serving.key", f"client-ca-file={folder}/ca.crt"]
    flags += [f"service-account-key-file={folder}/serving.crt", f"service-account-signing-key-file={folder}/serving.key"]
    flags += [f"kubelet-client-certificate={folder}/admin.crt", f"kubelet-client-key={folder}/admin.key"]
    flags += [f"service-account-issuer={ISSUER}", "enable-admission-plugins=NodeRestriction"]
    if not any(flag.startswith(("authorization-mode=", "authorization-config=")) for flag in options.api_flags):
        flags.append("authorization-mode=Node,RBAC")
    launch("kube-apiserver", *(f"--{flag}" for flag in [*flags, *options.api_flags]))
    cluster.wait_until_serves("/readyz")

    client = [f"--kubeconfig={cluster.kubeconfig}", "--leader-elect=false", "--secure-port=0"]
    client += ["--kube-api-qps=1000", "--kube-api-burst=2000"]
    if options.has_controllers:
        keys = [f"--root-ca-file={folder}/ca.crt", f"--service-account-private-key-file={folder}/serving.key"]
        ranges = ["--allocate-node-cidrs", f"--cluster-cidr={CLUSTER_CIDR}"]
        launch("kube-controller-manager", *client, *keys, *ranges, *options.controller_arguments)
    if options.has_scheduler:
        launch("kube-scheduler", *client)


def write_credentials(folder: Path) -> None:
    def certify(name: str, subject: str, *extra: str) -> None:
        key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", f"{folder}/{name}.key"]
        command = ["openssl", "req", "-x509", *key, "-out", f"{folder}/{name}.crt", "-subj", subject, *extra]
        subprocess.run(command, check=True, capture_output=True)

    def encoded(name: str) -> str:
        return base64.b64encode((folder / name).read_bytes()).decode()

    signed = ["-CA", f"{folder}/ca.crt", "-CAkey", f"{folder}/ca.key", "-addext", "basicConstraints=CA:FALSE"]
    certify("ca", "/CN=ca", "-addext", "keyUsage=keyCertSign")
    certify("serving", "/CN=kube-apiserver", *signed, "-addext", f"subjectAltName=IP:127.0.0.1,IP:{ADDRESS}")
    certify("admin", "/CN=system:admin/O=system:masters", *signed)

    (folder / "kubeconfig").write_text(f"""apiVersion: v1
kind: Config
current-context: default
contexts:
- name: default
  context: {{cluster: default, user: default}}
clusters:
- name: default
  cluster:
    server: https://127.0.0.1:{PORT}
    certificate-authority-data: {encoded("ca.crt")}
users:
- name: default
  user:
    client-certificate-data: {encoded("admin.crt")}
    client-key-data: {encoded("admin.key")}
""")
