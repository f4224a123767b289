//! The node's WireGuard link, with one peer per other node.
//!
//! The private key is made with the link and never leaves the kernel. It is renewed after a month, and after each boot.

use std::net::SocketAddr;

use super::apply::{ApplyError, Tunnel, add_own_addresses};
use super::plan::Plan;
use crate::netlink::wireguard::{self, Device, Key, Wireguard};
use crate::netlink::with_netlink;
use skiff_base::service::Scope;

/// The port that flannel uses.
pub const PORT: u16 = 51820;
const KEY_LIFE_SECS: i64 = 30 * 24 * 3_600;
/// NAT mappings expire after 30 seconds or more.
const KEEPALIVE_SECS: u16 = 25;
/// Active peers repeat the handshake every two minutes. An older handshake means that the peer is disconnected.
const HANDSHAKE_LIFE_SECS: i64 = 180;

/// Ensures that the link exists and has a key. Returns the public key.
pub async fn prepare(name: &str, tunnel: Tunnel<'_>) -> Result<Key, ApplyError> {
    let ensured = with_netlink(move |links| async move {
        let (link, alias) = links.ensure_wireguard(name, tunnel.mtu).await?;
        add_own_addresses(&links, link, tunnel.cidrs).await?;
        Ok((link, alias))
    });
    let (link, alias) = ensured.await.map_err(|error: crate::netlink::NetlinkError| match error.errno() {
        Some(nix::libc::EOPNOTSUPP) => ApplyError::NoWireguard,
        _ => error.into(),
    })?;
    let made_secs = alias.and_then(|alias| alias.rsplit(' ').next()?.parse::<i64>().ok());
    let is_old = made_secs.is_none_or(|made| tunnel.now_secs - made > KEY_LIFE_SECS);
    let key = with_wireguard(name, move |wireguard, name| {
        if is_old {
            wireguard.renew_key(name, PORT)?;
        }
        wireguard.read(name)?.key.ok_or_else(|| std::io::Error::other("the link has no key"))
    });
    let key = key.await?;
    if is_old {
        let alias = format!("WireGuard key of {}", tunnel.now_secs);
        with_netlink(move |links| async move { links.set_alias(link, &alias).await }).await?;
    }
    Ok(key)
}

/// Configures the peers of `plan`.
pub async fn connect(name: &str, plan: &Plan, now_secs: i64) -> Result<(), ApplyError> {
    let plan = Plan { tunnels: plan.tunnels.clone(), ..Plan::default() };
    with_wireguard(name, move |wireguard, name| {
        let device = wireguard.read(name)?;
        wireguard.change(name, &changes(&device, &plan, now_secs))
    })
    .await
}

async fn with_wireguard<T: Send + 'static>(
    name: &str,
    work: impl FnOnce(&mut Wireguard, &str) -> std::io::Result<T> + Send + 'static,
) -> Result<T, ApplyError> {
    let link = name.to_owned();
    let done = Scope::blocking(move || work(&mut Wireguard::open()?, &link)).await;
    done.map_err(|source| explain(name, source))
}

fn explain(link: &str, source: std::io::Error) -> ApplyError {
    match source.kind() {
        std::io::ErrorKind::AddrInUse => ApplyError::WireguardPortInUse,
        _ => ApplyError::Wireguard { link: link.to_owned(), source },
    }
}

/// The changes from the peers of `device` to those of `plan`.
///
/// A connected peer keeps the endpoint that the kernel has learnt: behind NAT it differs from the published one.
fn changes(device: &Device, plan: &Plan, now_secs: i64) -> Vec<(Key, Option<wireguard::Tunnel>)> {
    let gone = device.tunnels.keys().filter(|key| !plan.tunnels.contains_key(*key)).map(|key| (*key, None));
    let wanted = plan.tunnels.iter().filter_map(|(key, (machine, networks))| {
        let endpoint = SocketAddr::new(*machine, PORT);
        let known = device.tunnels.get(key);
        let is_in_touch = known.is_some_and(|known| now_secs - known.handshake_secs < HANDSHAKE_LIFE_SECS);
        let keeps_endpoint = is_in_touch || known.is_some_and(|known| known.endpoint == Some(endpoint));
        let is_same = |known: &wireguard::Tunnel| known.networks == *networks && known.keepalive_secs == KEEPALIVE_SECS;
        if keeps_endpoint && known.is_some_and(is_same) {
            return None;
        }
        let tunnel = wireguard::Tunnel {
            endpoint: (!keeps_endpoint).then_some(endpoint),
            networks: networks.clone(),
            keepalive_secs: KEEPALIVE_SECS,
            handshake_secs: 0,
        };
        Some((*key, Some(tunnel)))
    });
    // Networks that move from one key to another are taken from the old one when the new one gets them.
    wanted.chain(gone).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_800_000_000;

    fn tunnel(endpoint: &str, handshake_secs: i64) -> wireguard::Tunnel {
        wireguard::Tunnel {
            endpoint: endpoint.parse().ok(),
            networks: ["10.42.1.0/24".parse().unwrap()].into(),
            keepalive_secs: KEEPALIVE_SECS,
            handshake_secs,
        }
    }

    /// The endpoints that are set.
    fn check(known: Option<wireguard::Tunnel>, expected: &[Option<&str>]) {
        let device = Device { key: None, tunnels: known.map(|known| (Key([2; 32]), known)).into_iter().collect() };
        let machine = "192.0.2.2".parse().unwrap();
        let networks = ["10.42.1.0/24".parse().unwrap()].into();
        let plan = Plan { tunnels: [(Key([2; 32]), (machine, networks))].into(), ..Plan::default() };
        let endpoints = changes(&device, &plan, NOW).into_iter().map(|(_, tunnel)| tunnel.unwrap().endpoint);
        let expected: Vec<Option<SocketAddr>> =
            expected.iter().map(|text| Some(text.as_ref()?.parse().unwrap())).collect();
        assert_eq!(endpoints.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn a_port_that_is_in_use_is_named() {
        let message = |code: i32| explain("skiff-wg", std::io::Error::from_raw_os_error(code)).to_string();
        assert!(message(nix::libc::EADDRINUSE).starts_with("UDP port 51820 is in use"));
        assert_eq!(message(nix::libc::EPERM), "cannot change the WireGuard link skiff-wg");
    }

    #[test]
    fn a_connected_peer_keeps_its_learnt_endpoint() {
        check(None, &[Some("192.0.2.2:51820")]);
        check(Some(tunnel("192.0.2.2:51820", 0)), &[]);
        check(Some(tunnel("198.51.100.9:4711", NOW - 60)), &[]);
        check(Some(tunnel("198.51.100.9:4711", NOW - 600)), &[Some("192.0.2.2:51820")]);
        let other_networks =
            wireguard::Tunnel { networks: Default::default(), ..tunnel("198.51.100.9:4711", NOW - 60) };
        check(Some(other_networks), &[None]);
    }

    #[test]
    fn a_stale_peer_is_removed() {
        let device = Device { key: None, tunnels: [(Key([3; 32]), tunnel("192.0.2.3:51820", NOW))].into() };
        assert_eq!(changes(&device, &Plan::default(), NOW), [(Key([3; 32]), None)]);
    }
}
