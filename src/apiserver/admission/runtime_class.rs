//! RuntimeClass: copies the class's overhead and scheduling constraints to the pod.

use super::{Attributes, Plugin};
use skiff_object::tree::{Tree, TreePath};
use skiff_object::{Reason, Status};
use skiff_resources::names::path_segment;

const CLASSES: &str = "runtimeclasses.node.k8s.io";

pub struct RuntimeClass;

impl Plugin for RuntimeClass {
    fn admit(&self, on: &Attributes<'_>, pod: &mut Tree, _: &mut Vec<String>) -> Result<(), Status> {
        let Some(class) = class_of(on, pod)? else { return Ok(()) };
        if let Some(overhead) = class.at("overhead.podFixed") {
            if pod.has("spec.overhead") && pod.at("spec.overhead") != Some(overhead) {
                return Err(
                    on.forbidden(pod, "pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead")
                );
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
        for toleration in class.items("scheduling.tolerations") {
            if !pod.items("spec.tolerations").contains(toleration) {
                pod.push_at("spec.tolerations", toleration.clone());
            }
        }
        Ok(())
    }

    fn validate(&self, on: &Attributes<'_>, pod: Option<&Tree>, _: &mut Vec<String>) -> Result<(), Status> {
        let Some(pod) = pod.filter(|_| on.creates("pods")) else { return Ok(()) };
        let class = class_of(on, pod)?;
        let overhead = class.as_ref().and_then(|class| class.at("overhead.podFixed"));
        match (overhead, pod.at("spec.overhead").filter(|overhead| !overhead.is_null())) {
            (None, Some(_)) => {
                let why = "pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead";
                Err(on.forbidden(pod, why))
            }
            _ => Ok(()),
        }
    }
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
