//! CustomResourceDefinition: defines a custom resource.

use std::cell::RefCell;

use super::{schema_checks, spec_checks};
use crate::check::{Field, at, immutable};
use crate::defaults::set_if_empty;
use crate::{ResourceDef, Rules, Subresource, Version, cells};
use skiff_object::field::FieldErrors;
use skiff_object::quote::Quoted;
use skiff_object::schema::custom::{Props, is_supported_format};
use skiff_object::tree::{Tree, TreePath, json};

pub static DEF: ResourceDef = ResourceDef {
    short_names: &["crd", "crds"],
    categories: &["api-extensions"],
    subresources: &[Subresource::Status],
    rules: &CustomResourceDefinition,
    ..ResourceDef::cluster(
        "apiextensions.k8s.io",
        "CustomResourceDefinition",
        "customresourcedefinitions",
        "customresourcedefinition",
        &[Version::on("v1", "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.CustomResourceDefinition")],
    )
};

pub struct CustomResourceDefinition;

impl Rules for CustomResourceDefinition {
    fn unconditional_update(&self) -> bool {
        false
    }

    fn default(&self, new: &mut Tree) {
        let kind = new.text("spec.names.kind").to_owned();
        if !kind.is_empty() {
            set_if_empty(new, "spec.names.singular", kind.to_lowercase());
            set_if_empty(new, "spec.names.listKind", format!("{kind}List"));
        }
        new.set_default("spec.conversion", json!({"strategy": "None"}));
        if let Some(client) = new.at_mut("spec.conversion.webhook.clientConfig") {
            crate::webhooks::default_client(client);
        }
        if new.items("status.storedVersions").is_empty() {
            add_stored_version(new);
        }
    }

    fn prepare_create(&self, new: &mut Tree) {
        add_stored_version(new);
    }

    fn prepare_update(&self, new: &mut Tree, _old: &Tree) {
        add_stored_version(new);
    }

    fn has_generation(&self) -> bool {
        true
    }

    fn validate(&self, new: &Tree, old: Option<&Tree>, errors: &mut FieldErrors) {
        let object = Field::root(new);
        let schemas = old.is_none_or(|old| !schema_checks::is_same(new, old));
        spec_checks::check_spec(&object.child("spec"), schemas, errors);
        if let Some(old) = old {
            let mut fixed = vec!["spec.group", "spec.names.plural"];
            if cells::condition(old, "Established").is_some_and(|condition| condition.text("status") == "True") {
                fixed.splice(..0, ["spec.scope", "spec.names.kind"]);
            }
            for path in fixed {
                immutable(errors, new, old, path);
            }
        }
        spec_checks::check_names(&object.child("status.acceptedNames"), errors);
        check_stored_versions(new, errors);
        if !old.is_some_and(|old| approval(old) == approval(new)) {
            check_approval(new, errors);
        }
        let preserve = object.child("spec.preserveUnknownFields");
        let was = old.is_some_and(|old| at(old, "spec.preserveUnknownFields").as_bool() == Some(true));
        if preserve.flag() && !was {
            let detail = "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead";
            preserve.invalid(errors, detail);
        }
    }

    fn validate_name_of(&self, definition: &Tree, name: &str, is_prefix: bool) -> Vec<String> {
        let mut messages = self.validate_name(name, is_prefix);
        if name != format!("{}.{}", definition.text("spec.names.plural"), definition.text("spec.group")) {
            messages.push("must be spec.names.plural+\".\"+spec.group".to_owned());
        }
        messages
    }

    fn warnings(&self, new: &Tree, old: Option<&Tree>) -> Vec<String> {
        let before = old.map(unknown_formats).unwrap_or_default();
        let new = unknown_formats(new).into_iter().filter(|format| !before.contains(format));
        new.map(|format| format!("unrecognized format {}", Quoted(&format))).collect()
    }

    fn validate_status(&self, new: &Tree, _old: &Tree, errors: &mut FieldErrors) {
        spec_checks::check_names(&Field::root(new).child("status.acceptedNames"), errors);
    }
}

/// Warnings about unrecognized formats, one for each occurrence.
fn unknown_formats(crd: &Tree) -> Vec<String> {
    let found = RefCell::new(Vec::new());
    for schema in crd.items("spec.versions").iter().filter_map(|version| version.at("schema.openAPIV3Schema")) {
        let Some(props) = Props::read(schema) else { continue };
        props.any(&|props| {
            if !props.format.is_empty() && !is_supported_format(&props.r#type, &props.format) {
                found.borrow_mut().push(props.format.clone());
            }
            false
        });
    }
    found.into_inner()
}

/// Adds the storage version to `status.storedVersions`.
fn add_stored_version(new: &mut Tree) {
    let storage = new.items("spec.versions").iter().find(|version| version.flag("storage") == Some(true));
    let Some(name) = storage.map(|version| version.text("name").to_owned()) else { return };
    let mut stored = new.items("status.storedVersions").to_vec();
    if !stored.iter().any(|version| version.as_str() == Some(&*name)) {
        stored.push(name.into());
        new.set("status.storedVersions", Tree::Array(stored));
    }
}

