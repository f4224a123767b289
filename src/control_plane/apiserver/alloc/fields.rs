//! Fields of Services that depend on each other: cluster IPs, IP families and their policy.
//!
//! Upstream sets them before validation, with errors of its own, so that clients may specify any part of them.

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;

use skiff_object::field::FieldErrors;
use skiff_object::tree::{Tree, TreePath, json};
use skiff_resources::check::{Field, at};
use skiff_resources::core::service_checks::{check_addresses, is_headless, needs_health_check};
use skiff_resources::defaults::each;
use skiff_resources::ip::parse_sloppy;

const IP: &str = "spec.clusterIP";
pub const IPS: &str = "spec.clusterIPs";
pub const FAMILIES: &str = "spec.ipFamilies";
pub const POLICY: &str = "spec.ipFamilyPolicy";
const HEALTH_PORT: &str = "spec.healthCheckNodePort";

pub fn is_external(service: &Tree) -> bool {
    service.text("spec.type") == "ExternalName"
}

/// Whether the Service gets a node port for each port that names none.
pub fn allocates_node_ports(service: &Tree) -> bool {
    match service.text("spec.type") {
        "NodePort" => true,
        "LoadBalancer" => service.flag("spec.allocateLoadBalancerNodePorts").unwrap_or(true),
        _ => false,
    }
}

fn has_same(new: &Tree, old: &Tree, list: &str) -> bool {
    new.items(list) == old.items(list)
}

/// Keeps allocated values that an update does not specify: clients may send the object that they created.
pub fn keep_allocated(new: &mut Tree, old: &Tree) {
    if !is_external(new) && !is_external(old) {
        if new.text(IP).is_empty() && old.has(IP) {
            new.set(IP, at(old, IP).clone());
        }
        if new.items(IPS).is_empty() && !old.items(IPS).is_empty() {
            new.set(IPS, old.items(IPS).to_vec());
        }
    }
    if allocates_node_ports(new) && allocates_node_ports(old) {
        let ports = |service: &Tree| -> BTreeSet<i64> {
            service.items("spec.ports").iter().filter_map(|port| port.int("nodePort")).collect()
        };
        let (before, now) = (ports(old), ports(new));
        let by_name: HashMap<&str, i64> = old
            .items("spec.ports")
            .iter()
            .filter_map(|port| Some((port.text("name"), port.int("nodePort")?)))
            .filter(|(_, port)| !(before.contains(port) && now.contains(port)))
            .collect();
        each(new, "spec.ports", |port| {
            if port.int("nodePort").unwrap_or(0) == 0
                && let Some(number) = by_name.get(port.text("name"))
            {
                port.set("nodePort", *number);
            }
        });
    }
    let needs_port = |service: &Tree| needs_health_check(service) && service.int(HEALTH_PORT).unwrap_or(0) == 0;
    if needs_port(new) && needs_health_check(old) && old.has(HEALTH_PORT) {
        new.set(HEALTH_PORT, at(old, HEALTH_PORT).clone());
    }
}

/// Keeps `clusterIP` and `clusterIPs` in sync for clients that know only the former.
pub fn sync_cluster_ips(new: &mut Tree, old: Option<&Tree>) {
    let single = at(new, IP).clone();
    let is_set = !new.text(IP).is_empty();
    match old {
        None if is_set && new.items(IPS).is_empty() => drop(new.set(IPS, json!([single]))),
        Some(old) if old.text(IP) != new.text(IP) && has_same(new, old, IPS) => {
            if is_set {
                new.set(IPS, json!([single]));
            } else {
                new.unset(IPS);
            }
        }
        _ => (),
    }
}

/// A `PreferDualStack` Service stays as it is until its fields change, even if the cluster's families do.
pub fn is_settled(new: &Tree, old: Option<&Tree>) -> bool {
    const PREFER: &str = "PreferDualStack";
    old.is_some_and(|old| {
        old.text("spec.type") == new.text("spec.type")
            && !is_external(new)
            && new.text(POLICY) == PREFER
            && matches!(old.text(POLICY), "" | PREFER)
            && has_same(new, old, IPS)
            && has_same(new, old, FAMILIES)
    })
}

