//! The pod types of the kubelet.
//!
//! The shared view of pods contains the fields that controllers need. The kubelet needs nearly all fields, so it parses
//! the pods of this node into these types. Fields without an effect on the node are omitted.

pub mod container;
pub mod volume;

use serde::Deserialize;

pub use container::{Container, EnvVar, Handler, Lifecycle, Probe, Resources, VolumeMount};
pub use volume::{EmptyDir, KeyToPath, Volume};

use skiff_object::view::{Affinity, Reference, Toleration};
use skiff_object::{StringMap, Timestamp, Tree};

/// Pods with at least this priority are never evicted.
pub const CRITICAL_PRIORITY: i64 = 2_000_000_000;

/// A pod of this node, with its whole specification. The view in `skiff_object` has only what the control plane reads.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodePod {
    pub metadata: Metadata,
    pub spec: PodSpec,
    /// The status in the API. Fields of other controllers are kept.
    pub status: Tree,
    /// It comes from a file. No annotation says so, since any user could write that.
    #[serde(skip)]
    pub is_static: bool,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Metadata {
    pub name: String,
    pub namespace: String,
    pub uid: String,
    pub resource_version: String,
    pub generation: i64,
    pub deletion_timestamp: Option<Timestamp>,
    pub deletion_grace_period_seconds: Option<i64>,
    pub labels: StringMap,
    pub annotations: StringMap,
}

