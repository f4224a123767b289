//! Which volume satisfies which claim, and on which nodes.

use super::index::{HOST_NAME, Shelf};
use super::{Claim, Volume};
use crate::{ObjectView, Snapshot};
use skiff_object::Key;
use skiff_object::view::{Node, PersistentVolume};

const ZONE: &str = "topology.kubernetes.io/zone";
const REGION: &str = "topology.kubernetes.io/region";
/// The labels that put a volume into zones, each with the label that a node may have instead.
const ZONE_LABELS: [(&str, &str); 4] = [
    (ZONE, ZONE),
    (REGION, REGION),
    ("failure-domain.beta.kubernetes.io/zone", ZONE),
    ("failure-domain.beta.kubernetes.io/region", REGION),
];

/// A set of access modes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AccessModes(u8);

/// Why a volume does not satisfy a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mismatch {
    Deleting,
    Size,
    AttributesClass,
    VolumeMode,
    AccessMode,
    Class,
}

impl AccessModes {
    const NONE: Self = Self(0);
    const NAMES: [&str; 4] = ["ReadWriteOnce", "ReadOnlyMany", "ReadWriteMany", "ReadWriteOncePod"];

    pub fn of(names: &[String]) -> Self {
        let present = Self::NAMES.iter().enumerate().filter(|(_, known)| names.iter().any(|name| name == *known));
        Self(present.map(|(bit, _)| 1 << bit).sum())
    }

    pub(super) fn supersets(self) -> impl Iterator<Item = Self> {
        (0..1 << Self::NAMES.len()).map(Self).filter(move |other| other.includes(self))
    }

    fn includes(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }
}

impl Mismatch {
    /// In upstream's words.
    pub fn message(self) -> &'static str {
        match self {
            Self::Deleting => "the volume is marked for deletion",
            Self::Size => "requested PV is too small",
            Self::AttributesClass => "volumeAttributesClassName does not match",
            Self::VolumeMode => "incompatible volumeMode",
            Self::AccessMode => "incompatible accessMode",
            Self::Class => "storageClassName does not match",
        }
    }
}

/// The class does not matter for a volume that is reserved for the claim.
pub fn mismatch(claim: &Claim, volume: &Volume) -> Option<Mismatch> {
    fn text(name: &Option<String>) -> &str {
        name.as_deref().unwrap_or_default()
    }
    let is_block = |mode: &Option<String>| text(mode) == "Block";
    let has_modes = AccessModes::of(&volume.spec.access_modes).includes(AccessModes::of(&claim.spec.access_modes));
    let has_attributes =
        text(&volume.spec.volume_attributes_class_name) == text(&claim.spec.volume_attributes_class_name);

    let causes = [
        (volume.is_deleting(), Mismatch::Deleting),
        (volume.bytes() < claim.requested_bytes(), Mismatch::Size),
        (volume.class_name() != claim.class_name() && !volume.is_for(claim), Mismatch::Class),
        (!has_attributes, Mismatch::AttributesClass),
        (is_block(&volume.spec.volume_mode) != is_block(&claim.spec.volume_mode), Mismatch::VolumeMode),
        (!has_modes, Mismatch::AccessMode),
    ];
    causes.into_iter().find_map(|(applies, cause)| applies.then_some(cause))
}

/// A volume whose `claimRef` names the claim, and which satisfies it. One that has its UID comes first.
pub fn reserved_volume(snap: &Snapshot, claim: &Claim) -> Option<Volume> {
    let named = snap.volumes_naming(claim.namespace(), claim.name()).into_iter();
    let suitable = named.filter(|volume| volume.is_for(claim) && mismatch(claim, volume).is_none());
    suitable.min_by_key(|volume| volume.claim_uid().is_empty())
}

/// The best available volume for the claim that is not `taken`.
///
/// For a node, that is the smallest one that it can reach. Otherwise it is the smallest of those with the fewest access
/// modes, which leaves volumes that can be shared to the claims that need them.
pub fn free_volume(
    snap: &Snapshot,
    claim: &Claim,
    node: Option<&ObjectView<Node>>,
    is_taken: &dyn Fn(&Key) -> bool,
) -> Option<Volume> {
    // A volume that merely fits does not have the data.
    if claim.data_source().is_some() {
        return None;
    }

    let class = claim.class_name();
    let shelves = match node.map(|node| node.meta().label(HOST_NAME)) {
        None => vec![Shelf::FreeVolumes { class }],
        Some(host) => host.into_iter().chain([""]).map(|host| Shelf::FreeVolumesOn { class, host }).collect(),
    };
    let fits = |volume: &Volume| {
        mismatch(claim, volume).is_none()
            && claim.spec.selector.as_ref().is_none_or(|selector| selector.matches(&volume.meta().labels))
            && node.is_none_or(|node| is_reachable(volume, node) && is_in_zone(volume, node))
    };

    let modes = AccessModes::of(&claim.spec.access_modes);
    let rows = shelves.into_iter().flat_map(|shelf| snap.by_size().at_least(shelf, modes, claim.requested_bytes()));
    let smallest = rows.filter_map(|row| {
        row.filter(|(.., key)| !is_taken(key)).filter_map(|(.., key)| snap.get::<PersistentVolume>(key)).find(fits)
    });
    smallest.min_by_key(|volume| (if node.is_some() { 0 } else { volume.spec.access_modes.len() }, volume.bytes()))
}

/// The claims of a class that name no volume. Each iterator has those with the same access modes, the smallest first.
pub fn open_claims<'a>(
    snap: &'a Snapshot,
    class: &str,
) -> impl Iterator<Item = impl Iterator<Item = Claim> + use<'a>> + use<'a> {
    let rows = snap.by_size().at_least(Shelf::OpenClaims { class }, AccessModes::NONE, i64::MIN);
    rows.map(move |row| row.filter_map(move |(.., key)| snap.get(key)))
}

/// Whether a volume of the claim's class that is not `taken` has its size and access modes. If not, no larger claim with
/// these modes has one either.
pub fn has_candidate(snap: &Snapshot, claim: &Claim, is_taken: &dyn Fn(&Key) -> bool) -> bool {
    let shelf = Shelf::FreeVolumes { class: claim.class_name() };
    let rows = snap.by_size().at_least(shelf, AccessModes::of(&claim.spec.access_modes), claim.requested_bytes());
    rows.flatten().any(|(.., key)| !is_taken(key))
}

/// Whether the claim gets an existing volume without the scheduler, so that none must be provisioned.
pub fn needs_no_provisioning(snap: &Snapshot, claim: &Claim) -> bool {
    let binds_late = claim.class(snap).is_some_and(|class| class.binds_late());
    reserved_volume(snap, claim).is_some() || (!binds_late && free_volume(snap, claim, None, &|_| false).is_some())
}

pub fn is_reachable(volume: &PersistentVolume, node: &ObjectView<Node>) -> bool {
    volume.required_nodes().is_none_or(|required| required.matches(&node.meta().labels, node.name()))
}

/// Whether the node is in the zones of the volume's labels. A node without any such label is in all.
pub fn is_in_zone(volume: &Volume, node: &ObjectView<Node>) -> bool {
    let node = node.meta();
    let matches = |(label, alternative): &(&str, &str)| {
        volume.meta().label(label).is_none_or(|zones| {
            let own = node.label(label).or(node.label(alternative));
            zones.split("__").any(|zone| Some(zone.trim()) == own)
        })
    };
    ZONE_LABELS.iter().all(matches) || ZONE_LABELS.iter().all(|(label, _)| node.label(label).is_none())
}
