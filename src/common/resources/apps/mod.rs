//! Resources of apps.

pub mod controller_revision;
pub mod daemon_set;
pub mod deployment;
pub mod replica_set;
pub mod stateful_set;

use crate::check::Field;
use crate::labels::is_empty_selector;
use crate::numbers;
use crate::podspec::template;
use skiff_object::field::FieldErrors;
use skiff_object::tree::{Tree, TreePath};

/// The Ready column: ready and desired replicas.
fn ready(object: &Tree) -> Tree {
    let number = |path| object.int(path).unwrap_or(0);
    format!("{}/{}", number("status.readyReplicas"), number("spec.replicas")).into()
}

/// Validates the selector and the pod template of a workload with long-running pods.
fn check_replicas(spec: &Field, owner: &str, errors: &mut FieldErrors) {
    let (selector, pods) = (spec.child("selector"), spec.child("template"));
    if !template::check_selector(&selector, owner, errors) {
        return selector.invalid_as("selector", errors, "invalid label selector");
    }
    if !selector.exists() || !is_empty_selector(selector.value) {
        template::check_selected(&pods, &selector, errors);
    }
    template::check(&pods, errors);
    template::check_long_running(&pods, "ReplicaSet", errors);
}

/// Validates the status of a ReplicaSet or ReplicationController.
pub fn check_replica_status(status: &Field, errors: &mut FieldErrors) {
    const COUNTS: &[&str] = &[
        "replicas",
        "fullyLabeledReplicas",
        "readyReplicas",
        "availableReplicas",
        "observedGeneration",
        "terminatingReplicas",
    ];
    numbers::check_counts(status, COUNTS, errors);
    for part in ["fullyLabeledReplicas", "readyReplicas", "availableReplicas"] {
        numbers::check_part(status, part, "replicas", "status.replicas", errors);
    }
    numbers::check_part(status, "availableReplicas", "readyReplicas", "readyReplicas", errors);
}
