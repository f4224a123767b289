"""Scenarios for what a migration from k3s could lose without a word. tests/api/migrate.rs runs them."""

import hashlib
import io
import json
import os
import subprocess
import tarfile
from pathlib import Path
from typing import Any

from common import (
    Kine,
    admin,
    fingerprint,
    main,
    make_certificate,
    make_key,
    migrate,
    process,
    run,
    server,
    skiff_fails,
    until,
    write,
)

K3S = "var/lib/rancher/k3s"
PREFIXES = {"Node": "minions", "Ingress": "ingress", "IngressRoute": "traefik.io/ingressroutes", "StorageClass": "storageclasses",
            "RuntimeClass": "runtimeclasses", "IngressClass": "ingressclasses", "HelmChart": "helm.cattle.io/helmcharts",
            "CustomResourceDefinition": "apiextensions.k8s.io/customresourcedefinitions"}


def item(version: str, kind: str, path: str, meta: dict[str, Any] | None = None, **fields: Any) -> tuple[str, bytes]:
    namespace, _, name = path.rpartition("/")
    meta = {"name": name, "uid": name} | ({"namespace": namespace} if namespace else {}) | (meta or {})
    key = f"/registry/{PREFIXES.get(kind, kind.lower() + 's')}/{path}"
    return key, json.dumps({"apiVersion": version, "kind": kind, "metadata": meta} | fields).encode()


def k3s(work: Path, *items: tuple[str, bytes]) -> Any:
    """A server below work/root with these objects. Returns its open database."""
    home = work / "root" / K3S / "server"
    for name in ("server-ca", "client-ca", "request-header-ca"):
        make_certificate(home / "tls" / name, f"/CN=k3s-{name}")
    make_key(home / "tls/service.key", rsa=True)
    write(work / "root/etc/rancher/k3s/config.yaml", "node-name: edge\n")
    kine = Kine(home / "db/state.db")
    for key, value in [item("v1", "Node", "edge"), *items]:
        kine.put(key, value)
    kine.db.commit()
    return kine


def killed_k3s(work: Path, *items: tuple[str, bytes]) -> tuple[Path, Path]:
    """The root of a server as k3s-killall.sh leaves it, and a data directory to migrate to."""
    kine = k3s(work, *items)
    log = Path(f"{kine.path}-wal")
    frames = log.read_bytes()
    kine.db.close()
    write(log, frames)
    return work / "root", work / "data"


def a_lost_write_ahead_log_is_noticed(work: Path) -> None:
    kine = k3s(work)
    kine.checkpoint()
    for number in range(20):
        kine.put(*item("v1", "ConfigMap", f"default/map-{number}"))
        kine.db.commit()
    database, log, index = (Path(f"{kine.path}{suffix}").read_bytes() for suffix in ("", "-wal", "-shm"))
    kine.db.close()
    root, data, frame = work / "root", work / "data", 4096 + 24
    middle = 32 + 10 * frame

    def restore(files: dict[str, bytes]) -> None:
        for old in kine.path.parent.iterdir():
            old.unlink()
        for suffix, content in ({"": database} | files).items():
            write(Path(f"{kine.path}{suffix}"), content)

    for files in ({"-wal": log}, {"-wal": log, "-shm": index}):
        restore(files)
        report = migrate(root, data, "--dry-run")
        assert report["objects"]["configmaps"] == 20 and not report["warnings"], report

    for files in ({}, {"-wal": b""}):
        restore(files)
        assert "write-ahead log" in migrate(root, data, "--dry-run")["warnings"][0]

    for message, files in (
        ("is damaged", {"-wal": log[:middle + 99] + bytes([log[middle + 99] ^ 1]) + log[middle + 100:]}),
        ("is damaged", {"-wal": log[:middle + 999]}),
        ("is damaged", {"-wal": log[:middle].ljust(len(log), b"\0")}),
        ("is damaged", {"-wal": log[:9]}),
        ("missing or incomplete", {"-wal": log[:middle], "-shm": index}),
        ("missing or incomplete", {"-shm": index}),
    ):
        restore(files)
        skiff_fails(message, "migrate", "--root", root, "-d", data)
        assert not data.exists()
    assert migrate(root, data, "--skip-unreadable")["objects"] == {"nodes": 1}


