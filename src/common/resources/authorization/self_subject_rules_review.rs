//! SelfSubjectRulesReview: lists what the current user may do in a namespace.

use crate::{ResourceDef, Verbs, Version};

pub static DEF: ResourceDef = ResourceDef {
    verbs: Verbs::CreateOnly,
    ..ResourceDef::cluster(
        "authorization.k8s.io",
        "SelfSubjectRulesReview",
        "selfsubjectrulesreviews",
        "selfsubjectrulesreview",
        &[Version::on("v1", "io.k8s.api.authorization.v1.SelfSubjectRulesReview")],
    )
};
