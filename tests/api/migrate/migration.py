"""Scenarios for `skiff migrate`, with files that SQLite, etcd and OpenSSL wrote. tests/api/migrate.rs runs them."""

import base64
import hashlib
import json
import os
import random
import stat
import subprocess
import time
from pathlib import Path

from common import Client, Kine, etcd, fingerprint, main, make_certificate, make_key, migrate, run, server, skiff, skiff_fails, write

K3S = "var/lib/rancher/k3s"
ISSUER = "https://kubernetes.default.svc.cluster.local"
PASSIVE = ("--disable-controller-manager", "--disable-scheduler")


def b64(data):
    return base64.b64encode(data.encode() if isinstance(data, str) else data).decode()


def field(number, value):
    """A length-delimited field of protobuf."""
    value = value.encode() if isinstance(value, str) else value
    head, size = [number << 3 | 2], len(value)
    while size > 127:
        head.append(size & 127 | 128)
        size >>= 7
    return bytes([*head, size]) + value


def protobuf(kind, name, text, version="v1"):
    """A ConfigMap or Secret with one key."""
    body = field(1, field(1, name) + field(3, "default") + field(5, f"uid-{name}")) + field(2, field(1, "key") + field(2, text))
    return b"k8s\0" + field(1, field(1, version) + field(2, kind)) + field(2, body)


def entry(prefix, version, kind, path, meta=None, **fields):
    namespace, _, name = path.rpartition("/")
    meta = {"name": name, "uid": f"{kind}-{name}"} | ({"namespace": namespace} if namespace else {}) | (meta or {})
    return f"/registry/{prefix}/{path}", json.dumps({"apiVersion": version, "kind": kind, "metadata": meta} | fields).encode()


ACCOUNT = entry("serviceaccounts", "v1", "ServiceAccount", "default/bot")


def history(put):
    """Creates, deletes and updates ConfigMaps in batches. put returns their revisions. Returns the 5,000 that remain."""
    expected = {}
    for numbers, letter in ((range(5200), "a"), (range(0, 600, 2), None), (range(0, 200), "ü")):
        for at in range(0, len(numbers), 100):
            batch = {f"map-{n}": letter and f"{n}" + letter * (n * 7 if n % 97 == 0 else n % 600) for n in numbers[at:at + 100]}
            revisions = put([(f"/registry/configmaps/default/{name}", text and protobuf("ConfigMap", name, text)) for name, text in batch.items()])
            for (name, text), revision in zip(batch.items(), revisions):
                meta = {"name": name, "namespace": "default", "uid": f"uid-{name}", "resourceVersion": str(revision)}
                expected[name] = text and (meta, {"key": text})
    expected = {name: item for name, item in expected.items() if item}
    assert len(expected) == 5000
    return expected


def compare(api, expected):
    found = {item["metadata"]["name"]: (item["metadata"], item["data"]) for item in api.get("/api/v1/namespaces/default/configmaps")["items"]}
    assert found.keys() == expected.keys()
    for name, item in expected.items():
        assert found[name] == item, (found[name], item)


def token(key, issuer=ISSUER, audience=None):
    def encode(data):
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    claims = {"iss": issuer, "aud": [audience or issuer], "exp": int(time.time()) + 3600, "sub": "system:serviceaccount:default:bot",
              "kubernetes.io": {"namespace": "default", "serviceaccount": {"name": "bot", "uid": "ServiceAccount-bot"}}}
    signed = encode(b'{"alg":"RS256"}') + b"." + encode(json.dumps(claims).encode())
    return (signed + b"." + encode(run("openssl", "dgst", "-sha256", "-sign", key, stdin=signed))).decode()


def kubeadm_pki(pki, work, rsa=False):
    for name in ("ca", "front-proxy-ca"):
        make_certificate(pki / name, f"/CN={name}", rsa=rsa)
    make_key(pki / "sa.key", rsa=True)
    return make_certificate(work / "admin", "/O=system:masters/CN=admin", pki / "ca", "CA:FALSE")


