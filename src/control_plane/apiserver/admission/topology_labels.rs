//! PodTopologyLabels: a pod carries the zone and region of its node, for its own downward API.

use super::Attributes;
use super::plugin::Plugin;
use skiff_object::Status;
use skiff_object::tree::{Map, Tree, TreePath};

pub const COPIED: &[&str] = &["topology.kubernetes.io/region", "topology.kubernetes.io/zone"];

pub struct PodTopologyLabels;

impl Plugin for PodTopologyLabels {
    fn admit(&self, on: &Attributes<'_>, object: &mut Tree, _: &mut Vec<String>) -> Result<(), Status> {
        let node = match on.subresource {
            "" => object.text("spec.nodeName"),
            // The pod gets the labels of its Binding.
            "binding" if object.text("target.kind") == "Node" => object.text("target.name"),
            _ => "",
        };
        if node.is_empty() {
            return Ok(());
        }
        let Some(node) = on.get("nodes", "", node) else { return Ok(()) };
        for label in COPIED {
            if let Some(value) = node.meta().label(label) {
                set_label(object, label, value);
            }
        }
        Ok(())
    }
}

pub fn set_label(object: &mut Tree, label: &str, value: &str) {
    object.set_default("metadata.labels", Map::new());
    if let Some(labels) = object.at_mut("metadata.labels").and_then(Tree::as_object_mut) {
        labels.insert(label.to_owned().into(), value.into());
    }
}
