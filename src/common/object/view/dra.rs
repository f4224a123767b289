//! Dynamic resource allocation: the devices that drivers publish, and the claims for them.

use std::collections::BTreeMap;

use super::common::{Amounts, Condition, Raw};
use super::placement::{NodeSelector, Taint, Toleration};
use crate::time::Timestamp;

views! {
    DeviceClass = "deviceclasses.resource.k8s.io",
    DeviceTaintRule = "devicetaintrules.resource.k8s.io",
    ResourceClaim = "resourceclaims.resource.k8s.io",
    ResourceClaimTemplate = "resourceclaimtemplates.resource.k8s.io",
    ResourceSlice = "resourceslices.resource.k8s.io",
}

/// The most devices that one claim can have.
pub const CLAIM_DEVICES_MAX: usize = 32;
/// Followed by the name of a DeviceClass, it is an extended resource without any configuration.
pub const DEVICE_CLASS_PREFIX: &str = "deviceclass.resource.kubernetes.io/";

/// The claim for a pod's extended resources. It is the same in every attempt, so that a pod cannot get two.
pub fn extended_claim_name(pod: &str, uid: &str) -> String {
    let name = pod[..pod.len().min(200)].trim_end_matches('.');
    let id: String = uid.chars().filter(char::is_ascii_alphanumeric).take(8).collect();
    format!("{name}-extended-resources-{id}")
}

fields! {
    DeviceClass {
        spec: DeviceClassSpec,
    }

    DeviceClassSpec {
        selectors: Vec<DeviceSelector>,
        config: Vec<DeviceConfig>,
        extended_resource_name: String,
    }

    DeviceSelector {
        cel: CelSelector,
    }

    CelSelector {
        expression: String,
    }

    DeviceConfig {
        requests: Vec<String>,
        opaque: Raw,
    }

    DeviceTaintRule {
        spec: DeviceTaintRuleSpec,
    }

    DeviceTaintRuleSpec {
        device_selector: Option<DeviceTaintSelector>,
        taint: Taint,
    }

    DeviceTaintSelector {
        driver: Option<String>,
        pool: Option<String>,
        device: Option<String>,
    }

    ResourceClaimTemplate {
        spec: Raw,
    }

    ResourceClaim {
        spec: ResourceClaimSpec,
        status: ResourceClaimStatus,
    }

    ResourceClaimSpec {
        devices: DeviceClaim,
    }

    DeviceClaim {
        requests: Vec<DeviceRequest>,
        constraints: Vec<DeviceConstraint>,
        config: Vec<DeviceConfig>,
    }

    DeviceRequest {
        name: String,
        exactly: Option<ExactDeviceRequest>,
        first_available: Vec<ExactDeviceRequest>,
    }

    /// Also a subrequest; only that has a name.
    ExactDeviceRequest {
        name: String,
        device_class_name: String,
        selectors: Vec<DeviceSelector>,
        allocation_mode: String,
        count: i64,
        admin_access: bool,
        tolerations: Vec<Toleration>,
        capacity: CapacityRequirements,
    }

    CapacityRequirements {
        requests: Amounts,
    }

    DeviceConstraint {
        requests: Vec<String>,
        match_attribute: Option<String>,
        distinct_attribute: Option<String>,
    }

    ResourceClaimStatus {
        allocation: Option<AllocationResult>,
        reserved_for: Vec<ClaimConsumer>,
        devices: Vec<AllocatedDeviceStatus>,
    }

    AllocationResult {
        devices: AllocatedDevices,
        node_selector: Option<NodeSelector>,
        allocation_timestamp: Option<Timestamp>,
    }

    AllocatedDevices {
        results: Vec<AllocatedDevice>,
    }

    AllocatedDevice {
        request: String,
        driver: String,
        pool: String,
        device: String,
        admin_access: bool,
        tolerations: Vec<Toleration>,
        /// Set if other claims may have the device too.
        #[serde(rename = "shareID")]
        share_id: Option<String>,
        consumed_capacity: Amounts,
        binding_conditions: Vec<String>,
        binding_failure_conditions: Vec<String>,
    }

    ClaimConsumer {
        api_group: String,
        resource: String,
        name: String,
        uid: String,
    }

    AllocatedDeviceStatus {
        driver: String,
        pool: String,
        device: String,
        conditions: Vec<Condition>,
    }

    ResourceSlice {
        spec: ResourceSliceSpec,
    }

    ResourceSliceSpec {
        driver: String,
        pool: ResourcePool,
        node_name: String,
        node_selector: Option<NodeSelector>,
        all_nodes: bool,
        per_device_node_selection: bool,
        devices: Vec<Device>,
        shared_counters: Vec<CounterSet>,
    }

    ResourcePool {
        name: String,
        generation: i64,
        resource_slice_count: i64,
    }

    CounterSet {
        name: String,
        counters: BTreeMap<String, Counter>,
    }

    Counter {
        value: String,
    }

    Device {
        name: String,
        attributes: BTreeMap<String, DeviceAttribute>,
        capacity: BTreeMap<String, DeviceCapacity>,
        consumes_counters: Vec<CounterConsumption>,
        node_name: String,
        node_selector: Option<NodeSelector>,
        all_nodes: bool,
        taints: Vec<Taint>,
        binds_to_node: bool,
        binding_conditions: Vec<String>,
        binding_failure_conditions: Vec<String>,
        allow_multiple_allocations: bool,
    }

    /// One field is set.
    DeviceAttribute {
        int: Option<i64>,
        bool: Option<bool>,
        string: Option<String>,
        version: Option<String>,
    }

    DeviceCapacity {
        value: String,
        request_policy: CapacityPolicy,
    }

    CapacityPolicy {
        default: Option<String>,
        valid_values: Vec<String>,
        valid_range: Option<CapacityRange>,
    }

    CapacityRange {
        min: String,
        max: Option<String>,
        step: Option<String>,
    }

    CounterConsumption {
        counter_set: String,
        counters: BTreeMap<String, Counter>,
    }

    /// An entry of `spec.resourceClaims`, or of `status.resourceClaimStatuses`.
    PodResourceClaim {
        name: String,
        resource_claim_name: Option<String>,
        resource_claim_template_name: Option<String>,
    }

    /// The claim that the scheduler has made for a pod's extended resources.
    ExtendedResourceClaim {
        resource_claim_name: String,
    }

    RequestMapping {
        container_name: String,
        resource_name: String,
        request_name: String,
    }
}

