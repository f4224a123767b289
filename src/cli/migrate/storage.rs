//! Keeps new data out of the directories that `k3s-uninstall.sh` deletes.

use std::collections::BTreeSet;
use std::path::Path;

use skiff_object::{Tree, TreePath};

use super::source::Source;
use super::{Distribution, Plan, convert};

const CONFIG_MAP: &str = "configmaps/kube-system/local-path-config";
const PATH_FLAG: &str = "default-local-storage-path";
const K3S_DIRS: [&str; 2] = ["/var/lib/rancher/k3s", "/etc/rancher/k3s"];

/// Lets new local volumes be created in `dir` instead of k3s's directory, and warns of other settings that name it.
pub fn relocate(source: &Source, plan: &mut Plan, dir: &str) {
    if source.distribution != Distribution::K3s {
        return;
    }
    let data_dir = plan.source_data_dir.clone();
    let is_deleted = |path: &str| {
        let mut dirs = K3S_DIRS.into_iter().chain(data_dir.as_deref());
        path.starts_with('/')
            && (dirs.any(|dir| Path::new(path).starts_with(dir)) || source.path(path).starts_with(&source.dir))
    };

    for (key, object) in &mut plan.objects {
        let is_class = object.key().resource() == "storageclasses.storage.k8s.io";
        if key != CONFIG_MAP && !is_class {
            continue;
        }
        let mut tree = object.tree();
        let is_changed = match is_class {
            true => relocate_class(&mut tree, &is_deleted, dir),
            false => relocate_config(&mut tree, &is_deleted, dir),
        };
        if is_changed {
            *object = convert::encode(object.key().clone(), object.revision(), &tree);
            let reason = format!("new volumes are created in {dir}, since uninstalling k3s deletes its directory");
            plan.changed.entry(reason).or_default().insert(key.clone());
        }
    }

    if plan.flags.last(PATH_FLAG).is_some_and(is_deleted) {
        plan.flags.0.remove(PATH_FLAG);
    }
    for (name, values) in &plan.flags.0 {
        for path in values.iter().filter(|value| is_deleted(value)) {
            plan.warnings.push(format!("the setting {name} names {path}: move that before you uninstall k3s"));
        }
    }
}

/// A class may choose one of the configured paths.
fn relocate_class(class: &mut Tree, is_deleted: &dyn Fn(&str) -> bool, dir: &str) -> bool {
    let mut is_changed = false;
    for field in ["parameters.nodePath", "metadata.annotations.nodePath"] {
        if class.text("provisioner") == "rancher.io/local-path" && is_deleted(class.text(field)) {
            class.set(field, dir);
            is_changed = true;
        }
    }
    is_changed
}

/// A `sharedFileSystemPath` stays: it is a mount point, which a directory on each node cannot replace.
fn relocate_config(config_map: &mut Tree, is_deleted: &dyn Fn(&str) -> bool, dir: &str) -> bool {
    let Some(text) = config_map.at_mut("data").and_then(|data| data.get_mut("config.json")) else { return false };
    // The provisioner reports an invalid file, and uses its own directory.
    let Ok(mut config) = serde_json::from_str::<Tree>(text.as_str().unwrap_or_default()) else { return false };

    let mut is_changed = relocate_nodes(&mut config, is_deleted, dir);
    let classes = config.map("storageClassConfigs").into_iter().flatten();
    for name in classes.map(|(name, _)| name.to_string()).collect::<Vec<_>>() {
        is_changed |= relocate_nodes(&mut config["storageClassConfigs"][name.as_str()], is_deleted, dir);
    }
    *text = config.to_string().into();
    is_changed
}

fn relocate_nodes(config: &mut Tree, is_deleted: &dyn Fn(&str) -> bool, dir: &str) -> bool {
    let mut is_changed = false;
    for node in config.at_mut("nodePathMap").and_then(Tree::as_array_mut).into_iter().flatten() {
        let Some(paths) = node.at_mut("paths").and_then(Tree::as_array_mut) else { continue };
        for path in paths.iter_mut().filter(|path| path.as_str().is_some_and(is_deleted)) {
            *path = dir.into();
            is_changed = true;
        }

        // The provisioner refuses a path that is listed twice.
        let mut seen = BTreeSet::new();
        paths.retain(|path| seen.insert(path.to_string()));
    }
    is_changed
}
