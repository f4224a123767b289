//! Tells a migration what the built-in ingress would not serve as Traefik does. The answer comes from the translation.

use std::collections::BTreeMap;

use super::state::{self, State};
use crate::translate::host_claims::unanswered_requests;
use crate::{CLASS, CONTROLLER, verdict};
use skiff_client::Snapshot;
use skiff_object::kind::{CLUSTER_ROLE, CUSTOM_RESOURCE_DEFINITION, INGRESS_CLASS};
use skiff_object::tree::json;
use skiff_object::{Key, Object, ObjectRef, Revision, Timestamp, Tree};

/// A route with one of these faults does not work with Traefik either.
const BROKEN_ANYWAY: [&str; 5] =
    ["BackendNotFound", "CertificateExpired", "CertificateMismatch", "InvalidCertificateRef", "ReferenceNotFound"];

/// Returns the reasons by the key or the name of their object. `objects` are those of a cluster without its Traefik.
pub fn obstacles<'a>(objects: impl Iterator<Item = &'a ObjectRef>, cluster_domain: &str) -> BTreeMap<String, String> {
    // A definition would make the snapshot look as if its objects had not been listed yet.
    let mut objects: Vec<ObjectRef> =
        objects.filter(|it| !CUSTOM_RESOURCE_DEFINITION.is(it.key().resource())).cloned().collect();
    objects.push(object(CLUSTER_ROLE.key("", state::ROLE), &json!({})));
    let with_class = |state: &State| {
        let class = object(INGRESS_CLASS.key("", CLASS), &class_with(state));
        Snapshot::of(objects.iter().cloned().chain([class]), Timestamp::UNIX_EPOCH)
    };
    let (state, mut warnings) = State::decide(&with_class(&State::of_k3s())).unwrap_or_default();
    let snap = with_class(&state);

    // Traefik keeps the certificates of its resolvers in a file of its own.
    warnings.extend(unanswered_requests(&snap));
    let mut found: BTreeMap<String, String> = BTreeMap::new();
    let others = state.foreign_namespaces.iter().map(|namespace| format!("the namespace {namespace}"));
    for other in state.real_traefik.clone().into_iter().chain(others) {
        found.insert(other, "skiff would leave the routes to this other Traefik".into());
    }
    for warning in warnings {
        let regarding = &warning.regarding;
        found.insert(format!("{} {}/{}", regarding.kind, regarding.namespace, regarding.name), warning.message);
    }
    for (key, verdict) in verdict::of_all(&snap, &|key| snap.object(key).cloned(), cluster_domain) {
        let fault = verdict.faults.into_iter().find(|(reason, _)| !BROKEN_ANYWAY.contains(reason));
        found.extend(fault.map(|(_, message)| (key.as_str().to_owned(), message)));
    }
    found
}

/// Returns the packaged IngressClass of a cluster in which the ingress has taken over. Without it, the cluster would
/// count as an old one, whose routes are held back.
pub fn class() -> Tree {
    class_with(&State::of_k3s())
}

fn class_with(state: &State) -> Tree {
    let annotations = json!({state::ANNOTATION: serde_json::to_string(state).expect("plain values")});
    json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "IngressClass",
        "metadata": {"name": CLASS, "annotations": annotations},
        "spec": {"controller": CONTROLLER},
    })
}

fn object(key: Key, tree: &Tree) -> ObjectRef {
    Object::new(key, Revision(1), tree.to_string().into())
}
