//! What a node may do, with complete requests: one case for each rule of upstream's NodeRestriction, and for each
//! relationship in the Node authorizer's graph.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;

use crate::tests::{World, world};
use skiff_object::Key;
use skiff_object::tree::{Tree, TreePath, json};
use skiff_store::{Command, Payload};

const PODS: &str = "/api/v1/namespaces/default/pods";
const ALLOWED: &str = "";
const MIRROR: &str = "kubernetes.io/config.mirror";

/// The nodes `n1` and `n2`, with the pods `own` and `foreign`.
async fn cluster() -> World {
    let world = world().await;
    world.ok("POST /api/v1/namespaces", named("kube-node-lease")).await;
    world.ok("POST /api/v1/namespaces/default/serviceaccounts", named("default")).await;
    for (node, name) in [("n1", "own"), ("n2", "foreign")] {
        world.ok("POST /api/v1/nodes", named(node)).await;
        world.ok(&format!("POST {PODS}"), pod(name, node, json!({}))).await;
    }
    world
}

fn named(name: &str) -> Tree {
    json!({"metadata": {"name": name}})
}

fn with(mut object: Tree, path: &str, value: impl Into<Tree>) -> Tree {
    object.set(path, value);
    object
}

fn pod(name: &str, node: &str, mut spec: Tree) -> Tree {
    spec.set("nodeName", node);
    spec.set_default("containers", json!([{"name": "c", "image": "x"}]));
    with(named(name), "spec", spec)
}

fn container(field: &str, item: Tree) -> Tree {
    json!([with(json!({"name": "d", "image": "x"}), field, vec![item])])
}

fn volume(source: Tree) -> Tree {
    json!({"volumes": [with(source, "name", "v")]})
}

fn projection(source: Tree) -> Tree {
    volume(json!({"projected": {"sources": [source]}}))
}

/// Writes an object without admission and validation.
async fn store(world: &World, key: &str, object: Tree) {
    let key = Key::parse(key).unwrap();
    let object = with(with(object, "metadata.name", key.name()), "metadata.resourceVersion", "");
    let command = Command::create(key, Payload::find(object.to_string()).unwrap());
    world.api.store.propose(command).await.unwrap();
}

async fn uid_of(world: &World, path: &str) -> String {
    world.ok(&format!("GET {path}"), Tree::Null).await.text("metadata.uid").to_owned()
}

/// Sends a request as `node`, which every authorizer allows, so that only admission decides. `expected` is a part of
/// the refusal.
async fn check_as(world: &World, node: &str, line: &str, body: Tree, expected: &str) {
    let user = format!("system:node:{node}");
    let content_type = if line.starts_with("PATCH") { "application/merge-patch+json" } else { "application/json" };
    let headers = [
        ("impersonate-user", user.as_str()),
        ("impersonate-group", "system:nodes"),
        ("impersonate-group", "system:masters"),
        ("content-type", content_type),
    ];

    let (code, answer) = world.send_with(line, body.clone(), &headers).await;
    match expected {
        ALLOWED => assert!(code < 300, "{line} {body}: {answer}"),
        _ => assert!(code == 403 && answer.text("message").contains(expected), "{line} {body}: {code} {answer}"),
    }
}

async fn check(world: &World, line: &str, body: Tree, expected: &str) {
    check_as(world, "n1", line, body, expected).await;
}

/// Whether the authorizers let `node` read `path`.
async fn may_read(world: &World, node: &str, path: &str) -> bool {
    let user = format!("system:node:{node}");
    let headers = [("impersonate-user", user.as_str()), ("impersonate-group", "system:nodes")];
    matches!(world.send_with(&format!("GET {path}"), Tree::Null, &headers).await.0, 200 | 404)
}

async fn mirror_pod(world: &World, spec: Tree) -> Tree {
    let uid = uid_of(world, "/api/v1/nodes/n1").await;
    let owner = json!({"apiVersion": "v1", "kind": "Node", "name": "n1", "uid": uid, "controller": true});
    let mirror = with(pod("mirror", "n1", spec), "metadata.ownerReferences", vec![owner]);
    with(mirror, "metadata.annotations", json!({MIRROR: "x"}))
}

