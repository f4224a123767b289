//! Whether the volume of a claim can be backed up, and where it is. Pure.

use skiff_client::Snapshot;
use skiff_client::volumes::Claim;
use skiff_controllers::local_path::placement::Placement;
use skiff_object::view::Node;
use skiff_volume_api::backups::HELD;
use skiff_volume_api::coverage::Exclusion;
use skiff_volume_api::relocation::{self, Place};
use skiff_volume_api::replicated::{self, ReplicatedVolume};

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error("the claim does not exist")]
    NoClaim,
    #[error("the claim cannot be backed up: {0}")]
    Excluded(Exclusion),
    #[error("waiting for the claim to be bound")]
    Unbound,
    #[error("waiting for the move or restore of the volume")]
    Relocating,
    #[error("waiting for node {0}, which is gone, not ready or out of service")]
    NodeDown(String),
    #[error("waiting until one node serves the replicated volume")]
    Unserved,
    #[error("waiting for a valid local-path-config: {0}")]
    InvalidConfig(String),
}

impl Obstacle {
    pub fn is_permanent(&self) -> bool {
        matches!(self, Self::NoClaim | Self::Excluded(_))
    }
}

/// A deleted claim counts while pods keep it: a backup is the last chance for its data.
pub fn place(snap: &Snapshot, claim: &Claim, default_path: &str) -> Result<Place, Obstacle> {
    let volume = claim.volume(snap).ok_or(Obstacle::Unbound)?;
    if let Some(exclusion) = Exclusion::of_volume(&volume) {
        return Err(Obstacle::Excluded(exclusion));
    }

    let records = relocation::records(volume.meta()).ok();
    let is_relocating = records.is_none_or(|records| records.iter().any(|record| record.stage.is_active()));
    if is_relocating || volume.meta().annotation(HELD).is_some() {
        return Err(Obstacle::Relocating);
    }

    // A backup that has the volume open would hold up its handover.
    let is_settled =
        |it: ReplicatedVolume| it.status.is_served() && it.status.copies.iter().all(|copy| !copy.is_wanted);
    if replicated::name_of(&volume).is_some() && !ReplicatedVolume::of(snap, &volume).is_some_and(is_settled) {
        return Err(Obstacle::Unserved);
    }

    let placement = Placement::read(snap, default_path).map_err(Obstacle::InvalidConfig)?;
    let place = placement.place_of(snap, &volume).ok_or(Obstacle::Excluded(Exclusion::Shared))?;
    match snap.find::<Node>("", &place.node) {
        Some(node) if node.is_ready() && !node.is_out_of_service() => Ok(place),
        _ => Err(Obstacle::NodeDown(place.node)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{hour, object};
    use skiff_client::volumes::{PROVISIONED_BY, local};
    use skiff_object::Tree;
    use skiff_object::kind::{NODE, PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM};
    use skiff_object::tree::json;

    /// The claim is deleted, but still there.
    fn check(annotations: Tree, ready: &str) -> Result<Place, Obstacle> {
        let claim = json!({"metadata": {"uid": "u1", "deletionTimestamp": hour(1)}, "spec": {"volumeName": "pv"}});
        let term = json!({"matchExpressions": [{"key": "one", "operator": "Exists"}]});
        let volume = json!({"metadata": {"annotations": annotations}, "spec": {
            "claimRef": {"namespace": "shop", "name": "data", "uid": "u1"},
            "local": {"path": "/srv/pv"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
        }});
        let node = json!({
            "metadata": {"labels": {"one": "1"}},
            "status": {"conditions": [{"type": "Ready", "status": ready}]},
        });

        let claim = object(PERSISTENT_VOLUME_CLAIM.key("shop", "data"), claim);
        let objects =
            [claim.clone(), object(PERSISTENT_VOLUME.key("", "pv"), volume), object(NODE.key("", "n1"), node)];
        place(&Snapshot::of(objects, hour(1)), &Claim::new(&claim).unwrap(), "/srv")
    }

    #[test]
    fn only_a_provisioned_volume_at_rest_on_a_live_node_is_backed_up() {
        let provisioner = local::PROVISIONER;
        let provisioned = json!({PROVISIONED_BY: provisioner});
        assert_eq!(check(provisioned.clone(), "True"), Ok(Place { node: "n1".into(), path: "/srv/./pv".into() }));
        assert_eq!(check(provisioned, "Unknown"), Err(Obstacle::NodeDown("n1".into())));
        assert_eq!(check(json!({PROVISIONED_BY: provisioner, HELD: "x"}), "True"), Err(Obstacle::Relocating));
        assert_eq!(check(json!({}), "True"), Err(Obstacle::Excluded(Exclusion::HandWritten)));
    }
}
