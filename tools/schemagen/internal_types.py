#!/usr/bin/env python3
"""Reads upstream's internal types, which some error messages show, into src/common/resources/internal_types.txt.

    tools/schemagen/internal_types.py KUBERNETES_TREE > src/common/resources/internal_types.txt

src/common/resources/internal_types.rs describes the format. Only facts: names and types of fields, in their order.
"""
import os, re, sys

tree = sys.argv[1]
GROUPS = {"core": "core/v1", "apps": "apps/v1", "batch": "batch/v1", "networking": "networking/v1", "rbac": "rbac/v1",
          "resource": "resource/v1", "storage": "storage/v1", "policy": "policy/v1", "flowcontrol": "flowcontrol/v1",
          "autoscaling": "autoscaling/v2", "authorization": "authorization/v1", "certificates": "certificates/v1",
          "discovery": "discovery/v1", "admissionregistration": "admissionregistration/v1"}
EXTENSIONS = "staging/src/k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/"
META = "staging/src/k8s.io/apimachinery/pkg/apis/meta/v1/types.go"
# Types of metav1 keep their JSON names, and leave out what is empty.
TAGGED = {"LabelSelector": "selector", "LabelSelectorRequirement": "requirement", "OwnerReference": "owner",
          "ObjectMeta": "meta"}
ROOTS = {"core": "PodSpec PodTemplateSpec PersistentVolumeClaimSpec PersistentVolumeSource VolumeNodeAffinity NodeSelectorTerm "
                 "PodResourceClaim Taint NodeAddress ServicePort ObjectReference EventSource EventSeries ScopeSelector "
                 "NodeConfigSource ClusterTrustBundleProjection PodIP HostIP PersistentVolumeClaim",
         "apps": "DeploymentStrategy DaemonSetUpdateStrategy StatefulSetUpdateStrategy StatefulSetSpec",
         "batch": "SuccessPolicy PodFailurePolicy UncountedTerminatedPods",
         "networking": "ParentReference IngressClassParametersReference IngressBackend NetworkPolicyPeer",
         "rbac": "RoleRef PolicyRule", "policy": "PodDisruptionBudgetSpec",
         "resource": "ResourceClaimSpec ResourceClaimTemplateSpec DeviceAttribute ResourceSliceSpec DeviceCapacity DeviceTaintRuleSpec "
                     "AllocationResult",
         "storage": "VolumeAttachmentSpec CSINodeDriver TokenRequest",
         "flowcontrol": "FlowSchemaSpec PriorityLevelConfigurationSpec", "authorization": "NonResourceAttributes ResourceAttributes",
         "autoscaling": "MetricSpec HPAScalingRules CrossVersionObjectReference",
         "admissionregistration": "ParamRef Validation", "certificates": "PodCertificateRequestSpec", "discovery": "",
         "apiextensions": "CustomResourceDefinitionVersion"}
# Fields that the internal type has and the published one keeps elsewhere.
BESIDE = {("PodSecurityContext", name): "^" + json for name, json in
          [("HostNetwork", "hostNetwork"), ("HostPID", "hostPID"), ("HostIPC", "hostIPC"),
           ("ShareProcessNamespace", "shareProcessNamespace"), ("HostUsers", "hostUsers")]}


def parse(path):
    text = re.sub(r"/\*.*?\*/", "", open(os.path.join(tree, path)).read(), flags=re.S)
    structs, aliases = {}, {}
    for m in re.finditer(r"^type (\w+) struct \{\n(.*?)^\}", text, flags=re.S | re.M):
        fields = []
        for line in m[2].split("\n"):
            line = re.sub(r"\s*//.*", "", line).strip()
            tag = re.search(r'json:"([^"]*)"', line)
            line = re.sub(r"\s*`.*`", "", line).strip()
            parts = line.split(None, 1)
            if len(parts) == 2:
                fields.append((parts[0], parts[1], tag[1] if tag else None))
            elif len(parts) == 1:
                fields.append(("", parts[0], tag[1] if tag else None))
        structs[m[1]] = fields
    for m in re.finditer(r"^type (\w+) struct\{\}", text, flags=re.M):
        structs[m[1]] = []
    for m in re.finditer(r"^type (\w+) =?\s*([\w.*\[\]]+)\s*$", text, flags=re.M):
        aliases.setdefault(m[1], m[2])
    return structs, aliases


