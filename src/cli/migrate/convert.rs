//! Converts what kube-apiserver stored into objects of skiff's store.
//!
//! As on a read from etcd, objects are defaulted and converted to the storage version, but not validated.

use super::decrypt::{self, Keys};
use skiff_object::codec::json;
use skiff_object::codec::protobuf::{self, Envelope};
use skiff_object::schema::{builtin, decode, decode_untyped, fill};
use skiff_object::tree::json;
use skiff_object::{GroupResource, Gvk, Key, Object, ObjectRef, Revision, Tree, TreePath};
use skiff_resources::{Resource, Served};
use skiff_store::EtcdEntry;

/// Keys below the prefix that are not API objects.
const INTERNAL: &[&str] = &["health", "masterleases", "peerserverleases", "ranges"];
const CRD_V1BETA1: &str = "apiextensions.k8s.io/v1beta1";

/// Versions that are not served, and whose encoding is that of the storage version. An object stays in the version
/// of its last write.
const COMPATIBLE: &[(&str, &[&str])] = &[
    (
        "admissionregistration.k8s.io/v1beta1",
        &[
            "ValidatingAdmissionPolicy",
            "ValidatingAdmissionPolicyBinding",
            "MutatingAdmissionPolicy",
            "MutatingAdmissionPolicyBinding",
        ],
    ),
    (CRD_V1BETA1, &["CustomResourceDefinition"]),
    ("apiregistration.k8s.io/v1beta1", &["APIService"]),
    ("autoscaling/v2beta2", &["HorizontalPodAutoscaler"]),
    ("batch/v1beta1", &["CronJob"]),
    ("coordination.k8s.io/v1beta1", &["Lease"]),
    ("discovery.k8s.io/v1beta1", &["EndpointSlice"]),
    ("flowcontrol.apiserver.k8s.io/v1beta1", &["FlowSchema", "PriorityLevelConfiguration"]),
    ("flowcontrol.apiserver.k8s.io/v1beta2", &["FlowSchema", "PriorityLevelConfiguration"]),
    ("flowcontrol.apiserver.k8s.io/v1beta3", &["FlowSchema", "PriorityLevelConfiguration"]),
    ("networking.k8s.io/v1beta1", &["IPAddress", "IngressClass", "ServiceCIDR"]),
    ("node.k8s.io/v1beta1", &["RuntimeClass"]),
    ("policy/v1beta1", &["PodDisruptionBudget"]),
    ("resource.k8s.io/v1beta2", &["DeviceClass", "ResourceClaim", "ResourceClaimTemplate", "ResourceSlice"]),
    ("storage.k8s.io/v1beta1", &["CSIDriver", "CSINode", "CSIStorageCapacity", "VolumeAttributesClass"]),
];

pub struct Converter<'a> {
    pub served: &'a Served,
    pub keys: Keys,
    /// Prefix of the keys, without a trailing slash.
    pub prefix: &'a str,
}

impl Converter<'_> {
    /// `None` if the entry is not an API object.
    pub fn convert(&self, entry: &EtcdEntry) -> Option<Result<ObjectRef, String>> {
        let path: Vec<&str> = entry.key.strip_prefix(self.prefix)?.strip_prefix('/')?.split('/').collect();
        (!INTERNAL.contains(&path[0])).then(|| match entry.value.starts_with(decrypt::PREFIX.as_bytes()) {
            true => self.object(&path, &self.keys.decrypt(&entry.key, &entry.value)?, entry.revision),
            false => self.object(&path, &entry.value, entry.revision),
        })
    }

    fn object(&self, path: &[&str], value: &[u8], revision: Revision) -> Result<ObjectRef, String> {
        let envelope =
            value.starts_with(protobuf::MAGIC).then(|| Envelope::open(value)).transpose().map_err(invalid)?;
        let untyped = match &envelope {
            Some(envelope) => json!({"apiVersion": envelope.api_version, "kind": envelope.kind}),
            None => decode_untyped(value).map_err(invalid)?.tree,
        };
        let gvk = Gvk::of(untyped.text("apiVersion"), untyped.text("kind"));
        let (resource, tree) = match (self.served.group(&gvk.group).and_then(|group| group.kind(&gvk.kind)), path) {
            (Some(resource), _) => (resource.stored_as.clone(), built_in(resource, &gvk, envelope, untyped)?),
            (None, [group, plural, _, ..]) if envelope.is_none() && *group == gvk.group => {
                (GroupResource::new(group, plural), untyped)
            }
            (None, _) => return Err(format!("skiff does not serve {} {}", gvk.api_version(), gvk.kind)),
        };
        if path.last() != Some(&tree.text("metadata.name")) {
            return Err(invalid("the name differs from the key"));
        }
        Ok(encode(Key::new(&resource, tree.text("metadata.namespace"), tree.text("metadata.name")), revision, &tree))
    }
}

