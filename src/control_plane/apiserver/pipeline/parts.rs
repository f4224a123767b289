//! The separately written parts of an object: which fields a write preserves, and which it does not take ownership of.

use super::metadata;
use super::resolved_request::ResolvedRequest;
use skiff_object::Timestamp;
use skiff_object::patch::apply::Set;
use skiff_object::tree::{Tree, TreePath};

/// Which part of the object a write may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// Everything but status.
    Main,
    Status,
    /// What a special subresource (`resize`, `approval`, …) may change.
    Special(&'static str),
}

/// Resources whose status is written without touching their metadata.
const KEEPING_METADATA: &[&str] = &[
    "apiservices.apiregistration.k8s.io",
    "devicetaintrules.resource.k8s.io",
    "flowschemas.flowcontrol.apiserver.k8s.io",
    "podcertificaterequests.certificates.k8s.io",
    "podgroups.scheduling.k8s.io",
    "prioritylevelconfigurations.flowcontrol.apiserver.k8s.io",
    "resourceclaims.resource.k8s.io",
    "resourcepoolstatusrequests.resource.k8s.io",
    "servicecidrs.networking.k8s.io",
    "storageversionmigrations.storagemigration.k8s.io",
    "storageversions.internal.apiserver.k8s.io",
    "validatingadmissionpolicies.admissionregistration.k8s.io",
    "volumeattachments.storage.k8s.io",
];
/// The only one of these whose applied metadata is still tracked in managed fields.
const COUNTING_METADATA: &str = "podcertificaterequests.certificates.k8s.io";
const KEPT_METADATA: &[&str] = &["deletionTimestamp", "labels", "annotations", "finalizers", "ownerReferences"];
const REQUESTS: &str = "certificatesigningrequests.certificates.k8s.io";

/// Restores the fields that a write of `part` may not change.
pub fn keep_others(resolved: &ResolvedRequest, part: Part, new: &mut Tree, old: &Tree, now: Timestamp) {
    let rules = &resolved.resource.rules;
    match part {
        Part::Main => {
            if resolved.version().has_status() {
                restore(new, old, "status");
            }
            rules.prepare_update(new, old);
            rules.default_times(new, old, now);
        }
        Part::Status => {
            let names: Vec<String> = [&*new, old]
                .iter()
                .filter_map(|tree| tree.as_object())
                .flat_map(|map| map.keys().map(ToString::to_string))
                .collect();
            for name in names.iter().filter(|name| !matches!(name.as_str(), "metadata" | "status")) {
                restore(new, old, name);
            }
            keep_metadata(resolved, new, old);
            if resolved.resource.name.as_str() == "persistentvolumes" {
                note_phase(new, old, now);
            }
            rules.prepare_status(new, old);
        }
        Part::Special(name) => {
            rules.prepare_subresource(name, new, old);
            // Otherwise these would change labels and owners unseen by the webhooks and policies for pods.
            if matches!(name, "ephemeralcontainers" | "resize") {
                KEPT_METADATA.iter().for_each(|field| metadata::copy(new, old, field));
            }
        }
    }
}

/// Restores the metadata that a status update may not change.
fn keep_metadata(resolved: &ResolvedRequest, new: &mut Tree, old: &Tree) {
    let kept: &[&str] = match resolved.resource.name.as_str() {
        _ if resolved.resource.is_custom => {
            // Restore everything except these fields.
            let own = ["managedFields", "resourceVersion"]
                .map(|field| (field, new.at(&format!("metadata.{field}")).cloned()));
            restore(new, old, "metadata");
            for (field, value) in own {
                let path = format!("metadata.{field}");
                match value {
                    Some(value) => drop(new.set(&path, value)),
                    None => drop(new.unset(&path)),
                }
            }
            return;
        }
        "pods" => &["deletionTimestamp", "ownerReferences"],
        "deployments.apps" => &["labels"],
        name if KEEPING_METADATA.contains(&name) => KEPT_METADATA,
        _ => return,
    };
    kept.iter().for_each(|field| metadata::copy(new, old, field));
}

/// Sets a volume's `lastPhaseTransitionTime`.
fn note_phase(new: &mut Tree, old: &Tree, now: Timestamp) {
    const SINCE: &str = "status.lastPhaseTransitionTime";
    match (new.text("status.phase") == old.text("status.phase"), new.at(SINCE), old.at(SINCE)) {
        (true, None, Some(since)) => drop(new.set(SINCE, since.clone())),
        (false, given, before) if given.is_none() || given == before => drop(new.set(SINCE, now)),
        _ => (),
    }
}

fn restore(new: &mut Tree, old: &Tree, field: &str) {
    match (old.get(field), new.as_object_mut()) {
        (Some(value), Some(map)) => {
            map.insert(field.to_owned().into(), value.clone());
        }
        (None, Some(map)) => {
            map.remove(field);
        }
        (_, None) => (),
    }
}

/// The fields that a write of this part ignores.
pub fn reset_fields(resolved: &ResolvedRequest, part: Part) -> Set {
    let name = resolved.resource.name.as_str();
    match part {
        Part::Main if name == REQUESTS => Set::of(&["spec", "status"]),
        Part::Status if name == REQUESTS => Set::of(&["spec", "status.conditions"]),
        Part::Special("approval") => Set::of(&["spec", "status.certificate"]),
        Part::Status => match name {
            "pods" => Set::of(&["spec", "metadata.deletionTimestamp", "metadata.ownerReferences"]),
            "deployments.apps" => Set::of(&["spec", "metadata.labels"]),
            COUNTING_METADATA => Set::of(&["spec"]),
            _ if resolved.resource.is_custom || KEEPING_METADATA.contains(&name) => Set::of(&["spec", "metadata"]),
            _ => Set::of(&["spec"]),
        },
        _ if resolved.version().has_status() => Set::of(&["status"]),
        _ => Set::default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::json;

    #[test]
    fn a_phase_change_sets_the_last_transition_time() {
        let volume = |phase: &str, since: Tree| json!({"status": {"phase": phase, "lastPhaseTransitionTime": since}});
        let (old, now) = (volume("Pending", "then".into()), Timestamp::from_secs(0));
        let since = |mut new: Tree| {
            note_phase(&mut new, &old, now);
            new.text("status.lastPhaseTransitionTime").to_owned()
        };
        assert_eq!(since(json!({"status": {"phase": "Pending"}})), "then");
        assert_eq!(since(volume("Bound", "then".into())), "1970-01-01T00:00:00Z");
        assert_eq!(since(volume("Bound", "given".into())), "given");
    }
}
