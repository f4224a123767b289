//! The moves that a StorageClass asks for when a node is out of service. Pure.

use super::request::{Request, claim_of};
use skiff_client::Snapshot;
use skiff_client::volumes::Volume;
use skiff_client::volumes::local::{is_provisioned, path_of};
use skiff_controllers::local_path::placement;
use skiff_object::tree::json;
use skiff_object::view::{Node, StorageClass};
use skiff_object::{Tree, TreePath};
use skiff_volume_api::backups::{FAILOVER, VOLUME_MOVE};
use skiff_volume_api::relocation::Record;
use skiff_volume_api::replicated;

/// The VolumeMove to create. There is one for each outage, so a failed one is repeated only if it is deleted.
pub fn missing_move(snap: &Snapshot, volume: &Volume, records: &[Record]) -> Option<Tree> {
    let class = snap.find::<StorageClass>("", volume.class_name())?;
    if class.meta().annotation(FAILOVER) != Some("true") || !is_provisioned(volume) || volume.required_nodes().is_none()
    {
        return None;
    }
    // The other copy takes over, and otherwise a person chooses between that and a backup.
    if replicated::name_of(volume).is_some() {
        return None;
    }
    // A Node that is merely deleted may belong to a machine that runs on.
    let node = snap.find::<Node>("", &placement::node_of(snap, volume)).filter(|node| node.is_out_of_service())?;
    let claim = claim_of(snap, volume).filter(|claim| !claim.is_deleting() && !volume.is_deleting())?;
    if Request::next_for(snap, volume, records).is_some() {
        return None;
    }

    let tree = node.object().tree();
    let ready = tree.items("status.conditions").iter().find(|condition| condition.text("type") == "Ready");
    let outage = [volume.uid(), &path_of(volume)?, ready.map_or("", |ready| ready.text("lastTransitionTime"))].concat();
    let hash = outage.bytes().fold(0_u32, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into()));

    let prefix = format!("{:.200}", claim.name());
    let name = format!("{}-failover-{hash:08x}", prefix.trim_end_matches('.'));
    if snap.object(&VOLUME_MOVE.key(claim.namespace(), &name)).is_some() {
        return None;
    }
    Some(json!({
        "metadata": {"namespace": claim.namespace(), "name": name},
        "spec": {"claimName": claim.name(), "fromBackup": true},
    }))
}
