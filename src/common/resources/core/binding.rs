//! Binding: assigns a pod to a node; never stored.

use crate::{ResourceDef, Verbs, Version};

pub static DEF: ResourceDef = ResourceDef {
    verbs: Verbs::CreateOnly,
    ..ResourceDef::namespaced("", "Binding", "bindings", "binding", &[Version::on("v1", "io.k8s.api.core.v1.Binding")])
};
