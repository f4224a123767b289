//! What admission knows of a request, and may read of the cluster.

use skiff_base::rand::Rand;
use skiff_object::tree::Tree;
use skiff_object::{GroupResource, Gvk, Key, ObjectRef, Options, Status, Target, Timestamp, User};
use skiff_resources::{Resource, Subresource};
use skiff_store::{KeyRange, State};

use super::config::Config;
use crate::authz::{AuthorizationAttributes, Authz};
use crate::pipeline::delete_options::DeleteOptions;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Create,
    Update,
    Delete,
    Connect,
}

impl Operation {
    /// The name used in webhook and policy rules.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Create => "CREATE",
            Self::Update => "UPDATE",
            Self::Delete => "DELETE",
            Self::Connect => "CONNECT",
        }
    }
}

/// The attributes of an admission request.
pub struct Attributes<'a> {
    pub operation: Operation,
    pub user: &'a User,
    pub target: &'a Target,
    pub resource: &'a Resource,
    pub version: &'a str,
    pub subresource: &'a str,
    pub namespace: &'a str,
    /// Empty until a name is generated.
    pub name: &'a str,
    /// The stored object of an update or deletion.
    pub old: Option<&'a Tree>,
    pub dry_run: bool,
    pub now: Timestamp,
    pub(super) options: &'a Options,
    pub(super) delete_options: Option<&'a DeleteOptions>,
    pub(super) state: &'a State,
    pub(super) authz: &'a Authz,
    pub(super) config: &'a Config,
    pub rand: &'a dyn Rand,
}

impl<'a> Attributes<'a> {
    /// The same request with another old object.
    pub(crate) fn with_old(&self, old: &'a Tree) -> Self {
        Self { old: Some(old), ..*self }
    }

    /// The kind of the written object, in the request's version.
    pub fn kind(&self) -> Gvk {
        if let Some(special) = self.special_kind() {
            return special;
        }
        self.resource.gvk(self.version)
    }

    /// Whether `object` is of the resource's own kind, not of a subresource's.
    pub(crate) fn is_own_kind(&self, object: &Tree) -> bool {
        use skiff_object::tree::TreePath;
        object.text("kind") == self.resource.kind && self.special_kind().is_none()
    }

    pub(super) fn special_kind(&self) -> Option<Gvk> {
        let sub = self.resource.version(self.version)?.subresource(self.subresource)?;
        let (group, version, kind) = match sub {
            Subresource::Scale(_) => ("autoscaling", "v1", "Scale"),
            Subresource::Special(special) if !special.kind.is_empty() => (special.group, special.version, special.kind),
            _ => return None,
        };
        let version = if version.is_empty() { self.version.to_owned() } else { version.to_owned() };
        Some(Gvk { group: group.into(), version: version.into(), kind: kind.into() })
    }

    /// The object's name, as far as it is known before it is stored.
    pub(crate) fn name_of<'n>(&self, object: Option<&'n Tree>) -> &'n str
    where
        'a: 'n,
    {
        use skiff_object::tree::TreePath;
        if self.name.is_empty() { object.map_or("", |object| object.text("metadata.name")) } else { self.name }
    }

    /// The namespace as webhooks and policies see it: a Namespace and its subresources are in that namespace.
    pub(super) fn namespace_of<'n>(&self, object: Option<&'n Tree>) -> &'n str
    where
        'a: 'n,
    {
        if self.resource.name.as_str() == "namespaces" { self.name_of(object) } else { self.namespace }
    }

    /// Whether the request is for `resource.group`, or for a subresource given after `/`.
    pub fn is(&self, resource: &str) -> bool {
        match resource.split_once('/') {
            Some((resource, sub)) => self.resource.name.as_str() == resource && self.subresource == sub,
            None => self.resource.name.as_str() == resource && self.subresource.is_empty(),
        }
    }

    pub(crate) fn creates(&self, resource: &str) -> bool {
        self.operation == Operation::Create && self.is(resource)
    }

    /// Reads another object from the store.
    pub fn get(&self, resource: &str, namespace: &str, name: &str) -> Option<&'a ObjectRef> {
        self.state.get(&Key::of(resource, namespace, name))
    }

    /// Lists the objects of a resource. An empty namespace means all namespaces.
    pub fn list(&self, resource: &str, namespace: &str) -> Vec<ObjectRef> {
        let (plural, group) = resource.split_once('.').unwrap_or((resource, ""));
        let resource = GroupResource::new(group, plural);
        let range = match namespace {
            "" => KeyRange::resource(&resource),
            namespace => KeyRange::namespace(&resource, namespace),
        };
        self.state.range(&range).cloned().collect()
    }

    /// Authorizes `user` for a resource. Returns the reason for a denial, or `None` if allowed.
    pub(crate) fn ask_resource(&self, user: &User, verb: &str, target: &Target) -> Option<String> {
        self.authz
            .check(&AuthorizationAttributes::resource(user, verb, target.into()))
            .err()
            .map(|status| status.message)
    }

    pub(crate) fn ask_path(&self, user: &User, verb: &str, path: &str) -> Option<String> {
        self.authz.check(&AuthorizationAttributes::path(user, verb, path)).err().map(|status| status.message)
    }

    /// A 403 response for the written object.
    pub(crate) fn forbidden(&self, object: &Tree, why: impl std::fmt::Display) -> Status {
        use skiff_object::tree::TreePath;
        let name = match (self.name, object.text("metadata.name")) {
            ("", "") if object.text("metadata.generateName").is_empty() => "Unknown",
            ("", "") => object.text("metadata.generateName"),
            ("", name) => name,
            (name, _) => name,
        };
        Status::forbidden(&self.resource.name, name, why)
    }
}
