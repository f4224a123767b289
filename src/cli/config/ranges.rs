//! Fits the pod and service ranges to the machine's own networks, before skiff has changed anything there.
//!
//! The ranges of a cluster never change, so only a first start and a first join are refused.

use std::net::IpAddr;

use anyhow::{Result, bail};
use ipnet::IpNet;

use crate::{NetworkConfig, ServerConfig, addresses, given, restored};

const FLAGS: [&str; 2] = ["cluster-cidr", "service-cidr"];
/// For each flag, what may take the place of its default, in this order.
const ALTERNATIVES: [[&str; 3]; 2] =
    [["10.52.0.0/16", "172.28.0.0/16", "198.19.0.0/17"], ["10.53.0.0/16", "172.29.0.0/16", "198.19.128.0/17"]];
const FOR_IPV6: &str = "--cluster-cidr fd00:42::/56 --service-cidr fd00:43::/112";

/// A range that takes the place of a flag's default.
#[derive(Debug, PartialEq)]
struct Choice {
    flag: &'static str,
    range: IpNet,
}

/// Replaces the default ranges of a new cluster where they overlap a network of this machine.
///
/// Returns whether it has saved new settings, so that the configuration has to be read again.
pub fn fit_new_cluster(config: &ServerConfig) -> Result<bool> {
    let has_state = ["db", "tls"].iter().any(|name| config.data_dir.join("server").join(name).exists());
    // Other servers and an external datastore have the ranges already.
    if has_state || config.server.is_some() || config.datastore.is_some() || config.reset.is_some() || !config.run_node
    {
        return Ok(false);
    }

    let choices = choose(&config.network, &config.given, &config.node.ips, &addresses::networks())?;
    if choices.is_empty() {
        return Ok(false);
    }
    let mut settings = restored::read(&config.data_dir)?;
    settings.extend(choices.iter().map(|choice| (choice.flag.to_owned(), vec![choice.range.to_string()])));
    skiff_base::fs::private_dir(&config.data_dir.join("server"))?;
    restored::write(&config.data_dir, &settings)?;
    Ok(true)
}

/// Fails if the cluster's pods or Services would take the addresses of this machine's neighbours.
pub(crate) fn refuse_to_join(network: &NetworkConfig) -> Result<()> {
    conflict(network).map_or(Ok(()), |message| bail!(message))
}

/// Says which range of the cluster has this machine in it, and what to do.
pub fn conflict(network: &NetworkConfig) -> Option<String> {
    conflict_with(network, &addresses::networks())
}

fn conflict_with(network: &NetworkConfig, local: &[IpNet]) -> Option<String> {
    FLAGS.into_iter().zip([&network.cluster_cidrs, &network.service_cidrs]).find_map(|(flag, ranges)| {
        // An address alone is not a network: kube-proxy's IPVS mode gives each machine those of all Services.
        let networks = local.iter().filter(|own| own.prefix_len() < own.max_prefix_len());
        let mut pairs = networks.flat_map(|own| ranges.iter().map(move |range| (own, range)));
        let (own, range) = pairs.find(|(own, range)| range.contains(&own.addr()))?;
        Some(format!(
            "this machine's address {own} is in the cluster's range {range}, which hides its neighbours: give its \
             network other addresses, or create the cluster with another --{flag}"
        ))
    })
}

/// `local` has each address of the machine with the prefix of its network.
fn choose(network: &NetworkConfig, given: &[String], node_ips: &[IpAddr], local: &[IpNet]) -> Result<Vec<Choice>> {
    // DHCP may only be late, so the choice of IPv6 for good is left to the user.
    if !given::has(given, FLAGS[0]) && node_ips.iter().all(IpAddr::is_ipv6) {
        bail!("this machine has no IPv4 address, which the default ranges need: wait for one, or set {FOR_IPV6}");
    }

    let mut fitted = network.clone();
    let mut choices = Vec::new();
    let all: Vec<IpNet> = [local, &network.cluster_cidrs, &network.service_cidrs].concat();
    let ranges = [&mut fitted.cluster_cidrs, &mut fitted.service_cidrs];
    for ((flag, ranges), alternatives) in FLAGS.into_iter().zip(ranges).zip(ALTERNATIVES) {
        // The address of the DNS Service has to stay in its range.
        let is_fixed = given::has(given, flag) || (flag == FLAGS[1] && given::has(given, "cluster-dns"));
        if is_fixed || !ranges.iter().any(|range| overlaps(range, local)) {
            continue;
        }
        let free = alternatives.iter().filter_map(|text| text.parse().ok()).find(|range| !overlaps(range, &all));
        if let Some(range) = free {
            *ranges = vec![range];
            choices.push(Choice { flag, range });
        }
    }
    conflict_with(&fitted, local).map_or(Ok(choices), |message| bail!(message))
}

fn overlaps(range: &IpNet, others: &[IpNet]) -> bool {
    others.iter().any(|other| range.contains(other) || other.contains(range))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::server_of;

    /// The flags that are chosen, or the refusal.
    fn check(args: &str, addresses: &str) -> String {
        let config = server_of(args).unwrap();
        let local: Vec<IpNet> = addresses.split(' ').map(|text| text.parse().unwrap()).collect();
        match choose(&config.network, &config.given, &[local[0].addr()], &local) {
            Ok(choices) => choices.iter().map(|it| format!("--{} {};", it.flag, it.range)).collect(),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn a_default_range_gives_way_to_the_machines_network() {
        assert_eq!(check("", "192.168.1.5/24"), "");
        assert_eq!(check("", "10.42.0.50/24"), "--cluster-cidr 10.52.0.0/16;");
        assert_eq!(check("", "10.43.7.1/24 10.53.0.1/24"), "--service-cidr 172.29.0.0/16;");
        assert_eq!(check("", "10.0.0.9/8"), "--cluster-cidr 172.28.0.0/16;--service-cidr 172.29.0.0/16;");
        assert_eq!(check("--cluster-dns 10.43.0.10", "10.0.0.9/8"), "--cluster-cidr 172.28.0.0/16;");
    }

    #[test]
    fn a_given_range_is_refused_only_if_the_machine_is_in_it() {
        assert!(check("--cluster-cidr 10.42.0.0/16", "10.42.0.50/24").ends_with("another --cluster-cidr"));
        assert_eq!(check("--cluster-cidr 10.42.0.0/16 --service-cidr 10.43.0.0/16", "10.0.0.9/8"), "");
    }

    #[test]
    fn a_machine_with_only_ipv6_is_told_flags_that_work() {
        assert!(check("", "2001:db8::1/64").ends_with(FOR_IPV6));
        assert_eq!(check(FOR_IPV6, "2001:db8::1/64"), "");
    }
}
