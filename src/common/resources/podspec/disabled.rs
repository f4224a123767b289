//! Drops the fields of disabled feature gates from pod specs, unless the old spec uses them.

use crate::check::at;
use crate::defaults::each;
use skiff_object::tree::{Tree, TreePath};

const CONTAINERS: [&str; 3] = ["initContainers", "containers", "ephemeralContainers"];

/// `old` is the stored spec, or `null` for new objects.
pub fn drop(spec: &mut Tree, old: &Tree) {
    if !old.has("schedulingGroup") {
        spec.unset("schedulingGroup");
    }
    for source in ["clusterTrustBundle", "podCertificate"] {
        if !is_projected(old, source) {
            each(spec, "volumes", |volume| each(volume, "projected.sources", |from| drop_field(from, source)));
        }
    }
    if !has_stop_signal(old) {
        for list in CONTAINERS {
            each(spec, list, |container| {
                if container.has("lifecycle.stopSignal") {
                    container.unset("lifecycle.stopSignal");
                    if container.map("lifecycle").is_none_or(|lifecycle| lifecycle.is_empty()) {
                        container.unset("lifecycle");
                    }
                }
            });
        }
    }
}

/// Like [`drop`], for the template at `path`.
pub fn drop_of_template(new: &mut Tree, old: &Tree, path: &str) {
    let path = format!("{path}.spec");
    if let Some(spec) = new.at_mut(&path) {
        drop(spec, at(old, &path));
    }
}

fn drop_field(tree: &mut Tree, field: &str) {
    tree.unset(field);
}

fn is_projected(spec: &Tree, source: &str) -> bool {
    let mut sources = spec.items("volumes").iter().flat_map(|volume| volume.items("projected.sources"));
    sources.any(|from| from.has(source))
}

fn has_stop_signal(spec: &Tree) -> bool {
    let mut containers = CONTAINERS.iter().flat_map(|list| spec.items(list));
    containers.any(|container| container.has("lifecycle.stopSignal"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::json;

    #[test]
    fn disabled_fields_are_dropped_unless_already_in_use() {
        let spec = json!({
            "schedulingGroup": {"podGroupName": "g"},
            "containers": [{"lifecycle": {"stopSignal": "SIGTERM"}}],
            "volumes": [{"projected": {"sources": [{"clusterTrustBundle": {"path": "p"}}, {"secret": {}}]}}],
        });
        let (mut new, mut same) = (spec.clone(), spec.clone());
        drop(&mut new, &Tree::Null);
        drop(&mut same, &spec);
        assert_eq!(new, json!({"containers": [{}], "volumes": [{"projected": {"sources": [{}, {"secret": {}}]}}]}));
        assert_eq!(same, spec);
    }
}
