//! Tells the kubelets which extended resources stand for devices.
//!
//! After a migration, pods start before the plugins have registered. They would otherwise start without their devices.

use super::{Plan, convert, unsupported};
use skiff_object::TreePath;

/// `annotation` is that of a Node in which its kubelet lists them.
pub fn mark_resources(plan: &mut Plan, annotation: &str) {
    if !unsupported::has_device_plugins(&plan.objects) {
        return;
    }
    for (key, node) in plan.objects.iter_mut().filter(|(_, object)| object.key().resource() == "nodes") {
        let mut tree = node.tree();
        let names = tree.map("status.capacity").into_iter().flatten().map(|(name, _)| name.to_string());
        let names =
            names.filter(|name| name.contains('/') && !name.contains("kubernetes.io/")).collect::<Vec<_>>().join(",");
        if names.is_empty() {
            continue;
        }

        tree["metadata"]["annotations"][annotation] = names.as_str().into();
        *node = convert::encode(node.key().clone(), node.revision(), &tree);
        let reason = format!(
            "pods wait for device plugins for {names}; remove other resources from the annotation {annotation}"
        );
        plan.changed.entry(reason).or_default().insert(key.clone());
    }
}
