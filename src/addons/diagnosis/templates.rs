//! Mistakes in a pod template that no status tells of, and DaemonSets that have no pod to miss.

use crate::pods;
use crate::problem::Problem;
use crate::reader::{FAILURE_GRACE_SECS, Lookup, Reader};
use crate::selectors::{labels_at, nearly_selected, ready_pod, selector_at};
use crate::{addresses, mounts, variables};
use skiff_object::kind::{DAEMON_SET, NODE, POD, SERVICE, STATEFUL_SET};
use skiff_object::view::LabelSelector;
use skiff_object::{ObjectRef, Tree, TreePath};

const SINGLE_PODS_MAX: usize = 200;
/// Labels of nodes that older manifests ask for, and that no node gets any more.
const RETIRED_LABELS: [&str; 2] = ["node-role.kubernetes.io/master", "failure-domain.beta.kubernetes.io/"];

/// The spec of a workload's pods, or of a single pod.
pub struct Template<'a> {
    /// The workload or the pod.
    pub subject: &'a ObjectRef,
    pub spec: &'a Tree,
    /// Only a StatefulSet has claim templates.
    pub claim_templates: &'a [Tree],
    /// A pod that was made from it.
    pub pod: Option<&'a ObjectRef>,
}

pub fn problem(reader: &Reader<'_>, workload: &ObjectRef) -> Option<Problem> {
    if reader.age_secs(workload) < FAILURE_GRACE_SECS {
        return None;
    }
    let tree = reader.tree(workload);
    let resource = workload.key().resource();
    if DAEMON_SET.is(resource) && tree.int("status.desiredNumberScheduled") == Some(0) {
        return of_idle_daemon_set(reader, workload, &tree);
    }

    // Nobody is served by the others, and Jobs speak through their result.
    let is_running = ["status.readyReplicas", "status.numberReady"].iter().any(|path| tree.int(path) > Some(0));
    if !is_running {
        return None;
    }
    // One ready pod speaks for all.
    let pod = selector_at(&tree, "spec.selector").and_then(|it| ready_pod(reader, workload.key().namespace(), &it));
    let claim_templates = tree.items("spec.volumeClaimTemplates");
    let of_spec =
        || mistake(reader, &Template { subject: workload, spec: tree.at("spec.template.spec")?, claim_templates, pod });
    let of_names = if STATEFUL_SET.is(resource) { of_pod_names(reader, workload, &tree) } else { None };
    of_names.or_else(of_spec)
}

/// Examines the first ready pods that belong to no Deployment, StatefulSet or DaemonSet.
pub fn of_single_pods(reader: &Reader<'_>) -> impl Iterator<Item = Problem> {
    let single = reader.all(&POD).iter().filter(|pod| !has_workload(pod) && !pod.meta().is_deleting());
    let ready = single.filter(|pod| pods::is_ready(pod));
    ready.take(SINGLE_PODS_MAX).filter_map(|pod| of_single_pod(reader, pod))
}

pub fn of_single_pod(reader: &Reader<'_>, pod: &ObjectRef) -> Option<Problem> {
    if reader.age_secs(pod) < FAILURE_GRACE_SECS {
        return None;
    }
    of_pod(reader, pod, &reader.tree(pod))
}

pub fn of_pod(reader: &Reader<'_>, pod: &ObjectRef, tree: &Tree) -> Option<Problem> {
    mistake(reader, &Template { subject: pod, spec: tree.at("spec")?, claim_templates: &[], pod: Some(pod) })
}

fn has_workload(pod: &ObjectRef) -> bool {
    pod.meta().controller().is_some_and(|owner| ["DaemonSet", "ReplicaSet", "StatefulSet"].contains(&&*owner.kind))
}

fn mistake(reader: &Reader<'_>, template: &Template<'_>) -> Option<Problem> {
    mounts::problem(reader, template)
        .or_else(|| variables::of_order(template))
        .or_else(|| addresses::problem(reader, template))
        .or_else(|| variables::of_password(reader, template))
}

/// One for hardware that the cluster lacks, or with an affinity, is taken to be as it should be.
fn of_idle_daemon_set(reader: &Reader<'_>, set: &ObjectRef, tree: &Tree) -> Option<Problem> {
    let nodes = reader.list(&NODE, "")?;
    let selector = LabelSelector::of(labels_at(tree, "spec.template.spec.nodeSelector"));
    if tree.has("spec.template.spec.affinity.nodeAffinity") || !reader.may_match(&selector, nodes.len()) {
        return None;
    }

    if let Some(node) = nodes.iter().find(|node| selector.matches(&node.meta().labels)) {
        let node_tree = reader.tree(node);
        // Those of Kubernetes itself tell of a node's trouble, which no pod should simply tolerate.
        let tolerated = tree.items("spec.template.spec.tolerations");
        let taints = node_tree.items("spec.taints").iter().filter(|it| it.text("effect") != "PreferNoSchedule");
        let taint = taints
            .map(|it| it.text("key"))
            .find(|key| !key.starts_with("node.kubernetes.io/") && tolerated.iter().all(|it| it.text("key") != *key))?;
        let message = format!("it runs on no node: {} has the taint {taint}", node.key().name());
        return Some(Problem::new("UntoleratedTaint", set, &message, "Add a toleration to its pod template."));
    }

    let wanted = &selector.match_labels;
    let is_stale = |key: &str| key == "kubernetes.io/hostname" || RETIRED_LABELS.iter().any(|it| key.starts_with(it));
    let is_slip = wanted.keys().any(is_stale) || nearly_selected(reader, &selector, nodes).is_some();
    let message = format!("it runs on no node: none has the labels {}", selector.to_query());
    let remedy = "Compare its `nodeSelector` with `skiff kubectl get nodes --show-labels`.";
    is_slip.then(|| Problem::new("NoMatchingNode", set, &message, remedy))
}

/// Many StatefulSets need no names for their pods. One with a headless Service does.
fn of_pod_names(reader: &Reader<'_>, set: &ObjectRef, tree: &Tree) -> Option<Problem> {
    let namespace = set.key().namespace();
    let name = tree.text("spec.serviceName");
    if !matches!(reader.find(&SERVICE, namespace, name), Lookup::Missing) {
        return None;
    }

    let labels = labels_at(tree, "spec.template.metadata.labels");
    let headless = reader.list(&SERVICE, namespace)?.iter().find(|service| {
        let service = reader.tree(service);
        let selector = LabelSelector::of(labels_at(&service, "spec.selector"));
        service.text("spec.clusterIP") == "None" && !selector.is_empty() && selector.matches(&labels)
    })?;
    let message = format!(
        "its pods have no names in DNS: its `serviceName` is {name:?}, but its headless Service is {}",
        headless.key().name()
    );
    let remedy = "`serviceName` cannot be changed. Create a headless Service of that name, and let the clients use it.";
    Some(Problem::new("ServiceMissing", set, &message, remedy))
}
