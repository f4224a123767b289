//! DeviceTaintRule: taints devices that match.

use super::resource_slice::default_time_added;
use crate::cells::age;
use crate::{Column, ResourceDef, Rules, Subresource, Version};
use skiff_object::time::Timestamp;
use skiff_object::tree::{Tree, TreePath};

pub static DEF: ResourceDef = ResourceDef {
    subresources: &[Subresource::Status],
    columns: &[
        Column::NAME,
        Column::path("Key", "spec.taint.key"),
        Column::path("Value", "spec.taint.value"),
        Column::path("Effect", "spec.taint.effect"),
        Column::with_now("TimeAdded", added),
        Column::AGE,
    ],
    rules: &DeviceTaintRule,
    ..ResourceDef::cluster(
        "resource.k8s.io",
        "DeviceTaintRule",
        "devicetaintrules",
        "devicetaintrule",
        &[
            Version::off("v1beta2", "io.k8s.api.resource.v1beta2.DeviceTaintRule"),
            Version::off("v1alpha3", "io.k8s.api.resource.v1alpha3.DeviceTaintRule"),
        ],
    )
};

struct DeviceTaintRule;

impl Rules for DeviceTaintRule {
    fn default_times(&self, new: &mut Tree, old: &Tree, now: Timestamp) {
        let Some(taint) = new.at_mut("spec.taint") else { return };
        let before = &old["spec"]["taint"];
        // An edit of the effect sends the old time back.
        if taint["effect"] != before["effect"] && taint["timeAdded"] == before["timeAdded"] {
            taint.unset("timeAdded");
        }
        default_time_added(taint, std::slice::from_ref(before), now);
    }
}

fn added(object: &Tree, now: Timestamp) -> Tree {
    if object.has("spec.taint.timeAdded") { age(object, "spec.taint.timeAdded", now).into() } else { "".into() }
}
