//! The quota usage of objects.
//!
//! Admission computes it for one new object and the quota controller for all stored ones; both must agree. Names are
//! those of `spec.hard`.

mod devices;
mod pods;
mod scopes;

use super::Key;
use super::quantity::Quantity;
use super::sums::{Sum, amounts};
use super::time::Timestamp;
use super::tree::{Tree, TreePath};

pub use pods::missing as missing_in_pod;
pub use scopes::{attributes_classes, covers};

/// Reads a stored object on which the usage of another depends.
pub type Lookup<'a> = &'a dyn Fn(&Key) -> Option<Tree>;

const ONE: i64 = 1;
/// Resources that can also be counted without the `count/` prefix.
const COUNTED: &[&str] =
    &["configmaps", "persistentvolumeclaims", "replicationcontrollers", "resourcequotas", "secrets"];
const SERVICES: &[&str] = &["services", "services.loadbalancers", "services.nodeports"];
const CLAIMS: &[&str] = &["persistentvolumeclaims", "requests.storage"];
const OF_CLASS: &str = ".storageclass.storage.k8s.io/";
/// Resources that quotas ignore.
const UNCOUNTED: &[&str] = &["events", "events.events.k8s.io"];

/// Whether quotas can apply to `resource`.
pub fn is_counted(resource: &str) -> bool {
    !UNCOUNTED.contains(&resource)
}

/// Whether the quota resource `name` applies to objects of `resource`.
pub fn speaks_of(name: &str, resource: &str) -> bool {
    if name.strip_prefix("count/") == Some(resource) {
        return true;
    }
    match resource {
        "pods" => pods::is_limited(name),
        "services" => SERVICES.contains(&name),
        "persistentvolumeclaims" => {
            CLAIMS.contains(&name) || name.split_once(OF_CLASS).is_some_and(|(_, what)| CLAIMS.contains(&what))
        }
        devices::CLAIMS => devices::is_limited(name),
        _ => name == resource && COUNTED.contains(&resource),
    }
}

/// The API resources that a quota resource measures.
pub fn resources_of(name: &str) -> Vec<&str> {
    if let Some(resource) = name.strip_prefix("count/") {
        return vec![resource];
    }
    let known = COUNTED.iter().chain(&["pods", "services", devices::CLAIMS]);
    known.filter(|resource| speaks_of(name, resource)).copied().collect()
}

/// The usage of an object of `resource` at `now`.
pub fn use_of(resource: &str, object: &Tree, lookup: Lookup<'_>, now: Timestamp) -> Sum {
    let mut used = match resource {
        "pods" => pods::use_of(object, now),
        "services" => use_of_service(object),
        "persistentvolumeclaims" => use_of_claim(object),
        devices::CLAIMS => devices::use_of(object, lookup, now),
        _ => Sum::new(),
    };
    used.insert(format!("count/{resource}"), Quantity::from_int(ONE));
    if COUNTED.contains(&resource) {
        used.insert(resource.to_owned(), Quantity::from_int(ONE));
    }
    used
}

fn use_of_service(service: &Tree) -> Sum {
    let ports = service.items("spec.ports");
    let balanced = service.text("spec.type") == "LoadBalancer";
    let node_ports = match service.text("spec.type") {
        "LoadBalancer" if service.flag("spec.allocateLoadBalancerNodePorts") == Some(false) => {
            ports.iter().filter(|port| port.int("nodePort").unwrap_or(0) != 0).count()
        }
        "LoadBalancer" | "NodePort" => ports.len(),
        _ => 0,
    };
    [("services", ONE), ("services.loadbalancers", i64::from(balanced)), ("services.nodeports", node_ports as i64)]
        .into_iter()
        .map(|(name, count)| (name.to_owned(), Quantity::from_int(count)))
        .collect()
}

fn use_of_claim(claim: &Tree) -> Sum {
    let annotated =
        claim.map("metadata.annotations").and_then(|map| map.get("volume.beta.kubernetes.io/storage-class"));
    let class = annotated.and_then(Tree::as_str).unwrap_or_else(|| claim.text("spec.storageClassName"));
    let asked = amounts(claim, "spec.resources.requests").remove("storage");
    let granted = amounts(claim, "status.allocatedResources").remove("storage");
    let mut used = Sum::from([("persistentvolumeclaims".to_owned(), Quantity::from_int(ONE))]);
    if let Some(asked) = asked {
        used.insert("requests.storage".into(), granted.map_or(asked, |granted| granted.max(asked)).rounded_up());
    }
    if !class.is_empty() {
        let of_class: Vec<_> =
            used.iter().map(|(what, amount)| (format!("{class}{OF_CLASS}{what}"), *amount)).collect();
        used.extend(of_class);
    }
    used
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::json;

    fn used(resource: &str, object: Tree) -> String {
        let used = use_of(resource, &object, &|_| None, Timestamp::from_secs(0));
        used.iter().map(|(name, amount)| format!("{name}={amount}")).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn node_port_usage_depends_on_the_service_type() {
        let service =
            |kind: &str| json!({"spec": {"type": kind, "ports": [{"port": 1}, {"port": 2, "nodePort": 31000}]}});
        assert_eq!(
            used("services", service("NodePort")),
            "count/services=1 services=1 services.loadbalancers=0 services.nodeports=2"
        );
        let mut quiet = service("LoadBalancer");
        quiet.set("spec.allocateLoadBalancerNodePorts", false);
        assert_eq!(
            used("services", quiet),
            "count/services=1 services=1 services.loadbalancers=1 services.nodeports=1"
        );
    }

    #[test]
    fn claims_also_count_against_their_storage_class() {
        let claim = json!({"spec": {"storageClassName": "gold", "resources": {"requests": {"storage": "1Gi"}}}});
        assert_eq!(
            used("persistentvolumeclaims", claim),
            "count/persistentvolumeclaims=1 gold.storageclass.storage.k8s.io/persistentvolumeclaims=1 \
             gold.storageclass.storage.k8s.io/requests.storage=1Gi persistentvolumeclaims=1 requests.storage=1Gi"
        );
    }

    #[test]
    fn quota_names_map_to_resources() {
        assert_eq!(resources_of("count/widgets.example.com"), ["widgets.example.com"]);
        assert_eq!(resources_of("requests.example.com/gpu"), ["pods", devices::CLAIMS]);
        assert_eq!(resources_of("gold.storageclass.storage.k8s.io/requests.storage"), ["persistentvolumeclaims"]);
        assert_eq!(resources_of("services.nodeports"), ["services"]);
        assert!(resources_of("nonsense").is_empty());
    }
}
