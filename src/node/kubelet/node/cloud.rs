//! The parts of the Node object that concern an external cloud controller manager. Pure.

use std::net::IpAddr;

use skiff_object::tree::json;
use skiff_object::{Tree, TreePath};

/// Keeps pods away until the cloud controller manager has initialized the node and removed it.
const UNINITIALIZED_TAINT: &str = "node.cloudprovider.kubernetes.io/uninitialized";
/// Tells the cloud controller manager which of the machine's addresses to use.
const NODE_IP_ANNOTATION: &str = "alpha.kubernetes.io/provided-node-ip";

#[derive(Clone, Debug, Default)]
pub struct Cloud {
    /// `--cloud-provider=external`
    pub is_external: bool,
    pub provider_id: Option<String>,
    /// `--node-ip`; empty if the addresses were detected.
    pub node_ips: Vec<IpAddr>,
}

impl Cloud {
    /// Completes a Node object that is about to be created.
    pub fn register(&self, node: &mut Tree) {
        if let Some(id) = &self.provider_id {
            node.set("spec.providerID", id.as_str());
        }
        let mut taints = node.items("spec.taints").to_vec();
        if self.is_external && taints.iter().all(|taint| taint.text("key") != UNINITIALIZED_TAINT) {
            taints.push(json!({"key": UNINITIALIZED_TAINT, "value": "true", "effect": "NoSchedule"}));
            node.set("spec.taints", taints);
        }
        self.annotate(node);
    }

    /// Sets or removes the annotation with the configured addresses.
    pub(crate) fn annotate(&self, node: &mut Tree) {
        if self.is_external && !self.node_ips.is_empty() {
            let ips: Vec<String> = self.node_ips.iter().map(ToString::to_string).collect();
            node["metadata"]["annotations"][NODE_IP_ANNOTATION] = ips.join(",").into();
        } else if let Some(annotations) = node.at_mut("metadata.annotations").and_then(Tree::as_object_mut) {
            annotations.remove(NODE_IP_ANNOTATION);
        }
    }

    /// Whether the kubelet leaves the addresses in `status` alone. It sets the first ones, so that the cloud controller
    /// manager can run on this node.
    pub(crate) fn owns_addresses(&self, status: &Tree) -> bool {
        self.is_external && !status.items("addresses").is_empty()
    }
}
