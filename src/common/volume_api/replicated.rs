//! A ReplicatedVolume: a file system with copies on two nodes, of which the owner has it mounted.
//!
//! A PersistentVolume is replicated if its directory is in such a mount. It is otherwise a local volume of the owner, so
//! backups and restores treat it as one. See `docs/development/design/replication.md`.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::backups::{GROUP, Parts};
use super::relocation::Place;
use skiff_client::Snapshot;
use skiff_client::identity::Identity;
use skiff_client::volumes::local::{BASE_END, path_of};
use skiff_object::node_sync::CURRENT;
use skiff_object::tree::{json, to_tree};
use skiff_object::view::PersistentVolume;
use skiff_object::{Call, Key, Kind, ObjectRef, Timestamp, Tree, Verb};
use skiff_replication::record::{self, Origin};
pub use skiff_replication::record::{CopyId, Record, Seat, Stage};
pub use skiff_replication::step::Condition;

pub static REPLICATED_VOLUME: Kind = Kind::fixed(GROUP, "v1", "ReplicatedVolume", "replicatedvolumes", false);

/// The provisioner of the storage classes whose claims get replicated volumes.
pub const PROVISIONER: &str = "volume.skiff.io/replicated";
/// The object stays until its copies are erased.
pub const FINALIZER: &str = "volume.skiff.io/copies";
/// This annotation of a Node names the ReplicatedVolumes with a copy there, separated by commas. A node may not list them.
pub const VOLUMES_OF_NODE: &str = "volume.skiff.io/replicated-volumes";
/// With this annotation, a claim of such a class is meant to have a local volume.
pub const STAYS_LOCAL: &str = "volume.skiff.io/stays-local";
/// The owners mount their volumes below this directory, which is the same on all nodes.
pub const MOUNTS: &str = "/run/skiff-volumes";
/// The copies are in this subdirectory of a node's directory for volumes.
pub const COPIES_DIR: &str = ".replicas";
/// Pods get this subdirectory of the mount, so they see no `lost+found`, and a restore has a place for its draft.
const FILES_DIR: &str = "data";

const BYTES_MIN: u64 = 16 << 20;
/// DRBD's bitmap for this size fits in front of the data.
pub const BYTES_MAX: u64 = 7 << 40;
pub const KEPT_SECONDS: u64 = 24 * 3600;

#[derive(Clone, Debug)]
pub struct ReplicatedVolume {
    pub object: ObjectRef,
    pub spec: Spec,
    pub status: Status,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Spec {
    /// The PersistentVolume that has this volume's files, or is to get them.
    pub volume_name: String,
    /// This is `NAMESPACE/NAME` of the claim for which the volume was made.
    pub claim: String,
    pub storage_class_name: String,
    /// The copies go into this one of each node's directories for volumes. Without it, one is chosen.
    pub node_path: String,
    /// The wanted size.
    pub bytes: u64,
    /// This node becomes the first owner if it can.
    pub first_node: String,
    /// The standby is replaced when it has been away for this long. The schema has the default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replace_after_seconds: Option<u64>,
    /// The claim, move or restore that waits for the volume. It is `None` once a PersistentVolume has had the volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub order: Option<Order>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retirement: Option<Retirement>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Order {
    pub key: Key,
    pub uid: String,
    pub incarnation: String,
}

/// The order to erase a volume. Until then it works as before.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Retirement {
    /// The leader counts this down by its monotonic clock.
    pub seconds_left: u64,
    /// A restored snapshot does not know whether the order was taken back, so the day then begins anew.
    pub incarnation: String,
    /// This PersistentVolume would bring a deleted claim back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<Tree>,
}

