//! Validation of `metadata`.

use std::collections::BTreeSet;

use skiff_object::field::FieldErrors;
use skiff_object::tree::{Tree, TreePath};

use super::check::Field;
use super::labels::{check_annotations, check_labels};
use super::resource::Resource;
use skiff_object::names;

const ORPHAN: &str = "orphan";
const FOREGROUND: &str = "foregroundDeletion";

/// Validates the metadata of a new object, or of one that replaces `old`.
pub fn validate(resource: &Resource, new: &Tree, old: Option<&Tree>, errors: &mut FieldErrors) {
    match old {
        None => {
            check_create(
                &Field::root(new).child("metadata"),
                resource.is_namespaced(),
                &name_format(resource, new),
                errors,
            );
            if has_kube_finalizers(resource) {
                check_kube_finalizers(&Field::root(new).child("metadata"), errors);
            }
        }
        Some(old) => check_replaced(resource, new, old, update_checks(resource), errors),
    }
}

/// Validates a created or updated object, with errors in upstream's order.
pub fn check_object(resource: &Resource, new: &Tree, old: Option<&Tree>, errors: &mut FieldErrors) {
    let rules = &resource.rules;
    // Upstream's validation of some kinds does not include metadata, which is only validated if there are no other
    // errors.
    let comes_late = old.is_none() && matches!((&*resource.group, &*resource.plural), ("", "events") | ("policy", _));
    if comes_late || (old.is_none() && &*resource.group == "events.k8s.io") {
        rules.validate(new, old, errors);
        if errors.is_empty() || !comes_late {
            validate(resource, new, old, errors);
        }
        return;
    }
    validate(resource, new, old, errors);
    rules.validate(new, old, errors);
}

/// Like [`validate`], for a status update.
pub fn validate_status(resource: &Resource, new: &Tree, old: &Tree, errors: &mut FieldErrors) {
    check_replaced(resource, new, old, UpdateChecks { as_new: 0, as_changed: 1 }, errors);
}

/// How often upstream's validation of a kind validates metadata again on an update. Each time reports the same
/// errors once more.
struct UpdateChecks {
    /// Number of times with the rules for creates.
    as_new: usize,
    /// Number of times with the rules for updates.
    as_changed: usize,
}

fn update_checks(resource: &Resource) -> UpdateChecks {
    let (as_new, as_changed) = match (&*resource.group, &*resource.plural) {
        _ if resource.is_custom => (0, 1),
        ("", "persistentvolumes") => (2, 0),
        ("", "events") | ("policy" | "internal.apiserver.k8s.io", _) => (0, 0),
        ("", "limitranges")
        | ("discovery.k8s.io" | "flowcontrol.apiserver.k8s.io" | "admissionregistration.k8s.io", _)
        | ("storage.k8s.io", "csinodes" | "volumeattachments") => (1, 0),
        ("", "podtemplates" | "replicationcontrollers" | "resourcequotas" | "services")
        | ("apps", "daemonsets" | "deployments" | "replicasets" | "statefulsets")
        | ("batch", "cronjobs")
        | ("certificates.k8s.io", "podcertificaterequests")
        | ("networking.k8s.io", "ingresses" | "networkpolicies" | "servicecidrs")
        | ("resource.k8s.io", "resourceslices" | "devicetaintrules" | "resourcepoolstatusrequests")
        | ("storage.k8s.io", "csidrivers") => (0, 1),
        (
            ""
            | "apiregistration.k8s.io"
            | "apps"
            | "batch"
            | "certificates.k8s.io"
            | "networking.k8s.io"
            | "node.k8s.io"
            | "rbac.authorization.k8s.io"
            | "resource.k8s.io"
            | "storage.k8s.io"
            | "storagemigration.k8s.io",
            _,
        ) => (1, 1),
        _ => (0, 1),
    };
    UpdateChecks { as_new, as_changed }
}