def new_volumes_leave_the_directory_of_k3s(work: Path) -> None:
    def config(*paths: str) -> dict[str, Any]:
        nodes = {"nodePathMap": [{"node": "edge", "paths": list(paths)}]}
        return nodes | {"storageClassConfigs": {"a.b": nodes}}

    old = f"/{K3S}/storage"
    root, data = killed_k3s(
        work,
        item("v1", "ConfigMap", "kube-system/local-path-config", data={"config.json": json.dumps(config(old, "/mnt/ssd", f"{old}2/"))}),
        item("storage.k8s.io/v1", "StorageClass", "a.b", provisioner="rancher.io/local-path", parameters={"nodePath": old}))
    write(root / "etc/rancher/k3s/config.yaml", f"{{node-name: edge, default-local-storage-path: {old}, etcd-snapshot-dir: /{K3S}/saved}}")

    report = migrate(root, data, "--dry-run")
    assert "default-local-storage-path" not in report["settings"]
    assert report["warnings"] == [f"the setting snapshot-dir names /{K3S}/saved: move that before you uninstall k3s"], report

    write(root / "etc/rancher/k3s/config.yaml", "node-name: edge")
    migrate(root, data)
    with server(data, "--disable-controller-manager") as port:
        api, new = admin(port, data), str(data / "storage")
        stored = api.get("/api/v1/namespaces/kube-system/configmaps/local-path-config")["data"]["config.json"]
        assert json.loads(stored) == config(new, "/mnt/ssd")
        assert api.get("/apis/storage.k8s.io/v1/storageclasses/a.b")["parameters"] == {"nodePath": new}


def settings_with_which_the_server_would_not_start_are_refused(work: Path) -> None:
    root, data = killed_k3s(work)
    config = root / "etc/rancher/k3s/config.yaml"
    write(root / "broken.yaml", "{mirrors: 5, rules: 5}")
    for name, message, setting in (
        ("service-cidr", "overlaps", "service-cidr: 10.42.0.0/20"),
        ("advertise-address", "cannot reach it", "advertise-address: 127.0.0.1"),
        ("admission-control-config-file", "absent.yaml", f"kube-apiserver-arg: admission-control-config-file={work}/absent.yaml"),
        ("private-registry", "registries.yaml", "private-registry: /broken.yaml"),
    ):
        write(config, setting)
        assert message in skiff_fails("would not start", "migrate", "--root", root, "-d", data).stderr
        assert not data.exists()
        assert name not in migrate(root, data, "--dry-run", "--skip-setting", name)["settings"]
    skiff_fails("no such setting", "migrate", "--root", root, "-d", data, "--skip-setting", "typo")


