//! The flags for the kubelet's settings. They have upstream's names, so `--kubelet-arg` sets them too.

mod devices;
mod eviction;
pub mod file;
mod harmless;
mod shutdown;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use clap::builder::BoolishValueParser;
use clap::{ArgAction, Args, ValueEnum, value_parser};

use super::container_logs::size;
use super::file::read_limited;
use super::values::DurationValue;
use skiff_kubelet::cgroups::amounts::LimitPolicy;
use skiff_kubelet::images::collect::{self, HIGH_PERCENT};
use skiff_kubelet::logs;
use skiff_kubelet::node::reserved::Reserved;
use skiff_kubelet::pods::backoff;
use skiff_kubelet::pods::sysctls::SysctlPattern;
use skiff_kubelet::settings::Settings;
use skiff_runtime::containerd;
use skiff_runtime::images::providers::Provider;

/// Where upstream has no limit.
const PARALLEL_PULLS_DEFAULT: u16 = 16;

#[derive(Debug, Args)]
#[command(next_help_heading = "Kubelet")]
pub struct KubeletFlags {
    /// KubeletConfiguration file. Flags and config.yaml override it
    #[arg(long, value_name = "FILE", env = "SKIFF_KUBELET_CONFIG")]
    kubelet_config: Option<PathBuf>,
    /// Directory of *.conf files that override --kubelet-config [default: agent/etc/kubelet.conf.d in the data directory]
    #[arg(long, value_name = "DIR", env = "SKIFF_KUBELET_CONFIG_DIR")]
    kubelet_config_dir: Option<PathBuf>,
    /// Folder or file with the manifests of static pods [default: agent/pod-manifests in the data directory]
    #[arg(long, value_name = "PATH", env = "SKIFF_POD_MANIFEST_PATH")]
    pod_manifest_path: Option<PathBuf>,
    /// Sysctls that pods may set besides the safe ones, such as net.core.somaxconn or net.ipv4.conf.*
    #[arg(long, value_name = "NAME", env = "SKIFF_ALLOWED_UNSAFE_SYSCTLS", value_delimiter = ',')]
    allowed_unsafe_sysctls: Vec<SysctlPattern>,
    /// Use the seccomp profile RuntimeDefault for containers that name none
    #[arg(long, env = "SKIFF_SECCOMP_DEFAULT")]
    seccomp_default: bool,
    /// Start no pods while kernel parameters differ from the kubelet's, instead of setting them
    #[arg(long, env = "SKIFF_PROTECT_KERNEL_DEFAULTS")]
    protect_kernel_defaults: bool,
    /// Longest delay before a container is restarted, from 1s to 5m
    #[arg(long, value_name = "DURATION", env = "SKIFF_MAX_CONTAINER_RESTART_PERIOD", default_value = "5m")]
    max_container_restart_period: DurationValue,
    /// Time between the node's heartbeats, from 10s to 5m. It counts as unreachable after four
    #[arg(long, value_name = "DURATION", env = "SKIFF_HEARTBEAT_INTERVAL", default_value = "10s")]
    heartbeat_interval: DurationValue,
    /// Maximum number of processes and threads of a pod; -1 is unlimited [default: 16384, or half of the machine's if that is less]
    #[arg(long, value_name = "COUNT", env = "SKIFF_POD_MAX_PIDS", allow_negative_numbers = true)]
    pod_max_pids: Option<i64>,
    /// Enforce CPU limits
    #[arg(long, value_name = "BOOL", env = "SKIFF_CPU_CFS_QUOTA", default_value_t = true,
          action = ArgAction::Set, value_parser = BoolishValueParser::new())]
    cpu_cfs_quota: bool,
    /// Let the OOM killer end one process instead of its whole container (cgroup v2)
    #[arg(long, env = "SKIFF_SINGLE_PROCESS_OOM_KILL")]
    single_process_oom_kill: bool,
    /// Whether Burstable pods may swap (cgroup v2)
    #[arg(long, value_name = "BEHAVIOR", env = "SKIFF_SWAP_BEHAVIOR", default_value = "NoSwap", ignore_case = true)]
    swap_behavior: SwapBehavior,
    /// Size at which a container's log is rotated
    #[arg(long, value_name = "SIZE", env = "SKIFF_CONTAINER_LOG_MAX_SIZE", default_value = "10Mi", value_parser = size)]
    container_log_max_size: u64,
    /// Log files of a container, including the current one
    #[arg(long, value_name = "COUNT", env = "SKIFF_CONTAINER_LOG_MAX_FILES", default_value_t = 5,
          value_parser = value_parser!(u16).range(2..))]
    container_log_max_files: u16,
    #[command(flatten)]
    eviction: eviction::EvictionFlags,
    #[command(flatten)]
    shutdown: shutdown::ShutdownFlags,
    #[command(flatten)]
    devices: devices::DeviceFlags,
    #[command(flatten)]
    images: ImagePolicyFlags,
    #[command(flatten)]
    containerd: ContainerdFlags,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "verbatim")]
