//! Topology aware routing: assigns a Service's endpoints to zones in proportion to the zones' allocatable CPU.
//!
//! An endpoint serves its own zone unless another zone has too few. If a zone would be overloaded, there are no hints.

use std::collections::BTreeMap;

use super::ZONE;
use skiff_client::{Change, Indexer, ObjectView, Snapshot};
use skiff_object::tree::json;
use skiff_object::view::{Node, Service};
use skiff_object::{Key, ObjectRef, Quantity, Tree, TreePath, View};

/// In order of precedence.
const ANNOTATIONS: [&str; 2] = ["service.kubernetes.io/topology-aware-hints", "service.kubernetes.io/topology-mode"];
const CONTROL_PLANE_LABELS: [&str; 2] = ["node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master"];
/// Maximum load of an endpoint, relative to an even distribution.
const LOAD_PERCENT_MAX: u128 = 120;

/// The Services that ask for hints, under the empty value.
pub static ENABLED: Indexer = Indexer {
    resource: Service::RESOURCE,
    values: |service| ObjectView::new(service).filter(is_enabled).map(|_| String::new()).into_iter().collect(),
};

/// Nodes by their [`capacity`], as `zone/millicores`.
pub static CAPACITY: Indexer = Indexer {
    resource: Node::RESOURCE,
    values: |node| {
        let capacity = ObjectView::new(node).and_then(|node| capacity(&node));
        capacity.map(|(zone, millis)| format!("{zone}/{millis}")).into_iter().collect()
    },
};

/// Why a Service gets no hints.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoHints {
    #[error("a ready node has no zone label or no allocatable CPU")]
    IncompleteNode,
    #[error("fewer than two zones have ready nodes outside the control plane")]
    SingleZone,
    #[error("an endpoint has no zone")]
    EndpointWithoutZone,
    #[error("{endpoints} endpoints are too few to balance {zones} zones")]
    TooFewEndpoints { endpoints: usize, zones: usize },
}

pub fn is_enabled(service: &ObjectView<Service>) -> bool {
    matches!(ANNOTATIONS.iter().find_map(|key| service.meta().annotation(key)), Some("Auto" | "auto"))
}

/// The Services whose hints depend on a change of a node.
pub fn services_of_node(snap: &Snapshot, change: &Change) -> Vec<Key> {
    let of = |node: Option<&ObjectRef>| capacity(&ObjectView::new(node?)?);
    if of(change.before.as_ref()) == of(change.after.as_ref()) {
        return Vec::new();
    }
    snap.index(&ENABLED).keys("").cloned().collect()
}

/// Sets `hints.forZones` on all ready endpoints of one address family, or on none.
pub fn add_hints<'a>(snap: &Snapshot, endpoints: impl Iterator<Item = &'a mut Tree>) -> Result<(), NoHints> {
    let ready: Vec<&mut Tree> = endpoints.filter(|endpoint| endpoint.flag("conditions.ready") == Some(true)).collect();
    let zones = ready.iter().map(|endpoint| endpoint.text("zone").to_owned()).collect();
    for (endpoint, zone) in ready.into_iter().zip(assign(&cpu_by_zone(snap)?, zones)?) {
        endpoint.set("hints.forZones", json!([{"name": zone}]));
    }
    Ok(())
}

/// The zone and millicores of a node that counts as a source of traffic.
fn capacity(node: &ObjectView<Node>) -> Option<(String, u128)> {
    if !node.is_ready() || CONTROL_PLANE_LABELS.iter().any(|label| node.meta().label(label).is_some()) {
        return None;
    }
    let cpu = node.status.allocatable.get("cpu").and_then(|cpu| Quantity::parse(cpu).ok());
    let millis = cpu.and_then(|cpu| u128::try_from(cpu.millis()).ok()).unwrap_or(0);
    Some((node.meta().label(ZONE).unwrap_or_default().to_owned(), millis))
}

