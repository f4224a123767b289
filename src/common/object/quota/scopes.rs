//! Matches objects against quota scopes.

use crate::sums::qos_class;
use crate::tree::{Tree, TreePath};

use super::speaks_of;

/// Whether the limits in the status of `quota` apply to this object of `resource`.
pub fn covers(quota: &Tree, resource: &str, object: &Tree) -> bool {
    let limits_it = quota.map("status.hard").is_some_and(|hard| hard.keys().any(|name| speaks_of(name, resource)));
    limits_it && in_scope(quota, resource, object)
}

/// Whether the object matches all scopes of the quota. One scope applies to claims, the others to pods.
pub fn in_scope(quota: &Tree, resource: &str, object: &Tree) -> bool {
    let mut plain = quota.items("spec.scopes").iter().filter_map(Tree::as_str);
    let mut chosen = quota.items("spec.scopeSelector.matchExpressions").iter();
    plain.all(|scope| has(resource, object, scope, "Exists", &[]))
        && chosen.all(|rule| has(resource, object, rule.text("scopeName"), rule.text("operator"), rule.items("values")))
}

fn has(resource: &str, object: &Tree, scope: &str, operator: &str, values: &[Tree]) -> bool {
    match resource {
        "pods" => (),
        "persistentvolumeclaims" if scope == "VolumeAttributesClass" => {
            return chooses(&attributes_classes(object), operator, values);
        }
        _ => return false,
    }
    let terminating = || object.int("spec.activeDeadlineSeconds").is_some_and(|secs| secs >= 0);
    let best_effort = || object.get("spec").is_some_and(|spec| qos_class(spec) == "BestEffort");
    match scope {
        "Terminating" => terminating(),
        "NotTerminating" => !terminating(),
        "BestEffort" => best_effort(),
        "NotBestEffort" => !best_effort(),
        "CrossNamespacePodAffinity" => crosses_namespaces(object),
        "PriorityClass" => {
            let class = Some(object.text("spec.priorityClassName")).filter(|class| !class.is_empty());
            chooses(class.as_slice(), operator, values)
        }
        _ => false,
    }
}

/// Whether a scope selector matches any of an object's names.
fn chooses(names: &[&str], operator: &str, values: &[Tree]) -> bool {
    let listed = |name: &&str| values.iter().any(|value| value == *name);
    match operator {
        "In" => names.iter().any(listed),
        "NotIn" => names.is_empty() || !names.iter().all(listed),
        "DoesNotExist" => names.is_empty(),
        _ => !names.is_empty(),
    }
}

/// A claim's desired, current and in-progress VolumeAttributesClasses.
pub fn attributes_classes(claim: &Tree) -> Vec<&str> {
    let places = [
        "spec.volumeAttributesClassName",
        "status.currentVolumeAttributesClassName",
        "status.modifyVolumeStatus.targetVolumeAttributesClassName",
    ];
    let mut names: Vec<&str> = places.iter().map(|place| claim.text(place)).filter(|name| !name.is_empty()).collect();
    names.sort_unstable();
    names.dedup();
    names
}

fn crosses_namespaces(pod: &Tree) -> bool {
    let crosses = |term: &Tree| !term.items("namespaces").is_empty() || term.has("namespaceSelector");
    ["podAffinity", "podAntiAffinity"].iter().any(|kind| {
        let list =
            |name: &str| pod.items(&format!("spec.affinity.{kind}.{name}DuringSchedulingIgnoredDuringExecution"));
        list("required").iter().any(crosses)
            || list("preferred").iter().filter_map(|term| term.get("podAffinityTerm")).any(crosses)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::json;

    #[test]
    fn every_scope_must_hold() {
        let quota = json!({
            "spec": {"scopes": ["BestEffort", "NotTerminating"]}, "status": {"hard": {"pods": "1"}},
        });
        let mut pod = json!({"spec": {"containers": [{"name": "c"}]}});
        assert!(covers(&quota, "pods", &pod));
        pod.set("spec.activeDeadlineSeconds", 5);
        assert!(!covers(&quota, "pods", &pod));
        assert!(!covers(&quota, "services", &json!({})));
    }

    #[test]
    fn priority_class_scope_matches_by_name() {
        let rule = |operator: &str| {
            json!({"spec": {"scopeSelector": {"matchExpressions": [
                {"scopeName": "PriorityClass", "operator": operator, "values": ["high"]},
            ]}}})
        };
        let high = json!({"spec": {"priorityClassName": "high"}});
        assert!(in_scope(&rule("In"), "pods", &high) && !in_scope(&rule("NotIn"), "pods", &high));
        assert!(in_scope(&rule("NotIn"), "pods", &json!({})));
    }

    #[test]
    fn claims_match_by_any_of_their_volume_attributes_classes() {
        let rule = |operator: &str, values: Tree| {
            json!({"spec": {"scopeSelector": {"matchExpressions": [
                {"scopeName": "VolumeAttributesClass", "operator": operator, "values": values},
            ]}}})
        };
        let claim = json!({
            "spec": {"volumeAttributesClassName": "gold"}, "status": {"currentVolumeAttributesClassName": "silver"},
        });
        let covers = |rule: &Tree, claim: &Tree| in_scope(rule, "persistentvolumeclaims", claim);
        for name in ["gold", "silver"] {
            assert!(covers(&rule("In", json!([name])), &claim) && covers(&rule("NotIn", json!([name])), &claim));
        }
        assert!(covers(&rule("Exists", json!([])), &claim) && !covers(&rule("DoesNotExist", json!([])), &claim));
        assert!(covers(&rule("DoesNotExist", json!([])), &json!({})));
        assert!(!in_scope(&rule("Exists", json!([])), "pods", &claim));
    }
}
