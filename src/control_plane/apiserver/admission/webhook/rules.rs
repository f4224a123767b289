//! Matches requests against the rules and selectors of a webhook or policy.

use std::sync::Arc;

use crate::admission::{Attributes, Operation};
use skiff_object::tree::{Tree, TreePath, from_tree};
use skiff_object::view::LabelSelector;
use skiff_object::{Status, StringMap};
use skiff_resources::Registry;

/// Admission configuration kinds, which never match.
const EXEMPT: &[&str] = &[
    "mutatingadmissionpolicies",
    "mutatingadmissionpolicybindings",
    "mutatingwebhookconfigurations",
    "validatingadmissionpolicies",
    "validatingadmissionpolicybindings",
    "validatingwebhookconfigurations",
];

/// The group, version and resource as which a request matched.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MatchedResource {
    pub group: String,
    pub version: String,
    pub resource: String,
}

pub fn is_exempt(on: &Attributes<'_>) -> bool {
    on.resource.group == "admissionregistration.k8s.io" && EXEMPT.contains(&on.resource.plural.as_ref())
}

/// Matches the request against `rules`.
pub fn matching(rules: &[Tree], policy: &str, on: &Attributes<'_>, registry: &Registry) -> Option<MatchedResource> {
    let own = MatchedResource {
        group: on.resource.group.to_string(),
        version: on.version.to_owned(),
        resource: on.resource.plural.to_string(),
    };
    if rules.iter().any(|rule| fits(rule, &own, on)) {
        return Some(own);
    }
    if policy == "Exact" {
        return None;
    }
    let others = equivalents(&own, on, registry);
    rules.iter().find_map(|rule| others.iter().find(|other| fits(rule, other, on)).cloned())
}

/// Equivalent resources: other versions, and for events the other group.
fn equivalents(own: &MatchedResource, on: &Attributes<'_>, registry: &Registry) -> Vec<MatchedResource> {
    let table = registry.load();
    let same = table.resources().filter(|resource: &&Arc<_>| resource.stored_as == on.resource.stored_as);
    let versions = same.flat_map(|resource| {
        resource.versions.iter().map(|version| MatchedResource {
            group: resource.group.to_string(),
            version: version.name.to_string(),
            resource: resource.plural.to_string(),
        })
    });
    versions.filter(|other| other != own).collect()
}

fn fits(rule: &Tree, seen: &MatchedResource, on: &Attributes<'_>) -> bool {
    let lists = |field: &str, value: &str| rule.items(field).iter().any(|item| item == "*" || item == value);
    let names = rule.items("resourceNames");
    lists("operations", on.operation.as_str())
        && lists("apiGroups", &seen.group)
        && lists("apiVersions", &seen.version)
        && scope_fits(rule.text("scope"), on)
        && (names.is_empty() || names.iter().any(|name| name == on.name))
        && rule.items("resources").iter().filter_map(Tree::as_str).any(|text| {
            let (resource, sub) = text.split_once('/').unwrap_or((text, ""));
            (resource == "*" || resource == seen.resource) && (sub == "*" || sub == on.subresource)
        })
}

fn scope_fits(scope: &str, on: &Attributes<'_>) -> bool {
    match scope {
        "Namespaced" => on.resource.is_namespaced(),
        "Cluster" => !on.resource.is_namespaced(),
        _ => true,
    }
}

/// Whether both selectors of a hook select the request's namespace and object.
pub fn selected(hook: &Tree, on: &Attributes<'_>, object: Option<&Tree>) -> Result<bool, Status> {
    // In this order, a missing namespace fails only the requests that the hook could concern.
    Ok(object_selected(hook, on, object) && namespace_selected(hook, on, object)?)
}

fn namespace_selected(hook: &Tree, on: &Attributes<'_>, object: Option<&Tree>) -> Result<bool, Status> {
    let selector = selector(hook, "namespaceSelector");
    let is_namespace = on.is("namespaces");
    let name = on.namespace_of(object);
    if selector.is_empty() || (name.is_empty() && !is_namespace) {
        return Ok(true);
    }
    let labels = match (is_namespace, on.operation, object) {
        (true, Operation::Create | Operation::Update, Some(object)) => labels(object),
        _ => {
            let found = on.get("namespaces", "", name);
            let namespaces = skiff_object::GroupResource::new("", "namespaces");
            found.ok_or_else(|| Status::not_found(&namespaces, name))?.meta().labels.clone()
        }
    };
    Ok(selector.matches(&labels))
}

fn object_selected(hook: &Tree, on: &Attributes<'_>, object: Option<&Tree>) -> bool {
    let selector = selector(hook, "objectSelector");
    // The options of a CONNECT cannot have labels, so not even `DoesNotExist` selects them.
    let object = object.filter(|_| on.operation != Operation::Connect);
    selector.is_empty() || [object, on.old].into_iter().flatten().any(|object| selector.matches(&labels(object)))
}

pub fn selector(hook: &Tree, field: &str) -> LabelSelector {
    let selector = hook.get(field).filter(|selector| selector.is_object());
    selector.and_then(|selector| from_tree(selector).ok()).unwrap_or_default()
}

fn labels(object: &Tree) -> StringMap {
    let labels = object.map("metadata.labels").into_iter().flatten();
    labels.map(|(key, value)| (key.to_string(), value.as_str().unwrap_or_default().to_owned())).collect()
}
