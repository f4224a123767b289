//! Chooses the node's address of each family. Pure.
//!
//! Peers, certificates and pods know a node by its address, so a node keeps an address for as long as that works. The
//! route to the Internet says little: a VPN takes it over, and IPv6 sends from temporary addresses.

use std::net::IpAddr;

use skiff_network::netlink::survey::{AddressState, DefaultRoute, LocalAddress, Survey};

/// The links of containers and virtual machines, skiff's own among them, lead to no other machine.
const VIRTUAL: [&str; 14] = [
    "lo", "skiff", "veth", "docker", "br-", "virbr", "cni", "flannel", "cali", "cilium", "kube-", "podman", "lx",
    "incus",
];
/// The tunnels that have these names may look like Ethernet.
const TUNNELS: [&str; 5] = ["tun", "tap", "wg", "vpn", "zt"];
/// These have no neighbours, but they are the machine's own way to the Internet.
const MODEMS: [&str; 2] = ["ppp", "ww"];
const REMEMBERED_MAX: usize = 8;

pub struct Situation {
    pub survey: Survey,
    /// The source addresses of packets to the Internet.
    pub to_internet: Vec<IpAddr>,
    /// The source address of packets to `--server`.
    pub to_server: Option<IpAddr>,
}

/// An address that the node has had.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remembered {
    pub ip: IpAddr,
    pub interface: String,
}

/// Why an address qualifies. The better reasons come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Basis {
    /// It is this entry of the memory, or its successor on the same interface. The oldest entry is the first, so a node
    /// returns to its own interface when that works again.
    Remembered(usize),
    /// Its interface leads to the server.
    Server,
    /// Its interface has a default route, and is no tunnel.
    Uplink,
    /// It is remembered, but its interface has no carrier.
    Unplugged(usize),
    Guess,
}

#[derive(Clone, Copy, Debug)]
pub struct Choice<'a> {
    pub address: &'a LocalAddress,
    pub basis: Basis,
}

impl Choice<'_> {
    pub fn ip(&self) -> IpAddr {
        self.address.network.addr()
    }

    /// The machine may still be waiting for its real address.
    pub(crate) fn is_provisional(&self) -> bool {
        self.basis == Basis::Guess
    }
}

/// Chooses at most one address of each family, IPv4 first. `current` are the addresses that the node has now.
pub fn choose<'a>(situation: &'a Situation, memory: &[Remembered], current: &[IpAddr]) -> Vec<Choice<'a>> {
    let is_known = |ip: IpAddr| current.contains(&ip) || memory.iter().any(|it| it.ip == ip);
    let usable = situation.survey.addresses.iter().filter(|it| it.is_up && !it.network.addr().is_loopback());
    let mut choices: Vec<Choice<'a>> = usable
        .filter(|address| is_lasting(address, is_known(address.network.addr())))
        .filter_map(|address| Some(Choice { address, basis: situation.basis(address, memory)? }))
        .collect();

    choices.sort_by_cached_key(|choice| {
        let Choice { address, basis } = *choice;
        let ip = choice.ip();
        let is_remembered = memory.iter().any(|it| it.ip == ip);
        let is_toward_server = basis == Basis::Server && situation.to_server.is_some_and(|it| is_beside(address, it));
        let metric = situation.default_route(address).map_or(u32::MAX, |route| route.metric);

        let works = (basis, !address.has_carrier, is_tunnel(address), address.state == AddressState::Deprecated);
        let is_wanted = (!is_remembered, !current.contains(&ip), !is_toward_server);
        let is_guessed_host = basis == Basis::Guess && is_host(address);
        let is_usual = (is_guessed_host, !situation.to_internet.contains(&ip), metric, ip.is_ipv6(), oddity(address));
        (works, is_wanted, is_usual)
    });

    // Peers that reach one interface need not reach another, so a guess stays on the interface of the better choice.
    let Some(&best) = choices.first() else { return Vec::new() };
    let fits = |it: &&Choice<'_>| it.basis != Basis::Guess || it.address.link == best.address.link;
    let other = choices.iter().filter(|it| it.ip().is_ipv4() != best.ip().is_ipv4()).find(fits);

    let mut chosen: Vec<Choice<'a>> = [best].into_iter().chain(other.copied()).collect();
    chosen.sort_by_key(|choice| choice.ip().is_ipv6());
    chosen
}

/// Does what [`choose`] does, for `--flannel-iface`.
pub fn of_interface(survey: &Survey, name: &str, current: &[IpAddr]) -> Vec<IpAddr> {
    let is_current = |address: &LocalAddress| current.contains(&address.network.addr());
    let best = |is_ipv4: bool| {
        let all = survey.addresses.iter().filter(|it| it.interface == name && it.network.addr().is_ipv4() == is_ipv4);
        let usable = all.filter(|it| is_lasting(it, is_current(it)) && !is_link_local(it.network.addr()));
        usable.min_by_key(|it| (it.state == AddressState::Deprecated, !is_current(it), oddity(it)))
    };
    best(true).into_iter().chain(best(false)).map(|address| address.network.addr()).collect()
}

