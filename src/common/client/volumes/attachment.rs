//! The names under which volumes are attached to nodes.

use std::fmt;

use sha2::{Digest, Sha256};

use super::Volume;
use super::index::Relation;
use crate::{ObjectView, Snapshot};
use skiff_base::hex::hex;
use skiff_object::view::{IscsiLun, Node, PersistentVolume};

const CSI: &str = "kubernetes.io/csi/";
const ISCSI: &str = "kubernetes.io/iscsi/";

/// Identifies a disk, for which there may be several PersistentVolumes. As text, it is the name in a node's
/// `volumesAttached` and `volumesInUse`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum AttachableId {
    Csi {
        driver: String,
        handle: String,
    },
    /// `PORTAL:IQN:LUN`. Nothing is attached, but only one node at a time may mount it.
    Iscsi(String),
}

impl AttachableId {
    pub fn of(volume: &PersistentVolume) -> Option<Self> {
        let csi = volume.spec.csi.as_ref();
        let csi = csi.map(|csi| Self::Csi { driver: csi.driver.clone(), handle: csi.volume_handle.clone() });
        csi.or_else(|| {
            let IscsiLun { target_portal, iqn, lun, .. } = volume.spec.iscsi.as_ref()?;
            Some(Self::iscsi(target_portal, iqn, *lun))
        })
    }

    pub fn iscsi(portal: &str, iqn: &str, lun: i64) -> Self {
        Self::Iscsi(format!("{portal}:{iqn}:{lun}"))
    }

    pub fn parse(name: &str) -> Option<Self> {
        let csi = name.strip_prefix(CSI).and_then(|rest| rest.split_once('^'));
        let csi = csi.map(|(driver, handle)| Self::Csi { driver: driver.into(), handle: handle.into() });
        csi.or_else(|| name.strip_prefix(ISCSI).map(|lun| Self::Iscsi(lun.into())))
    }

    pub fn driver(&self) -> Option<&str> {
        match self {
            Self::Csi { driver, .. } => Some(driver),
            Self::Iscsi(_) => None,
        }
    }

    /// The name of its VolumeAttachment for a node, if it has any.
    pub fn attachment_name(&self, node: &str) -> Option<String> {
        let Self::Csi { driver, handle } = self else { return None };
        Some(format!("csi-{}", hex(&Sha256::digest(format!("{handle}{driver}{node}")))))
    }

    pub fn volumes(&self, snap: &Snapshot) -> Vec<Volume> {
        snap.related(Relation::Attachable(self.clone()))
    }

    /// The nodes that have it in `volumesAttached`.
    pub fn nodes(&self, snap: &Snapshot) -> Vec<ObjectView<Node>> {
        snap.related(Relation::Attachable(self.clone()))
    }

    pub fn is_attached_to(&self, node: &Node) -> bool {
        let name = self.to_string();
        node.status.volumes_attached.iter().any(|volume| volume.name == name)
    }
}

impl fmt::Display for AttachableId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Csi { driver, handle } => write!(f, "{CSI}{driver}^{handle}"),
            Self::Iscsi(lun) => write!(f, "{ISCSI}{lun}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handle_may_contain_the_separators() {
        let id = AttachableId::Csi { driver: "nfs.csi.k8s.io".into(), handle: "nas#/a/b^c".into() };
        assert_eq!(AttachableId::parse(&id.to_string()), Some(id));
        assert_eq!(AttachableId::parse("kubernetes.io/fc/1"), None);
    }
}