/// The leader and both nodes write this, always with the object's revision.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Status {
    /// Why the leader finds no node for a copy.
    pub message: String,
    pub port: u16,
    /// The two nodes authenticate each other with this.
    pub key: String,
    /// This is `None` until the volume has nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub record: Option<Record>,
    /// This and the next field repeat the record for `kubectl get`.
    pub owner_node: String,
    pub standby_node: String,
    /// All copies that may be on a disk. A standby that has no node yet is missing here.
    pub copies: Vec<Replica>,
    /// Both copies have room for this size.
    pub bytes: u64,
    /// The size of the file system, which is zero until there is one.
    pub filesystem_bytes: u64,
    /// A person has chosen this copy, whatever DRBD thinks of it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub chosen: Option<CopyId>,
    /// The volume has not had two current copies since this time, which is only for people.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unpaired_time: Option<Timestamp>,
    /// The copies were last compared block by block, or were created, at this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub comparison_time: Option<Timestamp>,
    /// The last comparison has found differences, and the standby has got the owner's blocks.
    pub had_differences: bool,
}

/// One copy. The leader writes all of it but the report.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Replica {
    pub id: CopyId,
    pub node: String,
    /// The copy's directory.
    pub path: String,
    pub fate: Fate,
    /// Its node is fenced or given up, or is silent and has no pod of the volume.
    #[serde(default)]
    pub is_gone: bool,
    /// The owner should hand the volume over to this copy.
    #[serde(default)]
    pub is_wanted: bool,
    /// A move needs the standby on another node, so this copy should leave.
    #[serde(default)]
    pub is_dismissed: bool,
    #[serde(default)]
    pub report: Report,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fate {
    /// The record names the copy.
    Current,
    /// The copy has left the record, and stays until the volume has two current copies again.
    Replaced,
    /// A person has chosen the other copy, and only a person erases this one.
    Kept,
    /// Its node erases the copy.
    Erased,
}

/// What a node last said of its copy. It informs people and the leader's advice, and proves nothing.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Report {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub condition: Option<Condition>,
    /// Why a step fails.
    pub message: String,
    pub content: Content,
    pub is_mounted: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resync_percent: Option<u8>,
    /// The disk has space for a volume of this size set aside.
    pub reserved_bytes: u64,
}

/// What a person would get by choosing a copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Content {
    #[default]
    Unknown,
    Missing,
    /// It has the volume as it was at some moment.
    Whole,
    /// A resynchronization has overwritten a part of it.
    Partial,
}

/// How a volume stands, for people.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Health {
    /// It has no nodes yet, or is being erased.
    Unplaced,
    Paired,
    /// The standby has this percentage of the blocks.
    Resyncing(u8),
    OneCopy,
    /// No node serves it, but the nodes can settle that by themselves.
    Recovering,
    /// It waits for a machine or a disk to return, or for a person to choose a copy.
    Undecided,
}

/// The size of the volume for a claim of `bytes`.
pub fn size_for(bytes: u64) -> Result<u64, String> {
    if bytes > BYTES_MAX {
        return Err(format!("a replicated volume has at most {} TiB", BYTES_MAX >> 40));
    }
    Ok(bytes.max(BYTES_MIN).next_multiple_of(1 << 20))
}

/// The name of the ReplicatedVolume whose mount has `path`.
pub fn name_in(path: &Path) -> Option<&str> {
    path.strip_prefix(MOUNTS).ok()?.iter().next()?.to_str()
}

/// The name of the ReplicatedVolume that has the files of a PersistentVolume.
pub fn name_of(volume: &PersistentVolume) -> Option<String> {
    name_in(path_of(volume)?.as_ref()).map(str::to_owned)
}

pub fn mount_point(name: &str) -> PathBuf {
    Path::new(MOUNTS).join(name)
}

/// The directory that pods get.
pub fn files_path(name: &str) -> PathBuf {
    mount_point(name).join(FILES_DIR)
}

/// The same directory, with its base marked.
pub fn marked_files_path(name: &str) -> String {
    format!("{MOUNTS}/{name}{BASE_END}{FILES_DIR}")
}

/// The name of a copy's directory.
pub fn directory_name(volume: &str, copy: CopyId) -> String {
    format!("{volume}_{copy}")
}

/// The incarnation that a record has to name. `record` is the cluster's record of restores, if it has one.
pub fn incarnation(record: Option<&ObjectRef>) -> String {
    record.and_then(|record| Identity::read(record.meta()).restores().last().cloned()).unwrap_or_default()
}

pub fn cached_incarnation(snap: &Snapshot) -> String {
    incarnation(snap.object(&Identity::record_key()))
}