def k3s_objects():
    packaged = {"annotations": {"objectset.rio.cattle.io/owner-name": "coredns"}}
    args = ["server", "--service-cidr", "10.7.0.0/16", "--token", "********", "--no-such-flag", "--kube-apiserver-arg", "event-ttl=2h",
            "--kubelet-arg", "max-pods=33", "--etcd-s3", "--etcd-s3-secret-key", "********", "--etcd-snapshot-retention", "9"]
    return [
        ACCOUNT, ("compact_rev_key", None), ("/bootstrap/0123", b"opaque"), ("/registry/health", b'{"health":"true"}'),
        entry("minions", "v1", "Node", "edge", {"annotations": {"k3s.io/node-args": json.dumps(args)}, "finalizers": ["wrangler.cattle.io/node", "a.test/keep"]}),
        entry("deployments", "apps/v1", "Deployment", "kube-system/coredns", packaged),
        entry("replicasets", "apps/v1", "ReplicaSet", "kube-system/coredns-1", {"ownerReferences": [{"uid": "Deployment-coredns"}]}),
        entry("services/specs", "v1", "Service", "kube-system/kube-dns", packaged, spec={"clusterIPs": ["10.7.0.53"]}),
        entry("poddisruptionbudgets", "policy/v1beta1", "PodDisruptionBudget", "default/none", spec={"selector": {}}),
        entry("apiextensions.k8s.io/customresourcedefinitions", "apiextensions.k8s.io/v1beta1", "CustomResourceDefinition", "sensors.a.test", spec={
            "group": "a.test", "scope": "Cluster", "names": {"plural": "sensors", "kind": "Sensor"}, "preserveUnknownFields": False,
            "versions": [{"name": "v1", "served": True, "storage": True}], "validation": {"openAPIV3Schema": {"type": "object"}},
            "additionalPrinterColumns": [{"name": "Kind", "type": "string", "JSONPath": ".kind"}]}),
        entry("a.test/sensors", "a.test/v1", "Sensor", "door"),
    ]


def k3s_with_sqlite(work):
    root, data = work / "root", work / "data"
    home = root / K3S / "server"
    for name in ("server-ca", "client-ca", "request-header-ca"):
        make_certificate(home / "tls" / name, f"/CN=k3s-{name}")
    ca, keys = home / "tls/server-ca.crt", [work / "new.key", work / "old.key", work / "foreign.key"]
    admin = make_certificate(work / "admin", "/O=system:masters/CN=admin", home / "tls/client-ca", "CA:FALSE")
    make_certificate(root / K3S / "agent/client-kubelet", "/CN=system:node:edge", home / "tls/client-ca", "CA:FALSE")
    for key in keys:
        make_key(key, rsa=True)
    write(home / "tls/service.key", keys[0].read_text() + keys[1].read_text())
    write(home / "token", f"K10{hashlib.sha256(ca.read_bytes()).hexdigest()}::server:sesame\n")
    write(root / "etc/rancher/k3s/config.yaml", "cluster-cidr: 10.6.0.0/16\r\ncluster-init: false\r\n".encode("utf-16"))
    mirrors = "mirrors: {a.test: {endpoint: ['https://mirror.test']}}"
    write(root / "etc/rancher/k3s/registries.yaml", mirrors.encode("utf-16"))
    secret, iv = os.urandom(32), os.urandom(16)
    write(home / "cred/encryption-config.json", json.dumps(
        {"resources": [{"resources": ["secrets"], "providers": [{"aescbc": {"keys": [{"name": "k", "secret": b64(secret)}]}}]}]}))

    kine = Kine(work / "live.db", page_size=1024)
    for item in k3s_objects():
        kine.put(*item)
    sealed = run("openssl", "enc", "-aes-256-cbc", "-K", secret.hex(), "-iv", iv.hex(), stdin=protobuf("Secret", "pin", "correct horse"))
    kine.put("/registry/secrets/default/pin", b"k8s:enc:aescbc:v1:k:" + iv + sealed)

    def put(batch):
        if batch[0][0].endswith("map-4000"):
            kine.checkpoint()
        return [kine.put(key, value, deleted=int(not value)) for key, value in batch]

    # The log gets committed frames, then uncommitted ones, and still has those from before the checkpoint.
    expected = history(put)
    kine.db.commit()
    for n in range(100):
        kine.put(f"/registry/configmaps/default/map-{n}", protobuf("ConfigMap", f"map-{n}", "uncommitted" * 100))
    skiff_fails("is in use", "migrate", "--root", root, "-d", data, "--datastore-file", kine.path)
    kine.crash(home / "db/state.db")

    before = fingerprint(root)
    report = migrate(root, data, "--dry-run")
    assert not data.exists()
    assert migrate(root, data) == report
    assert report["settings"] == {
        "api-audiences": f"{ISSUER},k3s", "cluster-cidr": "10.6.0.0/16", "cluster-dns": "10.7.0.53", "data-dir": str(data),
        "event-ttl": "2h", "node-name": "edge", "secrets-encryption": "true", "service-cidr": "10.7.0.0/16",
        "max-pods": "33", "private-registry": str(data / "server/registries.yaml"), "snapshot-retention": "9"}, report
    assert (data / "server/registries.yaml").read_text() == mirrors
    assert list(report["omitted"].values()) == [
        ["deployments.apps/kube-system/coredns", "replicasets.apps/kube-system/coredns-1", "services/kube-system/kube-dns"]], report
    assert len(report["warnings"]) == 2 and "s3-bucket" in report["warnings"][0] and "no-such-flag" in report["warnings"][1], report
    assert report["objects"]["sensors.a.test"] == 1
    (snapshot,) = data.rglob("*.snapshot")
    skiff_fails("cannot decrypt", "snapshot", "get", snapshot, "secrets/default/pin", "-d", work / "without-keys")
    with server(data, *PASSIVE) as port:
        api = Client(port, ca, admin)
        compare(api, expected)
        assert api.get("/api/v1/namespaces/default/secrets/pin")["data"] == {"key": b64("correct horse")}
        assert api.get("/api/v1/nodes/edge")["metadata"]["finalizers"] == ["a.test/keep"]
        assert api.get("/api/v1/namespaces/default/services/kubernetes")["spec"]["clusterIP"] == "10.7.0.1"
        assert "selector" not in api.get("/apis/policy/v1/namespaces/default/poddisruptionbudgets/none")["spec"]
        (version,) = api.get("/apis/apiextensions.k8s.io/v1/customresourcedefinitions/sensors.a.test")["spec"]["versions"]
        assert version["schema"] == {"openAPIV3Schema": {"type": "object"}} and version["additionalPrinterColumns"][0]["jsonPath"] == ".kind"
        issued = api.call("POST", "/api/v1/namespaces/default/serviceaccounts/bot/token", {"spec": {}})["status"]["token"]
        users = [Client(port, ca, token=it).user() for it in [issued, *(token(key, audience="k3s") for key in keys)]]
        assert users == ["system:serviceaccount:default:bot"] * 3 + [401], users
        assert skiff("token", "-d", data) == (home / "token").read_text()
    assert fingerprint(root) == before


