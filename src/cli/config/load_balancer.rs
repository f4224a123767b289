//! Reads and checks the settings of the built-in load balancer and the virtual IP of the control plane.

use std::net::IpAddr;

use anyhow::{Result, bail};
use clap::Args;

use super::ServerConfig;
use crate::components::SERVICELB;
use skiff_controllers::load_balancer::Config;
use skiff_controllers::load_balancer::pools::{PoolRange, is_unicast};

#[derive(Debug, Args)]
#[command(next_help_heading = "Load balancer")]
pub struct LoadBalancerFlags {
    /// Unused addresses of the nodes' network for LoadBalancer Services, as FIRST-LAST or CIDR [default: Services
    /// use the addresses of the nodes]
    #[arg(long, value_name = "[NAME=]RANGE", env = "SKIFF_SERVICELB_POOL", value_delimiter = ',')]
    pub servicelb_pool: Vec<PoolRange>,
    /// Virtual IP of the API: an unused address of the servers' network, which one healthy server holds
    #[arg(long, value_name = "IP", env = "SKIFF_CONTROL_PLANE_VIP", value_delimiter = ',')]
    pub control_plane_vip: Vec<IpAddr>,
}

impl ServerConfig {
    /// Configuration of the load balancer controller; `None` if it is disabled.
    pub fn servicelb(&self) -> Option<Config> {
        let flags = &self.load_balancer;
        let is_own = |host: &str| match host.parse::<IpAddr>() {
            Ok(ip) => ip.is_loopback() || self.node.ips.contains(&ip),
            Err(_) => host.eq_ignore_ascii_case("localhost"),
        };
        let endpoints = self.datastore.iter().flat_map(|datastore| &datastore.endpoints);
        (self.components.has(&SERVICELB) && !self.node.cloud.is_external).then(|| Config {
            pools: flags.servicelb_pool.clone(),
            control_plane_vips: flags.control_plane_vip.clone(),
            api_port: self.port,
            datastore_ports: endpoints.filter(|it| is_own(&it.host)).map(|it| it.port).collect(),
        })
    }
}

/// Checks the flags against the rest of the configuration.
pub fn check(config: ServerConfig) -> Result<ServerConfig> {
    let (flags, network, bound) = (&config.load_balancer, &config.network, config.bind_address);
    let pools = flags.servicelb_pool.iter().map(|range| ("--servicelb-pool", range.first, range.last));
    for (flag, first, last) in pools.chain(flags.control_plane_vip.iter().map(|ip| ("--control-plane-vip", *ip, *ip))) {
        let mut internal = network.cluster_cidrs.iter().chain(&network.service_cidrs);
        if let Some(cidr) = internal.find(|cidr| first <= cidr.broadcast() && cidr.network() <= last) {
            bail!(
                "invalid value for '{flag}': it overlaps {cidr} (--cluster-cidr, --service-cidr); expected unused \
                 addresses of the machines' network"
            );
        }
    }
    for ip in &flags.control_plane_vip {
        if !is_unicast(*ip) || config.node.ips.contains(ip) || config.advertise_address == *ip {
            bail!("invalid value '{ip}' for '--control-plane-vip': expected an unused address of the servers' network");
        }
        if !bound.is_unspecified() || (ip.is_ipv6() && bound.is_ipv4()) {
            let all = if ip.is_ipv6() { "::" } else { "0.0.0.0" };
            bail!(
                "invalid value '{ip}' for '--control-plane-vip': the server listens on {bound}; set --bind-address {all}"
            );
        }
    }
    Ok(config)
}

#[cfg(test)]
mod tests {
    use super::super::tests::server_of;

    #[test]
    fn unusable_addresses_are_rejected() {
        for (args, expected) in [
            ("--servicelb-pool 203.0.113.9-203.0.113.1", "expected a range"),
            ("--servicelb-pool 203.0.113.9-2001:db8::1", "expected a range"),
            ("--servicelb-pool nodes=203.0.113.9", "pool name"),
            ("--servicelb-pool 10.0.0.0/8", "overlaps 10.42.0.0/16"),
            ("--control-plane-vip 10.43.0.9", "overlaps 10.43.0.0/16"),
            ("--control-plane-vip 203.0.113.9 --node-ip 203.0.113.9", "unused address"),
            ("--control-plane-vip 2001:db8::9", "--bind-address ::"),
        ] {
            let error = server_of(args).unwrap_err().to_string();
            assert!(error.contains(expected), "{args}: {error}");
        }
    }

    #[test]
    fn a_cloud_controller_replaces_servicelb() {
        assert!(server_of("--servicelb-pool 203.0.113.0/28").unwrap().servicelb().is_some());
        assert!(server_of("--disable-cloud-controller").unwrap().servicelb().is_some(), "as in k3s");
        for args in ["--disable servicelb", "--cloud-provider external"] {
            assert!(server_of(args).unwrap().servicelb().is_none(), "{args}");
        }
    }
}
