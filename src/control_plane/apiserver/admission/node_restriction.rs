//! NodeRestriction: a kubelet may modify only its own node and pods, and only the fields that kubelets manage.

use std::collections::BTreeSet;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;

use super::plugin::Plugin;
use super::{Attributes, Operation};
use skiff_object::pod_references::{CONFIG_MAPS, SECRETS, is_mirror};
use skiff_object::tree::{Tree, TreePath, json};
use skiff_object::{Status, Target};
use skiff_security::x509;

const MIRROR: &str = "kubernetes.io/config.mirror";
/// A node may not set labels in these domains.
const CLUSTERS: &[&str] = &["kubernetes.io", "k8s.io"];
/// Exceptions: these labels, and those in the domains listed next.
const OWN_LABELS: &[&str] = &[
    "beta.kubernetes.io/arch",
    "beta.kubernetes.io/instance-type",
    "beta.kubernetes.io/os",
    "failure-domain.beta.kubernetes.io/region",
    "failure-domain.beta.kubernetes.io/zone",
    "kubernetes.io/arch",
    "kubernetes.io/hostname",
    "kubernetes.io/os",
    "node.kubernetes.io/instance-type",
    "topology.kubernetes.io/region",
    "topology.kubernetes.io/zone",
];
const OWN_DOMAINS: &[&str] = &["kubelet.kubernetes.io", "node.kubernetes.io"];
/// Operators isolate workloads with these labels. A node may never set them, regardless of the lists above.
const ISOLATION: &str = "node-restriction.kubernetes.io";
/// Only the node of a server may set this label: Helm's bootstrap jobs and users' privileged pods select it.
pub const SERVER_LABEL: &str = "node-role.kubernetes.io/control-plane";
/// What a kubelet changes in a claim when it has resized the volume, and what every write changes.
const CLAIM_FIELDS: &[&str] = &[
    "metadata.resourceVersion",
    "metadata.managedFields",
    "status.capacity",
    "status.conditions",
    "status.allocatedResources",
    "status.allocatedResourceStatuses",
];
/// What the two nodes of a replicated volume write in its status.
const SEAT_FIELDS: &[&str] =
    &["record", "ownerNode", "standbyNode", "filesystemBytes", "unpairedTime", "comparisonTime", "hadDifferences"];
const KUBELET_SIGNERS: &[&str] = &["kubernetes.io/kubelet-serving", "kubernetes.io/kube-apiserver-client-kubelet"];
/// Volume sources that refer to no API object, apart from the Secrets that some can name.
const SELF_CONTAINED_VOLUMES: &[&str] = &[
    "awsElasticBlockStore",
    "azureDisk",
    "cephfs",
    "cinder",
    "downwardAPI",
    "emptyDir",
    "fc",
    "flexVolume",
    "flocker",
    "gcePersistentDisk",
    "gitRepo",
    "hostPath",
    "image",
    "iscsi",
    "nfs",
    "photonPersistentDisk",
    "portworxVolume",
    "quobyte",
    "rbd",
    "scaleIO",
    "storageos",
    "vsphereVolume",
];

pub(crate) struct NodeRestriction;

impl Plugin for NodeRestriction {
    fn admit(&self, on: &Attributes<'_>, object: &mut Tree, _: &mut Vec<String>) -> Result<(), Status> {
        match node_of(on) {
            Some(node) => check(on, node, object).map_err(|why| on.forbidden(object, why)),
            None => Ok(()),
        }
    }

    fn validate(&self, on: &Attributes<'_>, object: Option<&Tree>, _: &mut Vec<String>) -> Result<(), Status> {
        match (node_of(on), object, on.old) {
            (Some(node), None, Some(old)) => check(on, node, old).map_err(|why| on.forbidden(old, why)),
            _ => Ok(()),
        }
    }
}

fn node_of<'a>(on: &Attributes<'a>) -> Option<&'a str> {
    on.user.name.strip_prefix("system:node:").filter(|_| on.user.in_group("system:nodes"))
}

