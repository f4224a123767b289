//! VolumeAttributesClass: attributes of volumes that can be changed later.

use super::{check_parameters, check_provisioner};
use crate::check::{Field, at};
use crate::{Column, ResourceDef, Rules, Version};
use skiff_object::field::FieldErrors;
use skiff_object::tree::Tree;

pub static DEF: ResourceDef = ResourceDef {
    short_names: &["vac"],
    columns: &[Column::NAME, Column::path("DriverName", "driverName"), Column::AGE],
    rules: &VolumeAttributesClass,
    ..ResourceDef::cluster(
        "storage.k8s.io",
        "VolumeAttributesClass",
        "volumeattributesclasses",
        "volumeattributesclass",
        &[
            Version::on("v1", "io.k8s.api.storage.v1.VolumeAttributesClass"),
            Version::off("v1beta1", "io.k8s.api.storage.v1beta1.VolumeAttributesClass"),
        ],
    )
};

pub struct VolumeAttributesClass;

impl Rules for VolumeAttributesClass {
    fn validate(&self, new: &Tree, old: Option<&Tree>, errors: &mut FieldErrors) {
        let root = Field::root(new);
        for field in ["driverName", "parameters"] {
            let place = root.child(field);
            if old.is_some_and(|old| at(old, field) != place.value) {
                place.forbidden(errors, format!("updates to {field} are forbidden."));
            }
        }
        check_provisioner(&root.child("driverName"), errors);
        check_parameters(&root.child("parameters"), false, errors);
    }
}
