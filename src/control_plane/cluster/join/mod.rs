//! How a machine joins a cluster as a node.
//!
//! The agent fetches the server's CA certificate and compares it with the hash in the join token. For a token
//! without a hash, the server has to prove that it knows the secret. The agent then sends
//! certificate signing requests, authenticated by the token's secret, and receives certificates for its node name. A
//! password that the agent generates at its first start prevents other machines with the token from taking over the
//! name, until the Node is deleted. The agent repeats this at every start, and when a third of the certificates'
//! lifetime is left, to renew them. Then the node certificate replaces the token, which may have expired.

pub mod agent;
pub(crate) mod agent_token;
mod api_names;
pub(crate) mod name_claim;
pub mod own_name;
pub mod passwords;
mod predecessor;
pub(crate) mod retired;
pub mod server;
#[cfg(test)]
mod tests;
pub mod token_record;
pub mod tokens;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use skiff_settings::{Backend, NetworkConfig};

pub const AUTHORITIES: &str = "/v1-skiff/cacerts";
const PROOF: &str = "/v1-skiff/proof";
const NODE: &str = "/v1-skiff/node";
/// For a process that runs no kubelet yet. Servers of 0.5 would refuse a new field.
const NODE_AT_START: &str = "/v1-skiff/node?starting";

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct JoinRequest {
    node_name: String,
    addresses: Vec<IpAddr>,
    password: String,
    /// Certificate signing requests in PEM. The server uses only their public keys.
    kubelet: String,
    proxy: String,
    serving: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct JoinResponse {
    kubelet: String,
    proxy: String,
    serving: String,
    client_ca: String,
    /// The current server CA. A response that an early release has saved has none.
    #[serde(default)]
    server_ca: String,
    network: ClusterNetwork,
    /// Packaged components that the servers disable.
    #[serde(default)]
    disabled: BTreeSet<String>,
    #[serde(default)]
    images: InheritedImages,
    /// The server's version. Servers before 0.6 send none.
    #[serde(default)]
    version: String,
    /// The request had the server token, which the agent should not keep.
    #[serde(default)]
    has_server_token: bool,
}

/// An agent of 0.5 takes these settings of the cluster from its join response.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct InheritedImages {
    pub embedded_registry: bool,
    pub system_default_registry: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ClusterNetwork {
    cluster_cidrs: Vec<IpNet>,
    service_cidrs: Vec<IpNet>,
    node_ports: RangeInclusive<u16>,
    cluster_dns: Vec<IpAddr>,
    cluster_domain: String,
    /// A response that an early release has saved lacks this field and the next one.
    #[serde(default)]
    backend: Backend,
    has_policies: Option<bool>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    masquerades_ipv6: bool,
    #[serde(default)]
    needs_private_addresses: bool,
}

impl From<&NetworkConfig> for ClusterNetwork {
    fn from(config: &NetworkConfig) -> Self {
        Self {
            cluster_cidrs: config.cluster_cidrs.clone(),
            service_cidrs: config.service_cidrs.clone(),
            node_ports: config.node_ports.clone(),
            cluster_dns: config.cluster_dns.clone(),
            cluster_domain: config.cluster_domain.clone(),
            backend: config.backend,
            needs_private_addresses: config.needs_private_addresses,
            has_policies: Some(config.has_policies),
            masquerades_ipv6: config.masquerades_ipv6,
        }
    }
}

impl From<ClusterNetwork> for NetworkConfig {
    fn from(network: ClusterNetwork) -> Self {
        Self {
            cluster_cidrs: network.cluster_cidrs,
            service_cidrs: network.service_cidrs,
            node_ports: network.node_ports,
            cluster_dns: network.cluster_dns,
            cluster_domain: network.cluster_domain,
            backend: network.backend,
            needs_private_addresses: network.needs_private_addresses,
            has_policies: network.has_policies.unwrap_or(true),
            masquerades_ipv6: network.masquerades_ipv6,
        }
    }
}

/// Names and addresses in the serving certificate of a server's own kubelet.
pub fn kubelet_sans(node: &str, addresses: &[IpAddr]) -> Vec<String> {
    let mut sans = vec![node.to_owned(), "localhost".into(), "127.0.0.1".into()];
    sans.extend(addresses.iter().map(ToString::to_string));
    sans
}
