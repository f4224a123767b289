"""What must be true some time after the last fault. Each function yields what is not."""

import contextlib
import ipaddress
import json
import re
from collections.abc import Iterator
from datetime import datetime

from api import APPS, CORE, JOBS, Json, has, has_ended, is_deleting, name_of
from cluster import Cluster
from host import Host
from system import read
from traffic import Traffic, connect, fetch

POD_ADDRESS = r"(?:10\.42\.|fd00:42:)\S+"


def unsettled(cluster: Cluster, traffic: Traffic, healed_at: float) -> Iterator[str]:
    """The cheap checks come first, since a caller that polls stops at the first finding."""
    yield from check_nodes(cluster, healed_at)

    pods = [pod for pod in cluster.api.items("/api/v1/pods") if not has_ended(pod) or is_deleting(pod)]
    yield from check_pods(cluster, pods)
    yield from check_controllers(cluster, pods)
    yield from check_network(cluster, pods)
    yield from traffic.unsettled()
    yield from check_status(cluster)


def check_status(cluster: Cluster) -> Iterator[str]:
    is_upgrading = not all(host.binary.samefile(cluster.hosts[0].binary) for host in cluster.hosts)
    for host in cluster.hosts:
        report = status_of(host)
        is_refused = any(problem["reason"] == "FailoverRefused" for problem in report["problems"])
        if cluster.topology.failover and not cluster.has_failover and host in cluster.servers and not is_refused:
            yield f"status on {host.name} does not say that fail-over is refused"
        for problem in problems_of_workloads(report):
            # The pod of a brief namespace has no controller, so it rightly stays a problem once a fault has ended it.
            if not re.fullmatch(r"ns\d+", problem["chain"][0]["namespace"]):
                yield f"status on {host.name}: {problem['reason']} {problem['chain']}"
        for problem in report["problems"]:
            # The copy on the spare host does back up this claim.
            is_expected = all(words in problem["message"] for words in ("default/probe-restored", "another copy of this cluster"))
            is_expected |= cluster.may_have_diverged and problem["reason"] == "SnapshotsDiverged"
            # Only fail-over spreads replicas again after a fault.
            is_expected |= problem["reason"] == "ReplicasOnOneNode"
            # The soak has no destination, or one on the disk that all hosts share.
            is_expected |= problem["reason"] in ("ClaimsNotBackedUp", "DestinationOnOwnDisk")
            is_expected |= problem["reason"] == "FailoverRefused" and not cluster.has_failover
            if not is_expected and not (is_upgrading and problem["reason"] == "VersionSkew"):
                yield f"status on {host.name}: {problem['reason']} {problem['message']}"


def is_outage_reported(cluster: Cluster, deployment: str | None) -> bool:
    """Whether each server that runs reports a problem of that Deployment, or without a name, an error of the cluster."""
    reports = [status_of(server) for server in cluster.servers if server.main()]
    if not deployment:
        return not any(report["healthy"] for report in reports)
    return all(any(problem["chain"][0]["name"] == deployment for problem in problems_of_workloads(report)) for report in reports)


def status_of(host: Host) -> Json:
    return dict(json.loads(host.skiff("status", "-o", "json", check=False)))


def problems_of_workloads(report: Json) -> list[Json]:
    """Agents examine none."""
    return list((report.get("workloads") or {}).get("problems", []))


def check_nodes(cluster: Cluster, healed_at: float) -> Iterator[str]:
    # A node stays Ready for 40 s whatever happens, so only a new heartbeat shows that it is back.
    leases = cluster.api.items("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases")
    renewed = {name_of(lease) for lease in leases if datetime.fromisoformat(lease["spec"]["renewTime"]).timestamp() > healed_at}
    yield from (f"{host.name} has sent no heartbeat" for host in cluster.nodes if host.name not in renewed)

    nodes = {name_of(node): node for node in cluster.api.items("/api/v1/nodes")}
    yield from (f"no host is the Node {name}" for name in nodes.keys() - {host.name for host in cluster.nodes})
    for host in cluster.nodes:
        node = nodes.get(host.name)
        if not node or not has(node, "Ready"):
            yield f"{host.name} is not Ready"
        elif node["status"]["nodeInfo"]["bootID"] != host.boot_id:
            yield f"{host.name} reports an old boot ID"
        elif host.ip not in (entry["address"] for entry in node["status"]["addresses"]):
            yield f"{host.name} reports an old address"
        elif taints := node["spec"].get("taints"):
            yield f"{host.name} has the taint {taints[0]['key']}"


