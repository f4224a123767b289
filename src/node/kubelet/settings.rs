//! The part of the configuration that a KubeletConfiguration has upstream, or that only this kubelet reads.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::cgroups::amounts::LimitPolicy;
use crate::devices::cpus::Reservation;
use crate::devices::host::HostDevice;
use crate::pods::sysctls::SysctlPattern;
use crate::shutdown::periods::Periods;
use skiff_runtime::containerd;
use skiff_runtime::images::providers::Provider;

#[derive(Clone, Debug)]
pub struct Settings {
    /// The folder or file with their manifests. `None` is the one in the data directory.
    pub static_pods: Option<PathBuf>,
    pub unsafe_sysctls: Vec<SysctlPattern>,
    /// Whether containers without a seccomp profile get `RuntimeDefault`.
    pub has_default_seccomp: bool,
    pub restart_delay_max: Duration,
    pub heartbeat_interval: Duration,
    pub limits: LimitPolicy,
    pub eviction: crate::evict::thresholds::Policy,
    pub image_collection: crate::images::collect::Policy,
    pub parallel_pulls_max: usize,
    pub credential_providers: Vec<Provider>,
    pub log_rotation: crate::logs::rotate::Policy,
    /// Check the kernel's parameters instead of setting them.
    pub protects_kernel_defaults: bool,
    pub containerd: containerd::Options,
    pub shutdown: Periods,
    pub host_devices: Vec<Arc<HostDevice>>,
    /// `None` without the static CPU manager.
    pub reserved_cpus: Option<Reservation>,
}
