"""Saves the state of the API and of the hosts, for the diagnosis of a violation."""

import contextlib
import json
from pathlib import Path

from api import Api
from host import Host
from system import FAILURES, read

# What changes fastest comes first.
COLLECTIONS = [
    "/apis/discovery.k8s.io/v1/endpointslices",
    *(f"/api/v1/{name}" for name in ["nodes", "pods", "events", "namespaces", "persistentvolumes", "persistentvolumeclaims"]),
    *(f"/apis/apps/v1/{name}" for name in ["deployments", "replicasets", "statefulsets", "daemonsets"]),
    "/apis/coordination.k8s.io/v1/leases",
    "/apis/batch/v1/jobs",
]
COMMANDS = """
    exec 2>&1
    set -x
    nft list ruleset
    ip address; ip route; ip -6 route; ip neighbour; bridge fdb; ss -tnp
    busybox ps -o pid,ppid,stat,args
    df /var/lib; grep /var/lib /proc/mounts; cat /proc/loadavg
    ls -l /var/lib/storage "$SKIFF_DATA_DIR"/agent/kubelet/pods "$SKIFF_DATA_DIR"/agent/network
    timeout 10 "$0" crictl pods; timeout 10 "$0" crictl ps -a; timeout 10 "$0" status
"""


def save_objects(api: Api, folder: Path) -> None:
    failures = 0
    for path in COLLECTIONS:
        while failures <= len(api.servers):
            try:
                (folder / f"{Path(path).name}.json").write_text(json.dumps(api.get(path)))
                break
            except FAILURES as error:
                failures += 1
                (folder / f"error{failures}.txt").write_text(f"{path}: {error!r}\n")


def save_host(host: Host, folder: Path) -> None:
    save_runtime_log(host, folder)
    with contextlib.suppress(*FAILURES):
        state = host.run("env", f"SKIFF_DATA_DIR={host.data_inside}", "sh", "-c", COMMANDS, host.binary, check=False)
        (folder / f"{host.name}.txt").write_text(state)


def save_runtime_log(host: Host, folder: Path) -> None:
    (folder / f"{host.name}.containerd.log").write_text(read(host.data / "agent/containerd/containerd.log"))