/// Checks a node's request. For a deletion, `object` is the old object.
fn check(on: &Attributes<'_>, node: &str, object: &Tree) -> Result<(), String> {
    // An empty name would match every pod that is not scheduled.
    if node.is_empty() {
        return Err(format!("could not determine node from user {:?}", on.user.name));
    }

    match (on.resource.name.as_str(), on.subresource) {
        ("pods", "") => check_pod(on, node, object),
        ("pods", "status") => check_pod_status(on, node, object),
        ("pods", "eviction") => match on.get("pods", on.namespace, on.name).map(|pod| pod.tree()) {
            Some(pod) if pod.text("spec.nodeName") != node => {
                Err(format!("node {node} can only evict pods with spec.nodeName set to itself"))
            }
            _ => Ok(()),
        },
        ("pods", other) => {
            Err(format!("unexpected pod subresource {other:?}, only 'status' and 'eviction' are allowed"))
        }
        ("nodes", _) => check_node(on, node, object),
        ("persistentvolumeclaims", "status") => check_claim_status(on, node, object),
        ("persistentvolumeclaims", _) => Err("may only update PVC status".into()),
        ("replicatedvolumes.volume.skiff.io", _) => check_replicated_volume(on.old, node, object),
        ("serviceaccounts", "token") => check_token(on, node, object),
        ("leases.coordination.k8s.io", _) => {
            if on.namespace != "kube-node-lease" {
                return Err("can only access leases in the \"kube-node-lease\" system namespace".into());
            }
            own_name(on, node, object, "can only access node lease with the same name as the requesting node")
        }
        ("csinodes.storage.k8s.io", _) => {
            own_name(on, node, object, "can only access CSINode with the same name as the requesting node")
        }
        ("resourceslices.resource.k8s.io", _) if object.text("spec.nodeName") != node => {
            Err("can only access ResourceSlice objects with its own NodeName".into())
        }
        ("certificatesigningrequests.certificates.k8s.io", "") if on.operation == Operation::Create => {
            check_signing_request(node, object)
        }
        _ => Ok(()),
    }
}

fn own_name(on: &Attributes<'_>, node: &str, object: &Tree, why: &str) -> Result<(), String> {
    if on.name_of(Some(object)) == node { Ok(()) } else { Err(why.into()) }
}

fn check_pod(on: &Attributes<'_>, node: &str, pod: &Tree) -> Result<(), String> {
    match on.operation {
        Operation::Create => check_mirror(on, node, pod),
        Operation::Delete if pod.text("spec.nodeName") == node => Ok(()),
        Operation::Delete => Err(format!("node {node:?} can only delete pods with spec.nodeName set to itself")),
        other => Err(format!(
            "unexpected operation {:?}, node {node:?} can only create and delete mirror pods",
            other.as_str()
        )),
    }
}

/// A kubelet may create only mirror pods.
fn check_mirror(on: &Attributes<'_>, node: &str, pod: &Tree) -> Result<(), String> {
    let only = |what: &str| Err(format!("node {node:?} can only create pods with {what}"));
    if !is_mirror(pod) {
        return Err(format!("pod does not have {MIRROR:?} annotation, node {node:?} can only create mirror pods"));
    }
    if pod.text("spec.nodeName") != node {
        return only("spec.nodeName set to itself");
    }
    let owner = match pod.items("metadata.ownerReferences") {
        [] => return only("an owner reference set to itself"),
        [owner] => owner,
        _ => return only("a single owner reference set to itself"),
    };
    if (owner.text("apiVersion"), owner.text("kind"), owner.text("name")) != ("v1", "Node", node) {
        return only("an owner reference set to itself");
    }
    if owner.flag("controller") != Some(true) {
        return only("a controller owner reference set to itself");
    }
    if owner.flag("blockOwnerDeletion") == Some(true) {
        return Err(format!("node {node:?} must not set blockOwnerDeletion on an owner reference"));
    }

    let Some(uid) = on.get("nodes", "", node).map(|stored| stored.meta().uid()) else {
        return Err(format!("nodes {node:?} not found"));
    };
    if owner.text("uid") != uid {
        return Err(format!("node {node} UID mismatch: expected {uid} got {}", owner.text("uid")));
    }

    match referenced_resource(pod) {
        Some(resource) => Err(format!("node {node:?} can not create pods that reference {resource}")),
        None => Ok(()),
    }
}

