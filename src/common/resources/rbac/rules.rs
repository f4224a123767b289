//! Validation of roles and bindings. `api::authz` prevents privilege escalation.

use crate::check::Field;
use crate::def::Rules;
use crate::labels;
use skiff_object::field::FieldErrors;
use skiff_object::names;
use skiff_object::tree::{Tree, TreePath};

const GROUP: &str = "rbac.authorization.k8s.io";

/// Rules of Role, or of ClusterRole if `cluster`.
pub struct RoleRules {
    pub cluster: bool,
}

/// Rules of RoleBinding, or of ClusterRoleBinding if `cluster`.
pub struct BindingRules {
    pub cluster: bool,
}

impl Rules for RoleRules {
    fn validate(&self, new: &Tree, _old: Option<&Tree>, errors: &mut FieldErrors) {
        let role = Field::root(new);
        for rule in role.child("rules").items() {
            self.check_rule(&rule, errors);
        }
        let aggregation = role.child("aggregationRule");
        let selectors = aggregation.child("clusterRoleSelectors");
        if aggregation.exists() && selectors.is_empty() {
            selectors.required(errors, "at least one clusterRoleSelector required if aggregationRule is non-nil");
        }
        for selector in selectors.items() {
            let before = errors.count();
            labels::check_selector(&selector, errors);
            if errors.count() > before {
                errors.invalid(&*selector.path, Tree::Null, "invalid label selector.");
            }
        }
    }

    fn validate_name(&self, name: &str, is_prefix: bool) -> Vec<String> {
        names::path_segment(name, is_prefix)
    }

    fn create_on_update(&self) -> bool {
        true
    }
}

impl RoleRules {
    fn check_rule(&self, rule: &Field<'_>, errors: &mut FieldErrors) {
        rule.child("verbs").nonempty(errors, "verbs must contain at least one value");
        let urls = rule.child("nonResourceURLs");
        let missing = |field: &str| rule.child(field).is_empty();
        if urls.is_empty() {
            for (field, what) in [("apiGroups", "api group"), ("resources", "resource")] {
                if missing(field) {
                    rule.child(field).required(errors, &format!("resource rules must supply at least one {what}"));
                }
            }
            return;
        }
        if !self.cluster {
            urls.invalid(errors, "namespaced rules cannot apply to non-resource URLs");
        }
        if !["apiGroups", "resources", "resourceNames"].into_iter().all(missing) {
            urls.invalid(errors, "rules cannot apply to both regular resources and non-resource URLs");
        }
    }
}

impl Rules for BindingRules {
    fn default(&self, new: &mut Tree) {
        new.set_default("roleRef.apiGroup", GROUP);
        if new.text("roleRef.apiGroup").is_empty() {
            new.set("roleRef.apiGroup", GROUP);
        }
        for subject in new.at_mut("subjects").and_then(Tree::as_array_mut).into_iter().flatten() {
            if matches!(subject.text("kind"), "User" | "Group") && subject.text("apiGroup").is_empty() {
                subject.set("apiGroup", GROUP);
            }
        }
    }

    fn validate(&self, new: &Tree, old: Option<&Tree>, errors: &mut FieldErrors) {
        let role = Field::root(new).child("roleRef");
        role.child("apiGroup").among(errors, &[GROUP]);
        let kinds = if self.cluster { &["ClusterRole"][..] } else { &["Role", "ClusterRole"] };
        role.child("kind").among(errors, kinds);
        let name = role.child("name");
        name.nonempty(errors, "");
        for message in names::path_segment(name.str(), false) {
            name.invalid(errors, message);
        }
        for subject in Field::root(new).child("subjects").items() {
            self.check_subject(&subject, errors);
        }
        if old.is_some_and(|old| old.at("roleRef") != new.at("roleRef")) {
            role.invalid_as("RoleRef", errors, "cannot change roleRef");
        }
    }

    fn validate_name(&self, name: &str, is_prefix: bool) -> Vec<String> {
        names::path_segment(name, is_prefix)
    }

    fn create_on_update(&self) -> bool {
        true
    }
}

impl BindingRules {
    fn check_subject(&self, subject: &Field<'_>, errors: &mut FieldErrors) {
        let (name, group) = (subject.child("name"), subject.child("apiGroup"));
        name.nonempty(errors, "");
        match subject.text("kind") {
            "ServiceAccount" => {
                if !name.is_empty() {
                    for message in names::dns1123_subdomain(name.str(), false) {
                        name.invalid(errors, message);
                    }
                }
                if !group.is_empty() {
                    group.not_supported(errors, &[""]);
                }
                if self.cluster && subject.child("namespace").is_empty() {
                    subject.child("namespace").required(errors, "");
                }
            }
            "User" | "Group" => {
                group.among(errors, &[GROUP]);
            }
            _ => subject.child("kind").not_supported(errors, &["ServiceAccount", "User", "Group"]),
        }
    }
}
