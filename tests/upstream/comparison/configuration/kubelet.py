"""Starts a kubelet with a KubeletConfiguration and its drop-ins, and reads its `/configz`. No pod runs."""

import http.client
import json
import ssl
import subprocess
import time
from contextlib import closing
from pathlib import Path

from ..cluster import ADDRESS, PORT, START_SECS_MAX, Cluster, Options, start_cluster, wait_until
from ..local_server import Process
from ..part import Json, Scenario, Side
from .files import ACCEPTED, REFUSED, check_with_skiff, expand, write_files
from .mock import WITHOUT_IDENTITY
from .units import amount, seconds

SOCKET = "/run/containerd/containerd.sock"
CONTAINERD = """version = 2
root = "{folder}/containerd"
[plugins."io.containerd.grpc.v1.cri"]
cni.conf_dir = "{folder}/cni"
"""
# The play's namespaces protect the kernel's parameters. These mounts are theirs too.
READ_ONLY = """
    for dir in /etc /opt /usr; do mount --rbind $dir $dir && mount -o remount,bind,ro $dir || exit; done
    for dir in $(findmnt -n -l -o TARGET -t cgroup,cgroup2); do mount -o remount,bind,ro $dir || exit; done
"""
UPSTREAM_FLAGS = [
    "--anonymous-auth=true",
    "--authentication-token-webhook=false",
    "--authorization-mode=AlwaysAllow",
    "--cgroups-per-qos=false",
    "--enforce-node-allocatable=",
    "--fail-cgroupv1=false",
    "--fail-swap-on=false",
    "--feature-gates=KubeletInUserNamespace=true",
    "--make-iptables-util-chains=false",
    "--oom-score-adj=0",
]
ANSWER_SECS_MAX = 90
POLL_SECS = 0.2
CRITICAL_PRIORITY = 2_000_000_000

PLAIN = ["containerLogMaxFiles", "cpuCFSQuota", "cpuManagerPolicy", "imageGCHighThresholdPercent", "imageGCLowThresholdPercent", "maxPods"]
PLAIN += ["port", "serializeImagePulls"]
# Go leaves these out when they are zero.
OPTIONAL = ["allowedUnsafeSysctls", "evictionMaxPodGracePeriod", "protectKernelDefaults", "providerID", "seccompDefault"]
OPTIONAL += ["singleProcessOOMKill", "staticPodPath"]
DURATIONS = ["evictionPressureTransitionPeriod", "imageMaximumGCAge", "imageMinimumGCAge"]
AMOUNTS = ["evictionHard", "evictionMinimumReclaim", "evictionSoft", "kubeReserved", "systemReserved"]


def play(side: Side, scenarios: list[Scenario], folder: Path) -> dict[str, Json]:
    subprocess.run(["sh", "-c", READ_ONLY], check=True)
    (folder / "containerd.toml").write_text(CONTAINERD.format(folder=folder))
    containerd = Process(["containerd", f"--config={folder}/containerd.toml"], folder / "containerd.log")
    wait_until(Path(SOCKET).exists, START_SECS_MAX)
    containerd.check()

    # Upstream's kubelet runs without a server.
    server = None if side.is_upstream else start_cluster(side, folder / "server", Options(has_controllers=False))
    if server:
        # An agent's certificate does not have the address that it shares with the server.
        server.api.context.check_hostname = False

    observations = {}
    for scenario in scenarios:
        own_folder = folder / scenario.name
        write_files(scenario.setup["files"], own_folder)
        (own_folder / "drop-ins").mkdir(exist_ok=True)
        observations[scenario.name] = (
            observe_skiff(side, server, scenario, own_folder) if server else observe_upstream(side, scenario, own_folder)
        )
    return observations


def observe_skiff(side: Side, server: Cluster, scenario: Scenario, folder: Path) -> Json:
    arguments = [f"--kubelet-config={folder}/kubelet.yaml", f"--kubelet-config-dir={folder}/drop-ins", *flags_of(scenario, folder)]
    verdict = check_with_skiff(side, arguments, folder / "check.log")
    if verdict == REFUSED or not scenario.steps:
        return {"file": verdict}

    command = [str(side.skiff), "agent", "--config=/dev/null", f"--data-dir={folder.parent}/agent", "--node-name=n", *arguments]
    command += [f"--server=https://{ADDRESS}:{PORT}", f"--token-file={server.kubeconfig.parent}/data/server/token"]
    config = configz([*command, f"--container-runtime-endpoint=unix://{SOCKET}"], server.api.context, scenario, folder)
    return {"file": REFUSED} if config is None else {"file": verdict, "effect": effect_of(config, folder)}


