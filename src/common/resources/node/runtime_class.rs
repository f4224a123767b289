//! RuntimeClass: which container runtime runs a pod.

use crate::check::{Field, immutable};
use crate::internal_types;
use crate::podspec::affinity::check_tolerations;
use crate::{Column, ResourceDef, Rules, Version};
use crate::{labels, quantities};
use skiff_object::field::FieldErrors;
use skiff_object::names;
use skiff_object::tree::{Tree, TreePath};

pub static DEF: ResourceDef = ResourceDef {
    columns: &[Column::NAME, Column::path("Handler", "handler"), Column::AGE],
    rules: &RuntimeClass,
    ..ResourceDef::cluster(
        "node.k8s.io",
        "RuntimeClass",
        "runtimeclasses",
        "runtimeclass",
        &[Version::on("v1", "io.k8s.api.node.v1.RuntimeClass")],
    )
};

pub struct RuntimeClass;

impl Rules for RuntimeClass {
    fn validate(&self, new: &Tree, old: Option<&Tree>, errors: &mut FieldErrors) {
        if let Some(old) = old {
            return immutable(errors, new, old, "handler");
        }
        let root = Field::root(new);
        root.child("handler").required_format(errors, names::is_dns1123_label);
        for (name, amount) in root.child("overhead.podFixed").entries() {
            let amount = Field::new(amount.value, format!("overhead.limits[{name}]"));
            quantities::check_container_name(name, &amount.path, errors);
            quantities::check_amount(name, &amount, errors);
        }
        labels::check_labels(&root.child("scheduling.nodeSelector"), errors);
        check_all_tolerations(&root.child("scheduling.tolerations"), errors);
    }

    fn create_on_update(&self) -> bool {
        true
    }

    fn unconditional_update(&self) -> bool {
        false
    }
}

fn check_all_tolerations(tolerations: &Field, errors: &mut FieldErrors) {
    check_tolerations(tolerations, errors);
    let key = |toleration: &Field| {
        ["key", "operator", "value", "effect"].map(|field| toleration.value.text(field).to_owned())
    };
    let mut seen: Vec<[String; 4]> = Vec::new();
    for toleration in tolerations.items() {
        if seen.contains(&key(&toleration)) {
            errors.duplicate_shown(&*toleration.path, &internal_types::compact("Toleration", toleration.value), "");
        }
        seen.push(key(&toleration));
    }
}