/// Returns whether a node takes a step of the protocol with this call.
pub fn is_of_protocol(call: &Call) -> bool {
    let is_current = || call.options.other.iter().any(|(name, _)| name == CURRENT);
    let is_of_volume = || REPLICATED_VOLUME.is(call.target.group_resource().as_str());
    match call.verb {
        Verb::Get => is_current() && (is_of_volume() || call.target.key() == Identity::record_key()),
        Verb::Update => is_of_volume(),
        _ => false,
    }
}

impl ReplicatedVolume {
    pub fn read(object: &ObjectRef) -> Result<Self, serde_json::Error> {
        let Parts { spec, status } = Parts::read(object)?;
        Ok(Self { object: object.clone(), spec, status })
    }

    /// Returns `None` also for an object that this version does not understand.
    pub fn find(snap: &Snapshot, name: &str) -> Option<Self> {
        Self::read(snap.object(&REPLICATED_VOLUME.key("", name))?).ok()
    }

    pub fn of(snap: &Snapshot, volume: &PersistentVolume) -> Option<Self> {
        Self::find(snap, &name_of(volume)?)
    }

    pub fn all(snap: &Snapshot) -> Vec<Self> {
        snap.range(&REPLICATED_VOLUME.resource().prefix()).filter_map(|object| Self::read(object).ok()).collect()
    }

    /// The object of a new volume.
    pub fn new_object(name: &str, spec: &Spec) -> Tree {
        json!({"metadata": {"name": name, "finalizers": [FINALIZER]}, "spec": to_tree(spec)})
    }

    pub fn name(&self) -> &str {
        self.object.key().name()
    }

    /// The namespace and the name of the claim.
    pub fn claim(&self) -> (&str, &str) {
        self.spec.claim.split_once('/').unwrap_or_default()
    }

    /// The directory of the files on the owner, with its base marked.
    pub fn place(&self) -> Option<Place> {
        let node = self.status.at(Seat::Owner)?.node.clone();
        Some(Place { node, path: marked_files_path(self.name()) })
    }

    /// The object with another spec, for a write with its revision.
    pub fn with_spec(&self, spec: &Spec) -> Tree {
        let mut tree = self.object.tree();
        tree["spec"] = to_tree(spec);
        tree
    }

    /// The object with another status, for a write with its revision.
    pub fn with_status(&self, status: &Status) -> Tree {
        let node_at = |seat| status.at(seat).map(|copy| copy.node.clone()).unwrap_or_default();
        let status =
            Status { owner_node: node_at(Seat::Owner), standby_node: node_at(Seat::Standby), ..status.clone() };

        let mut tree = self.object.tree();
        tree["status"] = to_tree(&status);
        tree
    }
}

impl Order {
    pub fn of(snap: &Snapshot, object: &ObjectRef) -> Self {
        Self { key: object.key().clone(), uid: object.meta().uid().into(), incarnation: cached_incarnation(snap) }
    }
}

impl Status {
    /// `is_up` says whether a node is ready.
    pub fn health(&self, is_up: impl Fn(&str) -> bool) -> Health {
        let Some(record) = &self.record else { return Health::Unplaced };
        let works = |seat| {
            let is_stuck = |it| matches!(it, Condition::Lost | Condition::Estranged | Condition::Split);
            self.at(seat).is_some_and(|copy| is_up(&copy.node) && !copy.report.condition.is_some_and(is_stuck))
        };

        if self.is_served() && works(Seat::Owner) {
            return match self.at(Seat::Standby).and_then(|standby| standby.report.resync_percent) {
                _ if self.is_paired() => Health::Paired,
                Some(percent) if record.stage == Stage::Joining => Health::Resyncing(percent),
                _ => Health::OneCopy,
            };
        }
        let recovers = match record.stage {
            Stage::Alone | Stage::Joining => works(Seat::Owner),
            Stage::Paired => works(Seat::Owner) || (works(Seat::Standby) && record.vouches_for(Seat::Standby)),
            Stage::Meeting => works(Seat::Owner) && works(Seat::Standby),
        };
        if recovers { Health::Recovering } else { Health::Undecided }
    }