fn check_stored_versions(new: &Tree, errors: &mut FieldErrors) {
    let stored = Field::root(new).child("status.storedVersions");
    if stored.is_empty() {
        return errors.invalid(&*stored.path, Tree::Null, "must have at least one stored version");
    }
    let versions = new.items("spec.versions");
    for (index, version) in versions.iter().enumerate().filter(|(_, version)| version.flag("storage") == Some(true)) {
        let name = version.text("name");
        let is_duplicate = versions[..index].iter().any(|earlier| earlier.text("name") == name);
        if is_duplicate || !stored.items().any(|one| one.str() == name) {
            stored.invalid(errors, format!("must have the storage version {name}"));
        }
    }
    for one in stored.items().filter(|one| !versions.iter().any(|version| version.text("name") == one.str())) {
        let name = one.str();
        one.invalid(
            errors,
            format!(
                "missing from spec.versions; {name} was previously a storage version, and must remain in \
                 spec.versions until a storage migration ensures no data remains persisted in {name} and removes \
                 {name} from status.storedVersions"
            ),
        );
    }
}

const APPROVED: &str = "api-approved.kubernetes.io";
const SEE: &str = "see https://github.com/kubernetes/enhancements/pull/1111";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Approval {
    Missing,
    Invalid,
    Bypassed,
    Approved,
}

fn annotation(crd: &Tree) -> &str {
    crd.map("metadata.annotations").and_then(|all| all.get(APPROVED)).and_then(Tree::as_str).unwrap_or_default()
}

fn approval(crd: &Tree) -> Approval {
    let is_url =
        |text: &str| text.split_once("://").is_some_and(|(_, rest)| !rest.starts_with('/') && !rest.is_empty());
    match annotation(crd) {
        "" => Approval::Missing,
        text if text.starts_with("unapproved") => Approval::Bypassed,
        text if is_url(text) => Approval::Approved,
        _ => Approval::Invalid,
    }
}

/// Whether a group is protected: `*.k8s.io` and `*.kubernetes.io`.
fn is_protected(group: &str) -> bool {
    let within = |domain| group.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
    within("k8s.io") || within("kubernetes.io")
}

/// Status, reason and message of the condition `KubernetesAPIApprovalPolicyConformant`; `None` for groups that are
/// not protected.
pub fn approval_condition(crd: &Tree) -> Option<(bool, &'static str, String)> {
    if !is_protected(crd.text("spec.group")) {
        return None;
    }
    let must = format!("protected groups must have approval annotation {APPROVED:?}");
    let text = annotation(crd);
    Some(match approval(crd) {
        Approval::Missing => (false, "MissingAnnotation", format!("{must}, {SEE}")),
        Approval::Invalid => {
            let either = "with either a URL or a reason starting with \"unapproved\"";
            (false, "InvalidAnnotation", format!("{must} {either}, {SEE}"))
        }
        Approval::Bypassed => (false, "UnapprovedAnnotation", format!("not approved: {text:?}")),
        Approval::Approved => (true, "ApprovedAnnotation", format!("approved in {text}")),
    })
}

/// Validates that a definition in a protected group has the approval annotation.
fn check_approval(new: &Tree, errors: &mut FieldErrors) {
    let path = format!("metadata.annotations[{APPROVED}]");
    match (approval(new), approval_condition(new)) {
        (Approval::Missing, Some((.., detail))) => errors.required(path, detail),
        (Approval::Invalid, Some((.., detail))) => errors.invalid(path, annotation(new), detail),
        _ => (),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_follow_from_the_kind_if_there_is_one() {
        let names = |given: Tree| {
            let mut definition = json!({"spec": {"names": given}});
            Rules::default(&CustomResourceDefinition, &mut definition);
            definition["spec"]["names"].clone()
        };
        assert_eq!(names(json!({"kind": "Widget"})).text("singular"), "widget");
        assert_eq!(names(json!({})), json!({}));
    }

    #[test]
    fn the_approval_condition_applies_only_to_protected_groups() {
        let told = |group: &str, text: &str| {
            let annotations = json!({"api-approved.kubernetes.io": text});
            let condition =
                approval_condition(&json!({"metadata": {"annotations": annotations}, "spec": {"group": group}}));
            condition.map(|(status, reason, message)| format!("{status} {reason}: {message}"))
        };
        assert_eq!(told("example.com", ""), None);
        assert_eq!(told("notk8s.io", ""), None);
        assert_eq!(told("x.k8s.io", "https://a/1").unwrap(), "true ApprovedAnnotation: approved in https://a/1");
        assert_eq!(
            told("k8s.io", "unapproved, a test").unwrap(),
            "false UnapprovedAnnotation: not approved: \"unapproved, a test\""
        );
        assert!(told("x.kubernetes.io", "yes").unwrap().starts_with("false InvalidAnnotation: protected groups must"));
    }
}