def workloads_that_would_not_run_are_named(work: Path) -> None:
    def template(image: str = "app", **spec: Any) -> dict[str, Any]:
        return {"template": {"spec": {"containers": [{"name": "c", "image": image}]} | spec}}

    def volume(**source: Any) -> dict[str, Any]:
        return {"volumes": [{"name": "v"} | source]}

    def owner(uid: str) -> dict[str, Any]:
        return {"ownerReferences": [{"uid": uid, "controller": True}]}

    ceph, gpu = volume(cephfs={"monitors": ["nas.test"]}), [{"name": "c", "resources": {"limits": {"nvidia.com/gpu": "1"}}}]
    items = [
        item("apps/v1", "Deployment", "a/fine", spec=template(**volume(persistentVolumeClaim={"claimName": "local"}))),
        item("apps/v1", "ReplicaSet", "a/fine-old", owner("fine"), spec=template(**ceph) | {"replicas": 0}),
        item("v1", "Pod", "a/done", spec=ceph, status={"phase": "Succeeded"}),
        item("v1", "PersistentVolumeClaim", "a/local", spec={"volumeName": "local"}),
        item("v1", "PersistentVolume", "local", spec={"local": {"path": "/srv"}, "mountOptions": ["noatime"]}),
        item("v1", "PersistentVolumeClaim", "a/remote", spec={"volumeName": "remote"}),
        item("v1", "PersistentVolume", "remote", spec={"fc": {"lun": 1}}),
        item("v1", "PersistentVolumeClaim", "a/csi", spec={"volumeName": "csi"}),
        item("v1", "PersistentVolume", "csi", spec={"csi": {"driver": "csi.test"}, "mountOptions": ["vers=4"]}),
        item("v1", "Pod", "a/csi", spec=volume(persistentVolumeClaim={"claimName": "csi"})),
        item("v1", "Pod", "a/nfs", spec=volume(nfs={"server": "nas.test", "path": "/"})),
        item("storage.k8s.io/v1", "StorageClass", "remote", provisioner="kubernetes.io/rbd"),
        item("apps/v1", "Deployment", "a/web", spec=template()),
        item("apps/v1", "ReplicaSet", "a/web-1", owner("web"), spec=template()),
        item("v1", "Pod", "a/web-1-x", owner("web-1"), spec=volume(persistentVolumeClaim={"claimName": "remote"})),
        item("apps/v1", "StatefulSet", "a/db", spec=template() | {"volumeClaimTemplates": [{"spec": {"storageClassName": "remote"}}]}),
        item("apps/v1", "DaemonSet", "a/plugin", spec=template(**volume(hostPath={"path": "/var/lib/kubelet/device-plugins"}))),
        item("batch/v1", "CronJob", "a/train", spec={"jobTemplate": {"spec": template(containers=gpu)}}),
        item("v1", "Node", "gpu", status={"capacity": {"cpu": "2", "nvidia.com/gpu": "1"}}),
        item("node.k8s.io/v1", "RuntimeClass", "odd", handler="odd"),
        item("v1", "Pod", "a/vpn", spec={"runtimeClassName": "odd", "securityContext": {"sysctls": [{"name": "net.ipv4.ip_forward"}]}}),
        item("v1", "Pod", "a/vip-other", {"annotations": {"kubernetes.io/config.mirror": "x"}}),
        item("traefik.io/v1alpha1", "IngressRoute", "a/route", spec={"routes": [{"match": "Host(`a`)", "novel": 1}]}),
        *(item("apps/v1", "Deployment", f"a/nas-{number:02}", spec=template(**ceph)) for number in range(12)),
    ]
    root, data = killed_k3s(work, *items)
    write(root / K3S / "agent/pod-manifests/vip.yaml", "{kind: Pod, metadata: {name: vip}}")

    assert "deployments.apps/a/nas-11" in skiff_fails("--allow-unsupported", "migrate", "--root", root, "-d", data).stdout
    assert not data.exists()
    report = migrate(root, data, "--allow-unsupported")
    assert [keys for why, keys in report["changed"].items() if "plugins for nvidia.com/gpu;" in why] == [["nodes//gpu"]], report
    found = report["unsupported"]
    assert len(found.pop("needs volumes of type cephfs")) == 12
    assert found == {
        "is a static pod: copy its file to agent/pod-manifests on its node": ["pods/a/vip-other", "pods/default/vip-edge"],
        "needs Traefik: spec.routes[0].novel is not supported; its requests get status 503": ["ingressroutes.traefik.io/a/route"],
        "needs the runtime handler odd": ["pods/a/vpn"],
        "needs --allowed-unsafe-sysctls net.ipv4.ip_forward": ["pods/a/vpn"],
        "needs volumes of type fc": ["deployments.apps/a/web"],
        "needs volumes of the provisioner kubernetes.io/rbd": ["statefulsets.apps/a/db"],
    }, found

    traefik = item("apps/v1", "Deployment", "kube-system/traefik", spec=template("rancher/mirrored-library-traefik:3"))
    report = migrate(*killed_k3s(work / "kept", traefik, item("traefik.io/v1alpha1", "IngressRoute", "a/route")), "--dry-run")
    assert "ingressroutes.traefik.io/a/route" in report["warnings"][0], report


def the_ingress_takes_over_from_the_traefik_of_k3s(work: Path) -> None:
    def source(name: str, **route: Any) -> tuple[Path, Path]:
        version = {"name": "v1alpha1", "served": True, "storage": True,
                   "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}}
        names = {"plural": "ingressroutes", "singular": "ingressroute", "kind": "IngressRoute", "listKind": "IngressRouteList"}
        pod = {"containers": [{"name": "traefik", "image": "rancher/mirrored-library-traefik:3"}]}
        packaged = {"annotations": {"objectset.rio.cattle.io/owner-name": "traefik"}, "creationTimestamp": "2020-01-01T00:00:00Z"}
        return killed_k3s(
            work / name,
            item("v1", "Namespace", "kube-system", {"creationTimestamp": "2020-01-01T00:00:00Z"}),
            item("apps/v1", "Deployment", "hub/own-proxy", spec={"template": {"spec": pod}}),
            item("apiextensions.k8s.io/v1", "CustomResourceDefinition", "ingressroutes.traefik.io",
                 spec={"group": "traefik.io", "scope": "Namespaced", "names": names, "versions": [version]}),
            item("helm.cattle.io/v1", "HelmChart", "kube-system/traefik", packaged),
            item("apps/v1", "Deployment", "kube-system/traefik", spec={"template": {"spec": pod}}),
            item("networking.k8s.io/v1", "IngressClass", "traefik", spec={"controller": "traefik.io/ingress-controller"}),
            item("traefik.io/v1alpha1", "IngressRoute", "default/site", spec={"routes": [{"match": "Host(`a.test`)"} | route]}))

    report = migrate(*source("kept", novel=1), "--dry-run")
    assert "needed by ingressroutes.traefik.io/default/site: spec.routes[0].novel" in report["warnings"][0], report
    assert "traefik" in report["settings"]["disable"], report

    root, data = source("replaced")
    assert "takes over from Traefik" in migrate(root, data)["warnings"][0]
    with server(data) as port:
        api, classes = admin(port, data), "/apis/networking.k8s.io/v1/ingressclasses"
        until("the leader has seen the route", lambda: b'"resources\\":[\\"ingressroutes' in api.send("GET", f"{classes}/skiff")[1])
        assert json.loads(api.get(f"{classes}/skiff")["metadata"]["annotations"]["traefik.skiff.io/state"])["servesResources"]
        assert api.get(f"{classes}/traefik")["spec"]["controller"] == "skiff.io/ingress"
        assert api.get("/apis/traefik.io/v1alpha1/namespaces/default/ingressroutes/site")["spec"]["routes"]
        assert [it["metadata"]["name"] for it in api.get("/apis/apps/v1/deployments")["items"]] == ["own-proxy"]


def image_archive(name: str) -> tuple[bytes, str]:
    """An archive as `docker save` writes it, and the digest of its only layer."""
    def pack(files: dict[str, bytes]) -> bytes:
        out = io.BytesIO()
        with tarfile.open(fileobj=out, mode="w") as archive:
            for path, content in files.items():
                header = tarfile.TarInfo(path)
                header.size = len(content)
                archive.addfile(header, io.BytesIO(content))
        return out.getvalue()

    layer = pack({"name": name.encode()})
    digest = hashlib.sha256(layer).hexdigest()
    config = {"os": "linux", "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}"]}}
    manifest = [{"Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"]}]
    return pack({"layer.tar": layer, "config.json": json.dumps(config).encode(), "manifest.json": json.dumps(manifest).encode()}), digest