/// Whether finalizers without a domain have to be standard ones: only upstream's core validation requires it.
fn has_kube_finalizers(resource: &Resource) -> bool {
    const WITHOUT: &[&str] = &[
        "admissionregistration.k8s.io",
        "apiextensions.k8s.io",
        "apiregistration.k8s.io",
        "coordination.k8s.io",
        "node.k8s.io",
        "policy",
    ];
    let is_core_event = resource.group.is_empty() && &*resource.plural == "events";
    !resource.is_custom && !is_core_event && !WITHOUT.contains(&&*resource.group)
}

fn name_format(resource: &Resource, object: &Tree) -> impl Fn(&str, bool) -> Vec<String> {
    move |name: &str, is_prefix: bool| match &*resource.plural {
        "replicationcontrollers" | "deviceclasses" if is_prefix => names::path_segment(name, true),
        _ => resource.rules.validate_name_of(object, name, is_prefix),
    }
}

fn check_replaced(resource: &Resource, new: &Tree, old: &Tree, checks: UpdateChecks, errors: &mut FieldErrors) {
    let (meta, is_namespaced) = (Field::root(new).child("metadata"), resource.is_namespaced());
    let before = errors.count();
    check_create(&meta, is_namespaced, &names::path_segment, errors);
    check_update(new, old, errors);
    // The name equals the stored one, so only `generateName` can be invalid.
    if errors.count() > before || !meta.child("generateName").is_empty() {
        for _ in 0..checks.as_new {
            check_create(&meta, is_namespaced, &name_format(resource, new), errors);
        }
        for _ in 0..checks.as_changed {
            check_update(new, old, errors);
        }
    }
    if has_kube_finalizers(resource) {
        (0..checks.as_new + checks.as_changed).for_each(|_| check_kube_finalizers(&meta, errors));
    }
}

/// Validates that finalizers without a domain are standard ones.
pub(crate) fn check_kube_finalizers(meta: &Field, errors: &mut FieldErrors) {
    for finalizer in meta.child("finalizers").items() {
        if !finalizer.str().contains('/') && !matches!(finalizer.str(), "kubernetes" | ORPHAN | FOREGROUND) {
            finalizer.invalid_text(errors, "name is neither a standard finalizer name nor is it fully qualified");
        }
    }
}

/// Validates the metadata of a new object, or of a template.
pub(crate) fn check_create(
    meta: &Field,
    is_namespaced: bool,
    name_format: &dyn Fn(&str, bool) -> Vec<String>,
    errors: &mut FieldErrors,
) {
    let (name, prefix) = (meta.child("name"), meta.child("generateName"));
    if !prefix.is_empty() {
        prefix.format(errors, name_format(prefix.str(), true));
    }
    if name.is_empty() {
        name.required(errors, "name or generateName is required");
    } else {
        name.format(errors, name_format(name.str(), false));
    }
    let namespace = meta.child("namespace");
    match (is_namespaced, namespace.str()) {
        (true, "") => namespace.required(errors, ""),
        (true, text) => namespace.format(errors, names::is_dns1123_label(text)),
        (false, "") => (),
        (false, _) => namespace.forbidden(errors, "not allowed on this type"),
    }
    meta.child("generation").nonnegative(errors);
    check_common(meta, errors);
    check_finalizers(&meta.child("finalizers"), errors);
    check_managed_fields(&meta.child("managedFields"), errors);
}

fn check_update(new: &Tree, old: &Tree, errors: &mut FieldErrors) {
    let meta = Field::root(new).child("metadata");
    if old.has("metadata.deletionTimestamp") {
        check_no_new_finalizers(&meta.child("finalizers"), old, errors);
    }
    if meta.child("resourceVersion").is_empty() {
        meta.child("resourceVersion").invalid_text(errors, "must be specified for an update");
    }
    if new.int("metadata.generation").unwrap_or(0) < old.int("metadata.generation").unwrap_or(0) {
        meta.child("generation").invalid(errors, "must not be decremented");
    }
    const IMMUTABLE: &[&str] =
        &["name", "namespace", "uid", "creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds"];
    for field in IMMUTABLE {
        super::check::immutable(errors, new, old, &format!("metadata.{field}"));
    }
    check_common(&meta, errors);
    check_managed_fields(&meta.child("managedFields"), errors);
}

