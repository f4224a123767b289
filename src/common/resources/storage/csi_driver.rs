//! CSIDriver: capabilities of a storage driver.

use crate::check::{Field, at, immutable};
use crate::{Column, ResourceDef, Rules, Version};
use skiff_object::field::FieldErrors;
use skiff_object::tree::{Tree, TreePath, json};
use std::collections::BTreeSet;

pub static DEF: ResourceDef = ResourceDef {
    columns: &[
        Column::NAME,
        Column::with("AttachRequired", |o| o.flag("spec.attachRequired").unwrap_or(true).into()).of("boolean"),
        Column::with("PodInfoOnMount", |o| o.flag("spec.podInfoOnMount").unwrap_or(false).into()).of("boolean"),
        Column::with("StorageCapacity", |o| o.flag("spec.storageCapacity").unwrap_or(false).into()).of("boolean"),
        Column::with("TokenRequests", audiences),
        Column::with("RequiresRepublish", |o| o.flag("spec.requiresRepublish").unwrap_or(false).into()).of("boolean"),
        Column::with("Modes", modes),
        Column::AGE,
    ],
    rules: &CSIDriver,
    ..ResourceDef::cluster(
        "storage.k8s.io",
        "CSIDriver",
        "csidrivers",
        "csidriver",
        &[Version::on("v1", "io.k8s.api.storage.v1.CSIDriver")],
    )
};

fn audiences(object: &Tree) -> Tree {
    let requests = object.items("spec.tokenRequests");
    if requests.is_empty() && !object.has("spec.tokenRequests") {
        return "<unset>".into();
    }
    requests.iter().map(|request| request.text("audience")).collect::<Vec<_>>().join(",").into()
}

fn modes(object: &Tree) -> Tree {
    let modes: Vec<&str> = object.items("spec.volumeLifecycleModes").iter().filter_map(Tree::as_str).collect();
    if modes.is_empty() { "<none>".into() } else { modes.join(",").into() }
}

const PREVENT: &str = "spec.preventPodSchedulingIfMissing";

pub(crate) struct CSIDriver;

impl Rules for CSIDriver {
    fn default(&self, new: &mut Tree) {
        for (field, value) in [
            ("attachRequired", true),
            ("podInfoOnMount", false),
            ("storageCapacity", false),
            ("requiresRepublish", false),
            ("seLinuxMount", false),
        ] {
            new.set_default(&format!("spec.{field}"), value);
        }
        new.set_default("spec.fsGroupPolicy", "ReadWriteOnceWithFSType");
        if new.items("spec.volumeLifecycleModes").is_empty() {
            new.set("spec.volumeLifecycleModes", json!(["Persistent"]));
        }
    }

    fn prepare_create(&self, new: &mut Tree) {
        new.unset(PREVENT); // feature gate is off by default
    }

    fn prepare_update(&self, new: &mut Tree, old: &Tree) {
        if !old.has(PREVENT) {
            new.unset(PREVENT);
        }
        // The generation is only set by the first change.
        if at(new, "spec") != at(old, "spec") {
            new.set("metadata.generation", old.int("metadata.generation").unwrap_or(0) + 1);
        }
    }

    fn validate(&self, new: &Tree, old: Option<&Tree>, errors: &mut FieldErrors) {
        check_spec(&Field::root(new).child("spec"), errors);
        if let Some(old) = old {
            // Upstream misspells the first field's name.
            let attach = Field::new(at(new, "spec.attachRequired"), "spec.attachedRequired");
            attach.immutable(errors, at(old, "spec.attachRequired"));
            immutable(errors, new, old, "spec.volumeLifecycleModes");
        }
    }

    fn warnings(&self, new: &Tree, old: Option<&Tree>) -> Vec<String> {
        const REQUESTS: &str = "spec.tokenRequests";
        let is_new = old.is_none_or(|old| at(old, REQUESTS) != at(new, REQUESTS));
        let unset = !new.items(REQUESTS).is_empty() && !new.has("spec.serviceAccountTokenInSecrets");
        let warning = "spec.serviceAccountTokenInSecrets is unset; if supported by this CSI driver, set to true to \
                       prevent possible logging of tokens in volume attributes";
        if unset && is_new { vec![warning.into()] } else { Vec::new() }
    }

    fn unconditional_update(&self) -> bool {
        false
    }
}

fn check_spec(spec: &Field, errors: &mut FieldErrors) {
    const POLICIES: &[&str] = &["File", "None", "ReadWriteOnceWithFSType"];
    spec.child("fsGroupPolicy").optional_one_of(errors, POLICIES);
    let mut seen = BTreeSet::new();
    for request in spec.child("tokenRequests").items() {
        let (audience, expiration) = (request.child("audience"), request.child("expirationSeconds"));
        if !seen.insert(audience.str()) {
            errors.duplicate(&*audience.path, audience.str());
            continue;
        }
        let Some(seconds) = expiration.int() else { continue };
        if seconds < 600 {
            expiration.invalid(errors, "may not specify a duration less than 10 minutes");
        }
        if seconds > 1 << 32 {
            expiration.invalid(errors, "may not specify a duration larger than 2^32 seconds");
        }
    }
    let modes = spec.child("volumeLifecycleModes");
    for mode in modes.items().filter(|mode| !matches!(mode.str(), "Persistent" | "Ephemeral")) {
        errors.not_supported(&*modes.path, mode.str(), &["Persistent", "Ephemeral"]);
    }
    let period = spec.child("nodeAllocatableUpdatePeriodSeconds");
    period.at_least(errors, 10, "must be greater than or equal to 10 seconds");
    let in_secrets = spec.child("serviceAccountTokenInSecrets");
    if in_secrets.exists() && spec.child("tokenRequests").is_empty() {
        in_secrets.invalid(errors, "serviceAccountTokenInSecrets is set but no tokenRequests are specified");
    }
}
