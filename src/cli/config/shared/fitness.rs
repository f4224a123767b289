//! Checks the settings of the cluster against those of one server.

use std::net::IpAddr;

use anyhow::{Result, bail};
use ipnet::IpNet;

use super::Shared;
use crate::ServerConfig;
use crate::components::{Components, LOCAL_STORAGE, TRAEFIK};
use skiff_controllers::load_balancer::pools::is_unicast;

/// The settings of a server that can keep it from a duty.
#[derive(Clone, Debug)]
pub struct Fitness {
    /// The ranges of pods and Services.
    internal: Vec<IpNet>,
    own_ips: Vec<IpAddr>,
    bind_address: IpAddr,
    components: Components,
    has_state_in_etcd: bool,
}

impl Fitness {
    pub fn of(config: &ServerConfig) -> Self {
        Self {
            internal: [&config.network.cluster_cidrs[..], &config.network.service_cidrs].concat(),
            own_ips: [&config.node.ips[..], &[config.advertise_address]].concat(),
            bind_address: config.bind_address,
            components: config.components.clone(),
            has_state_in_etcd: config.datastore.is_some(),
        }
    }

    /// Says why this server cannot do what `shared` asks for.
    pub fn obstacles(&self, shared: &Shared) -> Vec<String> {
        let has_snapshot_settings =
            shared.backup.s3.is_some() || !shared.values.get("snapshot-schedule-cron").is_empty();
        let refusals = [
            (
                shared.volume_backups.is_some() && !self.components.has(&LOCAL_STORAGE),
                "--volume-backups saves only volumes of local-storage: remove that from --disable",
            ),
            (
                shared.certificates.is_some() && !self.components.has(&TRAEFIK),
                "--acme-email and --local-ca-domains need the built-in ingress: remove traefik from --disable",
            ),
            (
                shared.failover && self.has_state_in_etcd,
                "--failover needs three votes, and skiff cannot count those of --datastore-endpoint",
            ),
            (
                has_snapshot_settings && self.has_state_in_etcd,
                "--s3 and --snapshot-schedule-cron cannot be used with --datastore-endpoint: etcd saves its own snapshots",
            ),
        ];
        let refused = refusals.into_iter().filter(|(applies, _)| *applies).map(|(_, why)| why.to_owned());

        let pools = shared.load_balancer.servicelb_pool.iter();
        let of_pools = pools.map(|range| self.check_range("--servicelb-pool", range.first, range.last));
        let of_ips = shared.load_balancer.control_plane_vip.iter().map(|ip| self.check_virtual_ip(*ip));
        refused.chain(of_pools.chain(of_ips).filter_map(Result::err).map(|error| error.to_string())).collect()
    }

    pub fn check_virtual_ip(&self, ip: IpAddr) -> Result<()> {
        self.check_range("--control-plane-vip", ip, ip)?;
        if !is_unicast(ip) || self.own_ips.contains(&ip) {
            bail!("invalid value '{ip}' for '--control-plane-vip': expected an unused address of the servers' network");
        }

        let bound = self.bind_address;
        if !bound.is_unspecified() || (ip.is_ipv6() && bound.is_ipv4()) {
            let all = if ip.is_ipv6() { "::" } else { "0.0.0.0" };
            bail!(
                "invalid value '{ip}' for '--control-plane-vip': the server listens on {bound}; set --bind-address {all}"
            );
        }
        Ok(())
    }

    fn check_range(&self, flag: &str, first: IpAddr, last: IpAddr) -> Result<()> {
        if let Some(cidr) = self.internal.iter().find(|cidr| first <= cidr.broadcast() && cidr.network() <= last) {
            bail!(
                "invalid value for '{flag}': it overlaps {cidr} (--cluster-cidr, --service-cidr); expected unused \
                 addresses of the machines' network"
            );
        }
        Ok(())
    }
}
