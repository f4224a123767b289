//! On which node the pods of a replicated volume may run. The scheduler and the leader both ask here. Pure.

use super::backups::{RelocationPhase, VOLUME_MOVE, VolumeMove};
use super::replicated::{ReplicatedVolume, Seat, name_of};
use skiff_client::Snapshot;
use skiff_object::view::PersistentVolume;

/// What a VolumeMove asks of a replicated volume that stays one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wish {
    /// This node is to have a current copy.
    CopyOn(String),
    /// This node is to own the volume.
    OwnerOn(String),
    /// The standby is to leave this node.
    AwayFrom(String),
}

impl Wish {
    /// The phase of the request says how far the move is.
    pub fn of(snap: &Snapshot, volume: &ReplicatedVolume) -> Option<Self> {
        let holder = snap.find::<PersistentVolume>("", &volume.spec.volume_name)?;
        name_of(&holder).filter(|name| name == volume.name())?;

        let (namespace, claim) = volume.claim();
        let prefix = VOLUME_MOVE.resource().namespace_prefix(namespace);
        let moves =
            snap.range(&prefix).filter(|it| !it.meta().is_deleting()).filter_map(|it| VolumeMove::read(it).ok());

        let mut own =
            moves.filter(|it| it.spec.claim_name == claim && !it.spec.from_backup && it.spec.replicated.is_none());
        own.find_map(|VolumeMove { spec, status }| match status.phase {
            RelocationPhase::Copying => Some(Self::CopyOn(status.target_node_name)),
            RelocationPhase::Stopping => Some(Self::OwnerOn(status.target_node_name)),
            RelocationPhase::Finishing => Some(Self::AwayFrom(spec.away_from)),
            RelocationPhase::Pending
            | RelocationPhase::CleaningUp
            | RelocationPhase::Completed
            | RelocationPhase::Failed => None,
        })
    }
}

/// The nodes that a further pod may go to. `occupied` are the nodes of the volume's other pods.
pub fn nodes_for_pod<'v>(volume: &'v ReplicatedVolume, wish: Option<&Wish>, occupied: &[&str]) -> Vec<&'v str> {
    let node_at = |seat| volume.status.at(seat).map(|copy| copy.node.as_str());
    let Some(owner) = node_at(Seat::Owner) else { return Vec::new() };
    let Some(standby) = node_at(Seat::Standby).filter(|_| volume.status.is_paired()) else { return vec![owner] };

    match wish {
        Some(Wish::OwnerOn(node)) if node == standby => vec![standby],
        Some(Wish::OwnerOn(_) | Wish::AwayFrom(_)) => vec![owner],
        _ if occupied.contains(&owner) => vec![owner],
        _ if occupied.contains(&standby) => vec![standby],
        Some(Wish::CopyOn(_)) | None => vec![owner, standby],
    }
}
