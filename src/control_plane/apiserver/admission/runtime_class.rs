//! RuntimeClass: copies the class's overhead and scheduling constraints to the pod.

use super::Attributes;
use super::plugin::Plugin;
use skiff_object::names::path_segment;
use skiff_object::sums::amounts;
use skiff_object::tree::{Tree, TreePath};
use skiff_object::{Reason, Status};

const CLASSES: &str = "runtimeclasses.node.k8s.io";

pub struct RuntimeClass;

impl Plugin for RuntimeClass {
    fn admit(&self, on: &Attributes<'_>, pod: &mut Tree, _: &mut Vec<String>) -> Result<(), Status> {
        let Some(class) = class_of(on, pod)? else { return Ok(()) };
        if let Some(overhead) = class.at("overhead.podFixed") {
            if pod.map("spec.overhead").is_some_and(|given| !given.is_empty()) {
                check_overhead(on, pod, &class)?;
            }
            pod.set("spec.overhead", overhead.clone());
        }
        for (key, value) in class.map("scheduling.nodeSelector").into_iter().flatten() {
            let present = pod.at("spec.nodeSelector").and_then(|selector| selector.get(key));
            if let Some(other) = present.filter(|present| *present != value) {
                let why = format!(
                    "conflict: runtimeClass.scheduling.nodeSelector[{key}] = {}; pod.spec.nodeSelector[{key}] = {}",
                    value.as_str().unwrap_or_default(),
                    other.as_str().unwrap_or_default()
                );
                return Err(on.forbidden(pod, why));
            }
            pod["spec"]["nodeSelector"][key] = value.clone();
        }
        let tolerations = [pod.items("spec.tolerations"), class.items("scheduling.tolerations")].concat();
        if class.has("scheduling") && !tolerations.is_empty() {
            pod.set("spec.tolerations", without_redundant(&tolerations));
        }
        Ok(())
    }

    fn validate(&self, on: &Attributes<'_>, pod: Option<&Tree>, _: &mut Vec<String>) -> Result<(), Status> {
        let Some(pod) = pod.filter(|_| on.creates("pods")) else { return Ok(()) };
        let class = class_of(on, pod)?.filter(|class| class.has("overhead.podFixed"));
        match (class, pod.at("spec.overhead").filter(|overhead| !overhead.is_null())) {
            // A webhook may have changed it.
            (Some(class), _) => check_overhead(on, pod, &class),
            (None, Some(_)) => {
                let why = "pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead";
                Err(on.forbidden(pod, why))
            }
            (None, None) => Ok(()),
        }
    }
}

fn check_overhead(on: &Attributes<'_>, pod: &Tree, class: &Tree) -> Result<(), Status> {
    if amounts(pod, "spec.overhead") == amounts(class, "overhead.podFixed") {
        return Ok(());
    }
    Err(on.forbidden(pod, "pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead"))
}

/// Drops each toleration that another one includes. The first match decides how long a pod stays on a tainted node,
/// so a short default would otherwise hide the longer toleration of the class.
fn without_redundant(tolerations: &[Tree]) -> Vec<Tree> {
    let mut kept: Vec<Tree> = Vec::new();
    for toleration in tolerations {
        if !kept.iter().any(|wide| includes(wide, toleration)) {
            kept.retain(|narrow| !includes(toleration, narrow));
            kept.push(toleration.clone());
        }
    }
    kept
}

/// Whether `wide` tolerates every taint that `narrow` does, for at least as long.
fn includes(wide: &Tree, narrow: &Tree) -> bool {
    let is_same = |field: &str| wide.text(field) == narrow.text(field);
    let seconds = |toleration: &Tree| toleration.int("tolerationSeconds").unwrap_or(i64::MAX);
    let covers_taint = match wide.text("operator") {
        "Exists" => wide.text("key").is_empty() || is_same("key"),
        "" | "Equal" => narrow.text("operator") == "Equal" && is_same("key") && is_same("value"),
        _ => false,
    };
    let covers_effect = wide.text("effect").is_empty() || is_same("effect");
    wide == narrow || (covers_taint && covers_effect && seconds(wide) >= seconds(narrow))
}

/// The class that a new pod names.
fn class_of(on: &Attributes<'_>, pod: &Tree) -> Result<Option<Tree>, Status> {
    let Some(name) = pod.at("spec.runtimeClassName").and_then(Tree::as_str).filter(|_| on.creates("pods")) else {
        return Ok(None);
    };
    // Upstream looks the class up with an API client, which rejects such names.
    let errors = path_segment(name, false);
    if name.is_empty() {
        return Err(Status::new(Reason::Unknown, "resource name may not be empty"));
    } else if !errors.is_empty() {
        let why = format!("invalid resource name {name:?}: [{}]", errors.join(" "));
        return Err(Status::new(Reason::Unknown, why));
    }
    match on.get(CLASSES, "", name) {
        Some(class) => Ok(Some(class.tree())),
        None => Err(on.forbidden(pod, format!("pod rejected: RuntimeClass {name:?} not found"))),
    }
}
