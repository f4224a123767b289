#!/usr/bin/env python3
"""Updates the bootstrap RBAC policy in src/control_plane/apiserver/authz/bootstrap/policy.txt from a Kubernetes source tree.

    tools/schemagen/roles.py KUBERNETES_TREE

The format is described at the top of that file. The roles of skiff at its end are kept. Needs PyYAML.
"""
import os, sys

import yaml

FOLDER = "plugin/pkg/auth/authorizer/rbac/bootstrappolicy/testdata"
POLICY = os.path.join(os.path.dirname(os.path.abspath(__file__)), "../../src/control_plane/apiserver/authz/bootstrap/policy.txt")
LABEL = "rbac.authorization.k8s.io/aggregate-to-"
SECTIONS = [
    ("Cluster roles.", "cluster-roles"),
    ("Cluster roles of controllers.", "controller-roles"),
    ("Roles in namespaces.", "namespace-roles"),
    ("Cluster role bindings.", "cluster-role-bindings"),
    ("Cluster role bindings of controllers.", "controller-role-bindings"),
    ("Role bindings in namespaces.", "namespace-role-bindings"),
]


def name(meta):
    return (meta["namespace"] + "/" if "namespace" in meta else "") + meta["name"]


def rule(rule):
    words = [",".join(sorted(rule["verbs"]))]
    if "nonResourceURLs" in rule:
        return words + ["-", ",".join(sorted(rule["nonResourceURLs"]))]
    words += [",".join(sorted(group or "core" for group in rule["apiGroups"])), ",".join(sorted(rule["resources"]))]
    return words + ([",".join(sorted(rule["resourceNames"]))] if "resourceNames" in rule else [])


def role(item):
    words = ["role", name(item["metadata"])]
    words += [f"into {label.removeprefix(LABEL)}" for label in item["metadata"].get("labels", {}) if label.startswith(LABEL)]
    for selector in item.get("aggregationRule", {}).get("clusterRoleSelectors", []):
        words += [f"from {label.removeprefix(LABEL)}" for label in selector["matchLabels"]]
    return [" ".join(words)] + ["  " + "  ".join(rule(it)) for it in item.get("rules") or []]


def subject(it):
    kind = {"User": "user", "Group": "group", "ServiceAccount": "serviceaccount"}[it["kind"]]
    return f"{kind} " + (it["namespace"] + "/" if "namespace" in it else "") + it["name"]


def binding(item):
    words = ["bind", name(item["metadata"])]
    if item["roleRef"]["name"] != item["metadata"]["name"]:
        words += ["role", item["roleRef"]["name"]]
    return [" ".join(words + [subject(it) for it in item.get("subjects", [])])]


old = open(POLICY).read()
head, own = old.split("\n\n# ")[0], old.split("\n\n# ")[-1]
text = head + "\n"
for title, file in SECTIONS:
    items = yaml.safe_load(open(os.path.join(sys.argv[1], FOLDER, file + ".yaml")))["items"]
    lines = [line for item in items for line in (binding(item) if "roleRef" in item else role(item))]
    text += f"\n# {title}\n" + "\n".join(lines) + "\n"
open(POLICY, "w").write(text + "\n# " + own)