/// Pod specs that refer to an object named `x`, with its resource.
fn references() -> Vec<(&'static str, Tree)> {
    let x = || json!({"name": "x"});
    let env = |field: &str| container("env", json!({"name": "E", "valueFrom": with(json!({}), field, x())}));
    let mut references = vec![
        ("secrets", json!({"imagePullSecrets": [x()]})),
        ("secrets", json!({"containers": env("secretKeyRef")})),
        ("secrets", json!({"initContainers": container("envFrom", json!({"secretRef": x()}))})),
        ("secrets", json!({"ephemeralContainers": env("secretKeyRef")})),
        ("secrets", volume(json!({"secret": {"secretName": "x"}}))),
        ("secrets", volume(json!({"azureFile": {"secretName": "x"}}))),
        ("secrets", volume(json!({"csi": {"nodePublishSecretRef": x()}}))),
        ("secrets", projection(json!({"secret": x()}))),
        ("configmaps", json!({"containers": env("configMapKeyRef")})),
        ("configmaps", json!({"containers": container("envFrom", json!({"configMapRef": x()}))})),
        ("configmaps", volume(json!({"configMap": x()}))),
        ("configmaps", projection(json!({"configMap": x()}))),
        ("persistentvolumeclaims", volume(json!({"persistentVolumeClaim": {"claimName": "x"}}))),
    ];
    for source in ["cephfs", "cinder", "flexVolume", "iscsi", "rbd", "scaleIO", "storageos"] {
        references.push(("secrets", volume(with(json!({}), source, json!({"secretRef": x()})))));
    }
    references
}

#[tokio::test]
async fn a_node_creates_only_mirror_pods_that_it_owns() {
    let world = cluster().await;
    let line = format!("POST {PODS}");
    let mirror = mirror_pod(&world, json!({})).await;
    let owner = mirror.items("metadata.ownerReferences")[0].clone();
    let owned = |owners: Vec<Tree>| with(mirror.clone(), "metadata.ownerReferences", owners);

    for (pod, expected) in [
        (pod("plain", "n1", json!({})), "can only create mirror pods"),
        (with(mirror.clone(), "spec.nodeName", "n2"), "spec.nodeName set to itself"),
        (owned(vec![]), "an owner reference set to itself"),
        (owned(vec![owner.clone(), with(owner.clone(), "uid", "other")]), "a single owner reference"),
        (owned(vec![with(owner.clone(), "name", "n2")]), "an owner reference set to itself"),
        (owned(vec![with(owner.clone(), "kind", "Pod")]), "an owner reference set to itself"),
        (owned(vec![with(owner.clone(), "controller", false)]), "a controller owner reference"),
        (owned(vec![with(owner.clone(), "blockOwnerDeletion", true)]), "must not set blockOwnerDeletion"),
        (owned(vec![with(owner.clone(), "uid", "other")]), "UID mismatch"),
        (mirror.clone(), ALLOWED),
    ] {
        check(&world, &line, pod, expected).await;
    }

    world.ok("DELETE /api/v1/nodes/n1", Tree::Null).await;
    check(&world, &line, mirror, "nodes \"n1\" not found").await;
}

#[tokio::test]
async fn a_mirror_pod_refers_to_no_object() {
    let world = cluster().await;
    let line = format!("POST {PODS}?dryRun=All");
    let others = [
        ("service accounts", json!({"serviceAccountName": "default"})),
        ("service accounts", json!({"serviceAccount": "default"})),
        ("service account", projection(json!({"serviceAccountToken": {"path": "t"}}))),
        ("resourceclaims", json!({"resourceClaims": [{"name": "c", "resourceClaimName": "x"}]})),
        ("csidrivers", volume(json!({"csi": {"driver": "x"}}))),
        ("endpoints", volume(json!({"glusterfs": {"endpoints": "x", "path": "p"}}))),
        ("persistentvolumeclaims", volume(json!({"ephemeral": {"volumeClaimTemplate": {"spec": {}}}}))),
        ("clustertrustbundles", projection(json!({"clusterTrustBundle": {"name": "x", "path": "p"}}))),
        ("podcertificates", projection(json!({"podCertificate": {"signerName": "a.test/x", "keyType": "ED25519"}}))),
        (ALLOWED, volume(json!({"hostPath": {"path": "/etc"}}))),
        (ALLOWED, volume(json!({"emptyDir": {}}))),
        (ALLOWED, projection(json!({"downwardAPI": {}}))),
    ];

    for (expected, spec) in references().into_iter().chain(others) {
        check(&world, &line, mirror_pod(&world, spec).await, expected).await;
    }
}

