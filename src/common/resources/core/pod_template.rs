//! PodTemplate: a pod template as an object of its own.

use crate::cells::{container_list, labels};
use crate::check::Field;
use crate::podspec::{disabled, template, warnings};
use crate::{Column, ResourceDef, Rules, Version};
use skiff_object::field::FieldErrors;
use skiff_object::tree::{Tree, TreePath};

pub static DEF: ResourceDef = ResourceDef {
    columns: &[
        Column::NAME,
        Column::with("Containers", |o| container_list(o, "template.spec.containers", "name")),
        Column::with("Images", |o| container_list(o, "template.spec.containers", "image")),
        Column::with("Pod Labels", |o| labels(o.at("template.metadata.labels")).into()),
    ],
    rules: &PodTemplate,
    ..ResourceDef::namespaced(
        "",
        "PodTemplate",
        "podtemplates",
        "podtemplate",
        &[Version::on("v1", "io.k8s.api.core.v1.PodTemplate")],
    )
};

pub struct PodTemplate;

impl Rules for PodTemplate {
    fn default(&self, new: &mut Tree) {
        template::default(new, "template");
    }

    fn validate(&self, new: &Tree, _old: Option<&Tree>, errors: &mut FieldErrors) {
        template::check(&Field::root(new).child("template"), errors);
    }

    fn prepare_create(&self, new: &mut Tree) {
        disabled::drop_of_template(new, &Tree::Null, "template");
    }

    fn prepare_update(&self, new: &mut Tree, old: &Tree) {
        disabled::drop_of_template(new, old, "template");
    }

    fn warnings(&self, new: &Tree, old: Option<&Tree>) -> Vec<String> {
        warnings::of_template(new, old, "template")
    }

    fn has_generation(&self) -> bool {
        true
    }

    fn bumps_generation(&self, new: &Tree, old: &Tree) -> bool {
        new.get("template") != old.get("template")
    }
}