internal = {group: parse(f"pkg/apis/{group}/types.go") for group in GROUPS}
published = {group: parse(f"staging/src/k8s.io/api/{path}/types.go") for group, path in GROUPS.items()}
for types, version in ((internal, ""), (published, "v1/")):
    (structs, aliases), (more, names) = (parse(EXTENSIONS + version + file) for file in ("types.go", "types_jsonschema.go"))
    types["apiextensions"] = structs | more, aliases | names
meta = parse(META)
BASIC = {"string": "s", "JSON": "j", "bool": "b", "int": "i", "int32": "i", "int64": "i", "float64": "i", "byte": "i",
         "resource.Quantity": "q", "intstr.IntOrString": "i", "metav1.Time": "?s", "metav1.MicroTime": "?s", "metav1.Duration": "s",
         "runtime.RawExtension": "?s", "runtime.Object": "?s", "types.UID": "s", "metav1.ConditionStatus": "s"}
out, names = {}, {}


def name_of(group, name):
    """What the table calls a type: its own name, or with the group where two groups have one of that name."""
    if (group, name) not in names:
        names[group, name] = name if name not in {n for (g, n) in names if g != group} else f"{group}.{name}"
    return names[group, name]


def kind(expr, group):
    expr = expr.strip()
    if expr.startswith("*"):
        inner = kind(expr[1:], group)
        return inner if inner.startswith("?") else "?" + inner
    if expr == "[]byte":
        return "bytes"
    if expr.startswith("[]"):
        return "[" + kind(expr[2:], group)
    m = re.match(r"map\[[\w.]+\](.*)", expr)
    if m:
        return "{" + kind(m[1], group)
    if expr in BASIC:
        return BASIC[expr]
    package, _, name = expr.rpartition(".")
    if package == "metav1":
        if name in TAGGED:
            tagged(name)
            return TAGGED[name]
        return BASIC.get(meta[1].get(name, "string"), "s")
    group = {"": group, "api": "core", "core": "core"}.get(package, package)
    structs, aliases = internal.get(group, ({}, {}))
    if name in aliases:
        return kind(aliases[name], group)
    if name in structs:
        struct(name, group)
        return name_of(group, name)
    return "s"


def lower(name):
    return name[:1].lower() + name[1:]


def tagged(name):
    if TAGGED[name] not in out:
        out[TAGGED[name]] = None
        lines = []
        for field, expr, tag in meta[0][name]:
            json, _, flags = tag.partition(",")
            expr = "metav1." + expr if expr in TAGGED else re.sub(r"\[\](?=[A-Z])", "[]metav1.", expr)
            lines.append(f" {json} {'~' if 'omitempty' in flags else ''}{kind(expr, '').lstrip('?')}")
        out[TAGGED[name]] = lines


def json_name(group, owner, field):
    if (owner, field) in BESIDE:
        return BESIDE[owner, field]
    for name, _, tag in published[group][0].get(owner, []):
        if name == field and tag:
            return tag.split(",")[0]
    return lower(field)


def fields(name, group):
    for field, expr, _ in internal[group][0][name]:
        if field:
            found = json_name(group, name, field)
            yield f" {field} {kind(expr, group)}" + ("" if found == lower(field) else " " + found)
        elif expr == "metav1.ObjectMeta":
            yield " ObjectMeta meta metadata"
        elif expr not in ("metav1.TypeMeta",):
            yield from fields(expr.lstrip("*").rpartition(".")[2], group)


def struct(name, group):
    key = name_of(group, name)
    if key not in out:
        out[key] = None
        out[key] = list(fields(name, group))


for group, roots in ROOTS.items():
    for root in roots.split():
        struct(root, group)
tagged("ObjectMeta")
for name, lines in out.items():
    print("\n".join([name, *lines]))
