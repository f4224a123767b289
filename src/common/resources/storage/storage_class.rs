//! StorageClass: parameters for provisioning volumes.

use super::{check_parameters, check_provisioner};
use crate::cells::class_name;
use crate::check::{Field, immutable};
use crate::{Column, ResourceDef, Rules, Version};
use skiff_object::field::FieldErrors;
use skiff_object::names;
use skiff_object::tree::{Tree, TreePath};
use std::collections::{BTreeMap, BTreeSet};

/// The annotations that mark the default class.
const DEFAULT: &[&str] =
    &["storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"];

pub static DEF: ResourceDef = ResourceDef {
    short_names: &["sc"],
    columns: &[
        Column { format: "name", ..Column::with("Name", |o| class_name(o, DEFAULT)) },
        Column::path("Provisioner", "provisioner"),
        Column::path_or("ReclaimPolicy", "reclaimPolicy", "Delete"),
        Column::path_or("VolumeBindingMode", "volumeBindingMode", "Immediate"),
        Column::with("AllowVolumeExpansion", |o| o.flag("allowVolumeExpansion").unwrap_or(false).into()),
        Column::AGE,
    ],
    rules: &StorageClass,
    ..ResourceDef::cluster(
        "storage.k8s.io",
        "StorageClass",
        "storageclasses",
        "storageclass",
        &[Version::on("v1", "io.k8s.api.storage.v1.StorageClass")],
    )
};

pub struct StorageClass;

impl Rules for StorageClass {
    fn default(&self, new: &mut Tree) {
        new.set_default("reclaimPolicy", "Delete");
        new.set_default("volumeBindingMode", "Immediate");
    }

    fn validate(&self, new: &Tree, old: Option<&Tree>, errors: &mut FieldErrors) {
        let root = Field::root(new);
        let (policy, mode) = (root.child("reclaimPolicy"), root.child("volumeBindingMode"));
        check_provisioner(&root.child("provisioner"), errors);
        check_parameters(&root.child("parameters"), true, errors);
        if !policy.is_empty() && !matches!(policy.str(), "Delete" | "Retain") {
            policy.not_supported(errors, &["Delete", "Retain"]);
        }
        mode.among(errors, &["Immediate", "WaitForFirstConsumer"]);
        check_topologies(&root.child("allowedTopologies"), errors);
        if let Some(old) = old {
            for field in ["parameters", "provisioner", "reclaimPolicy", "volumeBindingMode"] {
                immutable(errors, new, old, field);
            }
        }
    }
}

fn check_topologies(topologies: &Field, errors: &mut FieldErrors) {
    // Upstream compares each term with as many empty ones as there are terms, and with those before it.
    let mut terms: Vec<BTreeMap<&str, BTreeSet<&str>>> = vec![BTreeMap::new(); topologies.len()];
    for term in topologies.items() {
        let mut keys = BTreeMap::new();
        for requirement in term.child("matchLabelExpressions").items() {
            let (key, values) = (requirement.child("key"), requirement.child("values"));
            values.nonempty(errors, "");
            let mut seen = BTreeSet::new();
            for value in values.items() {
                value.unique(errors, &mut seen);
            }
            key.format(errors, names::is_qualified_name(key.str()));
            if keys.insert(key.str(), seen).is_some() {
                errors.duplicate(&*key.path, key.str());
            }
        }
        for _ in terms.iter().filter(|other| **other == keys) {
            errors.duplicate(term.path_to("matchLabelExpressions"), "");
        }
        terms.push(keys);
    }
}
