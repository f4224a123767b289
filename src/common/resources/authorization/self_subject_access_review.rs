//! SelfSubjectAccessReview: checks whether the current user may perform an action.

use crate::{ResourceDef, Verbs, Version};

pub static DEF: ResourceDef = ResourceDef {
    verbs: Verbs::CreateOnly,
    ..ResourceDef::cluster(
        "authorization.k8s.io",
        "SelfSubjectAccessReview",
        "selfsubjectaccessreviews",
        "selfsubjectaccessreview",
        &[Version::on("v1", "io.k8s.api.authorization.v1.SelfSubjectAccessReview")],
    )
};
