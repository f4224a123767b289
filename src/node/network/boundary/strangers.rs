//! Finds the machines whose recent connections the boundary would refuse, before an upgrade brings it.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::path::Path;

use ipnet::IpNet;

use crate::netlink::survey::{LocalAddress, Survey};
use crate::netlink::{self, NetlinkError};
use crate::nft::Family;
use crate::proxy::conntrack::{self, Connection};
use skiff_settings::NetworkConfig;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Strangers {
    /// They have connected to pods or cluster IPs.
    pub visitors: BTreeSet<IpAddr>,
    /// They have used this machine as a router.
    pub routed: BTreeSet<IpAddr>,
}

#[derive(Debug, thiserror::Error)]
pub enum ListError {
    #[error("cannot list the machine's connections")]
    Conntrack(#[from] io::Error),
    #[error(transparent)]
    Netlink(#[from] NetlinkError),
}

struct Surroundings {
    /// The ranges of pods and Services.
    cluster: Vec<IpNet>,
    /// This machine, other nodes and the admitted networks.
    trusted: Vec<IpNet>,
    own: BTreeSet<IpAddr>,
    /// The networks of bridges and VPNs, from which a node always forwards.
    guests: Vec<IpNet>,
}

/// The kernel remembers a connection for about two minutes after its end. Blocks.
pub fn find(network: &NetworkConfig, node_ips: &[IpAddr], admitted: &[IpNet]) -> Result<Strangers, ListError> {
    let (own, routes) = netlink::here(|links| async move { Ok((links.addresses().await?, links.routes().await?)) })?;
    let own: BTreeSet<IpAddr> = own.iter().map(|own| own.ip).collect();
    let nodes = routes.iter().filter(|known| known.is_ours).filter_map(|known| known.route.via);
    let survey = Survey::take_blocking()?;
    let uplinks = super::uplinks(&survey, node_ips);
    let guests = survey.addresses.iter().filter(|own| is_for_guests(own) && !uplinks.contains(&own.interface));
    let surroundings = Surroundings {
        cluster: [&network.cluster_cidrs[..], &network.service_cidrs].concat(),
        trusted: own.iter().copied().chain(nodes).map(IpNet::from).chain(admitted.iter().copied()).collect(),
        guests: guests.map(|address| address.network).collect(),
        own,
    };

    let mut connections = Vec::new();
    for family in network.cluster_cidrs.iter().map(Family::of_network) {
        connections.extend(conntrack::answered(family)?);
    }
    Ok(surroundings.strangers(&connections))
}

fn is_for_guests(address: &LocalAddress) -> bool {
    !address.has_neighbours || Path::new("/sys/class/net").join(&address.interface).join("bridge").exists()
}

impl Surroundings {
    fn strangers(&self, connections: &[Connection]) -> Strangers {
        let is_in = |networks: &[IpNet], ip: IpAddr| networks.iter().any(|network| network.contains(&ip));
        let mut strangers = Strangers::default();
        for &Connection { client, destination, server } in connections {
            if client.is_loopback() || is_in(&self.cluster, client) || is_in(&self.trusted, client) {
                continue;
            }

            let is_published = server != destination || self.own.contains(&destination);
            if is_in(&self.cluster, destination) {
                strangers.visitors.insert(client);
            } else if !is_published && !is_in(&self.guests, client) {
                strangers.routed.insert(client);
            }
        }
        strangers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_connections_that_the_boundary_refuses_count() {
        let networks = |text: &str| text.split(' ').map(|it| it.parse().unwrap()).collect();
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let surroundings = Surroundings {
            cluster: networks("10.42.0.0/16 10.43.0.0/16"),
            trusted: networks("192.168.1.1/32 192.168.9.0/24"),
            own: [ip("192.168.1.1")].into(),
            guests: networks("172.17.0.1/16"),
        };
        let connections = [
            ["192.168.1.2", "10.42.0.5", "10.42.0.5"],
            ["172.17.0.2", "10.43.0.9", "10.42.0.5"],
            ["192.168.1.3", "192.168.2.7", "192.168.2.7"],
            ["192.168.1.4", "192.168.1.1", "10.42.0.5"],
            ["192.168.1.5", "192.168.1.1", "192.168.1.1"],
            ["192.168.9.6", "10.42.0.5", "10.42.0.5"],
            ["172.17.0.3", "192.168.2.7", "192.168.2.7"],
            ["127.0.0.1", "127.0.0.1", "127.0.0.1"],
            ["10.42.1.7", "192.168.2.7", "192.168.2.7"],
        ];
        let connections = connections.map(|ips| ips.map(ip)).map(|[client, destination, server]| Connection {
            client,
            destination,
            server,
        });

        let expected =
            Strangers { visitors: [ip("192.168.1.2"), ip("172.17.0.2")].into(), routed: [ip("192.168.1.3")].into() };
        assert_eq!(surroundings.strangers(&connections), expected);
    }
}
