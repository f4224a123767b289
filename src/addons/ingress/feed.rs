//! Which objects the proxy's process gets: those that the translation has used, and no others.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::translate::{Inputs, References, SERVICE_NAME_LABEL, has_host_port, route_kinds};
use skiff_client::Snapshot;
use skiff_client::mirror::{entry, reduced_entry};
use skiff_object::kind::{ENDPOINT_SLICE, NAMESPACE, NETWORK_POLICY, SERVICE};
use skiff_object::tree::json;
use skiff_object::{Key, Kind, ObjectRef, Tree, TreePath};
use skiff_sandbox::Entry;

/// The key of the entry with the [`Facts`].
pub const FACTS: &str = "facts";

/// What the objects themselves do not tell.
#[derive(Default, Serialize, Deserialize)]
pub struct Facts {
    /// Otherwise the lack of NetworkPolicies means nothing.
    pub knows_policies: bool,
    /// The keys of the objects that would crash the translation.
    pub skipped: BTreeSet<String>,
}

/// With these entries, a translation has the same table as the one of `inputs` that found `references`.
pub fn entries(inputs: Inputs<'_>, references: &References) -> BTreeMap<String, Entry> {
    let Inputs { routes, services, network, .. } = inputs;
    let mut objects: Vec<ObjectRef> = references.secrets.iter().filter_map(inputs.secrets).collect();
    let mut add_all = |snap: &Snapshot, kind: &Kind| objects.extend(snap.range(&kind.resource().prefix()).cloned());

    for kind in route_kinds().into_iter().filter(|kind| **kind != NAMESPACE || references.has_namespaces) {
        add_all(routes, kind);
    }
    if let Some(policies) = network.policies.filter(|_| references.has_policies) {
        add_all(policies, &NETWORK_POLICY);
        add_all(policies, &NAMESPACE);
    }
    if references.has_closed_addresses {
        add_all(services, &SERVICE);
    }

    objects.extend(references.services.iter().filter_map(|key| services.object(key)).cloned());
    for namespace in references.services.iter().map(Key::namespace).collect::<BTreeSet<_>>() {
        let is_used = |slice: &&ObjectRef| {
            let service = slice.meta().label(SERVICE_NAME_LABEL);
            service.is_some_and(|name| references.services.contains(&SERVICE.key(namespace, name)))
        };
        objects.extend(services.range(&ENDPOINT_SLICE.resource().namespace_prefix(namespace)).filter(is_used).cloned());
    }

    let mut entries: BTreeMap<_, _> = objects.iter().map(|it| (it.key().as_str().to_owned(), entry(it))).collect();
    let pods = network.node.filter(|_| references.has_closed_addresses).map(|node| services.pods_on_node(node));
    for pod in pods.iter().flatten().map(|pod| pod.object()).filter(|pod| has_host_port(pod)) {
        entries.insert(pod.key().as_str().to_owned(), reduced_entry(&ports_of(&pod.tree())));
    }

    let facts = Facts { knows_policies: network.policies.is_some(), skipped: references.skipped.clone() };
    let bytes = serde_json::to_vec(&facts).expect("plain values").into();
    entries.insert(FACTS.to_owned(), Entry { revision: 0, bytes });
    entries
}

/// The rest of a pod may have passwords.
fn ports_of(pod: &Tree) -> Tree {
    let containers = pod.items("spec.containers").iter().chain(pod.items("spec.initContainers"));
    let ports: Vec<Tree> = containers.flat_map(|container| container.items("ports")).cloned().collect();
    let mut reduced = json!({"spec": {"nodeName": pod.text("spec.nodeName"), "containers": [{"ports": ports}]}});
    if let Some(labels) = pod.at("metadata.labels") {
        reduced.set("metadata.labels", labels.clone());
    }
    reduced
}