/// The first resource that the pod refers to. A volume source that is not known here counts as a reference.
fn referenced_resource(pod: &Tree) -> Option<&'static str> {
    let direct = [
        ("serviceaccounts", !pod.text("spec.serviceAccountName").is_empty()),
        ("secrets", !SECRETS.names_in(pod).is_empty()),
        ("configmaps", !CONFIG_MAPS.names_in(pod).is_empty()),
        ("resourceclaims", !pod.items("spec.resourceClaims").is_empty()),
    ];
    if let Some((resource, _)) = direct.into_iter().find(|(_, is_referenced)| *is_referenced) {
        return Some(resource);
    }

    fields_of(pod.items("spec.volumes")).find_map(|(field, source)| match field {
        "name" => None,
        "csi" => Some("csidrivers (via CSI volumes)"),
        "glusterfs" => Some("endpoints (via glusterFS volumes)"),
        "persistentVolumeClaim" => Some("persistentvolumeclaims"),
        "ephemeral" => Some("persistentvolumeclaims (via ephemeral volumes)"),
        "projected" => fields_of(source.items("sources")).find_map(|(field, _)| match field {
            "downwardAPI" => None,
            "serviceAccountToken" => Some("serviceaccounts (via projected volumes)"),
            "clusterTrustBundle" => Some("clustertrustbundles"),
            "podCertificate" => Some("podcertificates"),
            _ => Some("other objects (via projected volumes)"),
        }),
        _ if SELF_CONTAINED_VOLUMES.contains(&field) => None,
        _ => Some("other objects (via volumes)"),
    })
}

/// The fields that are set in any of `items`.
fn fields_of(items: &[Tree]) -> impl Iterator<Item = (&str, &Tree)> {
    let fields = items.iter().filter_map(Tree::as_object).flatten();
    fields.filter(|(_, value)| !value.is_null()).map(|(field, value)| (field.as_str(), value))
}

fn check_pod_status(on: &Attributes<'_>, node: &str, pod: &Tree) -> Result<(), String> {
    let Some(old) = on.old.filter(|_| on.operation == Operation::Update) else {
        return Err(format!("unexpected operation {:?}", on.operation.as_str()));
    };
    if old.text("spec.nodeName") != node {
        return Err(format!("node {node:?} can only update pod status for pods with spec.nodeName set to itself"));
    }
    let differs = |path: &str| old.at(path).unwrap_or(&Tree::Null) != pod.at(path).unwrap_or(&Tree::Null);
    if differs("metadata.labels") {
        return Err(format!("node {node:?} cannot update labels through pod status"));
    }
    if differs("status.resourceClaimStatuses") {
        return Err(format!("node {node:?} cannot update resource claim statues"));
    }
    if differs("status.extendedResourceClaimStatus") {
        return Err(format!("node {node:?} cannot update extended resource claim status"));
    }
    Ok(())
}

fn check_claim_status(on: &Attributes<'_>, node: &str, claim: &Tree) -> Result<(), String> {
    let fixed_part = |claim: &Tree| {
        let mut claim = claim.clone();
        claim.set_default("status", json!({}));
        CLAIM_FIELDS.iter().for_each(|path| drop(claim.unset(path)));
        claim
    };

    match on.old.map(fixed_part) == Some(fixed_part(claim)) {
        true => Ok(()),
        false => Err(format!(
            "node {node:?} is not allowed to update fields other than status.quantity and status.conditions"
        )),
    }
}

/// A node may write the reports of its own copies. Only a node that the record names may change the record, and not
/// which copies it names. So no node can have a copy made or erased on another.
fn check_replicated_volume(old: Option<&Tree>, node: &str, volume: &Tree) -> Result<(), String> {
    let Some(old) = old else { return Err("may only update the status of a ReplicatedVolume".into()) };
    let seats = |volume: &Tree| {
        BTreeSet::from(["status.record.owner.id", "status.record.standby.id"].map(|id| volume.text(id).to_owned()))
    };
    let is_seated = |copy: &Tree| copy.text("node") == node && seats(old).contains(copy.text("id"));
    let has_seat = old.items("status.copies").iter().any(is_seated);

    let fixed_part = |volume: &Tree| {
        let mut status = volume["status"].clone();
        SEAT_FIELDS.iter().filter(|_| has_seat).for_each(|path| drop(status.unset(path)));
        let copies = status.at_mut("copies").and_then(Tree::as_array_mut).into_iter().flatten();
        copies.filter(|copy| copy.text("node") == node).for_each(|copy| drop(copy.unset("report")));
        (status, seats(volume))
    };
    match fixed_part(old) == fixed_part(volume) {
        true => Ok(()),
        false => Err(format!("node {node:?} may only update its own reports, and the record that names its copy")),
    }
}