    /// A person's change: one of the [`Self::candidates`] goes on alone, and the others are kept. `new_standby` is random.
    pub fn with_choice(&self, incarnation: &str, chosen: CopyId, new_standby: CopyId) -> Self {
        let record = self.record.clone().map(|mut record| {
            if record.seat_of(chosen).is_none() {
                record.standby = record::Replica::new(chosen, Origin::Blank);
            }
            record.with_choice(incarnation, record.seat_of(chosen).unwrap_or(Seat::Standby), new_standby)
        });

        let mut next = Self { record, chosen: Some(chosen), ..self.clone() };
        for copy in next.copies.iter_mut().filter(|copy| matches!(copy.fate, Fate::Current | Fate::Replaced)) {
            if copy.id == chosen { copy.fate = Fate::Current } else { copy.retire(Fate::Kept) }
        }
        next
    }

    /// The copies that may be newer than any backup. Those of the record come first.
    pub fn candidates(&self) -> impl Iterator<Item = &Replica> {
        let seated = [Seat::Owner, Seat::Standby].into_iter().filter_map(|seat| self.at(seat));
        seated.chain(self.copies.iter().filter(|copy| copy.fate == Fate::Replaced))
    }

    /// The candidates that may have the volume as it was at some moment.
    pub fn whole_copies(&self) -> impl Iterator<Item = &Replica> {
        self.candidates().filter(|copy| matches!(copy.report.content, Content::Whole | Content::Unknown))
    }

    /// Whether the erasure of the copies has begun, which nothing takes back.
    pub fn is_erased(&self) -> bool {
        self.record.is_none() && !self.key.is_empty()
    }

    pub fn at(&self, seat: Seat) -> Option<&Replica> {
        self.copy(self.record.as_ref()?.at(seat).id)
    }

    pub fn copy(&self, id: CopyId) -> Option<&Replica> {
        self.copies.iter().find(|copy| copy.id == id)
    }

    pub fn copy_mut(&mut self, id: CopyId) -> Option<&mut Replica> {
        self.copies.iter_mut().find(|copy| copy.id == id)
    }

    /// The seat whose copy is on `node`.
    pub fn seat_on(&self, node: &str) -> Option<Seat> {
        [Seat::Owner, Seat::Standby].into_iter().find(|seat| self.at(*seat).is_some_and(|copy| copy.node == node))
    }

    pub fn stage(&self) -> Option<Stage> {
        self.record.as_ref().map(|record| record.stage)
    }

    /// Whether both copies are current.
    pub fn is_paired(&self) -> bool {
        self.record.as_ref().is_some_and(|record| record.stage == Stage::Paired && !record.needs_full_resync)
    }

    /// Whether the owner has last said that pods may use the volume. Its machine may have died since.
    pub fn is_served(&self) -> bool {
        let serves = |copy: &Replica| copy.report.condition == Some(Condition::Serving) && copy.report.is_mounted;
        self.stage() != Some(Stage::Meeting) && self.at(Seat::Owner).is_some_and(|copy| serves(copy) && !copy.is_gone)
    }

    /// Whether a new volume may be filled.
    pub fn is_ready(&self) -> bool {
        self.is_paired() && self.is_served() && self.filesystem_bytes > 0
    }

    /// Why the volume has no nodes, or what one of its nodes fails to do.
    pub fn obstacle(&self) -> Option<String> {
        let failing = self.copies.iter().find(|copy| copy.fate == Fate::Current && !copy.report.message.is_empty());
        let of_node = failing.map(|copy| format!("node {}: {}", copy.node, copy.report.message));
        Some(self.message.clone()).filter(|message| !message.is_empty()).or(of_node)
    }
}

impl Replica {
    pub fn new(id: CopyId, node: String, path: String) -> Self {
        let report = Report::default();
        Self { id, node, path, fate: Fate::Current, is_gone: false, is_wanted: false, is_dismissed: false, report }
    }

    /// Gives a copy that has left the record its fate. A person may still choose one that is only replaced.
    pub fn retire(&mut self, fate: Fate) {
        let content = if fate == Fate::Replaced { self.report.content } else { Content::Unknown };
        let report = Report { content, ..Report::default() };
        *self = Self { fate, report, ..Self::new(self.id, self.node.clone(), self.path.clone()) };
    }
}
