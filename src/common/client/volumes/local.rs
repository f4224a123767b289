//! The data from which a local volume is filled: another one, or a snapshot. A copy is made on the node that has it.

use super::matching::is_reachable;
use super::{Claim, PROVISIONED_BY, Volume};
use crate::{ObjectView, Snapshot};
use skiff_object::view::{DataSource, Node, PersistentVolume, PersistentVolumeClaim};
use skiff_object::{Kind, ObjectRef, Tree, TreePath};

pub const PROVISIONER: &str = "rancher.io/local-path";

/// In a path that is sent to a kubelet, ends the configured directory. No link is followed after it. For kubelets that
/// do not know the mark, it is the same path.
pub const BASE_END: &str = "/./";
/// The kubelet's endpoint that answers a JSON list of directories with one of the directories in them.
pub const LIST_PATH: &str = "/localVolumes/list";
/// A node cuts its answer at [`LIST_PATH`] off at this many directories.
pub const LISTED_MAX: usize = 20_000;

const GROUP: &str = "snapshot.storage.k8s.io";
pub static VOLUME_SNAPSHOT: Kind = Kind::fixed(GROUP, "v1", "VolumeSnapshot", "volumesnapshots", true);
pub static SNAPSHOT_CONTENT: Kind = Kind::fixed(GROUP, "v1", "VolumeSnapshotContent", "volumesnapshotcontents", false);
pub static SNAPSHOT_CLASS: Kind = Kind::fixed(GROUP, "v1", "VolumeSnapshotClass", "volumesnapshotclasses", false);

/// Where a snapshot is. As text, `NODE:PATH`; the node is empty on a file system that all nodes share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotHandle {
    pub node: String,
    pub path: String,
}

#[derive(Clone)]
pub enum Source {
    Volume(Volume),
    Snapshot { handle: SnapshotHandle, bytes: i64 },
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SourceError {
    #[error("the claim waits for a volume populator, or for a PersistentVolume whose claimRef names it")]
    UnknownKind,
    #[error("it does not exist")]
    Missing,
    #[error("it is not ready")]
    NotReady,
    #[error("it was not made by {PROVISIONER}")]
    Foreign,
}

impl SnapshotHandle {
    pub fn parse(text: &str) -> Option<Self> {
        let (node, path) = text.split_once(':').filter(|(_, path)| path.starts_with('/'))?;
        Some(Self { node: node.into(), path: path.into() })
    }
}

impl std::fmt::Display for SnapshotHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", self.node, self.path)
    }
}

impl Source {
    /// Finds the data source of a claim in `namespace`. One that is being deleted counts: it waits for the claim.
    pub fn find(snap: &Snapshot, namespace: &str, wanted: &DataSource) -> Result<Self, SourceError> {
        match (wanted.api_group.as_str(), wanted.kind.as_str()) {
            ("", "PersistentVolumeClaim") => volume_of(snap, namespace, &wanted.name).map(Self::Volume),
            (GROUP, "VolumeSnapshot") => {
                let snapshot =
                    snap.object(&VOLUME_SNAPSHOT.key(namespace, &wanted.name)).ok_or(SourceError::Missing)?;
                Self::of_content(&bound_content(snap, snapshot).ok_or(SourceError::NotReady)?)
            }
            _ => Err(SourceError::UnknownKind),
        }
    }

    fn of_content(content: &Tree) -> Result<Self, SourceError> {
        if content.text("spec.driver") != PROVISIONER {
            return Err(SourceError::Foreign);
        }
        let handle = SnapshotHandle::parse(content.text("status.snapshotHandle"));
        let handle = handle.filter(|_| content.flag("status.readyToUse") == Some(true)).ok_or(SourceError::NotReady)?;
        Ok(Self::Snapshot { handle, bytes: content.int("status.restoreSize").unwrap_or_default() })
    }

    pub fn is_on(&self, node: &ObjectView<Node>) -> bool {
        match self {
            Self::Volume(volume) => is_reachable(volume, node),
            Self::Snapshot { handle, .. } => handle.node.is_empty() || handle.node == node.name(),
        }
    }

    pub fn path(&self) -> Option<String> {
        match self {
            Self::Volume(volume) => path_of(volume),
            Self::Snapshot { handle, .. } => Some(handle.path.clone()),
        }
    }

    /// The least that a claim must request.
    pub fn bytes(&self) -> i64 {
        match self {
            Self::Volume(volume) => volume.bytes(),
            Self::Snapshot { bytes, .. } => *bytes,
        }
    }
}

/// The local volume of a claim. Volumes that users wrote are not copied: they may be any directory of the host.
pub fn volume_of(snap: &Snapshot, namespace: &str, claim: &str) -> Result<Volume, SourceError> {
    let claim: Claim = snap.find::<PersistentVolumeClaim>(namespace, claim).ok_or(SourceError::Missing)?;
    let volume = claim.volume(snap).ok_or(SourceError::NotReady)?;
    if is_provisioned(&volume) { Ok(volume) } else { Err(SourceError::Foreign) }
}

pub fn is_provisioned(volume: &Volume) -> bool {
    volume.meta().annotation(PROVISIONED_BY) == Some(PROVISIONER)
}

/// The node that a volume names, for those without a cache of Nodes. `None` on a file system that all nodes share.
pub fn named_node(volume: &Volume) -> Option<String> {
    volume.required_nodes()?;
    let tree = volume.object().tree();
    let affinity = &tree["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"][0]["matchExpressions"][0];
    let selected = volume.meta().annotation("local.path.provisioner/selected-node");
    selected.or(affinity["values"][0].as_str()).map(str::to_owned)
}

/// The directory of a `local` or `hostPath` volume.
pub fn path_of(volume: &PersistentVolume) -> Option<String> {
    let source = volume.spec.local.as_ref().or(volume.spec.host_path.as_ref())?;
    Some(source.tree().text("path").to_owned()).filter(|path| !path.is_empty())
}

/// The name of the content that a VolumeSnapshot has or will have.
pub fn content_name(snapshot: &ObjectRef) -> String {
    match snapshot.tree().text("spec.source.volumeSnapshotContentName") {
        "" => format!("snapcontent-{}", snapshot.meta().uid()),
        name => name.to_owned(),
    }
}

/// The content of a VolumeSnapshot, if that refers to it too: a tenant may name the content of another.
pub fn bound_content(snap: &Snapshot, snapshot: &ObjectRef) -> Option<Tree> {
    let content = snap.object(&SNAPSHOT_CONTENT.key("", &content_name(snapshot)))?.tree();
    (content.text("spec.volumeSnapshotRef.uid") == snapshot.meta().uid()).then_some(content)
}