/// The choices to which a running node may move. A tunnel that happens to be there replaces no lost lease.
pub fn replacements(choices: &[Choice<'_>], current: &[IpAddr]) -> Vec<IpAddr> {
    let has_address = current.iter().any(|ip| !ip.is_loopback());
    let is_last_resort = |choice: &Choice<'_>| choice.basis == Basis::Guess && is_tunnel(choice.address);
    choices.iter().filter(|choice| !(has_address && is_last_resort(choice))).map(Choice::ip).collect()
}

/// Adds the `current` address of each family that has none in `found`: it is usually the same when it returns.
pub fn or_current(mut found: Vec<IpAddr>, current: &[IpAddr]) -> Vec<IpAddr> {
    if found.is_empty() {
        return current.to_vec();
    }
    for ip in current.iter().filter(|ip| !ip.is_loopback()) {
        if found.iter().all(|other| other.is_ipv4() != ip.is_ipv4()) {
            found.push(*ip);
        }
    }
    found.sort_by_key(IpAddr::is_ipv6);
    found
}

/// Puts a choice into the memory that it was made with.
pub fn remember(memory: &mut Vec<Remembered>, choice: &Choice<'_>) {
    let entry = Remembered { ip: choice.ip(), interface: choice.address.interface.clone() };
    let is_same_place = |it: &Remembered| it.interface == entry.interface && it.ip.is_ipv4() == entry.ip.is_ipv4();

    match choice.basis {
        Basis::Remembered(at) | Basis::Unplugged(at) => memory[at] = entry,
        // A second address of the interface must not outrank the next lease.
        _ if memory.len() >= REMEMBERED_MAX || memory.iter().any(is_same_place) => (),
        _ => memory.push(entry),
    }
}

impl Situation {
    /// Returns `None` if the address is no candidate.
    fn basis(&self, address: &LocalAddress, memory: &[Remembered]) -> Option<Basis> {
        let ip = address.network.addr();
        let is_source = self.to_internet.contains(&ip);
        if is_link_local(ip) && !(is_source && ip.is_ipv4()) {
            return None;
        }
        let is_routed = self.default_route(address).is_some();

        let succeeds = |old: &Remembered| {
            let is_same_place = old.interface == address.interface && old.ip.is_ipv4() == ip.is_ipv4();
            is_same_place && (is_routed || is_tunnel(address) || address.network.contains(&old.ip))
        };
        let entry = memory.iter().position(|old| old.ip == ip).or_else(|| memory.iter().position(succeeds));
        if let Some(at) = entry {
            return Some(if address.has_carrier { Basis::Remembered(at) } else { Basis::Unplugged(at) });
        }

        // Later, a VPN may have the route to the server only because the node's own interface is down.
        let is_first = memory.iter().all(|old| old.ip.is_ipv4() != ip.is_ipv4());
        let toward_server = self.survey.addresses.iter().find(|it| Some(it.network.addr()) == self.to_server);
        if is_first && address.has_carrier && toward_server.is_some_and(|it| it.link == address.link) {
            return Some(Basis::Server);
        }

        if address.has_carrier && !is_tunnel(address) && (is_routed || (is_source && has_name(address, &MODEMS))) {
            return Some(Basis::Uplink);
        }
        (is_source || is_routed || !has_name(address, &VIRTUAL)).then_some(Basis::Guess)
    }

    /// The best default route for packets from `address`.
    fn default_route(&self, address: &LocalAddress) -> Option<&DefaultRoute> {
        let ip = address.network.addr();
        let fits = |route: &&DefaultRoute| {
            // An IPv6 router has a link-local address, and that of a cloud may be outside the machine's network.
            let reaches = ip.is_ipv6() || route.gateway.is_none_or(|gateway| address.network.contains(&gateway));
            let is_on_link = route.link == address.link && (reaches || self.to_internet.contains(&ip));
            route.is_ipv4 == ip.is_ipv4() && route.preferred_source.map_or(is_on_link, |source| source == ip)
        };
        self.survey.default_routes.iter().filter(fits).min_by_key(|route| route.metric)
    }
}

/// An address is tentative again whenever its link comes up, which is no reason to leave it.
fn is_lasting(address: &LocalAddress, is_known: bool) -> bool {
    match address.state {
        AddressState::Preferred | AddressState::Deprecated => true,
        AddressState::Tentative => is_known,
        AddressState::Temporary | AddressState::Duplicate => false,
    }
}

/// Orders the addresses of one interface. A host address may be another program's virtual IP, and a unique local
/// address does not reach other sites.
fn oddity(address: &LocalAddress) -> (bool, bool) {
    (matches!(address.network.addr(), IpAddr::V6(ip) if ip.is_unique_local()), is_host(address))
}

fn is_host(address: &LocalAddress) -> bool {
    address.network.prefix_len() == address.network.max_prefix_len()
}

/// Whether `source` is the address, or a temporary IPv6 address of its network.
fn is_beside(address: &LocalAddress, source: IpAddr) -> bool {
    address.network.addr() == source || (source.is_ipv6() && address.network.contains(&source))
}

fn is_tunnel(address: &LocalAddress) -> bool {
    has_name(address, &TUNNELS) || !(address.has_neighbours || has_name(address, &MODEMS))
}

fn is_link_local(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}

fn has_name(address: &LocalAddress, prefixes: &[&str]) -> bool {
    prefixes.iter().any(|prefix| address.interface.starts_with(prefix))
}

#[cfg(test)]
#[path = "choice_tests.rs"]
mod tests;
