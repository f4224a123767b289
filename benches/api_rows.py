"""The objects and the requests that api.py times."""

import copy
import http.client
import json
import random
from base64 import b64encode
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Any

from api_client import JSON, Client
from planes import Failure, until

PROTOBUF = "application/vnd.kubernetes.protobuf"
YAML = "application/yaml"
MERGE = "application/merge-patch+json"
TABLE = f"{JSON};as=Table;g=meta.k8s.io;v=v1"
METADATA = ";as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"
DEFINITIONS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
# The size of a large release of Helm.
SECRET_BYTES = 750_000
GETS, WRITES, WATCHERS = 300, 100, 50

Work = Callable[[], object]


@dataclass(frozen=True)
class Row:
    name: str
    # Sets the scene, and returns the work that is timed.
    prepare: Callable[[Client], Work]
    # How many requests or events the work has.
    units: int
    is_list: bool = False


@dataclass(frozen=True)
class Kind:
    name: str
    # With a placeholder for the namespace.
    collection: str
    make: Callable[[int], Any]
    is_built_in: bool = True

    def path(self, namespace: str) -> str:
        return self.collection.format(namespace)


class Fixture:
    """The namespace `read` has the large collections. Writes go to `plain`, or to `hooked`, which has two webhooks."""

    def __init__(self, templates: list[Any], definitions: list[Any], webhook: dict[str, str]) -> None:
        self.templates, self.definitions, self.webhook = templates, definitions, webhook
        self.pods = Kind("pods", "/api/v1/namespaces/{}/pods", self.pod)
        self.shops = Kind("custom objects", "/apis/bench.test/v1/namespaces/{}/shops", self.shop, is_built_in=False)
        self.releases = Kind("large Secrets", "/api/v1/namespaces/{}/secrets", partial(secret, SECRET_BYTES))
        self.secrets = Kind("small Secrets", self.releases.collection, partial(secret, 2000))

    def pod(self, number: int) -> Any:
        template = copy.deepcopy(self.templates[number % len(self.templates)])
        # No scheduler answers to this name, so nothing else changes the pod.
        spec = template["spec"] | {"schedulerName": "none", "serviceAccountName": "default"}
        return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata(number, template["metadata"]), "spec": spec}

    def shop(self, number: int) -> Any:
        spec = {"replicas": number, "containers": self.pod(number)["spec"]["containers"]}
        return {"apiVersion": "bench.test/v1", "kind": "Shop", "metadata": metadata(number, {}), "spec": spec}

    def install(self, client: Client) -> None:
        for namespace in ("read", "plain", "hooked"):
            client.call("POST", "/api/v1/namespaces", {"metadata": {"name": namespace}})
        for definition in [shop_definition(), *self.definitions]:
            client.call("POST", DEFINITIONS, definition)

        rule = {"apiGroups": ["*"], "apiVersions": ["v1"], "operations": ["*"], "resources": ["pods", "shops"]}
        hook = {"name": "allow.bench.test", "clientConfig": self.webhook, "rules": [rule], "sideEffects": "None"}
        hook |= {"admissionReviewVersions": ["v1"], "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "hooked"}}}
        for kind in ("mutating", "validating"):
            client.call(
                "POST",
                f"/apis/admissionregistration.k8s.io/v1/{kind}webhookconfigurations",
                {"metadata": {"name": "allow"}, "webhooks": [hook]},
            )
        for path in ("/api/v1/namespaces/hooked/serviceaccounts/default", self.shops.path("read")):
            until(path, partial(client.plane.api().has, path), 60)

    def fill(self, client: Client, objects: int) -> None:
        client.reconnect()
        for kind, count in ((self.pods, objects), (self.shops, objects), (self.releases, 1 + objects // 50)):
            present = len(json.loads(client.send("GET", kind.path("read"), accept=JSON + METADATA))["items"] or [])
            for number in range(present, count):
                made = client.call("POST", kind.path("read"), kind.make(number))
                if kind is self.pods:
                    client.call("PATCH", f"{kind.path('read')}/{name_of(number)}/status", {"status": running(made, number)}, MERGE)


def name_of(number: int) -> str:
    return f"object-{number:06}"


def metadata(number: int, template: Any) -> Any:
    return {**template, "name": name_of(number), "labels": {**template.get("labels", {}), "tenth": str(number % 10)}}


def secret(size: int, number: int) -> Any:
    data = {"release": b64encode(random.Random(number).randbytes(size)).decode()}
    return {"apiVersion": "v1", "kind": "Secret", "metadata": metadata(number, {}), "data": data}


def shop_definition() -> Any:
    containers = {"type": "array", "items": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    spec = {"type": "object", "properties": {"replicas": {"type": "integer", "minimum": 0}, "containers": containers}}
    columns = [
        {"name": "Replicas", "type": "integer", "jsonPath": ".spec.replicas"},
        {"name": "Image", "type": "string", "jsonPath": ".spec.containers[0].image"},
    ]
    version = {"name": "v1", "served": True, "storage": True, "additionalPrinterColumns": columns}
    version["schema"] = {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}}
    names = {"plural": "shops", "kind": "Shop"}
    return {
        "metadata": {"name": "shops.bench.test"},
        "spec": {"group": "bench.test", "scope": "Namespaced", "names": names, "versions": [version]},
    }


def running(pod: Any, number: int) -> Any:
    """The status that a kubelet would report."""
    since, address, chance = pod["metadata"]["creationTimestamp"], f"10.42.{number >> 8 & 255}.{number & 255}", random.Random(number)
    types = ["PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady", "PodScheduled"]
    containers = [
        {
            **{"name": container["name"], "image": container["image"], "imageID": f"sha256:{chance.randbytes(32).hex()}"},
            **{"containerID": f"containerd://{chance.randbytes(32).hex()}", "state": {"running": {"startedAt": since}}},
            **{"ready": True, "started": True, "restartCount": 0},
        }
        for container in pod["spec"]["containers"]
    ]
    conditions = [{"type": kind, "status": "True", "lastTransitionTime": since} for kind in types]
    return {
        "phase": "Running",
        "conditions": conditions,
        "containerStatuses": containers,
        "startTime": since,
        "podIP": address,
        "podIPs": [{"ip": address}],
    }


def fetch(
    name: str, paths: Callable[[Client], list[str]], times: int, accept: str, encoding: str = "identity", is_list: bool = False
) -> Row:
    def prepare(client: Client) -> Work:
        client.reconnect()
        wanted = paths(client) * times
        return lambda: [len(client.send("GET", path, accept=accept, accept_encoding=encoding)) for path in wanted]

    return Row(name, prepare, times, is_list)


def only(path: str) -> Callable[[Client], list[str]]:
    return lambda _: [path]


def reads(kind: Kind) -> Iterator[Row]:
    path, whole = kind.path("read"), {"JSON": JSON, "indented JSON": f"{JSON};pretty=1", "YAML": YAML, "a Table": TABLE}
    if kind.is_built_in:
        whole["protobuf"] = PROTOBUF
    # Upstream answers from its cache then, whatever the version of etcd.
    cached = f"{path}?resourceVersion=0"

    for name, accept in (whole | {"metadata in JSON": JSON + METADATA, "metadata in protobuf": PROTOBUF + METADATA}).items():
        times = 1 if accept == YAML else 3
        yield fetch(f"list {kind.name} as {name}", only(cached), times, accept, is_list=True)
        if accept in (JSON, TABLE, PROTOBUF):
            yield fetch(f"list {kind.name} as {name}, with gzip", only(cached), times, accept, "gzip", is_list=True)
    yield fetch(f"list a tenth of the {kind.name} by label", only(f"{cached}&labelSelector=tenth%3D1"), 10, JSON)
    for name, accept in whole.items():
        yield fetch(f"get one of the {kind.name} as {name}", only(f"{path}/{name_of(0)}"), 10 if "large" in kind.name else GETS, accept)


def read_events(response: http.client.HTTPResponse, accept: str, count: int) -> None:
    for _ in range(count):
        event = response.read(int.from_bytes(response.read(4))) if accept == PROTOBUF else response.readline()
        if not any(word in event[:24] for word in (b"ADDED", b"MODIFIED")):
            raise Failure(f"an unexpected event: {event[:200]!r}")


def initial_events(kind: Kind, accept: str, objects: int, client: Client) -> Work:
    watchers = [Client(client.plane) for _ in range(3)]
    for watcher in watchers:
        watcher.reconnect()

    def work() -> None:
        for watcher in watchers:
            read_events(watcher.open("GET", f"{kind.path('read')}?watch=1&resourceVersion=0", accept=accept), accept, objects)
            watcher.connection.close()

    return work


def fan_out(kind: Kind, accept: str, client: Client) -> Work:
    path = populate(client, kind, "plain", 1)
    revision = client.call("GET", path)["metadata"]["resourceVersion"]
    watchers = [Client(client.plane) for _ in range(WATCHERS)]
    responses = [watcher.open("GET", f"{path}?watch=1&resourceVersion={revision}", accept=accept) for watcher in watchers]

    def work() -> None:
        for number in range(WRITES):
            client.call("PATCH", f"{path}/{name_of(0)}", {"metadata": {"labels": {"change": str(number)}}}, MERGE)
            for response in responses:
                read_events(response, accept, 1)

    return work


def watches(kind: Kind, objects: int) -> Iterator[Row]:
    for name, accept in ({"JSON": JSON, "a Table": TABLE} | ({"protobuf": PROTOBUF} if kind.is_built_in else {})).items():
        yield Row(f"watch that begins with all {kind.name} as {name}", partial(initial_events, kind, accept, objects), 3)
        yield Row(f"change one of the {kind.name} for {WATCHERS} watchers of {name}", partial(fan_out, kind, accept), WRITES)


def populate(client: Client, kind: Kind, namespace: str, count: int) -> str:
    """Leaves this many objects in the collection, and returns its path."""
    path = kind.path(namespace)
    client.reconnect()
    client.call("DELETE", path)
    for number in range(count):
        client.call("POST", path, kind.make(number))
    return path


def creations(kind: Kind, namespace: str, media: str, client: Client) -> Work:
    path = populate(client, kind, namespace, 0)
    bodies = [json.dumps(kind.make(number)).encode() for number in range(WRITES)]
    if media != JSON:
        bodies = [client.send("POST", f"{path}?dryRun=All", body, content_type=JSON, accept=media) for body in bodies]
    return lambda: [client.send("POST", path, body, content_type=media, accept=media) for body in bodies]


def updates(kind: Kind, namespace: str, media: str, client: Client) -> Work:
    path = populate(client, kind, namespace, WRITES)
    paths = [f"{path}/{name_of(number)}" for number in range(WRITES)]
    label = json.dumps({"metadata": {"labels": {"changed": "yes"}}}).encode()
    bodies = [client.send("PATCH", f"{path}?dryRun=All", label, content_type=MERGE, accept=media) for path in paths]
    return lambda: [client.send("PUT", path, body, content_type=media, accept=media) for path, body in zip(paths, bodies, strict=True)]


def patches(kind: Kind, namespace: str, media: str, client: Client) -> Work:
    path = populate(client, kind, namespace, WRITES)

    def body(number: int) -> object:
        if "json-patch" in media:
            return [{"op": "add", "path": "/metadata/labels/changed", "value": "yes"}]
        patch = kind.make(number) if "apply" in media else {"metadata": {"labels": {}}}
        patch["metadata"]["labels"]["changed"] = "yes"
        return patch

    bodies = {f"{path}/{name_of(number)}?fieldManager=bench": json.dumps(body(number)).encode() for number in range(WRITES)}
    return lambda: [client.send("PATCH", path, body, content_type=media) for path, body in bodies.items()]


def deletions(kind: Kind, at_once: bool, client: Client) -> Work:
    path = populate(client, kind, "plain", WRITES)
    paths = [path] if at_once else [f"{path}/{name_of(number)}" for number in range(WRITES)]
    return lambda: [client.send("DELETE", path) for path in paths]


def writes(kind: Kind, with_webhooks: bool) -> Iterator[Row]:
    formats = {"JSON": JSON, "YAML": YAML} | ({"protobuf": PROTOBUF} if kind.is_built_in else {})
    for name, media in formats.items():
        yield Row(f"create {kind.name} in {name}", partial(creations, kind, "plain", media), WRITES)
        yield Row(f"update {kind.name} in {name}", partial(updates, kind, "plain", media), WRITES)
    for name in ["merge-patch+json", "json-patch+json", "apply-patch+yaml"] + ["strategic-merge-patch+json"] * kind.is_built_in:
        yield Row(f"patch {kind.name} with {name}", partial(patches, kind, "plain", f"application/{name}"), WRITES)
    yield Row(f"delete {kind.name}", partial(deletions, kind, False), WRITES)
    yield Row(f"delete {kind.name} as a collection", partial(deletions, kind, True), WRITES)
    if with_webhooks:
        yield Row(f"create {kind.name}, with webhooks", partial(creations, kind, "hooked", JSON), WRITES)
        yield Row(f"update {kind.name}, with webhooks", partial(updates, kind, "hooked", JSON), WRITES)


def openapi_3(client: Client) -> list[str]:
    return [entry["serverRelativeURL"] for entry in client.call("GET", "/openapi/v3")["paths"].values()]


def rows(fixture: Fixture, objects: int) -> Iterator[Row]:
    for kind in (fixture.pods, fixture.shops, fixture.releases):
        yield from reads(kind)
    yield fetch(
        "list pods by a field that none has",
        only(f"{fixture.pods.path('read')}?resourceVersion=0&fieldSelector=status.phase%3DFailed"),
        20,
        JSON,
    )
    yield fetch("list a page of 100 pods", only(f"{fixture.pods.path('read')}?limit=100"), 20, JSON)
    for kind in (fixture.pods, fixture.shops):
        yield from watches(kind, objects)
    for kind in (fixture.pods, fixture.shops, fixture.secrets):
        yield from writes(kind, with_webhooks=kind is not fixture.secrets)

    yield fetch("all of OpenAPI 3", openapi_3, 5, JSON)
    yield fetch("all of OpenAPI 3, with gzip", openapi_3, 5, JSON, "gzip")
    yield fetch(
        "OpenAPI 2 in protobuf, with gzip", only("/openapi/v2"), 5, "application/com.github.proto-openapi.spec.v2@v1.0+protobuf", "gzip"
    )
    yield fetch("discovery", only("/apis"), GETS, f"{JSON};g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList", "gzip")
