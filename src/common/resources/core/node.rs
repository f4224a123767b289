//! Node: a machine that runs pods.

use crate::check::{Field, at};
use crate::podspec::affinity;
use crate::{ResourceDef, Rules, Special, Subresource, Version};
use crate::{internal_types, ip, quantities};
use skiff_object::field::{ErrorType, FieldErrors};
use skiff_object::names;
use skiff_object::tree::{Tree, TreePath, json};
use std::collections::BTreeSet;

pub static DEF: ResourceDef = ResourceDef {
    short_names: &["no"],
    subresources: &[
        Special::kind("proxy", "NodeProxyOptions", &["create", "delete", "get", "patch", "update"]),
        Subresource::Status,
    ],
    selectable: &["spec.unschedulable"],
    columns: super::node_columns::COLUMNS,
    rules: &Node,
    ..ResourceDef::cluster("", "Node", "nodes", "node", &[Version::on("v1", "io.k8s.api.core.v1.Node")])
};

pub struct Node;

impl Rules for Node {
    fn row_fields(&self) -> Option<&'static [&'static str]> {
        Some(super::node_columns::FIELDS)
    }

    fn default(&self, new: &mut Tree) {
        let single = new.text("spec.podCIDR").to_owned();
        let first = new.items("spec.podCIDRs").first().and_then(Tree::as_str).unwrap_or_default().to_owned();
        if !single.is_empty() && first != single {
            new.set("spec.podCIDRs", json!([single]));
        } else if single.is_empty() && !first.is_empty() {
            new.set("spec.podCIDR", first);
        }
        if !new.has("status.allocatable") && new.has("status.capacity") {
            let capacity = at(new, "status.capacity").clone();
            new.set("status.allocatable", capacity);
        }
    }

    fn keeps_status(&self) -> bool {
        true
    }

    fn validate(&self, new: &Tree, old: Option<&Tree>, errors: &mut FieldErrors) {
        check_annotations(new, old, errors);
        check_taints(&taints_of(new), errors);
        check_resources(new, errors);
        let swap = Field::new(at(new, "status.nodeInfo.swap.capacity"), "metadata.nodeSwapStatus.capacity");
        if swap.int().is_some_and(|bytes| bytes <= 0) {
            swap.invalid(errors, "must be greater than zero");
        }
        check_features(new, errors);
        check_pod_networks(new, errors);
        if let Some(old) = old {
            check_update(new, old, errors);
        }
    }

    fn validate_status(&self, new: &Tree, old: &Tree, errors: &mut FieldErrors) {
        check_update(new, old, errors);
    }

    fn warnings(&self, new: &Tree, _old: Option<&Tree>) -> Vec<String> {
        let (spec, mut warnings) = (Field::root(new).child("spec"), Vec::new());
        if spec.has("configSource") {
            warnings.push("spec.configSource: the feature is removed".to_owned());
        }
        if !spec.text("externalID").is_empty() {
            warnings.push("spec.externalID: this field is deprecated, and is unused by Kubernetes".to_owned());
        }
        warnings.extend(spec.child("podCIDRs").items().flat_map(|network| ip::network_warnings(&network)));
        warnings
    }

    fn selectable_value(&self, at: &dyn Fn(&str) -> Option<Tree>, field: &str) -> Option<String> {
        let is_set = || at(field).and_then(|flag| flag.as_bool()).unwrap_or(false);
        (field == "spec.unschedulable").then(|| is_set().to_string())
    }

    fn prepare_create(&self, new: &mut Tree) {
        new.unset("spec.configSource");
        new.unset("status.config");
    }

    fn prepare_update(&self, new: &mut Tree, old: &Tree) {
        if !old.has("spec.configSource") {
            new.unset("spec.configSource");
        }
    }

    fn prepare_status(&self, new: &mut Tree, old: &Tree) {
        if !old.has("status.config") {
            new.unset("status.config");
        }
    }
}

