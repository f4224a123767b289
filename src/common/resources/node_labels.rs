//! Deprecated node labels, and warnings about their use.

use super::check::Field;
use skiff_object::names;

/// The advice for a deprecated label; `None` for other labels.
pub fn deprecation(key: &str) -> Option<&'static str> {
    Some(match key {
        "beta.kubernetes.io/arch" => "deprecated since v1.14; use \"kubernetes.io/arch\" instead",
        "beta.kubernetes.io/os" => "deprecated since v1.14; use \"kubernetes.io/os\" instead",
        "failure-domain.beta.kubernetes.io/region" => {
            "deprecated since v1.17; use \"topology.kubernetes.io/region\" instead"
        }
        "failure-domain.beta.kubernetes.io/zone" => {
            "deprecated since v1.17; use \"topology.kubernetes.io/zone\" instead"
        }
        "beta.kubernetes.io/instance-type" => {
            "deprecated since v1.17; use \"node.kubernetes.io/instance-type\" instead"
        }
        "app.kubernetes.io/created-by" => "deprecated since v1.9",
        "scheduler.alpha.kubernetes.io/preferAvoidPods" => "deprecated since v1.22; use Taints and Tolerations instead",
        "node-role.kubernetes.io/master" => "use \"node-role.kubernetes.io/control-plane\" instead",
        _ => return None,
    })
}

/// Warns about deprecated labels in a `NodeSelectorTerm`, and with `checks_values` about invalid label values.
pub fn warn_of_term(term: &Field, checks_values: bool, warnings: &mut Vec<String>) {
    for requirement in term.child("matchExpressions").items() {
        let key = requirement.child("key");
        warnings.extend(deprecation(key.str()).map(|advice| format!("{}: {} is {advice}", key.path, key.str())));
        for value in requirement.child("values").items().filter(|_| checks_values) {
            let messages = names::is_label_value(value.str()).into_iter();
            warnings.extend(messages.map(|why| format!("{}: {} is invalid, {why}", value.path, value.str())));
        }
    }
}

/// Like [`warn_of_term`], for a label selector of nodes.
pub fn warn_of_selector(selector: &Field, warnings: &mut Vec<String>) {
    for key in selector.child("matchExpressions").items().map(|requirement| requirement.child("key")) {
        warnings.extend(deprecation(key.str()).map(|advice| format!("{}: {} is {advice}", key.path, key.str())));
    }
    for (label, _) in selector.child("matchLabels").entries() {
        let path = || selector.child("matchLabels").path_to(label);
        warnings.extend(deprecation(label).map(|advice| format!("{}: {advice}", path())));
    }
}