/// A node may request kubelet certificates only for itself. The signer checks the rest of the request.
fn check_signing_request(node: &str, request: &Tree) -> Result<(), String> {
    if !KUBELET_SIGNERS.contains(&request.text("spec.signerName")) {
        return Ok(());
    }

    let pem = BASE64.decode(request.text("spec.request")).ok().and_then(|pem| String::from_utf8(pem).ok());
    let requested = pem.and_then(|pem| x509::request_info(&pem)).ok_or("unable to parse csr")?;
    match requested.common_name.strip_prefix("system:node:") == Some(node) {
        true => Ok(()),
        false => Err(format!("can only create a node CSR with CN=system:node:{node}")),
    }
}

fn check_node(on: &Attributes<'_>, node: &str, object: &Tree) -> Result<(), String> {
    let name = on.name_of(Some(object));
    if name != node {
        return Err(format!("node {node:?} is not allowed to modify node {name:?}"));
    }
    let empty = Tree::Null;
    let old = on.old.filter(|_| on.operation == Operation::Update);
    let mut forbidden = forbidden_labels(old.unwrap_or(&empty), object);
    forbidden.retain(|label| label != SERVER_LABEL || !is_server(on, node));
    let has_config_source = object.has("spec.configSource");

    match old {
        None if on.operation == Operation::Create && has_config_source => {
            Err(format!("node {node:?} is not allowed to create pods with a non-nil configSource"))
        }
        Some(old) if has_config_source && old.at("spec.configSource") != object.at("spec.configSource") => {
            Err(format!("node {node:?} is not allowed to update configSource to a new non-nil configSource"))
        }
        None if on.operation == Operation::Create && !forbidden.is_empty() => {
            Err(format!("node {node:?} is not allowed to set the following labels: {}", forbidden.join(", ")))
        }
        Some(old) => {
            let differs = |path: &str| old.items(path) != object.items(path);
            if differs("spec.taints") {
                return Err(format!("node {node:?} is not allowed to modify taints"));
            }
            if differs("metadata.ownerReferences") {
                return Err(format!("node {node:?} is not allowed to modify ownerReferences"));
            }
            match forbidden.is_empty() {
                true => Ok(()),
                false => Err(format!("is not allowed to modify labels: {}", forbidden.join(", "))),
            }
        }
        None => Ok(()),
    }
}

/// Whether a server has this name. Servers record themselves as members, which no API can write.
fn is_server(on: &Attributes<'_>, node: &str) -> bool {
    on.list("members.skiff.io", "").iter().map(|member| member.tree()).any(|member| {
        let is = |path: &str| member.flag(path) == Some(true);
        member.text("spec.name") == node && !is("spec.isRemoved") && !is("spec.isWitness")
    })
}

/// The changed labels that the node may not change, sorted.
fn forbidden_labels(old: &Tree, new: &Tree) -> Vec<String> {
    let labels = |tree: &Tree| tree.map("metadata.labels").cloned().unwrap_or_default();
    let (old, new) = (labels(old), labels(new));
    let mut changed: Vec<String> =
        old.keys().chain(new.keys()).filter(|key| old.get(*key) != new.get(*key)).map(ToString::to_string).collect();
    changed.sort();
    changed.dedup();
    changed.retain(|key| !may_set(key));
    changed
}

/// Whether a node may set this label on itself.
pub fn may_set(key: &str) -> bool {
    let domain = key.split_once('/').map_or("", |(domain, _)| domain);
    let below = |parent: &str| domain == parent || domain.ends_with(&format!(".{parent}"));
    if below(ISOLATION) {
        return false;
    }
    let is_clusters = CLUSTERS.iter().any(|parent| below(parent));
    !is_clusters || OWN_LABELS.contains(&key) || OWN_DOMAINS.iter().any(|parent| below(parent))
}

/// Tokens must be bound to a pod on this node.
fn check_token(on: &Attributes<'_>, node: &str, request: &Tree) -> Result<(), String> {
    let bound = request.at("spec.boundObjectRef");
    let bound = bound.filter(|bound| bound.text("apiVersion") == "v1" && bound.text("kind") == "Pod");
    let Some(bound) = bound.filter(|bound| !bound.text("name").is_empty()) else {
        return Err("node requested token not bound to a pod".into());
    };
    if bound.text("uid").is_empty() {
        return Err("node requested token with a pod binding without a uid".into());
    }
    let Some(pod) = on.get("pods", on.namespace, bound.text("name")) else {
        return Err(format!("pods {:?} not found", bound.text("name")));
    };
    if pod.meta().uid() != bound.text("uid") {
        return Err(format!(
            "the UID in the bound object reference ({}) does not match the UID in record. The object might have been deleted and then recreated",
            bound.text("uid")
        ));
    }
    let pod = pod.tree();
    if pod.text("spec.nodeName") != node {
        return Err("node requested token bound to a pod scheduled on a different node".into());
    }
    check_audience(on, &pod, request)
}

