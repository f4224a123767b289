//! StorageObjectInUseProtection: prevents the removal of volumes and claims that are in use.

use super::Attributes;
use super::plugin::Plugin;
use skiff_object::Status;
use skiff_object::tree::{Tree, TreePath};

const PROTECTED: &[(&str, &str)] = &[
    ("persistentvolumes", "kubernetes.io/pv-protection"),
    ("persistentvolumeclaims", "kubernetes.io/pvc-protection"),
    ("volumeattributesclasses.storage.k8s.io", "kubernetes.io/vac-protection"),
];

pub struct StorageObjectInUseProtection;

impl Plugin for StorageObjectInUseProtection {
    fn admit(&self, on: &Attributes<'_>, object: &mut Tree, _: &mut Vec<String>) -> Result<(), Status> {
        if let Some((_, finalizer)) = PROTECTED.iter().find(|(resource, _)| on.creates(resource))
            && !object.items("metadata.finalizers").iter().any(|present| present == finalizer)
        {
            object.push_at("metadata.finalizers", (*finalizer).into());
        }
        Ok(())
    }
}