/// Validates the obsolete annotations that hold JSON. A stored value is tolerated, or it would block the node's status.
fn check_annotations(new: &Tree, old: Option<&Tree>, errors: &mut FieldErrors) {
    const TAINTS: &str = "scheduler.alpha.kubernetes.io/taints";
    const AVOID_PODS: &str = "scheduler.alpha.kubernetes.io/preferAvoidPods";
    let annotations = Field::root(new).child("metadata.annotations");
    let changed = |key: &str| {
        let value = annotations.key(key);
        let before = old.and_then(|old| at(old, "metadata.annotations").get(key));
        (!value.is_empty() && before != Some(value.value)).then(|| serde_json::from_str::<Tree>(value.str()))
    };

    match changed(TAINTS) {
        Some(Ok(taints)) => check_taints(&Field::new(&taints, annotations.path_to(TAINTS)), errors),
        Some(Err(error)) => errors.invalid(&*annotations.path, TAINTS, error),
        None => (),
    }
    match changed(AVOID_PODS) {
        Some(Ok(avoided)) => {
            let entries = Field::new(at(&avoided, "preferAvoidPods"), annotations.path_to(AVOID_PODS));
            entries.items().for_each(|entry| check_avoided_pods(&entry, errors));
        }
        Some(Err(error)) => errors.invalid(annotations.path_to("AvoidPods"), AVOID_PODS, error),
        None => (),
    }
}

fn check_avoided_pods(entry: &Field, errors: &mut FieldErrors) {
    let owner = entry.child("podSignature.podController");
    if !owner.exists() {
        errors.required(entry.path_to("PodSignature"), "");
    } else if !owner.child("controller").flag() {
        errors.invalid(entry.path_to("PodSignature.PodController.Controller"), false, "must point to a controller");
    }
}

/// Upstream reports errors about taints below `metadata`.
fn taints_of(node: &Tree) -> Field<'_> {
    Field::new(at(node, "spec.taints"), "metadata.taints")
}

fn check_taints(taints: &Field, errors: &mut FieldErrors) {
    let mut seen = BTreeSet::new();
    for taint in taints.items() {
        let (key, value, effect) = (taint.child("key"), taint.child("value"), taint.child("effect"));
        key.format(errors, names::is_qualified_name(key.str()));
        let messages = names::is_label_value(value.str());
        if !messages.is_empty() {
            value.invalid_text(errors, messages.join(";"));
        }
        if effect.is_empty() {
            effect.required(errors, "");
        } else {
            affinity::check_effect(&effect, errors);
        }
        if !seen.insert((key.str(), effect.str())) {
            let shown = internal_types::compact("Taint", taint.value);
            errors.duplicate_shown(&*taint.path, &shown, "taints must be unique by key and effect pair");
        }
    }
}

fn check_resources(node: &Tree, errors: &mut FieldErrors) {
    for list in ["status.capacity", "status.allocatable"] {
        for (name, amount) in Field::root(node).child(list).entries() {
            quantities::check_amount(name, &Field::new(amount.value, format!("{list}.{name}")), errors);
        }
    }
}

fn check_pod_networks(node: &Tree, errors: &mut FieldErrors) {
    let networks = Field::root(node).child("spec.podCIDRs");
    let parsed: Vec<_> = networks.items().filter_map(|network| ip::check_network_legacy(&network, errors)).collect();
    let wrong = networks.items().enumerate().find(|(_, network)| ip::parse_network_sloppy(network.str()).is_none());
    if let Some((at, wrong)) = wrong.filter(|_| networks.len() > 1) {
        let why = format!(
            "invalid PodCIDRs. failed to check with dual stack with error:invalid CIDR[{at}]: <nil> (invalid CIDR \
             address: {})",
            wrong.str()
        );
        errors.push(ErrorType::InternalError, &*networks.path, why, None);
    }
    let addresses: Vec<_> = parsed.iter().map(|network| network.addr()).collect();
    if networks.len() > 1 && (!ip::is_dual_stack(&addresses) || networks.len() > 2) {
        networks.invalid(errors, "may specify no more than one CIDR for each IP family");
    }
}

/// Validates the declared features: sorted and unique.
fn check_features(node: &Tree, errors: &mut FieldErrors) {
    let features = Field::root(node).child("status.declaredFeatures");
    let mut before: Option<&str> = None;
    for feature in features.items() {
        match before {
            Some(before) if before == feature.str() => feature.duplicate(errors),
            Some(before) if before > feature.str() => feature.invalid(errors, "list must be sorted alphabetically"),
            _ => (),
        }
        check_feature_name(&feature, errors);
        before = Some(feature.str());
    }
}

