//! Autonomous nodes, whose pods are presumed to keep running while the node is unreachable.

use skiff_client::ObjectView;
use skiff_object::view::{AUTONOMOUS_LABEL, Node, Pod};

/// The reason of the `Ready` condition of such a pod, until its kubelet reports again. The node's own condition cannot
/// tell: it may be true again before that of the pod is.
pub const UNREACHABLE: &str = "NodeUnreachable";

pub fn is_autonomous(node: &ObjectView<Node>) -> bool {
    node.meta().label(AUTONOMOUS_LABEL) == Some("true")
}

pub fn is_on_its_own(node: &ObjectView<Node>) -> bool {
    is_autonomous(node) && node.condition("Ready").is_some_and(|ready| ready.status == "Unknown")
}

/// Whether the pod was ready when its autonomous node was last heard from.
pub fn was_ready(pod: &Pod) -> bool {
    pod.condition("Ready").is_some_and(|ready| ready.reason == UNREACHABLE)
}
