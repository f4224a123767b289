//! Field ownership: maintains `metadata.managedFields` in the client's API version.

use super::Api;
use super::metadata::copy_path;
use super::parts::{Part, reset_fields};
use super::resolved_request::ResolvedRequest;
use crate::encode;
use skiff_object::Gvk;
use skiff_object::patch::FieldManager;
use skiff_object::patch::apply::{Set, Versions};
use skiff_object::schema::{Schema, builtin, fill_zeroes};
use skiff_object::tree::{Tree, TreePath};
use skiff_resources::Resource;

/// The versions of one resource, as field managers see them.
pub(super) struct VersionsOf<'a> {
    pub resource: &'a Resource,
    /// The resource's kind, or that of a subresource, which has one version and no conversion.
    pub kind: &'a str,
}

impl VersionsOf<'_> {
    fn is_foreign(&self) -> bool {
        self.kind != self.resource.kind
    }
}

impl Versions for VersionsOf<'_> {
    fn schema(&self, api_version: &str) -> Option<Schema<'_>> {
        let group_version = api_version.rsplit_once('/').map_or(api_version, |(_, version)| version);
        let own = self.resource.version(group_version);
        match own.filter(|_| !self.is_foreign() && self.resource.api_version(group_version) == api_version) {
            Some(version) => version.schema.of(builtin()),
            None => builtin().kind(api_version, self.kind),
        }
    }

    fn convert(&self, object: &Tree, from: &str, to: &str) -> Tree {
        if self.is_foreign() {
            return object.clone();
        }
        let mut converted = self.resource.rules.convert(object.clone(), from, to);
        converted.set("apiVersion", to);
        if let Some(schema) = self.schema(to) {
            fill_zeroes(&mut converted, schema);
        }
        converted
    }
}

impl Api {
    /// Records the manager of a created object's fields.
    pub(crate) fn track_fields(&self, resolved: &ResolvedRequest, new: &mut Tree) {
        if resolved.tracks_fields {
            self.track(resolved, Part::Main, None, new);
        }
    }

    /// Records the manager of the fields that differ from `old`.
    pub(super) fn track_change(&self, resolved: &ResolvedRequest, part: Part, old: &Tree, new: &mut Tree) {
        if resolved.tracks_fields {
            self.track(resolved, part, Some(old), new);
            if resolved.call.target.subresource == "scale" {
                keep_scale_times(old, new);
            }
        }
    }

    /// Records that `manager` changed the status of `old` to `new`, both in the storage version.
    pub(crate) fn track_status(&self, resource: &Resource, manager: &str, old: &Tree, new: &mut Tree) {
        let kind = Gvk::of(new.text("apiVersion"), new.text("kind"));
        let versions = VersionsOf { resource, kind: &kind.kind };
        let reset = Set::of(&["spec"]);
        let fields =
            FieldManager { kind: &kind, subresource: "status", reset: &reset, versions: &versions, now: self.now() };
        *new = fields.update(Some(old), std::mem::take(new), manager);
    }

    fn track(&self, resolved: &ResolvedRequest, part: Part, old: Option<&Tree>, new: &mut Tree) {
        let gvk = Gvk::of(new.text("apiVersion"), new.text("kind"));
        let kind = if gvk.kind == resolved.resource.kind { resolved.gvk() } else { gvk };
        let versions = VersionsOf { resource: &resolved.resource, kind: &kind.kind };
        let reset = reset_fields(resolved, part);
        let fields = FieldManager {
            kind: &kind,
            subresource: &resolved.call.target.subresource,
            reset: &reset,
            versions: &versions,
            now: self.now(),
        };
        let manager = resolved.field_manager();
        if new.text("apiVersion") == kind.api_version() {
            *new = fields.update(old, std::mem::take(new), &manager);
            return;
        }
        let version = &resolved.version().name;
        let live = old.map(|old| encode::in_version(old, &resolved.resource, version));
        let tracked =
            fields.update(live.as_deref(), encode::in_version(new, &resolved.resource, version).into_owned(), &manager);
        copy_path(new, &tracked, "metadata.managedFields");
    }
}

/// Upstream sets no timestamps for a Scale's managed fields: an existing entry keeps its time, and a new one has none.
pub(super) fn keep_scale_times(old: &Tree, new: &mut Tree) {
    let same = |a: &Tree, b: &Tree| {
        ["manager", "operation", "apiVersion", "subresource"].iter().all(|field| a.get(field) == b.get(field))
    };
    let entries = new.at_mut("metadata.managedFields").and_then(Tree::as_array_mut);
    for entry in entries.into_iter().flatten().filter(|entry| entry.text("subresource") == "scale") {
        let before = old.items("metadata.managedFields").iter().find(|before| same(before, entry));
        copy_path(entry, before.unwrap_or(&Tree::Null), "time");
    }
}
