//! Admission control, in upstream's order.
//!
//! [`PLUGINS`] defines the order. All plugins mutate the object first, and validate it once it is complete and valid.
//! Plugins read one state of the store and write nothing.

mod always_pull;
mod attributes;
pub(crate) mod backup_hooks;
mod certificates;
mod claim_resize;
mod config;
mod default_class;
mod default_tolerations;
pub(crate) mod device_access;
mod dns_selectors;
mod external_ips;
mod image_policy;
mod incarnations;
mod limit_ranger;
mod mountable_secrets;
pub(crate) mod mutation;
mod namespace;
pub mod node_restriction;
mod node_version;
mod phases;
mod plugin;
mod pod_resize;
mod pod_security;
pub mod policy;
mod priority;
mod rbac;
pub(crate) mod resource_quota;
mod runtime_class;
mod service_account;
mod signing_requests;
mod storage_protection;
mod switches;
mod taint_nodes;
mod timing;
pub(crate) mod topology_labels;
pub mod webhook;

use std::sync::Arc;

use skiff_base::clock::ClockRef;
use skiff_object::Status;
use skiff_object::tree::Tree;

use super::metrics::Metrics;
pub(crate) use attributes::{Attributes, Operation};
pub use config::Config;
pub use default_tolerations::TolerationSeconds;
pub use dns_selectors::ClusterDns;
use image_policy::ImagePolicy;
use plugin::Plugin;
use timing::{Step, Timing};

/// The requests that a plugin handles. An empty resource list matches all resources.
#[derive(Clone, Copy)]
struct PluginMatch {
    on: &'static [Operation],
    of: &'static [&'static str],
}

const NEVER: PluginMatch = on(&[], &[]);

