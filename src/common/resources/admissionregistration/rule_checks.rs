//! Validation of match rules of webhooks and policies.

use std::collections::BTreeSet;

use super::expressions::{BOOL, Expressions};
use crate::check::Field;
use crate::defaults::each;
use crate::labels;
use skiff_object::field::FieldErrors;
use skiff_object::names;
use skiff_object::tree::{Tree, TreePath, json};

pub const FAILURE_POLICIES: [&str; 2] = ["Fail", "Ignore"];
pub const MATCH_POLICIES: [&str; 2] = ["Equivalent", "Exact"];
pub const REINVOCATION_POLICIES: [&str; 2] = ["IfNeeded", "Never"];
const OPERATIONS: [&str; 5] = ["*", "CONNECT", "CREATE", "DELETE", "UPDATE"];
const MUTATING_OPERATIONS: [&str; 4] = ["*", "CONNECT", "CREATE", "UPDATE"];
const SCOPES: [&str; 3] = ["*", "Cluster", "Namespaced"];

/// Sets the default scope of a rule, `*`.
pub fn default_rules(tree: &mut Tree, path: &str) {
    each(tree, path, |rule| rule.set_default("scope", "*"));
}

/// Defaults of a webhook, or of a policy's `matchConstraints`.
pub fn default_match(tree: &mut Tree) {
    tree.set_default("matchPolicy", "Equivalent");
    tree.set_default("namespaceSelector", json!({}));
    tree.set_default("objectSelector", json!({}));
}

pub fn default_match_resources(tree: &mut Tree, path: &str) {
    if let Some(found) = tree.at_mut(path) {
        default_match(found);
        default_rules(found, "resourceRules");
        default_rules(found, "excludeResourceRules");
    }
}

/// Validates an optional enum field.
pub fn check_choice(place: &Field, errors: &mut FieldErrors, supported: &[&str]) {
    place.optional_one_of(errors, supported);
}

pub fn check_rule(rule: &Field, errors: &mut FieldErrors) {
    let operations = rule.child("operations");
    operations.nonempty(errors, "");
    alone(&operations, errors, "operations");
    for operation in operations.items() {
        operation.among(errors, &OPERATIONS);
    }
    for (field, what) in [("apiGroups", "API groups"), ("apiVersions", "API versions")] {
        let list = rule.child(field);
        list.nonempty(errors, "");
        alone(&list, errors, what);
        for item in list.items().filter(|item| field == "apiVersions" && item.is_empty()) {
            item.required(errors, "");
        }
    }
    check_resources(&rule.child("resources"), errors);
    check_choice(&rule.child("scope"), errors, &SCOPES);
}

fn alone(list: &Field, errors: &mut FieldErrors, what: &str) {
    if list.len() > 1 && list.items().any(|item| item.str() == "*") {
        list.invalid(errors, format!("if '*' is present, must not specify other {what}"));
    }
}

fn check_resources(resources: &Field, errors: &mut FieldErrors) {
    resources.nonempty(errors, "");
    let (mut all_of, mut in_all) = (BTreeSet::new(), BTreeSet::new());
    let (mut whole, mut single, mut plain) = (false, false, false);
    for item in resources.items() {
        let text = item.str();
        if text.is_empty() {
            item.required(errors, "");
            continue;
        }
        whole |= text == "*/*";
        single |= text == "*";
        let Some((resource, subresource)) = text.split_once('/') else {
            plain = text != "*";
            continue;
        };
        if all_of.contains(resource) {
            item.invalid(errors, format!("if '{resource}/*' is present, must not specify {text}"));
        }
        if in_all.contains(subresource) {
            item.invalid(errors, format!("if '*/{subresource}' is present, must not specify {text}"));
        }
        if subresource == "*" {
            all_of.insert(resource);
        }
        if resource == "*" {
            in_all.insert(subresource);
        }
    }
    if resources.len() > 1 && whole {
        resources.invalid(errors, "if '*/*' is present, must not specify other resources");
    }
    if single && plain {
        resources.invalid(errors, "if '*' is present, must not specify other resources without subresources");
    }
}

pub fn check_match_resources(place: &Field, errors: &mut FieldErrors) {
    if !place.exists() {
        return;
    }
    check_choice(&place.child("matchPolicy"), errors, &MATCH_POLICIES);
    for field in ["namespaceSelector", "objectSelector"] {
        labels::check_selector(&place.child(field), errors);
    }
    for field in ["resourceRules", "excludeResourceRules"] {
        for rule in place.child(field).items() {
            let mut seen = BTreeSet::new();
            for name in rule.child("resourceNames").items() {
                name.format(errors, names::path_segment(name.str(), false));
                name.unique(errors, &mut seen);
            }
            check_rule(&rule, errors);
        }
    }
}

/// Validates the operations of a mutating policy, which cannot include `DELETE`.
pub fn check_mutating_operations(place: &Field, errors: &mut FieldErrors) {
    for rule in place.child("resourceRules").items() {
        for operation in rule.child("operations").items().filter(|o| !MUTATING_OPERATIONS.contains(&o.str())) {
            errors.not_supported(place.path_to("resourceRules.operations"), operation.str(), &MUTATING_OPERATIONS);
        }
    }
}

pub fn check_match_conditions(conditions: &Field, expressions: &Expressions, errors: &mut FieldErrors) {
    conditions.max_items(errors, 64);
    let mut seen = BTreeSet::new();
    for condition in conditions.items() {
        if condition.text("expression").trim().is_empty() {
            errors.required(condition.path_to("expression"), "");
        } else {
            expressions.check_trimmed(&condition.child("expression"), BOOL, errors);
        }
        let name = condition.child("name");
        if name.is_empty() {
            name.required(errors, "");
            continue;
        }
        name.format(errors, names::is_qualified_name(name.str()));
        name.unique(errors, &mut seen);
    }
}
