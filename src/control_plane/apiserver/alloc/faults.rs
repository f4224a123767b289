//! Finds stored Services with addresses or ports that the allocator would not give them.
//!
//! They come from a narrower `--service-node-port-range`, or from the data of another cluster. Nothing is repaired: clients
//! depend on these values, so only the owner can replace them.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use ipnet::IpNet;

use super::{Allocations, Allocator};
use skiff_object::view::{Service, ServiceCidr};
use skiff_object::{GroupResource, ObjectRef};
use skiff_store::{KeyRange, State};

/// A warning about a Service.
pub struct AllocationFault {
    pub service: ObjectRef,
    /// Upstream's reason for the Event.
    pub reason: &'static str,
    pub message: String,
}

impl Allocator {
    /// Checks all stored Services.
    pub fn faults(&self) -> Vec<AllocationFault> {
        let state = self.store.state();
        // A ServiceCIDR that is being deleted still covers the addresses that it has given.
        let mut cidrs = self.cidrs.clone();
        for object in state.range(&KeyRange::resource(&GroupResource::new("networking.k8s.io", "servicecidrs"))) {
            cidrs.extend(object.view::<ServiceCidr>().networks());
        }
        find(&state, &cidrs, &self.ports)
    }
}

fn find(state: &State, cidrs: &[IpNet], ports: &RangeInclusive<u16>) -> Vec<AllocationFault> {
    let mut faults = Vec::new();
    let mut used = Allocations::default();
    for object in state.range(&KeyRange::resource(&GroupResource::new("", "services"))) {
        let mut own = Allocations::default();
        own.add_service(&object.view::<Service>());
        for (reason, fault) in check(&own, &used, cidrs, ports) {
            let message = format!("{fault}; recreate the Service");
            faults.push(AllocationFault { service: object.clone(), reason, message });
        }
        used.add(&own);
    }
    faults
}

/// The reason and description of each fault in the values of one Service.
fn check(
    own: &Allocations,
    others: &Allocations,
    cidrs: &[IpNet],
    ports: &RangeInclusive<u16>,
) -> BTreeSet<(&'static str, String)> {
    let mut faults = BTreeSet::new();
    for address in &own.addresses {
        if !cidrs.iter().any(|cidr| cidr.contains(address)) {
            faults.insert(("ClusterIPOutOfRange", format!("Cluster IP {address} is in no Service CIDR")));
        }
        if others.addresses.contains(address) {
            faults.insert(("ClusterIPAlreadyAllocated", format!("Another Service has the cluster IP {address}")));
        }
    }
    for port in &own.ports {
        if !ports.contains(port) {
            let first = ports.start();
            let last = ports.end();
            faults.insert(("PortOutOfRange", format!("Node port {port} is outside the range {first}-{last}")));
        }
        if others.ports.contains(port) {
            faults.insert(("PortAlreadyAllocated", format!("Another Service has the node port {port}")));
        }
    }
    faults
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::subresource_tests::ok;
    use crate::testing::world;
    use skiff_object::tree::json;

    #[tokio::test]
    async fn values_outside_of_narrower_ranges_are_reported() {
        let world = world().await;
        let ports = ["TCP", "UDP"].map(
            |protocol| json!({"name": protocol.to_lowercase(), "protocol": protocol, "port": 53, "nodePort": 32_000}),
        );
        let spec = json!({"type": "NodePort", "clusterIP": "10.43.1.9", "ports": ports});
        ok(&world, "POST services", json!({"metadata": {"name": "s"}, "spec": spec})).await;
        assert!(world.api.allocator.faults().is_empty());

        let faults = find(&world.api.state(), &["10.43.0.0/24".parse().unwrap()], &(30_000..=31_000));
        let reasons: Vec<&str> = faults.iter().map(|fault| fault.reason).collect();
        assert_eq!(reasons, ["ClusterIPOutOfRange", "PortOutOfRange"]);
    }

    #[test]
    fn values_of_two_services_are_reported() {
        let values = Allocations { addresses: ["10.43.0.9".parse().unwrap()].into(), ports: [30_080].into() };
        let faults = check(&values, &values, &["10.43.0.0/24".parse().unwrap()], &(30_000..=31_000));
        let reasons: Vec<&str> = faults.iter().map(|(reason, _)| *reason).collect();
        assert_eq!(reasons, ["ClusterIPAlreadyAllocated", "PortAlreadyAllocated"]);
    }
}
