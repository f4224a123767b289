//! CRD status conditions.

use skiff_object::Timestamp;
use skiff_object::tree::{Tree, TreePath, json};
use skiff_resources::apiextensions::approval_condition;

use super::names::{UsedNames, accept};

pub const FINALIZER: &str = "customresourcecleanup.apiextensions.k8s.io";
/// Whether a CRD in a Kubernetes-owned group has the API approval annotation.
const APPROVED: &str = "KubernetesAPIApprovalPolicyConformant";

/// Whether the condition `kind` is `True`.
pub fn is_true(definition: &Tree, kind: &str) -> bool {
    definition.items("status.conditions").iter().any(|c| c.text("type") == kind && c.text("status") == "True")
}

pub fn has_finalizer(definition: &Tree) -> bool {
    definition.items("metadata.finalizers").iter().any(|finalizer| finalizer == FINALIZER)
}

/// Marks a CRD as terminating. Its objects are deleted before it.
pub fn begin_deletion(definition: &mut Tree, now: Timestamp) {
    definition.set("metadata.deletionTimestamp", now);
    if !has_finalizer(definition) {
        definition.push_at("metadata.finalizers", FINALIZER.into());
    }
    let message = "CustomResourceDefinition marked for deletion; CustomResource deletion will begin soon";
    set_condition(definition, "Terminating", true, "InstanceDeletionPending", message, now);
}

/// Sets the accepted names and the resulting conditions. `used` has the names in use in the CRD's group.
pub fn settle_names(definition: &mut Tree, used: &UsedNames, now: Timestamp) {
    // Definitions that were established without this condition stay as they are: an upgrade changes no object.
    let says_so = definition.items("status.conditions").iter().any(|condition| condition.text("type") == APPROVED);
    if (says_so || !is_true(definition, "Established"))
        && let Some((status, reason, message)) = approval_condition(definition)
    {
        set_condition(definition, APPROVED, status, reason, &message, now);
    }
    let accepted = accept(definition, used);
    if definition.at("status.acceptedNames") != Some(&accepted.names) {
        definition.set("status.acceptedNames", accepted.names);
    }
    match accepted.conflict {
        Some((reason, message)) => {
            set_condition(definition, "NamesAccepted", false, reason, &message, now);
            if !is_true(definition, "Established") {
                set_condition(definition, "Established", false, "NotAccepted", "not all names are accepted", now);
            }
        }
        None => {
            set_condition(definition, "NamesAccepted", true, "NoConflicts", "no conflicts found", now);
            let message = "the initial names have been accepted";
            set_condition(definition, "Established", true, "InitialNamesAccepted", message, now);
        }
    }
}

/// Sets a condition; its time changes only with its status.
pub fn set_condition(definition: &mut Tree, kind: &str, status: bool, reason: &str, message: &str, now: Timestamp) {
    let status = if status { "True" } else { "False" };
    let mut conditions = definition.items("status.conditions").to_vec();
    let known = conditions.iter_mut().find(|condition| condition.text("type") == kind);
    let fresh = json!({
        "type": kind, "status": status, "lastTransitionTime": Tree::from(now), "reason": reason, "message": message,
    });
    match known {
        Some(condition) if condition.text("status") == status => {
            condition.set("reason", reason);
            condition.set("message", message);
        }
        Some(condition) => *condition = fresh,
        None => conditions.push(fresh),
    }
    definition.set("status.conditions", conditions);
}