fn cpu_by_zone(snap: &Snapshot) -> Result<BTreeMap<String, u128>, NoHints> {
    let mut zones = BTreeMap::<String, u128>::new();
    for (capacity, nodes) in snap.index(&CAPACITY).values("") {
        let parsed = capacity.rsplit_once('/').and_then(|(zone, millis)| Some((zone, millis.parse::<u128>().ok()?)));
        let (zone, millis) =
            parsed.filter(|(zone, millis)| !zone.is_empty() && *millis > 0).ok_or(NoHints::IncompleteNode)?;
        *zones.entry(zone.to_owned()).or_default() += millis * nodes as u128;
    }
    if zones.len() < 2 { Err(NoHints::SingleZone) } else { Ok(zones) }
}

/// Maps the zone that each endpoint is in to the zone that it serves.
fn assign(cpu: &BTreeMap<String, u128>, mut zones: Vec<String>) -> Result<Vec<String>, NoHints> {
    if zones.iter().any(String::is_empty) {
        return Err(NoHints::EndpointWithoutZone);
    }
    let too_few = NoHints::TooFewEndpoints { endpoints: zones.len(), zones: cpu.len() };
    let (count, total) = (zones.len() as u128, cpu.values().sum::<u128>());
    let minimum = |millis: u128| (millis * count * 100).div_ceil(total * LOAD_PERCENT_MAX);
    let mut missing: BTreeMap<&str, u128> = cpu.iter().map(|(zone, cpu)| (zone.as_str(), minimum(*cpu))).collect();
    if missing.values().sum::<u128>() > count {
        return Err(too_few);
    }
    let mut spare = Vec::new();
    for zone in &mut zones {
        match missing.get_mut(zone.as_str()) {
            Some(needed) if *needed > 0 => *needed -= 1,
            _ => spare.push(zone),
        }
    }
    let vacancies = missing.into_iter().flat_map(|(zone, needed)| (0..needed).map(move |_| zone));
    for (zone, vacancy) in spare.into_iter().zip(vacancies) {
        vacancy.clone_into(zone);
    }
    Ok(zones)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::endpoints::slices::CONTROLLER;
    use crate::testing::plan_of;
    use skiff_object::kind::SERVICE;

    /// Zones are letters, starting with `a`.
    fn assigned(cpu: &[u128], endpoints: &str) -> Result<String, NoHints> {
        let cpu = ('a'..='z').map(String::from).zip(cpu.iter().copied()).collect();
        assign(&cpu, endpoints.chars().map(String::from).collect()).map(|zones| zones.concat())
    }

    #[test]
    fn endpoints_serve_their_own_zone_unless_another_has_too_few() {
        assert_eq!(assigned(&[1, 1, 1], "cab").unwrap(), "cab");
        assert_eq!(assigned(&[1, 1], "aaaabbb").unwrap(), "aaaabbb");
        assert_eq!(assigned(&[1, 1], "aaab").unwrap(), "aabb");
        assert_eq!(assigned(&[3, 1], "aabb").unwrap(), "aaba");
        assert_eq!(assigned(&[1, 1], "aab"), Err(NoHints::TooFewEndpoints { endpoints: 3, zones: 2 }));
    }

    #[test]
    fn the_annotation_gives_hints_or_an_event() {
        let plan = |zone: &str| {
            let node = r#"status={"allocatable":{"cpu":"2"},"conditions":[{"type":"Ready","status":"True"}]}"#;
            let text = format!(
                r#"svc web spec.selector={{"app":"web"}} metadata.annotations={{"service.kubernetes.io/topology-mode":"Auto"}}
                node n1 {node} labels={ZONE}:a
                node n2 {node} labels={ZONE}:{zone}
                pod a labels=app:web node=n1 ip=10.42.0.2 ready
                pod b labels=app:web node=n1 ip=10.42.0.3 ready"#
            );
            plan_of(&CONTROLLER, &SERVICE.key("default", "web"), &text)
        };
        let (two_zones, one_zone) = (plan("b"), plan("a"));
        assert!(two_zones.contains(r#""forZones":[{"name":"b"}]"#), "{two_zones}");
        assert!(one_zone.contains("TopologyAwareHintsDisabled") && !one_zone.contains("forZones"), "{one_zone}");
    }
}