def kubeadm_with_etcd(work):
    root = work / "root"
    pki = root / "etc/kubernetes/pki"
    admin = kubeadm_pki(pki, work, rsa=True)
    make_key(work / "old.key", rsa=True)
    write(pki / "old.pub", run("openssl", "pkey", "-pubout", "-in", work / "old.key"))
    command = ["kube-apiserver", "--service-cluster-ip-range=10.96.0.0/12", "--service-account-key-file=/etc/kubernetes/pki/old.pub"]
    write(pki.parent / "manifests/kube-apiserver.yaml", json.dumps({"spec": {"containers": [{"command": command}]}}))
    with etcd(root / "var/lib/etcd", work / "etcd.log") as (url, call):
        def put(batch):
            writes = [{"requestPut": {"key": b64(key), "value": b64(value)}} if value else {"requestDeleteRange": {"key": b64(key)}} for key, value in batch]
            return [call("kv/txn", {"success": writes})[0]["header"]["revision"]] * len(batch)

        skiff_fails("no Kubernetes objects", "migrate", "--root", root, "--dry-run", "-d", work / "none", "--datastore-endpoint", url)
        put([ACCOUNT])
        expected = history(put)
        skiff_fails("is in use", "migrate", "--root", root, "-d", work / "none")
        migrate(root, work / "endpoint", "--datastore-endpoint", url)
        snapshot = b"".join(base64.b64decode(part["result"]["blob"]) for part in call("maintenance/snapshot", {}))
    write(root / "snapshot.db", snapshot)
    before = fingerprint(root)
    migrate(root, work / "snapshot", "--snapshot", root / "snapshot.db")
    settings = migrate(root, work / "database", "--from=KubeADM")["settings"]
    assert (settings["service-cidr"], settings["flannel-backend"]) == ("10.96.0.0/12", "none")
    for name in ("endpoint", "snapshot", "database"):
        with server(work / name, "--node-name=one", *PASSIVE) as port:
            compare(Client(port, pki / "ca.crt", admin), expected)
            assert Client(port, pki / "ca.crt", token=token(work / "old.key")).user() == "system:serviceaccount:default:bot"
    assert fingerprint(root) == before

    def runtime_settings(*args):
        found = migrate(root, work / "none", "--dry-run", *args)["settings"]
        return [found.get(name) for name in ("container-runtime-endpoint", "kubelet-root-dir", "cgroup-driver", "max-pods")]

    write(root / "var/lib/kubelet/kubeadm-flags.env", 'KUBELET_KUBEADM_ARGS="--container-runtime-endpoint=unix:///cri.sock"\r\n')
    write(root / "var/lib/kubelet/config.yaml", "{containerRuntimeEndpoint: '', cgroupDriver: systemd, maxPods: 200}")
    (root / "var/lib/kubelet/pods").mkdir()
    assert not any(runtime_settings())
    os.mknod(root / "cri.sock", stat.S_IFSOCK)
    assert runtime_settings() == ["unix:///cri.sock", "/var/lib/kubelet", "systemd", "200"]
    assert not any(runtime_settings("--skip-containers"))
    for message, content in (("checksum", snapshot.replace(b"map-77", b"map-88")), ("truncated", snapshot[:16384])):
        write(work / "bad.db", content)
        skiff_fails(message, "migrate", "--root", root, "-d", work / "none", "--snapshot", work / "bad.db")


