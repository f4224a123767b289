"""Migrates a cluster that Kubernetes' own programs created, and compares every object.

    SKIFF_BINARY=target/release/skiff tools/lab/isolate --network loopback python3 tests/api/migrate/upstream.py WORK_DIR [MANIFEST...]

Needs root, PyYAML, kubeadm, kube-apiserver, kube-controller-manager, kubectl, etcd and etcdctl. A second run reuses the
cluster in WORK_DIR. With SKIFF_KINE=PROGRAM, kube-apiserver writes to that kine with SQLite instead of etcd.
"""

import base64
import json
import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

import yaml

from common import Client, Kine, fingerprint, migrate, process, run, server, until, write

WORK = Path(sys.argv[1]).resolve()
ROOT = WORK / "root"
PKI = ROOT / "etc/kubernetes/pki"
ADDRESS = "192.0.2.1"
ETCD = "https://127.0.0.1:2379"
KINE = os.environ.get("SKIFF_KINE")
# A server updates these when it starts.
RECONCILED = ("services/default/kubernetes", "endpoints/default/kubernetes", "endpointslices.discovery.k8s.io/default/kubernetes",
              "configmaps/kube-system/extension-apiserver-authentication", "clusterroles.rbac.authorization.k8s.io//system:")


def kubeadm(*phase):
    run("kubeadm", "--rootfs", ROOT, "init", "phase", *phase, "--config=/kubeadm.yaml")


def static_pod(name, *extra):
    command = yaml.safe_load((ROOT / f"etc/kubernetes/manifests/{name}.yaml").read_text())["spec"]["containers"][0]["command"]
    # etcd 3.4 lacks these flags.
    command = [arg.replace("=/", f"={ROOT}/") for arg in command if not arg.startswith(("--feature-gates", "--watch-progress"))]
    if KINE and name == "kube-apiserver":
        command = [arg for arg in command if not arg.startswith("--etcd-")] + ["--etcd-servers=http://127.0.0.1:2379"]
    return process(WORK / f"{name}.log", *command, *extra)


def etcdctl(*args):
    client = PKI / "apiserver-etcd-client"
    return run("etcdctl", "--command-timeout=2m", "--endpoints", ETCD, "--cacert", PKI / "etcd/ca.crt", "--cert", f"{client}.crt", "--key", f"{client}.key", *args)


def configure():
    version = {"apiVersion": "kubeadm.k8s.io/v1beta4"}
    write(ROOT / "kubeadm.yaml", yaml.safe_dump_all([
        version | {"kind": "InitConfiguration", "localAPIEndpoint": {"advertiseAddress": ADDRESS},
                   "nodeRegistration": {"name": "one", "criSocket": "unix:///none.sock"}},
        version | {"kind": "ClusterConfiguration", "kubernetesVersion": run("kubeadm", "version", "-o=short").decode().strip(),
                   "networking": {"podSubnet": "10.200.0.0/16", "dnsDomain": "edge.test"},
                   "apiServer": {"certSANs": ["127.0.0.1"], "extraArgs": [{"name": "encryption-provider-config", "value": "/keys.yaml"}]}},
    ]))
    keys = {"keys": [{"name": "one", "secret": base64.b64encode(os.urandom(32)).decode()}]}
    providers = {"secrets": "aescbc", "configmaps": "secretbox", "serviceaccounts": "aesgcm"}
    write(ROOT / "keys.yaml", json.dumps({
        "apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration",
        "resources": [{"resources": [resource], "providers": [{name: keys}]} for resource, name in providers.items()],
    }))
    for phase in ("certs all", "kubeconfig all", "etcd local", "control-plane all"):
        kubeadm(*phase.split())
    user = yaml.safe_load((ROOT / "etc/kubernetes/super-admin.conf").read_text())["users"][0]["user"]
    write(WORK / "admin.crt", base64.b64decode(user["client-certificate-data"]))
    write(WORK / "admin.key", base64.b64decode(user["client-key-data"]))


def fill(api):
    api.call("POST", "/api/v1/nodes", {"metadata": {"name": "one"}})
    for phase in ("upload-config kubeadm", "bootstrap-token", "addon all"):
        kubeadm(*phase.split())
    kubectl = ["kubectl", "--kubeconfig", ROOT / "etc/kubernetes/super-admin.conf", "--cache-dir", WORK / "cache"]
    for manifest in sys.argv[2:]:
        subprocess.run([*kubectl, "create", "--validate=false", "-f", manifest], stdout=subprocess.DEVNULL)
    with static_pod("kube-controller-manager", "--kube-api-qps=500"):
        until("pods are created", lambda: api.get("/api/v1/pods")["items"])
        time.sleep(10)
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    api.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", {"metadata": {"name": "sensors.edge.test"}, "spec": {
        "group": "edge.test", "scope": "Namespaced", "names": {"plural": "sensors", "kind": "Sensor"},
        "versions": [{"name": name, "served": True, "storage": name == "v1", "schema": schema} for name in ("v1", "v1beta1")]}})
    until("sensors are served", lambda: api.send("GET", "/apis/edge.test/v1/sensors")[0] == 200)
    for n in range(1000):
        pod = {"containers": [{"name": "app", "image": f"app:{n}", "resources": {"limits": {"cpu": f"{n + 1}m"}}}]}
        for group, resource, body in (
            ("api/v1", "secrets", {"data": {"key": base64.b64encode(os.urandom(n)).decode()}}),
            ("api/v1", "configmaps", {"data": {"text": "<Grüße 世界>\n" * n}}),
            ("api/v1", "pods", {"spec": pod}),
            ("apis/batch/v1", "cronjobs", {"spec": {"schedule": "@yearly", "jobTemplate": {"spec": {"template": {"spec": pod | {"restartPolicy": "Never"}}}}}}),
            ("apis/edge.test/v1", "sensors", {"apiVersion": "edge.test/v1", "kind": "Sensor", "spec": [n / 7, 2**62 + n, None, {}]}),
        ):
            path = f"/{group}/namespaces/default/{resource}"
            api.call("POST", path, body | {"metadata": {"name": f"item-{n}"}})
            if n % 50 == 0:
                api.call("DELETE", f"{path}/item-{n}")


