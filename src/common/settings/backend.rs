//! Backends of the pod network.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// `--flannel-backend`, the same on all nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Backend {
    /// UDP encapsulation: works wherever the nodes reach each other.
    #[default]
    Vxlan,
    /// Encrypted UDP encapsulation: for untrusted networks and nodes behind NAT.
    #[serde(rename = "wireguard-native")]
    Wireguard,
    /// Direct routes without encapsulation: for nodes in one layer 2 network.
    HostGw,
    /// An external CNI plugin connects the pods.
    None,
}

impl Backend {
    const ALL: [Self; 4] = [Self::Vxlan, Self::Wireguard, Self::HostGw, Self::None];

    /// The name in flags and annotations.
    pub fn name(self) -> &'static str {
        match self {
            Self::Vxlan => "vxlan",
            Self::Wireguard => "wireguard-native",
            Self::HostGw => "host-gw",
            Self::None => "none",
        }
    }

    /// Encapsulation overhead in bytes on the path to `address`.
    pub fn overhead(self, address: IpAddr) -> u32 {
        match self {
            Self::Vxlan => vxlan_overhead(address),
            // Assumes IPv6, which any peer may use.
            Self::Wireguard => 80,
            Self::HostGw | Self::None => 0,
        }
    }

    /// The traffic that firewalls between nodes must allow.
    pub fn firewall_rule(self) -> &'static str {
        match self {
            Self::Vxlan => "UDP port 8472",
            Self::Wireguard => "UDP port 51820",
            Self::HostGw | Self::None => "packets from and to the addresses of pods (--cluster-cidr)",
        }
    }
}

/// Encapsulation overhead in bytes: the outer IP, UDP and VXLAN headers and the inner Ethernet header.
pub fn vxlan_overhead(machine: IpAddr) -> u32 {
    if machine.is_ipv4() { 50 } else { 70 }
}

impl fmt::Display for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Backend {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let names = || Self::ALL.map(Self::name).join(", ");
        let text = if text == "wireguard" { Self::Wireguard.name() } else { text };
        Self::ALL.into_iter().find(|known| known.name() == text).ok_or_else(|| format!("want one of {}", names()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_and_files_use_the_same_names() {
        for backend in Backend::ALL {
            assert_eq!(backend.name().parse(), Ok(backend));
            assert_eq!(serde_json::to_value(backend).unwrap(), backend.name());
        }
        assert_eq!("ipsec".parse::<Backend>(), Err("want one of vxlan, wireguard-native, host-gw, none".to_owned()));
    }
}
