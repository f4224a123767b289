//! Validation of pod annotations with a meaning, and of the fields that replaced them.

use crate::check::Field;
use skiff_object::field::FieldErrors;
use skiff_object::tree::{Tree, TreePath, json};

use super::affinity::check_tolerations;
use super::each_container;

pub(crate) const MIRROR: &str = "kubernetes.io/config.mirror";
const APP_ARMOR: &str = "container.apparmor.security.beta.kubernetes.io/";
const SECCOMP_POD: &str = "seccomp.security.alpha.kubernetes.io/pod";
const SECCOMP_CONTAINER: &str = "container.seccomp.security.alpha.kubernetes.io/";
const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";
const TOLERATIONS: &str = "scheduler.alpha.kubernetes.io/tolerations";

pub fn check(annotations: &Field, spec: &Field, errors: &mut FieldErrors) {
    let mirror = annotations.key(MIRROR);
    if mirror.exists() && spec.text("nodeName").is_empty() {
        mirror.invalid_text(errors, "must set spec.nodeName if mirror pod annotation is set");
    }
    check_old_tolerations(annotations, errors);
    let cost = annotations.key(DELETION_COST);
    if cost.exists() && !is_cost(cost.str()) {
        cost.invalid_text(errors, "must be a 32bit integer");
    }
    for (key, value) in annotations.entries() {
        if key == SECCOMP_POD || key.starts_with(SECCOMP_CONTAINER) {
            check_seccomp(&Field::new(value.value, annotations.path_to(key)), errors);
        }
    }
    for (key, value) in annotations.entries() {
        let Some(name) = key.strip_prefix(APP_ARMOR) else { continue };
        if !each_container(spec).any(|container| container.text("name") == name) {
            errors.invalid(&*value.path, name, "container not found");
        }
        if !matches!(value.str(), "" | "runtime/default" | "unconfined") && !value.str().starts_with("localhost/") {
            value.invalid_text(errors, format!("invalid AppArmor profile name: {:?}", value.str()));
        }
    }
}

/// A 32-bit integer without a plus sign or leading zeros.
fn is_cost(text: &str) -> bool {
    let digits = text.strip_prefix('-').unwrap_or(text);
    let plain = digits == "0" || !digits.starts_with(['0', '+']);
    plain && text != "-0" && text.parse::<i32>().is_ok()
}

fn check_old_tolerations(annotations: &Field, errors: &mut FieldErrors) {
    let text = annotations.key(TOLERATIONS);
    if text.is_empty() {
        return;
    }
    match serde_json::from_str::<Tree>(text.str()) {
        Ok(list) => check_tolerations(&Field::new(&list, annotations.path_to(TOLERATIONS)), errors),
        Err(error) => errors.invalid(&*annotations.path, TOLERATIONS, error),
    }
}

fn check_seccomp(profile: &Field, errors: &mut FieldErrors) {
    match profile.str().strip_prefix("localhost/") {
        Some(path) => {
            let path = Tree::from(path);
            super::paths::check_descending(&Field::new(&path, &*profile.path), errors);
        }
        None if matches!(profile.str(), "runtime/default" | "docker/default" | "unconfined") => (),
        None => profile.invalid_text(errors, "must be a valid seccomp profile"),
    }
}

/// Validates that seccomp annotations agree with the fields that replaced them.
pub(crate) fn check_seccomp_fields(meta: &Tree, spec: &Field, errors: &mut FieldErrors) {
    let annotation = |key: &str| meta.get("annotations").and_then(|map| map.get(key)).and_then(Tree::as_str);
    let agree = |field: Field, annotation: Option<&str>, errors: &mut FieldErrors| {
        let Some(text) = annotation.filter(|_| field.exists()) else { return };
        let local = text.strip_prefix("localhost/");
        let fits = match field.text("type") {
            "Unconfined" => text == "unconfined",
            "RuntimeDefault" => matches!(text, "runtime/default" | "docker/default"),
            "Localhost" => local.is_some(),
            _ => true,
        };
        if !fits {
            field.child("type").forbidden(errors, "seccomp type in annotation and field must match");
        } else if field.text("type") == "Localhost" && local != Some(field.text("localhostProfile")) {
            let detail = "seccomp profile in annotation and field must match";
            field.child("localhostProfile").forbidden(errors, detail);
        }
    };
    agree(spec.child("securityContext.seccompProfile"), annotation(SECCOMP_POD), errors);
    for container in each_container(spec) {
        let key = format!("{SECCOMP_CONTAINER}{}", container.text("name"));
        agree(container.child("securityContext.seccompProfile"), annotation(&key), errors);
    }
}

/// Like [`check_seccomp_fields`], for AppArmor in templates and new pods. A pod's container without the field
/// gets it from the annotation.
pub(crate) fn check_app_armor_fields(meta: &Tree, spec: &Field, is_pod: bool, errors: &mut FieldErrors) {
    if spec.value.text("os.name") == "windows" {
        return;
    }
    for container in each_container(spec) {
        let own = container.child("securityContext.appArmorProfile");
        let profile = if own.exists() { own.clone() } else { spec.child("securityContext.appArmorProfile") };
        let key = format!("{APP_ARMOR}{}", container.text("name"));
        let annotation = meta.get("annotations").and_then(|map| map.get(&key)).and_then(Tree::as_str);
        let Some(text) = annotation.filter(|_| profile.exists()) else { continue };
        if is_pod && !own.exists() && app_armor_field(text).is_some() {
            continue;
        }
        let local = text.strip_prefix("localhost/");
        let fits = match profile.text("type") {
            "Unconfined" => text == "unconfined",
            "RuntimeDefault" => text == "runtime/default",
            "Localhost" => local.is_some(),
            _ => true,
        };
        if !fits {
            own.child("type").forbidden(errors, "apparmor type in annotation and field must match");
        } else if profile.text("type") == "Localhost" && local != Some(profile.text("localhostProfile")) {
            let detail = "apparmor profile in annotation and field must match";
            own.child("localhostProfile").forbidden(errors, detail);
        }
    }
}

