//! Pods, as scheduler, controllers and proxies see them. The kubelet reads its own pods in full.

use super::common::{Amounts, Condition, Named, Raw, Resources, condition};
use super::dra::{ClaimName, ExtendedResourceClaim, PodResourceClaim};
use super::placement::{Affinity, SpreadConstraint, Toleration};
use crate::StringMap;
use crate::time::Timestamp;

views! { Pod = "pods" }

/// On a sandbox: the addresses of the pod's previous one, separated by commas.
pub const PREVIOUS_IPS_ANNOTATION: &str = "skiff.io/previous-ips";

fields! {
    Pod {
        spec: PodSpec,
        status: PodStatus,
    }

    PodSpec {
        node_name: String,
        node_selector: StringMap,
        affinity: Option<Box<Affinity>>,
        tolerations: Vec<Toleration>,
        containers: Vec<Container>,
        init_containers: Vec<Container>,
        overhead: Amounts,
        resources: Option<Box<Resources>>,
        priority: Option<i32>,
        preemption_policy: Option<String>,
        scheduler_name: String,
        scheduling_gates: Vec<Named>,
        topology_spread_constraints: Vec<SpreadConstraint>,
        host_network: bool,
        hostname: String,
        subdomain: String,
        restart_policy: String,
        termination_grace_period_seconds: Option<i64>,
        volumes: Vec<PodVolume>,
        resource_claims: Vec<PodResourceClaim>,
    }

    Container {
        name: String,
        image: String,
        ports: Vec<ContainerPort>,
        resources: Resources,
        /// `Always` makes an init container a sidecar.
        restart_policy: Option<String>,
    }

    ContainerPort {
        name: String,
        container_port: u16,
        host_port: u16,
        #[serde(rename = "hostIP")]
        host_ip: String,
        protocol: String,
    }

    PodVolume {
        name: String,
        persistent_volume_claim: Option<ClaimVolume>,
        ephemeral: Option<Raw>,
        iscsi: Option<Box<super::storage::IscsiLun>>,
    }

    ClaimVolume {
        claim_name: String,
        read_only: bool,
    }

    PodStatus {
        phase: String,
        reason: String,
        message: String,
        conditions: Vec<Condition>,
        #[serde(rename = "podIP")]
        pod_ip: String,
        #[serde(rename = "podIPs")]
        pod_ips: Vec<PodIp>,
        nominated_node_name: String,
        start_time: Option<Timestamp>,
        container_statuses: Vec<ContainerStatus>,
        init_container_statuses: Vec<ContainerStatus>,
        resource_claim_statuses: Vec<PodResourceClaim>,
        extended_resource_claim_status: Option<Box<ExtendedResourceClaim>>,
    }

    PodIp {
        ip: String,
    }

    ContainerStatus {
        name: String,
        restart_count: i64,
        state: ContainerState,
        last_state: ContainerState,
    }

    /// At most one field is set. None means waiting.
    ContainerState {
        waiting: Option<Waiting>,
        running: Option<Running>,
        terminated: Option<Terminated>,
    }

    Waiting {
        reason: String,
        message: String,
    }

    Running {}

    Terminated {
        exit_code: i64,
        message: String,
        started_at: Option<Timestamp>,
        finished_at: Option<Timestamp>,
    }
}

impl Pod {
    pub fn condition(&self, kind: &str) -> Option<&Condition> {
        condition(&self.status.conditions, kind)
    }

    pub fn is_ready(&self) -> bool {
        self.condition("Ready").is_some_and(Condition::is_true)
    }

    /// Succeeded or failed: it will never run again.
    pub fn is_terminal(&self) -> bool {
        matches!(self.status.phase.as_str(), "Succeeded" | "Failed")
    }

    pub fn is_scheduled(&self) -> bool {
        !self.spec.node_name.is_empty()
    }

    pub fn priority(&self) -> i32 {
        self.spec.priority.unwrap_or(0)
    }

    /// Of volumes or devices.
    pub(crate) fn has_claims(&self) -> bool {
        let is_claim = |volume: &PodVolume| volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some();
        self.spec.volumes.iter().any(is_claim)
            || !self.spec.resource_claims.is_empty()
            || self.status.extended_resource_claim_status.is_some()
    }

    pub fn has_host_ports(&self) -> bool {
        let containers = self.spec.containers.iter().chain(&self.spec.init_containers);
        containers.flat_map(|container| &container.ports).any(|port| port.host_port != 0)
    }

    /// One for each entry of `spec.resourceClaims`.
    pub fn resource_claims(&self) -> impl Iterator<Item = ClaimName<'_>> {
        self.spec.resource_claims.iter().map(|claim| claim.resolve(&self.status.resource_claim_statuses))
    }

    /// Including the claim for its extended resources.
    pub fn resource_claim_names(&self) -> impl Iterator<Item = &str> {
        let extended = self.status.extended_resource_claim_status.iter().map(|it| it.resource_claim_name.as_str());
        self.resource_claims().filter_map(ClaimName::get).chain(extended)
    }
}

impl PodVolume {
    /// The claim of a `persistentVolumeClaim` or `ephemeral` volume in the pod named `pod`.
    pub fn claim_name(&self, pod: &str) -> Option<String> {
        match &self.persistent_volume_claim {
            Some(claim) => Some(claim.claim_name.clone()),
            None => self.ephemeral.as_ref().map(|_| format!("{pod}-{}", self.name)),
        }
    }
}

impl Container {
    pub fn is_sidecar(&self) -> bool {
        self.restart_policy.as_deref() == Some("Always")
    }
}
