//! ReplicaSet: maintains a number of replicas of a pod.

use crate::cells::{CONTAINERS, IMAGES, SELECTOR};
use crate::check::{Field, at};
use crate::podspec::{disabled, template, warnings};
use crate::{Column, ResourceDef, Rules, ScalePaths, Subresource, Version};
use skiff_object::field::FieldErrors;
use skiff_object::tree::{Tree, TreePath};

pub static DEF: ResourceDef = ResourceDef {
    short_names: &["rs"],
    categories: &["all"],
    subresources: &[Subresource::Scale(ScalePaths::WORKLOAD), Subresource::Status],
    selectable: &["status.replicas"],
    columns: &[
        Column::NAME,
        Column::number("Desired", "spec.replicas"),
        Column::number("Current", "status.replicas"),
        Column::number("Ready", "status.readyReplicas"),
        Column::AGE,
        CONTAINERS,
        IMAGES,
        SELECTOR,
    ],
    rules: &ReplicaSet,
    ..ResourceDef::namespaced(
        "apps",
        "ReplicaSet",
        "replicasets",
        "replicaset",
        &[Version::on("v1", "io.k8s.api.apps.v1.ReplicaSet")],
    )
};

pub struct ReplicaSet;

impl Rules for ReplicaSet {
    fn row_fields(&self) -> Option<&'static [&'static str]> {
        Some(crate::cells::WORKLOAD_FIELDS)
    }

    fn default(&self, new: &mut Tree) {
        template::default(new, "spec.template");
        new.set_default("spec.replicas", 1);
    }

    fn prepare_create(&self, new: &mut Tree) {
        disabled::drop_of_template(new, &Tree::Null, "spec.template");
    }

    fn prepare_update(&self, new: &mut Tree, old: &Tree) {
        disabled::drop_of_template(new, old, "spec.template");
    }

    fn validate(&self, new: &Tree, old: Option<&Tree>, errors: &mut FieldErrors) {
        let spec = Field::root(new).child("spec");
        spec.child("replicas").nonnegative(errors);
        spec.child("minReadySeconds").nonnegative(errors);
        super::check_replicas(&spec, "deployment", errors);
        if let Some(old) = old {
            Field::root(new).child("spec.selector").immutable_as("?selector", errors, at(old, "spec.selector"));
        }
    }

    fn validate_status(&self, new: &Tree, _old: &Tree, errors: &mut FieldErrors) {
        super::check_replica_status(&Field::root(new).child("status"), errors);
    }

    fn warnings(&self, new: &Tree, old: Option<&Tree>) -> Vec<String> {
        warnings::of_workload(new, old, "spec.template")
    }

    fn has_generation(&self) -> bool {
        true
    }
}