/// Converts an AppArmor annotation to the field; `None` if it is invalid.
fn app_armor_field(annotation: &str) -> Option<Tree> {
    match annotation {
        "unconfined" => Some(json!({"type": "Unconfined"})),
        "runtime/default" => Some(json!({"type": "RuntimeDefault"})),
        _ => {
            let name = annotation.strip_prefix("localhost/")?;
            let fits = !name.is_empty() && name.trim() == name && name.len() < 4096;
            fits.then(|| json!({"type": "Localhost", "localhostProfile": name}))
        }
    }
}

/// A container with an AppArmor annotation, but without the field.
struct Annotated {
    list: &'static str,
    at: usize,
    key: String,
    /// Value for the field if the annotation is valid.
    profile: Option<Tree>,
}

fn annotated(pod: &Tree) -> Vec<Annotated> {
    let (spec, annotations) = (Field::root(pod).child("spec"), Field::root(pod).child("metadata.annotations"));
    if spec.value.text("os.name") == "windows" || annotations.is_empty() {
        return Vec::new();
    }
    let of_pod = spec.child("securityContext.appArmorProfile").value;
    let mut found = Vec::new();
    for list in ["initContainers", "containers", "ephemeralContainers"] {
        for (at, container) in spec.child(list).items().enumerate() {
            let annotation = annotations.key(&format!("{APP_ARMOR}{}", container.text("name")));
            let profile = app_armor_field(annotation.str());
            if annotation.exists() && !container.has(PROFILE) && profile.as_ref() != Some(of_pod) {
                found.push(Annotated { list, at, key: annotation.path.to_string(), profile });
            }
        }
    }
    found
}

const PROFILE: &str = "securityContext.appArmorProfile";

/// Sets the AppArmor field of a new pod's containers from the annotations.
pub(crate) fn fill_app_armor(pod: &mut Tree) {
    for Annotated { list, at, profile, .. } in annotated(pod) {
        let container = pod.at_mut(&format!("spec.{list}")).and_then(|list| list.get_mut(at));
        if let (Some(container), Some(profile)) = (container, profile) {
            container.set(PROFILE, profile);
        }
    }
}

const OLD_PROFILE: &str = "deprecated since v1.30; use the \"appArmorProfile\" field instead";
const NO_SECCOMP: &str = "non-functional in v1.27+; use the \"seccompProfile\" field instead";

/// Warnings about deprecated AppArmor annotations of a new pod.
pub(crate) fn app_armor_warnings(pod: &Tree) -> Vec<String> {
    annotated(pod).into_iter().map(|found| format!("{}: {OLD_PROFILE}", found.key)).collect()
}

/// Warns about the pod-level seccomp annotation, which has no effect.
pub(crate) fn warn_of_seccomp(pod: &Field, warnings: &mut Vec<String>) {
    let annotation = pod.child("metadata.annotations").key(SECCOMP_POD);
    if annotation.exists() && !pod.has("spec.securityContext.seccompProfile") {
        warnings.push(format!("{}: {NO_SECCOMP}", annotation.path));
    }
}

/// Like [`warn_of_seccomp`], for a container; in templates for AppArmor too.
pub(crate) fn warn_of_profiles(pod: &Field, container: &Field, is_pod: bool, warnings: &mut Vec<String>) {
    let annotations = pod.child("metadata.annotations");
    let seccomp = annotations.key(&format!("{SECCOMP_CONTAINER}{}", container.text("name")));
    if seccomp.exists() && !container.has("securityContext.seccompProfile") {
        warnings.push(format!("{}: {NO_SECCOMP}", seccomp.path));
    }
    let app_armor = annotations.key(&format!("{APP_ARMOR}{}", container.text("name")));
    let of_pod = pod.child("spec.securityContext.appArmorProfile");
    let is_known = of_pod.exists() && app_armor_field(app_armor.str()).as_ref() == Some(of_pod.value);
    if !is_pod && app_armor.exists() && !container.has(PROFILE) && !is_known {
        warnings.push(format!("{}: {OLD_PROFILE}", app_armor.path));
    }
}

/// Validates that immutable annotations of a pod did not change.
pub(crate) fn check_update(new: &Field, old: &Tree, errors: &mut FieldErrors) {
    let old = Field::new(old, &*new.path);
    for (key, value) in old.entries() {
        if new.key(key).value == value.value {
            continue;
        }
        if key.starts_with(APP_ARMOR) {
            value.forbidden(errors, "may not remove or update AppArmor annotations");
        }
        if key == MIRROR {
            value.forbidden(errors, "may not remove or update mirror pod annotation");
        }
    }
    for (key, value) in new.entries().filter(|(key, _)| !old.key(key).exists()) {
        if key.starts_with(APP_ARMOR) {
            value.forbidden(errors, "may not add AppArmor annotations");
        }
        if key == MIRROR {
            value.forbidden(errors, "may not add mirror pod annotation");
        }
    }
}
