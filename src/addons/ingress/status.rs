//! Statuses: the published addresses, conditions, and how they are merged into stored objects.

use std::net::IpAddr;

use super::CONTROLLER;
use super::translate::Problem;
use skiff_client::Snapshot;
use skiff_object::tree::json;
use skiff_object::view::Node;
use skiff_object::{ObjectRef, Timestamp, Tree, TreePath};

/// The limit of Gateway API.
const ADDRESSES_MAX: usize = 16;
/// Messages quote values of objects, and are repeated for each parent of a route.
const MESSAGE_BYTES_MAX: usize = 1024;

/// The addresses of the first ready nodes.
pub fn addresses(snap: &Snapshot) -> Vec<IpAddr> {
    let mut all: Vec<IpAddr> = snap.range("nodes/").flat_map(node_addresses).take(ADDRESSES_MAX).collect();
    all.sort_unstable();
    all.dedup();
    all
}

/// The external addresses of a ready node, or else its internal ones.
pub fn node_addresses(object: &ObjectRef) -> Vec<IpAddr> {
    let node = object.view::<Node>();
    if !node.is_ready() || object.meta().label("node.kubernetes.io/exclude-from-external-load-balancers").is_some() {
        return Vec::new();
    }
    let kind = if node.address("ExternalIP").is_some() { "ExternalIP" } else { "InternalIP" };
    node.status.addresses.iter().filter(|it| it.kind == kind).filter_map(|it| it.address.parse().ok()).collect()
}

pub fn of_ingress(addresses: &[IpAddr]) -> Tree {
    let entries: Vec<Tree> = addresses.iter().map(|ip| json!({"ip": ip.to_string()})).collect();
    if entries.is_empty() { json!({"loadBalancer": {}}) } else { json!({"loadBalancer": {"ingress": entries}}) }
}

pub fn condition(kind: &str, is_true: bool, reason: &str, message: &str) -> Tree {
    json!({"type": kind, "status": if is_true { "True" } else { "False" }, "reason": reason, "message": shorten(message)})
}

pub fn shorten(message: &str) -> &str {
    &message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)]
}

/// A condition that is true unless there is a problem.
pub fn outcome(kind: &str, problem: Option<&Problem>) -> Tree {
    match problem {
        Some(Problem(reason, message)) => condition(kind, false, reason, message),
        None => condition(kind, true, kind, ""),
    }
}

/// The status to store in `object`. Keeps transition times, and what other controllers wrote, in its place.
pub fn merge(object: &Tree, mut status: Tree, now: Timestamp) -> Tree {
    let generation = object.int("metadata.generation").unwrap_or_default();
    let stamp = |new: &mut Tree, old: Option<&Tree>| {
        let Some(Tree::Array(conditions)) = new.at_mut("conditions") else { return };
        let old = old.map_or(&[][..], |old| old.items("conditions"));
        for condition in conditions.iter_mut() {
            let same = old.iter().find(|old| ["type", "status"].iter().all(|it| old.at(it) == condition.at(it)));
            let since = same.map_or_else(|| now.to_string(), |old| old.text("lastTransitionTime").to_owned());
            condition.set("lastTransitionTime", since);
            condition.set("observedGeneration", generation);
        }
        conditions.extend(old.iter().filter(|old| old.text("type").contains('/')).cloned());
    };
    stamp(&mut status, object.at("status"));
    if let Some(Tree::Array(listeners)) = status.at_mut("listeners") {
        for new in listeners {
            stamp(new, object.items("status.listeners").iter().find(|old| old.at("name") == new.at("name")));
        }
    }
    for (list, reference) in [("parents", "parentRef"), ("ancestors", "ancestorRef")] {
        let Some(Tree::Array(parents)) = status.at_mut(list) else { continue };
        let mut own = std::mem::take(parents);
        for old in object.items(&format!("status.{list}")) {
            if old.text("controllerName") != CONTROLLER {
                parents.push(old.clone());
            } else if let Some(index) = own.iter().position(|new| new.at(reference) == old.at(reference)) {
                stamp(&mut own[index], Some(old));
                parents.push(own.remove(index));
            }
        }
        own.iter_mut().for_each(|new| stamp(new, None));
        parents.extend(own);
    }
    status
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merging_keeps_other_controllers_and_settles() {
        let parent = |name: &str, controller: &str| json!({"parentRef": {"name": name}, "controllerName": controller, "conditions": [outcome("Accepted", None)]});
        let parents = [parent("deleted", CONTROLLER), parent("theirs", "example.com/other")];
        let mut route = json!({"metadata": {"generation": 3}, "status": {"parents": parents}});
        let wanted = json!({"parents": [parent("ours", CONTROLLER)]});
        let merged = merge(&route, wanted.clone(), Timestamp::from_secs(1));
        let [theirs, ours] = merged.items("parents") else { panic!("{merged}") };
        assert_eq!(*theirs, parents[1]);
        assert_eq!(ours.items("conditions")[0].int("observedGeneration"), Some(3));
        route.set("status", merged.clone());
        assert_eq!(merge(&route, wanted, Timestamp::from_secs(2)), merged);
    }
}