def check_pods(cluster: Cluster, pods: list[Json]) -> Iterator[str]:
    real = {uid: addresses for node in cluster.nodes for uid, addresses in real_addresses(node).items()}
    used = [address for addresses in real.values() for address in addresses]
    for address in {address for address in used if used.count(address) > 1}:
        cluster.violation(f"two pods have {address}", [uid for uid in real if address in real[uid]])

    live = {group.name for node in cluster.nodes for group in node.containers()}
    families = 2 if cluster.topology.dual_stack else 1
    for pod in pods:
        name = f"pod {pod['metadata']['namespace']}/{name_of(pod)} on {pod['spec'].get('nodeName')}"
        addresses = real.get(pod["metadata"]["uid"], set())
        if is_deleting(pod):
            yield f"{name} is Terminating"
        elif not has(pod, "Ready"):
            yield f"{name} is {pod['status']['phase']}, not ready"
        elif sorted(addresses) != reported_addresses([pod]) or len(addresses) != families:
            yield f"{name} reports {reported_addresses([pod])} and has {addresses}"
        elif pod["status"]["containerStatuses"][0]["containerID"].split("/")[-1] not in live:
            yield f"{name} reports a dead container as running"


def check_controllers(cluster: Cluster, pods: list[Json]) -> Iterator[str]:
    api = cluster.api
    yield from (f"{name_of(job)} is not complete" for job in api.items(JOBS) if not has(job, "Complete"))
    for resource, app, count in ("deployments", "web", 2), ("statefulsets", "db", 2), ("daemonsets", "jailed", len(cluster.nodes)):
        status = api.get(f"{APPS}/{resource}/{app}")["status"]
        if status.get("readyReplicas", status.get("numberReady")) != count or len(pods_of(app, pods)) != count:
            yield f"{app} does not have {count} ready pods"

    for item in api.items("/api/v1/namespaces") + api.items("/api/v1/persistentvolumes"):
        if item["status"]["phase"] not in ("Active", "Bound"):
            yield f"{name_of(item)} is {item['status']['phase']}"

    services = {"web": reported_addresses(pods_of("web", pods)), "kubernetes": sorted(server.ip for server in cluster.servers)}
    for service, wanted in services.items():
        slices = api.items(f"/apis/discovery.k8s.io/v1/endpointslices?labelSelector=kubernetes.io/service-name={service}")
        endpoints = [endpoint for each in slices for endpoint in each.get("endpoints") or []]
        found = sorted(endpoint["addresses"][0] for endpoint in endpoints)
        if found != wanted or not all(endpoint["conditions"]["ready"] for endpoint in endpoints):
            yield f"the endpoints {found} of {service} are not ready, or not {wanted}"


def check_network(cluster: Cluster, pods: list[Json]) -> Iterator[str]:
    page = cluster.api.get(f"{CORE}/configmaps/page")["data"]["index.html"]
    cluster_ips = cluster.api.get(f"{CORE}/services/web")["spec"]["clusterIPs"]
    web = reported_addresses(pods_of("web", pods))

    for node in cluster.nodes:
        for address in [*web, *cluster_ips, node.ip]:
            if (answer := fetch(node.init, address)) != page:
                yield f"{node.name} gets {answer!r} from {address}, not {page}"

        answer = node.run("busybox", "nslookup", "pods.default.svc.cluster.local", "10.43.0.10", check=False)
        if (named := sorted(re.findall(POD_ADDRESS, answer))) != web:
            yield f"the DNS of {node.name} names {named}, not {web}"

        # A pod's own node may always reach it.
        for address in reported_addresses([pod for pod in pods_of("jailed", pods) if pod["spec"].get("nodeName") != node.name]):
            with contextlib.suppress(ConnectionError), connect(node.init, address, 80, seconds=0.05):
                yield f"{node.name} reaches the jailed {address}"


def pods_of(app: str, pods: list[Json]) -> list[Json]:
    return [pod for pod in pods if pod["metadata"].get("labels", {}).get("app") == app]


def reported_addresses(pods: list[Json]) -> list[str]:
    return sorted(entry["ip"] for pod in pods for entry in pod["status"].get("podIPs", []))


def real_addresses(node: Host) -> dict[str, set[str]]:
    """The addresses that the processes of each pod have, by UID."""
    found: dict[str, set[str]] = {}
    for group, pids in node.containers().items():
        addresses = found.setdefault(group.parent.name.removeprefix("pod"), set())
        network = f"/proc/{pids[0]}/net"
        ipv4 = re.findall(r"(\S+)\n\s+/32 host", read(f"{network}/fib_trie"))
        ipv6 = re.findall(r"^(\w+) .* eth0$", read(f"{network}/if_inet6"), re.M)
        # runc joins the cgroup before the pod's network.
        if node.ip not in ipv4:
            own = ipv4 + [str(ipaddress.IPv6Address(int(digits, 16))) for digits in ipv6]
            addresses.update(address for address in own if re.match(POD_ADDRESS, address))
    return found
