//! RBAC privilege escalation prevention.
//!
//! Writing a role requires all its permissions, or `escalate` on it. Writing a binding requires all permissions of its
//! role, or `bind` on it. Changes to garbage collection fields alone are exempt.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{AuthorizationAttributes, Authz, CLUSTER_ROLES, MASTERS, ResourceRef};
use skiff_object::policy_rule::Rule;
use skiff_object::policy_rule::quoted;
use skiff_object::{Status, Target, Tree, TreePath, User};

const GROUP: &str = "rbac.authorization.k8s.io";

/// Maximum memory for the single permissions that rules are split into: about 100,000 of them.
const SPLIT_BYTES_MAX: usize = 32 << 20;
/// The size of a single permission without its names.
const PERMISSION_BYTES: usize = 300;

/// Checks a create (`old` is `None`) or update of an RBAC object in any version. Other objects pass. `new` already has
/// its name.
pub fn check_write(authz: &Authz, user: &User, target: &Target, new: &Tree, old: Option<&Tree>) -> Result<(), Status> {
    if target.group != GROUP || user.in_group(MASTERS) || old.is_some_and(|old| only_collects(new, old)) {
        return Ok(());
    }
    match target.resource.as_str() {
        "roles" | "clusterroles" => check_role(authz, user, target, new, old),
        "rolebindings" | "clusterrolebindings" => check_binding(authz, user, target, new),
        _ => Ok(()),
    }
}

fn check_role(authz: &Authz, user: &User, target: &Target, new: &Tree, old: Option<&Tree>) -> Result<(), Status> {
    let role = ResourceRef { version: "*", subresource: "", ..target.into() };
    if authz.decide(&AuthorizationAttributes::resource(user, "escalate", role)).is_allowed() {
        return Ok(());
    }
    let forbidden = |why: String| Status::forbidden(&target.group_resource(), new.text("metadata.name"), why);
    let rules: Vec<Rule> = new.items("rules").iter().filter_map(rule_of).collect();
    confirm(authz, user, &target.namespace, &rules).map_err(forbidden)?;
    let aggregates = new.has("aggregationRule") || old.is_some_and(|old| old.has("aggregationRule"));
    if target.group_resource().as_str() == CLUSTER_ROLES && aggregates {
        let all = || vec!["*".to_owned()];
        let everything = [
            Rule { verbs: all(), api_groups: all(), resources: all(), ..Rule::default() },
            Rule { verbs: all(), non_resource_urls: all(), ..Rule::default() },
        ];
        confirm(authz, user, "", &everything)
            .map_err(|_| forbidden("must have cluster-admin privileges to use the aggregationRule".into()))?;
    }
    Ok(())
}

fn check_binding(authz: &Authz, user: &User, target: &Target, new: &Tree) -> Result<(), Status> {
    let (kind, name) = (new.text("roleRef.kind"), new.text("roleRef.name"));
    let resource = match kind {
        "ClusterRole" => "clusterroles",
        "Role" => "roles",
        // Validation reports this.
        _ => return Ok(()),
    };
    let role = ResourceRef {
        group: GROUP,
        version: "*",
        resource,
        namespace: &target.namespace,
        name,
        ..ResourceRef::default()
    };
    if authz.decide(&AuthorizationAttributes::resource(user, "bind", role)).is_allowed() {
        return Ok(());
    }
    let Some(rules) = authz.rules_of_role(kind, &target.namespace, name) else {
        return Err(Status::not_found(&target.group_resource(), name));
    };
    let rules: Vec<Rule> = rules.iter().map(|rule| Rule::clone(rule)).collect();
    confirm(authz, user, &target.namespace, &rules)
        .map_err(|why| Status::forbidden(&target.group_resource(), new.text("metadata.name"), why))
}

/// Whether `user` holds all of `rules` in `namespace`; the error names those missing.
fn confirm(authz: &Authz, user: &User, namespace: &str, rules: &[Rule]) -> Result<(), String> {
    let held = authz.rules_of(user, namespace);
    let missing = missing(&held.rules, rules)?;
    if missing.is_empty() {
        return Ok(());
    }
    let mut lines: Vec<String> = compact(missing).iter().map(Rule::to_string).collect();
    lines.sort();
    lines.dedup();
    let errors = match held.errors.as_slice() {
        [] => String::new(),
        errors => format!("; resolution errors: [{}]", errors.join(" ")),
    };
    Err(format!(
        "user {:?} (groups={}) is attempting to grant RBAC permissions not currently held:\n{}{errors}",
        user.name,
        quoted(&user.groups),
        lines.join("\n"),
    ))
}

/// The single permissions in `wanted` that no held rule covers. Fails if there are too many to compare.
fn missing(held: &[Arc<Rule>], wanted: &[Rule]) -> Result<Vec<Rule>, String> {
    let is_missing = |rule: &Rule| !held.iter().any(|mine| mine.covers(rule));
    let to_split: Vec<&Rule> = wanted.iter().filter(|rule| is_missing(rule)).collect();

    if to_split.iter().map(|rule| split_bytes(rule)).fold(0, usize::saturating_add) > SPLIT_BYTES_MAX {
        return Err("the rules have too many combinations of groups, resources, names and verbs to check".into());
    }
    Ok(to_split.into_iter().flat_map(Rule::split).filter(is_missing).collect())
}

/// An upper bound for the size of [`Rule::split`], which is the product of the rule's lists.
fn split_bytes(rule: &Rule) -> usize {
    let lists = [&rule.verbs, &rule.api_groups, &rule.resources, &rule.resource_names, &rule.non_resource_urls];
    let longest_names: usize = lists.iter().filter_map(|list| list.iter().map(String::len).max()).sum();
    lists.iter().map(|list| list.len().max(1)).fold(PERMISSION_BYTES + longest_names, usize::saturating_mul)
}

/// Joins rules that differ only in their verb.
fn compact(rules: Vec<Rule>) -> Vec<Rule> {
    let mut joined: BTreeMap<(Vec<String>, Vec<String>, Vec<String>), Vec<String>> = BTreeMap::new();
    let mut others = Vec::new();
    for rule in rules {
        if rule.non_resource_urls.is_empty() {
            joined.entry((rule.api_groups, rule.resources, rule.resource_names)).or_default().extend(rule.verbs);
        } else {
            others.push(rule);
        }
    }
    let joined = joined.into_iter().map(|((api_groups, resources, resource_names), verbs)| Rule {
        verbs,
        api_groups,
        resources,
        resource_names,
        non_resource_urls: Vec::new(),
    });
    others.into_iter().chain(joined).collect()
}

/// Whether `new` differs from `old` only in what the garbage collector changes.
fn only_collects(new: &Tree, old: &Tree) -> bool {
    let without = |tree: &Tree| {
        let mut tree = tree.clone();
        for field in ["finalizers", "ownerReferences", "managedFields", "resourceVersion"] {
            tree.unset(&format!("metadata.{field}"));
        }
        tree
    };
    without(new) == without(old)
}

fn rule_of(tree: &Tree) -> Option<Rule> {
    serde::Deserialize::deserialize(tree).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_is_not_split_into_billions_of_permissions() {
        let rule = |names: Vec<String>| Rule {
            verbs: names.clone(),
            api_groups: names.clone(),
            resources: names,
            ..Rule::default()
        };
        let wanted = [rule((0..2000).map(|n| n.to_string()).collect())];

        assert!(missing(&[], &wanted).unwrap_err().contains("too many combinations"));
        assert_eq!(missing(&[Arc::new(rule(vec!["*".into()]))], &wanted), Ok(Vec::new()));
    }
}