/// Sets the family policy and the families that the Service does not specify; `served` are those of the cluster.
pub fn set_families(new: &mut Tree, old: Option<&Tree>, served: &[&'static str], errors: &mut FieldErrors) {
    if is_external(new) || is_settled(new, old) {
        return;
    }
    // Endpoints of a headless Service without a selector may have any family.
    let is_open = new.text(IP) == "None" && new.map("spec.selector").is_none_or(|selector| selector.is_empty());
    if !new.has(POLICY) {
        let policy = match old.map(|old| old.text(POLICY)) {
            Some(policy) if !policy.is_empty() => policy,
            _ if is_open => "RequireDualStack",
            _ => "SingleStack",
        };
        new.set(POLICY, policy);
    }
    check_addresses(&Field::root(new).child("spec"), is_headless(new), errors);
    if !errors.is_empty() {
        return;
    }
    let policy = new.text(POLICY).to_owned();
    let is_single = policy == "SingleStack";
    if let Some(old) = old {
        for (list, what) in [(IPS, "cluster IP"), (FAMILIES, "IP family")] {
            let (count, before) = (new.items(list).len(), old.items(list).len());
            if is_single && count > 1 && has_same(new, old, list) {
                new.set(list, new.items(list)[..1].to_vec());
            } else if !is_single && count > 0 && count < before {
                let why = format!("must be 'SingleStack' to release the secondary {what}");
                errors.invalid(POLICY, policy.as_str(), why);
            }
        }
    }
    for (list, what) in [(IPS, "cluster IPs"), (FAMILIES, "IP families")] {
        if is_single && new.items(list).len() == 2 {
            let why = format!("must be 'RequireDualStack' or 'PreferDualStack' when multiple {what} are specified");
            errors.invalid(POLICY, policy.as_str(), why);
        }
    }
    let mut families: Vec<Tree> = new.items(FAMILIES).to_vec();
    let addresses = new.items(IPS).iter().map(|ip| ip.as_str().and_then(parse_sloppy)).enumerate();
    for (place, address) in addresses.skip(families.len()) {
        let Some(address) = address else { break }; // `None`
        let family = family_of(&address);
        if served.contains(&family) {
            families.push(family.into());
        } else {
            let why = format!("{family} is not configured on this cluster");
            errors.invalid(format!("{IPS}[{place}]"), new.items(IPS).to_vec(), why);
        }
    }
    if !errors.is_empty() {
        return;
    }
    if !is_open {
        if policy == "RequireDualStack" && served.len() < 2 {
            errors.invalid(POLICY, policy.as_str(), "this cluster is not configured for dual-stack services");
        }
        let is_served = |family: &Tree| family.as_str().is_some_and(|family| served.contains(&family));
        for (place, family) in families.iter().enumerate().filter(|(_, family)| !is_served(family)) {
            errors.invalid(format!("{FAMILIES}[{place}]"), family.clone(), "not configured on this cluster");
        }
    }
    if !errors.is_empty() {
        return;
    }
    if families.is_empty() {
        families.extend(served.first().map(|family| Tree::from(*family)));
    }
    if !is_single && families.len() == 1 && (is_open || served.len() == 2) {
        let other = if families[0] == "IPv4" { "IPv6" } else { "IPv4" };
        families.push(other.into());
    }
    new.set(FAMILIES, families);
}

pub fn family_of(address: &IpAddr) -> &'static str {
    if address.is_ipv4() { "IPv4" } else { "IPv6" }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn families(mut service: Tree, served: &[&'static str]) -> Result<(String, Vec<Tree>), Vec<String>> {
        let mut errors = FieldErrors::default();
        sync_cluster_ips(&mut service, None);
        set_families(&mut service, None, served, &mut errors);
        match errors.is_empty() {
            true => Ok((service.text(POLICY).to_owned(), service.items(FAMILIES).to_vec())),
            false => Err(errors.list.into_iter().map(|error| error.field).collect()),
        }
    }

    #[test]
    fn families_follow_from_addresses_policy_and_cluster() {
        let found = |spec: Tree, served: &[&'static str]| families(json!({ "spec": spec }), served);
        let one = |policy: &str, families: &[&str]| {
            Ok((policy.to_owned(), families.iter().map(|family| Tree::from(*family)).collect()))
        };
        let both = ["IPv4", "IPv6"];
        assert_eq!(found(json!({}), &both), one("SingleStack", &["IPv4"]));
        assert_eq!(found(json!({"clusterIP": "fd00::1"}), &both), one("SingleStack", &["IPv6"]));
        assert_eq!(found(json!({"clusterIP": "fd00::1"}), &["IPv4"]), Err(vec!["spec.clusterIPs[0]".into()]));
        assert_eq!(found(json!({"ipFamilyPolicy": "PreferDualStack"}), &["IPv4"]), one("PreferDualStack", &["IPv4"]));
        assert_eq!(found(json!({"ipFamilyPolicy": "PreferDualStack"}), &both), one("PreferDualStack", &both));
        assert_eq!(found(json!({"ipFamilyPolicy": "RequireDualStack"}), &["IPv4"]), Err(vec![POLICY.into()]));
        assert_eq!(found(json!({"clusterIP": "None"}), &["IPv4"]), one("RequireDualStack", &both));
        assert_eq!(found(json!({"clusterIPs": ["10.0.0.1"]}), &both), Err(vec![IPS.into()]));
    }

    #[test]
    fn an_update_keeps_allocated_addresses_and_node_ports() {
        let old = json!({"spec": {"type": "NodePort", "clusterIP": "10.0.0.1", "clusterIPs": ["10.0.0.1"],
            "ports": [{"name": "a", "port": 1, "nodePort": 30001}, {"name": "b", "port": 2, "nodePort": 30002}]}});
        let mut new =
            json!({"spec": {"type": "NodePort", "ports": [{"name": "b", "port": 3}, {"name": "c", "port": 1}]}});
        keep_allocated(&mut new, &old);
        assert_eq!(new.text(IP), "10.0.0.1");
        let ports: Vec<_> = new.items("spec.ports").iter().map(|port| port.int("nodePort")).collect();
        assert_eq!(ports, [Some(30002), None]);
    }
}
