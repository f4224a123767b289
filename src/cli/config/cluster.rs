//! Translates between the configuration and the settings that joining and membership need.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use crate::components::Components;
use crate::{AgentConfig, NodeConfig, ServerConfig, node_name, ranges};
use skiff_cluster::dialer::OwnNode;
use skiff_cluster::kubeconfig::Kubeconfig;
use skiff_cluster::settings::{AgentSettings, MemberSettings};

impl From<&ServerConfig> for MemberSettings {
    fn from(config: &ServerConfig) -> Self {
        let own = config.node.ips.iter().chain([&config.advertise_address, &config.bind_address]);
        let addresses = own.filter(|ip| !ip.is_unspecified());

        Self {
            data_dir: config.data_dir.clone(),
            name: config.node.name.clone(),
            own_sans: addresses.map(ToString::to_string).chain(config.tls_sans.iter().cloned()).collect(),
            virtual_ips: config.shared.load_balancer.control_plane_vip.clone(),
            server: config.server.clone(),
            token: config.token.clone(),
            network: config.network.clone(),
            backend: config.backend,
            has_state_in_etcd: config.datastore.is_some(),
            runs_node: config.run_node && !config.witness,
            check_network: ranges::refuse_to_join,
        }
    }
}

impl From<&AgentConfig> for AgentSettings {
    fn from(config: &AgentConfig) -> Self {
        Self {
            data_dir: config.data_dir.clone(),
            name: config.node.name.clone(),
            ips: config.node.ips.clone(),
            server: config.server.clone(),
            token: config.token.clone(),
            heartbeat_interval: config.node.kubelet.heartbeat_interval,
            check_network: ranges::refuse_to_join,
            remember_name: node_name::remember_for_agent,
        }
    }
}

impl From<&ServerConfig> for Kubeconfig {
    fn from(config: &ServerConfig) -> Self {
        let ip = if config.bind_address.is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { config.bind_address };
        let url = format!("https://{}", SocketAddr::new(ip, config.port));
        Self { path: config.kubeconfig.clone(), mode: config.kubeconfig_mode, group: config.kubeconfig_group, url }
    }
}

impl From<&NodeConfig> for OwnNode {
    fn from(node: &NodeConfig) -> Self {
        Self { name: node.name.clone(), kubelet: own_kubelet(node) }
    }
}

/// Where this process reaches its own kubelet.
pub fn own_kubelet(node: &NodeConfig) -> SocketAddr {
    let loopback: IpAddr = if node.ips[0].is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() };
    SocketAddr::new(node.kubelet_address.unwrap_or(loopback), node.kubelet_port)
}

/// The names of the disabled components, which a server sends to its agents.
pub fn disabled_names(components: &Components) -> BTreeSet<String> {
    components.disabled.clone()
}
