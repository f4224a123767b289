//! Definition of a built-in resource: data, and rules that the schema cannot express.

use skiff_object::field::FieldErrors;
use skiff_object::time::Timestamp;
use skiff_object::tree::Tree;

use super::column::Column;

/// A built-in resource, as its file defines it. [`super::resource::Resource`] is the common form of
/// built-in and custom resources.
pub struct ResourceDef {
    pub group: &'static str,
    pub kind: &'static str,
    /// The plural name, which URL paths use.
    pub plural: &'static str,
    pub singular: &'static str,
    pub short_names: &'static [&'static str],
    pub categories: &'static [&'static str],
    pub scope: Scope,
    /// All versions, the preferred one first.
    pub versions: &'static [Version],
    /// The storage version.
    pub storage: &'static str,
    /// Another resource under whose keys, and in whose version, objects are stored:
    /// both kinds of Event share their objects.
    pub stored_as: Option<StoredAs>,
    pub verbs: Verbs,
    pub subresources: &'static [Subresource],
    pub columns: &'static [Column],
    /// Fields that field selectors may name, besides `metadata.name` and `metadata.namespace`.
    pub selectable: &'static [&'static str],
    pub rules: &'static dyn Rules,
    /// The deprecation warning; empty if there is none.
    pub deprecation: &'static str,
}

impl ResourceDef {
    /// A namespaced resource with all verbs and the default columns.
    pub const fn namespaced(
        group: &'static str,
        kind: &'static str,
        plural: &'static str,
        singular: &'static str,
        versions: &'static [Version],
    ) -> Self {
        Self {
            group,
            kind,
            plural,
            singular,
            short_names: &[],
            categories: &[],
            scope: Scope::Namespaced,
            versions,
            storage: versions[0].name,
            stored_as: None,
            verbs: Verbs::All,
            subresources: &[],
            columns: Column::UNKNOWN,
            selectable: &[],
            rules: &NoRules,
            deprecation: "",
        }
    }

