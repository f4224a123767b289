//! Resolves a call to its resource, version and storage key.

use std::sync::Arc;

use super::metadata;
use crate::audit;
use skiff_object::status::Details;
use skiff_object::{Answer, Call, Gvk, Key, Reason, Reply, Status, Tree};
use skiff_resources::{Registry, Resource, ResourceVersion, ScalePaths};

/// A call in progress.
#[derive(Clone)]
pub struct ResolvedRequest {
    pub call: Call,
    pub resource: Arc<Resource>,
    version_at: usize,
    pub warnings: Vec<String>,
    /// Whether to update managed fields. False if that is already done, and for the server's own changes.
    pub tracks_fields: bool,
    /// Whether the object had no labels and inherited those of its pod template.
    pub shares_labels: bool,
    pub(crate) admitted_as: AdmittedAs,
}

/// What admission sees of an update or a deletion.
#[derive(Clone)]
pub(crate) enum AdmittedAs {
    Object,
    /// The update is given as a Scale, and admission never sees the scaled object.
    Scale(Box<ScalePaths>),
    /// The write carries out a Binding or an Eviction, which was admitted in its place.
    Nothing,
}

impl ResolvedRequest {
    /// Resolves the call's resource. Fails with NotFound if it is not served.
    pub fn find(registry: &Registry, call: Call) -> Result<Self, Status> {
        let target = &call.target;
        let resource = registry.find(&target.group, &target.version, &target.resource).ok_or_else(no_such_resource)?;
        let version_at = resource.versions.iter().position(|version| version.name == target.version);
        let version_at = version_at.ok_or_else(no_such_resource)?;
        if resource.is_namespaced() && target.namespace.is_empty() && !target.name.is_empty() {
            return Err(no_such_resource());
        }
        let deprecation = resource.versions[version_at].deprecation.clone();
        if !deprecation.is_empty() {
            audit::annotate("k8s.io/deprecated", || "true".to_owned());
        }
        let warnings = if deprecation.is_empty() { Vec::new() } else { vec![deprecation] };
        Ok(Self {
            call,
            resource,
            version_at,
            warnings,
            tracks_fields: true,
            shares_labels: false,
            admitted_as: AdmittedAs::Object,
        })
    }

    /// Resolves a write that carries out a request which admission has already accepted.
    pub(crate) fn admitted(registry: &Registry, call: Call) -> Result<Self, Status> {
        Ok(Self { tracks_fields: false, admitted_as: AdmittedAs::Nothing, ..Self::find(registry, call)? })
    }

    /// Gives a decoded object the defaults that depend on other fields.
    pub fn default(&mut self, tree: &mut Tree) {
        let is_labeled = metadata::has_labels(tree);
        self.resource.rules.default(tree);
        self.shares_labels = !is_labeled && metadata::has_labels(tree);
    }

    pub fn version(&self) -> &ResourceVersion {
        &self.resource.versions[self.version_at]
    }

    /// The request's `apiVersion`.
    pub fn api_version(&self) -> String {
        self.resource.api_version(&self.version().name)
    }

    /// The kind of the resource in the version of the request.
    pub fn gvk(&self) -> Gvk {
        self.resource.gvk(&self.version().name)
    }

    /// The call's namespace. Empty for cluster-scoped resources.
    pub fn namespace(&self) -> &str {
        if self.resource.is_namespaced() { &self.call.target.namespace } else { "" }
    }

    pub fn name(&self) -> &str {
        &self.call.target.name
    }

    /// Where the object `name` of this call is stored.
    pub(crate) fn key_of(&self, name: &str) -> Key {
        Key::new(&self.resource.stored_as, self.namespace(), name)
    }

    pub fn key(&self) -> Key {
        self.key_of(self.name())
    }

    pub(crate) fn is_dry_run(&self) -> bool {
        self.call.options.dry_run
    }

    pub fn not_found(&self) -> Status {
        Status::not_found(&self.resource.name, self.name())
    }

    /// Adds the request's warnings to its outcome, also to a failure.
    pub(crate) fn answer(self, outcome: Result<Reply, Status>) -> Result<Answer, Status> {
        match outcome {
            Ok(reply) => Ok(Answer { reply, warnings: self.warnings }),
            Err(status) => Err(status.with_warnings(&self.warnings)),
        }
    }

    /// The manager name for `managedFields`.
    pub(crate) fn field_manager(&self) -> String {
        match self.call.options.field_manager.as_str() {
            "" => manager_of(&self.call.user_agent),
            manager => manager.to_owned(),
        }
    }
}

/// The printable characters before the first slash of a user agent.
fn manager_of(user_agent: &str) -> String {
    const LEN_MAX: usize = 128;
    let mut manager = String::new();
    for c in user_agent.split('/').next().unwrap_or_default().chars().filter(|c| !c.is_control()) {
        if manager.len() + c.len_utf8() > LEN_MAX {
            break;
        }
        manager.push(c);
    }
    manager
}

/// The error for an unknown resource.
pub fn no_such_resource() -> Status {
    Status::new(Reason::NotFound, "the server could not find the requested resource").with_details(Details::default())
}

/// The error for an unsupported verb.
pub fn no_such_method() -> Status {
    Status::new(Reason::MethodNotAllowed, "the server does not allow this method on the requested resource")
        .with_details(Details::default())
}