/// A kubelet may request the audiences that its pods reference and those that a role grants it.
fn check_audience(on: &Attributes<'_>, pod: &Tree, request: &Tree) -> Result<(), String> {
    let audience = match request.items("spec.audiences") {
        [] => "",
        [one] => one.as_str().unwrap_or_default(),
        _ => return Err("node may only request 0 or 1 audiences".into()),
    };
    if names_audience(on, pod, audience) {
        return Ok(());
    }
    let target = Target {
        version: "v1".into(),
        resource: audience.into(),
        namespace: on.namespace.into(),
        name: on.name.into(),
        ..Target::default()
    };
    match on.ask_resource(on.user, "request-serviceaccounts-token-audience", &target) {
        None => Ok(()),
        Some(_) => Err(format!(
            "audience {audience:?} not found in pod spec volume, {} is not authorized to request tokens for this audience",
            on.user.name
        )),
    }
}

/// Whether a volume of the pod, or its CSI driver, requests tokens for the audience.
fn names_audience(on: &Attributes<'_>, pod: &Tree, audience: &str) -> bool {
    pod.items("spec.volumes").iter().any(|volume| {
        let mut sources = volume.items("projected.sources").iter().filter(|source| source.has("serviceAccountToken"));
        sources.any(|source| source.text("serviceAccountToken.audience") == audience)
            || driver_of(on, pod, volume).is_some_and(|driver| {
                let driver = on.get("csidrivers.storage.k8s.io", "", &driver).map(|driver| driver.tree());
                let mut wanted = driver.iter().flat_map(|driver| driver.items("spec.tokenRequests"));
                wanted.any(|token| token.text("audience") == audience)
            })
    })
}

/// The CSI driver behind a volume, through its claim if it has one.
fn driver_of(on: &Attributes<'_>, pod: &Tree, volume: &Tree) -> Option<String> {
    let claim = match volume.text("persistentVolumeClaim.claimName") {
        "" if volume.has("ephemeral.volumeClaimTemplate") => {
            format!("{}-{}", pod.text("metadata.name"), volume.text("name"))
        }
        "" => return volume.at("csi.driver").and_then(Tree::as_str).map(str::to_owned),
        claim => claim.to_owned(),
    };
    let claim = on.get("persistentvolumeclaims", on.namespace, &claim)?.tree();
    let volume = on.get("persistentvolumes", "", claim.text("spec.volumeName"))?.tree();
    volume.at("spec.csi.driver").and_then(Tree::as_str).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_cannot_set_reserved_labels() {
        let labels = |key: &str| json!({"metadata": {"labels": {(key.to_owned()): "x"}}});
        for key in ["own", "example.com/a", "kubernetes.io/hostname", "x.node.kubernetes.io/y"] {
            assert!(forbidden_labels(&Tree::Null, &labels(key)).is_empty(), "{key}");
        }
        for key in
            ["kubernetes.io/other", "a.k8s.io/b", "node-restriction.kubernetes.io/team", "node-role.kubernetes.io/x"]
        {
            assert_eq!(forbidden_labels(&Tree::Null, &labels(key)), [key]);
        }
    }

    #[test]
    fn a_node_changes_only_its_reports_and_the_record_that_names_it() {
        let copies = [("1", "a"), ("2", "b"), ("3", "former")].map(|(id, node)| json!({"id": id, "node": node}));
        let record = json!({"stage": "Paired", "owner": {"id": "1"}, "standby": {"id": "2"}});
        let old = json!({"status": {"port": 1, "record": record, "copies": Vec::from(copies)}});
        let may = |node: &str, change: &dyn Fn(&mut Tree)| {
            let mut new = old.clone();
            change(&mut new["status"]);
            check_replicated_volume(Some(&old), node, &new).is_ok()
        };

        assert!(may("b", &|status| status["record"]["stage"] = "Alone".into()));
        assert!(may("former", &|status| status["copies"][2]["report"] = json!({})));
        assert!(!may("former", &|status| status["record"]["stage"] = "Alone".into()));
        assert!(!may("a", &|status| status["record"]["standby"]["id"] = "3".into()));
        assert!(!may("a", &|status| status["copies"][1]["report"] = json!({})));
        assert!(!may("a", &|status| status["copies"][1]["fate"] = "Erased".into()));
        assert!(!may("a", &|status| status["port"] = 22.into()));
    }
}
