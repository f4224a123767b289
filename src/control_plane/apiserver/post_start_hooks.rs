//! Startup progress, reported under the names of upstream's post-start hooks.
//!
//! The table has only hooks with an equivalent here. A check passes permanently once its step is done.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use super::health::{Health, Page};

/// A startup step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The stored state is in memory. Upstream syncs informers and watch caches instead.
    State,
    /// Flow control uses the stored configuration.
    Queues,
    /// Existing CRDs are served.
    Definitions,
    /// The bootstrap objects exist, written by this server or another.
    Bootstrap,
    /// Each group that is served here has its APIService.
    OwnGroups,
    /// Requests for aggregated groups are routed.
    OtherGroups,
    /// Discovery of aggregated servers was attempted.
    Discovery,
}

/// In upstream's order.
const CHECKS: &[(&str, Step)] = &[
    ("poststarthook/start-apiserver-admission-initializer", Step::State),
    ("poststarthook/generic-apiserver-start-informers", Step::State),
    ("poststarthook/priority-and-fairness-config-consumer", Step::Queues),
    ("poststarthook/start-apiextensions-informers", Step::State),
    ("poststarthook/start-apiextensions-controllers", Step::Definitions),
    ("poststarthook/crd-informer-synced", Step::Definitions),
    ("poststarthook/start-system-namespaces-controller", Step::Bootstrap),
    ("poststarthook/start-cluster-authentication-info-controller", Step::Bootstrap),
    ("poststarthook/storage-readiness", Step::State),
    ("poststarthook/start-legacy-token-tracking-controller", Step::Bootstrap),
    ("poststarthook/start-service-ip-repair-controllers", Step::State),
    ("poststarthook/rbac/bootstrap-roles", Step::Bootstrap),
    ("poststarthook/scheduling/bootstrap-system-priority-classes", Step::Bootstrap),
    ("poststarthook/priority-and-fairness-config-producer", Step::Bootstrap),
    ("poststarthook/bootstrap-controller", Step::Bootstrap),
    ("poststarthook/start-kubernetes-service-cidr-controller", Step::Bootstrap),
    ("poststarthook/start-kube-aggregator-informers", Step::State),
    ("poststarthook/apiservice-status-local-available-controller", Step::OwnGroups),
    ("poststarthook/apiservice-status-remote-available-controller", Step::OtherGroups),
    ("poststarthook/apiservice-registration-controller", Step::OtherGroups),
    ("poststarthook/apiservice-wait-for-first-sync", Step::OtherGroups),
    ("poststarthook/apiservice-discovery-controller", Step::Discovery),
    ("poststarthook/kube-apiserver-autoregistration", Step::OwnGroups),
    ("autoregister-completion", Step::OwnGroups),
    ("poststarthook/apiservice-openapi-controller", Step::OtherGroups),
    ("poststarthook/apiservice-openapiv3-controller", Step::OtherGroups),
];

/// The completed steps. Clones share them.
#[derive(Clone, Default)]
pub struct PostStartHooks(Arc<AtomicU8>);

impl PostStartHooks {
    pub fn reached(&self, step: Step) {
        self.0.fetch_or(1 << step as u8, Ordering::Release);
    }

    fn check(&self, step: Step) -> Result<(), String> {
        match self.0.load(Ordering::Acquire) & (1 << step as u8) {
            0 => Err("not finished".into()),
            _ => Ok(()),
        }
    }

    /// Registers a health check for every step.
    pub fn expect(&self, health: &Health) {
        let started = self.clone();
        health.add("informer-sync", &[Page::Ready], Box::new(move || started.check(Step::State)));
        for (name, step) in CHECKS {
            let started = self.clone();
            health.add(name, Page::EVERY, Box::new(move || started.check(*step)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_checks_fail_until_all_hooks_complete() {
        let (health, started) = (Health::default(), PostStartHooks::default());
        started.expect(&health);
        use Step::*;
        for step in [State, Queues, Definitions, Bootstrap, OtherGroups, Discovery] {
            started.reached(step);
        }
        let page = health.answer("/livez", false, &[]).unwrap();
        let failing: Vec<&str> = page.text.lines().filter(|line| line.starts_with("[-]")).collect();
        assert_eq!(page.code, 500);
        assert_eq!(
            failing,
            [
                "[-]poststarthook/apiservice-status-local-available-controller failed: reason withheld",
                "[-]poststarthook/kube-apiserver-autoregistration failed: reason withheld",
                "[-]autoregister-completion failed: reason withheld",
            ]
        );
        started.reached(OwnGroups);
        for page in ["/healthz", "/livez", "/readyz", "/readyz/poststarthook/rbac/bootstrap-roles"] {
            assert_eq!(health.answer(page, false, &[]).unwrap().code, 200, "{page}");
        }
    }
}
