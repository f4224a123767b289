//! ResourceClaimTemplate: a template from which each pod gets a ResourceClaim.

use super::{claim_checks, default_requests};
use crate::check::{Field, at};
use crate::claims::check_template_metadata;
use crate::{Column, ResourceDef, Rules, Version};
use skiff_object::field::FieldErrors;
use skiff_object::tree::Tree;

pub static DEF: ResourceDef = ResourceDef {
    columns: &[Column::NAME, Column::AGE],
    rules: &ResourceClaimTemplate,
    ..ResourceDef::namespaced(
        "resource.k8s.io",
        "ResourceClaimTemplate",
        "resourceclaimtemplates",
        "resourceclaimtemplate",
        &[
            Version::on("v1", "io.k8s.api.resource.v1.ResourceClaimTemplate"),
            Version::off("v1beta2", "io.k8s.api.resource.v1beta2.ResourceClaimTemplate"),
            Version::off("v1beta1", "io.k8s.api.resource.v1beta1.ResourceClaimTemplate"),
        ],
    )
};

pub struct ResourceClaimTemplate;

impl Rules for ResourceClaimTemplate {
    fn default(&self, new: &mut Tree) {
        default_requests(new, "spec.spec.devices.requests");
    }

    fn validate(&self, new: &Tree, old: Option<&Tree>, errors: &mut FieldErrors) {
        match old {
            Some(old) => {
                Field::root(new).child("spec").immutable_as("ResourceClaimTemplateSpec", errors, at(old, "spec"))
            }
            None => {
                check_template_metadata(&Field::root(new).child("spec.metadata"), errors);
                claim_checks::check(&Field::root(new).child("spec.spec.devices"), errors);
            }
        }
    }
}
