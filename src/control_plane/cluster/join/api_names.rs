//! The names and addresses by which clients know the API. Pure.
//!
//! One authority signs the serving certificates of servers and kubelets. A node whose certificate had one of these
//! names could pose as the API, and collect the tokens of its clients.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;

use crate::cluster::Member;

pub struct ApiNames {
    /// Host names in lower case, and wildcards.
    hosts: Vec<String>,
    networks: Vec<IpNet>,
}

impl ApiNames {
    /// `members` are the servers. All addresses and names of Services are reserved too.
    pub fn new(members: &[Member], service_cidrs: &[IpNet]) -> Self {
        let advertised = members.iter().filter_map(|member| member.address.parse::<SocketAddr>().ok());
        let mut networks: Vec<IpNet> = advertised.map(|address| address.ip().to_canonical().into()).collect();
        networks.extend(service_cidrs);

        let mut hosts = Vec::new();
        for name in members.iter().flat_map(|member| member.sans.iter().chain([&member.name])) {
            match name.parse::<IpAddr>() {
                Ok(ip) => networks.push(ip.to_canonical().into()),
                Err(_) => hosts.push(name.trim_end_matches('.').to_ascii_lowercase()),
            }
        }
        Self { hosts, networks }
    }

    pub fn has_address(&self, ip: IpAddr) -> bool {
        let ip = ip.to_canonical();
        ip.is_loopback() || ip.is_unspecified() || self.networks.iter().any(|network| network.contains(&ip))
    }

    /// A name that looks like an address becomes one in a certificate.
    pub fn has_name(&self, name: &str) -> bool {
        // The API's own Service shows the suffixes that Services have in this cluster.
        let suffix = name.splitn(3, '.').nth(2);
        let mut suffixes = self.hosts.iter().filter_map(|host| host.strip_prefix("kubernetes.default."));
        let is_of_service = suffixes.any(|of_services| Some(of_services) == suffix);

        is_of_service || self.hosts.iter().any(|host| host == name) || name.parse().is_ok_and(|ip| self.has_address(ip))
    }

    /// Whether a wildcard in a server's certificate covers the name.
    pub fn has_wildcard_for(&self, name: &str) -> bool {
        let Some((_, domain)) = name.split_once('.') else { return false };
        self.hosts.iter().any(|host| host.strip_prefix("*.") == Some(domain))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn api_names() -> ApiNames {
        let sans = [
            "kubernetes",
            "kubernetes.default.svc",
            "kubernetes.default.svc.cluster.local",
            "API.example.com",
            "*.k8s.example.com",
            "203.0.113.7",
            "2001:db8::1",
        ];
        let current = Member { name: "s1".into(), sans: sans.map(Into::into).into(), ..Member::default() };
        let older = Member { name: "s2".into(), address: "192.0.2.2:6443".into(), ..Member::default() };
        ApiNames::new(&[current, older], &["10.43.0.0/16".parse().unwrap()])
    }

    #[test]
    fn every_spelling_of_an_address_is_reserved() {
        let has = |ip: &str| api_names().has_address(ip.parse().unwrap());
        for ip in [
            "192.0.2.2",
            "::ffff:192.0.2.2",
            "203.0.113.7",
            "2001:db8:0::1",
            "10.43.0.1",
            "127.0.0.2",
            "::1",
            "0.0.0.0",
        ] {
            assert!(has(ip), "{ip}");
        }
        assert!(!has("192.0.2.3"));
    }

    #[test]
    fn names_of_servers_and_services_are_reserved() {
        let names = api_names();
        for name in ["kubernetes", "api.example.com", "s1", "s2", "10.43.0.1", "hook.ns.svc", "a.b.svc.cluster.local"] {
            assert!(names.has_name(name), "{name}");
        }
        for name in ["edge", "edge.example.com", "192.0.2.3", "a.b.svc.example.com"] {
            assert!(!names.has_name(name) && !names.has_wildcard_for(name), "{name}");
        }
        assert!(names.has_wildcard_for("a.k8s.example.com") && !names.has_wildcard_for("a.b.k8s.example.com"));
    }
}
