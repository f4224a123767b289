//! Reports the directories of volumes and snapshots that have no object, as the newest ones after a restore.
//!
//! It erases none of them. The hourly [visit](super::visits) renews the Event before it expires.

use std::cell::LazyCell;
use std::path::{Path, PathBuf};

use super::visits::TIMEOUT;
use super::{Failure, Provisioner, reclaim, snapshot, volume};
use crate::shared::unlisted;
use skiff_client::volumes::local::{PROVISIONER, SNAPSHOT_CONTENT, path_of};
use skiff_client::{EventType, ObjectView, Snapshot};
use skiff_object::TreePath;
use skiff_object::kind::NODE;
use skiff_object::view::{Node, PersistentVolume, StorageClass};
use skiff_volume_api::relocation;
use skiff_volume_api::replicated::{COPIES_DIR, REPLICATED_VOLUME, ReplicatedVolume};

const DIRS_PER_REQUEST: usize = 64;
const PATHS_IN_EVENT_MAX: usize = 4;
const REMEDY: &str = "To use one, create a local PersistentVolume with its path, or a VolumeSnapshotContent with the \
                      snapshotHandle NODE:PATH. Otherwise remove it on the node";

#[derive(Debug, Default, PartialEq, Eq)]
struct Findings {
    orphans: Vec<String>,
    /// The directories to list next.
    parents: Vec<String>,
}

impl Provisioner {
    pub(super) async fn report_orphans(&self, node: &ObjectView<Node>) -> Result<(), Failure> {
        let old = self.old_directories(node.name()).await?;
        let mut orphans = self.find_orphans(node.name()).await?;
        orphans.retain(|path| !old.iter().any(|old| Path::new(&old.path).starts_with(path)));
        if orphans.is_empty() {
            return Ok(());
        }

        let what = "directories without a PersistentVolume or VolumeSnapshotContent are kept";
        tracing::warn!(node = node.name(), paths = ?orphans, "{what}. {REMEDY}");
        let mut shown = orphans[..orphans.len().min(PATHS_IN_EVENT_MAX)].join(", ");
        if orphans.len() > PATHS_IN_EVENT_MAX {
            shown.push_str(", and more in the leader's log");
        }
        let message = format!("{what}: {shown}. {REMEDY}");
        self.record_event(&NODE, node.object(), EventType::Warning, "OrphanedVolumeDirectory", message);
        Ok(())
    }

    async fn find_orphans(&self, node: &str) -> Result<Vec<String>, Failure> {
        let before = self.cache.snapshot();
        if !unlisted::is_cached(&before, &SNAPSHOT_CONTENT) || !unlisted::is_cached(&before, &REPLICATED_VOLUME) {
            return Err(Failure::Error("the cache has no snapshots yet".into()));
        }
        let bases = self.config().bases(node).into_iter();
        let own = bases.filter(|base| !base.is_shared || volume::ready_node(&before).as_deref() == Some(node));
        let mut dirs: Vec<String> = own.map(|base| base.path).collect();

        let mut orphans = Vec::new();
        while !dirs.is_empty() {
            let next = dirs.split_off(dirs.len().saturating_sub(DIRS_PER_REQUEST));
            let mut listed = match tokio::time::timeout(TIMEOUT, self.nodes.list(node, &next)).await {
                Err(_) => return Err(Failure::Error("timed out".into())),
                Ok(listed) => listed?,
            };
            // Whatever a node answers, the walk only descends.
            listed.retain(|path| next.iter().any(|dir| Path::new(path).parent() == Some(dir.as_ref())));
            listed.sort();
            listed.dedup();

            let findings = classify(&before, listed);
            orphans.extend(findings.orphans);
            dirs.extend(findings.parents);
        }

        orphans.sort();
        orphans.dedup();
        // Volumes may have been created meanwhile.
        Ok(classify(&self.cache.snapshot(), orphans).orphans)
    }
}