fn check_common(meta: &Field, errors: &mut FieldErrors) {
    check_labels(&meta.child("labels"), errors);
    check_annotations(&meta.child("annotations"), errors);
    check_owners(&meta.child("ownerReferences"), errors);
}

fn check_owners(owners: &Field, errors: &mut FieldErrors) {
    let mut controller: Option<String> = None;
    for owner in owners.items() {
        // Upstream reports these errors without the element's index.
        let field = |name: &str| Field::new(owner.child(name).value, owners.path_to(name));
        let (_, version) = owner.text("apiVersion").split_once('/').unwrap_or(("", owner.text("apiVersion")));
        if version.is_empty() || version.contains('/') {
            field("apiVersion").invalid_text(errors, "version must not be empty");
        }
        for name in ["kind", "name", "uid"] {
            if owner.text(name).is_empty() {
                field(name).invalid_text(errors, "must not be empty");
            }
        }
        if owner.text("apiVersion") == "v1" && owner.text("kind") == "Event" {
            let detail = "/v1, Kind=Event is disallowed from being an owner";
            errors.invalid(&*owners.path, owner.value.clone(), detail);
        }
        if owner.value.flag("controller") == Some(true) {
            let this = format!("{}/{}", owner.text("kind"), owner.text("name"));
            match &controller {
                Some(first) => owners.invalid(
                    errors,
                    format_args!("Only one reference can have Controller set to true. Found \"true\" in references for {first} and {this}"
                    ),
                ),
                None => controller = Some(this),
            }
        }
    }
}

fn check_finalizers(finalizers: &Field, errors: &mut FieldErrors) {
    for finalizer in finalizers.items() {
        for message in names::is_qualified_name(finalizer.str()) {
            errors.invalid(&*finalizers.path, finalizer.str(), message);
        }
    }
    let has = |name: &str| finalizers.items().any(|finalizer| finalizer.str() == name);
    if has(ORPHAN) && has(FOREGROUND) {
        finalizers.invalid(errors, format!("finalizer {ORPHAN} and {FOREGROUND} cannot be both set"));
    }
}

fn check_no_new_finalizers(finalizers: &Field, old: &Tree, errors: &mut FieldErrors) {
    let known: BTreeSet<&str> = old.items("metadata.finalizers").iter().filter_map(Tree::as_str).collect();
    let added: BTreeSet<&str> = finalizers.items().map(|f| f.str()).filter(|name| !known.contains(name)).collect();
    if !added.is_empty() {
        let list: Vec<String> = added.iter().map(|name| format!("{name:?}")).collect();
        let list = list.join(", ");
        finalizers.forbidden(
            errors,
            format!(
                "no new finalizers can be added if the object is being deleted, found new finalizers []string{{{list}}}"
            ),
        );
    }
}

fn check_managed_fields(entries: &Field, errors: &mut FieldErrors) {
    for entry in entries.items() {
        if !matches!(entry.text("operation"), "Apply" | "Update") {
            entry.child("operation").invalid_text(errors, "must be `Apply` or `Update`");
        }
        if !matches!(entry.text("fieldsType"), "" | "FieldsV1") {
            entry.child("fieldsType").invalid_text(errors, "must be `FieldsV1`");
        }
        check_field_manager(&entry.child("manager"), errors);
        entry.child("subresource").max_bytes(errors, 256);
    }
}

/// Validates the name of a field manager, in managed fields and as a query parameter.
pub(crate) fn check_field_manager(manager: &Field, errors: &mut FieldErrors) {
    manager.max_bytes(errors, 128);
    for (at, c) in manager.str().char_indices().filter(|(_, c)| c.is_control()) {
        let detail = format!("invalid character U+{:04X} (at position {at})", c as u32);
        manager.invalid_text(errors, detail);
    }
}