const fn on(on: &'static [Operation], of: &'static [&'static str]) -> PluginMatch {
    PluginMatch { on, of }
}

impl PluginMatch {
    fn is(&self, on: &Attributes<'_>) -> bool {
        self.on.contains(&on.operation) && (self.of.is_empty() || self.of.contains(&on.resource.name.as_str()))
    }
}

/// A plugin, its name in metrics, and the requests that it handles in each phase.
struct PluginEntry {
    /// Empty for checks that are not plugins upstream. They have no metrics.
    name: &'static str,
    plugin: &'static dyn Plugin,
    admits: PluginMatch,
    validates: PluginMatch,
}

const fn row(
    name: &'static str,
    plugin: &'static dyn Plugin,
    admits: PluginMatch,
    validates: PluginMatch,
) -> PluginEntry {
    PluginEntry { name, plugin, admits, validates }
}

/// All plugins, in execution order.
static PLUGINS: &[PluginEntry] = {
    use Operation::{Create, Delete, Update};
    const ALL: &[&str] = &[];
    const PODS: &[&str] = &["pods"];
    const CLAIMS: &[&str] = &["persistentvolumeclaims"];
    const REQUESTS: &[&str] = &["certificatesigningrequests.certificates.k8s.io"];
    &[
        row(
            "NamespaceLifecycle",
            &namespace::NamespaceLifecycle,
            on(&[Create, Update], ALL),
            on(&[Delete], &["namespaces"]),
        ),
        row("", &incarnations::Incarnations, NEVER, on(&[Create, Update, Delete], &["configmaps"])),
        row(
            "LimitRanger",
            &limit_ranger::LimitRanger,
            on(&[Create, Update], PODS),
            on(&[Create, Update], &["pods", "persistentvolumeclaims"]),
        ),
        row("ServiceAccount", &service_account::ServiceAccount, on(&[Create], PODS), on(&[Create, Update], PODS)),
        row("NodeRestriction", &node_restriction::NodeRestriction, on(&[Create, Update], ALL), on(&[Delete], ALL)),
        row("", &node_version::NodeVersion, on(&[Create, Update], &["nodes"]), NEVER),
        row("TaintNodesByCondition", &taint_nodes::TaintNodesByCondition, on(&[Create], &["nodes"]), NEVER),
        row(
            "AlwaysPullImages",
            &always_pull::AlwaysPullImages,
            on(&[Create, Update], PODS),
            on(&[Create, Update], PODS),
        ),
        row("PodSecurity", &pod_security::PodSecurity, NEVER, on(&[Create, Update], pod_security::CHECKED_RESOURCES)),
        row(
            "Priority",
            &priority::Priority,
            on(&[Create, Update], PODS),
            on(&[Create, Update], &["priorityclasses.scheduling.k8s.io"]),
        ),
        row(
            "DefaultTolerationSeconds",
            &default_tolerations::DefaultTolerationSeconds,
            on(&[Create, Update], PODS),
            NEVER,
        ),
        row("DefaultStorageClass", &default_class::DefaultStorageClass, on(&[Create], CLAIMS), NEVER),
        row(
            "StorageObjectInUseProtection",
            &storage_protection::StorageObjectInUseProtection,
            on(&[Create], &["persistentvolumes", "persistentvolumeclaims", "volumeattributesclasses.storage.k8s.io"]),
            NEVER,
        ),
        row("PersistentVolumeClaimResize", &claim_resize::PersistentVolumeClaimResize, NEVER, on(&[Update], CLAIMS)),
        row("RuntimeClass", &runtime_class::RuntimeClass, on(&[Create], PODS), on(&[Create], PODS)),
        row("CertificateApproval", &certificates::CertificateApproval, NEVER, on(&[Update], REQUESTS)),
        row("CertificateSigning", &certificates::CertificateSigning, NEVER, on(&[Update], REQUESTS)),
        row(
            "CertificateSubjectRestriction",
            &certificates::CertificateSubjectRestriction,
            NEVER,
            on(&[Create], REQUESTS),
        ),
        row(
            "DefaultIngressClass",
            &default_class::DefaultIngressClass,
            on(&[Create], &["ingresses.networking.k8s.io"]),
            NEVER,
        ),
        row(
            "DenyServiceExternalIPs",
            &external_ips::DenyServiceExternalIps,
            NEVER,
            on(&[Create, Update], &["services"]),
        ),
        row("PodTopologyLabels", &topology_labels::PodTopologyLabels, on(&[Create], PODS), NEVER),
        row("PodResizeValidator", &pod_resize::PodResizeValidator, NEVER, on(&[Update], PODS)),
        row(
            "",
            &dns_selectors::DnsSelectors,
            NEVER,
            on(&[Create, Update], &["services", "networkpolicies.networking.k8s.io"]),
        ),
        row(
            "",
            &rbac::NoEscalation,
            NEVER,
            on(
                &[Create, Update],
                &[
                    "roles.rbac.authorization.k8s.io",
                    "rolebindings.rbac.authorization.k8s.io",
                    "clusterroles.rbac.authorization.k8s.io",
                    "clusterrolebindings.rbac.authorization.k8s.io",
                ],
            ),
        ),
    ]
};

/// Runs the plugins and records their latency.
pub struct Admission {
    /// The enabled plugins.
    plugins: Vec<&'static PluginEntry>,
    image_policy: Option<ImagePolicy>,
    timing: Timing,
}

impl Admission {
    pub fn new(config: &Config, metrics: Arc<Metrics>, clock: ClockRef) -> Self {
        let plugins: Vec<_> = PLUGINS.iter().filter(|row| !config.disabled.contains(&row.name)).collect();
        let image_policy = config.image_policy.as_ref().map(|settings| ImagePolicy::new(settings, clock.clone()));
        Self { timing: Timing::new(metrics, clock, plugins.len()), plugins, image_policy }
    }

    pub fn admit(&self, on: &Attributes<'_>, object: &mut Tree, warnings: &mut Vec<String>) -> Result<(), Status> {
        let is_asked = |row: &PluginEntry| row.admits.is(on);
        self.step(Step::Admit, on.operation, is_asked, |plugin| plugin.admit(on, object, warnings))
    }

    /// Runs the validating plugins, except the image policy, which has to wait for its webhook.
    fn validate(&self, on: &Attributes<'_>, object: Option<&Tree>, warnings: &mut Vec<String>) -> Result<(), Status> {
        let is_asked = |row: &PluginEntry| row.validates.is(on);
        self.step(Step::Validate, on.operation, is_asked, |plugin| plugin.validate(on, object, warnings))
    }

    /// Runs the plugins in order. One's end time is the next one's start time, so each costs one clock read.
    fn step(
        &self,
        step: Step,
        operation: Operation,
        is_asked: impl Fn(&PluginEntry) -> bool,
        mut ask: impl FnMut(&dyn Plugin) -> Result<(), Status>,
    ) -> Result<(), Status> {
        let begin = self.timing.now();
        let mut since = begin;
        let mut outcome = Ok(());
        for (at, row) in self.plugins.iter().enumerate().filter(|(_, row)| is_asked(row)) {
            outcome = ask(row.plugin);
            let now = self.timing.now();
            if !row.name.is_empty() {
                self.timing.plugin((at, row.name), step, operation, outcome.is_err(), now.saturating_sub(since));
            }
            since = now;
            if outcome.is_err() {
                break;
            }
        }
        self.timing.step(step, operation, outcome.is_err(), since.saturating_sub(begin));
        outcome
    }
}

#[cfg(test)]
mod node_tests;
#[cfg(test)]
mod plugin_tests;
#[cfg(test)]
pub(crate) mod subresource_tests;
#[cfg(test)]
mod tests;
