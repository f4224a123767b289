//! Dependencies shared by all parts of the kubelet.

use std::sync::Arc;

use super::cgroups::amounts::CgroupFeatures;
use super::cgroups::tree::Cgroups;
use super::config::Config;
use super::evict::pressure::Pressures;
use super::metrics::Counts;
use skiff_base::clock::ClockRef;
use skiff_client::{Cache, Client, EventRecorder, ObjectEvent};
use skiff_cri::client::Cri;
use skiff_cri::paths::Paths;
use skiff_object::{StringMap, Timestamp};
use skiff_pod::downward::OnNode;

pub struct Context {
    pub config: Config,
    pub paths: Paths,
    pub cri: Cri,
    /// The container runtime's name, such as `containerd`.
    pub runtime_name: String,
    pub client: Client,
    pub cache: Arc<Cache>,
    pub recorder: EventRecorder,
    pub clock: ClockRef,
    /// `None` if no cgroup file system is mounted.
    pub cgroups: Option<Cgroups>,
    pub cgroup_features: CgroupFeatures,
    /// The data directory is on this device.
    pub data_device: Option<u64>,
    /// On the disk of the runtime's images.
    pub image_dir: std::path::PathBuf,
    pub images: skiff_runtime::images::context::Context,
    pub log_history: super::logs::history::History,
    pub pressures: Arc<Pressures>,
    pub pace: super::pods::pace::Pace,
    pub volumes: skiff_volumes::context::Context,
    pub missing_directories: super::missing_directories::MissingDirectories,
    pub gate: super::failover::Gate,
    pub dra_drivers: super::dra::drivers::Drivers,
    pub devices: super::devices::Inventory,
    /// By resource, by the UID of a ResourceClaim, and for the IDs of user namespaces.
    pub device_locks: skiff_base::locks::Locks,
    /// Whether the runtime injects CDI devices.
    pub has_cdi: bool,
    /// Whether any handler of the runtime supports them.
    pub has_user_namespaces: bool,
    /// `None` without the static CPU manager.
    pub cpus: Option<super::devices::cpus::Cpus>,
    /// Notified when the shared CPUs or their containers may have changed.
    pub cpus_changed: tokio::sync::Notify,
    pub container_started: tokio::sync::Notify,
    pub cpu_rates: super::usage::rates::CpuRates,
    pub counts: Counts,
    /// Probe metrics, served at `/metrics/probes`.
    pub probe_counts: Counts,
    pub memory_bytes: u64,
    /// The number of PIDs that the kernel allows.
    pub pids: u64,
    /// Node Allocatable.
    pub allocatable: StringMap,
}

pub type ContextRef = Arc<Context>;

impl Context {
    pub fn now(&self) -> Timestamp {
        Timestamp::from_nanos(self.clock.wall_nanos())
    }

    /// Whether the runtime also has containerd's own API.
    pub(crate) fn has_containerd(&self) -> bool {
        self.runtime_name == "containerd"
    }

    /// Node fields for the downward API of a pod with these IPs.
    pub(crate) fn on_node(&self, pod_ips: &[String]) -> OnNode {
        OnNode { pod_ips: pod_ips.to_vec(), host_ips: self.config.node_ips(), allocatable: self.allocatable.clone() }
    }

    /// Records an event about a pod or one of its containers.
    pub fn record_event(
        &self,
        pod: &skiff_pod::spec::NodePod,
        container: Option<&str>,
        is_warning: bool,
        reason: &str,
        message: String,
    ) {
        let regarding = pod.reference(container);
        let note = if is_warning {
            ObjectEvent::warning(regarding, reason, message)
        } else {
            ObjectEvent::normal(regarding, reason, message)
        };
        self.recorder.record(note);
    }
}