def import_images(work: Path, root: Path, archives: list[Path]) -> dict[str, str]:
    """Runs a containerd in root that imports the archives. Returns the digest of each image."""
    socket = work / "containerd.sock"
    write(work / "containerd.toml", f"""version = 2
        root = "{root}"
        state = "{work}/state"
        disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]
        grpc = {{address = "{socket}", uid = {os.getuid()}, gid = {os.getgid()}}}
        ttrpc = {{address = "{socket}.ttrpc", uid = {os.getuid()}, gid = {os.getgid()}}}""")
    socket.unlink(missing_ok=True)
    with process(work / "containerd.log", "containerd", "--config", work / "containerd.toml"):
        until("containerd listens", socket.exists)
        ctr = ("ctr", "--address", socket, "--namespace", "k8s.io", "images")
        for archive in archives:
            run(*ctr, "import", "--no-unpack", "--all-platforms", archive)
        return {line.split()[0]: line.split()[2] for line in run(*ctr, "list").decode().splitlines()[1:]}


def progress_stays_out_of_the_report(work: Path) -> None:
    root, data = killed_k3s(work)
    write(root / K3S / "agent/images/airgap.tar", "an archive")

    command = [os.environ["SKIFF_BINARY"], "migrate", "--root", str(root), "--data-dir", str(data), "--output=json"]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    assert list(json.loads(done.stdout)["images"]) == ["airgap.tar"]
    for step in ("Reading the datastore", "Writing ", "Copying image archive 1 of 1: airgap.tar"):
        assert step in done.stderr, done.stderr


def images_are_carried_over(work: Path) -> None:
    root, data = killed_k3s(work)
    agent, layers = root / K3S / "agent", {}
    for name in ("built", "pulled", "pruned"):
        content, layers[name] = image_archive(f"a.test/{name}:1")
        write(work / f"{name}.tar", content)
    digests = import_images(work, agent / "containerd", [work / f"{name}.tar" for name in layers])
    (agent / "containerd/io.containerd.content.v1.content/blobs/sha256" / layers["pruned"]).unlink()
    del digests["a.test/pruned:1"]

    write(agent / "images/airgap.tar.zst", "k3s's")
    write(agent / "images/list.txt", "a.test/pulled:1")
    write(data / "agent/images/airgap.tar.zst", "the user's")
    before = fingerprint(root)
    assert not migrate(root, data, "--dry-run", "--skip-images")["images"]
    list_file, pruned = migrate(root, data)["warnings"]
    assert "list.txt is not copied" in list_file and "a.test/pruned:1 must be pulled again" in pruned
    assert fingerprint(root) == before

    images = data / "agent/images"
    assert [(images / name).read_text() for name in ("airgap.tar.zst", "migrated-airgap.tar.zst")] == ["the user's", "k3s's"]
    assert import_images(work, work / "new", list(images.glob("*.tar"))) == digests

    # An agent has no server directory.
    (root / K3S / "server").rename(work / "server")
    for _ in range(2):
        report = migrate(root, work / "agent", "--only-images")
        assert sorted(path.name for path in (work / "agent/agent/images").iterdir()) == sorted(report["images"])
        assert len(report["images"]) == 3


main(globals())