#[tokio::test]
async fn only_references_of_its_ordinary_pods_let_a_node_read() {
    let world = cluster().await;
    let others = [
        ("serviceaccounts", json!({"serviceAccountName": "x"})),
        ("persistentvolumeclaims", volume(json!({"persistentVolumeClaim": {"claimName": "x"}}))),
    ];

    for (number, (resource, spec)) in references().into_iter().chain(others).enumerate() {
        let mirror = with(pod("", "n2", spec.clone()), "metadata.annotations", json!({MIRROR: "x"}));
        store(&world, &format!("pods/ns{number}/ordinary"), pod("", "n1", spec.clone())).await;
        store(&world, &format!("pods/ns{number}/mirror"), mirror).await;

        let path = format!("/api/v1/namespaces/ns{number}/{resource}");
        assert!(may_read(&world, "n1", &format!("{path}/x")).await, "{spec}");
        assert!(!may_read(&world, "n1", &format!("{path}/y")).await, "{spec}");
        assert!(!may_read(&world, "n2", &format!("{path}/x")).await, "{spec}");
        assert!(!may_read(&world, "n1", &format!("/api/v1/namespaces/default/{resource}/x")).await, "{spec}");
    }

    store(&world, "pods/lookalike/p", pod("", "n1", json!({"nodeSelector": {"secretName": "x"}}))).await;
    assert!(!may_read(&world, "n1", "/api/v1/namespaces/lookalike/secrets/x").await);
}

#[tokio::test]
async fn a_node_reads_the_volumes_and_devices_of_its_pods() {
    let world = cluster().await;
    let secret = |name: &str| json!({"namespace": "storage", "name": name});
    let csi = json!({
        "nodeStageSecretRef": secret("stage"), "nodePublishSecretRef": secret("publish"),
        "nodeExpandSecretRef": secret("expand"),
        "controllerPublishSecretRef": secret("attach"), "controllerExpandSecretRef": secret("grow"),
    });
    let claim = json!({"namespace": "default", "name": "p-v"});
    store(&world, "persistentvolumes//pv", json!({"spec": {"csi": csi, "claimRef": claim}})).await;
    let spec = with(volume(json!({"ephemeral": {}})), "resourceClaims", json!([{"resourceClaimName": "named"}]));
    let status = json!({
        "resourceClaimStatuses": [{"name": "c", "resourceClaimName": "generated"}],
        "extendedResourceClaimStatus": {"resourceClaimName": "extended"},
    });
    store(&world, "pods/default/p", with(pod("", "n1", spec), "status", status)).await;
    for key in ["volumeattachments.storage.k8s.io//a", "resourceslices.resource.k8s.io//s"] {
        store(&world, key, json!({"spec": {"nodeName": "n1"}})).await;
    }

    for path in [
        "/api/v1/namespaces/default/pods/own",
        "/api/v1/namespaces/default/persistentvolumeclaims/p-v",
        "/api/v1/persistentvolumes/pv",
        "/api/v1/namespaces/storage/secrets/stage",
        "/api/v1/namespaces/storage/secrets/publish",
        "/api/v1/namespaces/storage/secrets/expand",
        "/apis/resource.k8s.io/v1/namespaces/default/resourceclaims/named",
        "/apis/resource.k8s.io/v1/namespaces/default/resourceclaims/generated",
        "/apis/resource.k8s.io/v1/namespaces/default/resourceclaims/extended",
        "/apis/resource.k8s.io/v1/resourceslices/s",
        "/apis/storage.k8s.io/v1/volumeattachments/a",
    ] {
        assert!(may_read(&world, "n1", path).await && !may_read(&world, "n2", path).await, "{path}");
    }
    for path in ["storage/secrets/attach", "storage/secrets/grow", "default/secrets/stage"] {
        assert!(!may_read(&world, "n1", &format!("/api/v1/namespaces/{path}")).await, "{path}");
    }
}

