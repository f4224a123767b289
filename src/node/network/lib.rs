//! The node's network: CNI plugin, routes between nodes, network policies, floating addresses and DNS.

pub mod boundary;
pub mod cleanup;
pub mod cni;
pub mod dns;
pub mod firewall;
pub mod host;
mod kernel;
pub mod lb;
mod names;
pub mod netlink;
pub mod nft;
pub mod overlay;
pub mod policy;
pub mod proxy;
pub mod replication;

use std::path::PathBuf;

use ipnet::IpNet;

use self::cni::config::Network;
pub use self::names::KernelNames;

/// Configuration of the node's pod network.
#[derive(Clone, Debug)]
pub struct Config {
    /// From the Node's `spec.podCIDRs`.
    pub pod_cidrs: Vec<IpNet>,
    pub service_cidrs: Vec<IpNet>,
    pub cluster_dns: host::ClusterDns,
    pub bridge: String,
    /// Socket of the policy gate, if network policies are enforced.
    pub policy_socket: Option<PathBuf>,
    /// Directory of the address allocations.
    pub state_dir: PathBuf,
    /// Where containerd looks for network configurations and for plugins.
    pub cni_conf_dir: PathBuf,
    pub cni_bin_dir: PathBuf,
    /// This program, which is also the plugin.
    pub binary: PathBuf,
}

/// Why the node's network is not ready.
#[derive(Debug, thiserror::Error)]
pub enum SetUpError {
    #[error(transparent)]
    Host(#[from] host::HostError),
    #[error("cannot write the CNI configuration into {}", dir.display())]
    Cni { dir: PathBuf, source: std::io::Error },
}

/// The bridge and the plugin of this node's pods.
#[derive(Clone, Debug)]
pub struct PodNetwork {
    config: Config,
    mtu: u32,
}

impl PodNetwork {
    /// Creates the bridge and installs the plugin. Idempotent.
    pub async fn set_up(config: Config, mtu: u32) -> Result<Self, SetUpError> {
        let mut network = Self { config, mtu };
        network.set_mtu(mtu).await?;
        Ok(network)
    }

    /// Sets the MTU of the bridge and of new pods.
    pub(crate) async fn set_mtu(&mut self, mtu: u32) -> Result<(), SetUpError> {
        let config = &self.config;
        let network = self.cni(mtu);
        host::set_up(&network, &config.cluster_dns, &config.service_cidrs).await?;
        let installed = cni::install::install(&config.binary, &config.cni_bin_dir, &config.cni_conf_dir, &network);
        installed.map_err(|source| SetUpError::Cni { dir: config.cni_conf_dir.clone(), source })?;
        self.mtu = mtu;
        Ok(())
    }

    /// The configuration of the plugin.
    pub fn cni(&self, mtu: u32) -> Network {
        let config = &self.config;
        Network {
            bridge: config.bridge.clone(),
            subnets: config.pod_cidrs.clone(),
            state_dir: config.state_dir.clone(),
            mtu,
            policy_socket: config.policy_socket.clone(),
        }
    }

    pub fn mtu(&self) -> u32 {
        self.mtu
    }

    /// The IDs of the sandboxes with an address outside the node's pod CIDRs.
    pub fn stray_sandboxes(&self) -> std::io::Result<Vec<String>> {
        let mut allocations = cni::allocations(&self.config.state_dir)?;
        allocations.retain(|_, ips| ips.iter().any(|ip| !self.cidrs().iter().any(|cidr| cidr.contains(ip))));
        Ok(allocations.into_keys().collect())
    }

    /// Removes the gateway of a former pod CIDR, which a plugin with the former configuration has added again.
    pub async fn restore_bridge(&self) -> Result<(), host::HostError> {
        // The overlay may have changed it.
        let mtu = cni::install::installed_mtu(&self.config.cni_conf_dir).unwrap_or(self.mtu);
        host::set_up(&self.cni(mtu), &self.config.cluster_dns, &self.config.service_cidrs).await
    }

    /// The node's pod CIDRs.
    pub fn cidrs(&self) -> &[IpNet] {
        &self.config.pod_cidrs
    }
}