    /// Like [`ResourceDef::namespaced`], but cluster-scoped.
    pub const fn cluster(
        group: &'static str,
        kind: &'static str,
        plural: &'static str,
        singular: &'static str,
        versions: &'static [Version],
    ) -> Self {
        Self { scope: Scope::Cluster, ..Self::namespaced(group, kind, plural, singular, versions) }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredAs {
    pub group: &'static str,
    pub resource: &'static str,
    pub version: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version {
    pub name: &'static str,
    /// The type's name in the schema table.
    pub schema: &'static str,
    /// Whether it is served by default. Alpha and beta versions are not.
    pub on: bool,
}

impl Version {
    pub const fn on(name: &'static str, schema: &'static str) -> Self {
        Self { name, schema, on: true }
    }

    pub(crate) const fn off(name: &'static str, schema: &'static str) -> Self {
        Self { name, schema, on: false }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    Cluster,
    Namespaced,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verbs {
    /// All verbs.
    All,
    /// All verbs except `deletecollection` (namespaces).
    NoDeleteCollection,
    /// Computed on each read (component statuses).
    ReadOnly,
    /// Never stored (reviews, bindings).
    CreateOnly,
    /// Like `All`, in upstream's order for custom resources.
    Custom,
    /// A custom resource whose definition is being deleted.
    CustomTerminating,
}

impl Verbs {
    /// In the order of discovery.
    pub fn names(self) -> &'static [&'static str] {
        match self {
            Self::All => &["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"],
            Self::NoDeleteCollection => &["create", "delete", "get", "list", "patch", "update", "watch"],
            Self::ReadOnly => &["get", "list"],
            Self::CreateOnly => &["create"],
            Self::Custom => &["delete", "deletecollection", "get", "list", "patch", "create", "update", "watch"],
            Self::CustomTerminating => &["delete", "deletecollection", "get", "list", "watch"],
        }
    }

    /// Whether requests with the verb are accepted. Objects of a terminating definition can still be updated,
    /// or their finalizers could not be removed, although discovery does not list `update`.
    pub fn allows(self, verb: &str) -> bool {
        match self {
            Self::CustomTerminating => Self::Custom.allows(verb),
            _ => self.names().contains(&verb),
        }
    }

    pub fn is_stored(self) -> bool {
        !matches!(self, Self::ReadOnly | Self::CreateOnly)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subresource {
    Status,
    Scale(ScalePaths),
    /// A subresource with its own handler in `api::subresources`.
    Special(Special),
}

impl Subresource {
    pub fn name(&self) -> &'static str {
        match self {
            Self::Status => "status",
            Self::Scale(_) => "scale",
            Self::Special(special) => special.name,
        }
    }

    pub fn verbs(&self) -> &'static [&'static str] {
        match self {
            Self::Status | Self::Scale(_) => GET_PATCH_UPDATE,
            Self::Special(special) => special.verbs,
        }
    }
}

pub const GET_PATCH_UPDATE: &[&str] = &["get", "patch", "update"];

/// A subresource as discovery shows it. An empty `kind` means the resource's own kind, an empty `version`
/// the requested version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Special {
    pub name: &'static str,
    pub group: &'static str,
    pub version: &'static str,
    pub kind: &'static str,
    pub verbs: &'static [&'static str],
}

impl Special {
    /// A subresource with the kind of the resource.
    pub const fn own(name: &'static str, verbs: &'static [&'static str]) -> Subresource {
        Subresource::Special(Self { name, group: "", version: "", kind: "", verbs })
    }

    /// A subresource with another kind of the same group and version.
    pub const fn kind(name: &'static str, kind: &'static str, verbs: &'static [&'static str]) -> Subresource {
        Subresource::Special(Self { name, group: "", version: "", kind, verbs })
    }

    /// A subresource with a kind of another group.
    pub const fn foreign(
        name: &'static str,
        group: &'static str,
        version: &'static str,
        kind: &'static str,
        verbs: &'static [&'static str],
    ) -> Subresource {
        Subresource::Special(Self { name, group, version, kind, verbs })
    }
}

/// Field paths of the scale subresource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScalePaths {
    pub replicas: std::borrow::Cow<'static, str>,
    pub status_replicas: std::borrow::Cow<'static, str>,
    /// Path of a selector string, a `LabelSelector` or a map of labels; empty if there is none.
    pub selector: std::borrow::Cow<'static, str>,
}

impl ScalePaths {
    /// The paths of built-in workloads.
    pub(crate) const WORKLOAD: Self = Self {
        replicas: std::borrow::Cow::Borrowed("spec.replicas"),
        status_replicas: std::borrow::Cow::Borrowed("status.replicas"),
        selector: std::borrow::Cow::Borrowed("spec.selector"),
    };
}

