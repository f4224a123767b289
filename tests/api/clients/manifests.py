#!/usr/bin/env python3
"""Published manifests apply, apply again without a change, and leave nothing behind when they are deleted.

    SKIFF_BINARY=… tests/api/clients/manifests.py ARCHIVE [PART OF A NAME]

Each file of the archive gets a new server with controllers. Documents are sent as they are written, with server-side apply.
"""

import json
import pathlib
import re
import sys
import tarfile
import traceback

import yaml
from kubernetes import client

import server
from server import until

MANAGER = "manifests"
# Objects that upstream rejects too: file, kind, and a part of the message.
REJECTED = [
    ("chirpstack-lorawan-iot", "Deployment", "no matches for kind"),
    ("chirpstack-lorawan-iot", "Ingress", "no matches for kind"),
    ("examples-containersolutions", "Ingress", 'Unsupported value: "exact"'),
    ("examples-containersolutions", "IngressClass", "spec.parameters.apiGroup: Invalid value"),
    ("system-upgrade-controller", "ClusterRoleBinding", "subjects[0].namespace: Required value"),
]
# Kinds that make other requests fail, by design or because no pod runs here. They are applied last and deleted first.
GUARDS = {"APIService", "LimitRange", "MutatingWebhookConfiguration", "ResourceQuota",
          "ValidatingAdmissionPolicyBinding", "ValidatingWebhookConfiguration"}
# Resources that outlive a manifest upstream too: events expire, and StatefulSets retain their claims.
RETAINED = {"events", "persistentvolumeclaims"}
# The manifests replace these components.
DISABLED = "coredns,helm-controller,local-storage,metrics-server,runtimes,traefik,upgrade-controller"


class Api:
    def __init__(self):
        self.client = client.ApiClient()

    def call(self, method, path, body=None):
        url, headers = self.client.configuration.host + path, {"Content-Type": "application/apply-patch+yaml"}
        response = self.client.rest_client.pool_manager.request(method, url, body=body, headers=headers if body else {})
        is_json = "json" in response.headers.get("Content-Type", "")
        return response.status < 300, json.loads(response.data) if is_json else {"message": response.data.decode()}

    def get(self, path):
        found, answer = self.call("GET", path)
        return answer if found else {}

    def resources(self, version):
        root = f"/apis/{version}" if "/" in version else f"/api/{version}"
        return [(root, resource) for resource in self.get(root).get("resources", []) if "/" not in resource["name"]]

    def stored(self):
        """Resource, namespace and name of all objects."""
        versions = ["v1"] + [group["preferredVersion"]["groupVersion"] for group in self.get("/apis")["groups"]]
        return {
            (resource["name"], item["metadata"].get("namespace", ""), item["metadata"]["name"])
            for version in versions
            for root, resource in self.resources(version)
            if "watch" in resource["verbs"] and resource["name"] not in RETAINED
            for item in self.get(f"{root}/{resource['name']}").get("items", [])
        }


class Document:
    def __init__(self, text, tree):
        self.text, self.version, self.kind = text.encode(), tree["apiVersion"], tree["kind"]
        self.name, self.namespace = tree["metadata"]["name"], tree["metadata"].get("namespace") or "default"
        self.path = None

    def apply(self, api):
        return api.call("PATCH", f"{self.path}?fieldManager={MANAGER}&force=true", self.text)

    def create(self, api):
        """Applies the document for the first time. Returns the error message if it is rejected."""
        for root, resource in api.resources(self.version):
            if resource["kind"] == self.kind:
                scope = f"/namespaces/{self.namespace}" if resource["namespaced"] else ""
                self.path = f"{root}{scope}/{resource['name']}/{self.name}"
        if not self.path:
            return "no matches for kind"
        applied, answer = self.apply(api)
        if not applied:
            return answer["message"]
        if self.kind == "Namespace":
            await_namespace(api, self.name)
        if self.kind == "CustomResourceDefinition":
            spec = answer["spec"]
            version = next(version["name"] for version in spec["versions"] if version["served"])
            until(self.name, lambda: api.get(f"/apis/{spec['group']}/{version}/{spec['names']['plural']}"))
        return None

    def is_unchanged(self, api):
        """Applies the document again. False if the object was written, which a controller may have done meanwhile."""
        before = api.get(self.path)["metadata"]
        applied, after = self.apply(api)
        assert applied, after["message"]
        assert owned_fields(before) == owned_fields(after["metadata"]), f"{self.path}: the managed fields changed"
        return before["resourceVersion"] == after["metadata"]["resourceVersion"]


def owned_fields(metadata):
    return [entry["fieldsV1"] for entry in metadata.get("managedFields", []) if entry["manager"] == MANAGER]


def await_namespace(api, name):
    for created in ["serviceaccounts/default", "configmaps/kube-root-ca.crt"]:
        until(f"{created} in {name}", lambda: api.get(f"/api/v1/namespaces/{name}/{created}"))


def read(text):
    """The objects of a file, after the namespaces that they need. Of two with the same name, the later one counts."""
    documents = []
    for part in re.split(r"(?m)^---.*$", text):
        tree = yaml.load(part, yaml.CBaseLoader)
        if tree and tree["kind"] == "List":
            documents += [Document(json.dumps(item), item) for item in yaml.safe_load(part)["items"]]
        elif tree:
            documents.append(Document(part, tree))
    for name in sorted({document.namespace for document in documents} - {"default", "kube-system"}):
        namespace = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}
        documents.insert(0, Document(json.dumps(namespace), namespace))
    return list({(document.kind, document.namespace, document.name): document for document in documents}.values())


def check(file, documents):
    api = Api()
    for namespace in api.get("/api/v1/namespaces")["items"]:
        await_namespace(api, namespace["metadata"]["name"])
    until("the Addon definition", lambda: api.get("/apis/apiregistration.k8s.io/v1/apiservices/v1.addons.skiff.io"))
    before, created = api.stored(), []
    for guards in [False, True]:
        first = len(created)
        for document in (document for document in documents if (document.kind in GUARDS) == guards):
            if error := document.create(api):
                expected = any((name, kind) == (file, document.kind) and part in error for name, kind, part in REJECTED)
                assert expected, f"{document.kind} {document.name}: {error}"
            else:
                created.append(document)
        for document in created[first:]:
            until(f"{document.path} applied without a change", lambda: document.is_unchanged(api))
    for document in reversed(created):
        api.call("DELETE", f"{document.path}?propagationPolicy=Background&gracePeriodSeconds=0")
        if document.kind in GUARDS:
            until(f"{document.path} deleted", lambda: not api.get(document.path))
    try:
        until("everything deleted", lambda: api.stored() <= before)
    except AssertionError:
        raise AssertionError(f"left behind: {sorted(api.stored() - before)}") from None


def main(archive, only=""):
    passed = failed = 0
    with tarfile.open(archive) as members:
        for member in members:
            path = pathlib.PurePath(member.name)
            if path.suffix != ".yaml" or only not in path.stem:
                continue
            try:
                with server.running("--disable", DISABLED):
                    check(path.stem, read(members.extractfile(member).read().decode()))
                passed += 1
                print(f"ok      {path.stem}", flush=True)
            except Exception:
                failed += 1
                traceback.print_exc()
                print(f"FAILED  {path.stem}", flush=True)
    print(f"{passed} passed, {failed} failed, 0 skipped")
    return failed > 0 or passed == 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
