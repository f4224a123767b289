//! Gives the VolumeSnapshots of a lost node to the node that has got its disk.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result};

use super::api::{Api, Detail};
use super::inventory::Inventory;
use skiff_client::volumes::local::{PROVISIONER, SNAPSHOT_CONTENT, SnapshotHandle};
use skiff_object::tree::json;
use skiff_object::{PatchKind, Tree, TreePath};

/// The provisioner erases a snapshot at the handle in this annotation of its content.
const LOCATION: &str = "local.path.provisioner/snapshot-handle";

/// Changes the handles of the snapshots that `node` has, and returns a line for each snapshot of the `lost` nodes.
pub async fn adopt(api: &Api, inventory: &Inventory, lost: &BTreeSet<String>, node: &str) -> Result<String> {
    let contents = match api.list(&SNAPSHOT_CONTENT, "").await {
        // The cluster has no such resource unless somebody has installed it.
        Err(status) if status.code() == 404 => Vec::new(),
        listed => listed.context("cannot list the VolumeSnapshotContents")?,
    };

    let mut out = String::new();
    for content in contents {
        let tree = content.tree();
        let handle = SnapshotHandle::parse(tree.text("status.snapshotHandle"));
        let is_local = tree.text("spec.driver") == PROVISIONER;
        let Some(old) = handle.filter(|handle| is_local && lost.contains(&handle.node)) else { continue };

        let paths = places(&tree, &old, inventory);
        let states = api.inspect(node, &paths, Detail::Existence).await?;
        let name = content.key().name();
        let Some((path, _)) = paths.into_iter().zip(states).find(|(_, state)| state.exists) else {
            out += &format!("warning: the files of the VolumeSnapshotContent {name} were on node {}\n", old.node);
            continue;
        };

        let new = SnapshotHandle { node: node.into(), path }.to_string();
        if !tree.text("spec.source.snapshotHandle").is_empty() {
            // That field is immutable.
            out += &format!("warning: create the VolumeSnapshotContent {name} again, with the snapshotHandle {new}\n");
            continue;
        }
        // The status comes last, since a repeated command goes by it.
        let annotation = json!({"metadata": {"annotations": {LOCATION: new.as_str()}}});
        let status = json!({"status": {"snapshotHandle": new.as_str()}});
        for (subresource, body) in [("", annotation), ("status", status)] {
            let patched =
                api.client.patch(&SNAPSHOT_CONTENT, content.key(), subresource, PatchKind::Merge, &body).await;
            patched.with_context(|| format!("cannot change the VolumeSnapshotContent {name}"))?;
        }
        out += &format!("the VolumeSnapshotContent {name} is now at {new}\n");
    }
    Ok(out)
}

/// A snapshot lies beside its volume, wherever the disk is mounted, or else at its old path. Its name has a UID.
fn places(content: &Tree, old: &SnapshotHandle, inventory: &Inventory) -> Vec<String> {
    let beside_volume = || {
        let volume = inventory.volumes.iter().find(|it| it.volume == content.text("spec.source.volumeHandle"))?;
        let old = Path::new(&old.path);
        let path = Path::new(&volume.path).parent()?.join(old.parent()?.file_name()?).join(old.file_name()?);
        Some(path.display().to_string())
    };
    [beside_volume(), Some(old.path.clone())].into_iter().flatten().collect()
}
