//! Where a local volume is, and where it may be put: the provisioner's rules, for moves and restores. Pure.

use std::path::Path;

use super::config::Config;
use super::{CONFIG, reclaim, sources, volume};
use skiff_client::Snapshot;
use skiff_client::volumes::Volume;
use skiff_client::volumes::local::{BASE_END, path_of};
use skiff_object::kind::{CONFIG_MAP, PERSISTENT_VOLUME_CLAIM};
use skiff_object::view::StorageClass;
use skiff_object::{Tree, TreePath};
use skiff_volume_api::relocation::Place;
use skiff_volume_api::replicated::{self, ReplicatedVolume, Seat};

pub use super::reclaim::is_unwanted;
pub use crate::shared::unlisted::is_cached;

/// The configured directories of all nodes.
pub struct Placement(Config);

impl Placement {
    /// Fails with the reason if `local-path-config` is invalid.
    pub fn read(snap: &Snapshot, default_path: &str) -> Result<Self, String> {
        match snap.object(&CONFIG_MAP.key(CONFIG.0, CONFIG.1)) {
            None => Ok(Self(Config::usual(default_path))),
            Some(map) => Config::read(&map.tree()).map(|(config, _)| Self(config)),
        }
    }

    /// `None` on a file system that all nodes share.
    pub fn place_of(&self, snap: &Snapshot, volume: &Volume) -> Option<Place> {
        volume.required_nodes()?;
        let node = node_of(snap, volume);
        let path = match replicated::name_of(volume) {
            Some(name) => replicated::marked_files_path(&name),
            None => self.0.mark_base(&node, &path_of(volume)?),
        };
        Some(Place { node, path })
    }

    /// A directory for the volume on `node`. It has `id` in its name, and follows no `pathPattern`.
    ///
    /// `node_path` is empty, or the one of the node's directories that it is to be in.
    pub fn new_place(
        &self,
        snap: &Snapshot,
        volume: &Volume,
        node: &str,
        node_path: &str,
        id: &str,
    ) -> Result<Place, String> {
        let number = volume.uid().bytes().map(u64::from).sum();
        let base = self.0.base(volume.class_name(), node, &wanted_base(snap, volume, node_path), number)?;
        if base.is_shared {
            return Err("local-path-config has a shared file system for its storage class".into());
        }

        let claim = volume.spec.claim_ref.as_ref().map(|claim| format!("{}_{}", claim.namespace, claim.name));
        let name = format!("{:.64}_{id}_{:.120}", volume.name(), claim.unwrap_or_default());
        Ok(Place { node: node.into(), path: format!("{}{BASE_END}{name}", base.path) })
    }

    /// Where a backup of a replicated volume puts its temporary files, which would not fit into the volume.
    pub fn staging_path(snap: &Snapshot, volume: &Volume) -> Option<String> {
        let replicated = ReplicatedVolume::of(snap, volume)?;
        let (copies, name) = replicated.status.at(Seat::Owner)?.path.rsplit_once('/')?;
        Some(format!("{copies}{BASE_END}{name}"))
    }

    /// Whether the volume at `place` is in `node_path`, or without that in a directory where its node would put it now.
    pub fn is_in_place(&self, snap: &Snapshot, volume: &Volume, place: &Place, node_path: &str) -> bool {
        let Some((base, _)) = place.path.split_once(BASE_END) else { return false };
        let wanted = wanted_base(snap, volume, node_path);
        (wanted.is_empty() || Path::new(&wanted) == Path::new(base))
            && self.0.base(volume.class_name(), &place.node, base, 0).is_ok()
    }

    /// Where `node` would have the directory `lost` if it had got that disk: at the old path, or in a directory of its own.
    pub fn inherited_places(&self, lost: &Place, node: &str) -> Vec<Place> {
        let split = lost.path.rsplit_once(BASE_END).or_else(|| lost.path.rsplit_once('/'));
        let below = split.map_or(lost.path.as_str(), |(_, below)| below);

        // What a node sees outside of the directories that were given to it by name may be a share of another machine.
        let old_path = (!self.0.names(node)).then(|| lost.path.clone());
        let own = self.0.bases(node).into_iter().filter(|base| !base.is_shared);
        let paths = old_path.into_iter().chain(own.map(|base| format!("{}{BASE_END}{below}", base.path)));

        let mut places: Vec<Place> = paths.map(|path| Place { node: node.into(), path }).collect();
        places.dedup();
        places
    }
}

/// The volume's node, which may be gone. Empty if even its name is unknown.
pub fn node_of(snap: &Snapshot, volume: &Volume) -> String {
    match volume::removal(snap, volume) {
        Ok(Some((node, _))) => node,
        _ => volume.meta().annotation(volume::NODE).unwrap_or_default().to_owned(),
    }
}

/// Changes `tree`, which is that of `volume`, to name another directory.
pub fn switch(snap: &Snapshot, volume: &Volume, tree: &mut Tree, place: &Place) {
    let field = if volume.spec.local.is_some() { "spec.local.path" } else { "spec.hostPath.path" };
    tree.set(field, place.plain_path());
    tree.set("spec.nodeAffinity", volume::affinity(snap, &place.node, &parameter(snap, volume, "nodeAffinityKey")));
    tree["metadata"]["annotations"][volume::NODE] = place.node.as_str().into();
}

/// Another volume whose directory is `place`, is in it, or contains it.
pub fn overlapping(snap: &Snapshot, volume: &Volume, place: &Place) -> Option<Volume> {
    let path = place.plain_path();
    let overlaps = |other: String| Path::new(&other).starts_with(&path) || Path::new(&path).starts_with(&other);
    reclaim::on_node(snap, &place.node)
        .find(|other| other.key() != volume.key() && path_of(other).is_some_and(overlaps))
}

/// The name of a VolumeSnapshot that is still to be taken of the volume.
pub fn pending_snapshot(snap: &Snapshot, volume: &Volume) -> Option<String> {
    let claim = volume.spec.claim_ref.as_ref()?;
    sources::pending_snapshot(snap, &PERSISTENT_VOLUME_CLAIM.key(&claim.namespace, &claim.name))
}

fn wanted_base(snap: &Snapshot, volume: &Volume, node_path: &str) -> String {
    if node_path.is_empty() { parameter(snap, volume, "nodePath") } else { node_path.to_owned() }
}

fn parameter(snap: &Snapshot, volume: &Volume, name: &str) -> String {
    class_parameter(snap, volume.class_name(), name)
}

/// Returns an empty text if the storage class does not have the parameter.
pub fn class_parameter(snap: &Snapshot, class: &str, name: &str) -> String {
    let Some(class) = snap.find::<StorageClass>("", class) else { return String::new() };
    let tree = class.object().tree();
    let maps = [tree.map("parameters"), tree.map("metadata.annotations")];
    maps.into_iter().flatten().find_map(|map| map.get(name)).and_then(Tree::as_str).unwrap_or_default().to_owned()
}