enum SwapBehavior {
    NoSwap,
    LimitedSwap,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Images")]
struct ImagePolicyFlags {
    /// Disk usage at which unused images are removed; 100 is never
    #[arg(long, value_name = "PERCENT", env = "SKIFF_IMAGE_GC_HIGH_THRESHOLD", default_value_t = HIGH_PERCENT,
          value_parser = value_parser!(u64).range(..=100))]
    image_gc_high_threshold: u64,
    /// Disk usage down to which they are removed [default: 80, at most --image-gc-high-threshold]
    #[arg(long, value_name = "PERCENT", env = "SKIFF_IMAGE_GC_LOW_THRESHOLD")]
    image_gc_low_threshold: Option<u64>,
    /// Minimum age of a removed image
    #[arg(long, value_name = "DURATION", env = "SKIFF_MINIMUM_IMAGE_TTL_DURATION", default_value = "2m")]
    minimum_image_ttl_duration: DurationValue,
    /// Remove images that are unused for so long, whatever the disk usage; 0s is never
    #[arg(long, value_name = "DURATION", env = "SKIFF_IMAGE_MAXIMUM_GC_AGE", default_value = "0s")]
    image_maximum_gc_age: DurationValue,
    /// Pull one image at a time
    #[arg(long, value_name = "BOOL", env = "SKIFF_SERIALIZE_IMAGE_PULLS", default_value_t = true,
          action = ArgAction::Set, value_parser = BoolishValueParser::new())]
    serialize_image_pulls: bool,
    /// Maximum concurrent pulls [default: 1, or 16 with --serialize-image-pulls=false]
    #[arg(long, value_name = "COUNT", env = "SKIFF_MAX_PARALLEL_IMAGE_PULLS", value_parser = value_parser!(u16).range(1..))]
    max_parallel_image_pulls: Option<u16>,
    /// CredentialProviderConfig file, or a directory of them
    #[arg(long, value_name = "PATH", env = "SKIFF_IMAGE_CREDENTIAL_PROVIDER_CONFIG")]
    image_credential_provider_config: Option<PathBuf>,
    /// Directory of the credential providers' programs
    #[arg(long, value_name = "DIR", env = "SKIFF_IMAGE_CREDENTIAL_PROVIDER_BIN_DIR")]
    image_credential_provider_bin_dir: Option<PathBuf>,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "containerd")]
struct ContainerdFlags {
    /// Snapshotter, such as overlayfs, native, btrfs or zfs [default: overlayfs where it works, else native]
    #[arg(long, value_name = "NAME", env = "SKIFF_SNAPSHOTTER")]
    snapshotter: Option<String>,
    /// Label containers for SELinux
    #[arg(long, env = "SKIFF_SELINUX")]
    selinux: bool,
    /// Give a container's devices to its runAsUser and runAsGroup
    #[arg(long, env = "SKIFF_NONROOT_DEVICES")]
    nonroot_devices: bool,
    /// Directory of *.toml files that are merged into containerd's configuration
    /// [default: agent/etc/containerd/config.toml.d in the data directory]
    #[arg(long, value_name = "DIR", env = "SKIFF_CONTAINERD_CONFIG_DIR")]
    containerd_config_dir: Option<PathBuf>,
    /// Shim of new pods: skiff, stock, or the path of a build of skiff's
    /// [default: skiff if the node has it, else stock]
    #[arg(long, value_name = "SHIM", env = "SKIFF_RUNTIME_SHIM")]
    runtime_shim: Option<containerd::shim::ShimChoice>,
}

impl KubeletFlags {
    pub fn read(self, runs_containerd: bool, reserved: &mut Reserved, warnings: &mut Vec<String>) -> Result<Settings> {
        let DurationValue(restart_delay_max) = self.max_container_restart_period;
        ensure!(
            (Duration::from_secs(1)..=backoff::LONGEST).contains(&restart_delay_max),
            "invalid value for '--max-container-restart-period': expected 1s to 5m"
        );
        let DurationValue(heartbeat_interval) = self.heartbeat_interval;
        ensure!(
            (Duration::from_secs(10)..=Duration::from_secs(300)).contains(&heartbeat_interval),
            "invalid value for '--heartbeat-interval': expected 10s to 5m"
        );
        ensure!(self.container_log_max_size > 0, "invalid value '0' for '--container-log-max-size'");

        let containerd = self.containerd.read()?;
        if !runs_containerd && containerd != containerd::Options::default() {
            let flags = "--snapshotter, --selinux, --nonroot-devices, --runtime-shim and --containerd-config-dir";
            warnings.push(format!("ignoring {flags}: configure the runtime of --container-runtime-endpoint"));
        }

        Ok(Settings {
            static_pods: self.pod_manifest_path.as_deref().map(super::absolute).transpose()?,
            unsafe_sysctls: self.allowed_unsafe_sysctls,
            has_default_seccomp: self.seccomp_default,
            restart_delay_max,
            heartbeat_interval,
            limits: LimitPolicy {
                pod_pids_max: Some(self.pod_max_pids.unwrap_or_else(skiff_kubelet::node::facts::default_pod_pids_max))
                    .filter(|pids| *pids > 0),
                ignores_cpu_limits: !self.cpu_cfs_quota,
                kills_one_process: self.single_process_oom_kill,
                allows_swap: self.swap_behavior == SwapBehavior::LimitedSwap,
            },
            eviction: self.eviction.read(warnings)?,
            image_collection: self.images.collection(warnings)?,
            parallel_pulls_max: self.images.parallel_pulls_max().into(),
            credential_providers: self.images.providers(warnings)?,
            log_rotation: logs::rotate::Policy {
                bytes_max: self.container_log_max_size,
                files_max: self.container_log_max_files.into(),
            },
            protects_kernel_defaults: self.protect_kernel_defaults,
            containerd,
            shutdown: self.shutdown.read()?,
            host_devices: self.devices.host_devices()?,
            reserved_cpus: self.devices.reserve_cpus(reserved)?,
        })
    }
}