/// What an entry of `spec.resourceClaims` stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimName<'a> {
    Given(&'a str),
    /// From a template. It counts only if the pod owns it.
    Generated(&'a str),
    NotGeneratedYet,
    NotNeeded,
}

impl<'a> ClaimName<'a> {
    pub fn get(self) -> Option<&'a str> {
        match self {
            Self::Given(name) | Self::Generated(name) => Some(name),
            Self::NotGeneratedYet | Self::NotNeeded => None,
        }
    }
}

impl PodResourceClaim {
    pub fn resolve<'a>(&'a self, statuses: &'a [Self]) -> ClaimName<'a> {
        if let Some(name) = &self.resource_claim_name {
            return ClaimName::Given(name);
        }
        match statuses.iter().find(|status| status.name == self.name) {
            Some(status) => status.resource_claim_name.as_deref().map_or(ClaimName::NotNeeded, ClaimName::Generated),
            None => ClaimName::NotGeneratedYet,
        }
    }
}

impl ResourceClaim {
    /// Empty unless the claim is allocated.
    pub fn devices(&self) -> &[AllocatedDevice] {
        self.status.allocation.as_ref().map_or(&[], |allocation| &allocation.devices.results)
    }

    pub fn is_reserved_for(&self, uid: &str) -> bool {
        self.status.reserved_for.iter().any(|consumer| consumer.uid == uid)
    }
}

impl ClaimConsumer {
    pub fn is_pod(&self) -> bool {
        self.api_group.is_empty() && self.resource == "pods"
    }
}

impl Device {
    /// `name` has a domain. Attributes of the driver's own domain may be written without it.
    pub fn attribute(&self, driver: &str, name: &str) -> Option<&DeviceAttribute> {
        let short = || name.strip_prefix(driver)?.strip_prefix('/');
        self.attributes.get(name).or_else(|| self.attributes.get(short()?))
    }
}
