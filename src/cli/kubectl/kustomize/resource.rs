//! An object during a build, and the names that it has had.

use std::fmt;

use crate::prelude::*;

/// The kinds without a namespace that kustomize knows, by group. It takes all others to have one.
const CLUSTER_SCOPED: [(&str, &str); 12] = [
    ("", "ComponentStatus Namespace Node PersistentVolume"),
    ("admissionregistration.k8s.io", "MutatingWebhookConfiguration ValidatingWebhookConfiguration"),
    ("apiextensions.k8s.io", "CustomResourceDefinition"),
    ("apiregistration.k8s.io", "APIService"),
    ("certificates.k8s.io", "CertificateSigningRequest"),
    ("flowcontrol.apiserver.k8s.io", "FlowSchema PriorityLevelConfiguration"),
    ("networking.k8s.io", "IngressClass"),
    ("node.k8s.io", "RuntimeClass"),
    ("policy", "PodSecurityPolicy"),
    ("rbac.authorization.k8s.io", "ClusterRole ClusterRoleBinding"),
    ("scheduling.k8s.io", "PriorityClass"),
    ("storage.k8s.io", "CSIDriver CSINode StorageClass VolumeAttachment"),
];

/// Group, version and kind. In a selector, an empty part matches any.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Gvk {
    pub group: String,
    pub version: String,
    pub kind: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Id {
    pub gvk: Gvk,
    /// `None` for a cluster-scoped kind; `default` if the object names none.
    pub namespace: Option<String>,
    pub name: String,
}

#[derive(Clone, Copy)]
pub enum Affix {
    Prefix,
    Suffix,
}

#[derive(Clone, Default)]
pub struct History {
    /// The ID before each step that may have changed it, oldest first. Overlays and references can use any of them.
    pub ids: Vec<Id>,
    /// These tell apart the copies of a base that was included several times. Innermost first.
    pub prefixes: Vec<String>,
    pub suffixes: Vec<String>,
}

pub struct Resource {
    pub object: Tree,
    pub history: History,
    pub needs_hash: bool,
    /// The vars whose values come from this object.
    pub vars: Vec<String>,
}

impl Gvk {
    pub fn of(object: &Tree) -> Self {
        Self { group: object.group().into(), version: version(object).into(), kind: object.kind().into() }
    }

    /// From the fields `group`, `version` and `kind`.
    pub(crate) fn named_in(settings: &Tree) -> Self {
        Self { group: settings.show("group"), version: settings.show("version"), kind: settings.show("kind") }
    }

    pub(crate) fn selects(&self, other: &Self) -> bool {
        self.selects_parts([&other.group, &other.version, &other.kind].map(String::as_str))
    }

    pub(crate) fn selects_object(&self, object: &Tree) -> bool {
        self.selects_parts([object.group(), version(object), object.kind()])
    }

    fn selects_parts(&self, parts: [&str; 3]) -> bool {
        let wanted = [&self.group, &self.version, &self.kind];
        wanted.into_iter().zip(parts).all(|(wanted, part)| wanted.is_empty() || wanted == part)
    }

    pub(crate) fn is_cluster_scoped(&self) -> bool {
        // Of this group, kustomize knows only a version that no server has any more.
        let is_known = self.group != "flowcontrol.apiserver.k8s.io" || self.version == "v1beta1";
        let has_kind = |kinds: &str| kinds.split(' ').any(|kind| kind == self.kind);
        is_known && CLUSTER_SCOPED.iter().any(|(group, kinds)| *group == self.group && has_kind(kinds))
    }
}

impl Id {
    pub fn of(object: &Tree) -> Self {
        let gvk = Gvk::of(object);
        let namespace = (!gvk.is_cluster_scoped()).then(|| or(object.namespace(), "default").into());
        Self { gvk, namespace, name: object.name().into() }
    }

    pub(crate) fn is_in(&self, namespace: &str) -> bool {
        self.namespace.as_deref() == Some(namespace)
    }
}

impl Resource {
    pub fn new(object: Tree) -> Self {
        Self { object, history: History::default(), needs_hash: false, vars: Vec::new() }
    }

    pub fn id(&self) -> Id {
        Id::of(&self.object)
    }

    /// Whether the current ID or an earlier one satisfies `is_wanted`.
    pub(crate) fn has_id(&self, is_wanted: &dyn Fn(&Id) -> bool) -> bool {
        self.history.ids.iter().any(is_wanted) || is_wanted(&self.id())
    }

    /// Lets references follow a change of the name or namespace that comes next.
    pub(crate) fn remember_id(&mut self) {
        self.history.ids.push(self.id());
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}", self.object.kind(), self.object.name())
    }
}

fn version(object: &Tree) -> &str {
    let api_version = object.text("apiVersion");
    api_version.split_once('/').map_or(api_version, |(_, version)| version)
}