/// Validates a node update; upstream validates some fields twice.
fn check_update(new: &Tree, old: &Tree, errors: &mut FieldErrors) {
    check_annotations(new, Some(old), errors);
    check_resources(new, errors);
    check_features(new, errors);
    let mut seen: Vec<&Tree> = Vec::new();
    for address in Field::root(new).child("status.addresses").items() {
        if seen.contains(&address.value) {
            errors.duplicate_shown(&*address.path, &internal_types::compact("NodeAddress", address.value), "");
        }
        seen.push(address.value);
    }
    let networks = at(old, "spec.podCIDRs");
    if !networks.is_null() && networks != at(new, "spec.podCIDRs") {
        errors.forbidden("spec.podCIDRs", "node updates may not change podCIDR except from \"\" to valid");
    }
    let provider = old.text("spec.providerID");
    if !provider.is_empty() && provider != new.text("spec.providerID") {
        errors.forbidden("spec.providerID", "node updates may not change providerID except from \"\" to valid");
    }
    let source = Field::root(new).child("spec.configSource");
    if source.exists() {
        check_config_source(&source, errors);
    }
    check_taints(&taints_of(new), errors);
    if old.text("spec.externalID") != new.text("spec.externalID") {
        errors.forbidden("spec.externalID", "may not be updated");
    }
}

/// Validates `configSource` of the removed feature DynamicKubeletConfig.
fn check_config_source(source: &Field, errors: &mut FieldErrors) {
    type Format = fn(&str) -> Vec<String>;
    const FORMATS: [(&str, Format); 3] = [
        ("namespace", names::is_dns1123_label),
        ("name", names::is_dns1123_subdomain),
        ("kubeletConfigKey", names::is_config_map_key),
    ];
    let map = source.child("configMap");
    if !map.exists() {
        return source.invalid_as("NodeConfigSource", errors, "exactly one reference subfield must be non-nil");
    }
    for field in ["uid", "resourceVersion"] {
        if !map.text(field).is_empty() {
            map.child(field).forbidden(errors, format!("{field} must not be set in spec"));
        }
    }
    for (field, format) in FORMATS {
        map.child(field).required_format(errors, format);
    }
}

/// `MyFeature` or `MyFeature/mySubFeature`.
fn check_feature_name(feature: &Field, errors: &mut FieldErrors) {
    const FORM: &str = "must start with an UpperCamelCase segment, with subsequent segments separated by '/' (e.g., \
                        MyFeature or MyFeature/mySubFeature), and contain only alphanumeric characters and slashes";
    let name = feature.str();
    let is_part = |part: &str| {
        part.starts_with(|c: char| c.is_ascii_alphabetic()) && part.bytes().all(|c| c.is_ascii_alphanumeric())
    };
    if name.len() > 253 {
        feature.invalid_text(errors, format!("invalid feature name {name:?}: must be no more than 253 characters"));
    } else if !name.starts_with(|c: char| c.is_ascii_uppercase()) || !name.split('/').all(is_part) {
        feature.invalid_text(errors, format!("invalid feature name {name:?}: {FORM}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_valid(name: &str, value: &str) -> bool {
        let key = format!("scheduler.alpha.kubernetes.io/{name}");
        let node = json!({"metadata": {"annotations": {(key): value}}});
        let mut errors = FieldErrors::default();
        Node.validate(&node, Some(&node), &mut errors);
        assert!(errors.is_empty(), "a stored value is tolerated");

        Node.validate(&node, None, &mut errors);
        errors.is_empty()
    }

    #[test]
    fn obsolete_annotations_are_validated() {
        assert!(is_valid("taints", r#"[{"key": "a", "effect": "NoSchedule"}]"#));
        assert!(!is_valid("taints", r#"[{"key": "a"}]"#));
        assert!(!is_valid("taints", "a=b"));

        let avoiding = |entry: &str| is_valid("preferAvoidPods", &format!(r#"{{"preferAvoidPods": [{entry}]}}"#));
        assert!(avoiding(r#"{"podSignature": {"podController": {"controller": true}}}"#));
        assert!(!avoiding(r#"{"podSignature": {"podController": {}}}"#));
        assert!(!avoiding("{}"));
    }
}
