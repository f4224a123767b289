//! DeviceClass: selects and configures devices for claims.

use super::claim_checks;
use crate::check::Field;
use crate::quantities;
use crate::{Column, ResourceDef, Rules, Version};
use skiff_object::field::FieldErrors;
use skiff_object::tree::Tree;

pub static DEF: ResourceDef = ResourceDef {
    columns: &[Column::NAME, Column::AGE],
    rules: &DeviceClass,
    ..ResourceDef::cluster(
        "resource.k8s.io",
        "DeviceClass",
        "deviceclasses",
        "deviceclass",
        &[
            Version::on("v1", "io.k8s.api.resource.v1.DeviceClass"),
            Version::off("v1beta2", "io.k8s.api.resource.v1beta2.DeviceClass"),
            Version::off("v1beta1", "io.k8s.api.resource.v1beta1.DeviceClass"),
        ],
    )
};

pub struct DeviceClass;

impl Rules for DeviceClass {
    fn has_generation(&self) -> bool {
        true
    }

    fn validate(&self, new: &Tree, _old: Option<&Tree>, errors: &mut FieldErrors) {
        let spec = Field::root(new).child("spec");
        claim_checks::check_selectors(&spec.child("selectors"), errors);
        claim_checks::check_configurations(&spec.child("config"), errors);
        let name = spec.child("extendedResourceName");
        if name.exists() && !quantities::is_extended(name.str()) {
            name.invalid(errors, "must be a valid extended resource name");
        }
    }
}
