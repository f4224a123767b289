//! CSIStorageCapacity: available capacity of a storage class in a topology segment.

use crate::check::{Field, at, immutable};
use crate::{ResourceDef, Rules, Version};
use crate::{labels, node_labels, quantities};
use skiff_object::field::FieldErrors;
use skiff_object::names;
use skiff_object::tree::Tree;

pub static DEF: ResourceDef = ResourceDef {
    rules: &CSIStorageCapacity,
    ..ResourceDef::namespaced(
        "storage.k8s.io",
        "CSIStorageCapacity",
        "csistoragecapacities",
        "csistoragecapacity",
        &[Version::on("v1", "io.k8s.api.storage.v1.CSIStorageCapacity")],
    )
};

pub struct CSIStorageCapacity;

impl Rules for CSIStorageCapacity {
    fn validate(&self, new: &Tree, old: Option<&Tree>, errors: &mut FieldErrors) {
        let root = Field::root(new);
        labels::check_selector(&root.child("nodeTopology"), errors);
        let class = root.child("storageClassName");
        class.format(errors, names::is_dns1123_subdomain(class.str()));
        if root.child("capacity").exists() {
            quantities::check_not_negative(&root.child("capacity"), errors);
        }
        if let Some(old) = old {
            root.child("nodeTopology").immutable_as("?selector", errors, at(old, "nodeTopology"));
            immutable(errors, new, old, "storageClassName");
        }
    }

    fn warnings(&self, new: &Tree, _old: Option<&Tree>) -> Vec<String> {
        let mut warnings = Vec::new();
        node_labels::warn_of_selector(&Field::root(new).child("nodeTopology"), &mut warnings);
        warnings
    }

    fn unconditional_update(&self) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::json;

    #[test]
    fn a_deprecated_label_in_the_topology_is_warned_of() {
        let capacity = json!({"nodeTopology": {"matchLabels": {"app.kubernetes.io/created-by": "a", "rack": "b"}}});
        assert_eq!(
            CSIStorageCapacity.warnings(&capacity, None),
            ["nodeTopology.matchLabels.app.kubernetes.io/created-by: deprecated since v1.9"]
        );
    }
}
