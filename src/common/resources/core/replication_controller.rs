//! ReplicationController: the predecessor of ReplicaSet.

use crate::apps::check_replica_status;
use crate::cells::{CONTAINERS, IMAGES, labels};
use crate::check::{Field, at};
use crate::podspec::{disabled, template, warnings};
use crate::{Column, ResourceDef, Rules, ScalePaths, Subresource, Version};
use skiff_object::field::FieldErrors;
use skiff_object::tree::{Tree, TreePath, json};

pub static DEF: ResourceDef = ResourceDef {
    short_names: &["rc"],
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
        Column::with("Selector", |o| labels(o.at("spec.selector")).into()).wide(),
    ],
    rules: &ReplicationController,
    ..ResourceDef::namespaced(
        "",
        "ReplicationController",
        "replicationcontrollers",
        "replicationcontroller",
        &[Version::on("v1", "io.k8s.api.core.v1.ReplicationController")],
    )
};

pub struct ReplicationController;

impl Rules for ReplicationController {
    fn default(&self, new: &mut Tree) {
        new.set_default("spec.replicas", 1);
        if !new.has("spec.template") {
            return;
        }
        template::default(new, "spec.template");
        let labels = at(new, "spec.template.metadata.labels").clone();
        if labels.is_object() {
            for path in ["spec.selector", "metadata.labels"] {
                if new.map(path).is_none_or(|map| map.is_empty()) {
                    new.set(path, labels.clone());
                }
            }
        }
    }

    fn prepare_create(&self, new: &mut Tree) {
        disabled::drop_of_template(new, &Tree::Null, "spec.template");
    }

    fn prepare_update(&self, new: &mut Tree, old: &Tree) {
        disabled::drop_of_template(new, old, "spec.template");
    }

    fn validate(&self, new: &Tree, _old: Option<&Tree>, errors: &mut FieldErrors) {
        let spec = Field::root(new).child("spec");
        spec.child("minReadySeconds").nonnegative(errors);
        let selector = spec.child("selector");
        selector.nonempty(errors, "");
        spec.child("replicas").nonnegative(errors);
        let pods = spec.child("template");
        if !pods.exists() {
            return pods.required(errors, "");
        }
        if !selector.is_empty() {
            let wanted = json!({"matchLabels": selector.value});
            template::check_selected(&pods, &Field::new(&wanted, &*selector.path), errors);
        }
        template::check(&pods, errors);
        template::check_long_running(&pods, "ReplicationController", errors);
    }

    fn validate_status(&self, new: &Tree, _old: &Tree, errors: &mut FieldErrors) {
        check_replica_status(&Field::root(new).child("status"), errors);
    }

    fn warnings(&self, new: &Tree, old: Option<&Tree>) -> Vec<String> {
        match old {
            None => warnings::of_workload(new, None, "spec.template"),
            // Upstream warns about the old template.
            Some(old) => warnings::of_template(old, Some(new), "spec.template"),
        }
    }

    fn has_generation(&self) -> bool {
        true
    }
}
