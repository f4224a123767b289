//! Flags for the initialization of nodes, their pod ranges and evictions from failed nodes, with upstream's names.

use std::net::IpAddr;

use anyhow::{Result, bail};
use clap::Args;
use ipnet::IpNet;

use skiff_controllers::node::ipam::MaskSizes;
use skiff_controllers::node::zones::EvictionRates;
use skiff_kubelet::node::cloud::Cloud;

#[derive(Debug, Args)]
#[command(next_help_heading = "Node")]
pub struct CloudFlags {
    /// Let an external cloud controller manager initialize the node and set its addresses
    #[arg(long, value_name = "PROVIDER", env = "SKIFF_CLOUD_PROVIDER", value_parser = ["external"], ignore_case = true)]
    cloud_provider: Option<String>,
    /// ID of the machine at its cloud provider, to register the node with
    #[arg(long, value_name = "ID", env = "SKIFF_PROVIDER_ID")]
    provider_id: Option<String>,
}

impl CloudFlags {
    pub fn read(self, node_ips: &[IpAddr]) -> Cloud {
        Cloud { is_external: self.cloud_provider.is_some(), provider_id: self.provider_id, node_ips: node_ips.to_vec() }
    }
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Networking")]
pub struct MaskSizeFlags {
    /// Prefix length of a new node's pod range, in a cluster with one IP family
    #[arg(long, value_name = "BITS", env = "SKIFF_NODE_CIDR_MASK_SIZE",
          conflicts_with_all = ["node_cidr_mask_size_ipv4", "node_cidr_mask_size_ipv6"])]
    node_cidr_mask_size: Option<u8>,
    /// Prefix length of a new node's IPv4 pod range [default: 24]
    #[arg(long, value_name = "BITS", env = "SKIFF_NODE_CIDR_MASK_SIZE_IPV4")]
    node_cidr_mask_size_ipv4: Option<u8>,
    /// Prefix length of a new node's IPv6 pod range [default: 64]
    #[arg(long, value_name = "BITS", env = "SKIFF_NODE_CIDR_MASK_SIZE_IPV6")]
    node_cidr_mask_size_ipv6: Option<u8>,
}

impl MaskSizeFlags {
    pub fn read(&self, cluster_cidrs: &[IpNet]) -> Result<MaskSizes> {
        if self.node_cidr_mask_size.is_some() && cluster_cidrs.len() > 1 {
            bail!(
                "--node-cidr-mask-size is for one IP family: use --node-cidr-mask-size-ipv4 and --node-cidr-mask-size-ipv6"
            );
        }

        let mut sizes = MaskSizes::default();
        for cluster in cluster_cidrs {
            let (size, of_family, suffix) = match cluster {
                IpNet::V4(_) => (&mut sizes.ipv4, self.node_cidr_mask_size_ipv4, "-ipv4"),
                IpNet::V6(_) => (&mut sizes.ipv6, self.node_cidr_mask_size_ipv6, "-ipv6"),
            };
            let Some(given) = of_family.or(self.node_cidr_mask_size) else { continue };

            // The smallest range has its network, the bridge, one pod and the broadcast address.
            let min = cluster.prefix_len();
            let max = cluster.max_prefix_len() - 2;
            if !(min..=max).contains(&given) {
                let suffix = if of_family.is_some() { suffix } else { "" };
                bail!(
                    "invalid value '{given}' for '--node-cidr-mask-size{suffix}': expected {min} to {max} for --cluster-cidr {cluster}"
                );
            }
            *size = given;
        }
        Ok(sizes)
    }
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Node failures")]
pub struct EvictionRateFlags {
    /// Failed nodes per second and zone whose pods are evicted
    #[arg(long, value_name = "RATE", env = "SKIFF_NODE_EVICTION_RATE", value_parser = non_negative,
          default_value_t = EvictionRates::default().normal)]
    node_eviction_rate: f64,
    /// Eviction rate in large unhealthy zones
    #[arg(long, value_name = "RATE", env = "SKIFF_SECONDARY_NODE_EVICTION_RATE", value_parser = non_negative,
          default_value_t = EvictionRates::default().secondary)]
    secondary_node_eviction_rate: f64,
    /// Unhealthy zones of at most this many nodes stop evictions
    #[arg(long, value_name = "NODES", env = "SKIFF_LARGE_CLUSTER_SIZE_THRESHOLD",
          default_value_t = EvictionRates::default().large_zone_nodes)]
    large_cluster_size_threshold: usize,
    /// Fraction of unready nodes, at least three, that makes a zone unhealthy
    #[arg(long, value_name = "FRACTION", env = "SKIFF_UNHEALTHY_ZONE_THRESHOLD", value_parser = non_negative,
          default_value_t = EvictionRates::default().unhealthy_fraction)]
    unhealthy_zone_threshold: f64,
}

impl EvictionRateFlags {
    pub fn read(&self) -> EvictionRates {
        EvictionRates {
            normal: self.node_eviction_rate,
            secondary: self.secondary_node_eviction_rate,
            large_zone_nodes: self.large_cluster_size_threshold,
            unhealthy_fraction: self.unhealthy_zone_threshold,
        }
    }
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Garbage collection")]
pub struct PodGcFlags {
    /// Number of terminated pods above which the oldest are deleted; 0 keeps all
    #[arg(long, value_name = "PODS", env = "SKIFF_TERMINATED_POD_GC_THRESHOLD", default_value_t = 12_500)]
    pub terminated_pod_gc_threshold: usize,
}

fn non_negative(text: &str) -> Result<f64, &'static str> {
    let number = text.parse().ok().filter(|number: &f64| number.is_finite() && *number >= 0.0);
    number.ok_or("expected a number of at least 0, such as 0.5")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mask_sizes_have_to_fit_the_cluster_ranges() {
        let read =
            |cidrs: &str,
             [node_cidr_mask_size, node_cidr_mask_size_ipv4, node_cidr_mask_size_ipv6]: [Option<u8>; 3]| {
                let cidrs: Vec<IpNet> = cidrs.split(',').map(|cidr| cidr.parse().unwrap()).collect();
                let flags = MaskSizeFlags { node_cidr_mask_size, node_cidr_mask_size_ipv4, node_cidr_mask_size_ipv6 };
                flags.read(&cidrs).ok().map(|sizes| (sizes.ipv4, sizes.ipv6))
            };
        assert_eq!(read("10.42.0.0/16", [Some(26), None, None]), Some((26, 64)));
        assert_eq!(read("fd00::/56", [Some(80), None, None]), Some((24, 80)));
        assert_eq!(read("10.42.0.0/16,fd00::/56", [None, Some(25), Some(72)]), Some((25, 72)));
        assert_eq!(read("10.42.0.0/16,fd00::/56", [Some(26), None, None]), None);
        assert_eq!(read("10.42.0.0/16", [Some(15), None, None]), None);
        assert_eq!(read("10.42.0.0/16", [None, Some(31), None]), None);
    }
}
