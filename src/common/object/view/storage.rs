//! Volumes and claims to them.

use super::common::{Amounts, Condition, Raw, Reference, Resources};
use super::placement::NodeSelector;
use super::selector::LabelSelector;
use crate::{Quantity, StringMap};

views! {
    PersistentVolume = "persistentvolumes",
    PersistentVolumeClaim = "persistentvolumeclaims",
    StorageClass = "storageclasses.storage.k8s.io",
    VolumeAttributesClass = "volumeattributesclasses.storage.k8s.io",
    CsiDriver = "csidrivers.storage.k8s.io",
    CsiStorageCapacity = "csistoragecapacities.storage.k8s.io",
    CsiNode = "csinodes.storage.k8s.io",
    VolumeAttachment = "volumeattachments.storage.k8s.io",
}

fields! {
    PersistentVolume {
        spec: PersistentVolumeSpec,
        status: PersistentVolumeStatus,
    }

    PersistentVolumeSpec {
        capacity: Amounts,
        access_modes: Vec<String>,
        claim_ref: Option<Reference>,
        persistent_volume_reclaim_policy: String,
        storage_class_name: String,
        volume_attributes_class_name: Option<String>,
        volume_mode: Option<String>,
        node_affinity: Option<VolumeNodeAffinity>,
        csi: Option<CsiVolumeId>,
        iscsi: Option<IscsiLun>,
        host_path: Option<Raw>,
        local: Option<Raw>,
    }

    CsiVolumeId {
        driver: String,
        volume_handle: String,
    }

    IscsiLun {
        target_portal: String,
        iqn: String,
        lun: i64,
        read_only: bool,
    }

    VolumeNodeAffinity {
        required: Option<NodeSelector>,
    }

    PersistentVolumeStatus {
        phase: String,
    }

    PersistentVolumeClaim {
        spec: PersistentVolumeClaimSpec,
        status: PersistentVolumeClaimStatus,
    }

    PersistentVolumeClaimSpec {
        access_modes: Vec<String>,
        resources: Resources,
        selector: Option<LabelSelector>,
        storage_class_name: Option<String>,
        volume_attributes_class_name: Option<String>,
        volume_name: String,
        volume_mode: Option<String>,
        data_source: Option<DataSource>,
        data_source_ref: Option<DataSource>,
    }

    DataSource {
        api_group: String,
        kind: String,
        name: String,
    }

    PersistentVolumeClaimStatus {
        phase: String,
        capacity: Amounts,
        access_modes: Vec<String>,
        conditions: Vec<Condition>,
        current_volume_attributes_class_name: Option<String>,
        modify_volume_status: Option<ModifyVolumeStatus>,
    }

    ModifyVolumeStatus {
        #[serde(rename = "targetVolumeAttributesClassName")]
        target: Option<String>,
    }

    VolumeAttributesClass {}

    StorageClass {
        provisioner: String,
        reclaim_policy: Option<String>,
        volume_binding_mode: Option<String>,
        allowed_topologies: Vec<TopologyTerm>,
    }

    TopologyTerm {
        match_label_expressions: Vec<TopologyRequirement>,
    }

    TopologyRequirement {
        key: String,
        values: Vec<String>,
    }

    CsiDriver {
        spec: CsiDriverSpec,
    }

    CsiDriverSpec {
        attach_required: Option<bool>,
        storage_capacity: bool,
        pod_info_on_mount: bool,
        requires_republish: bool,
        fs_group_policy: String,
        volume_lifecycle_modes: Vec<String>,
        token_requests: Vec<CsiTokenRequest>,
        service_account_token_in_secrets: bool,
    }

    CsiTokenRequest {
        audience: String,
        expiration_seconds: Option<i64>,
    }

    CsiStorageCapacity {
        storage_class_name: String,
        node_topology: Option<LabelSelector>,
        capacity: Option<String>,
        maximum_volume_size: Option<String>,
    }

    CsiNode {
        spec: CsiNodeSpec,
    }

    CsiNodeSpec {
        drivers: Vec<CsiNodeDriver>,
    }

    CsiNodeDriver {
        name: String,
        allocatable: Option<VolumeCount>,
    }

    VolumeCount {
        count: Option<i64>,
    }

    VolumeAttachment {
        spec: VolumeAttachmentSpec,
        status: VolumeAttachmentStatus,
    }

    VolumeAttachmentSpec {
        node_name: String,
        source: VolumeAttachmentSource,
    }

    VolumeAttachmentSource {
        persistent_volume_name: String,
    }

    VolumeAttachmentStatus {
        attached: bool,
        attachment_metadata: StringMap,
        attach_error: Option<VolumeAttachmentError>,
    }

    VolumeAttachmentError {
        message: String,
    }
}

/// The bytes of the amount `storage`; 0 without one.
pub fn storage_bytes(amounts: &Amounts) -> i64 {
    amounts.get("storage").and_then(|text| Quantity::parse(text).ok()).map_or(0, |quantity| quantity.value())
}

impl PersistentVolume {
    pub fn bytes(&self) -> i64 {
        storage_bytes(&self.spec.capacity)
    }

    pub fn required_nodes(&self) -> Option<&NodeSelector> {
        self.spec.node_affinity.as_ref()?.required.as_ref()
    }
}

impl PersistentVolumeClaim {
    pub fn requested_bytes(&self) -> i64 {
        storage_bytes(&self.spec.resources.requests)
    }

    /// The object whose data the claim's volume must contain.
    pub fn data_source(&self) -> Option<&DataSource> {
        self.spec.data_source_ref.as_ref().or(self.spec.data_source.as_ref())
    }
}

impl StorageClass {
    /// Whether its claims wait for the scheduler.
    pub fn binds_late(&self) -> bool {
        self.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer")
    }

    pub fn has_provisioner(&self) -> bool {
        !matches!(self.provisioner.as_str(), "" | "kubernetes.io/no-provisioner")
    }

    /// Whether `allowedTopologies` admits a node with these labels.
    pub fn allows(&self, labels: &StringMap) -> bool {
        let holds = |wanted: &TopologyRequirement| {
            labels.get(&wanted.key).is_some_and(|value| wanted.values.iter().any(|allowed| allowed == value))
        };
        let matches = |term: &TopologyTerm| {
            !term.match_label_expressions.is_empty() && term.match_label_expressions.iter().all(holds)
        };
        self.allowed_topologies.is_empty() || self.allowed_topologies.iter().any(matches)
    }
}

impl CsiStorageCapacity {
    /// The size of the largest volume that can be provisioned.
    pub fn volume_bytes_max(&self) -> i64 {
        let limit = self.maximum_volume_size.as_ref().or(self.capacity.as_ref());
        limit.and_then(|text| Quantity::parse(text).ok()).map_or(0, |quantity| quantity.value())
    }
}
