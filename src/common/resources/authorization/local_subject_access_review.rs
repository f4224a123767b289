//! LocalSubjectAccessReview: checks whether a user may perform an action in a namespace.

use crate::{ResourceDef, Verbs, Version};

pub static DEF: ResourceDef = ResourceDef {
    verbs: Verbs::CreateOnly,
    ..ResourceDef::namespaced(
        "authorization.k8s.io",
        "LocalSubjectAccessReview",
        "localsubjectaccessreviews",
        "localsubjectaccessreview",
        &[Version::on("v1", "io.k8s.api.authorization.v1.LocalSubjectAccessReview")],
    )
};
