//! Removes the objects and finalizers of the source's own components, which skiff replaces.

use std::collections::HashMap;

use super::{Distribution, Findings, Objects, convert};
use skiff_object::{Tree, TreePath};

const REPLACED: &str = "replaced by a built-in component";
const INTERNAL: &str = "internal state of the source's control plane";
pub const STATIC: &str = "mirror of a static pod";
const K3S_ADDON: &str = "objectset.rio.cattle.io/owner-name";
const K0S_STACK: &str = "k0s.k0sproject.io/stack";

pub const COREDNS: &str = "deployments.apps/kube-system/coredns";
pub const DNS_SERVICE: &str = "services/kube-system/kube-dns";
pub const KUBE_PROXY: &str = "daemonsets.apps/kube-system/kube-proxy";
pub const METRICS_API: &str = "apiservices.apiregistration.k8s.io//v1beta1.metrics.k8s.io";

enum Condition {
    Always,
    /// The object has this label or annotation.
    Has(&'static str),
    Label(&'static str, &'static str),
    /// k3s or k0s installed the object from one of these manifests.
    Packaged(&'static [&'static str]),
}
use Condition::{Always, Has, Label, Packaged};

const METRICS: Condition =
    Packaged(&["metrics-apiservice", "metrics-server-deployment", "metrics-server-service", "metricserver"]);

/// A key or, with a trailing slash, a prefix; a condition; and the reason to leave such objects out.
const RULES: &[(&str, Condition, &str)] = &[
    ("addons.k3s.cattle.io/", Always, INTERNAL),
    ("apiservices.apiregistration.k8s.io/", Has("kube-aggregator.kubernetes.io/automanaged"), INTERNAL),
    ("ipaddresses.networking.k8s.io/", Label("ipaddress.kubernetes.io/managed-by", "ipallocator.k8s.io"), INTERNAL),
    ("leases.coordination.k8s.io/kube-system/", Has("apiserver.kubernetes.io/identity"), INTERNAL),
    ("pods/", Has("kubernetes.io/config.mirror"), STATIC),
    (KUBE_PROXY, Always, REPLACED),
    ("daemonsets.apps/kube-system/konnectivity-agent", Packaged(&["konnectivity"]), REPLACED),
    ("daemonsets.apps/", Has("svccontroller.k3s.cattle.io/svcname"), REPLACED),
    ("deployments.apps/kube-system/local-path-provisioner", Packaged(&["local-storage"]), REPLACED),
    (COREDNS, Packaged(&["coredns"]), REPLACED),
    (DNS_SERVICE, Packaged(&["coredns"]), REPLACED),
    ("deployments.apps/kube-system/metrics-server", METRICS, REPLACED),
    ("services/kube-system/metrics-server", METRICS, REPLACED),
    (METRICS_API, METRICS, REPLACED),
];

pub const TRAEFIK_CHART: &str = "helmcharts.helm.cattle.io/kube-system/traefik";
const BY_INGRESS: &str = "replaced by the built-in ingress";
/// The definitions stay with the chart `traefik-crd`, since its removal would delete the user's routes.
const TRAEFIK_RULES: &[(&str, Condition, &str)] = &[
    (TRAEFIK_CHART, Always, BY_INGRESS),
    ("deployments.apps/kube-system/traefik", Always, BY_INGRESS),
    ("daemonsets.apps/kube-system/traefik", Always, BY_INGRESS),
    ("services/kube-system/traefik", Always, BY_INGRESS),
    ("ingressroutes.traefik.io/kube-system/traefik-dashboard", Always, BY_INGRESS),
    ("ingressroutes.traefik.containo.us/kube-system/traefik-dashboard", Always, BY_INGRESS),
];

/// Finalizers of controllers inside k3s and k0s. Nothing would remove them, so deletions would never finish.
const FINALIZERS: &[(Distribution, &str)] = &[
    (Distribution::K3s, "wrangler.cattle.io/node"),
    (Distribution::K3s, "wrangler.cattle.io/managed-etcd-controller"),
    (Distribution::K3s, "wrangler.cattle.io/managed-etcd-snapshots-controller"),
    (Distribution::K3s, "wrangler.cattle.io/on-helm-chart-remove"),
    (Distribution::K3s, "wrangler.cattle.io/helm-controller"),
    (Distribution::K0s, "helm.k0sproject.io/uninstall-helm-release"),
];
/// Belongs to k3s unless another cloud controller runs.
const LOAD_BALANCER_FINALIZER: &str = "service.kubernetes.io/load-balancer-cleanup";

