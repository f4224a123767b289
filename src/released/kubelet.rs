//! `skiff::kubelet` of releases, which also had the runtime, the volumes and the node's view of a pod.

use std::sync::Arc;

pub use skiff_base::locks;
pub use skiff_cri::client as cri;
pub use skiff_kubelet::start as start_with_gateway;
pub use skiff_kubelet::*;
pub use skiff_object::codec::yaml::located;
pub use skiff_runtime::{defaults, embedded, registries};

use skiff_base::clock::ClockRef;
use skiff_base::service::Scope;
use skiff_client::{Cache, Client};
use skiff_kubelet::shutdown::Shutdown;

/// Starts the kubelet without backups and restores of volumes.
pub fn start(
    scope: &Scope,
    config: Config,
    client: Client,
    cache: Arc<Cache>,
    clock: ClockRef,
    network: node::NetworkFailure,
) -> Arc<Shutdown> {
    start_with_gateway(scope, config, client, cache, clock, network, None)
}

pub mod cgroups {
    pub use skiff_kubelet::cgroups::*;
    pub use skiff_pod::{huge_pages, qos, totals};
    pub use skiff_runtime::cgroup_driver as driver;

    pub mod amounts {
        pub use skiff_kubelet::cgroups::amounts::*;
        pub use skiff_pod::totals::{SHARES_MIN, millis, whole};
    }
}

pub mod config {
    pub use skiff_cri::paths::{DEFAULT_DATA_DIR, Paths};
    pub use skiff_kubelet::config::*;
    pub use skiff_runtime::images::context::ImageSources;
}

pub mod containerd {
    pub use skiff_cri::client::dial;
    pub use skiff_cri::paths::find_program;
    pub use skiff_runtime::containerd::*;

    pub mod store {
        pub use skiff_cri::NAMESPACE;
        pub use skiff_runtime::containerd::store::*;
    }
}

pub mod csi {
    pub use skiff_kubelet::csi::*;
    pub use skiff_volumes::csi::*;
}

pub mod evict {
    pub use skiff_kubelet::evict::*;

    pub mod rank {
        pub use skiff_kubelet::evict::rank::*;
        pub use skiff_pod::spec::CRITICAL_PRIORITY;
    }
}

pub mod images {
    pub use skiff_kubelet::images::*;
    pub use skiff_runtime::images::*;

    pub mod auth {
        pub use skiff_pod::sources::PullSecret;
        pub use skiff_runtime::images::auth::*;
    }
}

pub mod logs {
    pub use skiff_cri::logs::{dir_of, line, open, read};
    pub use skiff_kubelet::logs::*;
}

pub mod metrics {
    pub use skiff_kubelet::metrics::*;
    pub use skiff_volumes::metrics::{STORAGE_ERRORS, STORAGE_SECONDS};
}

pub mod node {
    pub use skiff_kubelet::node::*;

    pub mod facts {
        pub use skiff_base::platform::boot_id;
        pub use skiff_kubelet::node::facts::*;
    }
}

pub mod plugins {
    pub use skiff_cri::plugin::{self as connection, REGISTRY};
    pub use skiff_kubelet::plugins::*;
}

pub mod pods {
    pub use skiff_kubelet::pods::*;
    pub use skiff_pod::{downward, sources};

    pub mod backoff {
        pub use skiff_base::duration::show_secs as go_duration;
        pub use skiff_kubelet::pods::backoff::*;
    }
}

pub mod spec {
    pub use skiff_pod::spec::{
        CRITICAL_PRIORITY, Container, ContainerSecurity, DnsConfig, DnsOption, EmptyDir, EnvVar, Handler, HostAlias,
        KeyToPath, Lifecycle, LocalRef, Metadata, NodePod as Pod, PodSecurity, PodSpec, Probe, Profile, ReadinessGate,
        Resources, RestartPolicy, Role, SeLinuxOptions, Sysctl, Volume, VolumeMount, container, volume,
    };
}

pub mod usage {
    pub use skiff_kubelet::usage::*;
    pub use skiff_volumes::disk;
}

pub mod volumes {
    pub use skiff_kubelet::volumes::*;
    pub use skiff_volumes::*;
}