def collections(api):
    """The paths of all stored resources, by name."""
    paths = {}
    groups = [(f".{group['name']}", f"/apis/{version['groupVersion']}") for group in api.get("/apis")["groups"] for version in group["versions"]]
    for suffix, path in [("", "/api/v1"), *groups]:
        status, body = api.send("GET", path)
        for resource in json.loads(body)["resources"] if status == 200 and suffix != ".events.k8s.io" else []:
            if "watch" in resource["verbs"]:
                paths.setdefault(resource["name"] + suffix, f"{path}/{resource['name']}")
    return paths


def dump(api, paths):
    return {
        f"{name}/{item['metadata'].get('namespace', '')}/{item['metadata']['name']}": item | {"apiVersion": None, "kind": None}
        for name, path in paths.items() for item in api.get(path)["items"]
    }


def record():
    """Fills the datastore through kube-apiserver, and returns what that serves."""
    with static_pod("kube-apiserver") as api_server:
        until("kube-apiserver is ready", lambda: Client(6443, PKI / "ca.crt").send("GET", "/readyz")[0] == 200)
        api = Client(6443, PKI / "ca.crt", WORK / "admin")
        fill(api)
        token = api.call("POST", "/api/v1/namespaces/default/serviceaccounts/default/token", {"spec": {"expirationSeconds": 10**7}})
        paths = collections(api)
        expected = {"paths": paths, "objects": dump(api, paths), "token": token["status"]["token"], "jwks": api.get("/openid/v1/jwks")}
        api_server.kill()
    return expected


def create_with_kine():
    endpoint = f"sqlite://{ROOT}/state.db?_journal_mode=WAL&_busy_timeout=30000&_txlock=immediate"
    with process(WORK / "kine.log", KINE, "--listen-address=127.0.0.1:2379", f"--endpoint={endpoint}"):
        return record()


def create_with_etcd():
    with static_pod("etcd"):
        expected = record()
        etcdctl("snapshot", "save", ROOT / "snapshot.db")
        kine = Kine(WORK / "kine.db")
        entries = json.loads(etcdctl("get", "--prefix", "/", "--write-out=json"))["kvs"]
        for n, entry in enumerate(entries):
            kine.put(base64.b64decode(entry["key"]).decode(), base64.b64decode(entry["value"]), revision=entry["mod_revision"])
            if n == len(entries) // 2:
                kine.checkpoint()
        kine.db.commit()
        kine.crash(ROOT / "state.db")
    return expected


def compare(name, *args):
    expected, data = json.loads((WORK / "expected.json").read_text()), WORK / name
    shutil.rmtree(data, ignore_errors=True)
    omitted = {key for keys in migrate(ROOT, data, *args)["omitted"].values() for key in keys}
    with server(data, "--disable-controller-manager", "--disable-scheduler", "--event-ttl=9999h") as port:
        api = Client(port, PKI / "ca.crt", WORK / "admin")
        assert Client(port, PKI / "ca.crt", token=expected["token"]).user() == "system:serviceaccount:default:default"
        assert api.get("/openid/v1/jwks") == expected["jwks"]
        found = dump(api, expected["paths"])
    write(WORK / "found.json", json.dumps(found))
    wanted = {key: item for key, item in expected["objects"].items() if key not in omitted}
    assert all(found[key]["metadata"]["uid"] == item["metadata"]["uid"] for key, item in wanted.items())
    different = [key for key, item in wanted.items() if found[key] != item]
    print(f"{name}: {len(wanted) - len(different)} identical, {len(different)} updated at startup, {len(omitted)} omitted")
    assert all(key.startswith(RECONCILED) for key in different), different


assert not run("ip", "link", "show", "up"), "run this in a new network namespace"
run("ip", "link", "set", "lo", "up")
run("ip", "address", "add", ADDRESS, "dev", "lo")
if not (WORK / "expected.json").exists():
    configure()
    write(WORK / "expected.json", json.dumps(create_with_kine() if KINE else create_with_etcd()))
before = fingerprint(ROOT)
if not KINE:
    compare("database")
    compare("snapshot", "--snapshot", ROOT / "snapshot.db")
compare("sqlite", "--datastore-file", ROOT / "state.db")
assert fingerprint(ROOT) == before
if not KINE:
    with static_pod("etcd"):
        compare("endpoint", "--datastore-endpoint", ETCD)
