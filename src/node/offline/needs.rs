//! Which answers a node keeps, under which name, and for which pod. Pure.

use std::collections::BTreeSet;

use skiff_object::kind::{
    CLUSTER_TRUST_BUNDLE, CONFIG_MAP, PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM, RESOURCE_CLAIM, RUNTIME_CLASS, SECRET,
};
use skiff_object::node_sync::CURRENT;
use skiff_object::pod_references::{CONFIG_MAPS, SECRETS, claims, resource_claims};
use skiff_object::{Body, Call, Key, Kind, ObjectRef, TreePath, Verb};

/// What the kubelet reads by name to start a pod. Pods are not among them: reading one proves that a server answers.
pub static READ_BY_NAME: [&Kind; 7] = [
    &SECRET,
    &CONFIG_MAP,
    &PERSISTENT_VOLUME_CLAIM,
    &PERSISTENT_VOLUME,
    &RESOURCE_CLAIM,
    &RUNTIME_CLASS,
    &CLUSTER_TRUST_BUNDLE,
];
const TOKEN: &str = "token/";

/// Whether a node without a server may get an earlier answer. A list with a limit never does.
pub fn is_kept(call: &Call) -> bool {
    name_of(call).is_some()
}

/// The name of the collection with the answer. That of a single object is its key, whether it is read or watched.
pub fn name_of(call: &Call) -> Option<String> {
    let Call { target, options, .. } = call;
    if options.other.iter().any(|(name, _)| name == CURRENT) {
        return None;
    }

    let resource = target.group_resource();
    match (call.verb, target.subresource.as_str(), &call.body) {
        (Verb::Get, "", _) if READ_BY_NAME.iter().any(|kind| kind.is(resource.as_str())) => {
            Some(target.key().as_str().to_owned())
        }
        (Verb::List | Verb::Watch, "", _) if options.limit.is_none() => {
            Some(match options.field_selector.strip_prefix("metadata.name=") {
                Some(name) => Key::new(&resource, &target.namespace, name).as_str().to_owned(),
                None => {
                    let labels = &options.label_selector;
                    let fields = &options.field_selector;
                    format!("{}/{}?{}&{labels}&{fields}", resource.as_str(), target.namespace, target.version)
                }
            })
        }
        (Verb::Create, "token", Body::Tree(request)) if request.text("spec.boundObjectRef.kind") == "Pod" => {
            Some(format!("{TOKEN}{}/{}", request.text("spec.boundObjectRef.uid"), request["spec"]))
        }
        _ => None,
    }
}

/// The name of the collection with the pods of `node`.
pub fn own_pods(node: &str) -> String {
    format!("pods/?v1&&spec.nodeName={node}")
}

/// The collections that pods need.
#[derive(Default)]
pub struct Needs {
    keys: BTreeSet<Key>,
    pod_uids: BTreeSet<String>,
}

impl Needs {
    /// `saved` finds a claim.
    pub fn of<'a>(pods: impl Iterator<Item = &'a ObjectRef>, saved: impl Fn(&Key) -> Option<&'a ObjectRef>) -> Self {
        let mut needs = Self::default();
        for object in pods {
            let pod = object.tree();
            let namespace = object.key().namespace();
            let keys = &mut needs.keys;
            keys.extend(SECRETS.names_in(&pod).into_iter().map(|name| SECRET.key(namespace, name)));
            keys.extend(CONFIG_MAPS.names_in(&pod).into_iter().map(|name| CONFIG_MAP.key(namespace, name)));
            keys.extend(resource_claims(&pod).map(|name| RESOURCE_CLAIM.key(namespace, name)));
            keys.insert(RUNTIME_CLASS.key("", pod.text("spec.runtimeClassName")));

            let sources = pod.items("spec.volumes").iter().flat_map(|volume| volume.items("projected.sources"));
            keys.extend(sources.map(|source| CLUSTER_TRUST_BUNDLE.key("", source.text("clusterTrustBundle.name"))));
            for claim in claims(&pod).map(|name| PERSISTENT_VOLUME_CLAIM.key(namespace, &name)) {
                keys.extend(saved(&claim).map(|it| PERSISTENT_VOLUME.key("", it.tree().text("spec.volumeName"))));
                keys.insert(claim);
            }
            needs.pod_uids.insert(object.meta().uid().to_owned());
        }
        needs
    }

    /// The objects that are read by name.
    pub fn into_keys(self) -> impl Iterator<Item = Key> {
        self.keys.into_iter().filter(|key| !key.name().is_empty())
    }

    pub fn contains(&self, name: &str) -> bool {
        match name.strip_prefix(TOKEN).and_then(|rest| rest.split_once('/')) {
            Some((uid, _)) => self.pod_uids.contains(uid),
            None => self.keys.contains(name),
        }
    }
}
