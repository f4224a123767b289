//! Nodes and their leases.

use super::common::{Amounts, Condition, condition};
use super::placement::Taint;
use crate::time::Timestamp;

views! { Node = "nodes", Lease = "leases.coordination.k8s.io" }

/// With the value `true`, the node keeps its pods while it is unreachable. Nodes cannot set labels with this prefix.
pub const AUTONOMOUS_LABEL: &str = "node-restriction.kubernetes.io/autonomous";
/// A kubelet puts this into the condition `Ready` during a shutdown, as upstream's does.
pub const SHUTTING_DOWN: &str = "node is shutting down";
pub const OUT_OF_SERVICE_TAINT: &str = "node.kubernetes.io/out-of-service";
/// With this value, fail-over has set that taint. Only the pods of the node's lease have ended, and others may run on.
pub const FENCED_VALUE: &str = "skiff-failover";

fields! {
    Node {
        spec: NodeSpec,
        status: NodeStatus,
    }

    NodeSpec {
        #[serde(rename = "podCIDR")]
        pod_cidr: String,
        #[serde(rename = "podCIDRs")]
        pod_cidrs: Vec<String>,
        unschedulable: bool,
        taints: Vec<Taint>,
    }

    NodeStatus {
        allocatable: Amounts,
        conditions: Vec<Condition>,
        addresses: Vec<NodeAddress>,
        images: Vec<NodeImage>,
        daemon_endpoints: DaemonEndpoints,
        volumes_attached: Vec<AttachedVolume>,
        volumes_in_use: Vec<String>,
        node_info: NodeSystemInfo,
    }

    NodeSystemInfo {
        kubelet_version: String,
    }

    NodeAddress {
        #[serde(rename = "type")]
        kind: String,
        address: String,
    }

    NodeImage {
        names: Vec<String>,
        size_bytes: i64,
    }

    DaemonEndpoints {
        kubelet_endpoint: Port,
    }

    Port {
        #[serde(rename = "Port")]
        port: i32,
    }

    AttachedVolume {
        name: String,
    }

    Lease {
        spec: LeaseSpec,
    }

    LeaseSpec {
        renew_time: Option<Timestamp>,
    }
}

impl Node {
    pub fn condition(&self, kind: &str) -> Option<&Condition> {
        condition(&self.status.conditions, kind)
    }

    pub fn is_ready(&self) -> bool {
        self.condition("Ready").is_some_and(Condition::is_true)
    }

    /// Whether an administrator has declared that the machine is switched off.
    pub fn is_out_of_service(&self) -> bool {
        self.spec.taints.iter().any(|taint| taint.key == OUT_OF_SERVICE_TAINT && taint.value != FENCED_VALUE)
    }

    /// The first address of the type, such as `InternalIP`.
    pub fn address(&self, kind: &str) -> Option<&str> {
        self.status.addresses.iter().find(|address| address.kind == kind).map(|address| address.address.as_str())
    }
}