fn classify(snap: &Snapshot, listed: Vec<String>) -> Findings {
    let known = LazyCell::new(|| known_paths(snap));
    // Without one, the name tells volumes from what else an administrator keeps on that disk.
    let has_pattern = snap
        .list::<StorageClass>("")
        .iter()
        .any(|class| class.provisioner == PROVISIONER && class.object().tree().has("parameters.pathPattern"));

    let mut findings = Findings::default();
    for text in listed {
        let path = Path::new(&text);
        let name = text.rsplit('/').next().unwrap_or_default();
        let is_snapshot = path.parent().is_some_and(|dir| dir.ends_with(snapshot::DIR));
        // Older versions left such directories when an erasure failed.
        let is_ours = name.starts_with("..removed-")
            || name.starts_with("pvc-")
            || ((has_pattern || is_snapshot) && !name.starts_with('.') && name != "lost+found");

        if (name == snapshot::DIR || name == COPIES_DIR) && !is_snapshot {
            findings.parents.push(text);
        } else if is_ours && !is_named_after_object(snap, name) && !known.iter().any(|other| other == path) {
            let is_parent = known.iter().any(|other| other.starts_with(path));
            if is_parent { findings.parents.push(text) } else { findings.orphans.push(text) }
        }
    }
    findings
}

/// The usual case, which needs no scan of all volumes. A directory is created before its PersistentVolume.
fn is_named_after_object(snap: &Snapshot, name: &str) -> bool {
    // A move or restore may have left other directories that are named after the same volume.
    let is_current =
        |volume: ObjectView<PersistentVolume>| path_of(&volume).is_none_or(|path| Path::new(&path).ends_with(name));
    let name = name.split('_').next().unwrap_or(name);
    snap.find::<PersistentVolume>("", name).is_some_and(is_current)
        || snap.object(&SNAPSHOT_CONTENT.key("", name)).is_some()
        || snap.claims_naming("").iter().any(|claim| volume::name_for(claim) == name)
}

fn known_paths(snap: &Snapshot) -> Vec<PathBuf> {
    let all = snap.list::<PersistentVolume>("");
    let volumes = all.iter().filter_map(|volume| path_of(volume));
    let records = all.iter().filter_map(|volume| relocation::records(volume.meta()).ok()).flatten();
    let in_progress = records.flat_map(|record| [record.source.plain_path(), record.target.plain_path()]);
    let snapshots = reclaim::kept_snapshots(snap).into_iter().map(|handle| handle.path);
    let copies = ReplicatedVolume::all(snap).into_iter().flat_map(|it| it.status.copies).map(|copy| copy.path);
    volumes.chain(in_progress).chain(snapshots).chain(copies).map(PathBuf::from).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paths(names: &str) -> Vec<String> {
        names.split(' ').map(|name| format!("/srv/{name}")).collect()
    }

    #[test]
    fn only_directories_of_volumes_without_an_object_are_orphans() {
        let snap = crate::testing::snapshot("pv pvc-1\n pv adopted spec.local.path=/srv/pvc-2_a_b\n pvc new");
        let listed = paths("pvc-1_a_b pvc-2_a_b pvc-3_a_b pvc-pvc-new_a_b photos .copy-1 .snapshots .snapshots/s");
        let expected = Findings { orphans: paths("pvc-3_a_b .snapshots/s"), parents: paths(".snapshots") };
        assert_eq!(classify(&snap, listed), expected);
    }

    #[test]
    fn the_copy_that_a_move_has_left_is_an_orphan() {
        let snap = crate::testing::snapshot("pv pvc-1 spec.local.path=/srv/pvc-1_m1_a_b");
        assert_eq!(classify(&snap, paths("pvc-1_a_b pvc-1_m1_a_b")).orphans, paths("pvc-1_a_b"));
    }

    #[test]
    fn with_a_path_pattern_any_name_may_be_a_volume() {
        let class = format!("storageclass c .provisioner={PROVISIONER} parameters.pathPattern=x");
        let snap = crate::testing::snapshot(&format!("{class}\n pv a spec.local.path=/srv/shop/a"));
        let expected = Findings { orphans: paths("shop/b"), parents: paths("shop") };
        assert_eq!(classify(&snap, paths("shop shop/a shop/b lost+found")), expected);
    }
}
