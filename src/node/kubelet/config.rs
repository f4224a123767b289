//! The kubelet's configuration, validated by `cmd`.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use tokio::sync::watch;

use skiff_cri::paths::Paths;
use skiff_runtime::images::context::ImageSources;
use skiff_security::dynamic_certificate::DynamicCertificate;

#[derive(Clone, Debug)]
pub struct Config {
    pub node_name: String,
    /// The node's own addresses, the main one first. They may change.
    pub node_ips: watch::Receiver<Vec<IpAddr>>,
    /// Where other networks reach the node.
    pub external_ips: Vec<IpAddr>,
    pub cloud: super::node::cloud::Cloud,
    /// From `--node-label`.
    pub labels: Vec<(String, String)>,
    /// From `--node-taint`, as `key=value:Effect`.
    pub taints: Vec<Taint>,
    /// Whether this node also runs the control plane.
    pub control_plane: bool,
    pub data_dir: PathBuf,
    pub defaults: skiff_runtime::defaults::Defaults,
    /// Replaces [`Paths::kubelet`].
    pub root_dir: Option<PathBuf>,
    pub cluster_dns: Vec<IpAddr>,
    pub cluster_domain: String,
    /// Socket of an existing container runtime; `None` starts a containerd.
    pub runtime_endpoint: Option<PathBuf>,
    /// Runtime handler of pods without a RuntimeClass, in a containerd that skiff starts. `None` is crun or runc.
    pub default_runtime: Option<&'static str>,
    /// Overrides the built-in pause image.
    pub pause_image: Option<String>,
    pub images: ImageSources,
    /// `None` disables the history, search and forwarding of logs.
    pub logging: Option<super::logs::history::Config>,
    /// Address of the kubelet's HTTPS server.
    pub listen: SocketAddr,
    pub connection_limits: skiff_transport::listener::Limits,
    pub tls: ServingTls,
    pub pods_max: u32,
    pub settings: super::settings::Settings,
    /// Created when this process first reports the node as Ready.
    pub ready_file: Option<PathBuf>,
    /// Reserved resources and eviction thresholds.
    pub reserved: super::node::reserved::Reserved,
    /// What the node must not adapt to its machine.
    pub given: super::node::sizing::Given,
    /// `None` detects the driver.
    pub cgroup_driver: Option<skiff_runtime::cgroup_driver::CgroupDriver>,
    /// `kubeletVersion` in the node's status.
    pub version: String,
    /// The ingress and the DNS server, whose metrics are part of `/metrics`.
    pub children: Arc<skiff_sandbox::Children>,
    /// The host's `resolv.conf`.
    pub host_resolv_conf: PathBuf,
    /// Whether somebody else installs the CNI plugin, where such plugins expect it.
    pub has_external_cni: bool,
    pub problems: skiff_base::problems::Problems,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Taint {
    pub key: String,
    pub value: String,
    pub effect: String,
}

/// Serving certificate, client certificate and client CA.
#[derive(Clone)]
pub struct ServingTls {
    pub serving: Arc<DynamicCertificate>,
    /// Client certificate for a remote API server.
    pub client: Option<Arc<DynamicCertificate>>,
    pub client_ca_pem: String,
    /// For connections to the kubelets of other nodes.
    pub to_kubelets: Arc<rustls::ClientConfig>,
}

impl std::fmt::Debug for ServingTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ServingTls")
    }
}

impl Config {
    pub fn paths(&self) -> Paths {
        let mut paths = Paths::of(&self.data_dir);
        if let Some(dir) = &self.root_dir {
            (paths.kubelet, paths.seccomp) = (dir.clone(), dir.join("seccomp"));
        }
        if !self.has_external_cni {
            return paths;
        }
        Paths { cni_conf: "/etc/cni/net.d".into(), cni_bin: "/opt/cni/bin".into(), ..paths }
    }

    pub(crate) fn runtime_socket(&self) -> PathBuf {
        self.runtime_endpoint.clone().unwrap_or_else(|| self.paths().containerd_socket())
    }

    /// The node's addresses at present.
    pub(crate) fn node_ips(&self) -> Vec<IpAddr> {
        self.node_ips.borrow().clone()
    }

    /// The cgroup driver of a containerd that this process starts.
    pub(crate) fn own_cgroup_driver(&self) -> skiff_runtime::cgroup_driver::CgroupDriver {
        self.cgroup_driver.unwrap_or_else(skiff_runtime::cgroup_driver::CgroupDriver::preferred)
    }
}

impl From<&Config> for skiff_runtime::containerd::Config {
    fn from(config: &Config) -> Self {
        Self {
            data_dir: config.data_dir.clone(),
            paths: config.paths(),
            images: config.images.clone(),
            cgroup_driver: config.cgroup_driver,
            default_runtime: config.default_runtime,
            pause_image: config.pause_image.clone(),
            options: config.settings.containerd.clone(),
            problems: config.problems.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn two_data_dirs_share_nothing() {
        let usual = Paths::of(Path::new("/var/lib/skiff"));
        let other = Paths::of(Path::new("/srv/two"));
        assert_eq!(usual.containerd_socket(), Path::new("/run/skiff/containerd/containerd.sock"));
        assert_ne!(usual.run, other.run);
        assert!(other.pod_logs.starts_with("/srv/two"));
    }
}