def k0s_with_all_encryption_providers(work):
    root, data = work / "root", work / "data"
    pki = root / "var/lib/k0s/pki"
    admin = kubeadm_pki(pki, work)
    recorded = json.loads(Path(__file__).with_name("encrypted.json").read_text())
    kine = Kine(pki.parent / "db/state.db", page_size=65536)
    for item in [ACCOUNT, *((key, base64.b64decode(value)) for key, value in recorded["values"].items())]:
        kine.put(*item)
    kine.db.commit()
    kine.db.close()
    skiff_fails('aesgcm key "one", which is missing or wrong', "migrate", "--root", root, "-d", data)
    write(root / "etc/k0s/k0s.yaml", "spec: {network: {podCIDR: 10.9.0.0/16}, api: {extraArgs: {encryption-provider-config: /keys.json}}}")
    config = json.dumps(recorded["config"])
    secret = recorded["config"]["resources"][0]["providers"][0]["aescbc"]["keys"][0]["secret"]
    write(root / "keys.json", config.replace(secret, b64(bytes(32))))
    assert len(migrate(root, data, "--dry-run", "--skip-unreadable")["unreadable"]) == 3
    write(root / "keys.json", config)
    settings = migrate(root, data)["settings"]
    assert settings["cluster-cidr"] == "10.9.0.0/16" and "encryption-provider-config" in settings
    with server(data, "--node-name=one", *PASSIVE) as port:
        api = Client(port, pki / "ca.crt", admin)
        assert api.get("/api/v1/namespaces/default/configmaps/item-1")["data"] == {"text": "<Grüße 世界>\n"}
        assert api.get("/api/v1/namespaces/default/secrets/item-1")["type"] == "Opaque"
        assert len(api.get("/api/v1/namespaces/default/serviceaccounts")["items"]) == 2
        bot = Client(port, pki / "ca.crt", token=token(pki / "sa.key", "https://kubernetes.default.svc"))
        assert bot.user() == "system:serviceaccount:default:bot"


def bad_sources_and_targets_are_refused(work):
    root, data = work / "root", work / "data"
    database = root / "var/lib/k0s/db/state.db"
    command = ("migrate", "--root", root, "-d", data)
    skiff_fails("found no cluster", *command)
    kubeadm_pki(root / "var/lib/k0s/pki", work)
    skiff_fails("no local datastore", *command)
    kine = Kine(database, page_size=512)
    for n in range(30):
        kine.put(f"/registry/configmaps/default/m{n}", protobuf("ConfigMap", f"m{n}", "x" * n * 9))
    kine.put("/registry/secrets/default/s", b"k8s:enc:kms:v2:vault:data")
    kine.put("/registry/ingress/default/i", protobuf("Ingress", "i", "", "networking.k8s.io/v1beta1"))
    kine.put("/registry/podsecuritypolicy/p", protobuf("PodSecurityPolicy", "p", "", "policy/v1beta1"))
    kine.db.commit()
    kine.db.close()
    for message in ("KMS plugin", "kubectl replace", "does not serve policy/v1beta1 PodSecurityPolicy"):
        skiff_fails(message, *command)
    good, rng = database.read_bytes(), random.Random(1)
    for message, content in (("truncated", b""), ("truncated", good[:2000]), ("compressed", b"PK" * 99), ("expected a SQLite", b"<html>" * 9)):
        write(database, content)
        skiff_fails(message, *command)
    for _ in range(30):
        damaged = bytearray(good)
        for _ in range(5):
            damaged[rng.randrange(0, len(good), 512) + rng.randrange(24)] = rng.randrange(256)
        write(database, damaged)
        done = subprocess.run([os.environ["SKIFF_BINARY"], *command, "--dry-run"], capture_output=True)
        assert done.returncode in (0, 1), done
    assert not data.exists()
    write(database, good)
    skiff_fails("in the source's directory", "migrate", "--root", root, "-d", root / "var/lib/k0s/new")
    skiff_fails("exists", *command, "--write-config", work / "admin.crt")
    skiff_fails("cannot create", *command, "--skip-unreadable", "--write-config", work / "admin.crt/config.yaml")
    assert not list(data.iterdir())
    assert migrate(root, data, "--skip-unreadable")["objects"] == {"configmaps": 30}
    skiff_fails("is not empty", *command)


main(globals())