#[tokio::test]
async fn an_escaped_comma_does_not_widen_a_selector() {
    let world = cluster().await;
    assert!(may_read(&world, "n1", "/api/v1/pods?fieldSelector=spec.nodeName=n1").await);
    assert!(!may_read(&world, "n1", "/api/v1/pods?fieldSelector=metadata.name!=a%5C,spec.nodeName=n1").await);
}

#[tokio::test]
async fn a_node_without_a_name_gets_nothing() {
    let world = cluster().await;
    let pending = pod("pending", "", volume(json!({"secret": {"secretName": "x"}})));
    world.ok(&format!("POST {PODS}"), pending).await;

    assert!(!may_read(&world, "", "/api/v1/namespaces/default/secrets/x").await);
    check_as(&world, "", &format!("DELETE {PODS}/pending"), Tree::Null, "could not determine node").await;
}

#[tokio::test]
async fn a_node_reports_evicts_and_deletes_only_its_pods() {
    let world = cluster().await;
    let status = |path: &str, value: Tree| with(json!({}), path, value);
    let claims = json!([{"name": "c", "resourceClaimName": "x"}]);
    let extended = json!({"resourceClaimName": "x", "requestMappings": []});
    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction"});

    for (method, path, body, expected) in [
        ("PATCH", "own/status", status("status.message", json!("m")), ALLOWED),
        ("PATCH", "foreign/status", status("status.message", json!("m")), "spec.nodeName set to itself"),
        ("PATCH", "own/status", status("metadata.labels", json!({"a": "b"})), "cannot update labels"),
        ("PATCH", "own/status", status("status.resourceClaimStatuses", claims), "cannot update resource claim"),
        ("PATCH", "own/status", status("status.extendedResourceClaimStatus", extended), "extended resource claim"),
        ("PATCH", "own", json!({}), "can only create and delete mirror pods"),
        ("PATCH", "own/ephemeralcontainers", json!({}), "unexpected pod subresource"),
        ("POST", "own/binding", json!({}), "unexpected pod subresource"),
        ("POST", "foreign/eviction", eviction.clone(), "can only evict pods"),
        ("POST", "own/eviction", eviction, ALLOWED),
        ("DELETE", "foreign", Tree::Null, "can only delete pods"),
        ("DELETE", "own", Tree::Null, ALLOWED),
    ] {
        check(&world, &format!("{method} {PODS}/{path}"), body, expected).await;
    }
}

#[tokio::test]
async fn a_node_changes_only_its_own_part_of_its_node() {
    let world = cluster().await;
    let source = json!({"configMap": {"namespace": "default", "name": "x", "kubeletConfigKey": "k"}});
    let owners = json!([{"apiVersion": "v1", "kind": "Node", "name": "n2", "uid": "u"}]);
    let reserved = json!({"node-restriction.kubernetes.io/team": "a"});
    let taints = json!([{"key": "k", "effect": "NoSchedule"}]);

    for (path, value, on_create, on_update) in [
        ("metadata.labels", json!({"topology.kubernetes.io/zone": "a"}), ALLOWED, ALLOWED),
        ("metadata.labels", reserved, "not allowed to set the following labels", "not allowed to modify labels"),
        ("spec.configSource", source, "non-nil configSource", "non-nil configSource"),
        ("spec.taints", taints, ALLOWED, "not allowed to modify taints"),
        ("metadata.ownerReferences", owners, ALLOWED, "not allowed to modify ownerReferences"),
    ] {
        let node = with(named("n3"), path, value.clone());
        check_as(&world, "n3", "POST /api/v1/nodes?dryRun=All", node, on_create).await;
        for line in ["PATCH /api/v1/nodes/n1", "PATCH /api/v1/nodes/n1/status"] {
            check(&world, line, with(json!({}), path, value.clone()), on_update).await;
        }
    }

    check(&world, "POST /api/v1/nodes", named("n3"), "not allowed to modify node").await;
    check(&world, "PATCH /api/v1/nodes/n2/status", json!({}), "not allowed to modify node").await;
    check(&world, "DELETE /api/v1/nodes/n2", Tree::Null, "not allowed to modify node").await;
}