/// Removes the objects that match a rule, and their dependents.
pub fn remove_replaced(objects: &mut Objects) -> Findings {
    remove_matching(objects, RULES)
}

/// Returns the objects without the Traefik that k3s has packaged, and what was removed. Returns `None` if there is none.
pub fn without_packaged_traefik(objects: &Objects) -> Option<(Objects, Findings)> {
    objects.get(TRAEFIK_CHART).filter(|chart| Packaged(&["traefik"]).holds(&chart.tree()))?;
    let mut rest = objects.clone();
    let removed = remove_matching(&mut rest, TRAEFIK_RULES);
    Some((rest, removed))
}

fn remove_matching(objects: &mut Objects, rules: &[(&str, Condition, &'static str)]) -> Findings {
    let mut pending = Vec::new();
    let mut dependents: HashMap<String, Vec<String>> = HashMap::new();
    for (key, object) in objects.iter() {
        let is_named = |pattern: &str| key == pattern || (pattern.ends_with('/') && key.starts_with(pattern));
        let rule = rules.iter().find(|(pattern, condition, _)| is_named(pattern) && condition.holds(&object.tree()));
        pending.extend(rule.map(|(.., reason)| (key.clone(), *reason)));
        if let [owner] = object.tree().items("metadata.ownerReferences") {
            dependents.entry(owner.text("uid").to_owned()).or_default().push(key.clone());
        }
    }
    let mut removed = Findings::new();
    while let Some((key, reason)) = pending.pop() {
        let Some(object) = objects.remove(&key) else { continue };
        let endpoints = key.strip_prefix("services/").map(|name| format!("endpoints/{name}"));
        let owned = dependents.remove(object.meta().uid()).unwrap_or_default();
        pending.extend(owned.into_iter().chain(endpoints).map(|key| (key, reason)));
        removed.entry(reason.to_owned()).or_default().insert(key);
    }
    removed
}

pub fn remove_finalizers(objects: &mut Objects, distribution: Distribution, has_servicelb: bool) -> Findings {
    let mut changed = Findings::new();
    let is_obsolete =
        |name: &str| FINALIZERS.contains(&(distribution, name)) || (has_servicelb && name == LOAD_BALANCER_FINALIZER);
    for (key, object) in objects {
        let mut tree = object.tree();
        let Some(finalizers) = tree.at_mut("metadata.finalizers").and_then(Tree::as_array_mut) else { continue };
        let removed: Vec<Tree> = finalizers.extract_if(.., |name| name.as_str().is_some_and(is_obsolete)).collect();
        if removed.is_empty() {
            continue;
        }
        if finalizers.is_empty() {
            tree.unset("metadata.finalizers");
        }
        for name in removed.iter().filter_map(Tree::as_str) {
            if name == LOAD_BALANCER_FINALIZER {
                // skiff leaves addresses alone that it has not assigned.
                tree.unset("status.loadBalancer.ingress");
            }
            changed.entry(format!("removed the finalizer {name}")).or_default().insert(key.clone());
        }
        *object = convert::encode(object.key().clone(), object.revision(), &tree);
    }
    changed
}

impl Condition {
    fn holds(&self, object: &Tree) -> bool {
        let value = |name: &str| {
            ["metadata.labels", "metadata.annotations"].iter().find_map(|map| object.at(map)?.get(name)?.as_str())
        };
        match self {
            Always => true,
            Has(name) => value(name).is_some(),
            Label(name, wanted) => value(name) == Some(wanted),
            Packaged(manifests) => value(K3S_ADDON).or(value(K0S_STACK)).is_some_and(|name| manifests.contains(&name)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::key::{Key, Revision};
    use skiff_object::tree::json;

    #[test]
    fn only_addresses_of_servicelb_are_released() {
        let service = json!({
            "apiVersion": "v1", "kind": "Service",
            "metadata": {"name": "web", "namespace": "default", "finalizers": [LOAD_BALANCER_FINALIZER]},
            "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}},
        });
        for (has_servicelb, addresses) in [(true, 0), (false, 1)] {
            let object = convert::encode(Key::of("services", "default", "web"), Revision(1), &service);
            let mut objects = Objects::from([("web".to_owned(), object)]);
            remove_finalizers(&mut objects, Distribution::K3s, has_servicelb);
            assert_eq!(objects["web"].tree().items("status.loadBalancer.ingress").len(), addresses);
        }
    }
}