impl ImagePolicyFlags {
    fn collection(&self, warnings: &mut Vec<String>) -> Result<collect::Policy> {
        let high_percent = self.image_gc_high_threshold;
        let low_percent = self.image_gc_low_threshold.unwrap_or(high_percent.min(80));
        ensure!(
            low_percent <= high_percent,
            "invalid value '{low_percent}' for '--image-gc-low-threshold': expected at most --image-gc-high-threshold, {high_percent}"
        );
        let unused_max = Some(self.image_maximum_gc_age.0).filter(|age| !age.is_zero());
        let DurationValue(age_min) = self.minimum_image_ttl_duration;

        if low_percent == high_percent {
            warnings
                .push("--image-gc-low-threshold equals --image-gc-high-threshold: each collection frees little".into());
        }
        if unused_max.is_some_and(|age| age <= age_min) {
            warnings.push("--image-maximum-gc-age is not longer than --minimum-image-ttl-duration".into());
        }
        Ok(collect::Policy { high_percent, low_percent, age_min, unused_max })
    }

    fn parallel_pulls_max(&self) -> u16 {
        self.max_parallel_image_pulls.unwrap_or(if self.serialize_image_pulls { 1 } else { PARALLEL_PULLS_DEFAULT })
    }

    /// What is missing is no error, as with k3s: nodes share a configuration, and not all have a provider.
    fn providers(&self, warnings: &mut Vec<String>) -> Result<Vec<Provider>> {
        let (config, bin_dir) = match (&self.image_credential_provider_config, &self.image_credential_provider_bin_dir)
        {
            (None, None) => return Ok(Vec::new()),
            (Some(config), Some(bin_dir)) if config.exists() => (config, super::absolute(bin_dir)?),
            _ => {
                let needs = "an existing --image-credential-provider-config and --image-credential-provider-bin-dir";
                warnings.push(format!("using no credential providers: they need {needs}"));
                return Ok(Vec::new());
            }
        };

        let files = if config.is_dir() {
            file::named(config, &["yaml", "yml", "json"], warnings)?
        } else {
            vec![config.clone()]
        };
        let mut providers: Vec<Provider> = Vec::new();
        for path in files {
            providers.extend(read_providers(&path, &bin_dir).with_context(|| format!("in {}", path.display()))?);
        }
        for (index, provider) in providers.iter().enumerate() {
            if providers[..index].iter().any(|earlier| earlier.name == provider.name) {
                warnings.push(format!("several credential providers are named {}: they share a cache", provider.name));
            }
            warnings.extend(provider.flaw().map(|flaw| format!("credential provider {}: {flaw}", provider.name)));
        }
        providers.retain(|provider| {
            let why = match provider.needs_tokens() {
                true => "skiff does not support tokenAttributes".to_owned(),
                false if !provider.program.is_file() => format!("{} is missing", provider.program.display()),
                false => return true,
            };
            warnings.push(format!("ignoring the credential provider {}: {why}", provider.name));
            false
        });
        Ok(providers)
    }
}

fn read_providers(path: &Path, bin_dir: &Path) -> Result<Vec<Provider>> {
    Provider::parse_all(&read_limited(path)?, bin_dir).map_err(|why| anyhow!(why))
}

impl ContainerdFlags {
    fn read(self) -> Result<containerd::Options> {
        Ok(containerd::Options {
            snapshotter: self.snapshotter.filter(|name| !name.is_empty()),
            has_selinux: self.selinux,
            has_nonroot_devices: self.nonroot_devices,
            drop_in_dir: self.containerd_config_dir.as_deref().map(super::absolute).transpose()?,
            shim: self.runtime_shim,
        })
    }
}
