//! IngressClass: which controller serves an Ingress.

use super::check_local_reference;
use crate::cells::class_name;
use crate::check::{Field, check_prefixed_path};
use crate::{Column, ResourceDef, Rules, Version};
use skiff_object::field::FieldErrors;
use skiff_object::names;
use skiff_object::tree::{Tree, TreePath};

/// The annotation that marks the default class.
const DEFAULT: &[&str] = &["ingressclass.kubernetes.io/is-default-class"];

pub static DEF: ResourceDef = ResourceDef {
    columns: &[
        Column { format: "name", ..Column::with("Name", |o| class_name(o, DEFAULT)) },
        Column::path("Controller", "spec.controller"),
        Column::with("Parameters", parameters),
        Column::AGE,
    ],
    rules: &IngressClass,
    ..ResourceDef::cluster(
        "networking.k8s.io",
        "IngressClass",
        "ingressclasses",
        "ingressclass",
        &[Version::on("v1", "io.k8s.api.networking.v1.IngressClass")],
    )
};

fn parameters(object: &Tree) -> Tree {
    let Some(parameters) = object.at("spec.parameters") else { return "<none>".into() };
    let (kind, group, name) = (parameters.text("kind"), parameters.text("apiGroup"), parameters.text("name"));
    if parameters.has("apiGroup") { format!("{kind}.{group}/{name}") } else { format!("{kind}/{name}") }.into()
}

pub struct IngressClass;

impl Rules for IngressClass {
    fn default(&self, new: &mut Tree) {
        if new.has("spec.parameters") {
            new.set_default("spec.parameters.scope", "Cluster");
        }
    }

    fn validate(&self, new: &Tree, old: Option<&Tree>, errors: &mut FieldErrors) {
        if let Some(old) = old {
            let before = old.text("spec.controller");
            let controller = Field::root(new).child("spec.controller");
            if controller.str() != before {
                controller.invalid_text(errors, "field is immutable");
            }
        }
        let (controller, parameters) =
            (Field::root(new).child("spec.controller"), Field::root(new).child("spec.parameters"));
        controller.max_bytes(errors, 250);
        check_prefixed_path(&controller, errors);
        if parameters.exists() {
            check_parameters(&parameters, errors);
        }
    }

    fn has_generation(&self) -> bool {
        true
    }
}

fn check_parameters(parameters: &Field, errors: &mut FieldErrors) {
    check_local_reference(parameters, errors);
    let (scope, namespace) = (parameters.child("scope"), parameters.child("namespace"));
    match scope.str() {
        "Namespace" if !namespace.exists() => {
            namespace.required(errors, "`parameters.scope` is set to 'Namespace'");
        }
        "Namespace" => namespace.format(errors, names::is_dns1123_label(namespace.str())),
        "Cluster" if namespace.exists() => namespace.forbidden(errors, "`parameters.scope` is set to 'Cluster'"),
        "Cluster" => (),
        _ => scope.not_supported(errors, &["Cluster", "Namespace"]),
    }
}
