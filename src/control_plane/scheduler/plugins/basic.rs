//! Names, labels, taints and ports.

use crate::framework::{CycleState, Refusal, normalize};
use crate::info::NodeInfo;
use skiff_client::ObjectView;
use skiff_object::view::{Node, Taint, node_matches, untolerated};

fn node(info: &NodeInfo) -> &ObjectView<Node> {
    info.node.as_ref().expect("only existing nodes are evaluated")
}

pub fn is_schedulable(attempt: &CycleState, info: &NodeInfo) -> Result<(), Refusal> {
    if !info.is_cordoned {
        return Ok(());
    }
    let taint =
        Taint { key: "node.kubernetes.io/unschedulable".into(), effect: "NoSchedule".into(), ..Taint::default() };
    match attempt.pod.pod.spec.tolerations.iter().any(|toleration| toleration.tolerates(&taint)) {
        true => Ok(()),
        false => Err(Refusal::unresolvable("node(s) were unschedulable")),
    }
}

pub fn is_named(attempt: &CycleState, info: &NodeInfo) -> Result<(), Refusal> {
    let wanted = &attempt.pod.pod.spec.node_name;
    match wanted.is_empty() || *wanted == info.name {
        true => Ok(()),
        false => Err(Refusal::unresolvable("node(s) didn't match the requested node name")),
    }
}

pub fn is_tolerated(attempt: &CycleState, info: &NodeInfo) -> Result<(), Refusal> {
    if !info.has_taints {
        return Ok(());
    }
    let effects = ["NoSchedule", "NoExecute"];
    match untolerated(&node(info).spec.taints, &attempt.pod.pod.spec.tolerations, &effects) {
        Some(_) => Err(Refusal::unresolvable("node(s) had untolerated taint(s)")),
        None => Ok(()),
    }
}

pub fn selects_nodes(attempt: &CycleState) -> bool {
    let spec = &attempt.pod.pod.spec;
    !spec.node_selector.is_empty()
        || spec.affinity.as_ref().is_some_and(|affinity| affinity.node_affinity.is_some())
        || attempt.profile.args.added_affinity.required.is_some()
}

pub fn is_selected(attempt: &CycleState, info: &NodeInfo) -> Result<(), Refusal> {
    let added = attempt.profile.args.added_affinity.required.as_ref();
    if added.is_some_and(|added| !added.matches(&node(info).meta().labels, &info.name)) {
        return Err(Refusal::unresolvable("node(s) didn't match scheduler-enforced node affinity"));
    }
    let spec = &attempt.pod.pod.spec;
    match node_matches(&spec.node_selector, spec.affinity.as_deref(), &node(info).meta().labels, &info.name) {
        true => Ok(()),
        false => Err(Refusal::unresolvable("node(s) didn't match Pod's node affinity/selector")),
    }
}

pub fn has_ports(attempt: &CycleState, info: &NodeInfo) -> Result<(), Refusal> {
    match info.has_port_clash(&attempt.pod.ports) {
        true => Err(Refusal::resolvable("node(s) didn't have free ports for the requested pod ports")),
        false => Ok(()),
    }
}

/// Prefers nodes with fewer untolerated `PreferNoSchedule` taints.
pub fn fewest_untolerated_taints(attempt: &CycleState, nodes: &[&NodeInfo]) -> Option<Vec<i64>> {
    if nodes.iter().all(|info| !info.has_taints) {
        return None;
    }
    let tolerations = &attempt.pod.pod.spec.tolerations;
    let unliked = |taint: &&Taint| {
        taint.effect == "PreferNoSchedule" && !tolerations.iter().any(|toleration| toleration.tolerates(taint))
    };
    let counts = nodes.iter().map(|info| node(info).spec.taints.iter().filter(unliked).count() as i64);
    Some(normalize(counts.collect(), true))
}

/// Scores nodes by the preferred node affinity of the pod and of the profile.
pub fn most_preferred(attempt: &CycleState, nodes: &[&NodeInfo]) -> Option<Vec<i64>> {
    let own = attempt.pod.pod.spec.affinity.as_ref().and_then(|affinity| affinity.node_affinity.as_ref());
    let terms: Vec<_> =
        own.into_iter().chain([&attempt.profile.args.added_affinity]).flat_map(|it| &it.preferred).collect();
    if terms.is_empty() {
        return None;
    }
    let sum = |info: &&NodeInfo| {
        let liked = terms.iter().filter(|term| term.preference.matches(&node(info).meta().labels, &info.name));
        liked.map(|term| term.weight).sum()
    };
    Some(normalize(nodes.iter().map(sum).collect(), false))
}