#[tokio::test]
async fn a_node_reports_only_the_size_of_a_claim() {
    let world = cluster().await;
    let claims = "/api/v1/namespaces/default/persistentvolumeclaims";
    let size = json!({"storage": "1Gi"});
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": size}});
    world.ok(&format!("POST {claims}"), with(named("c"), "spec", spec)).await;

    for (path, value, expected) in [
        ("status.capacity", size.clone(), ALLOWED),
        ("status.allocatedResources", size, ALLOWED),
        ("status.allocatedResourceStatuses", json!({"storage": "NodeResizePending"}), ALLOWED),
        ("status.conditions", json!([{"type": "Resizing", "status": "True"}]), ALLOWED),
        ("status.phase", json!("Lost"), "not allowed to update fields"),
        ("metadata.labels", json!({"a": "b"}), "not allowed to update fields"),
        ("metadata.finalizers", Tree::Null, "not allowed to update fields"),
    ] {
        check(&world, &format!("PATCH {claims}/c/status"), with(json!({}), path, value), expected).await;
    }
    check(&world, &format!("PATCH {claims}/c"), json!({}), "may only update PVC status").await;
    check(&world, &format!("DELETE {claims}/c"), Tree::Null, "may only update PVC status").await;
}

#[tokio::test]
async fn a_node_requests_tokens_for_its_pods_and_their_audiences() {
    let world = cluster().await;
    let volumes = json!([
        {"name": "a", "projected": {"sources": [{"serviceAccountToken": {"audience": "projected", "path": "t"}}]}},
        {"name": "b", "csi": {"driver": "inline"}},
        {"name": "c", "persistentVolumeClaim": {"claimName": "c"}},
    ]);
    world.ok(&format!("POST {PODS}"), pod("p", "n1", json!({"volumes": volumes}))).await;
    store(&world, "persistentvolumeclaims/default/c", json!({"spec": {"volumeName": "v"}})).await;
    store(&world, "persistentvolumes//v", json!({"spec": {"csi": {"driver": "claimed"}}})).await;
    for driver in ["inline", "claimed", "unused"] {
        let object = json!({"spec": {"tokenRequests": [{"audience": driver}]}});
        store(&world, &format!("csidrivers.storage.k8s.io//{driver}"), object).await;
    }

    let request = async |pod: &str| {
        let uid = uid_of(&world, &format!("{PODS}/{pod}")).await;
        let bound = json!({"apiVersion": "v1", "kind": "Pod", "name": pod, "uid": uid});
        json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {"boundObjectRef": bound}})
    };
    let line = "POST /api/v1/namespaces/default/serviceaccounts/default/token";
    let own = request("p").await;
    for (path, value, expected) in [
        ("spec.boundObjectRef", Tree::Null, "not bound to a pod"),
        ("spec.boundObjectRef.kind", json!("Node"), "not bound to a pod"),
        ("spec.boundObjectRef.name", json!(""), "not bound to a pod"),
        ("spec.boundObjectRef.name", json!("gone"), "not found"),
        ("spec.boundObjectRef.uid", json!(""), "without a uid"),
        ("spec.boundObjectRef.uid", json!("other"), "does not match the UID"),
        ("spec.audiences", json!(["projected", "inline"]), "0 or 1 audiences"),
    ] {
        check(&world, line, with(own.clone(), path, value), expected).await;
    }
    check(&world, line, request("foreign").await, "scheduled on a different node").await;

    // Without `system:masters`, which may request every audience.
    let node = [("impersonate-user", "system:node:n1"), ("impersonate-group", "system:nodes")];
    for (audience, expected) in [("projected", 201), ("inline", 201), ("claimed", 201), ("unused", 403)] {
        let (code, answer) = world.send_with(line, with(own.clone(), "spec.audiences", json!([audience])), &node).await;
        assert_eq!(code, expected, "{audience}: {answer}");
    }
    check(&world, line, with(own, "spec.audiences", json!(["unused"])), ALLOWED).await;
}