impl Metadata {
    pub fn is_deleting(&self) -> bool {
        self.deletion_timestamp.is_some()
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PodSpec {
    pub node_name: String,
    pub volumes: Vec<Volume>,
    pub init_containers: Vec<Container>,
    pub containers: Vec<Container>,
    pub ephemeral_containers: Vec<Container>,
    pub restart_policy: String,
    pub termination_grace_period_seconds: Option<i64>,
    pub active_deadline_seconds: Option<i64>,
    pub dns_policy: String,
    pub dns_config: DnsConfig,
    pub node_selector: StringMap,
    pub service_account_name: String,
    pub host_network: bool,
    #[serde(rename = "hostPID")]
    pub host_pid: bool,
    #[serde(rename = "hostIPC")]
    pub host_ipc: bool,
    pub host_users: Option<bool>,
    pub share_process_namespace: bool,
    pub security_context: PodSecurity,
    pub image_pull_secrets: Vec<LocalRef>,
    pub hostname: String,
    pub subdomain: String,
    #[serde(rename = "setHostnameAsFQDN")]
    pub set_hostname_as_fqdn: bool,
    pub hostname_override: Option<String>,
    pub affinity: Option<Affinity>,
    pub tolerations: Vec<Toleration>,
    pub host_aliases: Vec<HostAlias>,
    pub os: Tree,
    pub priority: Option<i64>,
    pub priority_class_name: String,
    pub runtime_class_name: Option<String>,
    pub enable_service_links: Option<bool>,
    pub overhead: StringMap,
    pub readiness_gates: Vec<ReadinessGate>,
    pub resources: Option<Resources>,
    pub resource_claims: Vec<skiff_object::view::PodResourceClaim>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LocalRef {
    pub name: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ReadinessGate {
    pub condition_type: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HostAlias {
    pub ip: String,
    pub hostnames: Vec<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DnsConfig {
    pub nameservers: Vec<String>,
    pub searches: Vec<String>,
    pub options: Vec<DnsOption>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DnsOption {
    pub name: String,
    pub value: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PodSecurity {
    pub run_as_user: Option<i64>,
    pub run_as_group: Option<i64>,
    pub run_as_non_root: Option<bool>,
    pub fs_group: Option<i64>,
    pub fs_group_change_policy: Option<String>,
    pub supplemental_groups: Vec<i64>,
    pub supplemental_groups_policy: Option<String>,
    pub seccomp_profile: Option<Profile>,
    pub app_armor_profile: Option<Profile>,
    pub se_linux_options: Option<SeLinuxOptions>,
    pub sysctls: Vec<Sysctl>,
}

/// A seccomp or AppArmor profile.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Profile {
    pub r#type: String,
    pub localhost_profile: String,
}

/// SELinux options.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SeLinuxOptions {
    pub user: String,
    pub role: String,
    pub r#type: String,
    pub level: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Sysctl {
    pub name: String,
    pub value: String,
}

/// `restartPolicy`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestartPolicy {
    Always,
    OnFailure,
    Never,
}

impl RestartPolicy {
    pub fn parse(text: &str) -> Self {
        match text {
            "OnFailure" => Self::OnFailure,
            "Never" => Self::Never,
            _ => Self::Always,
        }
    }

    /// Whether a container is restarted after `exit_code`.
    pub fn restarts(self, exit_code: i32) -> bool {
        match self {
            Self::Always => true,
            Self::OnFailure => exit_code != 0,
            Self::Never => false,
        }
    }
}

/// The list of the pod that contains the container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Role {
    Init,
    Main,
    Ephemeral,
}

impl Role {
    /// The `container_type` label of metrics.
    pub fn counted_as(self) -> &'static str {
        match self {
            Self::Init => "init_container",
            Self::Main => "container",
            Self::Ephemeral => "ephemeral_container",
        }
    }
}

impl NodePod {
    pub fn parse(bytes: &[u8]) -> serde_json::Result<Self> {
        serde_json::from_slice(bytes)
    }

    pub fn uid(&self) -> &str {
        &self.metadata.uid
    }

    pub fn name(&self) -> &str {
        &self.metadata.name
    }

    pub fn namespace(&self) -> &str {
        &self.metadata.namespace
    }

    /// `name_namespace(uid)`, as in upstream's messages.
    pub fn display(&self) -> String {
        format!("{}_{}({})", self.name(), self.namespace(), self.uid())
    }

    /// A static pod counts as critical.
    pub fn priority(&self) -> i64 {
        let own = self.spec.priority.unwrap_or(0);
        if self.is_static { own.max(CRITICAL_PRIORITY) } else { own }
    }

    pub fn restart_policy(&self) -> RestartPolicy {
        RestartPolicy::parse(&self.spec.restart_policy)
    }

    /// The grace period in seconds.
    pub fn grace_seconds(&self) -> i64 {
        self.metadata
            .deletion_grace_period_seconds
            .filter(|_| self.metadata.is_deleting())
            .or(self.spec.termination_grace_period_seconds)
            .unwrap_or(30)
            .max(0)
    }

    /// All containers with their roles.
    pub fn all_containers(&self) -> impl Iterator<Item = (Role, &Container)> {
        let init = self.spec.init_containers.iter().map(|container| (Role::Init, container));
        let main = self.spec.containers.iter().map(|container| (Role::Main, container));
        let late = self.spec.ephemeral_containers.iter().map(|container| (Role::Ephemeral, container));
        init.chain(main).chain(late)
    }

    pub fn container(&self, name: &str) -> Option<(Role, &Container)> {
        self.all_containers().find(|(_, container)| container.name == name)
    }

    /// Whether the phase is Succeeded or Failed.
    pub fn is_terminal(&self) -> bool {
        matches!(self.status.get("phase").and_then(Tree::as_str), Some("Succeeded" | "Failed"))
    }

    /// `status.startTime`.
    pub fn start_time(&self) -> Option<Timestamp> {
        Timestamp::parse(self.status.get("startTime")?.as_str()?)
    }

    /// What an event about this pod or one of its containers regards.
    pub fn reference(&self, container: Option<&str>) -> Reference {
        let mut regarding = Reference {
            api_version: "v1".into(),
            kind: "Pod".into(),
            namespace: self.namespace().into(),
            name: self.name().into(),
            uid: self.uid().into(),
            resource_version: self.metadata.resource_version.clone(),
            ..Reference::default()
        };
        if let Some(name) = container {
            let list = match self.container(name).map(|(role, _)| role) {
                Some(Role::Init) => "initContainers",
                Some(Role::Ephemeral) => "ephemeralContainers",
                _ => "containers",
            };
            regarding.field_path = format!("spec.{list}{{{name}}}");
        }
        regarding
    }
}
