//! Enables and disables admission plugins by their upstream names.

use super::{Config, PLUGINS, image_policy};

/// Plugins whose effect is part of the request pipeline.
const ALWAYS_ON: &[&str] = &[
    "AlwaysAdmit",
    "MutatingAdmissionPolicy",
    "MutatingAdmissionWebhook",
    "NamespaceExists",
    "NamespaceLifecycle",
    "PodTopologyLabels",
    "ResourceQuota",
    "ValidatingAdmissionPolicy",
    "ValidatingAdmissionWebhook",
];
/// skiff lacks these plugins, and they reject nothing that it serves.
const NOT_IMPLEMENTED: &[&str] = &[
    "ClusterTrustBundleAttest",
    "ExtendedResourceToleration",
    "JobValidation",
    "NamespaceAutoProvision",
    "NodeDeclaredFeatureValidator",
    "PodGroupProtection",
    "PodGroupWorkloadExists",
];
/// skiff lacks these too, and a server must not run without their rules.
const MISSING_GUARDS: &[&str] = &[
    "AlwaysDeny",
    "EventRateLimit",
    "LimitPodHardAntiAffinityTopology",
    "OwnerReferencesPermissionEnforcement",
    "PodNodeSelector",
    "PodTolerationRestriction",
];

impl Config {
    /// Enables or disables a plugin. Returns a warning if that has no effect, and fails for an unknown name and
    /// for a guard that skiff lacks.
    pub fn switch(&mut self, name: &str, is_enabled: bool) -> Result<Option<String>, String> {
        if ALWAYS_ON.contains(&name) {
            return Ok((!is_enabled).then(|| format!("admission plugin {name} cannot be disabled")));
        }
        if name == image_policy::NAME {
            self.reviews_images = is_enabled;
            return Ok(None);
        }
        if is_enabled && MISSING_GUARDS.contains(&name) {
            let advice = "replace it with an admission policy, a webhook or a FlowSchema";
            return Err(format!("skiff lacks this plugin, and would admit what it rejects: {advice}"));
        }
        if NOT_IMPLEMENTED.contains(&name) || MISSING_GUARDS.contains(&name) {
            return Ok(is_enabled.then(|| format!("ignoring admission plugin {name}: skiff does not have it")));
        }
        let names = || PLUGINS.iter().map(|row| row.name).filter(|name| !name.is_empty());
        let Some(name) = names().find(|known| *known == name) else {
            return Err(format!("expected some of {}", names().collect::<Vec<_>>().join(", ")));
        };
        self.disabled.retain(|other| *other != name);
        self.disabled.extend((!is_enabled).then_some(name));
        Ok(None)
    }
}