/// Rules of a resource that the schema cannot express. Every method has a default.
///
/// Trees are in the storage version. `old` is the stored object on updates. Order of a write:
/// decode and static defaults (schema) → [`Rules::default`] → `prepare_*` → admission →
/// structural validation (schema) → `validate*`.
pub trait Rules: Send + Sync + 'static {
    /// Defaults that depend on other fields.
    fn default(&self, _new: &mut Tree) {}

    /// Prepares an object for its creation: clears and initializes fields that clients cannot set. The pipeline has
    /// already set metadata and, where a status subresource exists, removed `status`.
    fn prepare_create(&self, _new: &mut Tree) {}

    /// Resets fields that an update cannot change. The pipeline has already reset `status` (or, for a status
    /// update, everything else) and keeps `metadata.generation` by comparing `spec`.
    fn prepare_update(&self, _new: &mut Tree, _old: &Tree) {}

    /// Sets fields whose default is the time of the write, after either of the above. A new object's `old` is null.
    fn default_times(&self, _new: &mut Tree, _old: &Tree, _now: Timestamp) {}

    fn prepare_status(&self, _new: &mut Tree, _old: &Tree) {}

    /// Resets fields that a special subresource with the kind of the resource (`resize`,
    /// `ephemeralcontainers`, `approval`, `finalize`) cannot change.
    fn prepare_subresource(&self, _subresource: &str, _new: &mut Tree, _old: &Tree) {}

    /// Completes a valid new object, before validating admission sees it.
    fn canonicalize(&self, _new: &mut Tree) {}

    /// Adjusts a created object after validation: upstream defaults it again when it reads it back from storage.
    fn settle(&self, _new: &mut Tree) {}

    /// Validates a created (`old` is none) or updated object, with errors in upstream's order. Metadata is
    /// validated before, by [`super::meta`].
    fn validate(&self, _new: &Tree, _old: Option<&Tree>, _errors: &mut FieldErrors) {}

    fn validate_status(&self, _new: &Tree, _old: &Tree, _errors: &mut FieldErrors) {}

    /// Like `validate`, for a write to a special subresource.
    fn validate_subresource(&self, _subresource: &str, _new: &Tree, _old: &Tree, _errors: &mut FieldErrors) {}

    /// Warnings for the client about a valid object.
    fn warnings(&self, _new: &Tree, _old: Option<&Tree>) -> Vec<String> {
        Vec::new()
    }

    /// Validates `metadata.name`; by default it has to be a DNS-1123 subdomain.
    fn validate_name(&self, name: &str, is_prefix: bool) -> Vec<String> {
        skiff_object::names::dns1123_subdomain(name, is_prefix)
    }

    /// Like [`Rules::validate_name`], for names that depend on the rest of the object.
    fn validate_name_of(&self, _object: &Tree, name: &str, is_prefix: bool) -> Vec<String> {
        self.validate_name(name, is_prefix)
    }

    /// Whether the kind has `metadata.generation`, which each change of the spec increments.
    fn has_generation(&self) -> bool {
        false
    }

    /// Whether an update increments the generation; the default compares `spec`.
    fn bumps_generation(&self, new: &Tree, old: &Tree) -> bool {
        new.get("spec") != old.get("spec")
    }

    /// Whether a create keeps `status` although there is a status subresource.
    fn keeps_status(&self) -> bool {
        false
    }

    /// Whether PUT creates a missing object.
    fn create_on_update(&self) -> bool {
        false
    }

    /// Whether PUT without a resourceVersion is accepted.
    fn unconditional_update(&self) -> bool {
        true
    }

    /// The grace period of a delete, given the one that the client requested, if any.
    fn grace_period_seconds(&self, _object: &Tree, _asked: Option<i64>) -> i64 {
        0
    }

    /// The value of a selectable field if it is not the value at its path.
    fn selectable_value(&self, _at: &dyn Fn(&str) -> Option<Tree>, _field: &str) -> Option<String> {
        None
    }

    /// Conditions of the object's row in a Table (a finished pod has one).
    fn row_conditions(&self, _object: &Tree) -> Vec<Tree> {
        Vec::new()
    }

    /// The dotted paths of all that computed cells and [`Rules::row_conditions`] read, if that is a small part of an
    /// object. A path that ends with `.*` needs only the number of members.
    fn row_fields(&self) -> Option<&'static [&'static str]> {
        None
    }

    /// The path of the number by which the rows of a list Table are sorted.
    fn row_order(&self) -> Option<&'static str> {
        None
    }

    /// Turns a stored tree into another served version, or one of that into the storage version.
    /// Both are apiVersions, such as `autoscaling/v2`. `apiVersion` is set by the caller.
    fn convert(&self, tree: Tree, _from: &str, _to: &str) -> Tree {
        tree
    }

    /// Downcasts to the rules of a custom resource.
    fn custom(&self) -> Option<&super::custom::CustomRules> {
        None
    }
}

/// For resources without rules of their own.
pub struct NoRules;

impl Rules for NoRules {}