#[tokio::test]
async fn a_node_writes_only_its_own_lease_csi_node_and_slices() {
    let world = cluster().await;
    let slice = |node: &str| {
        let pool = json!({"name": "p", "generation": 1, "resourceSliceCount": 1});
        json!({"nodeName": node, "driver": "a.test", "pool": pool})
    };

    for (path, own, foreign) in [
        ("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases", json!({}), json!({})),
        ("/apis/storage.k8s.io/v1/csinodes", json!({"drivers": []}), json!({"drivers": []})),
        ("/apis/resource.k8s.io/v1/resourceslices", slice("n1"), slice("n2")),
    ] {
        let foreign = with(named("n2"), "spec", foreign);
        check(&world, &format!("POST {path}"), with(named("n1"), "spec", own), ALLOWED).await;
        check(&world, &format!("POST {path}"), foreign.clone(), "can only access").await;

        world.ok(&format!("POST {path}"), foreign).await;
        check(&world, &format!("PATCH {path}/n2"), json!({}), "can only access").await;
        check(&world, &format!("DELETE {path}/n2"), Tree::Null, "can only access").await;
        check(&world, &format!("DELETE {path}/n1"), Tree::Null, ALLOWED).await;
    }

    let elsewhere = "POST /apis/coordination.k8s.io/v1/namespaces/default/leases";
    check(&world, elsewhere, named("n1"), "system namespace").await;
}

#[tokio::test]
async fn a_node_requests_kubelet_certificates_only_for_itself() {
    let world = cluster().await;
    let pem_for = |user: &str| {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, user);
        params.serialize_request(&rcgen::KeyPair::generate().unwrap()).unwrap().pem().unwrap()
    };

    for (signer, pem, expected) in [
        ("kubernetes.io/kubelet-serving", pem_for("system:node:n1"), ALLOWED),
        ("kubernetes.io/kubelet-serving", pem_for("system:node:n2"), "CN=system:node:n1"),
        ("kubernetes.io/kube-apiserver-client-kubelet", pem_for("system:node:n2"), "CN=system:node:n1"),
        ("kubernetes.io/kube-apiserver-client-kubelet", "text".to_owned(), "unable to parse csr"),
        ("a.test/other", pem_for("system:node:n2"), ALLOWED),
    ] {
        let spec = json!({"signerName": signer, "request": BASE64.encode(pem), "usages": ["digital signature"]});
        let line = "POST /apis/certificates.k8s.io/v1/certificatesigningrequests?dryRun=All";
        check(&world, line, with(named("r"), "spec", spec), expected).await;
    }
}

#[tokio::test]
async fn only_a_server_labels_its_node_as_control_plane() {
    let world = cluster().await;
    let members =
        [json!({"name": "n1"}), json!({"name": "n2", "isRemoved": true}), json!({"name": "n3", "isWitness": true})];
    for (id, member) in members.into_iter().enumerate() {
        store(&world, &format!("members.skiff.io//{id}"), json!({"spec": member})).await;
    }
    let labelled =
        |name: &str| with(named(name), "metadata.labels", json!({"node-role.kubernetes.io/control-plane": "true"}));

    check(&world, "PATCH /api/v1/nodes/n1", labelled("n1"), ALLOWED).await;
    check_as(&world, "n2", "PATCH /api/v1/nodes/n2", labelled("n2"), "control-plane").await;
    check_as(&world, "n2", "PATCH /api/v1/nodes/n2/status", labelled("n2"), "control-plane").await;
    for node in ["n3", "n4"] {
        check_as(&world, node, "POST /api/v1/nodes", labelled(node), "control-plane").await;
    }
}