/// The stored form of `tree`, which is in the storage version.
pub fn encode(key: Key, revision: Revision, tree: &Tree) -> ObjectRef {
    let encoded = json::encode(tree, builtin().kind(tree.text("apiVersion"), tree.text("kind")));
    Object::spliced(key, revision, &encoded.bytes, encoded.revision_at as u32)
}

fn built_in(resource: &Resource, gvk: &Gvk, envelope: Option<Envelope<'_>>, mut untyped: Tree) -> Result<Tree, String> {
    let stored = gvk.api_version();
    let outdated = || {
        let name = &resource.name;
        format!("stored as {stored}: run `kubectl get {name} -A -o json | kubectl replace -f -` in the source cluster")
    };
    let is_compatible = COMPATIBLE.iter().any(|(version, kinds)| *version == stored && kinds.contains(&&*gvk.kind));
    let version = match resource.version(&gvk.version) {
        Some(_) => &stored,
        None if is_compatible => &*resource.storage,
        None => return Err(outdated()),
    };
    let schema = builtin().kind(version, &gvk.kind).ok_or_else(outdated)?;
    let mut tree = match envelope {
        Some(_) if stored == CRD_V1BETA1 => return Err(outdated()),
        Some(envelope) => envelope.decode(schema).map_err(invalid)?,
        None => {
            if stored == CRD_V1BETA1 {
                upgrade_definition(&mut untyped);
            }
            decode(&json::to_json(&untyped, None), schema).map_err(invalid)?.tree
        }
    };
    // An empty selector matches no pod in v1beta1 and all pods in v1.
    if stored == "policy/v1beta1" && tree.map("spec.selector").is_some_and(|selector| selector.is_empty()) {
        tree.unset("spec.selector");
    }
    tree.set("apiVersion", version);
    fill(&mut tree, schema);
    resource.rules.default(&mut tree);
    if version != resource.storage {
        tree = resource.rules.convert(tree, version, &resource.storage);
        tree.set("apiVersion", &*resource.storage);
    }
    Ok(tree)
}

/// kube-apiserver stores CustomResourceDefinitions as v1beta1, where fields that all versions share are in `spec`.
fn upgrade_definition(definition: &mut Tree) {
    const SHARED: [(&str, &str); 4] = [
        ("validation", "schema"),
        ("subresources", "subresources"),
        ("additionalPrinterColumns", "additionalPrinterColumns"),
        ("selectableFields", "selectableFields"),
    ];
    let Some(spec) = definition.at_mut("spec") else { return };
    spec.set_default("preserveUnknownFields", true);
    rename(spec, "conversion.webhookClientConfig", "conversion.webhook.clientConfig");
    rename(spec, "conversion.conversionReviewVersions", "conversion.webhook.conversionReviewVersions");
    let shared: Vec<_> = SHARED.iter().filter_map(|(old, new)| Some((*new, spec.unset(old)?))).collect();
    for version in items_mut(spec, "versions") {
        for (field, value) in &shared {
            version.set_default(field, value.clone());
        }
        items_mut(version, "additionalPrinterColumns").for_each(|column| rename(column, "JSONPath", "jsonPath"));
    }
}

fn items_mut<'a>(tree: &'a mut Tree, path: &str) -> impl Iterator<Item = &'a mut Tree> {
    tree.at_mut(path).and_then(Tree::as_array_mut).into_iter().flatten()
}

fn rename(tree: &mut Tree, old: &str, new: &str) {
    if let Some(value) = tree.unset(old) {
        tree.set(new, value);
    }
}

fn invalid(error: impl std::fmt::Display) -> String {
    format!("cannot decode: {error}")
}
