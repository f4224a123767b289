//! ResourceSlice: devices that a driver publishes, usually those of one node.

use super::slice_checks::{self, LISTS};
use crate::check::{Field, immutable};
use crate::{Column, ResourceDef, Rules, Version};
use skiff_object::field::FieldErrors;
use skiff_object::time::Timestamp;
use skiff_object::tree::{Tree, TreePath};

pub static DEF: ResourceDef = ResourceDef {
    selectable: &["spec.nodeName", "spec.driver"],
    columns: &[
        Column::NAME,
        Column::path("Node", "spec.nodeName"),
        Column::path("Driver", "spec.driver"),
        Column::path("Pool", "spec.pool.name"),
        Column::AGE,
    ],
    rules: &ResourceSlice,
    ..ResourceDef::cluster(
        "resource.k8s.io",
        "ResourceSlice",
        "resourceslices",
        "resourceslice",
        &[
            Version::on("v1", "io.k8s.api.resource.v1.ResourceSlice"),
            Version::off("v1beta2", "io.k8s.api.resource.v1beta2.ResourceSlice"),
            Version::off("v1beta1", "io.k8s.api.resource.v1beta1.ResourceSlice"),
        ],
    )
};

const MAPPINGS: &str = "nodeAllocatableResourceMappings";

pub struct ResourceSlice;

impl Rules for ResourceSlice {
    fn prepare_create(&self, new: &mut Tree) {
        drop_unserved(new, &Tree::Null);
    }

    fn prepare_update(&self, new: &mut Tree, old: &Tree) {
        drop_unserved(new, old);
    }

    fn default_times(&self, new: &mut Tree, old: &Tree, now: Timestamp) {
        for device in new.at_mut("spec.devices").and_then(Tree::as_array_mut).into_iter().flatten() {
            let before = old.items("spec.devices").iter().find(|before| before["name"] == device["name"]);
            let known = before.map_or(&[][..], |before| before.items("taints"));
            for taint in device.at_mut("taints").and_then(Tree::as_array_mut).into_iter().flatten() {
                default_time_added(taint, known, now);
            }
        }
    }

    fn has_generation(&self) -> bool {
        true
    }

    fn validate(&self, new: &Tree, old: Option<&Tree>, errors: &mut FieldErrors) {
        let spec = Field::root(new).child("spec");
        slice_checks::check(&spec, errors);
        if let Some(old) = old {
            for path in ["spec.pool.name", "spec.driver", "spec.nodeName"] {
                immutable(errors, new, old, path);
            }
        }
        slice_checks::check_contents(&spec, errors);
    }
}

/// Tolerations count from this time. A taint that is written again without it keeps the one that it had.
pub(super) fn default_time_added(taint: &mut Tree, known: &[Tree], now: Timestamp) {
    let same = known.iter().find(|known| known["key"] == taint["key"] && known["effect"] == taint["effect"]);
    let added = same.and_then(|same| same.at("timeAdded")).cloned();
    taint.set_default("timeAdded", added.unwrap_or_else(|| now.into()));
}

/// Drops fields whose feature gate is off by default unless the old object has them: node allocatable
/// resource mappings, and attributes with lists of values.
fn drop_unserved(new: &mut Tree, old: &Tree) {
    let lists = |device: &Tree| {
        let attributes = device.map("attributes").into_iter().flatten();
        attributes.into_iter().any(|(_, attribute)| LISTS.iter().any(|list| !attribute.items(list).is_empty()))
    };
    let before = old.items("spec.devices");
    let keeps_mappings = before.iter().any(|device| device.map(MAPPINGS).is_some_and(|map| !map.is_empty()));
    let keeps_lists = before.iter().any(lists);
    for device in new.at_mut("spec.devices").and_then(Tree::as_array_mut).into_iter().flatten() {
        if !keeps_mappings {
            device.unset(MAPPINGS);
        }
        let attributes = device.at_mut("attributes").and_then(Tree::as_object_mut).filter(|_| !keeps_lists);
        for (_, attribute) in attributes.into_iter().flat_map(|map| map.iter_mut()) {
            LISTS.iter().for_each(|list| drop(attribute.unset(list)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::json;

    #[test]
    fn a_taint_has_the_time_since_which_it_has_its_effect() {
        let write = |effect: &str, old: &Tree, secs: i64| {
            let mut new = json!({"spec": {"devices": [{"name": "a", "taints": [{"key": "k", "effect": effect}]}]}});
            ResourceSlice.default_times(&mut new, old, Timestamp::from_secs(secs));
            new
        };
        let added = |slice: &Tree| slice["spec"]["devices"][0]["taints"][0]["timeAdded"].clone();

        let first = write("NoSchedule", &Tree::Null, 1);
        assert_eq!(added(&first), "1970-01-01T00:00:01Z");
        assert_eq!(write("NoSchedule", &first, 2), first);
        assert_eq!(added(&write("NoExecute", &first, 3)), "1970-01-01T00:00:03Z");
    }

    #[test]
    fn disabled_fields_are_dropped_unless_already_in_use() {
        let device = json!({
            "name": "a", "attributes": {"x": {"ints": [1]}}, "nodeAllocatableResourceMappings": {"cpu": {"capacityKey": "c"}},
        });
        let slice = json!({"spec": {"devices": [device]}});
        let mut new = slice.clone();
        ResourceSlice.prepare_create(&mut new);
        assert_eq!(new["spec"]["devices"], json!([{"name": "a", "attributes": {"x": {}}}]));
        let mut same = slice.clone();
        ResourceSlice.prepare_update(&mut same, &slice);
        assert_eq!(same, slice);
    }
}
