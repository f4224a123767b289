//! IP addresses and `host:port` pairs.

use std::fmt::Display;
use std::net::IpAddr;

/// `host:port`, with brackets around an IPv6 address, like Go's `net.JoinHostPort`.
pub fn join_host_port(host: &str, port: impl Display) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Whether other machines can reach the address: not unspecified, loopback, multicast, broadcast or link-local.
pub fn is_global_unicast(address: IpAddr) -> bool {
    let is_other = match address.to_canonical() {
        IpAddr::V4(v4) => v4.is_link_local() || v4.is_broadcast(),
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    };
    let address = address.to_canonical();
    !(is_other || address.is_unspecified() || address.is_loopback() || address.is_multicast())
}

#[cfg(test)]
mod tests {
    use super::{is_global_unicast, join_host_port};

    #[test]
    fn loopback_and_link_local_addresses_are_not_global() {
        let is_global = |text: &str| is_global_unicast(text.parse().unwrap());
        assert!(is_global("10.42.0.7") && is_global("2001:db8::1"));
        let others = [
            "127.0.0.1",
            "0.0.0.0",
            "169.254.1.2",
            "224.0.0.1",
            "255.255.255.255",
            "::1",
            "::ffff:127.0.0.1",
            "fe80::1",
        ];
        assert_eq!(others.map(is_global), [false; 8]);
    }

    #[test]
    fn only_ipv6_has_brackets() {
        assert_eq!(
            [join_host_port("h.example.com", 443), join_host_port("192.0.2.1", 80)],
            ["h.example.com:443", "192.0.2.1:80"]
        );
        assert_eq!(join_host_port("2001:db8::1", 443), "[2001:db8::1]:443");
    }
}
