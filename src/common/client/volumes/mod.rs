//! The rules of PersistentVolumes that the binder, the scheduler, the provisioner and the kubelet share.
//!
//! They follow upstream's PersistentVolume controller and volume binder. No function here looks at all volumes, claims
//! or pods: the snapshot has indexes for them.

pub mod attachment;
pub(crate) mod index;
pub mod local;
pub mod matching;

use crate::{ObjectView, Snapshot};
use index::Relation;
use skiff_object::View;
use skiff_object::tree::{Tree, json};
use skiff_object::view::{
    CsiStorageCapacity, PersistentVolume, PersistentVolumeClaim, Pod, StorageClass, VolumeAttachment,
};

pub type Claim = ObjectView<PersistentVolumeClaim>;
pub type Volume = ObjectView<PersistentVolume>;

pub const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";
/// The reference to the other side was not set by a user.
pub const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
pub const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// The node for which a claim's volume is to be provisioned.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// Takes precedence over `storageClassName`.
const BETA_CLASS: &str = "volume.beta.kubernetes.io/storage-class";

impl Claim {
    /// `None` if the claim leaves the choice to the cluster. An empty name asks for volumes without a class.
    pub fn chosen_class(&self) -> Option<&str> {
        self.meta().annotation(BETA_CLASS).or(self.spec.storage_class_name.as_deref())
    }

    pub fn class_name(&self) -> &str {
        self.chosen_class().unwrap_or_default()
    }

    pub fn class(&self, snap: &Snapshot) -> Option<ObjectView<StorageClass>> {
        snap.find("", self.class_name())
    }

    pub fn is_bound(&self) -> bool {
        !self.spec.volume_name.is_empty() && self.meta().annotation(BIND_COMPLETED).is_some()
    }

    /// Its volume, if that refers to it too.
    pub fn volume(&self, snap: &Snapshot) -> Option<Volume> {
        snap.find::<PersistentVolume>("", &self.spec.volume_name).filter(|volume| volume.claim_uid() == self.uid())
    }

    pub fn selected_node(&self) -> Option<&str> {
        self.meta().annotation(SELECTED_NODE)
    }
}

impl Volume {
    pub fn class_name(&self) -> &str {
        self.meta().annotation(BETA_CLASS).unwrap_or(&self.spec.storage_class_name)
    }

    /// Empty while the volume is free, or only reserved by name.
    pub fn claim_uid(&self) -> &str {
        self.spec.claim_ref.as_ref().map_or("", |reference| &reference.uid)
    }

    /// Whether the volume is bound to the claim, or reserved for it.
    pub fn is_for(&self, claim: &Claim) -> bool {
        self.spec.claim_ref.as_ref().is_some_and(|reference| {
            reference.name == claim.name()
                && reference.namespace == claim.namespace()
                && (reference.uid.is_empty() || reference.uid == claim.uid())
        })
    }

    /// The volume as it is after the first step of a binding. Its `resourceVersion` keeps others from taking it too.
    pub fn given_to(&self, claim: &Claim) -> Tree {
        let mut volume = self.object().tree();
        volume["spec"]["claimRef"] = json!({
            "kind": "PersistentVolumeClaim", "apiVersion": "v1", "namespace": claim.namespace(), "name": claim.name(),
            "uid": claim.uid(), "resourceVersion": claim.object().revision().to_string(),
        });
        if !self.is_for(claim) {
            volume["metadata"]["annotations"][BOUND_BY_CONTROLLER] = "yes".into();
        }
        volume
    }
}

impl Snapshot {
    /// The pods that name the claim, including those that have ended.
    pub fn pods_with_claim(&self, namespace: &str, name: &str) -> Vec<ObjectView<Pod>> {
        self.related(Relation::UsesClaim { namespace: namespace.into(), name: name.into() })
    }

    /// The volumes whose `claimRef` has this name, whatever its UID.
    pub fn volumes_naming(&self, namespace: &str, name: &str) -> Vec<Volume> {
        self.related(Relation::NamesClaim { namespace: namespace.into(), name: name.into() })
    }

    /// The claims with this `volumeName`.
    pub fn claims_naming(&self, volume: &str) -> Vec<Claim> {
        self.related(Relation::NamesVolume(volume.into()))
    }

    pub fn attachments_on(&self, node: &str) -> Vec<ObjectView<VolumeAttachment>> {
        self.related(Relation::AttachesToNode(node.into()))
    }

    pub fn attachments_of(&self, volume: &str) -> Vec<ObjectView<VolumeAttachment>> {
        self.related(Relation::AttachesVolume(volume.into()))
    }

    pub fn capacities_of(&self, class: &str) -> Vec<ObjectView<CsiStorageCapacity>> {
        self.related(Relation::CapacityOfClass(class.into()))
    }

    fn related<V: View>(&self, relation: Relation) -> Vec<ObjectView<V>> {
        self.dependents(&relation.name()).filter_map(ObjectView::new).collect()
    }
}
