//! `metrics.k8s.io`: what nodes and pods use, worked out on each read.
//!
//! Not in [`super::RESOURCES`]: the group is served only while the component is enabled.

use super::{Cell, Column, ResourceDef, Verbs, Version};
use skiff_object::tree::{Tree, TreePath};
use skiff_object::{Quantity, quantity::QuantityError};

pub const GROUP: &str = "metrics.k8s.io";

pub static RESOURCES: &[&ResourceDef] = &[&NODES, &PODS];

static NODES: ResourceDef = ResourceDef {
    verbs: Verbs::ReadOnly,
    columns: COLUMNS,
    ..ResourceDef::cluster(
        GROUP,
        "NodeMetrics",
        "nodes",
        "",
        &[Version::on("v1beta1", "io.k8s.metrics.pkg.apis.metrics.v1beta1.NodeMetrics")],
    )
};

static PODS: ResourceDef = ResourceDef {
    verbs: Verbs::ReadOnly,
    columns: COLUMNS,
    ..ResourceDef::namespaced(
        GROUP,
        "PodMetrics",
        "pods",
        "",
        &[Version::on("v1beta1", "io.k8s.metrics.pkg.apis.metrics.v1beta1.PodMetrics")],
    )
};

const COLUMNS: &[Column] = &[
    Column::NAME,
    Column { format: "quantity", ..Column::with("cpu", |object| total(object, "cpu")) },
    Column { format: "quantity", ..Column::with("memory", |object| total(object, "memory")) },
    Column { format: "duration", ..Column::new("Window", Cell::Path("window")) },
];

/// A node's use, or the sum over a pod's containers.
fn total(object: &Tree, resource: &str) -> Tree {
    let amount = |of: &Tree| Quantity::parse(of.get("usage").map_or("", |usage| usage.text(resource)));
    let sum = match object.get("containers").and_then(Tree::as_array) {
        Some(containers) => containers
            .iter()
            .try_fold(Quantity::ZERO, |sum, container| Ok::<_, QuantityError>(sum + amount(container)?)),
        None => amount(object),
    };
    sum.map_or_else(|_| "".into(), |sum| sum.to_string().into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::json;

    #[test]
    fn a_pod_uses_what_its_containers_do() {
        let usage = |cpu: &str| json!({"usage": {"cpu": cpu, "memory": "1536Ki"}});
        let pod = json!({"containers": [usage("250m"), usage("1500000n")]});
        assert_eq!((total(&pod, "cpu"), total(&pod, "memory")), ("251500u".into(), "3Mi".into()));
        assert_eq!(total(&usage("1"), "cpu"), Tree::from("1"));
    }
}