def observe_upstream(side: Side, scenario: Scenario, folder: Path) -> Json:
    # The path of a socket has at most 107 bytes. A kubelet that ends for that reason would seem to refuse its file.
    short_folder = Path("/run") / scenario.name
    short_folder.unlink(missing_ok=True)
    short_folder.symlink_to(folder)

    command = [
        f"{side.programs}/kubelet",
        f"--config={folder}/kubelet.yaml",
        f"--root-dir={short_folder}/root",
        f"--cert-dir={folder.parent}/pki",
    ]
    command += [f"--volume-plugin-dir={folder}/plugins", "--hostname-override=n", *UPSTREAM_FLAGS, *flags_of(scenario, folder)]
    command += [f"--config-dir={folder}/drop-ins"] * any((folder / "drop-ins").iterdir())

    config = configz(command, WITHOUT_IDENTITY, scenario, folder)
    if config is None:
        return {"file": REFUSED}
    return {"file": ACCEPTED} | ({"effect": effect_of(as_applied(config), folder)} if scenario.steps else {})


def flags_of(scenario: Scenario, folder: Path) -> list[str]:
    return [f"--{expand(flag, folder)}" for flag in scenario.setup["flags"]]


def configz(command: list[str], context: ssl.SSLContext, scenario: Scenario, folder: Path) -> Json | None:
    """None if the kubelet ends instead."""
    process = Process(command, folder / "kubelet.log")
    deadline = time.monotonic() + ANSWER_SECS_MAX
    try:
        while process.popen.poll() is None:
            try:
                return fetch_configz(scenario.setup["port"], context)
            except (OSError, http.client.HTTPException) as error:
                if time.monotonic() > deadline:
                    raise TimeoutError(f"timed out waiting for /configz; see {process.log}") from error
                time.sleep(POLL_SECS)
        return None
    finally:
        process.kill()


def fetch_configz(port: int, context: ssl.SSLContext) -> Json:
    with closing(http.client.HTTPSConnection(ADDRESS, port, context=context, timeout=ANSWER_SECS_MAX)) as connection:
        connection.request("GET", "/configz")
        response = connection.getresponse()
        if response.status != 200:
            raise http.client.HTTPException(f"{response.status} {response.read()!r}")
        return dict(json.load(response)["kubeletconfig"])


def as_applied(config: Json) -> Json:
    """Upstream shows the fields as they were written, and skiff as they are applied."""
    applied = dict(config)
    for field in ["evictionHard", "evictionSoft"]:
        applied[field] = {signal: value for signal, value in config.get(field, {}).items() if value not in ["0%", "100%"]}
    applied["evictionSoftGracePeriod"] = {signal: config["evictionSoftGracePeriod"][signal] for signal in applied["evictionSoft"]}
    applied["resolvConf"] = config["resolvConf"] or "/dev/null"
    applied["podPidsLimit"] = config["podPidsLimit"] or -1

    if listed := config.get("reservedSystemCPUs"):
        applied["kubeReserved"] = config.get("kubeReserved", {}) | {"cpu": "0"}
        applied["systemReserved"] = config.get("systemReserved", {}) | {"cpu": str(len(listed.split(",")))}
    if config["serializeImagePulls"] or config.get("maxParallelImagePulls") == 1:
        applied |= {"serializeImagePulls": True, "maxParallelImagePulls": 1}

    total = seconds(config["shutdownGracePeriod"])
    critical = seconds(config["shutdownGracePeriodCriticalPods"])
    if total:
        periods = {0: total - critical, CRITICAL_PRIORITY: critical}
        applied["shutdownGracePeriodByPodPriority"] = [
            {"priority": key, "shutdownGracePeriodSeconds": secs} for key, secs in periods.items()
        ]
    return applied


def effect_of(config: Json, folder: Path) -> Json:
    config = json.loads(json.dumps(config).replace(str(folder), "$DIR"))
    periods = config.get("shutdownGracePeriodByPodPriority") or []
    return {
        **{field: config[field] for field in PLAIN},
        **{field: config.get(field) or None for field in OPTIONAL},
        **{field: seconds(config[field]) for field in DURATIONS},
        **{field: {key: amount(value) for key, value in config.get(field, {}).items()} for field in AMOUNTS},
        "containerLogMaxSize": amount(config["containerLogMaxSize"]),
        "evictionSoftGracePeriod": {signal: seconds(period) for signal, period in config["evictionSoftGracePeriod"].items()},
        "maxContainerRestartPeriod": seconds(config["crashLoopBackOff"].get("maxContainerRestartPeriod", "5m")),
        "maxParallelImagePulls": config.get("maxParallelImagePulls", "unlimited"),
        "podPidsLimit": config["podPidsLimit"],
        "registerWithTaints": [[taint["key"], taint.get("value", ""), taint["effect"]] for taint in config.get("registerWithTaints", [])],
        "resolvConf": config.get("resolvConf"),
        "shutdown": sorted([period["priority"], period["shutdownGracePeriodSeconds"]] for period in periods),
        "swapBehavior": config["memorySwap"].get("swapBehavior", "NoSwap"),
    }
