//! Reads the settings of the built-in load balancer and the virtual IP of the control plane.

use std::net::IpAddr;

use clap::Args;

use super::ServerConfig;
use crate::components::SERVICELB;
use skiff_controllers::load_balancer::Config;
use skiff_controllers::load_balancer::pools::PoolRange;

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
    /// Configuration of the load balancer controller, without the cluster's addresses; `None` if it is disabled.
    pub fn servicelb(&self) -> Option<Config> {
        let is_own = |host: &str| match host.parse::<IpAddr>() {
            Ok(ip) => ip.is_loopback() || self.node.ips.contains(&ip),
            Err(_) => host.eq_ignore_ascii_case("localhost"),
        };
        let endpoints = self.datastore.iter().flat_map(|datastore| &datastore.endpoints);
        (self.components.has(&SERVICELB) && !self.node.cloud.is_external).then(|| Config {
            pools: Vec::new(),
            control_plane_vips: Vec::new(),
            api_port: self.port,
            datastore_ports: endpoints.filter(|it| is_own(&it.host)).map(|it| it.port).collect(),
        })
    }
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
