//! Finds those who could take over a chart's Job, and so its rights as a cluster administrator. Pure.
//!
//! Whoever may change pods, workloads or their inputs in a namespace can act as each of its service accounts. A right of
//! that kind in the whole cluster, or in `kube-system`, is an administrator's already.

use super::{CHART, Chart};
use skiff_client::Snapshot;
use skiff_object::kind::{CLUSTER_ROLE, ROLE, ROLE_BINDING};
use skiff_object::{ObjectRef, Tree, TreePath};

const RELEASE_NAME: &str = "meta.helm.sh/release-name";
/// With their subresources.
const WAYS_IN: [&str; 14] = [
    "pods",
    "serviceaccounts",
    "secrets",
    "configmaps",
    "replicationcontrollers",
    "replicasets",
    "deployments",
    "statefulsets",
    "daemonsets",
    "jobs",
    "cronjobs",
    "helmchartconfigs",
    "roles",
    "rolebindings",
];

/// Returns `NAMESPACE/NAME` of each chart that must not run, and why.
pub fn objections(snap: &Snapshot) -> Vec<(String, String)> {
    let prefix = CHART.resource().prefix();
    let charts = snap.range(&prefix).map(|object| Chart::read(snap, object));
    charts.filter_map(|it| Some((format!("{}/{}", it.namespace(), it.name()), objection(snap, &it)?))).collect()
}

/// Returns why the chart must not run in its namespace.
pub(super) fn objection(snap: &Snapshot, chart: &Chart<'_>) -> Option<String> {
    let namespace = chart.namespace();
    if namespace == "kube-system" {
        return None;
    }
    let prefix = ROLE_BINDING.resource().namespace_prefix(namespace);
    let binding = snap.range(&prefix).find(|binding| makes_tenant(snap, binding))?;
    Some(format!(
        "its Job would run as a cluster administrator, and the RoleBinding {} lets others take that Job over: create \
         the HelmChart in kube-system with `targetNamespace: {}`, and then delete this one",
        binding.key().name(),
        super::job::target_namespace(chart),
    ))
}

fn makes_tenant(snap: &Snapshot, binding: &ObjectRef) -> bool {
    let (tree, namespace) = (binding.tree(), binding.key().namespace());
    let name = tree.text("roleRef.name");
    let key = if tree.text("roleRef.kind") == "Role" { ROLE.key(namespace, name) } else { CLUSTER_ROLE.key("", name) };
    let role = snap.object(&key).map(|role| role.tree()).unwrap_or_default();
    let changes = |resources: &[&str]| role.items("rules").iter().any(|rule| changes_any(rule, resources));

    // A chart has had all rights already, so what it grants its own pods is trusted. Whoever may change bindings could
    // forge the annotation, though.
    let release = binding.meta().annotation(RELEASE_NAME);
    let is_of_chart = release.is_some_and(|name| snap.object(&CHART.key(namespace, name)).is_some());
    if is_of_chart { changes(&["rolebindings"]) } else { changes(&WAYS_IN) }
}

fn changes_any(rule: &Tree, resources: &[&str]) -> bool {
    let words = |field| rule.items(field).iter().filter_map(Tree::as_str);
    let is_named = |resource: &str| resource.split('/').next().is_some_and(|it| it == "*" || resources.contains(&it));
    words("verbs").any(|verb| !matches!(verb, "get" | "list" | "watch")) && words("resources").any(is_named)
}
